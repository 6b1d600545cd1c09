"""Behaviour that the specifications leave open: logins, permissions, limits, alarms, other protocols and restarts."""

import contextlib
import pathlib
import re
import tempfile
import unittest
import urllib.parse

import pika
from tests.authentication.servers import Service, password
from tests.mqtt import packets
from tests.mqtt.brokers import MqttCluster, Scope
from tests.mqtt.packets import V3, V5, Kind
from tests.stomp.wire import Stream, WebSocket
from tests.support.certificates import Authority
from tests.support.cluster import LONG_LEASE, eventually
from tests.support.tokens import token, trust_tokens


class OnOneNode(unittest.TestCase):
    @classmethod
    def start(cls, *settings):
        cls.cluster = cls.enterClassContext(MqttCluster(LONG_LEASE, *settings, nodes=1))
        cls.node = cls.cluster.nodes[0]
        cls.api = cls.cluster.management()

    def setUp(self):
        self.t = self.enterContext(Scope(self._testMethodName, V5, self.cluster.ports(), self.cluster.ports("http/web-mqtt")))
        self.addCleanup(self.api.close)

    def assert_closed(self, client, *reasons):
        """MQTT 5 clients must first receive an error with one of these reasons."""
        found = [(packet.kind, packet.reason or packet.reasons[0]) for packet in client.until_closed()]
        self.assertTrue(all(reason in reasons or (kind, reason) == (Kind.SUBACK, 0x80) for kind, reason in found), found)
        self.assertTrue(found or client.version == V3)

    def metric(self, name):
        return sum(map(float, re.findall(rf"^{name}\S* (\S+)", self.node.text("/metrics"), re.MULTILINE)))

    def restrict(self, user, write, read):
        self.api.add_user(user, ".*")
        self.api.http("PUT", f"/api/topic-permissions/%2F/{user}", {"exchange": "amq.topic", "write": write, "read": read})
        return user, user


