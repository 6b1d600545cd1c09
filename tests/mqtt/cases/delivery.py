"""The three qualities of service, ordering, retransmission and flow control."""

import time

from tests.mqtt import packets
from tests.mqtt.brokers import same
from tests.mqtt.packets import Kind

from . import assert_closes, case


@case(v3="2.3.1-5 2.3.1-6 3.3.4-1 3.8.4-6 4.3.1-1 4.3.2-1 4.3.2-2 4.3.3-1 4.3.3-2",
      v5="2.2.1-2 2.2.1-5 3.3.4-1 3.4.2-1 3.5.2-1 3.6.2-1 3.7.2-1 3.8.4-8 4.3.1-1 4.3.2-2 4.3.2-4 4.3.3-2 4.3.3-4 4.3.3-8 4.3.3-11")
def the_delivered_qos_is_the_lower_of_publish_and_subscription(t):
    subscribers = [t.subscriber(qos) for qos in (0, 1, 2)]
    publisher = t.connect()
    for published in (0, 1, 2):
        publisher.publish(t.topic, b"\0\xff", published, id=0xABCD)
        for granted, subscriber in enumerate(subscribers):
            it = subscriber.receive()
            same((it.topic, it.payload, it.qos, it.dup, it.retain), (t.topic, b"\0\xff", min(published, granted), False, False))
    t.assert_drained(*subscribers)


@case(v3="", v5="")
def payloads_may_be_empty_or_large(t):
    subscribers = [t.subscriber(qos) for qos in (0, 1)]
    publisher = t.connect()
    for payload in (b"", bytes(range(256)) * 1000):
        publisher.publish(t.topic, payload)
        for subscriber in subscribers:
            same(subscriber.payloads(1), [payload])


@case(v3="3.3.1-3 4.3.2-2", v5="3.3.1-3 4.3.2-5 4.3.3-12")
def an_identifier_is_free_after_its_acknowledgement(t):
    subscriber = t.subscriber(2)
    publisher = t.session()
    for qos in (1, 2):
        for payload in (b"1", b"2"):
            publisher.publish(t.topic, payload, qos, id=1, dup=True)
        same([(it.payload, it.dup) for it in subscriber.take(2)], [(b"1", False), (b"2", False)])


@case(v3="4.3.3-2", v5="4.3.3-10")
def a_repeated_qos_2_publish_is_delivered_once(t):
    subscribers = [t.subscriber(2), t.subscriber(2), t.subscriber(0)]
    publisher = t.connect()
    for dup in (False, True):
        publisher.expect(Kind.PUBREC, publisher.send(t.topic, b"once", 2, id=5, dup=dup))
    same(publisher.release(5), 0)
    for subscriber in subscribers:
        same(subscriber.payloads(1), [b"once"])
    t.assert_drained(*subscribers, qos=2)


@case(v3="4.3.3-2", v5="4.3.3-10 4.3.3-11 4.3.3-12")
def a_qos_2_publish_continues_after_a_reconnect(t):
    subscribers = [t.subscriber(2), t.subscriber(0)]
    for dup in (False, True):
        publisher = t.session(present=dup)
        publisher.expect(Kind.PUBREC, publisher.send(t.topic, b"first", 2, id=5, dup=dup))
        publisher.close()
    same(t.session().release(5), 0)
    # PUBCOMP may have been lost, so PUBREL comes again. MQTT 5 allows an error code, but MQTT.js would report it.
    same(t.session().release(5), 0)
    t.session().publish(t.topic, b"second", 2, id=5)
    for subscriber in subscribers:
        same(sorted(subscriber.payloads(2)), [b"first", b"second"])
    t.assert_drained(*subscribers, qos=2)


@case(v3="2.3.1-4 4.6.0-5 4.6.0-6", v5="2.2.1-4 4.3.2-1 4.3.3-1 4.6.0-5 4.6.0-6")
def messages_and_acknowledgements_keep_their_order(t):
    payloads = [b"%d" % number for number in range(15)]
    for qos in (0, 1, 2):
        topic = f"{t.topic}/{qos}"
        subscriber = t.connect().subscribe(topic, qos)
        publisher = t.connect()
        ids = [publisher.send(topic, payload, qos) for payload in payloads]
        for id in ids if qos else ():
            publisher.expect(Kind.PUBACK if qos == 1 else Kind.PUBREC, id)
        for id in ids if qos == 2 else ():
            publisher.release(id)
        same([subscriber.next().payload for _ in payloads], payloads)


