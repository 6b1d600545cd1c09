"""Operations on streams: consumer groups, super streams, backups and standby sites."""

import datetime
import tempfile
import unittest

from confluent_kafka import Consumer, ConsumerGroupTopicPartitions, Producer, TopicPartition
from tests.kafka import wire
from tests.kafka.harness import KafkaCluster, poll, read_to_end
from tests.support.cluster import LONG_LEASE, TIMEOUT, Node, eventually


def partitions(node: Node, group: str, field: str) -> list:
    return [row[field] for row in node.get(f"/api/consumer-groups/%2F/{group}")["partitions"]]


class Groups(unittest.TestCase):
    def test_lag_is_reported_by_every_node_and_offsets_can_be_reset(self):
        with KafkaCluster(LONG_LEASE) as cluster:
            one, two, three = cluster.nodes
            one.report("super-streams", "create", "orders", "--partitions", "3", "--argument", "x-max-age=7D")
            self.assertEqual(two.report("super-streams", "list")[0]["partitions"], [f"orders-{n}" for n in range(3)])
            cluster.wait_in_sync("orders")
            for second in (1, 2):
                cluster.produce("orders", [{"value": "v", "partition": n % 3, "timestamp": second * 1000} for n in range(15)])

            consumer = Consumer(cluster.config({"group.id": "billing", "enable.auto.commit": False,
                                                "auto.offset.reset": "earliest"}))
            consumer.subscribe(["orders"])
            poll(consumer, 30)
            consumer.commit(offsets=[TopicPartition("orders", 0, 10), TopicPartition("orders", 1, 4)], asynchronous=False)
            for node in cluster.nodes:
                self.assertEqual(partitions(node, "billing", "lag"), [0, 6, 10])
            [group] = three.report("groups", "list")
            self.assertEqual((group["lag"], [len(member["streams"]) for member in group["members"]]), (16, [3]))
            series = 'warren_consumer_group_lag{vhost="/",group="billing",topic="orders",stream="orders-1"} 6\n'
            self.assertEqual(sum(series in node.text("/metrics") for node in cluster.nodes), 1)
            for words in (("reset", "billing", "--to", "earliest"), ("delete", "billing")):
                self.assertIn("has 1 active member", two.attempt("groups", *words).stderr)
            consumer.close()
            eventually("empty", lambda: not one.get("/api/consumer-groups/%2F/billing")["members"])

            time = datetime.datetime.fromtimestamp(1.5, datetime.UTC).isoformat()
            for words, offsets in [
                (("earliest", "--dry-run"), [10, 4, None]),
                (("earliest",), [0, 0, None]),
                (("99", "--topic", "orders", "--partition", "2"), [0, 0, 10]),
                (("latest",), [10, 10, 10]),
                ((time,), [5, 5, 5]),
            ]:
                two.report("groups", "reset", "billing", "--to", *words)
                self.assertEqual(partitions(three, "billing", "offset"), offsets, words)
            request = [ConsumerGroupTopicPartitions("billing")]
            committed = cluster.admin.list_consumer_group_offsets(request)["billing"].result().topic_partitions
            self.assertEqual([it.offset for it in committed], [5, 5, 5])

            leader = cluster.leader("orders", 1)
            leader.kill()
            survivor = next(node for node in cluster.nodes if node is not leader)
            eventually("reported", lambda: partitions(survivor, "billing", "lag") == [5, 5, 5])
            survivor.report("groups", "delete", "billing")
            eventually("deleted", lambda: survivor.get("/api/consumer-groups") == [])
            survivor.report("super-streams", "delete", "orders")
            self.assertEqual((survivor.report("super-streams", "list"), survivor.queue("orders-0")), ([], None))


