"""Session state, takeover, expiry and wills."""

import time

from tests.mqtt.brokers import same
from tests.mqtt.packets import Kind

from . import case

# A case that needs a step to finish within an interval, or an interval to end, repeats with the next of these seconds.
INTERVALS = (2, 8, 32)


@case(v3="3.1.2-4 3.1.2-5 3.1.3-2 3.1.4-3 3.2.2-2 3.2.2-3 4.1.0-1 4.5.0-1",
      v5="3.1.2-5 3.1.2-6 3.1.2-23 3.1.3-2 3.1.4-4 3.2.2-1 3.2.2-3 4.5.0-1")
def a_session_keeps_its_subscriptions_and_collects_messages(t):
    t.session(present=False).subscribe(t.topic, 2).disconnect()
    for qos in (1, 2):
        t.connect().publish(t.topic, b"%d" % qos, qos)
    client = t.session(present=True)
    same(sorted((it.payload, it.qos) for it in client.take(2)), [(b"1", 1), (b"2", 2)])
    client.disconnect()
    t.assert_drained(t.session(present=True))


@case(v3="3.2.2-2", v5="3.2.2-3")
def a_session_without_subscriptions_is_present(t):
    t.session(present=False).disconnect()
    t.session(present=True)


@case(v3="3.1.2-6 3.2.2-1", v5="3.1.2-4 3.2.2-2")
def a_clean_start_discards_the_session(t):
    t.session().subscribe(f"{t.name}/old").disconnect()
    publisher = t.connect()
    publisher.publish(f"{t.name}/old", b"queued")
    client = t.session(present=False, clean=True, session_expiry=0).subscribe(t.topic)
    publisher.publish(f"{t.name}/old", b"unsubscribed")
    t.assert_drained(client)
    client.disconnect()
    client = t.session(present=False).subscribe(f"{t.name}/new")
    publisher.publish(t.topic, b"unsubscribed")
    t.assert_drained(client, topic=f"{t.name}/new")


@case(v3="3.1.4-2", v5="3.1.4-3")
def a_second_connection_takes_the_session_over(t):
    old = t.session().subscribe(t.topic)
    for _ in range(3):
        new = t.session(present=True)
        assert {packet.reason for packet in old.until_closed()} <= {0x8E}
        t.assert_drained(old := new)
        new.ping()


@case(v5="3.1.4-3")
def the_old_connection_learns_of_the_takeover(t):
    old = t.connect("twice")
    t.connect("twice")
    same([(packet.kind, packet.reason) for packet in old.until_closed()], [(Kind.DISCONNECT, 0x8E)])


@case(v3="4.1.0-2", v5="4.1.0-1")
def a_session_does_not_expire_while_it_is_connected(t):
    client = t.session(session_expiry=1).subscribe(t.topic)
    time.sleep(2.5)
    t.assert_drained(client)


@case(v5="4.1.0-2")
def a_session_expires(t):
    for seconds in INTERVALS:
        t.session(session_expiry=1).subscribe(f"{t.name}/old").disconnect()
        time.sleep(seconds)
        if not (client := t.session()).connack.session_present:
            t.connect().publish(f"{t.name}/old", b"unsubscribed")
            return t.assert_drained(client.subscribe(t.topic))
    raise AssertionError("the session has not expired")


@case(v5="3.1.2-23")
def disconnect_changes_the_session_expiry(t):
    t.session(session_expiry=1).disconnect(session_expiry=600)
    time.sleep(2.5)
    t.session(present=True).disconnect(session_expiry=0)
    client = t.session(present=False, session_expiry=0)
    assert {packet.reason for packet in client.disconnect(session_expiry=600)} <= {0x82}
    t.session(present=False)


