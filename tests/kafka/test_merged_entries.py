"""The log behind an old message shrinks to its remaining messages, and every reader and copy of it still finds them."""

import shutil
import tempfile
import unittest

from confluent_kafka import Producer
from tests.archive.backlogs import await_redundant, await_restorable
from tests.kafka.harness import KafkaCluster, read_to_end
from tests.support.amqp import get, take
from tests.support.cluster import LONG_LEASE, TIMEOUT, Node, NotYet, eventually

COMPACTED = {"cleanup.policy": "compact", "delete.retention.ms": "1", "max.compaction.lag.ms": "1"}
RETURNS = 1_500
TRANSACTIONS = 150
# The few entries that remain, and up to 256 that wait for the next pass. The unmerged logs have over 100 kB and 50 kB.
MAX_BYTES = {"poison": 45_000, "state": 5_000}
EXPECTED_RECORDS = [(b"permanent", b"first"), (b"changing", b"%d" % (TRANSACTIONS - 1))]


def await_small_logs(node: Node) -> None:
    """Waits until all replicas are equal and small."""

    def look() -> bool:
        for name, limit in MAX_BYTES.items():
            [queue] = node.report("queues", "verify", name)
            if any(it["state"] != "verified" or it["bytes"] > limit for it in queue["replicas"]):
                raise NotYet(queue)
        return True

    eventually("merged", look, 2 * TIMEOUT, interval=1)


class MergedEntries(unittest.TestCase):
    def declare(self, cluster: KafkaCluster) -> None:
        cluster.create("state", config=COMPACTED)
        cluster.nodes[0].declare("poison", {"x-queue-type": "quorum", "x-delivery-limit": 10 * RETURNS})
        cluster.leader_of("poison")

    def fill(self, cluster: KafkaCluster) -> None:
        node = cluster.nodes[0]
        cluster.produce("state", [{"key": "permanent", "value": "first"}])
        producer = Producer(cluster.config({"transactional.id": "changelog", "linger.ms": 0}))
        producer.init_transactions(TIMEOUT)
        for number in range(TRANSACTIONS):
            producer.begin_transaction()
            if number % 3 == 0:
                producer.produce("state", key="permanent", value="aborted")
                producer.flush(TIMEOUT)
                producer.abort_transaction(TIMEOUT)
            else:
                producer.produce("state", key="changing", value=str(number))
                producer.commit_transaction(TIMEOUT)

        node.publish("", "poison", [b"poison"], confirm=True)
        with node.channel() as channel:
            for _, (delivery, _, _) in zip(range(RETURNS), channel.consume("poison", inactivity_timeout=TIMEOUT)):
                channel.basic_reject(delivery.delivery_tag)
        node.publish("", "poison", [b"later"], confirm=True)

    def assert_complete(self, cluster: KafkaCluster) -> None:
        for offset, expected in (0, EXPECTED_RECORDS), (TRANSACTIONS, EXPECTED_RECORDS[1:]):
            records = read_to_end(cluster.config(), "state", offset)
            self.assertEqual([(it.key(), it.value()) for it in records], expected)
        with cluster.nodes[0].channel() as channel:
            deliveries = take(channel, "state", 2, prefetch=10, arguments={"x-stream-offset": "first"})
            self.assertEqual([body for _, _, body in deliveries], [value for _, value in EXPECTED_RECORDS])
            messages = {body: properties for _, properties, body in (get(channel, "poison") for _ in range(2))}
        self.assertEqual(set(messages), {b"poison", b"later"})
        self.assertGreaterEqual(messages[b"poison"].headers["x-delivery-count"], RETURNS)

    def test_replicas_backups_and_archives_have_the_messages_of_a_merged_log(self) -> None:
        directory = self.enterContext(tempfile.TemporaryDirectory(prefix="warren-merged-"))
        bucket = [f'archive.url="file://{directory}"', "archive.interval=1s"]
        with KafkaCluster(LONG_LEASE, "replication.checkpoint=8KiB", *bucket) as cluster:
            self.declare(cluster)
            self.fill(cluster)
            await_small_logs(cluster.nodes[0])
            self.assert_complete(cluster)

            # In the end, every replica has been rebuilt from merged entries, and another such replica has led.
            for node in cluster.nodes:
                node.kill()
                shutil.rmtree(node.directory / "data")
                cluster.up()
                await_redundant(node)
            cluster.kill_all()
            cluster.up()
            cluster.wait_for_brokers()
            node = cluster.nodes[0]
            await_redundant(node)
            await_small_logs(node)
            self.assert_complete(cluster)

            backup = self.enterContext(tempfile.TemporaryDirectory(prefix="warren-merged-")) + "/backup"
            node.warren("backup", backup)
            node.put("/api/policies/%2F/archive", {"pattern": "^(poison|state)$", "definition": {"archive": True}})
            await_restorable(node, 1)
            source = node.get("/api/archive")["cluster"]

        for restore in [backup], ["--at", "latest", "--from-cluster", source]:
            with self.subTest(restore[0]), KafkaCluster(LONG_LEASE, *bucket, nodes=1) as cluster:
                cluster.nodes[0].warren("restore", *restore)
                self.assert_complete(cluster)

    def test_a_later_backup_does_not_commit_what_an_earlier_one_has_of_an_aborted_transaction(self) -> None:
        directory = self.enterContext(tempfile.TemporaryDirectory(prefix="warren-merged-"))
        backups = [f"{directory}/earlier", f"{directory}/later"]
        with KafkaCluster(LONG_LEASE, nodes=1) as cluster:
            node = cluster.nodes[0]
            cluster.create("state", config=COMPACTED)
            cluster.produce("state", [{"key": "permanent", "value": "first"}])
            producer = Producer(cluster.config({"transactional.id": "changelog"}))
            producer.init_transactions(TIMEOUT)
            for number, end in enumerate([producer.abort_transaction] * 2 + [producer.commit_transaction] * 2):
                producer.begin_transaction()
                producer.produce("state", key="aborted" if number < 2 else "changing", value=str(number))
                producer.flush(TIMEOUT)
                if number == 0:
                    node.warren("backup", backups[0])
                end(TIMEOUT)
            self.assertIn("aborted-transactions", node.text("/metrics"))
            eventually("expired", lambda: "aborted-transactions" not in node.text("/metrics"), 2 * TIMEOUT, interval=1)
            node.warren("backup", backups[1])

        with KafkaCluster(LONG_LEASE, nodes=1) as cluster:
            for backup in backups:
                cluster.nodes[0].warren("restore", backup)
            records = read_to_end(cluster.config(), "state")
            self.assertEqual([(it.key(), it.value()) for it in records], [(b"permanent", b"first"), (b"changing", b"3")])

    def test_the_entries_of_an_outage_are_merged_when_the_replica_has_returned(self) -> None:
        with KafkaCluster(LONG_LEASE, "replication.checkpoint=8KiB") as cluster:
            self.declare(cluster)
            cluster.nodes[2].kill()
            self.fill(cluster)
            cluster.up()
            await_redundant(cluster.nodes[2])
            await_small_logs(cluster.nodes[0])
            self.assert_complete(cluster)
