"""Behaviour that installations need beyond the specifications: bridges, old firmware, large hubs, `$SYS` and packet order."""

import urllib.parse

import pika
from tests.mqtt import packets
from tests.mqtt.brokers import Scope
from tests.mqtt.client import RETAINED_NEVER
from tests.mqtt.packets import V3, V5, Kind
from tests.mqtt.test_server import OnOneNode

V3_1 = 3
BRIDGE = 0x80
PERSISTENT = pika.BasicProperties(delivery_mode=2)


class Devices(OnOneNode):
    @classmethod
    def setUpClass(cls):
        cls.start()

    def log_in(self, name, level, **options):
        """Connects with any protocol level of MQTT 3."""
        client = self.t.open(V3)
        client.write(packets.connect(level, f"{self.t.name}-{name}", name="MQIsdp" if level & ~BRIDGE == V3_1 else "MQTT", **options))
        self.assertEqual(client.read().reason, 0)
        return client

    def restart(self):
        self.node.stop()
        self.cluster.run(self.node)
        return self.enterContext(Scope(self.t.name, V5, self.cluster.ports()))

    def test_a_bridge_gets_no_echo_and_keeps_retain_flags(self):
        for level, clean, qos in (V3_1, True, 0), (V3, True, 0), (V3, False, 1):
            topic = f"{self.t.name}/{level}/{qos}"
            bridge = self.log_in(f"{level}{qos}", level | BRIDGE, clean=clean).subscribe(topic, qos)
            bridge.publish(topic, b"up")
            self.t.connect().publish(topic, b"down", retain=True)
            message = bridge.receive()
            self.assertEqual((message.payload, message.retain), (b"down", True))

    def test_version_3_1_may_set_unused_bits(self):
        # The reserved flag, will flags without a will, and a user name flag without a name.
        for toggle in 0x01, 0x08, 0x20, 0x80:
            client = self.log_in(toggle, V3_1, toggle=toggle)
            client.write(packets.subscribe(V3, {self.t.topic: 0xF0}, flags=0), packets.publish(V3, self.t.topic, b"x", dup=True))
            self.assertEqual(client.expect(Kind.SUBACK, 1).reasons, [0])
            self.assertEqual(client.payloads(1), [b"x"])

    def test_text_that_subscribers_may_reject_is_refused(self):
        t = self.t
        subscriber = t.connect().subscribe(f"{t.name}/#")
        for topic, values in (f"{t.topic}\r", {}), (f"{t.topic}\uffff", {}), (t.topic, {"content_type": "a\x85"}):
            client = t.connect()
            client.send(topic, b"bad", 1, retain=True, **values)
            self.assert_closed(client, 0x81)
            self.assertEqual(t.login(t.open(), will={"topic": topic, "payload": b"bad", **values}).reason, 0x81)
        self.api.channel().basic_publish("amq.topic", f"{t.name}.\t", b"bad", PERSISTENT)
        t.assert_drained(subscriber, t.connect().subscribe(f"{t.name}/#"))

    def test_a_reason_string_has_no_control_characters(self):
        connack = self.t.login(self.t.open(), authentication_method="a\nb")
        self.assertIn("'a\ufffdb'", connack.get("reason_string"))

    def test_a_hub_has_thousands_of_subscriptions(self):
        t = self.t
        for hub, count, qos in (t.connect(), 5000, 0), (t.session(), 1200, 1):
            filters = [f"{t.name}/{qos}/{number}" for number in range(count)]
            self.assertEqual(hub.try_subscribe(dict.fromkeys(filters, qos)), [qos] * count)
            t.assert_drained(hub, topic=filters[-1])
            hub.disconnect()
        t.connect("session")

    def test_pipelined_subscriptions_take_effect_and_are_answered_in_order(self):
        hub = self.t.session()
        topics = [f"{self.t.name}/{number}" for number in range(300)]
        requests = [packets.subscribe(V5, {topic: 1, self.t.topic: 1}, id) for id, topic in enumerate(topics, 1)]
        hub.write(*requests, packets.subscribe(V5, {self.t.topic: 0}, 301), packets.packet(Kind.PINGREQ),
                  *(packets.unsubscribe(V5, [topic], id) for id, topic in enumerate([*topics[1:], topics[1]], 1)),
                  packets.subscribe(V5, {topics[2]: 2}, 302))
        self.assertEqual([hub.expect(Kind.SUBACK, id).reasons for id in range(1, 302)], [[1, 1]] * 300 + [[0]])
        hub.expect(Kind.PINGRESP)
        self.assertEqual([hub.expect(Kind.UNSUBACK, id).reasons for id in range(1, 301)], [[0]] * 299 + [[0x11]])
        self.assertEqual(hub.expect(Kind.SUBACK, 302).reasons, [2])
        publisher = self.t.connect()
        for topic in *topics[:4], self.t.topic:
            publisher.publish(topic, qos=2)
        self.assertEqual([(it.topic, it.qos) for it in hub.take(3)], [(topics[0], 1), (topics[2], 2), (self.t.topic, 0)])

    def test_no_subscription_follows_one_that_closes_the_connection(self):
        login = self.restrict("hub", ".*", "allowed")
        for number, fatal in enumerate(["forbidden", "invalid/#/filter"]):
            hub = self.t.session(f"hub{number}", login=login)
            hub.write(*(packets.subscribe(V5, {topic: 1}, id) for id, topic in enumerate(["allowed/1", fatal, "allowed/2"], 1)))
            self.assertEqual(hub.expect(Kind.SUBACK, 1).reasons, [1])
            self.assert_closed(hub, 0x87, 0x8F)
            self.assertEqual(self.t.session(f"hub{number}", login=login).unsubscribe("allowed/1", "allowed/2"), [0, 0x11])

    def test_a_client_may_publish_thousands_of_messages_before_it_reads(self):
        client = self.t.connect()
        client.write(*(packets.publish(V5, self.t.topic, qos=1, id=id) for id in range(1, 3001)))
        for id in range(1, 3001):
            client.expect(Kind.PUBACK, id)

    def test_a_subscription_follows_the_publishes_before_it(self):
        t = self.t
        for qos, (payload, expected) in enumerate([(b"on", [(b"on", True)]), (b"", []), (b"off", [(b"off", True)])]):
            client = t.connect()
            client.write(packets.publish(V5, t.topic, payload, retain=True), packets.subscribe(V5, {t.topic: qos}))
            client.expect(Kind.SUBACK, 1)
            self.assertEqual([(it.payload, it.retain) for it in client.take(len(expected))], expected)
            t.assert_drained(client)

    def test_a_subscription_precedes_the_publishes_after_it(self):
        t = self.t
        for qos, old in (0, b"old"), (1, b"old"), (0, b""):
            client = t.connect()
            client.publish(t.topic, old, retain=True)
            client.write(packets.subscribe(V5, {t.topic: qos}), packets.publish(V5, t.topic, b"A"),
                         packets.publish(V5, t.topic, b"B", retain=True), packets.subscribe(V5, {f"{t.name}/other": 0}, id=2))
            client.expect(Kind.SUBACK, 1), client.expect(Kind.SUBACK, 2)
            expected = [(old, True)] * bool(old) + [(b"A", False), (b"B", False)]
            self.assertEqual([(it.payload, it.retain) for it in client.take(len(expected))], expected)

    def test_a_subscription_ends_after_the_publishes_before_it(self):
        t = self.t
        for qos in 0, 1:
            for retain in False, True:
                client = t.subscriber(qos | RETAINED_NEVER)
                client.write(packets.publish(V5, t.topic, b"own", retain=retain), packets.unsubscribe(V5, [t.topic]))
                client.expect(Kind.UNSUBACK, 1)
                self.assertEqual([it.payload for it in client.inbox], [b"own"])

    def test_a_publish_is_answered_before_it_returns(self):
        t = self.t
        count = 50
        t.session().subscribe(t.topic).disconnect()
        cases = [("", t.topic, 0, 1), ("", t.topic, 1, 1), ("", t.topic, 1, 2), ("$share/group/", f"{t.name}/shared", 1, 1)]
        for prefix, topic, subscribed, qos in cases:
            client = t.connect().subscribe(prefix + topic, subscribed)
            answered = set()
            client.write(*(packets.publish(V5, topic, bytes([id]), qos, id=id) for id in range(1, count + 1)))
            for _ in range(2 * count):
                if (packet := client.read()).kind == Kind.PUBLISH:
                    self.assertIn(packet.payload[0], answered)
                else:
                    answered.add(packet.id)
            client.disconnect()

    def test_a_restart_repeats_only_what_was_sent(self):
        t = self.t
        names = ("offline", "online")
        offline, online = (t.session(name, receive_maximum=1).subscribe(t.topic) for name in names)
        publisher = t.connect()
        publisher.publish(t.topic, b"sent")
        offline.next(), online.next()
        offline.disconnect()
        for payload, qos in (b"first", 1), (b"second", 0), (b"third", 1):
            publisher.publish(t.topic, payload, qos)
        t = self.restart()
        for name in names:
            found = [(it.payload, it.dup) for it in t.session(name, present=True).take(4)]
            self.assertEqual(found, [(b"sent", True), (b"first", False), (b"second", False), (b"third", False)], name)

    def test_after_a_crash_a_message_may_have_been_sent(self):
        t = self.t
        t.session().subscribe(t.topic).disconnect()
        t.connect().publish(t.topic, b"sent")
        self.assertFalse(t.session(present=True).next().dup)
        self.node.kill()
        self.cluster.run(self.node)
        t = self.enterContext(Scope(t.name, V5, self.cluster.ports()))
        self.assertTrue(t.session(present=True).next().dup)

    def test_statistics_describe_only_the_virtual_host(self):
        t = self.t
        vhost = urllib.parse.quote(self.t.name)
        self.api.http("PUT", f"/api/vhosts/{vhost}")
        self.api.http("PUT", f"/api/permissions/{vhost}/guest", {"configure": ".*", "write": ".*", "read": ".*"})
        login = f"{t.name}:guest", "guest"
        t.connect().publish(t.topic, b"elsewhere", retain=True)
        t.session("away", login=login).disconnect()
        everything = t.connect(login=login).subscribe("#")
        deleted = t.session("deleted").subscribe("$SYS/#").subscribe(f"{t.name}/last")
        deleted.take(10)
        self.node.report("mqtt", "delete-subscription", f"{t.name}-deleted", "$SYS/#")
        probe = t.session(login=login).subscribe("$SYS/#")
        messages = probe.take(10)
        found = {it.topic.removeprefix("$SYS/broker/"): it.payload for it in messages}
        self.assertTrue(all(it.retain for it in messages))
        self.assertRegex(found["uptime"], rb"^\d+ seconds$")
        names = "clients/total", "clients/connected", "retained messages/count", "publish/messages/received"
        self.assertEqual([found[name] for name in names], [b"3", b"2", b"0", b"0"])

        everything.publish("counted", b"x")
        self.assertEqual(everything.payloads(1), [b"x"])
        updates = {}
        while "publish/messages/received" not in updates:
            message = probe.receive()
            self.assertFalse(message.retain)
            updates[message.topic.removeprefix("$SYS/broker/")] = message.payload
        self.assertEqual((updates["publish/messages/received"], "uptime" in updates, "version" in updates), (b"1", True, False))
        t.assert_drained(deleted, topic=f"{t.name}/last")

    def test_a_will_on_a_reserved_topic_is_not_retained(self):
        t = self.t
        name = "$SYS/broker/version"
        t.connect("forger", will={"topic": name, "payload": b"forged", "retain": True})
        # A takeover is answered after the will is published.
        t.connect("forger").publish(t.topic, b"later", retain=True)
        t.subscriber(1).receive()
        self.assertNotIn(name, [it["name"] for it in self.api.http("GET", "/api/mqtt/retained/%2F")])

    def test_statistics_need_permission_and_cannot_be_forged(self):
        t = self.t
        name = "$SYS/broker/version"
        client = t.connect(login=self.restrict("device", ".*", "^devices"))
        self.assertEqual(client.try_subscribe({"$SYS/#": 0}), [0x87])
        self.assertEqual([it for it in client.until_closed() if it.kind == Kind.PUBLISH], [])

        state = "$SYS/broker/connection/edge/state"
        for qos in 0, 1:
            probe = t.connect().subscribe(name, qos).subscribe(state, qos)
            self.assertRegex(probe.receive().payload, rb"^warren version \d")
            self.assertEqual([t.connect(version=it).try_publish(name, b"forged", retain=True) for it in (V3, V5)], [0, 0x87])
            channel = self.api.channel()
            channel.confirm_delivery()
            channel.basic_publish("amq.topic", name.replace("/", "."), b"forged", PERSISTENT)
            t.assert_drained(probe, topic=state)