class Server(OnOneNode):
    @classmethod
    def setUpClass(cls):
        directory = pathlib.Path(cls.enterClassContext(tempfile.TemporaryDirectory()))
        cls.authority, cls.service = Authority(directory), cls.enterClassContext(Service())
        cls.start('mqtt.tls-listen="127.0.0.1:0"', 'web-mqtt.tls-listen="127.0.0.1:0"', *cls.authority.node_settings("required"),
                  "mqtt.certificate-login=true", 'web-mqtt.origins=["https://app.example"]', 'mqtt.max-packet-size="1MiB"',
                  'mqtt.max-connect-size="2KiB"', 'mqtt.max-retained-size="4KiB"', "mqtt.max-subscriptions=3", "mqtt.receive-maximum=4",
                  "mqtt.prefetch=5", 'mqtt.max-session-expiry="1h"', 'mqtt.subscriber-buffer="64KiB"', trust_tokens(directory),
                  'auth.backends=["internal", "oauth", "http"]',
                  *(f"auth-http.{name}-url='{cls.service.url}/{name}'" for name in ("user", "vhost", "resource", "topic")))

    def test_connack_announces_the_limits(self):
        found = self.t.session(session_expiry=2**32 - 1).connack
        names = ("maximum_packet_size", "receive_maximum", "session_expiry", "topic_alias_maximum")
        self.assertEqual([found.get(name) for name in names], [2**20, 4, 3600, 16])

    def test_limits_of_one_client(self):
        client = self.t.open()
        client.write(b"\x10" + packets.varint(2048))
        client.until_closed()
        for version, rejected in ((V3, 0x80), (V5, 0x97)):
            client = self.t.connect(version=version)
            self.assertEqual(client.try_subscribe(dict(zip("abcd", (0, 1, 1, 0)))), [0, 1, 1, rejected])
            client.subscribe("a").unsubscribe("b")
            client.subscribe("d")
        client = self.t.connect()
        for _ in range(4):
            client.expect(Kind.PUBREC, client.send(self.t.topic, qos=2))
        client.send(self.t.topic, qos=2)
        self.assert_closed(client, 0x93)

    def test_prefetch_limits_deliveries(self):
        client = self.t.connect(version=V3).subscribe(self.t.topic)
        publisher = self.t.connect()
        client.requested["receive_maximum"] = 5
        for _ in range(12):
            publisher.publish(self.t.topic)
        client.ping()
        client.take(12)

    def test_the_retained_limit_rejects_until_space_is_freed(self):
        t = self.t
        payload = bytes(2500)
        client = t.connect()
        old = t.connect(version=V3)
        for _ in range(2):
            client.publish(f"{t.name}/first", payload, retain=True)
        subscriber = t.subscriber(2)
        for qos in (1, 2):
            self.assertEqual(client.try_publish(t.topic, payload, qos, retain=True, id=1), 0x97)
        old.send(t.topic, payload, 1, retain=True)
        self.assert_closed(old)
        client.publish(f"{t.name}/first", retain=True)
        # After a failed PUBREC, the identifier stands for a new message.
        client.publish(t.topic, payload + b"!", 2, retain=True, id=1)
        self.assertEqual(subscriber.payloads(1), [payload + b"!"])
        client.publish(t.topic, retain=True)

    def test_an_acknowledged_deletion_makes_room_at_once(self):
        client = self.t.connect()
        payload = bytes(2500)
        for number in range(300):
            client.publish(f"{self.t.name}/{number}", payload, retain=True)
            client.publish(f"{self.t.name}/{number}", retain=True)

    def test_a_full_queue_is_never_acknowledged(self):
        channel = self.api.channel()
        channel.queue_declare("full", durable=True, arguments={"x-max-length": 0, "x-overflow": "reject-publish"})
        channel.queue_bind("full", "amq.topic", "full")
        self.assertEqual([self.t.connect().try_publish("full", qos=qos) for qos in (1, 2)], [0x83, 0x83])
        old = self.t.connect(version=V3)
        old.send("full", qos=1)
        self.assert_closed(old)

    def test_a_slow_qos_0_subscriber_loses_messages_and_delays_nobody(self):
        slow = self.t.subscriber(0)
        publisher = self.t.connect()
        payload = bytes(50_000)
        before = self.metric("warren_mqtt_direct_dropped_total")

        def has_dropped():
            for _ in range(40):
                publisher.publish(self.t.topic, payload)
            return self.metric("warren_mqtt_direct_dropped_total") > before

        eventually("dropped", has_dropped)
        slow.ping()
        self.assertEqual({message.payload for message in slow.inbox}, {payload})

    def test_logins_select_the_user_and_the_virtual_host(self):
        t = self.t
        self.api.http("PUT", "/api/vhosts/plant")
        self.api.http("PUT", "/api/permissions/plant/guest", dict.fromkeys(("configure", "write", "read"), ".*"))
        for user in ("a:b", "outsider"):
            self.api.add_user(user, ".*")
        inside, outside = (t.connect("same", login=login).subscribe(t.topic) for login in (("plant:guest", "guest"), ()))
        inside.publish(t.topic, b"inside", retain=True)
        self.assertEqual(inside.payloads(1), [b"inside"])
        scopes = "rabbitmq.read:*/*/* rabbitmq.write:*/*/* rabbitmq.configure:*/*"
        others = [t.connect(login=login).subscribe(t.topic) for login in (("a:b", "a:b"), ("", token("app", scopes)))]
        t.assert_drained(outside, *others)
        for version, reasons in ((V3, [4, 4, 5]), (V5, [0x86, 0x86, 0x87])):
            logins = (("guest", "wrong"), ("guest",), ("plant:outsider", "outsider"))
            self.assertEqual([t.login(t.open(version), login=login).reason for login in logins], reasons)

    def test_tls_with_a_certificate_login(self):
        self.api.add_user("device", ".*")
        context = self.authority.client_context("device")
        streams = (Stream(self.node.listener("mqtt/ssl"), context),
                   WebSocket(self.node.listener("https/web-mqtt"), context, Sec_WebSocket_Protocol="mqtt"))
        secure, web = (self.t.connect(over=self.t.adopt(stream), login=()) for stream in streams)
        web.subscribe(self.t.topic)
        for _ in range(8):
            secure.publish(self.t.topic, bytes(1_000_000))
        self.assertEqual(web.payloads(8), [bytes(1_000_000)] * 8)
        eventually("listed", lambda: [it["user"] for it in self.node.get("/api/connections")].count("device") == 2)

    def test_only_listed_origins_may_connect(self):
        for origin, status in (("https://app.example", 101), ("https://other.example", 403)):
            with contextlib.closing(WebSocket(self.node.listener("http/web-mqtt"), Origin=origin)) as stream:
                self.assertEqual(stream.status, status)

    def test_topic_permissions_use_the_client_id(self):
        t = self.t
        login = self.restrict("sensor", r"^up\.{client_id}$", r"^down\.{client_id}\.")
        own = f"{t.name}-a"
        watcher = t.connect().subscribe("up/#")
        for version in (V3, V5):
            for data in (packets.publish(version, "up/other", b"forbidden", 1, True), packets.publish(version, "up/other", b"forbidden"),
                         *(packets.subscribe(version, {text: qos}) for text in ("down/+/x", "$share/g/down/#") for qos in (0, 1))):
                client = t.connect("a", version, login=login)
                client.write(data)
                self.assert_closed(client, 0x87)
            self.assertIn(t.login(t.open(version), "a", login=login, will={"topic": "up/other", "payload": b""}).reason, (5, 0x87))
        for client_id, level in (("+", "+"), ("*", "+"), (".*", "other")):
            client = t.open()
            client.login(client_id, login=login)
            client.write(packets.subscribe(V5, {f"down/{level}/x": 0}))
            self.assert_closed(client, 0x87)
        client = t.connect("a", login=login, will={"topic": f"up/{own}", "payload": b"will"}).subscribe(f"down/{own}/#")
        client.publish(f"up/{own}", b"allowed")
        client.close()
        self.assertEqual(watcher.payloads(2), [b"allowed", b"will"])
        t.assert_drained(t.connect().subscribe("up/#"), topic="up/last")

    def test_a_session_belongs_to_its_user_and_follows_the_permissions(self):
        t = self.t
        login = self.restrict("owner", ".*", ".*")
        self.api.add_user("intruder", "^amq")
        owner = t.session(login=login).subscribe("secret").subscribe(t.topic)
        self.assertEqual(t.login(t.open(), "session", login=("intruder", "intruder"), clean=False).reason, 0x87)
        t.assert_drained(owner)
        owner.disconnect()
        self.restrict("owner", ".*", "topic$")
        owner = t.session(login=login, present=True)
        t.connect().publish("secret", b"revoked")
        t.assert_drained(owner)

    def test_a_narrower_permission_ends_a_running_subscriber(self):
        for qos in 0, 1:
            client = self.t.connect(login=self.restrict("narrowed", ".*", ".*")).subscribe("secret", qos)
            self.restrict("narrowed", ".*", "^other$")
            self.t.connect().publish("secret", b"revoked")
            self.assert_closed(client, 0x87)
        t = self.t
        login = self.restrict("narrowed", ".*", ".*")
        client = t.session(login=login).subscribe("secret").subscribe(t.topic)
        self.restrict("narrowed", ".*", "topic$")
        t.connect().publish("secret", b"revoked")
        self.assert_closed(client, 0x87)
        t.assert_drained(t.session(login=login, present=True))

    def test_an_http_backend_decides_each_step(self):
        t = self.t
        login = ("web", password("web"))
        client = t.session(login=login, will={"topic": t.topic, "payload": b"will"}).subscribe(t.topic, 2).subscribe("$share/g/remote")
        for topic in (t.topic, "remote"):
            client.publish(topic, b"allowed", 2)
            self.assertEqual(client.payloads(1), [b"allowed"])
        self.assertIn(f"{t.name}-session", [request.get("variable_map.client_id") for request in self.service.requests])
        watcher = t.subscriber()
        for data in (packets.publish(V5, "forbidden", qos=1), packets.subscribe(V5, {"forbidden": 0})):
            client.write(data)
            self.assert_closed(client, 0x87)
            client = t.connect(login=login)
        self.assertEqual(watcher.payloads(1), [b"will"])

    def test_amqp_clients_exchange_messages_with_devices(self):
        channel = self.api.channel()
        t = self.t
        channel.queue_declare("readings", durable=True)
        channel.queue_bind("readings", "amq.topic", "readings.*")
        t.connect().publish("readings/hall", b"21", 2)
        method, properties, body = channel.basic_get("readings")
        self.assertEqual((method.routing_key, properties.delivery_mode, body), ("readings.hall", 2, b"21"))
        subscribers = [t.connect().subscribe("commands/+", qos) for qos in (0, 2)]
        channel.basic_publish("amq.topic", "commands.hall", b"off", pika.BasicProperties(delivery_mode=2))
        self.assertEqual([(it.topic, it.qos, it.payload) for it in (client.receive() for client in subscribers)],
                         [("commands/hall", qos, b"off") for qos in (0, 1)])

    def test_connections_are_limited_counted_and_closed(self):
        self.api.add_user("few", ".*")
        self.api.http("PUT", "/api/user-limits/few/max-connections", {"value": 1})
        before = self.metric('rabbitmq_global_messages_received_total{protocol="mqtt')
        watcher = self.t.subscriber()
        client = self.t.connect(login=("few", "few"), will={"topic": self.t.topic, "payload": b"will"})
        self.assertGreaterEqual(self.t.login(self.t.open(), login=("few", "few")).reason, 0x80)
        client.publish("counted")
        eventually("counted", lambda: self.metric('rabbitmq_global_messages_received_total{protocol="mqtt') == before + 1)
        self.api.http("DELETE", "/api/connections/username/few")
        self.assert_closed(client, 0x98)
        self.assertEqual(watcher.payloads(1), [b"will"])

    def test_a_redrive_ignores_the_death_that_a_will_claims(self):
        channel = self.api.channel()
        for queue in ("wills", "claimed"):
            channel.queue_declare(queue, durable=True)
        channel.queue_bind("wills", "amq.topic", "last-words")
        claim = ("x-first-death-queue", "claimed")
        self.t.connect(will={"topic": "last-words", "payload": b"will", "user": [claim, ("x-notify", "claimed")]}).close()
        eventually("published", lambda: channel.queue_declare("wills", passive=True).method.message_count)
        self.api.http("POST", "/api/queues/%2F/wills/redrive", {})
        _, properties, body = eventually("kept", lambda: (got := channel.basic_get("wills", auto_ack=True))[0] and got)
        self.assertEqual((body, properties.headers), (b"will", dict([claim])))
        self.assertIsNone(channel.basic_get("claimed")[0])

    def test_ended_sessions_leave_no_queues(self):
        t = self.t

        def queues():
            return [it["name"] for it in self.node.get("/api/queues") if t.name in urllib.parse.unquote(it["name"])]

        t.subscriber(0)
        self.assertEqual(queues(), [])
        clients = [t.subscriber(1), t.session(session_expiry=1).subscribe(t.topic).subscribe(f"$share/g/{t.topic}")]
        eventually("declared", lambda: len(queues()) == 3)
        for client in clients:
            client.close()
        eventually("deleted", lambda: not queues())


