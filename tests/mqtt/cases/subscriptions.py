"""Topic matching, SUBSCRIBE, UNSUBSCRIBE, subscription options and shared subscriptions."""

import contextlib

from tests.mqtt import packets
from tests.mqtt.brokers import same
from tests.mqtt.client import NO_LOCAL
from tests.mqtt.packets import Kind
from tests.stomp.wire import Closed

from . import assert_closes, case

TOPICS = ("", "/", "//", "/a", "/A", "/a/", "/a/b", "/a//b", "/a/b/c", "/a.b", "/*", "/a b", "/\ufeffa", "/\u00e9", "/e\u0301", "/$a")
# Filters and the topics that they match. Both follow a common first level.
MATCHES = {
    "/#": TOPICS,
    "/+": ("/", "/a", "/A", "/a.b", "/*", "/a b", "/\ufeffa", "/\u00e9", "/e\u0301", "/$a"),
    "/+/+": ("//", "/a/", "/a/b"),
    "/a/#": ("/a", "/a/", "/a/b", "/a//b", "/a/b/c"),
    "/a/+/b": ("/a//b",),
    "/+/b/#": ("/a/b", "/a/b/c"),
} | {topic: (topic,) for topic in ("", "/", "/a", "/a/b", "/a.b", "/*", "/\ufeffa", "/\u00e9")}


def assert_rejects(client, data, *reasons):
    """An invalid filter or topic must cause an error code or close the connection."""
    client.write(data)
    with contextlib.suppress(Closed):
        reply = client.read()
        assert set(reply.reasons or [reply.reason]) <= {0x80, 0x81, 0x82, *reasons}, f"{data[:60]} was answered with {reply}"


@case(v3="1.5.3-3 3.3.2-3 4.7.1-2 4.7.1-3 4.7.3-4", v5="1.5.4-3 3.3.2-3 4.7.1-1 4.7.1-2 4.7.3-4")
def filters_match_level_by_level(t):
    """Live messages at QoS 0 and 1 and retained messages, since a broker may match each in its own way."""
    end = f"{t.name}-end"
    publisher = t.connect()

    def subscriber(text, qos):
        client = t.connect()
        same(client.try_subscribe({t.name + text: qos, end: qos}), [qos, qos])
        return text, client

    live = [subscriber(text, (index + t.version) % 2) for index, text in enumerate(MATCHES)]
    for topic in TOPICS:
        publisher.publish(t.name + topic, b"x", retain=True)
    late = [subscriber(text, 0) for text in MATCHES]
    for text, client in live + late:
        found = [it.topic.removeprefix(t.name) for it in client.take(len(MATCHES[text]))]
        same((text, sorted(found)), (text, sorted(MATCHES[text])))
    t.assert_drained(*(client for _, client in live + late), topic=end)


@case(v3="4.7.2-1", v5="4.7.2-1")
def a_leading_wildcard_skips_topics_with_a_dollar(t):
    hidden = f"$app/{t.name}"
    visible = f"app/{t.name}"
    filters = (("#", 0), (f"+/{t.name}", 0), (f"+/{t.name}", 1))
    live = [t.connect().subscribe(*it) for it in filters[1:]]
    explicit = t.connect().subscribe(f"{hidden}/#")
    publisher = t.connect()
    publisher.publish(hidden, b"hidden", retain=True)
    same(explicit.payloads(1), [b"hidden"])
    late = [t.connect().subscribe(*it) for it in filters]
    for topic in (hidden, visible):
        publisher.publish(topic)
    for client in live + late:
        while (topic := client.receive().topic) != visible:
            assert topic != hidden
        client.close()


@case(v3="4.7.3-3", v5="4.7.3-3")
def topics_may_have_65535_bytes(t):
    topic = f"{t.name}/".ljust(65535, "x")
    subscribers = [t.connect().subscribe(topic, 0), t.session().subscribe(topic)]
    publisher = t.connect()
    for each in (topic[:-1] + "y", topic):
        publisher.publish(each, each[-1].encode(), retain=each == topic)
    for subscriber in (*subscribers, t.connect().subscribe(topic)):
        message = subscriber.receive()
        same((message.topic == topic, message.payload), (True, b"x"))
    publisher.publish(topic, retain=True)


