"""Revocations, outages and refusals in all protocols, on one node with an HTTP backend."""

import contextlib
import json
import pathlib
import subprocess
import tempfile
import time
import unittest

import pika
from tests.amqp10 import wire as amqp10
from tests.authentication.client import send
from tests.authentication.servers import Service, password
from tests.kafka import wire as kafka
from tests.kafka.differential.program import errors
from tests.kafka.test_tools import authenticate, call
from tests.mqtt import packets
from tests.mqtt.brokers import Scope
from tests.mqtt.client import Disconnected
from tests.stomp import wire as stomp
from tests.stream import wire as stream
from tests.support.cluster import Cluster, basic_login, eventually, free_port
from tests.support.tokens import encode

# Longer than the interval of rechecks, in seconds.
IDLE = 1.2
STREAM_INTERNAL_ERROR = 0x0F
STREAM_ACCESS_REFUSED = 0x10


class Backend(Service):
    """Fails the requests for the paths in `broken`."""

    broken = ()

    def answer(self, request: dict[str, str]) -> tuple[int, str]:
        return (500, "") if request["path"] in self.broken else super().answer(request)


def openssl(*arguments, data: bytes | None = None) -> bytes:
    return subprocess.run(["openssl", *arguments], input=data, capture_output=True, check=True).stdout


