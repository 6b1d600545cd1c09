"""Clients and tools read offloaded messages, and only objects that nobody needs are deleted."""

import asyncio
import contextlib
import datetime
import pathlib
import re
import shutil
import tempfile
import time
import unittest

import confluent_kafka
import rstream
from tests.archive import backlogs
from tests.archive.backlogs import ALL, COUNT, OBJECT_SIZE, SIZE, STREAM, consume, numbers, offload, publish
from tests.archive.s3 import S3
from tests.kafka.harness import KafkaCluster
from tests.support.cluster import LONG_LEASE, TIMEOUT, Cluster, Node, eventually

# The first message after `Backlogs.time`. It is offloaded.
LATER = 35
LOGS = ("events", "topic")
s3 = S3()


def setUpModule() -> None:
    unittest.enterModuleContext(s3)


async def subscribe(node: Node, stream: str, count: int, start: rstream.ConsumerOffsetSpecification) -> list[int]:
    """Reads over the stream protocol."""
    received = asyncio.Queue()
    consumer = rstream.Consumer(node.host, node.listener("stream"), username="guest", password="guest")
    async with asyncio.timeout(TIMEOUT), consumer:
        await consumer.subscribe(stream, lambda message, _: received.put_nowait(bytes(message.body)),
                                 decoder=rstream.amqp_decoder, offset_specification=start)
        return numbers([await received.get() for _ in range(count)])


