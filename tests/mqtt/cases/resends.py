"""A resend equals the first delivery, although the subscriptions or the retained message have changed since."""

from tests.mqtt import packets
from tests.mqtt.brokers import LOGIN, same
from tests.mqtt.client import RETAIN_AS_PUBLISHED, RETAINED_NEVER
from tests.mqtt.packets import Kind

from . import case


def assert_resent(client, original):
    resent = client.receive()
    found, expected = ((it.id, it.payload, it.qos, it.retain, it.properties) for it in (resent, original))
    same((found, resent.dup), (expected, True))


def leave_in_flight(t, client, **options):
    """Returns a message that was published with QoS 2, and that the client has not acknowledged."""
    t.connect().publish(t.topic, b"begun", 2, **options)
    return client.next()


@case(v3="4.4.0-1", v5="4.4.0-1")
def a_resend_keeps_its_qos_when_the_subscription_is_replaced(t):
    for before, after in (1, 0), (2, 0), (2, 1), (1, 2):
        client = t.session().subscribe(t.topic, before)
        message = leave_in_flight(t, client)
        client.subscribe(t.topic, after).disconnect()
        client = t.session(present=True)
        assert_resent(client, message)
        same(client.settle(leave_in_flight(t, client)).qos, after)
        client.disconnect()


@case(v3="4.4.0-1", v5="4.4.0-1")
def each_resend_has_the_qos_of_its_own_time(t):
    client = t.session()
    messages = []
    for qos in 1, 2, 1:
        messages.append(leave_in_flight(t, client.subscribe(t.topic, qos)))
    client.subscribe(t.topic, 0)
    # A takeover.
    client = t.session(present=True)
    same([(it.id, it.qos) for it in (client.next() for _ in messages)], [(it.id, it.qos) for it in messages])


@case(v3="4.4.0-1", v5="4.4.0-1")
def a_resend_keeps_its_qos_when_the_subscription_ends(t):
    client = t.session().subscribe(t.topic, 1)
    message = leave_in_flight(t, client)
    client.unsubscribe(t.topic)
    client.disconnect()
    assert_resent(t.session(present=True), message)


@case(v3="4.4.0-1", v5="4.4.0-1")
def a_resend_ignores_a_new_overlapping_subscription(t):
    client = t.session().subscribe(t.topic, 1)
    message = leave_in_flight(t, client)
    client.subscribe(f"{t.name}/+", 2, subscription_id=7).disconnect()
    assert_resent(t.session(present=True), message)


@case(v5="4.4.0-1")
def a_resend_keeps_its_retain_flag_and_subscription_identifier(t):
    client = t.session().subscribe(t.topic, 1 | RETAIN_AS_PUBLISHED, subscription_id=1)
    message = leave_in_flight(t, client, retain=True)
    client.subscribe(t.topic, 1 | RETAINED_NEVER, subscription_id=2).disconnect()
    assert_resent(t.session(present=True), message)


@case(v3="4.4.0-1", v5="4.4.0-1")
def a_subscription_that_overtakes_a_resend_does_not_change_it(t):
    client = t.session().subscribe(t.topic, 1)
    message = leave_in_flight(t, client)
    client.disconnect()
    client = t.open()
    connect = packets.connect(t.version, f"{t.name}-session", login=LOGIN, clean=False, session_expiry=600)
    client.write(connect, packets.subscribe(t.version, {t.topic: 0}))
    client.expect(Kind.CONNACK)
    client.expect(Kind.SUBACK, 1)
    assert_resent(client, message)


@case(v3="4.4.0-1", v5="4.4.0-1")
def a_retained_message_is_resent_after_it_was_replaced_or_deleted(t):
    for qos, replacement in (1, b"new"), (2, b"new"), (1, b""), (2, b""):
        publisher = t.connect()
        publisher.publish(t.topic, b"old", qos, retain=True)
        client = t.session().subscribe(t.topic, qos)
        message = client.next()
        client.unsubscribe(t.topic)
        publisher.publish(t.topic, replacement, retain=True)
        # The second connection must pass the value on to the third.
        t.session(present=True).next()
        client = t.session(present=True)
        assert_resent(client, message)
        client.disconnect()
