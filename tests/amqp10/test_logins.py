"""Logins with a certificate, and users whose permissions an HTTP service decides."""

import pathlib
import socket
import tempfile
import unittest

from tests.amqp10.cases import attempt, bodies, declare, take
from tests.amqp10.harness import Broker
from tests.amqp10.wire import message
from tests.authentication.servers import Service, password
from tests.support.certificates import Authority
from tests.support.cluster import Cluster, eventually


class Logins(unittest.TestCase):
    @classmethod
    def setUpClass(cls):
        cls.authority = Authority(pathlib.Path(cls.enterClassContext(tempfile.TemporaryDirectory())))
        cls.service = cls.enterClassContext(Service())
        cls.cluster = cls.enterClassContext(Cluster(
            "auth.backends=['internal', 'http']", "auth.cache-ttl='0s'", "auth.recheck-interval='1s'",
            *(f"auth-http.{name}-url='{cls.service.url}/{name}'" for name in ("user", "vhost", "resource", "topic")),
            "tls.listen='127.0.0.1:0'", *cls.authority.node_settings(), nodes=1))

    def setUp(self):
        self.broker = Broker.of(self.cluster)
        self.addCleanup(self.broker.close)

    def external(self, user):
        context = self.authority.client_context(user)
        address = "127.0.0.1", self.cluster.nodes[0].listener("amqp/ssl")
        return self.broker.connect(transport=context.wrap_socket(socket.create_connection(address, 60), server_hostname="localhost"), mechanism="EXTERNAL")

    def test_a_certificate_logs_in_the_user_that_it_names(self):
        for user in (None, "unknown"):
            self.assertRaises(PermissionError, self.external, user)
        self.broker.add_user("sensor", "^(readings|amq.default)$")
        client = self.external("sensor")
        self.assertEqual(client.mechanisms, ["EXTERNAL", "PLAIN"])
        sender = client.sender(declare(client, "readings"))
        outcomes = [sender.publish(message(b"", properties={"user_id": user}))[0] for user in (b"sensor", b"guest")]
        self.assertEqual(outcomes, ["accepted", ["rejected", "amqp:unauthorized-access"]])
        self.assertEqual([it["auth_mechanism"] for it in self.broker.http("GET", "/api/connections") if it["user"] == "sensor"], ["EXTERNAL"])
        declare(self.external("web-certificate"), "known-to-the-service")

    def test_the_service_decides_logins_links_messages_and_requests(self):
        self.assertRaises(PermissionError, self.broker.connect, user="web", password="wrong")
        forbidden = declare(self.broker.connect(), "forbidden")
        client = self.broker.connect(user="web", password=password("web"))
        address = declare(client, "allowed")
        self.assertEqual(client.request("POST", "/bindings", {"source": "amq.topic", "destination_queue": "allowed", "binding_key": "#"})[0], 204)
        self.assertEqual(len(client.request("GET", "/bindings?src=amq.topic&dstq=allowed&key=%23")[1]), 1)
        # Each new key needs a decision, and later messages must not overtake the one that waits for it.
        keys = ["forbidden" if number == 5 else f"key-{number % 7}" for number in range(20)]
        outcomes = client.sender(None).publish(*(message(b"%d" % number, properties={"to": f"/exchanges/amq.topic/{key}"}) for number, key in enumerate(keys)))
        self.assertEqual(outcomes, [["rejected", "amqp:unauthorized-access"] if key == "forbidden" else "accepted" for key in keys])
        self.assertEqual(bodies(take(client.receiver(address), 19)), [number for number in range(20) if number != 5])
        self.assertEqual(attempt(lambda: client.receiver(forbidden)), ["detach", "amqp:unauthorized-access"])
        self.assertEqual(attempt(lambda: client.request("DELETE", forbidden)), ["end", "amqp:unauthorized-access"])

    def test_a_revoked_permission_detaches_a_publisher(self):
        client = self.broker.connect(user="web-revoked", password=password("web-revoked"))
        sender = client.sender(declare(client, "revoked"))
        self.assertEqual(sender.publish(message(b"")), ["accepted"])
        self.service.fixed = 200, "deny"
        self.addCleanup(setattr, self.service, "fixed", None)
        eventually("refused", lambda: attempt(lambda: sender.publish(message(b""))) != ["accepted"])