@case(v3="3.3.2-2 4.7.1-1 4.7.3-1", v5="3.3.2-2 4.7.0-1 4.7.3-1")
def a_topic_name_is_not_empty_and_has_no_wildcards(t):
    for topic in ("", f"{t.name}/+", f"{t.name}/#", f"{t.name}/a+"):
        assert_rejects(t.connect(), packets.publish(t.version, topic, qos=1), 0x90)
        client = t.open()
        with contextlib.suppress(Closed):
            assert t.login(client, will={"topic": topic, "payload": b""}).reason, f"the will topic {topic!r} was accepted"


@case(v3="4.7.1-2 4.7.1-3 4.7.3-1", v5="4.7.1-1 4.7.1-2 4.7.3-1")
def a_wildcard_fills_its_level(t):
    for text in ("", "a#", "#/a", "a/#/", "a+", "+a/b"):
        assert_rejects(t.connect(), packets.subscribe(t.version, {text: 0}), 0x8F)


@case(v3="3.8.3-3 3.10.3-2", v5="3.8.3-2 3.10.3-2")
def a_request_needs_a_filter(t):
    assert_closes(t.connect(), packets.subscribe(t.version, {}))
    assert_closes(t.connect(), packets.unsubscribe(t.version, []))


@case(v3="3.8.3-4", v5="3.8.3-5")
def reserved_subscription_options_are_rejected(t):
    for options in (3, 0x40, 0x80, 0x30 if t.is_v5 else 4):
        assert_closes(t.connect(), packets.subscribe(t.version, {t.topic: options}))


@case(v3="2.3.1-7 3.8.4-1 3.8.4-2 3.8.4-4 3.8.4-5 3.9.3-1 3.9.3-2 3.10.4-1 3.10.4-2 3.10.4-4 3.10.4-5 3.10.4-6",
      v5="2.2.1-6 3.8.4-1 3.8.4-2 3.8.4-5 3.8.4-6 3.8.4-7 3.9.3-1 3.9.3-2 3.10.4-1 3.10.4-2 3.10.4-4 3.10.4-5 3.10.4-6 "
         "3.11.3-1 3.11.3-2")
def a_request_handles_each_of_its_filters(t):
    a, b, c = (f"{t.name}/{level}" for level in "abc")
    for granted in ([2, 0, 1], [0, 0, 0]):
        client = t.connect()
        publisher = t.connect()
        same(client.try_subscribe(dict(zip((a, b, c), granted))), granted)
        for topic, qos in zip((a, b, c), granted):
            publisher.publish(topic, qos=2)
            message = client.receive()
            same((message.topic, message.qos), (topic, qos))
        same(client.unsubscribe(a, f"{t.name}/+", b), [0, 0x11, 0] if t.is_v5 else [])
        same(client.unsubscribe(a), [0x11] if t.is_v5 else [])
        for topic in (a, b):
            publisher.publish(topic)
        t.assert_drained(client, topic=c)


@case(v3="3.10.4-2 3.10.4-3", v5="3.10.4-2 3.10.4-3")
def a_delivery_in_flight_outlives_its_subscription(t):
    client = t.session().subscribe(t.topic, 2)
    publisher = t.connect()
    publisher.publish(t.topic, b"in flight", 2)
    message = client.next()
    client.unsubscribe(t.topic)
    client.disconnect()
    publisher.publish(t.topic, b"unsubscribed", 2)
    client = t.session(present=True)
    resent = client.receive()
    same((resent.id, resent.payload, resent.qos), (message.id, b"in flight", 2))
    t.assert_drained(client.subscribe(t.topic, 2), qos=2)


@case(v3="3.8.4-3", v5="3.8.4-3 3.8.4-4")
def a_subscription_is_replaced_without_a_gap(t):
    client = t.connect()
    publisher = t.connect()
    missing = set()
    for turn, qos in enumerate((0, 1, 0, 1)):
        client.subscribe(t.topic, qos)
        publisher.publish(t.topic, b"between")
        while (message := client.receive()).payload != b"between":
            missing.discard(message.payload)
        same(message.qos, qos)
        # These race with the next SUBSCRIBE, so each may match the old subscription, the new one, or both.
        payloads = [b"%d.%d" % (turn, number) for number in range(5)]
        missing.update(payloads)
        ids = [publisher.send(t.topic, payload, 1) for payload in payloads]
        client.subscribe(t.topic, 1 - qos)
        for id in ids:
            publisher.expect(Kind.PUBACK, id)
    while missing:
        missing.discard(client.receive().payload)