class Backlogs(unittest.TestCase):
    """Three nodes with a stream and a Kafka topic. A test that consumes a queue creates its own."""

    @classmethod
    def setUpClass(cls) -> None:
        settings = s3.settings("backlogs", object_size=OBJECT_SIZE)
        cls.cluster = cls.enterClassContext(KafkaCluster("stream.listen=127.0.0.1:0", *settings))
        cls.node = cls.cluster.nodes[0]
        for name in LOGS:
            backlogs.set_policy(cls.node, name)
        cls.node.declare("events", STREAM)
        cls.cluster.create("topic")
        cls.append(ALL[:LATER])
        # AMQP timestamps are whole seconds.
        cls.time = int(time.time()) + 1
        eventually("in the next second", lambda: time.time() > cls.time + 0.01)
        cls.append(ALL[LATER:])
        for name in LOGS:
            backlogs.await_offloaded(cls.node, name)
        backlogs.empty_caches(cls.cluster)
        cls.cluster.wait_for_brokers()

    @classmethod
    def append(cls, wanted: list[int]) -> None:
        publish(cls.node, "events", wanted)
        # Small requests, one at a time, spread the records over many log entries.
        cls.cluster.produce("topic", [{"value": backlogs.body(it)} for it in wanted], {"batch.num.messages": 3, "max.in.flight": 1})

    def tearDown(self) -> None:
        self.assertEqual(backlogs.incidents(self.node), [])

    def offloaded_queue(self, name: str) -> Node:
        """Creates a backlog for this test, and returns its leader."""
        self.addCleanup(self.node.warren, "queues", "delete", name, "--yes")
        offload(self.node, name)
        return self.cluster.leader_of(name)

    @contextlib.contextmanager
    def killed(self, *nodes: Node):
        for node in nodes:
            node.kill()
        try:
            yield
        finally:
            self.cluster.up()
            self.cluster.wait_for_brokers()
            for node in nodes:
                backlogs.await_redundant(node)

    def verified_bytes(self) -> dict[str, list[int]] | None:
        """The bytes that `queues verify` reads from the replicas of each queue, ascending; `None` while a replica lags."""
        report = self.node.report("queues", "verify")
        if any(it["state"] == "not-verified" for queue in report for it in queue["replicas"]):
            return None
        self.assertEqual({it["state"] for queue in report for it in queue["replicas"]}, {"verified"})
        return {queue["name"]: sorted(it["bytes"] for it in queue["replicas"]) for queue in report}

    def assert_readable(self, node: Node, queue: str) -> None:
        self.assertEqual(consume(node, queue), ALL)
        for name in LOGS:
            self.assertEqual(consume(node, name, start="first"), ALL)

    def assert_found_by_time(self) -> None:
        rest = ALL[LATER:]
        for name in LOGS:
            self.assertEqual(consume(self.node, name, len(rest), datetime.datetime.fromtimestamp(self.time, datetime.UTC)), rest)
            start = rstream.ConsumerOffsetSpecification(rstream.OffsetType.TIMESTAMP, self.time * 1000)
            self.assertEqual(asyncio.run(subscribe(self.node, name, len(rest), start)), rest)
            with contextlib.closing(confluent_kafka.Consumer(self.cluster.config({"group.id": "unused"}))) as consumer:
                [found] = consumer.offsets_for_times([confluent_kafka.TopicPartition(name, 0, self.time * 1000)], TIMEOUT)
                self.assertEqual(found.offset, LATER)
                self.assertEqual(consumer.get_watermark_offsets(found, TIMEOUT), (0, COUNT))

    def test_each_protocol_reads_from_the_start_and_from_an_offset(self):
        for name in LOGS:
            for offset in (0, 17):
                with self.subTest(name=name, offset=offset):
                    rest = ALL[offset:]
                    self.assertEqual(consume(self.node, name, len(rest), offset), rest)
                    self.assertEqual(numbers(it.value() for it in self.cluster.consume(name, len(rest), offset=offset)), rest)
                    start = rstream.ConsumerOffsetSpecification(rstream.OffsetType.OFFSET, offset)
                    self.assertEqual(asyncio.run(subscribe(self.node, name, len(rest), start)), rest)

    def test_each_protocol_reads_from_a_time(self):
        self.assert_found_by_time()

    def test_a_queue_continues_after_a_failover(self):
        leader = self.offloaded_queue("failover")
        survivor = self.cluster.others(leader)[0]
        self.assertEqual(consume(survivor, "failover", 10), ALL[:10])
        # Its confirm shows that the acknowledgements are committed.
        publish(survivor, "failover", [COUNT])
        with self.killed(leader):
            publish(survivor, "failover", range(COUNT + 1, 2 * COUNT))
            # The backlog now has offloaded objects of both leaders.
            backlogs.await_offloaded(survivor, "failover", 1.5 * COUNT * SIZE)
            self.assertEqual(consume(survivor, "failover", 2 * COUNT - 10), list(range(10, 2 * COUNT)))

    def test_backlogs_survive_a_crash_of_all_nodes(self):
        self.offloaded_queue("crash")
        with self.killed(*self.cluster.nodes):
            pass
        self.assert_found_by_time()
        self.assert_readable(self.node, "crash")

    def test_replaced_disks_get_only_the_local_part_and_need_no_bucket(self):
        self.offloaded_queue("replaced")
        with s3.outage():
            # In the end, every leader is a rebuilt replica.
            for node in self.cluster.nodes:
                with self.killed(node):
                    shutil.rmtree(node.directory / "data")
        verified = eventually("verified", self.verified_bytes)
        for name in ("replaced", *LOGS):
            # Only the leader also verifies the offloaded entries.
            *mirrors, leader = verified[name]
            self.assertLess(max(mirrors), COUNT * SIZE / 3)
            self.assertGreater(leader, COUNT * SIZE)
        self.assert_found_by_time()
        self.assert_readable(self.node, "replaced")

    def test_browsers_see_offloaded_messages(self):
        self.offloaded_queue("browsed")
        found = self.node.report("queues", "browse", "browsed", "--count", str(COUNT), "--truncate", "8")
        self.assertEqual([int(it["payload"]) for it in found["messages"]], ALL)
        found = self.node.get("/api/streams/%2F/topic/records?partition=0&offset=5&count=3")
        self.assertEqual([it["offset"] for it in found["records"]], [5, 6, 7])
        self.assertEqual(consume(self.node, "browsed"), ALL)

    def test_a_backup_restores_offloaded_messages_without_a_bucket(self):
        self.offloaded_queue("saved")
        with Cluster(LONG_LEASE, nodes=1) as target:
            self.node.warren("backup", target.data / "backup")
            target.nodes[0].warren("restore", target.data / "backup")
            self.assert_readable(target.nodes[0], "saved")

    def test_idle_queues_cause_no_requests_except_a_new_leaders_read_of_an_offloaded_head(self):
        leader = self.offloaded_queue("idle")
        for name, count, arguments in (("idle-empty", 0, {}), ("idle-local", 3, {}), ("idle-stream", COUNT, STREAM)):
            self.addCleanup(self.node.warren, "queues", "delete", name, "--yes")
            leader.declare(name, arguments | {"x-queue-leader-locator": "client-local"})
            publish(leader, name, range(count))
        backlogs.await_offloaded(leader, "idle-stream")
        directories = {name: backlogs.directory_of(leader, name) for name in ("idle", "idle-empty", "idle-local", "idle-stream")}

        def new_requests() -> set[tuple[str, str]]:
            """The queue and method of the requests since the last call, including the next two intervals."""
            backlogs.await_restorable(self.node, 2)
            requests = s3.relay.requests
            s3.relay.requests = []
            # A listing belongs to its prefix. One that all queues share merely starts in a queue's directory.
            requests = [re.sub(r"start-after=[^&]*", "", it) for it in requests]
            return {(name, it.split()[0]) for it in requests for name, directory in directories.items() if directory in it}

        eventually("proven", lambda: self.node.get("/api/archive")["proof"])
        self.assertIn(("idle-local", "PUT"), new_requests())
        survivor = self.cluster.others(leader)[0]
        with self.killed(leader):
            eventually("failed over", lambda: all(survivor.running_queue(name)["leader"] != leader.name for name in directories))
            # The new leader reads the first messages for the queue's statistics.
            eventually("measured", lambda: survivor.running_queue("idle")["message_bytes"])
        self.assertLessEqual(new_requests(), {("idle", "GET")})
        self.assertEqual(new_requests(), set())


