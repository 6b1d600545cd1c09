"""Kafka clients and clients of RabbitMQ's stream protocol share one log, with the same offsets."""

import gzip
import unittest

from confluent_kafka import Consumer, TopicPartition
from tests.kafka.harness import KafkaCluster
from tests.stream import wire as stream


class SharedLog(unittest.TestCase):
    def test_each_protocol_reads_the_messages_and_the_offsets_of_the_other(self):
        cluster = self.enterContext(KafkaCluster("stream.listen=127.0.0.1:0", nodes=1))
        cluster.create("shared")
        client = stream.Client(int(cluster.address(cluster.nodes[0], "stream").rsplit(":", 1)[1]))
        self.addCleanup(client.close)
        messages = [stream.data(b"%d" % number) for number in range(4)]
        client.code("declare_publisher", stream.u8(0), "", "shared")
        client.publish(0, list(enumerate([*map(stream.entry, messages[:2]), stream.sub_batch(messages[2:], 1, gzip.compress)])))
        records = [{"value": b"%d" % number, "headers": {"color": "red"}} for number in (4, 5)]
        cluster.produce("shared", records, {"compression.type": "zstd"})

        found = [(record.offset(), record.value()) for record in cluster.consume("shared", 6)]
        self.assertEqual(found, [(number, b"%d" % number) for number in range(6)])
        client.subscribe(0, "shared", stream.offset(4))
        found = [(offset, stream.amqp10_sections(message)) for offset, _, message in client.read_until(5)]
        self.assertEqual([(offset, it["0x75"], it["0x74"]["string color"]) for offset, it in found],
                         [(number, f"binary {number}", "string red") for number in (4, 5)])

        client.code("unsubscribe", stream.u8(0))

        # The records of a batch can fill several chunks, so those before the start are not sent.
        cluster.produce("shared", [{"value": bytes(1000)}] * 900, {"linger.ms": 500})
        reader = stream.Client(int(cluster.address(cluster.nodes[0], "stream").rsplit(":", 1)[1]))
        self.addCleanup(reader.close)
        reader.subscribe(0, "shared", stream.offset(850))
        self.assertEqual([offset for offset, _, _ in reader.read_until(905)], list(range(850, 906)))

        client.send("store_offset", "group", "shared", stream.u64(3))
        self.assertEqual(client.number("query_offset", "group", "shared"), [stream.OK, 3])
        consumer = Consumer(cluster.config({"group.id": "group"}))
        self.addCleanup(consumer.close)
        self.assertEqual(consumer.committed([TopicPartition("shared", 0)], 60)[0].offset, 4)
