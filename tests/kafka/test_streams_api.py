"""The HTTP routes behind the Streams view: topics, lag, backlog figures and the record browser."""

import base64
import json
import re
import struct
import unittest
import urllib.parse

from confluent_kafka import Consumer, Producer, TopicPartition
from confluent_kafka.admin import NewTopic
from tests.kafka import wire
from tests.kafka.harness import KafkaCluster, poll
from tests.support.cluster import LONG_LEASE, TIMEOUT, Node, eventually, request, response_to


def records_path(topic: str, **query) -> str:
    return f"/api/streams/%2F/{topic}/records?{urllib.parse.urlencode(query)}"


def positions(found: dict) -> list:
    return [(record["partition"], record["offset"]) for record in found["records"]]


def values(found: dict) -> list:
    return [record["value"] and record["value"]["data"] for record in found["records"]]


class StreamsApi(unittest.TestCase):
    @classmethod
    def setUpClass(cls):
        cls.cluster = cls.enterClassContext(KafkaCluster(LONG_LEASE))
        cls.node = cls.cluster.nodes[0]

    def search(self, topic: str, node: Node | None = None, **query) -> dict:
        return (node or self.node).get(records_path(topic, **query))

    def pages(self, topic: str, **query) -> list:
        """The responses of a search that is continued to its end."""
        pages = [self.search(topic, **query)]
        while pages[-1]["next"]:
            pages.append(self.search(topic, **query, cursor=pages[-1]["next"]))
        return pages

    def create_unreplicated(self, topic: str) -> None:
        """Three partitions, each on one node only."""
        self.node.put(f"/api/policies/%2F/{topic}", {
            "pattern": f"^{topic}-", "apply-to": "queues", "priority": 9, "definition": {"ha-mode": "exactly", "ha-params": 1}})
        self.cluster.admin.create_topics([NewTopic(topic, 3, 1)])[topic].result()
        rows = self.node.get(f"/api/streams/%2F/{topic}")["partitions"]
        self.assertEqual([row["mirrors"] for row in rows], [[], [], []])
        self.assertGreater(len({row["leader"] for row in rows}), 1)

    def test_a_topic_is_one_row_and_its_records_are_no_backlog(self):
        self.cluster.create("rows", 3, {"retention.ms": "3600000", "retention.bytes": "1000000"})
        self.cluster.produce("rows", [{"value": "v", "partition": n % 2} for n in range(9)])
        self.node.put("/api/queues/%2F/jobs", {"durable": True})
        self.node.put("/api/exchanges/%2F/amq.default/publish",
                      {"routing_key": "jobs", "properties": {}, "payload": "", "payload_encoding": "string"}, "POST")
        for node in self.cluster.nodes:
            listed = lambda: node.get("/api/streams/%2F?page=1&name=rows")["items"]
            [row] = eventually("counted", lambda: [it for it in listed() if it["bytes"] and it["state"] == "running"])
            self.assertEqual((row["name"], row["partition_count"], row["records"], row["max_lag"]), ("rows", 3, 9, None))
            self.assertEqual(row["retention"], {"max_age_ms": 3_600_000, "max_bytes": 1_000_000, "compacted": False})
            partitions = node.get("/api/streams/%2F/rows")["partitions"]
            self.assertEqual([(it["start"], it["end"], len(it["mirrors"])) for it in partitions],
                             [(0, 5, 2), (0, 4, 2), (0, 0, 2)])
        for missing in ("jobs", partitions[0]["name"], "nothing"):
            for path in (f"/api/streams/%2F/{missing}", records_path(missing)):
                self.assertEqual(self.node.status("GET", path), 404, path)

        self.assertIn(partitions[0]["name"], [it["name"] for it in self.node.get("/api/queues")])
        self.assertEqual([it["name"] for it in self.node.get("/api/queues?exclude_streams=true")], ["jobs"])
        self.assertEqual(self.node.get("/api/queues?page=1&exclude_streams=true")["total_count"], 1)
        self.node.put("/api/users/tenant", {"password": "tenant", "tags": "management"})
        self.node.put("/api/permissions/%2F/tenant", {"configure": "", "write": "", "read": ""})
        for user in ("guest", "tenant"):
            overview = lambda query: json.load(request(f"{self.node.http}/api/overview?{query}", user=user))
            eventually("counted", lambda: overview("")["queue_totals"]["messages_ready"] >= 10)
            eventually("left out", lambda: overview("exclude_streams=true")["queue_totals"]["messages_ready"] == 1)
            self.assertEqual(overview("exclude_streams=true")["object_totals"]["queues"], 1)
        self.assertEqual([it["messages"] for it in self.node.get("/api/vhosts?exclude_streams=true")], [1])

        def newest_sample(query: str) -> int:
            totals = self.node.get(f"/api/overview?lengths_age=60&lengths_incr=5&{query}")["queue_totals"]
            return next((it["sample"] for it in totals["messages_ready_details"].get("samples", [])), 0)

        eventually("sampled", lambda: newest_sample("") >= 10 and newest_sample("exclude_streams=true") == 1)

    def test_a_topic_that_is_named_like_a_partition_has_its_own_row_and_records(self):
        self.cluster.create("twin", 2)
        self.cluster.create("twin-1", config={"cleanup.policy": "compact", "retention.ms": "1000"})
        self.cluster.produce("twin", [{"key": "k", "value": "partition", "partition": 1}])
        self.cluster.produce("twin-1", [{"key": "k", "value": "topic"}])
        rows = self.node.get("/api/streams?page=1&name=twin")["items"]
        self.assertEqual([(it["name"], it["partition_count"], it["records"]) for it in rows], [("twin", 2, 1), ("twin-1", 1, 1)])
        self.assertEqual([values(self.search(topic)) for topic in ("twin", "twin-1")], [["partition"], ["topic"]])
        # A topic that is only compacted ignores its age limit.
        self.assertEqual(rows[1]["retention"], {"max_age_ms": None, "max_bytes": None, "compacted": True})

    def test_lag_counts_partitions_without_a_commit(self):
        self.create_unreplicated("unread")
        self.cluster.produce("unread", [{"value": "v", "partition": n % 3} for n in range(30)])
        consumer = Consumer(self.cluster.config({"group.id": "audit", "enable.auto.commit": False,
                                                 "auto.offset.reset": "earliest"}))
        self.addCleanup(consumer.close)
        consumer.subscribe(["unread"])
        poll(consumer, 30)

        def check(lags: list, members: int = 1) -> None:
            for node in self.cluster.nodes:
                self.assertEqual([it["lag"] for it in node.get("/api/consumer-groups/%2F/audit")["partitions"]], lags)
                self.assertEqual(node.get("/api/streams/%2F/unread")["groups"],
                                 [{"name": "audit", "members": members, "lag": sum(lags), "unknown": 0}])
            self.assertIn(f"total lag {sum(lags)},", self.node.warren("groups", "show", "audit"))
            metrics = "".join(node.text("/metrics") for node in self.cluster.nodes)
            series = re.findall(r'^warren_consumer_group_lag\{.*group="audit".*stream="(.*)"\} (\d+)$', metrics, re.MULTILINE)
            self.assertEqual([int(lag) for _, lag in sorted(series)], lags)

        check([10, 10, 10])
        consumer.commit(offsets=[TopicPartition("unread", 0, 8), TopicPartition("unread", 1, 5)], asynchronous=False)
        check([2, 5, 10])
        consumer.unsubscribe()
        eventually("empty", lambda: not consumer.poll(0) and not self.node.get("/api/consumer-groups/%2F/audit")["members"])
        check([2, 5, 10], members=0)
        # librdkafka does not send negative offsets. This is OffsetCommit 2, from outside the group.
        head = wire.string("audit") + struct.pack(">i", -1) + wire.string("") + struct.pack(">q", -1)
        commit = head + wire.array(wire.string("unread") + wire.array(struct.pack(">iq", 1, -2) + wire.string("")))
        for node in self.cluster.nodes:
            with wire.Client(self.cluster.address(node)) as client:
                client.call(8, 2, commit)
        check([2, 10, 10], members=0)

    def test_records_are_found_by_offset_time_and_key(self):
        self.cluster.create("found", 2)
        self.cluster.produce("found", [
            {"key": f"k{n % 3}", "value": f"v{n}", "partition": n // 6, "timestamp": 1000 + n} for n in range(12)
        ], {"compression.type": "zstd", "linger.ms": 100})
        for node in self.cluster.nodes:
            self.assertEqual(values(self.search("found", node)), [f"v{n}" for n in range(12)])
        for query, expected in [
            ({"partition": 1, "offset": 4}, [(1, 4), (1, 5)]),
            ({"offset": -1}, [(0, 5), (1, 5)]),
            ({"offset": 99}, []),
            ({"time": 1010}, [(1, 4), (1, 5)]),
            ({"time": 2000}, []),
            ({"key": "k1"}, [(0, 1), (0, 4), (1, 1), (1, 4)]),
            ({"key": "k1", "time": 1002}, [(0, 4), (1, 1), (1, 4)]),
            ({"key": "k"}, []),
        ]:
            found = self.search("found", **query)
            self.assertEqual((positions(found), found["stopped"]), (expected, None), query)
            self.assertEqual([it for page in self.pages("found", **query, count=1) for it in positions(page)], expected, query)
        for query in ({"offset": "x"}, {"offset": 1, "time": 1}, {"time": -1}, {"count": 0}, {"count": 501}, {"cursor": "1:"},
                      {"partition": -1}, {"key": "*", "key_encoding": "base64"}, {"key_encoding": "hex"}, {"truncate": 1 << 21}):
            status, body = response_to(self.node.http + records_path("found", **query))
            self.assertEqual(status, 400, query)
            self.assertIn(f"`{next(iter(query))}`", json.loads(body)["reason"])
        self.assertEqual(self.node.status("GET", records_path("found", partition=2)), 404)
        self.assertEqual(self.node.get("/api/streams/%2F/found")["groups"], [])

    def test_binary_data_tombstones_and_amqp_messages_are_represented(self):
        self.cluster.create("kinds")
        self.cluster.produce("kinds", [
            {"key": b"\0\xff", "value": b"\x89PNG", "headers": [("h", b"1"), ("h", None)]},
            {"key": "gone", "value": None},
            {"key": "", "value": "é" * 10},
        ])
        self.node.put("/api/exchanges/%2F/amq.default/publish", {
            "routing_key": "kinds", "properties": {"headers": {"x-kafka-key": "amqp"}}, "payload": "<b>",
            "payload_encoding": "string"}, "POST")
        binary, tombstone, long, amqp = self.search("kinds", truncate=5)["records"]
        self.assertEqual(binary["value"], {"data": "iVBORw==", "encoding": "base64", "bytes": 4, "truncated": False})
        self.assertEqual([(it["name"]["data"], it["value"] and it["value"]["data"]) for it in binary["headers"]],
                         [("h", "1"), ("h", None)])
        self.assertIsNone(tombstone["value"])
        self.assertEqual(long["value"], {"data": "éé", "encoding": "string", "bytes": 20, "truncated": True})
        self.assertEqual((amqp["offset"], amqp["key"]["data"], amqp["value"]["data"]), (3, "amqp", "<b>"))
        self.assertEqual(positions(self.search("kinds", key=base64.b64encode(b"\0\xff"), key_encoding="base64")), [(0, 0)])
        self.assertEqual(positions(self.search("kinds", key="")), [(0, 2)])

    def test_aborted_open_and_deleted_records_are_hidden(self):
        self.cluster.create("hidden")
        with wire.Client(self.cluster.address(self.node)) as client:
            client.produce("hidden", wire.batch(*(wire.record(n, b"deleted" if n < 2 else b"kept") for n in range(3))))
            self.assertEqual(client.delete_records("hidden", 2), [2, 0])
        producer = Producer(self.cluster.config({"transactional.id": "browsed"}))
        producer.init_transactions(TIMEOUT)
        for value, end in (("aborted", producer.abort_transaction), ("committed", producer.commit_transaction), ("open", None)):
            producer.begin_transaction()
            producer.produce("hidden", value, "key")
            self.assertEqual(producer.flush(TIMEOUT), 0)
            if end:
                end(TIMEOUT)
        for query in ({}, {"offset": 1}, {"offset": -99}, {"time": 0}):
            found = self.search("hidden", **query)
            self.assertEqual((values(found), found["open_transactions"]), (["kept", "committed"], [0]), query)
        self.assertEqual(values(self.search("hidden", key="key")), ["committed"])
        producer.abort_transaction(TIMEOUT)

    def test_a_search_stops_at_its_limits_and_can_be_continued(self):
        self.cluster.create("long")
        # 80 MB of zeros, which are small on the wire and on disk.
        filler = [{"key": "other", "value": bytes(800_000)}] * 100
        self.cluster.produce("long", [*filler, {"key": "needle", "value": "found"}], {"compression.type": "zstd"})
        first, *_, last = pages = self.pages("long", key="needle")
        self.assertIn(first["stopped"], ("scan_limit", "time_limit"))
        self.assertEqual((first["records"], values(last), sum(page["scanned"] for page in pages)), ([], ["found"], 101))
        large = self.search("long", truncate=1 << 20)
        self.assertEqual((large["stopped"], len(large["records"]), large["next"]), ("size_limit", 4, "0:4"))

    def test_records_need_the_read_permission_for_every_searched_partition(self):
        self.cluster.create("guarded", 2)
        self.cluster.produce("guarded", [{"value": "secret", "partition": n} for n in range(2)])
        self.node.put("/api/users/reader", {"password": "reader", "tags": "management"})
        self.node.put("/api/permissions/%2F/reader", {"configure": ".*", "write": ".*", "read": "^guarded-0$"})
        search = lambda **query: json.load(request(self.node.http + records_path("guarded", **query), user="reader"))
        self.assertEqual(values(search(partition=0)), ["secret"])
        for query in ({"partition": 1}, {"count": 1}):
            self.assertRaisesRegex(OSError, "401", search, **query)

    def test_without_a_leader_only_that_partition_is_missing(self):
        self.create_unreplicated("degraded")
        self.cluster.produce("degraded", [{"value": "v", "partition": n} for n in range(3)])
        self.node.report("groups", "reset", "outage", "--topic", "degraded", "--to", "earliest")
        leaders = [row["leader"] for row in self.node.get("/api/streams/%2F/degraded")["partitions"]]
        victim = next(node for node in self.cluster.nodes[1:] if node.name in leaders)
        lost = [n for n in range(3) if leaders[n] == victim.name]
        victim.kill()
        self.addCleanup(self.cluster.restart, victim)

        def degraded() -> dict | None:
            topic = self.node.get("/api/streams/%2F/degraded")
            return topic if topic["state"] == "down" and topic["unavailable"] == len(lost) else None

        topic = eventually("down", degraded)
        self.assertEqual([row["end"] for row in topic["partitions"]], [None if n in lost else 1 for n in range(3)])
        self.assertEqual(topic["groups"], [{"name": "outage", "members": 0, "lag": 3 - len(lost), "unknown": len(lost)}])
        found = self.search("degraded")
        self.assertEqual((positions(found), found["unavailable"]), ([(n, 0) for n in range(3) if n not in lost], lost))
        self.assertIn(f"without {len(lost)} unavailable partition", self.node.warren("groups", "show", "outage"))
