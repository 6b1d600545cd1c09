"""Temporary conditions get errors that clients retry."""

import contextlib
import functools
import os
import select
import signal
import threading
import unittest

from confluent_kafka import Consumer, Producer, TopicPartition
from confluent_kafka.admin import AdminClient
from tests.amqp10 import wire as amqp10
from tests.kafka.differential.program import errors
from tests.kafka.groups import answered, coordinator, retried
from tests.kafka.harness import KafkaCluster
from tests.kafka.test_tools import call, receive, send
from tests.kafka.wire import Client, batch, record
from tests.mqtt import packets
from tests.mqtt.brokers import Scope
from tests.mqtt.client import Disconnected
from tests.stream import wire as stream
from tests.support.cluster import TIMEOUT, eventually, freeze, in_background, in_sync

REQUEST_TIMED_OUT = 7
STREAM_NOT_AVAILABLE = 6
TRANSACTIONAL = 0x10
CONNECT = {"client.id": "connect-shared-admin"}


def await_lapse(client: Client) -> None:
    """Waits until the client's node has no lease."""
    unknown = lambda: call(client, "Metadata", 9, topics=[{"name": "unknown"}], allow_auto_topic_creation=False)
    eventually("without a lease", lambda: errors(unknown()) == {"LEADER_NOT_AVAILABLE"})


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

    def test_a_member_is_sent_to_another_coordinator(self):
        self.assertEqual(errors(call(self.kafka, "SyncGroup", 3, group_id="billing", member_id="m")), {"NOT_COORDINATOR"})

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


class Outages(unittest.TestCase):
    def test_a_commit_waits_for_the_lease(self):
        cluster = self.enterContext(KafkaCluster())
        cluster.create("orders")
        node = cluster.nodes[0]
        client = self.enterContext(Client(cluster.address(node)))
        call(client, "Metadata", 9, topics=[])
        for other in cluster.others(node):
            other.kill()
        await_lapse(client)
        topics = [{"name": "orders", "partitions": [{"partition_index": 0, "committed_offset": 1}]}]
        sent = send(client, "OffsetCommit", 8, group_id="billing", generation_id_or_member_epoch=-1, topics=topics)
        self.assertEqual(select.select([client.socket], [], [], 0.5)[0], [])
        self.assertEqual(errors(receive(client, sent)), {"NOT_COORDINATOR"})

    def test_a_transactional_id_is_unknown_only_to_a_node_with_a_lease(self):
        cluster = self.enterContext(KafkaCluster())
        cluster.create("orders")
        node = cluster.leader("orders")
        client = self.enterContext(Client(cluster.address(node)))
        records = batch(record(0), producer=(1, 0, 0), attributes=TRANSACTIONAL)
        data = [{"name": "orders", "partition_data": [{"index": 0, "records": records}]}]
        produce = lambda: errors(call(client, "Produce", 12, transactional_id="biller", acks=-1, timeout_ms=1000, topic_data=data))
        self.assertEqual(produce(), {"INVALID_PRODUCER_ID_MAPPING"})
        for other in cluster.others(node):
            other.kill()
        await_lapse(client)
        self.assertEqual(produce(), {"NOT_ENOUGH_REPLICAS"})


class WithoutLeader(unittest.TestCase):
    """The only replica of a queue is on a dead node."""

    @classmethod
    def setUpClass(cls):
        # A connection without heartbeats checks its timeouts at a quarter of the consumer timeout.
        timeouts = ('amqp.queue-timeout="2s"', 'amqp.consumer-timeout="4s"', 'replication.confirm-timeout="1s"')
        cluster = cls.enterClassContext(KafkaCluster('mqtt.listen="127.0.0.1:0"', 'amqp.heartbeat="0s"', *timeouts))
        cluster.put("/api/queues/%2F/lost", {"durable": True, "arguments": {"x-queue-type": "quorum", "x-quorum-initial-group-size": 1}})
        cluster.put("/api/bindings/%2F/e/amq.topic/q/lost", {"routing_key": "lost"}, "POST")
        leader = cluster.named(eventually("led", in_sync(cluster.nodes[0], "lost", 1))["leader"])
        cls.node = cluster.others(leader)[0]
        cluster.create("config", 3)
        connect = AdminClient(cluster.config(CONNECT))
        cls.leaders = {it.leader for it in connect.list_topics("config", TIMEOUT).topics["config"].partitions.values()}
        cls.dead_port = leader.listener("kafka")
        leader.kill()
        eventually("without a leader", lambda: not cls.node.queue("lost")["leader"])

    def test_mqtt_leaves_the_publish_to_a_session_that_can_resend_it(self):
        scope = self.enterContext(Scope("scope", packets.V5, [self.node.listener("mqtt")]))
        self.assertEqual(scope.connect().try_publish("lost"), 0x83)
        self.assertRaises(Disconnected, scope.session().try_publish, "lost")

    def test_kafka_connect_still_finds_its_cached_leaders(self):
        connect = AdminClient({"bootstrap.servers": f"127.0.0.1:{self.node.listener('kafka')}", "log_level": 0} | CONNECT)
        brokers = lambda: answered(lambda: connect.list_topics(timeout=TIMEOUT)).brokers
        eventually("omitted", lambda: all(it.port != self.dead_port for it in brokers().values()))
        self.assertLessEqual(self.leaders, set(brokers()))

    def test_amqp10_keeps_the_connection(self):
        client = self.enterContext(contextlib.closing(amqp10.Client(self.node.port)))
        with self.assertRaises(amqp10.Closed) as closed:
            client.receiver("/queues/lost")
        self.assertEqual(closed.exception.args, ("detach", "amqp:internal-error"))
        self.assertIn("noproc", closed.exception.description)
        client.send_request("DELETE", "/queues/lost/messages")
        self.assertRaisesRegex(amqp10.Closed, "detach.*amqp:internal-error", client.pair[0].closed)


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

    def test_librdkafka_sends_offsets_whose_coordinator_dies_during_the_call(self) -> None:
        cluster = self.enterContext(KafkaCluster())
        cluster.create("orders")
        consumer = self.enterContext(contextlib.closing(Consumer(cluster.config({"group.id": "billing"}))))
        group = consumer.consumer_group_metadata()
        has_died = threading.Event()
        # With several producers, the death meets different steps of the call.
        calls = [0] * 8

        def send_until_death(number: int) -> None:
            producer = Producer(cluster.config({"transactional.id": f"biller-{number}", "transaction.timeout.ms": 600_000}))
            retried(producer.init_transactions)
            producer.begin_transaction()
            while not has_died.is_set():
                retried(producer.send_offsets_to_transaction, [TopicPartition("orders", 0, calls[number])], group)
                calls[number] += 1
            retried(producer.commit_transaction)

        running = [in_background(functools.partial(send_until_death, number)) for number in range(len(calls))]
        eventually("sending", lambda: min(calls) > 2)
        coordinator(cluster).kill()
        has_died.set()
        for producer in running:
            producer.result(TIMEOUT)
