"""The offsets and sessions of groups, also while partitions have no leader."""

import contextlib
import struct
import tempfile
import unittest

from confluent_kafka import Consumer, ConsumerGroupTopicPartitions, KafkaError, Producer, TopicPartition
from confluent_kafka.admin import AdminClient
from tests.kafka import wire
from tests.kafka.groups import COORDINATOR_STREAM, answered, checked, commit, coordinator, listed, retried
from tests.kafka.harness import KafkaCluster, poll
from tests.kafka.wire import array, string
from tests.stream import wire as stream
from tests.support.cluster import LONG_LEASE, TIMEOUT, eventually

STREAM_LISTENER = "stream.listen=127.0.0.1:0"
SINGLE_COORDINATOR = """
[[policy]]
name = "single"
pattern = "coordinator"
mode = "mirror"
mirror = { replicas = 1 }
"""
FETCH = 1
OFFSET_COMMIT = 8
OFFSET_FETCH = 9
FIND_COORDINATOR = 10
JOIN = 11
HEARTBEAT = 12
SYNC = 14


def offsets(cluster: KafkaCluster, group: str) -> dict:
    """All offsets of a group, by partition."""
    request = [ConsumerGroupTopicPartitions(group)]
    found = answered(lambda: checked(cluster.admin.list_consumer_group_offsets(request)[group].result().topic_partitions))
    return {it.partition: it.offset for it in found}


def alter(cluster: KafkaCluster, group: str, topic: str, wanted: dict) -> None:
    request = [ConsumerGroupTopicPartitions(group, [TopicPartition(topic, *it) for it in wanted.items()])]
    answered(lambda: checked(cluster.admin.alter_consumer_group_offsets(request)[group].result().topic_partitions))


class Outage(unittest.TestCase):
    def test_groups_keep_their_offsets_when_the_coordinator_dies_with_the_only_replica_of_partitions(self):
        cluster = self.enterContext(KafkaCluster('cluster.lease="3s"', STREAM_LISTENER))
        partitions = range(6)
        everywhere = lambda offset: dict.fromkeys(partitions, offset)
        with wire.Client(cluster.address(cluster.nodes[0])) as client:
            self.assertEqual(client.create("clicks", 6, 1), 0)
        cluster.produce("clicks", [{"value": str(nth), "partition": it} for it in partitions for nth in range(4)])

        def store(name: str, last: int) -> None:
            with contextlib.closing(stream.Client(cluster.nodes[0].listener("stream"))) as client:
                for it in partitions:
                    client.send("store_offset", name, f"clicks-{it}", stream.u64(last))
                    self.assertEqual(client.number("query_offset", name, f"clicks-{it}"), [stream.OK, last])

        store("before-the-coordinator", 0)
        for group in ("billing", "reset", "deleted"):
            alter(cluster, group, "clicks", everywhere(3))
        self.assertEqual(offsets(cluster, "billing"), everywhere(3))
        store("after-the-coordinator", 1)
        cluster.nodes[1].warren("groups", "reset", "reset", "--to", "earliest")

        victim = coordinator(cluster)
        log_index = lambda: victim.report("queues", "verify", COORDINATOR_STREAM)[0]["index"]
        before = log_index()
        for _ in range(20):
            offsets(cluster, "billing")
        self.assertLess(log_index() - before, 20, "reading offsets has written to the coordinator's log")
        healthy = {it for it in partitions if cluster.leader("clicks", it) is not victim}
        self.assertLess(len(healthy), 6)
        victim.kill()
        # librdkafka lists groups at every broker that it has ever seen, so the new client must not see the dead one.
        cluster.bootstrap = ",".join(cluster.address(node) for node in cluster.others(victim))
        for node in cluster.others(victim):
            probe = AdminClient(cluster.config({"bootstrap.servers": cluster.address(node)}))
            eventually("forgotten", lambda: len(probe.list_topics(timeout=TIMEOUT).brokers) == 2)
        cluster.admin = AdminClient(cluster.config())
        expected = {"before-the-coordinator": 1, "after-the-coordinator": 2, "billing": 3, "reset": 0, "deleted": 3}
        for group, offset in expected.items():
            self.assertEqual(offsets(cluster, group), everywhere(offset), group)
        answered(lambda: cluster.admin.delete_consumer_groups(["deleted"])["deleted"].result())
        self.assertEqual(set(listed(cluster.admin)), set(expected) - {"deleted"})

        for group, values in {"billing": [b"3"], "new": [b"0", b"1", b"2", b"3"]}.items():
            config = {"group.id": group, "auto.offset.reset": "earliest", "enable.auto.commit": False}
            with contextlib.closing(Consumer(cluster.config(config))) as consumer:
                consumer.subscribe(["clicks"])
                read = sorted((it.partition(), it.value()) for it in poll(consumer, len(healthy) * len(values)))
                self.assertEqual(read, [(it, value) for it in sorted(healthy) for value in values])
                commit(consumer, offsets=[TopicPartition("clicks", it, 4) for it in partitions])
            self.assertEqual(offsets(cluster, group), everywhere(4))

        cluster.restart(victim)

        def in_streams() -> dict:
            return {it["name"]: {row["offset"] for row in it["partitions"]} for it in victim.get("/api/consumer-groups")}

        expected = {"before-the-coordinator": {1}, "after-the-coordinator": {2}, "billing": {4}, "new": {4}, "reset": {0}}
        eventually("written to the streams", lambda: in_streams() == expected)

    def test_a_restore_succeeds_while_the_coordinator_is_down(self):
        cluster = self.enterContext(KafkaCluster('cluster.lease="3s"'))
        backup = self.enterContext(tempfile.TemporaryDirectory())
        cluster.nodes[0].apply(SINGLE_COORDINATOR)
        cluster.create("saved")
        alter(cluster, "saver", "saved", {0: 0})
        victim = cluster.named(cluster.nodes[0].queue(COORDINATOR_STREAM)["leader"])
        node = cluster.others(victim)[0]
        node.report("backup", backup, "--queue", "saved")
        cluster.admin.delete_topics(["saved"])["saved"].result()
        victim.kill()
        eventually("noticed", lambda: not node.queue(COORDINATOR_STREAM)["leader"])
        self.assertTrue(node.report("restore", backup)["queues"][0]["is_index_pending"])
        cluster.restart(victim)
        eventually("indexed", lambda: offsets(cluster, "saver") == {0: 0})