class Configured(OnOneNode):
    @classmethod
    def setUpClass(cls):
        cls.start("mqtt.allow-anonymous=false", "mqtt.disconnect-on-unauthorized=false", 'mqtt.exchange="devices"')
        cls.api.channel().exchange_declare("devices", "topic", durable=True)

    def test_anonymous_clients_are_rejected(self):
        self.assertIn(self.t.open().login("anonymous").reason, (0x86, 0x87))

    def test_a_subscription_beyond_the_binding_limit_leaves_no_queue(self):
        limit = "/api/vhost-limits/%2F/max-bindings"
        self.addCleanup(self.api.http, "DELETE", limit)
        client = self.t.connect()
        for room, text in ((0, "a"), (1, "$share/limited/a")):
            bindings = sum(1 for binding in self.node.get("/api/bindings") if binding["source"])
            self.api.http("PUT", limit, {"value": room and bindings + room})
            self.assertEqual(client.try_subscribe({text: 1}), [0x97])
            names = [urllib.parse.unquote(queue["name"]) for queue in self.node.get("/api/queues")]
            self.assertEqual([name for name in names if self.t.name in name or "limited" in name], [])

    def test_forbidden_requests_get_error_codes(self):
        self.api.add_user("idle", "^$")
        client = self.t.connect(login=("idle", "idle"))
        self.assertEqual([client.try_publish("a", qos=qos) for qos in (0, 1, 2)], [0, 0x87, 0x87])
        self.assertEqual(client.try_subscribe({"a": 0, "b": 1}), [0x87, 0x87])
        old = self.t.connect(version=V3, login=("idle", "idle"))
        self.assertEqual(old.try_subscribe({"a": 0}), [0x80])
        old.send("a", qos=1)
        self.assert_closed(old)

    def test_a_restart_keeps_sessions_and_retained_messages(self):
        t = self.t
        client = t.session().subscribe(t.topic, 2)
        publisher = t.session("publisher")
        publisher.expect(Kind.PUBREC, publisher.send(t.topic, b"once", 2, id=7, retain=True))
        client.ack(Kind.PUBREC, id := client.next().id)
        client.expect(Kind.PUBREL, id)
        self.api.channel().basic_publish("devices", t.topic.replace("/", "."), b"waiting", pika.BasicProperties(delivery_mode=2))
        self.node.stop()
        self.assertEqual(client.until_closed()[-1].reason, 0x8B)
        self.cluster.run(self.node)
        t = self.enterContext(Scope(t.name, V5, self.cluster.ports()))
        publisher = t.session("publisher", present=True)
        client = t.session(present=True)
        publisher.publish(t.topic, b"once", 2, id=7, dup=True)
        client.expect(Kind.PUBREL, id)
        client.ack(Kind.PUBCOMP, id)
        self.assertEqual(client.payloads(1), [b"waiting"])
        self.assertEqual(t.subscriber().payloads(1), [b"once"])
        t.assert_drained(client, qos=2)


