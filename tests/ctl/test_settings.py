"""Keys of RabbitMQ's configuration that clients and operators can observe, on a real node."""

import base64
import gzip
import http.client
import json
import os
import socket
import ssl
import time
import urllib.request

import pika
from tests.ctl.fixtures import NodeTest
from tests.drop_in import certificates
from tests.support.cluster import eventually

GUEST = {"Authorization": f"Basic {base64.b64encode(b'guest:guest').decode()}", "User-Agent": "settings"}


class Settings(NodeTest):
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
        connection = pika.BlockingConnection(parameters)
        received = []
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
            response, _ = self.request(port, "/api/queues", "OPTIONS", Origin=origin, Access_Control_Request_Method="GET",
                                       Access_Control_Request_Headers="authorization")
            self.assertEqual("authorization" in response.headers.get("access-control-allow-headers", ""), is_allowed)
        response, body = self.request(port, "/api/health/checks/reached-target-cluster-size")
        self.assertEqual((response.status, json.loads(body)["reason"]), (503, "1 of 2 nodes have joined"))

    def test_default_prefetch_of_channels_and_stomp_and_the_exchange_limit(self):
        # The virtual host / has nine predeclared exchanges.
        self.configure("cluster_exchange_limit = 10", "[{rabbit, [{default_consumer_prefetch, {true, 2}}]}].")
        self.start(WARREN_STOMP__LISTEN="127.0.0.1:0")
        connection = self.connect()
        received = []
        channel = connection.channel()
        channel.confirm_delivery()
        for queue in ("first", "second", "stomp"):
            channel.queue_declare(queue, durable=True)
            for _ in range(5):
                channel.basic_publish("", queue, b"job")

        def ready(queue: str) -> int:
            return channel.queue_declare(queue, passive=True).method.message_count

        for queue in ("first", "second"):
            channel.basic_consume(queue, lambda *delivery: received.append(delivery))
        eventually("two deliveries", lambda: connection.process_data_events(0.05) or len(received) >= 2)
        self.assertEqual(ready("first") + ready("second"), 8)

        stomp = self.enterContext(socket.create_connection(("127.0.0.1", self.port("stomp"))))
        stomp.sendall(b"CONNECT\naccept-version:1.2\nlogin:guest\npasscode:guest\n\n\0"
                      b"SUBSCRIBE\nid:1\ndestination:/amq/queue/stomp\nack:client\n\n\0")
        eventually("deliveries with STOMP", lambda: ready("stomp") <= 3)
        self.assertEqual(ready("stomp"), 3)

        channel.exchange_declare("tenth")
        with self.assertRaisesRegex(pika.exceptions.ChannelClosedByBroker, r"limit \(10\)"):
            channel.exchange_declare("eleventh")

    def test_a_session_of_the_page_ends_at_its_timeout(self):
        self.start(WARREN_HTTP__SESSION_TIMEOUT="2s")
        port = self.port("http")
        page = {"x-warren-page": "1"}

        def status() -> int:
            return self.request(port, "/api/whoami", **page)[0].status

        def log_in() -> bool:
            request = urllib.request.Request(f"http://127.0.0.1:{port}/api/login", b"username=guest&password=guest", page)
            with urllib.request.urlopen(request) as response:
                page["cookie"] = response.headers["set-cookie"].split(";")[0]
            return status() == 200

        eventually("a session", log_in)
        eventually("the end of the session", lambda: status() == 401)

    def test_the_log_is_rotated_by_date_and_compressed(self):
        log = self.target.work / "node.log"
        log.write_text("yesterday\n")
        os.utime(log, (time.time() - 25 * 3600,) * 2)
        for name in ("node.log.0.gz", "node.log.1"):
            log.with_name(name).write_text(name)
        self.configure("log.file.rotation.date = $D0\nlog.file.rotation.count = 2\nlog.file.rotation.compress = true")
        self.start(RABBITMQ_LOGS=str(log))
        expected = ["node.log", "node.log.0.gz", "node.log.1.gz"]
        eventually("two archives", lambda: sorted(it.name for it in log.parent.glob("node.log*")) == expected)
        self.assertEqual(gzip.decompress(log.with_name("node.log.0.gz").read_bytes()), b"yesterday\n")
        self.assertEqual(log.with_name("node.log.1.gz").read_text(), "node.log.0.gz")

    def test_events_are_published_in_their_virtual_host(self):
        process = self.start()
        process.terminate()
        process.wait()
        self.configure("event_exchange.vhost = audit")
        self.start()
        self.ctl("set_permissions", "--vhost", "audit", "guest", ".*", ".*", ".*")
        default = self.connect().channel()
        audit = self.connect("audit").channel()
        for channel in (default, audit):
            channel.queue_declare("events", durable=True)
            channel.queue_bind("events", "amq.rabbitmq.event", "user.created")
        self.ctl("add_user", "alice", "secret")
        event = eventually("the event", lambda: audit.basic_get("events")[1])
        self.assertEqual(event.headers["name"], "alice")
        self.assertIsNone(default.basic_get("events")[0])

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

    def test_a_refused_variable_of_bitnami_stops_only_a_node_that_has_applied_them(self):
        process = self.start()
        process.terminate()
        process.wait()
        self.assertNotEqual(self.spawn(RABBITMQ_HASHED_PASSWORD="abc").wait(120), 0)
        # Release 0.3.0 did not write this file.
        (self.target.work / "data/versus1@localhost/reads-bitnami").unlink()
        self.start(RABBITMQ_HASHED_PASSWORD="abc", RABBITMQ_PLUGINS="rabbitmq_trust_store")
        self.assertRegex(self.log(), "WARN.*IGNORING ALL.*RABBITMQ_HASHED_PASSWORD")