class Copies(unittest.TestCase):
    """A standby site and a restored cluster serve what the original served."""

    TOPICS = ("mixed", "compacted", "emptied")

    def fill(self, cluster: KafkaCluster) -> None:
        for topic in self.TOPICS:
            compaction = {"cleanup.policy": "compact"} if topic == "compacted" else None
            cluster.create(topic, config=compaction)
        with wire.Client(cluster.address(cluster.nodes[0])) as client:
            records = [wire.record(delta, b"plain") for delta in range(5)]
            self.retry = wire.batch(*records, producer=(client.new_producer(), 0, 0), attributes=1)
            for topic in ("mixed", "emptied"):
                self.assertEqual(client.produce(topic, self.retry), [0, 0])
            self.assertEqual([client.delete_records("mixed", 2), client.delete_records("emptied", 5)], [[2, 0], [5, 0]])
        self.producer = Producer(cluster.config({"transactional.id": "shop"}))
        self.producer.init_transactions(TIMEOUT)
        for value in ("aborted", "committed", "aborted", "committed"):
            self.begin(value)
            (self.producer.commit_transaction if value == "committed" else self.producer.abort_transaction)(TIMEOUT)
        for keys in ("abc", "x", "x", "x", "b"):
            cluster.produce("compacted", [{"key": key, "value": key} for key in keys])
        eventually("compacted", lambda: len(self.read(cluster, "compacted", "read_committed")) == 4)
        for topic in self.TOPICS:
            cluster.nodes[0].report("groups", "reset", "billing", "--topic", topic, "--to", "5")
        self.begin("open")

    def begin(self, value: str) -> None:
        self.producer.begin_transaction()
        for _ in range(3):
            self.producer.produce("mixed", value)
        self.assertEqual(self.producer.flush(TIMEOUT), 0)

    def read(self, cluster: KafkaCluster, topic: str, isolation: str) -> list:
        """All visible records, with their offsets."""
        return [(it.offset(), it.value().decode()) for it in read_to_end(cluster.config({"isolation.level": isolation}), topic)]

    def observe(self, cluster: KafkaCluster) -> dict:
        with wire.Client(cluster.address(cluster.nodes[0])) as client:
            retries = [client.produce(topic, self.retry) for topic in ("mixed", "emptied")]
        return {
            "retries": retries,
            "committed": self.read(cluster, "mixed", "read_committed"),
            "uncommitted": self.read(cluster, "mixed", "read_uncommitted"),
            "compacted": self.read(cluster, "compacted", "read_committed"),
            "groups": cluster.nodes[0].get("/api/consumer-groups"),
        }

    def test_batches_producers_groups_and_transactions_are_copied(self):
        backup = self.enterContext(tempfile.TemporaryDirectory())
        with (KafkaCluster("cluster.name=active", LONG_LEASE) as active,
              KafkaCluster("cluster.name=standby", LONG_LEASE, nodes=1) as standby):
            standby.nodes[0].report("standby", "follow", *(node.http for node in active.nodes))
            self.fill(active)
            active.nodes[0].report("groups", "reset", "obsolete", "--topic", "mixed", "--to", "latest")
            eventually("replicated", lambda: len(standby.nodes[0].get("/api/consumer-groups")) == 2)
            self.assertIn("standby", standby.nodes[0].attempt("groups", "delete", "obsolete").stderr)
            active.nodes[0].report("groups", "delete", "obsolete")
            expected = self.observe(active)
            self.assertEqual(expected["retries"], [[0, 0], [0, 0]])
            self.assertEqual([value for _, value in expected["committed"]], ["plain"] * 3 + ["committed"] * 6)
            self.assertEqual(len(expected["uncommitted"]), 18)
            self.assertEqual([offset for offset, _ in expected["compacted"]], [0, 2, 5, 6])
            active.nodes[1].report("backup", backup)

            standby.nodes[0].report("standby", "take-over")
            eventually("compacted", lambda: self.read(standby, "compacted", "read_committed") == expected["compacted"])
            self.assertEqual(self.observe(standby), expected)

        with KafkaCluster(LONG_LEASE) as restored:
            restored.nodes[1].report("restore", backup)
            self.assertEqual(self.observe(restored), expected)
            # The next offset of a stream without messages survives a failover.
            restored.wait_in_sync("emptied")
            leader = restored.leader("emptied")
            leader.kill()
            node = next(node for node in restored.nodes if node is not leader)
            self.assertEqual(restored.produce("emptied", [{"value": "new"}], {"enable.idempotence": True})[0].offset(), 5)
            # A repeated restore adds nothing, and keeps the group's progress.
            eventually("reset", lambda: node.attempt("groups", "reset", "billing", "--to", "latest").returncode == 0)
            node.report("restore", backup)
            self.assertEqual(partitions(node, "billing", "lag"), [0, 0, 0])
            self.assertEqual(partitions(node, "billing", "end"), [7, 6, 24])