class Sessions(OnOneNode):
    @classmethod
    def setUpClass(cls):
        cls.start('mqtt.max-sessions-size="64KiB"')

    def test_closed_sessions_count_towards_the_limit(self):
        options = {"clean": False, "session_expiry": 600, "will": {"topic": "status", "payload": bytes(25_000)}}
        for name in "aba":
            self.t.connect(name, **options).disconnect()
        self.assertEqual(self.t.login(self.t.open(), "c", **options).reason, 0x97)
        self.assertGreater(self.metric("warren_mqtt_session_bytes"), 50_000)
        self.api.http("DELETE", f"/api/mqtt/sessions/%2F/{self.t.name}-a")
        eventually("freed", lambda: self.metric("warren_mqtt_session_bytes") < 50_000)
        self.t.connect("c", **options)

    def test_a_new_user_does_not_inherit_the_session_of_a_deleted_one(self):
        self.api.add_user("device", ".*")
        self.t.session(login=("device", "device")).subscribe(self.t.topic)
        self.api.http("DELETE", "/api/users/device")
        self.assertEqual([queue["name"] for queue in self.node.get("/api/queues") if self.t.name in queue["name"]], [])
        self.api.add_user("device", ".*")
        self.t.session(present=False, login=("device", "device"))

    def test_searches_among_many_retained_topics_keep_their_order(self):
        publisher = self.t.connect()
        name = self.t.name
        for number in range(200):
            publisher.publish(f"{name}/{number % 2}/{number:03}", b"%d" % number, retain=True)
        subscriber = self.t.connect()
        self.assertEqual(subscriber.try_subscribe({f"{name}/+/none": 1, f"{name}/1/#": 1, f"{name}/0/+": 1}), [1, 1, 1])
        publisher.publish(f"{name}/0/new", b"new")
        expected = [b"%d" % number for number in (*range(1, 200, 2), *range(0, 200, 2))]
        self.assertEqual(subscriber.payloads(201), [*expected, b"new"])


