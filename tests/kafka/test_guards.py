"""A client of one protocol cannot change, reach or overload what its permissions do not cover."""

import pathlib
import re
import struct
import subprocess
import tempfile
import unittest
import urllib.request

import pika
from confluent_kafka import Consumer, KafkaError, KafkaException, Producer, TopicPartition
from confluent_kafka.admin import AdminClient, AlterConfigOpType, ConfigEntry, ConfigResource
from tests.authentication.servers import Service, password
from tests.kafka.harness import KafkaCluster
from tests.kafka.test_server import sasl
from tests.kafka.wire import Client, array, string
from tests.support.cluster import LONG_LEASE, TIMEOUT, WARREN, basic_login, eventually

STREAM = {"x-queue-type": "stream"}
FIRST = {"x-stream-partition-order": 0}


class Guards(unittest.TestCase):
    @classmethod
    def setUpClass(cls):
        service = cls.enterClassContext(Service())
        urls = (f"auth-http.{name}-url='{service.url}/{name}'" for name in ("user", "vhost", "resource", "topic"))
        cls.cluster = cls.enterClassContext(KafkaCluster('auth.backends=["internal", "http"]', *urls, LONG_LEASE, nodes=1))
        cls.node = cls.cluster.nodes[0]
        cls.admin = cls.cluster.admin

    def channel(self, user="guest", secret="guest"):
        return self.enterContext(self.node.channel(confirm=True, credentials=pika.PlainCredentials(user, secret)))

    def commit(self, group, topic, metadata=""):
        consumer = Consumer(self.cluster.config({"group.id": group}))
        consumer.commit(offsets=[TopicPartition(topic, 0, 0, metadata)], asynchronous=False)
        consumer.close()

    def test_a_binding_that_changes_a_topic_needs_configure(self):
        self.cluster.create("orders", 2)
        self.cluster.create("single")
        self.channel().queue_bind("orders-0", "orders", "again", FIRST)
        self.cluster.add_user("reader", r"^own\.", ".*", ".*")
        self.channel("reader", "secret").queue_declare("own.copy", durable=True, arguments=STREAM)
        self.channel("reader", "secret").exchange_declare("own.topic", durable=True)
        for change in (
            lambda channel: channel.queue_bind("own.copy", "orders", "0", FIRST),
            lambda channel: channel.queue_unbind("orders-0", "orders", "again", FIRST),
            lambda channel: channel.queue_bind("single", "own.topic", "0", FIRST),
        ):
            self.assertRaisesRegex(pika.exceptions.ChannelClosedByBroker, "403", change, self.channel("reader", "secret"))
        channel = self.channel("reader", "secret")
        channel.queue_bind("own.copy", "orders", "0")
        channel.queue_bind("own.copy", "own.topic", "0", FIRST)
        topics = self.admin.list_topics(timeout=TIMEOUT).topics
        self.assertEqual([len(topics[name].partitions) for name in ("orders", "single", "own.topic")], [2, 1, 1])

    def test_a_batch_is_routed_as_a_whole_or_not_at_all(self):
        channel = self.channel()
        channel.queue_declare("devices", durable=True)
        channel.queue_bind("devices", "amq.topic", "device.#")

        def produce(keys):
            producer = Producer(self.cluster.config(sasl("web", password("web")) | {"linger.ms": 30_000}))
            errors = set()
            producer.list_topics("amq.exchange.amq.topic", TIMEOUT)
            for key in keys:
                producer.produce("amq.exchange.amq.topic", b"v", f"device.{key}",
                                 on_delivery=lambda error, _: errors.add(error and error.code()))
            self.assertEqual(producer.flush(TIMEOUT), 0)
            return errors, channel.queue_declare("devices", passive=True).method.message_count

        self.assertEqual(produce([1, 2, "forbidden"]), ({KafkaError.TOPIC_AUTHORIZATION_FAILED}, 0))
        self.assertEqual(produce(range(300)), ({None}, 300))

    def test_a_shovel_keeps_only_authorized_requests_for_notifications(self):
        self.cluster.create("events")
        channel = self.channel()
        channel.queue_declare("copied", durable=True)
        self.cluster.produce("events", [{"value": b"kafka", "headers": {"x-notify": "private", "kept": "yes"}}])
        channel.basic_publish("", "events", b"amqp", pika.BasicProperties(headers={"x-notify": "private"}))
        self.cluster.put("/api/parameters/shovel/%2F/copy", {"value": {
            "src-uri": "amqp://", "src-queue": "events", "src-consumer-args": {"x-stream-offset": "first"},
            "dest-uri": "amqp://", "dest-queue": "copied"}})
        deliveries = channel.consume("copied", auto_ack=True, inactivity_timeout=TIMEOUT)
        headers = [next(deliveries)[1].headers for _ in range(2)]
        self.assertEqual([("x-notify" in each, "kept" in each) for each in headers], [(False, True), (True, False)])

    def test_destructive_requests_are_audited(self):
        self.cluster.create("audited")
        self.cluster.produce("audited", [{"value": b"v"}])
        self.commit("billing", "audited")
        self.cluster.add_user("outsider", "^$", "^$", ".*")
        retention = ConfigEntry("retention.ms", "1000", incremental_operation=AlterConfigOpType.SET)
        outsider = AdminClient(self.cluster.config(sasl("outsider")))
        self.assertRaises(KafkaException, outsider.delete_topics(["audited"])["audited"].result)
        for request in (
            lambda: self.admin.delete_records([TopicPartition("audited", 0, -1)]),
            lambda: self.admin.incremental_alter_configs([ConfigResource("topic", "audited", incremental_configs=[retention])]),
            lambda: self.admin.delete_consumer_groups(["billing"]),
            lambda: self.admin.delete_topics(["audited"]),
        ):
            next(iter(request().values())).result()
        self.assertEqual(re.findall(r'audit: Kafka (\w+) "(.*)" user="(\w+)" client=127.0.0.1 .*outcome="(\w+)"', self.node.log()), [
            ("DeleteTopics", "audited", "outsider", "refused"),
            ("DeleteRecords", "audited partition 0 before offset 1", "guest", "done"),
            ("IncrementalAlterConfigs", "audited", "guest", "done"),
            ("DeleteGroups", "billing", "guest", "done"),
            ("DeleteTopics", "audited", "guest", "done")])

    def test_http_changes_the_offsets_of_a_group_only_with_the_permission_for_its_id(self):
        self.cluster.create("guarded")
        self.commit("accounting", "guarded")
        self.cluster.add_user("operator", "^$", "^$", "^guarded$")
        self.cluster.put("/api/users/operator", {"password": "secret", "tags": "management"})
        headers = {"Authorization": basic_login("operator", "secret"), "Content-Type": "application/json"}
        group = self.node.http + "/api/consumer-groups/%2F/accounting"
        reset = urllib.request.Request(group + "/reset", b'{"to": "latest"}', headers)
        delete = urllib.request.Request(group, None, headers, method="DELETE")
        for request, granted in (reset, ("^$", "^$", ".*")), (delete, ("^accounting$", "^$", ".*")):
            self.assertRaisesRegex(OSError, "401", urllib.request.urlopen, request)
            self.cluster.put("/api/permissions/%2F/operator", dict(zip(("configure", "write", "read"), granted, strict=True)))
            urllib.request.urlopen(request).close()

    def test_repeated_items_are_answered_once(self):
        self.cluster.create("repeated")
        self.commit("repeater", "repeated", "m" * 4000)
        zero = struct.pack(">i", 0)
        name = string("repeated")
        with Client(self.cluster.bootstrap) as client:
            for key, version, request in (
                (9, 1, lambda n: string("repeater") + array(*[name + array(*[zero] * n)] * n)),
                (2, 1, lambda n: zero + array(*[name + array(*[zero + struct.pack(">q", -1)] * n)] * n)),
                (32, 1, lambda n: array(*[b"\2" + name + array()] * n) + b"\0"),
            ):
                self.assertEqual(client.call(key, version, request(50)), client.call(key, version, request(1)))

    def test_names_stay_text_in_the_log_and_in_tables(self):
        name = "x\nINFO audit: forged\x1b[2J"
        with Client(self.cluster.bootstrap) as client:
            client.call(17, 1, string(name))
        eventually("logged", lambda: r"x\nINFO audit: forged\u{1b}[2J" in self.node.log())
        self.channel().queue_declare(name.replace("\n", ""), durable=True)
        table = self.node.warren("queues")
        self.assertIn(r"forged\u{1b}[2J", table)
        self.assertNotIn("\x1b", table + self.node.log())


class Maintenance(unittest.TestCase):
    def test_a_node_in_maintenance_is_not_advertised(self):
        with KafkaCluster("control.socket=ctl.sock", nodes=2) as cluster, tempfile.TemporaryDirectory() as links:
            (ctl := pathlib.Path(links, "rabbitmq-upgrade")).symlink_to(WARREN)
            environment = {"WARREN_CONTROL__SOCKET": str(cluster.nodes[1].directory / "ctl.sock")}

            def advertised():
                # A real client may ask any node, including the one that refuses connections.
                with Client(cluster.address(cluster.nodes[0])) as client:
                    return struct.unpack_from(">i", client.call(3, 1, array()))[0]

            eventually("both advertised", lambda: advertised() == 2)
            for command, brokers in ("drain", 1), ("revive", 2):
                subprocess.run([ctl, command], env=environment, check=True, stdout=subprocess.DEVNULL)
                eventually(command, lambda expected=brokers: advertised() == expected)
