"""Sessions with many messages in flight, and sessions that continue on another connection."""

from tests.mqtt import packets
from tests.mqtt.packets import V3, V5, Kind
from tests.mqtt.test_server import OnOneNode


class Sessions(OnOneNode):
    @classmethod
    def setUpClass(cls):
        cls.start()

    def test_a_resumed_session_receives_the_remaining_retained_messages_once(self):
        t = self.t
        payloads = [b"%d" % number for number in range(8)]
        publisher = t.connect()
        for payload in payloads:
            publisher.publish(f"{t.name}/{payload.decode()}", payload, 2, retain=True)
        client = t.session(receive_maximum=1).subscribe(f"{t.name}/+", 2)
        found = client.payloads(3)
        unanswered = client.next()
        client.disconnect()
        client = t.session(present=True, receive_maximum=1)
        resent = client.receive()
        self.assertEqual((resent.id, resent.payload), (unanswered.id, unanswered.payload))
        self.assertEqual([*found, resent.payload, *client.payloads(4)], payloads)
        client.disconnect()
        t.assert_drained(t.session(present=True))

    def test_skipped_messages_do_not_stall_the_others(self):
        t = self.t
        client = t.session(maximum_packet_size=200, receive_maximum=50).subscribe(t.topic)
        publisher = t.connect(version=V3)
        publisher.write(packets.publish(V3, t.topic, bytes(8000)) * 1200)
        publisher.publish(t.topic, b"small")
        self.assertEqual(client.payloads(1), [b"small"])

    def test_a_departing_subscriber_fails_no_publish(self):
        t = self.t
        publisher = t.connect()
        for _ in range(5):
            subscriber = t.subscriber()
            subscriber.write(packets.packet(Kind.DISCONNECT))
            # The reason code changes when the subscriber's queue is deleted.
            reasons = {0}
            while 0 in reasons:
                ids = [publisher.send(t.topic, qos=1) for _ in range(20)]
                reasons = {publisher.expect(Kind.PUBACK, id).reason for id in ids}
                self.assertLessEqual(reasons, {0, 0x10})

    def test_publishes_before_a_disconnect_are_completed_in_order(self):
        t = self.t
        payloads = [b"%d" % number for number in range(60)]
        subscriber = t.session().subscribe(t.topic, 0)
        publisher = t.session("publisher")
        publishes = (packets.publish(V5, t.topic, it, number % 3, id=number + 1, retain=number % 2 == 1) for number, it in enumerate(payloads))
        publisher.write(*publishes, packets.packet(Kind.DISCONNECT))
        self.assertEqual([packet.id for packet in publisher.until_closed()], [number + 1 for number in range(60) if number % 3])
        self.assertEqual(subscriber.payloads(60), payloads)
        self.assertEqual(t.subscriber().payloads(1), payloads[-1:])

    def test_a_group_keeps_messages_only_while_it_has_members(self):
        t = self.t
        shared = f"$share/group/{self.t.topic}"
        t.session().subscribe(shared).disconnect()
        publisher = t.connect()
        publisher.publish(t.topic, b"kept")
        member = t.session(present=True)
        self.assertEqual(member.payloads(1), [b"kept"])
        member.unsubscribe(shared)
        publisher.publish(t.topic, b"discarded")
        t.assert_drained(t.connect().subscribe(shared))
