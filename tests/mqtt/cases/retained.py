"""Retained messages. `subscriptions.filters_match_level_by_level` covers their matching."""

from tests.mqtt.brokers import same
from tests.mqtt.client import RETAIN_AS_PUBLISHED, RETAINED_IF_NEW, RETAINED_NEVER

from . import case


@case(v3="3.1.2-7 3.3.1-5 3.3.1-6 3.3.1-7 3.3.1-8 3.3.1-9", v5="3.3.1-5 3.3.1-9 3.3.1-12")
def the_last_retained_message_goes_to_new_subscriptions(t):
    established = t.subscriber(2)
    for qos in (1, 2, 0):
        publisher = t.connect()
        payload = b"%d" % qos
        publisher.publish(t.topic, payload, qos, retain=True)
        publisher.disconnect()
        message = established.receive()
        same((message.payload, message.retain), (payload, False))
        for granted in (0, 2):
            client = t.subscriber(granted)
            message = client.receive()
            same((message.topic, message.payload, message.qos, message.retain), (t.topic, payload, min(qos, granted), True))
    t.assert_drained(client)


@case(v3="3.3.1-12", v5="3.3.1-8")
def other_messages_leave_the_retained_one(t):
    publisher = t.connect()
    for payload, retain in ((b"retained", True), (b"passing", False), (b"", False)):
        publisher.publish(t.topic, payload, retain=retain)
    client = t.subscriber()
    same(client.payloads(1), [b"retained"])
    t.assert_drained(client)


@case(v3="3.3.1-10 3.3.1-11", v5="3.3.1-6 3.3.1-7")
def an_empty_payload_deletes_the_retained_message(t):
    established = t.subscriber()
    publisher = t.connect()
    for payload in (b"retained", b""):
        publisher.publish(t.topic, payload, retain=True)
    same(established.payloads(2), [b"retained", b""])
    t.assert_drained(t.subscriber())


@case(v3="3.8.4-3", v5="3.3.1-9 3.8.4-4")
def subscribing_again_resends_the_retained_message(t):
    client = t.connect()
    client.publish(t.topic, b"retained", retain=True)
    for _ in range(2):
        same(client.subscribe(t.topic).payloads(1), [b"retained"])
    t.assert_drained(client)


@case(v3="4.4.0-1", v5="4.4.0-1")
def an_unacknowledged_retained_message_is_resent(t):
    t.connect().publish(t.topic, b"retained", retain=True)
    client = t.session().subscribe(t.topic)
    message = client.next()
    client.disconnect()
    client = t.session(present=True)
    resent = client.receive()
    same((resent.id, resent.payload, resent.retain), (message.id, b"retained", True))
    client.disconnect()
    t.assert_drained(t.session())


@case(v5="3.3.1-10 3.3.1-11")
def retain_handling_selects_when_to_send(t):
    t.connect().publish(t.topic, b"retained", retain=True)
    if_new = t.session().subscribe(t.topic, 1 | RETAINED_IF_NEW)
    never = t.subscriber(1 | RETAINED_NEVER)
    same(if_new.payloads(1), [b"retained"])
    if_new.disconnect()
    t.assert_drained(t.session().subscribe(t.topic, 1 | RETAINED_IF_NEW), never)


@case(v5="3.3.1-13")
def retain_as_published_keeps_the_flag(t):
    subscribers = [t.subscriber(qos | RETAIN_AS_PUBLISHED) for qos in (0, 1)]
    publisher = t.connect()
    for retain in (True, False):
        publisher.publish(t.topic, b"x", retain=retain)
    for subscriber in subscribers:
        same([it.retain for it in subscriber.take(2)], [True, False])


@case(v5="3.3.4-3 3.3.4-9")
def retained_messages_have_identifiers_and_respect_the_receive_maximum(t):
    publisher = t.connect()
    for number in range(6):
        publisher.publish(f"{t.topic}/{number}", b"x", retain=True)
    client = t.connect(receive_maximum=2).subscribe(f"{t.topic}/+", subscription_id=9)
    client.ping()
    same(sorted((it.topic, it.get("subscription_id")) for it in client.take(6)), [(f"{t.topic}/{n}", 9) for n in range(6)])
