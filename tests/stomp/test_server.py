"""Limits, transports, logins, alarms and monitoring, on single nodes."""

import json
import pathlib
import re
import socket
import subprocess
import tempfile
import unittest

from tests.authentication.servers import Service, password
from tests.stomp.cases import drain
from tests.stomp.harness import StompCluster
from tests.stomp.wire import CLOSE, Client, Stream, WebSocket, encode
from tests.support.certificates import Authority
from tests.support.cluster import WARREN, eventually


class Server(unittest.TestCase):
    @classmethod
    def setUpClass(cls):
        cls.files = pathlib.Path(cls.enterClassContext(tempfile.TemporaryDirectory()))
        cls.authority = Authority(cls.files)
        (certificate, key), (public, public_key) = (cls.authority.sign(name, f"/CN={name}") for name in ("internal", "public"))
        cls.service = cls.enterClassContext(Service())
        cls.cluster = cls.enterClassContext(StompCluster(
            'stomp.tls-listen="127.0.0.1:0"', 'web-stomp.tls-listen="127.0.0.1:0"', f"tls.certificate={certificate}", f"tls.key={key}",
            f"tls.authorities={cls.authority.certificate}", "tls.client-certificates=required", "tls.login-from=common-name",
            f"web-stomp.certificate={public}", f"web-stomp.key={public_key}", 'web-stomp.origins=["https://app.example"]',
            'web-stomp.max-frame-size="2MiB"', 'stomp.max-frame-size="1MiB"', "stomp.certificate-login=true",
            'amqp.publish-budget="64KiB"', 'amqp.transaction-budget="64KiB"', 'auth.backends=["internal", "http"]',
            f'control.socket="{cls.files / "control.sock"}"',
            *(f"auth-http.{name}-url='{cls.service.url}/{name}'" for name in ("user", "vhost", "resource", "topic")), nodes=1))
        cls.node = cls.cluster.nodes[0]
        cls.broker = cls.cluster.broker()

    def tearDown(self):
        self.broker.close()

    def assert_closes(self, client, message, detail):
        *_, error = client.until_closed()
        self.assertEqual((error.command, error.headers["message"]), ("ERROR", message))
        self.assertIn(detail, error.body.decode())
        return error

    def test_limits_are_reported_before_the_frame_is_complete(self):
        for data, message, detail in [(b"SEND\ncontent-length:1048577\n\n", "Frame too large", "maximum of 1048576 bytes"),
                                      (b"SEND\n\n" + b"x" * 1048577, "Frame too large", "maximum of 1048576 bytes"),
                                      (b"SEND\n" + b"a:\n" * 257, "Frame too large", "more than 256 headers"),
                                      (b"SEND\na:" + b"x" * 65536, "Frame too large", "exceed 65536 bytes"),
                                      (b"SEND\na:\\t\n\n", "Malformed frame", "line 2"),
                                      (b"".join(encode("BEGIN", {"transaction": n}) for n in range(129)), "not_allowed", "128")]:
            client = self.broker.connect()
            client.stream.write(data)
            self.assert_closes(client, message, detail)
        client = self.broker.open()
        client.stream.write(b"SEND\ncontent-length:65537\n\n")
        self.assert_closes(client, "Frame too large", "maximum of 65536 bytes")

    def test_a_publisher_continues_after_its_budget_was_exhausted(self):
        client = self.broker.connect()
        frames = (encode("SEND", {"destination": f"/queue/budget-{n % 2}", "receipt": n}, b"x" * 1000) for n in range(600))
        client.stream.write(b"".join(frames))
        self.assertEqual([int(frame.headers["receipt-id"]) for frame in client.take(600)], list(range(600)))

    def test_a_rejected_message_gets_an_error_instead_of_its_receipt(self):
        self.broker.channel().queue_declare("full", durable=True, arguments={"x-max-length": 1, "x-overflow": "reject-publish"})
        client = self.broker.connect()
        client.send("/amq/queue/full")
        client.write("SEND", destination="/amq/queue/full", receipt="second")
        self.assertEqual(self.assert_closes(client, "resource_error", "rejected").headers["receipt-id"], "second")

    def test_a_deleted_queue_is_declared_again(self):
        client = self.broker.connect()
        client.send("/queue/again", b"first")
        self.broker.channel().queue_delete("again")
        client.send("/queue/again", b"second")
        self.assertEqual(drain(self.broker, "again"), ["second"])

    def test_a_deleted_queue_gets_the_settings_of_its_first_frame_again(self):
        client = self.broker.connect()
        client.subscribe("/queue/settings", auto_delete="true", x_max_priority=3)
        client.ok("UNSUBSCRIBE", id="s")
        client.send("/queue/settings")
        found = self.node.queue("settings")
        self.assertEqual((found["auto_delete"], found["arguments"]["x-max-priority"]), (True, 3))

    def test_topics_in_the_syntax_of_activemq_reach_every_subscriber(self):
        clients = [self.broker.connect() for _ in range(4)]
        clients[0].subscribe("topic://news.>")
        clients[1].subscribe("news.eu", subscription_type="MULTICAST")
        clients[2].subscribe("/topic/news.*")
        clients[3].subscribe("news.>", subscription_type="MULTICAST")
        self.assertEqual(clients[3].call("SEND", destination="news.eu,news.us", destination_type="MULTICAST").command, "ERROR")
        clients[0].send("topic://news.eu", b"1")
        clients[0].send("news.eu", b"2", destination_type="MULTICAST")
        self.assertEqual([[frame.body for frame in client.take(2)] for client in clients], [[b"1", b"2"]] * 4)

    def test_an_ambiguous_name_must_be_an_existing_queue(self):
        client = self.broker.connect()
        for command in ("SEND", "SUBSCRIBE"):
            error = client.call(command, destination="Jobs::Mail", id="s")
            self.assertEqual((error.headers["message"], error.body), ("Unknown destination", b"'Jobs::Mail' is not a valid destination\n"))
            self.assertIn("write /queue/NAME", error.headers["cause"])
        patterns = "q1,q2", "orders?consumer.prefetchSize=1", "orders.>"
        for name in patterns:
            self.assertEqual([client.call(command, destination=name, id="s").command for command in ("SEND", "SUBSCRIBE")], ["ERROR"] * 2)
        client.send("ready?")
        for name in ("Jobs::Mail", "topic://old", *patterns):
            client.send("/queue/" + name.replace("/", "%2F"), name.encode())
            client.subscribe(name, id=name)
            self.assertEqual(client.next().body, name.encode())

    def test_rabbitmqctl_lists_the_connections(self):
        (program := self.files / "rabbitmqctl").symlink_to(WARREN)
        session = self.broker.open().login(accept_version="1.1").headers["session"]
        self.broker.channel()
        environment = {"WARREN_CONTROL__SOCKET": str(self.files / "control.sock"), "SYS_PREFIX": str(self.files)}
        command = [program, "-s", "list_stomp_connections", "session_id", "version", "auth_login"]
        eventually("listed", lambda: subprocess.check_output(command, env=environment, text=True) == f"{session}\t1.1\tguest\n")

    def test_a_failed_transaction_has_no_effect(self):
        for failing, message, detail in [({"destination": "/exchange/missing"}, "not_found", "missing"),
                                         ({"destination": "/queue/out", "priority": "high"}, "Invalid header", "priority"),
                                         ({"destination": "/queue/out", "body": bytes(70_000), "content_length": 70_000},
                                          "precondition_failed", "larger than 65536")]:
            client = self.broker.connect()
            client.send("/queue/in", b"input")
            client.subscribe("/queue/in", ack="client")
            client.write("BEGIN", transaction="t")
            client.write("ACK", id=client.next().headers["ack"], transaction="t")
            client.write("SEND", destination="/queue/out", transaction="t")
            client.write("SEND", transaction="t", **failing)
            client.write("COMMIT", transaction="t")
            self.assert_closes(client, message, detail)
            self.assertEqual([drain(self.broker, "in"), drain(self.broker, "out")], [["input!"], []])

    def test_unsubscribe_requeues_and_an_id_of_another_connection_settles_nothing(self):
        first = self.broker.connect()
        second = self.broker.connect()
        first.send("/queue/held", b"held")
        first.subscribe("/queue/held", ack="client")
        stale = first.next().headers["ack"]
        first.ok("UNSUBSCRIBE", id="s")
        second.subscribe("/queue/held", ack="client")
        self.assertEqual(second.next().body, b"held")
        self.assertEqual(second.call("ACK", id=stale).headers["message"], "Invalid header")
        second.ok("DISCONNECT")
        self.assertEqual(drain(self.broker, "held"), ["held!"])

    def test_a_selector_skips_the_messages_of_a_queue_and_drops_those_of_a_topic(self):
        client = self.broker.connect()
        client.subscribe("/queue/selected", selector="region = 'eu'")
        client.subscribe("/topic/selected", id="t", selector="region = 'eu'", x_queue_name="of-topic", auto_delete="false")
        for destination in ("/queue/selected", "/topic/selected"):
            for region in ("us", "eu"):
                client.send(destination, region.encode(), region=region)
            self.assertEqual(client.next().body, b"eu")
        client.ok("DISCONNECT")
        self.assertEqual(drain(self.broker, "selected"), ["us"])
        eventually("empty", lambda: self.node.queue("of-topic")["messages"] == 0)
        reply = self.broker.connect().call("SUBSCRIBE", destination="/queue/selected", id="s", selector="region =")
        self.assertEqual(reply.headers["message"], "precondition_failed")

    def test_sloppy_headers_have_the_effect_that_they_have_in_rabbitmq(self):
        client = self.broker.connect()
        for number, headers in enumerate([{"auto_delete": "TRUE"}, {"x_queue_name": ""}, {"selector": "headers.kind == 'b'"}]):
            client.subscribe(f"/topic/sloppy{number}", id=f"s{number}", **headers)
            client.send(f"/topic/sloppy{number}", b"x", kind="a", priority=300)
            self.assertEqual(client.next().headers["priority"], "255")
        client.send("/queue/sloppy", b"x", auto_delete="yes")
        self.assertFalse(self.node.queue("sloppy")["auto_delete"])
        for text in "neither true nor false", "Spring's expression language":
            eventually("logged", lambda text=text: text in self.node.log())

    def test_text_headers_control_delays_and_direct_replies(self):
        arguments = {"x-delayed-type": "fanout"}
        self.broker.channel().exchange_declare("later", "x-delayed-message", durable=True, arguments=arguments)
        requester = self.broker.connect()
        responder = self.broker.connect()
        requester.subscribe("/amq/queue/amq.rabbitmq.reply-to")
        responder.subscribe("/exchange/later")
        requester.send("/exchange/later", b"tomorrow", x_delay=86_400_000)
        requester.send("/exchange/later", b"soon", x_delay=1, reply_to="amq.rabbitmq.reply-to")
        request = responder.next()
        responder.send(request.headers["reply-to"], request.body)
        self.assertEqual(requester.next().body, b"soon")

    def test_a_silent_client_gets_heartbeats_and_is_closed(self):
        stream = self.broker.websocket()
        Client(stream).login(heart_beat="1,1")
        self.assertEqual(Client(stream).until_closed(), [])
        self.assertIn((1, b"\n"), stream.messages)

    def test_only_listed_origins_may_connect(self):
        origins = ("https://app.example", "https://other.example")
        self.assertEqual([self.broker.websocket(Origin=origin).status for origin in origins], [101, 403])

    def test_an_oversized_websocket_frame_closes_with_1009(self):
        stream = self.broker.websocket()
        stream.socket.sendall(b"\x82\xff" + (2**21 + 1).to_bytes(8) + bytes(4))
        self.assertEqual(stream.message(), (CLOSE, (1009).to_bytes(2)))

    def test_tls_with_a_certificate_login_and_a_separate_certificate_for_browsers(self):
        self.broker.add_user("device", ".*")
        anonymous = self.authority.client_context()
        identified = self.authority.client_context("device")
        secure = self.broker.keep(Client(Stream(self.node.listener("stomp/ssl"), identified)))
        web = self.broker.keep(Client(WebSocket(self.node.listener("https/web-stomp"), anonymous)))
        self.assertEqual(web.stream.socket.getpeercert()["subject"], ((("commonName", "public"),),))
        self.assertEqual([secure.login(login=None, passcode=None).command, web.login().command], ["CONNECTED"] * 2)
        # More than the sockets hold while the subscriber does not read.
        web.subscribe("/topic/secure")
        for _ in range(8):
            secure.send("/topic/secure", b"x" * 2**20, user_id="device")
        self.assertEqual([len(frame.body) for frame in web.take(8)], [2**20] * 8)

    def test_only_the_default_user_gets_the_default_password(self):
        self.broker.add_user("same", ".*", password="guest")
        self.assertEqual(self.broker.open().login(login="same", passcode=None).headers["message"], "Bad CONNECT")

    def test_an_http_backend_decides_each_step(self):
        login = {"login": "web", "passcode": password("web")}
        client = self.broker.connect(**login)
        client.subscribe("/topic/remote")
        client.ok("BEGIN", transaction="t")
        client.write("SEND", b"1", destination="/topic/remote", transaction="t")
        client.ok("COMMIT", transaction="t")
        client.send("/queue/remote", reply_to="/temp-queue/t")
        self.assertEqual(client.next().body, b"1")
        for command in ("SEND", "SUBSCRIBE"):
            reply = self.broker.connect(**login).call(command, destination="/topic/forbidden", id="s")
            self.assertEqual(reply.headers["message"], "access_refused")

    def test_connections_are_limited_counted_announced_and_closed(self):
        def published():
            pattern = r'^rabbitmq_global_messages_received_total{protocol="stomp"} (\d+)'
            return int(re.search(pattern, self.node.text("/metrics"), re.MULTILINE)[1])

        self.broker.add_user("few", ".*")
        self.broker.http("PUT", "/api/user-limits/few/max-connections", {"value": 1})
        observer = self.broker.connect()
        before = published()
        observer.subscribe("/exchange/amq.rabbitmq.event/connection.created")
        client = self.broker.connect(login="few", passcode="few")
        while (event := observer.next().headers)["user"] != "few":
            pass
        self.assertIn("STOMP", json.dumps(event))
        self.assertIn(b"limit (1) is reached", self.broker.open().login(login="few", passcode="few").body)
        client.send("/topic/counted")
        eventually("counted", lambda: published() == before + 1)
        self.broker.http("DELETE", "/api/connections/username/few")
        self.assert_closes(client, "connection_forced", "CONNECTION_FORCED")


