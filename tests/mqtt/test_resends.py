"""Resends after a crash, after a revocation, and beyond the size that a session stores (MQTT-4.4.0-1)."""

import unittest

from tests.mqtt.brokers import MqttCluster, Scope
from tests.mqtt.cases.resends import assert_resent, leave_in_flight
from tests.mqtt.packets import V5, Kind
from tests.mqtt.test_server import OnOneNode
from tests.support.cluster import LONG_LEASE, eventually, in_sync


class Crash(unittest.TestCase):
    def test_resends_are_unchanged_after_the_node_of_the_clients_and_the_leaders_is_killed(self):
        cluster = self.enterContext(MqttCluster(LONG_LEASE))
        victim, survivor = cluster.nodes[:2]
        t = self.enterContext(Scope("t", V5, [victim.listener("mqtt")]))
        clients = {name: t.session(name).subscribe(t.topic, 1) for name in ("lowered", "ended", "late")}
        t.connect().publish("state", b"old", retain=True)
        offline = t.session("offline").subscribe("state")
        retained = offline.next()
        offline.disconnect()
        queues = [f"mqtt-subscription-t-{name}qos1" for name in (*clients, "offline")]
        for queue in queues:
            eventually("in sync", in_sync(victim, queue, 3))
        t.connect().publish("state", b"new", retain=True)
        t.connect().publish(t.topic, b"begun", 2)
        sent = {name: client.next() for name, client in clients.items()}
        clients["lowered"].subscribe(t.topic, 0)
        clients["ended"].unsubscribe(t.topic)

        victim.kill()
        for queue in queues:
            survivor.running_queue(queue)
        t = self.enterContext(Scope("t", V5, [survivor.listener("mqtt")]))
        # This client changes its subscription when the number of sent messages is unknown.
        t.session("late", present=True).subscribe(t.topic, 0).disconnect()
        for name, message in (sent | {"offline": retained}).items():
            with self.subTest(name):
                clients[name] = t.session(name, present=True)
                assert_resent(clients[name], message)
        t.connect().publish(t.topic, b"later", 2)
        self.assertEqual([clients[name].receive().qos for name in ("lowered", "late")], [0, 0])


class Resends(OnOneNode):
    @classmethod
    def setUpClass(cls):
        cls.start()

    def test_a_revoked_subscription_gets_no_resend(self):
        t = self.t
        login = self.restrict("revoked", ".*", ".*")
        t.connect().publish("secret/state", b"retained", retain=True)
        client = t.session(login=login).subscribe(t.topic).subscribe("secret/state").subscribe("secret/event")
        t.connect().publish("secret/event", b"queued")
        self.assertEqual([client.next().payload for _ in range(2)], [b"retained", b"queued"])
        client.subscribe("secret/event", 2).disconnect()
        self.restrict("revoked", ".*", "topic$")
        t.assert_drained(t.session(login=login, present=True))

    def test_a_retained_value_is_released_before_a_newer_message(self):
        """A client may pass on a QoS 2 message only at its PUBREL, and would then end with the older value (MQTT-4.6.0-4)."""
        t = self.t
        t.connect().publish(t.topic, b"old", 2, retain=True)
        client = t.session().subscribe(t.topic, 2)
        messages = [client.next(), leave_in_flight(t, client)]
        for message in messages:
            client.ack(Kind.PUBREC, message.id)
            client.expect(Kind.PUBREL, message.id)
        client.disconnect()
        client = t.session(present=True)
        for message in messages:
            client.expect(Kind.PUBREL, message.id)

    def test_many_new_subscriptions_leave_room_for_a_lowered_one(self):
        t = self.t
        client = t.session().subscribe(t.topic)
        message = leave_in_flight(t, client)
        client.try_subscribe({f"{t.name}/{number:0200}": 0 for number in range(400)})
        client.subscribe(t.topic, 0).disconnect()
        assert_resent(t.session(present=True), message)

    def test_a_large_retained_message_is_resent_with_the_current_value_unless_its_qos_is_lower(self):
        t = self.t
        publisher = self.t.connect()
        for qos, expected in (1, [(b"new", True), (b"new", False)]), (0, [(b"new", False)]):
            publisher.publish(t.topic, bytes(300_000), retain=True)
            client = t.session(clean=True).subscribe(t.topic)
            client.next()
            client.disconnect()
            publisher.publish(t.topic, b"new", qos, retain=True)
            # A QoS 0 publish has no answer, but this later one has.
            publisher.publish(t.topic, b"last")
            client = t.session(present=True)
            self.assertEqual([(it.payload, it.retain) for it in client.take(len(expected) + 1)], [*expected, (b"last", False)])
            client.disconnect()
