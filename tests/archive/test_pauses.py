"""Restores are exact before and after a time in which archiving was off, although compaction has changed the log meanwhile."""

import tempfile
import unittest

from confluent_kafka import Producer
from tests.archive.backlogs import await_restorable
from tests.archive.test_restore import MARGIN, now, restore
from tests.kafka.harness import KafkaCluster, read_to_end
from tests.support.cluster import LONG_LEASE, TIMEOUT, Node, eventually

COMPACTED = {"cleanup.policy": "compact", "delete.retention.ms": "1", "max.compaction.lag.ms": "1"}
RETURNS = 900


def set_archiving(node: Node, is_on: bool) -> None:
    node.put("/api/policies/%2F/archive", {"pattern": ".*", "definition": {"archive": True} if is_on else {"max-length": 1_000}})


def archived_time(node: Node) -> str:
    """Returns a time at which nothing has changed for the margin of a restore, once that time is restorable."""
    await_restorable(node, MARGIN + 1)
    time = now()
    await_restorable(node, 1)
    return time


def values(cluster: KafkaCluster) -> dict[bytes, bytes | None]:
    return {record.key(): record.value() for record in read_to_end(cluster.config(), "state")}


class Pauses(unittest.TestCase):
    def setUp(self) -> None:
        directory = self.enterContext(tempfile.TemporaryDirectory(prefix="warren-pauses-"))
        self.options = [LONG_LEASE, "replication.checkpoint=8KiB", f'archive.url="file://{directory}"', "archive.interval=1s"]

    def test_a_compacted_topic_keeps_its_deletions_and_its_commits(self) -> None:
        states = {}
        with KafkaCluster(*self.options, nodes=1) as cluster:
            node = cluster.nodes[0]
            set_archiving(node, True)
            cluster.create("state", config=COMPACTED)
            for key in "permanent", "deleted", "changing":
                cluster.produce("state", [{"key": key, "value": "old"}])
            producer = Producer(cluster.config({"transactional.id": "spans-the-pause", "transaction.timeout.ms": 600_000}))
            states[archived_time(node)] = values(cluster)
            producer.init_transactions(TIMEOUT)
            producer.begin_transaction()
            producer.produce("state", key="changing", value="committed")
            producer.flush(TIMEOUT)
            await_restorable(node, 1)

            set_archiving(node, False)
            producer.commit_transaction(TIMEOUT)
            cluster.produce("state", [{"key": "deleted", "value": None}, {"key": "changing", "value": "new"}])
            latest = {b"permanent": b"old", b"changing": b"new"}
            eventually("the tombstone is removed", lambda: values(cluster) == latest, 2 * TIMEOUT, interval=1)

            set_archiving(node, True)
            states[archived_time(node)] = latest
            source = node.get("/api/archive")["cluster"]

        for time, expected in states.items():
            with self.subTest(expected), KafkaCluster(*self.options, nodes=1) as cluster:
                restore(cluster.nodes[0], time, "--from-cluster", source)
                self.assertEqual(values(cluster), expected)

    def test_a_time_before_the_pause_stays_restorable_after_the_following_entries_were_merged_or_released(self) -> None:
        with KafkaCluster(*self.options, nodes=1) as cluster:
            node = cluster.nodes[0]
            set_archiving(node, True)
            for queue in "poison", "drained":
                node.declare(queue)
                node.publish("", queue, [b"archived"], confirm=True)
            time = archived_time(node)

            set_archiving(node, False)
            with node.channel() as channel:
                for _, (delivery, _, _) in zip(range(RETURNS), channel.consume("poison", inactivity_timeout=TIMEOUT)):
                    channel.basic_reject(delivery.delivery_tag)
            eventually("merged", lambda: node.report("queues", "verify", "poison")[0]["replicas"][0]["bytes"] < 40_000)
            node.publish("", "drained", [bytes(10_000)] * 10, confirm=True)
            with node.channel() as channel:
                channel.queue_purge("drained")
            eventually("released", lambda: node.report("queues", "verify", "drained")[0]["replicas"][0]["bytes"] < 10_000)

            set_archiving(node, True)
            node.publish("", "drained", [b"later"], confirm=True)
            await_restorable(node, 1)
            self.assertIn("2 messages", restore(node, time, "--check"))