@case(v3="3.3.5-1", v5="3.3.4-2")
def overlapping_subscriptions_deliver_at_the_highest_qos(t):
    client = t.connect()
    publisher = t.connect()
    client.try_subscribe({t.topic: 0, f"{t.name}/+": 2, f"{t.name}/#": 1})
    for payload in (b"overlap", b"last"):
        publisher.publish(t.topic, payload, 2)
    copies = []
    # Messages keep their order only within a QoS, so the QoS 0 copy of the last one may overtake the first.
    while (message := client.receive()).payload != b"last" or message.qos < 2:
        if message.payload == b"overlap":
            copies.append(message.qos)
    assert max(copies) == 2 and len(copies) <= 3, copies


@case(v5="3.3.4-3 3.3.4-4 3.3.4-5")
def deliveries_carry_the_identifiers_of_their_subscriptions(t):
    for qos, client in ((0, t.connect()), (1, t.session())):
        for text, id in ((t.topic, 1), (t.topic, 2), (f"{t.name}/+", 268_435_455), (f"{t.name}/other", 3)):
            client.subscribe(text, qos, subscription_id=id)
        client = t.session(present=True) if qos else client
        t.connect().publish(t.topic)
        ids = []
        while len(ids) < 2:
            ids += client.receive().properties["subscription_id"]
        same(sorted(ids), [2, 268_435_455])


@case(v5="3.3.4-6")
def misplaced_subscription_identifiers_close_the_connection(t):
    assert_closes(t.connect(), packets.subscribe(t.version, {t.topic: 0}, subscription_id=0))
    assert_closes(t.connect(), packets.publish(t.version, t.topic, qos=1, subscription_id=1))


@case(v5="3.8.3-3")
def no_local_excludes_the_own_messages(t):
    for qos, client in ((0, t.connect()), (1, t.session())):
        client.subscribe(t.topic, qos | NO_LOCAL)
        client = t.session(present=True) if qos else client
        other = t.subscriber(qos)
        client.publish(t.topic, b"own")
        same(other.payloads(1), [b"own"])
        t.assert_drained(client)


@case(v5="3.8.3-4")
def no_local_is_invalid_for_a_shared_subscription(t):
    assert_rejects(t.connect(), packets.subscribe(t.version, {f"$share/g/{t.topic}": NO_LOCAL}))


@case(v5="4.8.2-1 4.8.2-2")
def a_shared_subscription_needs_a_plain_name_and_a_filter(t):
    for text in ("$share//a", "$share/+/a", "$share/g#/a", "$share/g", "$share/g/"):
        assert_rejects(t.connect(), packets.subscribe(t.version, {text: 0}), 0x8F)


@case(v5="4.8.2-3")
def each_group_receives_each_message_once(t):
    publisher = t.connect()
    payloads = [b"%d" % number for number in range(10)]
    publisher.publish(t.topic, b"retained", retain=True)
    members = [t.connect(receive_maximum=5).subscribe(f"$share/pair/{t.topic}") for _ in range(2)]
    alone = t.connect().subscribe(f"$share/alone/{t.name}/+", 0, subscription_id=7)
    for payload in payloads:
        publisher.publish(t.topic, payload, 2)
    same([(it.topic, it.payload, it.qos, it.get("subscription_id")) for it in alone.take(10)], [(t.topic, it, 0, 7) for it in payloads])
    held = [(member, member.next()) for member in members for _ in range(5)]
    same(sorted((it.payload, it.qos) for _, it in held), [(payload, 1) for payload in payloads])
    for member, message in held:
        member.settle(message)
    same(members[0].unsubscribe(f"$share/pair/{t.topic}"), [0])
    for _ in range(2):
        t.assert_drained(members[1])


@case(v5="4.8.2-6")
def a_message_that_a_member_rejects_is_discarded(t):
    shared = f"$share/g/{t.topic}"
    first = t.connect().subscribe(shared)
    t.connect().publish(t.topic, b"rejected")
    message = first.next()
    second = t.connect().subscribe(shared)
    first.ack(Kind.PUBACK, message.id, 0x80)
    first.unsubscribe(shared)
    first.disconnect()
    t.assert_drained(second)


@case(v5="")
def a_shared_subscription_lasts_as_long_as_its_sessions(t):
    shared = f"$share/g/{t.topic}"
    publisher = t.connect()
    t.session().subscribe(shared).disconnect()
    publisher.publish(t.topic, b"kept")
    client = t.session(present=True)
    same(client.payloads(1), [b"kept"])
    client.unsubscribe(shared)
    publisher.publish(t.topic, b"without members")
    t.assert_drained(t.connect().subscribe(shared))