class Alarmed(unittest.TestCase):
    def test_an_alarm_blocks_publishers_but_not_subscribers_behind_a_proxy(self):
        settings = ('alarms.disk-free-limit="1000000GiB"', "stomp.proxy-protocol=true", "stomp.implicit-connect=true")
        with StompCluster(*settings, nodes=1) as cluster:
            broker = cluster.broker()
            self.addCleanup(broker.close)

            def states():
                return sorted((row["peer_port"], row["state"]) for row in cluster.nodes[0].get("/api/connections"))

            publisher = broker.open()
            subscriber = broker.open()
            for port, client in enumerate((publisher, subscriber), 1):
                client.stream.write(b"PROXY TCP4 127.0.0.1 127.0.0.1 %d 61613\r\n" % port)
                client.subscribe("/queue/alarm")
            eventually("alarmed", lambda: states() == [(1, "blocking"), (2, "blocking")])
            publisher.write("SEND", destination="/queue/alarm", receipt="blocked")
            eventually("blocked", lambda: states() == [(1, "blocked"), (2, "blocking")])
            subscriber.ok("UNSUBSCRIBE", id="s")
            self.assertEqual(subscriber.inbox, [])
            subscriber.stream.socket.shutdown(socket.SHUT_WR)
        self.assertEqual([frame.headers["message"] for frame in publisher.until_closed()], ["connection_forced"])