class Protocols(unittest.TestCase):
    @classmethod
    def setUpClass(cls):
        directory = pathlib.Path(cls.enterClassContext(tempfile.TemporaryDirectory()))
        cls.key = directory / "key.pem"
        public = directory / "public.pem"
        openssl("genrsa", "-out", cls.key, "2048")
        openssl("rsa", "-in", cls.key, "-pubout", "-out", public)
        cls.backend = cls.enterClassContext(Backend())
        cls.cluster = cls.enterClassContext(Cluster(
            *(f'{protocol}.listen="127.0.0.1:0"' for protocol in ("kafka", "mqtt", "stomp", "stream")),
            "auth.backends=['internal', 'oauth', 'http']", "auth.cache-ttl='0s'", "auth.recheck-interval='1s'", "auth-http.timeout='1m'",
            *(f"auth-http.{name}-url='{cls.backend.url}/{name}'" for name in ("user", "vhost", "resource", "topic")),
            f"oauth.jwks-url='http://127.0.0.1:{free_port()}/keys'", f"oauth.signing-keys={{ local = '{public}' }}",
            "mqtt.disconnect-on-unauthorized=false", nodes=1))
        cls.node = cls.cluster.nodes[0]

    def setUp(self):
        self.backend.fixed, self.backend.broken, self.name = None, (), self._testMethodName
        self.node.declare(self.name, {"x-queue-type": "stream"})
        self.mqtt = self.enterContext(Scope("scope", packets.V5, [self.node.listener("mqtt")]))

    def token(self, key_id: str) -> str:
        claims = {"sub": "app", "aud": "rabbitmq", "exp": 4_000_000_000, "scope": "rabbitmq.read:*/*"}
        text = ".".join(encode(json.dumps(part).encode()) for part in ({"alg": "RS256", "kid": key_id}, claims))
        return f"{text}.{encode(openssl('dgst', '-sha256', '-sign', self.key, data=text.encode()))}"

    def stream_client(self, user: str = "web", **options) -> stream.Client:
        secret = "guest" if user == "guest" else password(user)
        return self.enterContext(contextlib.closing(stream.Client(self.node.listener("stream"), user, secret, **options)))

    def kafka_client(self) -> kafka.Client:
        return self.enterContext(kafka.Client(f"127.0.0.1:{self.node.listener('kafka')}"))

    def stomp_client(self) -> stomp.Client:
        return self.enterContext(contextlib.closing(stomp.Client(stomp.Stream(self.node.listener("stomp")))))

    def amqp_client(self, user: str, secret: str) -> pika.BlockingConnection:
        return pika.BlockingConnection(pika.ConnectionParameters("127.0.0.1", self.node.port, "/", pika.PlainCredentials(user, secret)))

    def assert_amqp_and_stomp_can_retry(self, user: str, secret: str) -> None:
        # pika names the step: the connection was closed after the login, at `connection.open`.
        self.assertRaisesRegex(pika.exceptions.ProbableAccessDeniedError, "541", self.amqp_client, user, secret)
        self.assertEqual(self.stomp_client().login(login=user, passcode=secret).headers["message"], "internal_error")

    def revoke(self) -> None:
        """Denies everything, and lets the earlier answers expire while the clients are idle."""
        self.backend.fixed = 200, "deny"
        time.sleep(IDLE)

    def append(self) -> None:
        self.node.publish("", self.name, [b"x"], confirm=True)

    def test_an_idle_stream_publisher_continues_after_a_recheck_but_not_after_a_revocation(self):
        client = self.stream_client()
        item = stream.entry(stream.data(b"x"))
        self.assertEqual(client.code("declare_publisher", stream.u8(1), "", self.name), stream.OK)
        time.sleep(IDLE)
        self.assertEqual(client.publish(1, [(0, item), (1, item)]), [0, 1])
        self.revoke()
        client.send("publish", stream.u8(1), [stream.u64(2) + item])
        self.assertEqual(client.receive("publish_error").unpack("BIQH"), (1, 1, 2, STREAM_ACCESS_REFUSED))
        self.assertEqual(self.node.get(f"/api/stream/%2F/{self.name}/offsets")["committed_offset"], 1)

    def test_an_idle_stream_subscriber_receives_nothing_after_a_revocation(self):
        client = self.stream_client()
        self.assertEqual(client.subscribe(1, self.name), stream.OK)
        time.sleep(IDLE)
        self.append()
        client.chunk()
        self.revoke()
        self.append()
        client.receive("metadata_update")
        self.assertFalse(client.has("deliver"))

    def test_an_idle_kafka_consumer_receives_nothing_after_a_revocation(self):
        client = self.kafka_client()
        self.assertEqual(errors(authenticate(client, password("web"), "web")), set())
        self.append()
        topics = [{"topic": self.name, "partitions": [{"partition": 0, "fetch_offset": 0, "partition_max_bytes": 1000}]}]
        first = call(client, "Fetch", 11, session_epoch=0, topics=topics)
        self.assertEqual(errors(first), set())
        self.revoke()
        second = call(client, "Fetch", 11, session_id=first["session_id"], session_epoch=1, topics=topics)
        self.assertEqual(errors(second), {"TOPIC_AUTHORIZATION_FAILED"})

    def test_an_outage_is_not_reported_as_wrong_credentials(self):
        for user, secret, broken in ("app", self.token("remote"), ()), ("web", password("web"), ("/user",)):
            self.backend.broken = broken
            with self.subTest(user):
                self.assert_amqp_and_stomp_can_retry(user, secret)
                self.assertRaises(ConnectionError, authenticate, self.kafka_client(), secret, user)
                self.assertRaises(stomp.Closed, self.mqtt.login, self.mqtt.open(), login=(user, secret))
                client = self.stream_client(log_in=False)
                client.greet()
                self.assertEqual(client.authenticate(user, secret), STREAM_INTERNAL_ERROR)
                self.assertRaises(EOFError, amqp10.Client, self.node.port, user, secret)
                self.assertEqual(send("GET", f"{self.node.http}/api/overview", {"Authorization": basic_login(user, secret)})[0], 503)

    def test_an_outage_is_not_reported_as_a_forbidden_virtual_host(self):
        self.backend.broken = ("/vhost",)
        self.assert_amqp_and_stomp_can_retry("web", password("web"))
        self.assertRaises(ConnectionError, authenticate, self.kafka_client(), password("web"), "web")
        self.assertRaises(stomp.Closed, self.mqtt.login, self.mqtt.open(), login=("web", password("web")))

    def test_an_outage_is_not_reported_as_a_missing_permission(self):
        self.backend.broken = ("/resource",)
        login = ("web", password("web"))
        for api, version, fields in ("Metadata", 9, {"topics": None}), ("FindCoordinator", 2, {"key": "group"}):
            with self.subTest(api):
                authenticate(client := self.kafka_client(), password("web"), "web")
                self.assertRaises(ConnectionError, call, client, api, version, **fields)
        with self.subTest("stream"):
            self.assertRaises(stream.Closed, self.stream_client().number, "query_offset", "reader", self.name)
        with self.subTest("MQTT"):
            self.assertRaises(Disconnected, self.mqtt.connect(login=login).try_publish, "topic")
        with self.subTest("AMQP 0-9-1"), self.amqp_client(*login) as connection:
            self.assertRaisesRegex(pika.exceptions.ConnectionClosedByBroker, "541", connection.channel().queue_declare, "new")
        message = amqp10.message(b"x", properties={"to": f"/queues/{self.name}"})
        for operation in lambda it: it.receiver(f"/queues/{self.name}"), lambda it: it.sender(None).publish(message):
            with self.subTest("AMQP 1.0"), contextlib.closing(amqp10.Client(self.node.port, *login)) as client:
                self.assertRaisesRegex(amqp10.Closed, "close.*amqp:connection:forced", operation, client)
        with self.subTest("AMQP 1.0 management"), contextlib.closing(amqp10.Client(self.node.port, *login)) as client:
            self.assertEqual(client.request("DELETE", f"/queues/{self.name}")[0], 503)
        with self.subTest("STOMP"):
            (client := self.stomp_client()).login(login="web", passcode=password("web"))
            self.assertEqual(client.call("SEND", destination="/queue/new").headers["message"], "internal_error")
        with self.subTest("HTTP"):
            self.assertEqual(send("DELETE", f"{self.node.http}/api/queues/%2F/{self.name}", {"Authorization": basic_login(*login)})[0], 503)

    def test_a_kafka_reauthentication_without_the_signing_key_only_closes_the_connection(self):
        client = self.kafka_client()
        self.assertEqual(errors(authenticate(client, self.token("local"))), set())
        self.assertRaises(ConnectionError, authenticate, client, self.token("remote"))

    def test_one_connection_cannot_flood_the_log(self):
        count = 200
        names = [f"forbidden/{number}" for number in range(200)]

        def store_offsets():
            with contextlib.closing(self.stream_client()) as client:
                for _ in range(count):
                    client.send("store_offset", "", self.name, stream.u64(0))
                client.metadata([])

        def create_streams():
            with contextlib.closing(self.stream_client("guest")) as client:
                for _ in range(count):
                    self.assertNotEqual(client.code("create", "amq.reserved", {}), stream.OK)

        def subscribe():
            client = self.mqtt.connect(login=("web", password("web")))
            self.assertEqual(set(client.try_subscribe(dict.fromkeys(names, 0))), {0x87})
            client.disconnect()

        def publish():
            client = self.mqtt.connect(login=("web", password("web")))
            self.assertEqual({client.try_publish("forbidden") for _ in range(count)}, {0x87})
            client.disconnect()

        def attach():
            with contextlib.closing(amqp10.Client(self.node.port)) as client:
                for _ in range(count):
                    self.assertRaises(amqp10.Closed, client.receiver, "/queues/missing")

        def declare():
            with self.node.connect() as connection:
                for _ in range(count):
                    self.assertRaises(pika.exceptions.ChannelClosed, connection.channel().queue_declare, "missing", passive=True)

        for flood in store_offsets, create_streams, subscribe, publish, attach, declare:
            with self.subTest(flood.__name__):
                start = len(self.node.log())
                flood()
                eventually("counted", lambda start=start: "were not logged" in self.node.log()[start:], 20)
                self.assertLess(self.node.log()[start:].count("\n"), count)