@case(v3="3.1.2-8 3.1.2-10 3.1.2-16", v5="3.1.2-7 3.1.2-8 3.1.2-10 3.1.2-14")
def the_will_is_published_once_when_the_connection_is_lost(t):
    watcher = t.subscriber(2)
    for qos in (0, 1, 2):
        t.session(will={"topic": t.topic, "payload": b"will", "qos": qos}).close()
        message = watcher.receive()
        same((message.payload, message.qos, message.retain), (b"will", qos, False))
    t.session().close()
    t.assert_drained(watcher, t.subscriber())


@case(v3="3.1.2-17", v5="3.1.2-15")
def a_will_can_be_retained(t):
    watcher = t.subscriber()
    t.connect(will={"topic": t.topic, "payload": b"will", "qos": 1, "retain": True}).close()
    same(watcher.payloads(1), [b"will"])
    message = t.subscriber().receive()
    same((message.payload, message.retain), (b"will", True))


@case(v3="3.1.2-10 3.1.2-12 3.14.4-3", v5="3.1.2-10 3.14.4-3")
def disconnect_discards_the_will(t):
    watcher = t.subscriber()
    t.session(will={"topic": t.topic, "payload": b"discarded", "qos": 1}).disconnect()
    t.session().close()
    t.session(will={"topic": t.topic, "payload": b"will", "qos": 1}).close()
    same(watcher.payloads(1), [b"will"])
    t.assert_drained(watcher)


@case(v3="3.1.2-8", v5="3.1.2-8")
def a_protocol_error_or_a_takeover_publishes_the_will(t):
    watcher = t.subscriber()
    t.connect(will={"topic": t.topic, "payload": b"error"}).write(b"\0\0")
    same(watcher.payloads(1), [b"error"])
    t.connect("twice", will={"topic": t.topic, "payload": b"takeover"})
    t.connect("twice")
    same(watcher.payloads(1), [b"takeover"])


@case(v5="3.1.2-8 3.1.3-10")
def disconnect_can_request_the_will_with_its_properties(t):
    values = {"user": [("b", "1"), ("a", "2"), ("b", "0")], "content_type": ["text/plain"], "payload_format": [1],
              "response_topic": ["reply"], "correlation_data": [b"\0\xff"]}
    watcher = t.subscriber()
    t.connect(will={"topic": t.topic, "payload": b"will", "will_delay": 0, "message_expiry": 600} | values).disconnect(4)
    found = watcher.receive().properties
    assert 0 < found.pop("message_expiry")[0] <= 600
    same(found, values)


@case(v5="3.1.2-8")
def a_will_waits_for_its_delay(t):
    watcher = t.subscriber()
    client = t.session(will={"topic": t.topic, "payload": b"will", "will_delay": 3})
    closed = time.monotonic()
    client.close()
    same(watcher.payloads(1), [b"will"])
    # A server may count whole seconds.
    assert time.monotonic() - closed >= 2


@case(v5="3.1.2-8")
def a_delayed_will_is_published_when_the_session_ends(t):
    watcher = t.subscriber()
    for expiry in (0, 1):
        t.session(f"s{expiry}", session_expiry=expiry, will={"topic": t.topic, "payload": b"expired", "will_delay": 600}).close()
        same(watcher.payloads(1), [b"expired"])
    t.session(will={"topic": t.topic, "payload": b"discarded", "will_delay": 600}).disconnect(4)
    t.session(clean=True)
    same(watcher.payloads(1), [b"discarded"])


@case(v5="3.1.3-9")
def a_reconnect_within_the_delay_cancels_the_will(t):
    for seconds in INTERVALS:
        topic = f"{t.topic}/{seconds}"
        watcher = t.connect().subscribe(topic)
        client = t.session(will={"topic": topic, "payload": b"will", "will_delay": seconds})
        closed = time.monotonic()
        client.close()
        t.session(present=True)
        if time.monotonic() - closed < seconds - 1:
            time.sleep(seconds + 1.5)
            return t.assert_drained(watcher, topic=topic)
    raise AssertionError("every reconnect took longer than the delay")