class Alarmed(OnOneNode):
    @classmethod
    def setUpClass(cls):
        cls.start('alarms.disk-free-limit="1000000GiB"', "mqtt.proxy-protocol=true")

    def test_an_alarm_blocks_publishers_but_not_subscribers_behind_a_proxy(self):
        def states():
            return sorted((row["peer_port"], row["state"]) for row in self.node.get("/api/connections"))

        publisher = self.t.open()
        subscriber = self.t.open()
        for port, client in enumerate((publisher, subscriber), 1):
            client.write(b"PROXY TCP4 127.0.0.1 127.0.0.1 %d 1883\r\n" % port)
            self.t.connect(over=client).subscribe(self.t.topic)
        eventually("alarmed", lambda: states() == [(1, "blocking"), (2, "blocking")])
        publisher.send(self.t.topic, qos=1)
        eventually("blocked", lambda: states() == [(1, "blocked"), (2, "blocking")])
        subscriber.unsubscribe(self.t.topic)
        self.assertEqual(subscriber.inbox, [])

    def test_a_publisher_that_disconnects_does_not_pass_the_alarm(self):
        channel = self.api.channel()
        channel.queue_declare("sensors", durable=True)
        channel.queue_bind("sensors", "amq.topic", "sensor")
        eventually("alarmed", lambda: "resource alarm" in (self.node.directory / "log").read_text())
        (sensor := self.t.open()).write(b"PROXY TCP4 127.0.0.1 127.0.0.1 3 1883\r\n")
        self.t.connect(over=sensor).send("sensor")
        sensor.close()
        eventually("closed", lambda: all(row["peer_port"] != 3 for row in self.node.get("/api/connections")))
        self.assertIsNone(channel.basic_get("sensors")[0])