@case(v3="3.3.1-1 4.3.2-1 4.4.0-1", v5="3.3.1-1 4.3.2-3 4.4.0-1")
def unacknowledged_messages_are_resent_with_their_identifiers(t):
    client = t.session().subscribe(t.topic)
    publisher = t.connect()
    for payload in (b"1", b"2", b"3"):
        publisher.publish(t.topic, payload)
    first, second, third = (client.next() for _ in range(3))
    client.settle(second)
    client.disconnect()
    for _ in range(2):
        client = t.session(present=True)
        resent = [client.next(), client.next()]
        same([(it.id, it.payload, it.dup) for it in resent], [(first.id, b"1", True), (third.id, b"3", True)])
    for message in resent:
        client.settle(message)
    client.disconnect()
    t.assert_drained(t.session())


@case(v3="4.3.3-1 4.4.0-1", v5="4.3.3-3 4.3.3-5 4.3.3-6 4.4.0-1")
def a_qos_2_delivery_continues_after_a_reconnect(t):
    client = t.session().subscribe(t.topic, 2)
    publisher = t.connect()
    for payload in (b"1", b"2"):
        publisher.publish(t.topic, payload, 2)
    released = client.next()
    unanswered = client.next()
    client.ack(Kind.PUBREC, released.id)
    client.expect(Kind.PUBREL, released.id)
    client.close()
    client = t.session(present=True)
    client.expect(Kind.PUBREL, released.id)
    client.ack(Kind.PUBCOMP, released.id)
    resent = client.receive()
    same((resent.id, resent.payload, resent.dup), (unanswered.id, b"2", True))
    client.disconnect()
    t.assert_drained(t.session(), qos=2)


@case(v5="4.4.0-2")
def a_rejected_delivery_is_not_resent(t):
    client = t.session().subscribe(t.topic, 2)
    publisher = t.connect()
    for qos, kind in ((1, Kind.PUBACK), (2, Kind.PUBREC)):
        publisher.publish(t.topic, b"rejected", qos)
        client.ack(kind, client.next().id, 0x80)
    same(client.disconnect(), [])
    t.assert_drained(t.session(present=True), qos=2)


@case(v5="3.3.4-9 3.3.4-10 4.9.0-1 4.9.0-2 4.9.0-3")
def deliveries_respect_the_receive_maximum(t):
    client = t.connect(receive_maximum=2).subscribe(t.topic)
    publisher = t.connect()
    for number in range(5):
        publisher.publish(t.topic, b"%d" % number)
    messages = [client.next(), client.next()]
    for _ in range(3):
        client.publish(f"{t.name}/other")
        client.ping()
        client.settle(messages[-2])
        messages.append(client.next())
    same([it.payload for it in messages], [b"0", b"1", b"2", b"3", b"4"])


@case(v5="3.3.4-9 4.9.0-2")
def a_qos_2_delivery_counts_until_pubcomp(t):
    client = t.connect(receive_maximum=1).subscribe(t.topic, 2)
    publisher = t.connect()
    for payload in (b"1", b"2"):
        publisher.publish(t.topic, payload, 2)
    client.ack(Kind.PUBREC, id := client.next().id)
    client.expect(Kind.PUBREL, id)
    client.publish(f"{t.name}/other")
    client.ack(Kind.PUBCOMP, id)
    same(client.payloads(1), [b"2"])


@case(v5="3.1.2-24 3.1.2-25")
def a_message_above_the_maximum_packet_size_is_skipped(t):
    size = len(packets.publish(t.version, t.topic, b"x" * 40, 1))
    for qos, fitting in ((0, b"x" * 42), (1, b"x" * 40)):
        client = t.connect(maximum_packet_size=size, receive_maximum=1).subscribe(t.topic, qos)
        publisher = t.connect()
        for payload in (fitting + b"x", fitting):
            publisher.publish(t.topic, payload)
        same(client.payloads(1), [fitting])