class OneNode(unittest.TestCase):
    @classmethod
    def setUpClass(cls):
        cls.cluster = cls.enterClassContext(KafkaCluster(LONG_LEASE, "kafka.auto-create-topics=true", nodes=1))

    def setUp(self):
        self.client = self.enterContext(wire.Client(self.cluster.bootstrap))
        eventually("coordinated", lambda: self.client.call(FIND_COORDINATOR, 0, string("any"))[:2] == b"\0\0")

    def committed(self, group: str, topic: str) -> tuple:
        """The offset, the leader epoch and the metadata."""
        data = self.client.on_partition(OFFSET_FETCH, 5, string(group), topic, b"", skip=4)
        self.assertEqual(data[-4:], bytes(4))
        return *struct.unpack_from(">qi", data), data[14:-4]

    def test_negative_offsets_and_leader_epochs_are_stored(self):
        self.cluster.create("replay")
        head = string("replayer") + struct.pack(">i", -1) + string("")
        for offset, epoch in [(7, 1), (7, 0), (-2, -1), (-1, 1), (0, -1)]:
            fields = struct.pack(">qi", offset, epoch) + string("note")
            self.assertEqual(self.client.on_partition(OFFSET_COMMIT, 6, head, "replay", fields, skip=4), b"\0\0")
            self.assertEqual(self.committed("replayer", "replay"), (offset, epoch, b"note"))

        producer = Producer(self.cluster.config({"transactional.id": "replayer"}))
        retried(producer.init_transactions)
        producer.begin_transaction()
        with contextlib.closing(Consumer(self.cluster.config({"group.id": "replayer"}))) as consumer:
            staged = [TopicPartition("replay", 0, 9, leader_epoch=1)]
            retried(producer.send_offsets_to_transaction, staged, consumer.consumer_group_metadata())
        retried(producer.commit_transaction)
        self.assertEqual(self.committed("replayer", "replay"), (9, 1, b""))

    def test_a_heartbeat_behind_a_slow_request_keeps_its_session(self):
        self.cluster.create("quiet")
        client = self.client
        blob = lambda data: struct.pack(">i", len(data)) + data
        protocols = string("tasks") + array(string("any") + blob(b""))
        joined = client.call(JOIN, 1, string("patient") + struct.pack(">ii", 6000, 6000) + string("") + protocols)
        leader = joined[6 + len(string("any")):]
        member = string("patient") + joined[2:6] + leader[:2 + int.from_bytes(leader[:2])]
        self.assertEqual(client.call(SYNC, 0, member + array())[:2], b"\0\0")

        partition = lambda fields: array(string("quiet") + array(bytes(4) + fields))
        client.send(FETCH, 4, struct.pack(">iiiib", -1, 7500, 1, 1000, 0) + partition(struct.pack(">qi", 0, 1000)))
        for offset in (2, 1):
            client.send(OFFSET_COMMIT, 2, member + struct.pack(">q", -1) + partition(struct.pack(">q", offset) + string("")))
        client.send(HEARTBEAT, 0, member)
        responses = [client.receive() for _ in range(4)]
        self.assertEqual([it for it, _ in responses], list(range(client.sent - 3, client.sent + 1)))
        self.assertEqual([data[-2:] for _, data in responses[1:]], [b"\0\0"] * 3)
        self.assertEqual(self.committed("patient", "quiet")[0], 1)

    def test_a_running_coordinator_finds_restored_offsets(self):
        cluster = self.cluster
        backup = self.enterContext(tempfile.TemporaryDirectory())
        cluster.create("saved", 2)
        cluster.produce("saved", [{"value": "x", "partition": it} for it in (0, 1)])
        alter(cluster, "saver", "saved", {0: 1, 1: 0})
        cluster.nodes[0].report("backup", backup)
        cluster.admin.delete_topics(["saved"])["saved"].result()
        self.assertEqual(offsets(cluster, "saver"), {})
        cluster.nodes[0].report("restore", backup)
        self.assertEqual(offsets(cluster, "saver"), {0: 1, 1: 0})

    def test_partitions_keep_their_numbers_while_others_are_deleted_and_restored(self):
        cluster = self.cluster
        node = self.cluster.nodes[0]
        backup = self.enterContext(tempfile.TemporaryDirectory())

        def check(*present: int) -> None:
            listed = cluster.admin.list_topics("holes", TIMEOUT).topics["holes"].partitions
            self.assertEqual([n in present for n in range(3)], [listed[n].leader >= 0 for n in sorted(listed)])
            self.assertEqual(offsets(cluster, "filler"), {n: n for n in present})
            view = node.get("/api/streams/%2F/holes")
            self.assertEqual((view["partition_count"], view["unavailable"]), (3, 3 - len(present)))
            self.assertEqual({it["partition"]: (it["name"], it["end"]) for it in view["partitions"]},
                             {n: (f"holes-{n}", n + 1) for n in present})

        cluster.create("holes", 3)
        cluster.produce("holes", [{"value": "x", "partition": n} for n in range(3) for _ in range(n + 1)])
        alter(cluster, "filler", "holes", {n: n for n in range(3)})
        node.report("backup", backup, "--queue", "holes")
        for name in ("holes-0", "holes-2"):
            self.assertEqual(node.status("DELETE", f"/api/queues/%2F/{name}"), 204)
        check(1)
        self.assertEqual(self.client.produce("holes", wire.batch(wire.record(0)))[0], KafkaError.UNKNOWN_TOPIC_OR_PART)
        self.assertEqual(node.report("restore", backup, "--queue", "holes")["skipped"], ["holes-1"])
        check(0, 1, 2)
        self.assertEqual(self.client.delete("holes"), 0)
        node.report("restore", backup, "--queue", "holes-1")
        check(1)
        node.report("restore", backup, "--queue", "holes")
        check(0, 1, 2)
        self.assertEqual(node.get("/api/exchanges/%2F/holes")["arguments"], {"x-super-stream": True})

    def test_the_topic_of_offsets_is_refused(self):
        name = "__consumer_offsets"
        self.assertEqual(self.client.create(name), KafkaError.TOPIC_EXCEPTION)
        found = Producer(self.cluster.config()).list_topics(name, TIMEOUT).topics[name]
        self.assertEqual(found.error.code(), KafkaError.TOPIC_EXCEPTION)
