"""Logins, permissions, administration and the exchange of messages with AMQP 0-9-1, through librdkafka."""

import pathlib
import struct
import tempfile
import unittest

import pika
from confluent_kafka import KafkaError, KafkaException, Producer, TopicCollection
from confluent_kafka.admin import (
    AdminClient,
    AlterConfigOpType,
    ConfigEntry,
    ConfigResource,
    NewPartitions,
    NewTopic,
)
from tests.kafka.harness import KafkaCluster
from tests.kafka.wire import Client, array, batch, record, string
from tests.remote.test_standby import follow
from tests.support.certificates import Authority
from tests.support.cluster import TIMEOUT, Cluster, eventually


def sasl(user: str, password: str = "secret", mechanism: str = "PLAIN") -> dict:
    return {"security.protocol": "SASL_PLAINTEXT", "sasl.mechanism": mechanism, "sasl.username": user,
            "sasl.password": password}


class Server(unittest.TestCase):
    @classmethod
    def setUpClass(cls):
        cls.authority = Authority(pathlib.Path(cls.enterClassContext(tempfile.TemporaryDirectory())))
        cls.cluster = cls.enterClassContext(KafkaCluster(
            "kafka.tls-listen=127.0.0.1:0", *cls.authority.node_settings(),
            "kafka.auto-create-topics=true", "kafka.default-partitions=2"))
        cls.node = cls.cluster.nodes[0]
        cls.admin = cls.cluster.admin

    def channel(self):
        return self.enterContext(self.node.channel(confirm=True))

    def fails(self, code: int, action) -> None:
        with self.assertRaises(KafkaException) as raised:
            action()
        self.assertEqual(raised.exception.args[0].code(), code, raised.exception)

    def login_error(self, config: dict) -> str:
        errors = []
        producer = Producer(self.cluster.config(config | {"error_cb": errors.append, "enable.idempotence": True}))

        def refusal():
            producer.poll(0.1)
            return next((error.str() for error in errors if error.code() == KafkaError._AUTHENTICATION), None)

        return eventually("refused", refusal)

    def test_each_codec_keeps_keys_nulls_headers_and_timestamps(self):
        self.cluster.create("codecs")
        sent = [{"key": b"k", "value": b"a" * 5_000, "headers": [("h", b"1"), ("h", None)], "timestamp": 7_000},
                {"key": b"", "value": None, "headers": None, "timestamp": 5_000}]
        codecs = ["none", "gzip", "snappy", "lz4", "zstd"]
        for codec in codecs:
            self.cluster.produce("codecs", sent, {"compression.type": codec})
        read = [{"key": it.key(), "value": it.value(), "headers": it.headers(), "timestamp": it.timestamp()[1]}
                for it in self.cluster.consume("codecs", 2 * len(codecs))]
        self.assertEqual(read, sent * len(codecs))
        channel = self.channel()
        channel.basic_qos(prefetch_count=100)
        deliveries = channel.consume("codecs", arguments={"x-stream-offset": 1}, inactivity_timeout=TIMEOUT)
        for offset, (_, properties, body) in zip(range(1, 10), deliveries, strict=False):
            self.assertEqual(properties.headers["x-stream-offset"], offset)
            expected = ("", b"", True, 5) if offset % 2 else ("k", b"a" * 5_000, None, 7)
            headers = properties.headers
            seen = (headers["x-kafka-key"], body, headers.get("x-kafka-tombstone"), properties.timestamp)
            self.assertEqual(seen, expected)

    def test_a_publish_to_an_exchange_reaches_a_kafka_consumer(self):
        channel = self.channel()
        channel.queue_declare("audit", durable=True, arguments={"x-queue-type": "stream"})
        channel.queue_bind("audit", "amq.topic", "order.#")
        properties = pika.BasicProperties(content_type="text/plain", headers={"count": 3})
        channel.basic_publish("amq.topic", "order.paid", b"one", properties)
        self.cluster.produce("audit", [{"value": b"two"}])
        channel.basic_publish("", "audit", b"three")
        read = [(it.offset(), it.key(), it.value(), it.headers()) for it in self.cluster.consume("audit", 3)]
        headers = [("content-type", b"text/plain"), ("count", b"3")]
        self.assertEqual(read, [(0, b"order.paid", b"one", headers), (1, None, b"two", None),
                                (2, None, b"three", None)])

    def test_records_are_routed_through_an_exchange_by_their_keys(self):
        channel = self.channel()
        channel.queue_declare("red", durable=True)
        channel.queue_bind("red", "amq.direct", "red")
        records = [{"key": key, "value": str(n), "headers": {"type": "paint"}}
                   for n, key in enumerate(["red", "blue"] * 50)]
        self.cluster.produce("amq.exchange.amq.direct", records, {"enable.idempotence": True, "batch.num.messages": 7})
        got = [channel.basic_get("red", auto_ack=True) for _ in range(51)]
        self.assertEqual([(it.type, int(body)) for _, it, body in got[:50]], [("paint", n) for n in range(0, 100, 2)])
        self.assertIsNone(got[50][0])
        self.cluster.add_user("router", write="^other$")
        self.fails(KafkaError.TOPIC_AUTHORIZATION_FAILED,
                   lambda: self.cluster.produce("amq.exchange.amq.direct", records[:1], sasl("router")))
        with Client(self.cluster.address(self.node)) as client:
            self.assertEqual(client.fetch("amq.exchange.amq.direct", 0)[0], KafkaError.TOPIC_EXCEPTION)

    def test_sasl_selects_the_user_and_the_virtual_host(self):
        self.cluster.put("/api/vhosts/shop", {})
        self.cluster.add_user("clerk", vhost="shop")
        for mechanism in ("PLAIN", "SCRAM-SHA-256", "SCRAM-SHA-512"):
            self.cluster.produce("receipts", [{"value": mechanism}], sasl("shop:clerk", mechanism=mechanism))
            for user, password in (("shop:clerk", "wrong"), ("shop:nobody", "secret")):
                self.assertIn("Invalid username or password", self.login_error(sasl(user, password, mechanism)))
        self.assertEqual(len(self.cluster.consume("receipts", 3, 2, config=sasl("shop:clerk"))), 3)
        self.assertNotIn("receipts", self.admin.list_topics(timeout=TIMEOUT).topics)
        self.assertIn("access to vhost '/' refused", self.login_error(sasl("clerk")))

    def test_a_tls_client_logs_in_with_its_certificate_and_is_listed(self):
        self.cluster.add_user("sensor")
        certificate, key = self.authority.sign("sensor", "/CN=sensor")
        admin = AdminClient(self.cluster.config({
            "bootstrap.servers": self.cluster.address(self.node, "kafka/ssl"), "security.protocol": "SSL",
            "ssl.ca.location": str(self.authority.certificate), "ssl.certificate.location": certificate,
            "ssl.key.location": key, "client.id": "thermometer"}))
        advertised = {f"{it.host}:{it.port}" for it in admin.list_topics(timeout=TIMEOUT).brokers.values()}
        self.assertEqual(advertised, {self.cluster.address(node, "kafka/ssl") for node in self.cluster.nodes})
        admin.create_topics([NewTopic("readings")])["readings"].result()
        listed = lambda: [it for it in self.node.get("/api/connections") if it["user"] == "sensor"]
        row = eventually("listed", listed)[0]
        self.assertEqual((row["protocol"], row["auth_mechanism"], row["ssl"]), ("Kafka", "EXTERNAL", True))
        self.assertEqual(row["client_properties"]["connection_name"], "thermometer")
        self.assertIn('protocol="kafka"', self.node.text("/metrics"))

    def test_permissions_apply_to_every_operation(self):
        for topic in ("in", "out", "hidden"):
            self.cluster.create(topic)
        self.cluster.add_user("worker", configure="^$", write="^out$", read="^in$")
        admin = AdminClient(self.cluster.config(sasl("worker")))
        denied = KafkaError.TOPIC_AUTHORIZATION_FAILED
        self.assertEqual(set(admin.list_topics(timeout=TIMEOUT).topics), {"in", "out"})
        self.cluster.produce("out", [{"value": "x"}], sasl("worker"))
        resource = lambda name: ConfigResource("topic", name, incremental_configs=[
            ConfigEntry("retention.ms", "1", incremental_operation=AlterConfigOpType.SET)])
        first = lambda futures: next(iter(futures.values())).result()
        for action in (
            lambda: self.cluster.produce("in", [{"value": "x"}], sasl("worker")),
            lambda: self.cluster.produce("not-created", [{"value": "x"}], sasl("worker")),
            lambda: self.cluster.consume("out", 1, offset=0, config=sasl("worker") | {"group.id": "in"}),
            lambda: first(admin.create_topics([NewTopic("more")])),
            lambda: first(admin.create_partitions([NewPartitions("out", 2)])),
            lambda: first(admin.delete_topics(["out"])),
            lambda: first(admin.incremental_alter_configs([resource("out")])),
            lambda: first(admin.describe_configs([resource("hidden")])),
        ):
            self.fails(denied, action)
        with Client(self.cluster.address(self.node)) as client:
            client.call(17, 1, string("PLAIN"))
            client.call(36, 1, struct.pack(">i", 14) + b"\0worker\0secret")
            self.assertEqual((client.delete_records("in", 0)[1], client.list_offset("out", -1)[0]), (denied, denied))
            self.cluster.put("/api/permissions/%2F/worker", {"configure": "^$", "write": "^$", "read": "^in$"})
            self.assertEqual(client.produce("out", batch(record(0)))[0], denied)

    def test_a_topic_keeps_its_records_and_id_when_it_grows_and_gets_a_new_id_when_it_is_recreated(self):
        topic_id = lambda: str(self.admin.describe_topics(TopicCollection(["grown"]))["grown"].result().topic_id)
        self.cluster.create("grown")
        self.cluster.produce("grown", [{"value": "before"}])
        first = topic_id()
        self.admin.create_partitions([NewPartitions("grown", 3)])["grown"].result()
        self.cluster.produce("grown", [{"value": "after", "partition": 2}])
        read = sorted((it.partition(), it.value()) for it in self.cluster.consume("grown", 2, 3))
        self.assertEqual((read, topic_id()), ([(0, b"before"), (2, b"after")], first))
        self.admin.delete_topics(["grown"])["grown"].result()
        self.cluster.create("grown")
        self.assertNotEqual(topic_id(), first)

    def test_any_node_answers_pipelined_requests_in_order(self):
        self.cluster.create("pipelined")
        follower = next(node for node in self.cluster.nodes if node is not self.cluster.leader("pipelined"))
        with Client(self.cluster.address(follower)) as client:
            for number in range(30):
                client.send(0, 8, client.produce_request("pipelined", batch(record(0)), acks=-(number % 2)))
            client.send(3, 1, array())
            responses = [client.receive() for _ in range(16)]
            self.assertEqual([correlation for correlation, _ in responses], [*range(2, 31, 2), 31])
            offsets = [struct.unpack_from(">q", response, 25)[0] for _, response in responses[:15]]
            self.assertEqual(offsets, list(range(1, 30, 2)))
            client.send(0, 8, client.produce_request("pipelined", batch(record(0, b"last")), acks=0))
        self.assertEqual(self.cluster.consume("pipelined", 31)[30].value(), b"last")

    def test_min_insync_replicas_asks_for_no_more_replicas_than_the_topic_has(self):
        with Client(self.cluster.address(self.cluster.nodes[0])) as client:
            self.assertEqual(client.create("careful", replicas=1, config={"min.insync.replicas": "2"}), 0)
            self.assertEqual(client.produce("careful", batch(record(0)))[0], 0)

    def test_the_log_explains_a_request_that_is_too_old(self):
        node = self.cluster.nodes[0]
        with Client(self.cluster.address(node)) as client, self.assertRaises(ConnectionError):
            client.call(1, 3, bytes(16) + array())
        eventually("logged", lambda: "version 3 of Fetch is too old" in node.log() and "kafka_version" in node.log())

    def test_a_decompression_bomb_is_refused(self):
        self.cluster.create("bomb")
        with Client(self.cluster.address(self.node)) as client:
            bomb = batch(record(0, bytes(65 << 20)), attributes=1)
            self.assertEqual(client.produce("bomb", bomb), [KafkaError.MSG_SIZE_TOO_LARGE, -1])