@case(v5="3.3.2-4 3.3.2-15 3.3.2-16 3.3.2-17 3.3.2-18 3.3.2-20")
def properties_are_forwarded_unchanged(t):
    values = {"payload_format": [1], "content_type": ["text/é"], "response_topic": ["a.b//*"], "correlation_data": [b"\0\xff" * 200],
              "user": [("b", "1"), ("", ""), ("a", "2"), ("b", "1"), ("x-" + "long" * 100, "v")]}
    subscribers = [t.subscriber(0), t.subscriber(1)]
    old = t.connect(version=packets.V3).subscribe(t.topic)
    t.connect().publish(t.topic, b"text", retain=True, **values)
    same(old.payloads(1), [b"text"])
    for subscriber in (*subscribers, t.subscriber()):
        same(subscriber.receive().properties, values)


@case(v5="3.3.2-14")
def a_response_topic_has_no_wildcards(t):
    assert_closes(t.connect(), packets.publish(t.version, t.topic, qos=1, response_topic="a/#"))


@case(v5="3.3.2-5 3.3.2-6")
def waiting_messages_age_and_expire(t):
    t.session().subscribe(t.topic).disconnect()
    publisher = t.connect()
    for payload, seconds in ((b"aged", 600), (b"expired", 1)):
        publisher.publish(t.topic, payload, message_expiry=seconds)
        publisher.publish(f"{t.name}/retained/{seconds}", payload, retain=True, message_expiry=seconds)
    time.sleep(2.1)
    clients = {t.topic: t.session(), f"{t.name}/retained/x": t.connect().subscribe(f"{t.name}/retained/+")}
    for topic, client in clients.items():
        message = client.receive()
        assert message.payload == b"aged" and 300 < message.get("message_expiry") <= 598, message
        t.assert_drained(client, topic=topic)


@case(v5="4.3.3-7 4.3.3-13")
def expiry_does_not_interrupt_qos_2(t):
    client = t.session().subscribe(t.topic, 2)
    publisher = t.connect()
    for seconds in (2, 8, 32):
        published = time.monotonic()
        publisher.publish(t.topic, b"expiring", 2, message_expiry=seconds)
        publisher.publish(t.topic, b"lasting", 2)
        if (message := client.next()).payload == b"expiring":
            break
        client.settle(message)
    publisher.expect(Kind.PUBREC, publisher.send(f"{t.name}/other", qos=2, id=99, message_expiry=1))
    client.ack(Kind.PUBREC, message.id)
    client.expect(Kind.PUBREL, message.id)
    client.close()
    time.sleep(max(0, published + seconds + 1.5 - time.monotonic()))
    t.session(present=True).expect(Kind.PUBREL, message.id)
    publisher.release(99)


@case(v5="3.1.2-26 3.1.2-27 3.3.2-11 3.3.2-12")
def topic_aliases_are_resolved_and_can_be_reassigned(t):
    subscribers = [t.connect(topic_alias_maximum=maximum).subscribe(f"{t.name}/+") for maximum in (0, 1)]
    publisher = t.connect()
    (a, b) = (f"{t.name}/a", f"{t.name}/b")
    highest = publisher.connack.get("topic_alias_maximum")
    for topic, alias in ((a, 1), (b, highest), ("", 1), ("", highest), (b, 1), ("", 1)):
        publisher.publish(topic, topic_alias=alias)
    for subscriber in subscribers:
        same([it.topic for it in subscriber.take(6)], [a, b, a, b, b, b])


@case(v5="3.2.2-17 3.3.2-7 3.3.2-8 3.3.2-9")
def invalid_topic_aliases_close_the_connection(t):
    client = t.session()
    client.publish(t.topic, topic_alias=1)
    for topic, alias in (("", 1), (t.topic, 0), (t.topic, client.connack.get("topic_alias_maximum") + 1)):
        assert_closes(t.session(), packets.publish(t.version, topic, topic_alias=alias), 0x94, 0x82, 0x81)
