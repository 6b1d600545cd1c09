"""Keys of RabbitMQ's configuration that clients and operators can observe, on a real node."""

import base64
import http.client
import json
import socket
import ssl

import pika
from tests.ctl.fixtures import NodeTest
from tests.drop_in import certificates
from tests.support.cluster import eventually

GUEST = {"Authorization": f"Basic {base64.b64encode(b'guest:guest').decode()}", "User-Agent": "settings"}


class Settings(NodeTest):
    def configure(self, conf: str, advanced: str = "[]."):
        directory = self.target.work / "etc/rabbitmq"
        directory.mkdir(parents=True, exist_ok=True)
        (directory / "rabbitmq.conf").write_text(conf)
        (directory / "advanced.config").write_text(advanced)

    def request(self, port: int, path: str, method: str = "GET", context: ssl.SSLContext | None = None, **headers: str):
        """The response and its body."""
        secured = context and http.client.HTTPSConnection("127.0.0.1", port, context=context)
        connection = secured or http.client.HTTPConnection("127.0.0.1", port)
        self.addCleanup(connection.close)
        connection.request(method, path, headers={name.replace("_", "-"): value for name, value in headers.items()})
        response = connection.getresponse()
        return response, response.read()

    def test_keys_take_effect(self):
        tls = self.target.work / "tls"
        context = certificates.create(tls).context
        context.check_hostname = False
        self.configure(f"""
            consumer_max_per_channel = 1
            channel_max_per_node = 2
            vhost_max = 2
            cluster_queue_limit = 2
            default_limits.vhosts.1.pattern = ^test-
            default_limits.vhosts.1.max_queues = 7
            quorum_queue.property_equivalence.relaxed_checks_on_redeclaration = true
            cluster_formation.target_cluster_size_hint = 2
            cluster_tags.region = eu
            management.path_prefix = /mq/
            management.cors.allow_origins.1 = https://ops.example
            management.hsts.policy = max-age=60
            prometheus.path = /scrape
            prometheus.ssl.ip = 127.0.0.1
            prometheus.ssl.port = 0
            prometheus.ssl.certfile = {tls}/server.pem
            prometheus.ssl.keyfile = {tls}/server-key.pem
            prometheus.ssl.cacertfile = {tls}/ca.pem
            prometheus.ssl.verify = verify_peer
            """, "[{rabbit, [{default_consumer_prefetch, {false, 2}}]}].")
        self.start()
        self.check_clients()
        self.check_vhosts()
        self.check_api()
        metrics = self.port("https/prometheus")
        self.assertIn(b"rabbitmq_queues", self.request(metrics, "/scrape", context=context)[1])
        anonymous = ssl.create_default_context(cafile=tls / "ca.pem")
        anonymous.check_hostname = False
        with self.assertRaises(OSError):
            self.request(metrics, "/scrape", context=anonymous)

    def check_clients(self):
        parameters = pika.ConnectionParameters("127.0.0.1", self.port("amqp"))
        connection, received = pika.BlockingConnection(parameters), []
        channel = connection.channel()
        channel.confirm_delivery()
        channel.queue_declare("jobs", durable=True, arguments={"x-queue-type": "quorum"})
        channel.queue_declare("jobs", auto_delete=True)
        for _ in range(5):
            channel.basic_publish("", "jobs", b"job")
        channel.basic_consume("jobs", lambda *delivery: received.append(delivery))
        eventually("two deliveries", lambda: connection.process_data_events(0.05) or len(received) >= 2)
        self.assertEqual(channel.queue_declare("jobs", passive=True).method.message_count, 3)

        channel.queue_declare("second", durable=True)
        for name, arguments, reason in (("third", {}, "limit"), ("jobs", {"x-max-length": 1}, "inequivalent")):
            with self.assertRaisesRegex(pika.exceptions.ChannelClosedByBroker, reason):
                connection.channel().queue_declare(name, durable=True, arguments=arguments)
        connection.channel()
        with self.assertRaisesRegex(pika.exceptions.ConnectionClosedByBroker, "channels opened on this node"):
            pika.BlockingConnection(parameters).channel()
        with self.assertRaisesRegex(pika.exceptions.ConnectionClosedByBroker, "consumers per channel"):
            channel.basic_consume("second", print)

    def check_vhosts(self):
        self.ctl("add_vhost", "test-a")
        self.assertRegex(self.ctl("list_vhost_limits", "--vhost", "test-a"), r"max-queues\D+7")
        self.assertIn("limit (2)", self.target.run(["rabbitmqctl", "add_vhost", "third"]).stderr)

    def check_api(self):
        port = self.port("http")
        response, body = self.request(port, "/mq/api/overview", Origin="https://ops.example", **GUEST)
        self.assertEqual(json.loads(body)["cluster_tags"], {"region": "eu"})
        self.assertEqual(response.headers["access-control-allow-origin"], "https://ops.example")
        self.assertEqual(response.headers["strict-transport-security"], "max-age=60")
        self.assertEqual(self.request(port, "/mq")[0].headers["location"], "/mq/")
        self.assertEqual(self.request(port, "/mq/")[0].status, 200)
        for origin, is_allowed in (("https://ops.example", True), ("https://other.example", False)):
            response, _ = self.request(port, "/api/queues", "OPTIONS", Origin=origin, Access_Control_Request_Method="GET")
            self.assertEqual("authorization" in response.headers.get("access-control-allow-headers", ""), is_allowed)
        response, body = self.request(port, "/api/health/checks/reached-target-cluster-size")
        self.assertEqual((response.status, json.loads(body)["reason"]), (503, "1 of 2 nodes have joined"))

    def test_errors_at_the_start_name_their_setting(self):
        taken = self.enterContext(socket.create_server(("127.0.0.1", 0)))
        del self.target.environment["WARREN_AMQP__LISTEN"]
        for key, line in (("listeners.tcp.b", f"listeners.tcp.b = 127.0.0.1:{taken.getsockname()[1]}"),
                          ("ssl_options.certfile", "ssl_options.certfile = /missing.pem\nlisteners.ssl.a = 127.0.0.1:0"),
                          ("load_definitions", "load_definitions = /missing.json")):
            with self.subTest(key):
                self.configure(f"listeners.tcp.a = 127.0.0.1:0\n{line}")
                self.assertNotEqual(self.spawn().wait(120), 0)
                self.assertIn(f"rabbitmq.conf:2:1: {key}: ", self.log())

    def test_bitnamis_administrator_and_its_password(self):
        variables = {"RABBITMQ_USERNAME": "ops", "RABBITMQ_VHOSTS": "logs orders:quorum", "RABBITMQ_UPDATE_PASSWORD": "yes"}
        for password in ("first", "second"):
            process = self.start(**variables, RABBITMQ_PASSWORD=password)
            self.ctl("authenticate_user", "ops", password)
            self.assertEqual(self.ctl("list_users").split(), ["ops", "[administrator]"])
            self.assertEqual(self.ctl("list_user_permissions", "ops").split()[::4], ["/", "logs", "orders"])
            self.assertIn("orders\tquorum", self.ctl("list_vhosts", "name", "default_queue_type"))
            process.terminate()
            process.wait()