class Lifecycle(unittest.TestCase):
    def start(self, *settings: str, name: str | None = None) -> Cluster:
        return self.enterContext(Cluster(LONG_LEASE, *settings, nodes=1, name=name))

    def test_a_standby_copies_offloaded_messages_from_a_directory_bucket(self):
        bucket = pathlib.Path(self.enterContext(tempfile.TemporaryDirectory()))
        settings = (f"archive.url={bucket.as_uri()}", "archive.interval=1s", f"archive.object-size={OBJECT_SIZE}")
        [active] = self.start(*settings, name="berlin").nodes
        [standby] = self.start(name="paris").nodes
        offload(active, "orders", streams=("events",))
        self.assertGreater(sum(it.stat().st_size for it in bucket.rglob("entries/*")), 2 * COUNT * SIZE)
        standby.warren("standby", "follow", active.http)
        eventually("copied", lambda: [it["ready"] for it in standby.get("/api/queues")] == [COUNT] * 2)
        standby.warren("standby", "take-over")
        self.assertEqual(consume(standby, "orders"), ALL)
        self.assertEqual(consume(standby, "events", start="first"), ALL)

    def test_expiry_deletes_only_objects_that_are_no_longer_needed(self):
        settings = s3.settings("expiry", object_size=OBJECT_SIZE, restore_window="1s")
        # The neighbour's queue has the same ID as the queue `deleted`.
        with Cluster(LONG_LEASE, *settings, nodes=1) as neighbour:
            offload(neighbour.nodes[0], "theirs")
            their_directory = backlogs.directory_of(neighbour.nodes[0], "theirs")
        theirs = s3.objects("expiry/")
        cluster = self.start(*settings)
        [node] = cluster.nodes
        queues = ("deleted", "consumed", "half", "live", "policy-off")
        offload(node, *queues, streams=("events",))
        directories = {name: backlogs.directory_of(node, name) for name in queues}
        self.assertEqual(directories["deleted"], their_directory)

        def stored_bytes(name: str) -> int:
            return sum(size for key, size in s3.objects(directories[name]).items() if key.startswith("expiry/") and key not in theirs)

        def await_fewer_bytes(name: str, limit: int) -> None:
            eventually(f"expired: {name}", lambda: stored_bytes(name) < limit, interval=backlogs.POLL_INTERVAL)

        node.put("/api/policies/%2F/policy-off", None, "DELETE")
        publish(node, "policy-off", range(COUNT, 2 * COUNT))
        node.warren("queues", "delete", "deleted", "--yes")
        self.assertEqual(consume(node, "consumed"), ALL)
        self.assertEqual(consume(node, "half", COUNT // 2), ALL[:COUNT // 2])
        await_fewer_bytes("deleted", 1)
        await_fewer_bytes("consumed", SIZE)
        await_fewer_bytes("half", COUNT * SIZE)
        self.assertLess(stored_bytes("policy-off"), 1.5 * COUNT * SIZE)

        backlogs.empty_caches(cluster)
        self.assertEqual(consume(node, "half", COUNT // 2), ALL[COUNT // 2:])
        self.assertEqual(consume(node, "live"), ALL)
        self.assertEqual(consume(node, "events", start="first"), ALL)
        self.assertEqual(consume(node, "policy-off", 2 * COUNT), list(range(2 * COUNT)))
        await_fewer_bytes("policy-off", SIZE)
        self.assertLessEqual(theirs.items(), s3.objects("expiry/").items())
        self.assertEqual(backlogs.incidents(node), [])
