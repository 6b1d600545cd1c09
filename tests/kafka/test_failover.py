"""An idempotent producer and a consumer of librdkafka continue while a partition's leader is killed."""

import unittest

from confluent_kafka import Consumer, Producer, TopicPartition
from tests.kafka.harness import KafkaCluster, poll
from tests.support.cluster import TIMEOUT

RECORDS = 3_000
PARTITIONS = 3


class Failover(unittest.TestCase):
    def test_every_record_is_read_once_in_order_and_at_its_acknowledged_offset(self):
        with KafkaCluster() as cluster:
            cluster.create("orders", PARTITIONS)
            leader = cluster.leader("orders")
            acknowledged = []
            # Small batches keep several requests in flight at the time of the kill.
            producer = Producer(cluster.config({"enable.idempotence": True, "batch.num.messages": 10}))
            consumer = Consumer(cluster.config({"group.id": "unused", "enable.auto.commit": False,
                                                "auto.offset.reset": "error", "check.crcs": True}))
            self.addCleanup(consumer.close)
            consumer.assign([TopicPartition("orders", partition, 0) for partition in range(PARTITIONS)])
            for number in range(RECORDS):
                producer.produce("orders", str(number), partition=number % PARTITIONS,
                                 on_delivery=lambda _, report: acknowledged.append(report))
                if number == RECORDS // 3:
                    read = poll(consumer, number)
                if number == RECORDS * 2 // 3:
                    leader.kill()
            self.assertEqual(producer.flush(TIMEOUT), 0)
            self.assertEqual([report.error() for report in acknowledged if report.error()], [])
            read += poll(consumer, RECORDS - len(read))
            for records in (acknowledged, read):
                places = sorted((int(it.value()), it.partition(), it.offset()) for it in records)
                self.assertEqual(places, [(n, n % PARTITIONS, n // PARTITIONS) for n in range(RECORDS)])
            ends = [consumer.get_watermark_offsets(TopicPartition("orders", it), TIMEOUT) for it in range(PARTITIONS)]
            self.assertEqual(ends, [(0, RECORDS // PARTITIONS)] * PARTITIONS)
