"""Streams that release 0.3.0 has written must match the model after a rolling upgrade. BEFORE is its binary."""

import os
import unittest

import pika
from tests.kafka.harness import KafkaCluster
from tests.shared_log.clients import Kafka, Stream
from tests.shared_log.harness import COMPACTED, KINDS, SEEDS, Log, LogTest
from tests.shared_log.model import Read, Record
from tests.stream import wire as stream
from tests.support.cluster import WARREN, eventually


class Upgrade(LogTest):
    PROGRAM = os.environ["BEFORE"]

    def test_streams_of_the_earlier_release_match_the_model(self):
        # The earlier release must not remove tombstones, because it would revive their keys.
        kinds = [it | {"x-delete-retention-ms": 3_600_000} if it is COMPACTED else it for it in KINDS]
        logs = [Log(self.cluster, seed, kinds[seed % len(kinds)]) for seed in SEEDS]

        def fill(log: Log) -> None:
            for _ in range(12):
                log.random.choice([log.write, log.write, log.write, log.transact])()
            log.delete_records()
            log.transact()
            log.producer = None

        self.on_each(logs, fill)
        large = Log(self.cluster, -1, {})
        large.write(Stream, [Record(f"k{nth}", b"%05d" % nth * 50_000) for nth in range(300)], form="gzip")
        large.write(Kafka)
        for node in self.cluster.nodes:
            node.program = WARREN
            self.restart([*logs, large], [node])
        large.check([Read("first")])
        self.on_each(logs, Log.check)
        self.on_each(logs, Log.act)
        self.on_each(logs, Log.settle)
        self.assertEqual(self.cluster.nodes[0].get("/api/incidents")["incidents"], [])


class Unreadable(unittest.TestCase):
    def test_each_reader_that_skips_an_unreadable_batch_records_an_incident(self):
        cluster = self.enterContext(KafkaCluster("stream.listen=127.0.0.1:0", nodes=1, program=Upgrade.PROGRAM))
        node = cluster.nodes[0]
        client = stream.Client(int(cluster.address(node, "stream").rsplit(":", 1)[1]))
        self.addCleanup(client.close)
        # The earlier release stores this sub-batch, which claims to be compressed with gzip but is not.
        entries = [stream.sub_batch([stream.data(b"lost")], 1), stream.entry(stream.data(b"next"))]
        for publisher, name in enumerate(["kafka", "amqp"]):
            cluster.create(name)
            client.code("declare_publisher", stream.u8(publisher), "", name)
            client.publish(publisher, list(enumerate(entries)))
        node.stop()
        node.program = WARREN
        cluster.restart(node)

        self.assertEqual([record.value() for record in cluster.consume("kafka", 1)], [b"next"])
        with pika.BlockingConnection(pika.ConnectionParameters("127.0.0.1", node.port)) as connection:
            channel = connection.channel()
            channel.basic_qos(prefetch_count=2)
            deliveries = channel.consume("amqp", arguments={"x-stream-offset": "first"}, inactivity_timeout=60)
            self.assertEqual(next(deliveries)[2], b"next")

        def incidents():
            found = {(it["kind"], it["queue"], it["text"].split(":")[0]) for it in node.get("/api/incidents")["incidents"]}
            return found == {("skipped-data", "kafka", "a Kafka fetch skipped offset 0"),
                             ("skipped-data", "amqp", "a consumer skipped offset 0")}

        eventually("both incidents", incidents)
