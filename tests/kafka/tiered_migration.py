"""`warren migrate` from the tiered storage of Kafka 3.7, which allows a remote read only the wait of its fetch (KAFKA-15776)."""

import os
import tempfile
import unittest

from confluent_kafka import TopicPartition
from tests.kafka.harness import HERE, KafkaCluster, poll
from tests.kafka.source import contents, create, produce, reader, small_kafka
from tests.support.cluster import eventually

SETTINGS = (
    "remote.log.storage.system.enable=true", "remote.log.manager.task.interval.ms=500", "log.retention.check.interval.ms=500",
    "remote.log.storage.manager.class.name=org.apache.kafka.server.log.remote.storage.LocalTieredStorage",
    "remote.log.storage.manager.impl.prefix=storage.", "remote.log.metadata.manager.impl.prefix=metadata.",
    "remote.log.metadata.manager.listener.name=PLAINTEXT", "metadata.remote.log.metadata.topic.replication.factor=1",
    "metadata.remote.log.metadata.topic.num.partitions=1",
)


class Tiered(unittest.TestCase):
    def test_remote_segments_are_copied_and_stay_readable(self):
        remote = self.enterContext(tempfile.TemporaryDirectory())
        kafka = self.enterContext(small_kafka(*SETTINGS, f"storage.dir={remote}", nodes=1, pom=HERE / "tiered/pom.xml"))
        warren = self.enterContext(KafkaCluster(nodes=1))
        values = [os.urandom(10_000) for _ in range(400)]
        create(kafka, "orders", config={"remote.storage.enable": "true", "local.retention.ms": "1000", "segment.bytes": "1048576"})
        produce(kafka, "orders", [{"value": value} for value in values], {"batch.size": 50_000})
        eventually("tiered", lambda: len(list((kafka.data / "0/orders-0").glob("*.log"))) == 1, 240)

        output = warren.nodes[0].warren("migrate", f"kafka://{kafka.bootstrap}", "--to", f"kafka://{warren.bootstrap}", "--cut-over")
        self.assertIn("verified 1 topic,", output)
        self.assertEqual([record[4] for record in contents(warren, "orders")[1]], values)
        with reader(kafka, {"fetch.wait.max.ms": 5000}) as consumer:
            consumer.assign([TopicPartition("orders", 0, 0)])
            self.assertEqual([record.value() for record in poll(consumer, len(values))], values)
