"""Temporary conditions get errors that the clients of Kafka and of the stream protocol retry."""

import contextlib
import os
import signal
import unittest

from confluent_kafka import Consumer, Producer, TopicPartition
from tests.kafka.differential.program import errors
from tests.kafka.groups import answered, coordinator, retried
from tests.kafka.harness import KafkaCluster
from tests.kafka.test_tools import call
from tests.kafka.wire import Client, batch, record
from tests.stream import wire as stream
from tests.support.cluster import TIMEOUT, eventually, freeze, in_background

REQUEST_TIMED_OUT, STREAM_NOT_AVAILABLE = 7, 6


class WithoutLease(unittest.TestCase):
    """The clients are connected to the coordinator, whose two peers are frozen."""

    @classmethod
    def setUpClass(cls):
        cluster = cls.enterClassContext(KafkaCluster(
            'stream.listen="127.0.0.1:0"', 'amqp.queue-timeout="2s"', 'replication.confirm-timeout="1s"', 'cluster.outage-grace="5m"'))
        cluster.create("orders")
        with Client(cluster.address(cluster.nodes[0])) as client:
            eventually("coordinated", lambda: not errors(call(client, "FindCoordinator", 2, key="billing")))
        node = coordinator(cluster)
        cls.kafka = cls.enterClassContext(Client(cluster.address(node)))
        call(cls.kafka, "Metadata", 9, topics=[])
        cls.streams = [cls.enterClassContext(contextlib.closing(stream.Client(node.listener("stream")))) for _ in range(3)]
        for other in cluster.others(node):
            freeze(other.pid)
            cls.addClassCleanup(os.kill, other.pid, signal.SIGCONT)
        heartbeat = lambda: call(cls.kafka, "Heartbeat", 3, group_id="billing", member_id="m")
        eventually("without a lease", lambda: errors(heartbeat()) == {"NOT_COORDINATOR"})

    def test_offsets_are_reported_as_loading(self):
        for topic, member in ("orders", {"member_id": "m", "member_epoch": 1}), ("orders", {}), ("unknown", {}):
            group = {"group_id": "billing", "topics": [{"name": topic, "partition_indexes": [0]}], **member}
            self.assertEqual(errors(call(self.kafka, "OffsetFetch", 9, groups=[group])), {"COORDINATOR_LOAD_IN_PROGRESS"})

    def test_an_unknown_topic_may_exist(self):
        self.assertEqual(errors(call(self.kafka, "Metadata", 9, topics=[{"name": "unknown"}])), {"LEADER_NOT_AVAILABLE"})

    def test_an_unconfirmed_record_for_an_exchange_times_out(self):
        self.assertEqual(self.kafka.produce("amq.exchange.", batch(record(0, key=b"orders-0")))[0], REQUEST_TIMED_OUT)

    def test_an_unknown_stream_may_exist(self):
        self.assertEqual(self.streams[0].subscribe(1, "unknown"), STREAM_NOT_AVAILABLE)

    def test_an_unanswered_query_closes_the_stream_connection(self):
        queries = [in_background(lambda client=client, name=name: client.number(name, "reference", "orders-0"))
                   for client, name in zip(self.streams[1:], ("query_offset", "query_sequence"), strict=True)]
        for query in queries:
            self.assertRaises(stream.Closed, query.result, TIMEOUT)


class Transactions(unittest.TestCase):
    def test_librdkafka_sends_offsets_after_the_metadata_has_lost_its_coordinator(self):
        cluster = self.enterContext(KafkaCluster())
        cluster.create("orders")
        consumer = self.enterContext(contextlib.closing(Consumer(cluster.config({"group.id": "billing"}))))
        producer = Producer(cluster.config({"transactional.id": "biller"}))
        retried(producer.init_transactions)

        def commit(offset: int) -> None:
            producer.begin_transaction()
            retried(producer.send_offsets_to_transaction, [TopicPartition("orders", 0, offset)], consumer.consumer_group_metadata())
            retried(producer.commit_transaction)

        commit(1)
        coordinator(cluster).kill()
        eventually("omitted", lambda: len(answered(lambda: producer.list_topics(timeout=TIMEOUT)).brokers) == 2)
        # A stuck call ignores its own timeout.
        in_background(lambda: commit(2)).result(TIMEOUT)
        self.assertEqual(answered(lambda: consumer.committed([TopicPartition("orders", 0)], TIMEOUT))[0].offset, 2)