class SingleNodes(unittest.TestCase):
    def test_a_standby_follows_a_changed_configuration_without_deleting_its_copy(self):
        with KafkaCluster('cluster.name="berlin"', nodes=1) as active, Cluster(nodes=1, name="paris") as site:
            active.create("kept")
            follow(site, active)
            copy = lambda: site.nodes[0].queue("kept") or {"arguments": {}}
            before = eventually("copied", lambda: copy().get("id"))
            change = ConfigEntry("retention.ms", "60000", incremental_operation=AlterConfigOpType.SET)
            resource = ConfigResource("topic", "kept", incremental_configs=[change])
            active.admin.incremental_alter_configs([resource])[resource].result()
            eventually("changed", lambda: copy()["arguments"].get("x-max-age") == "60s")
            self.assertEqual(copy()["id"], before)

    def test_an_alarm_blocks_producers_but_not_consumers(self):
        with KafkaCluster("alarms.disk-free-limit=1000000GiB", nodes=1) as cluster, Client(cluster.bootstrap) as client:
            node = cluster.nodes[0]
            cluster.create("full")
            eventually("alarmed", lambda: "resource alarm" in node.log())
            client.send(0, 8, client.produce_request("full", batch(record(0))))
            eventually("blocked", lambda: any(it["state"] == "blocked" for it in node.get("/api/connections")))
            with Client(cluster.bootstrap) as consumer:
                self.assertEqual(consumer.fetch("full", 0, wait=100), [0, 0, []])

    def test_a_client_without_sasl_is_rejected_unless_anonymous_is_offered(self):
        with KafkaCluster(nodes=1) as cluster:
            node = cluster.nodes[0]
            node.stop()
            cluster.run(node, WARREN_KAFKA__MECHANISMS='["PLAIN"]')
            address = eventually("listening", lambda: cluster.address(node))
            with Client(address) as client, self.assertRaises(ConnectionError):
                client.call(3, 1, array())
            with Client(address) as client:
                self.assertEqual(client.call(17, 1, string("SCRAM-SHA-256")), b"\0\x21" + array(string("PLAIN")))
