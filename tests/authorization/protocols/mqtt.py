"""MQTT's rows for versions 3.1.1 and 5, from docs/applications/mqtt.md and docs/operations/mqtt-sessions.md. The client ID is `c`."""

import functools

from tests.authorization.protocols.product import declared
from tests.authorization.protocols.row import (
    ACCESS,
    HIDDEN,
    OK,
    Refused,
    Row,
    configure,
    everything,
    once,
    read,
    require,
    topic,
    write,
)
from tests.authorization.protocols.tenant import PASSWORD, PAYLOAD, USER
from tests.mqtt import client as mqtt
from tests.mqtt import packets
from tests.stomp import wire

Kind = packets.Kind

FROM_SERVER = {"CONNACK", "SUBACK", "UNSUBACK", "PINGRESP"}
CLOSED = "closed"
NOT_AUTHORIZED = 0x87
PROTOCOL_ERROR = 0x82
QUEUE = "mqtt-subscription-cqos1"
SHARED = "$share/group/k"
GROUP_QUEUE = "mqtt-shared-group/k"
PUBLISH = topic(write, "amq.topic", "k")
SUBSCRIBE = topic(read, "amq.topic", "k")
WILL = {"topic": "k", "payload": PAYLOAD, "qos": 1, "retain": True}


def operations(_) -> set[str]:
    return set(declared("proto/mqtt/src/packet.rs", r'"(\w+)",', "\npackets! {")) - FROM_SERVER


def connect(t, version: int, client_id: str = "c", login: tuple = (USER, PASSWORD), **options):
    client = t.keep(mqtt.Client(wire.Stream(t.ports["mqtt"]), version))
    reason = client.login(client_id, login=(f"{t.vhost}:{login[0]}", login[1]), **options).reason
    require(reason == 0, reason)
    return client


def answer(client, kind):
    """The next packet of a kind. Messages before it go to the client's inbox."""
    try:
        while (packet := client.read()).kind not in (kind, Kind.DISCONNECT):
            client.inbox.append(packet)
    except wire.Closed:
        raise Refused(CLOSED) from None
    reason = max([packet.reason, *packet.reasons])
    if packet.kind != kind or reason >= 0x80:
        # Every refusal closes the connection.
        client.until_closed()
        raise Refused(reason)
    return packet


def exchange(client, data: bytes, kind):
    client.write(data)
    return answer(client, kind)


def ping(client) -> None:
    exchange(client, packets.packet(Kind.PINGREQ), Kind.PINGRESP)


def publish(client, qos: int, retain: bool = False) -> None:
    data = packets.publish(client.version, "k", PAYLOAD, qos, retain)
    if qos == 0:
        exchange(client, data + packets.packet(Kind.PINGREQ), Kind.PINGRESP)
    else:
        exchange(client, data, Kind.PUBACK if qos == 1 else Kind.PUBREC)
    if qos == 2:
        exchange(client, packets.ack(Kind.PUBREL, 1), Kind.PUBCOMP)


def subscribe(client, text: str, qos: int):
    exchange(client, packets.subscribe(client.version, {text: qos}), Kind.SUBACK)
    return client


def unsubscribe(client, text: str) -> None:
    exchange(client, packets.unsubscribe(client.version, [text]), Kind.UNSUBACK)


def message(client):
    return client.inbox.pop(0) if client.inbox else answer(client, Kind.PUBLISH)


def guest(t, client_id: str = "other", **options):
    return connect(t, packets.V5, client_id, ("guest", "guest"), **options)


def retain(t) -> None:
    publish(guest(t), 1, retain=True)


def rows(version: int) -> list[Row]:
    is_v5 = version == packets.V5
    rejected = NOT_AUTHORIZED if is_v5 else 5
    clean = functools.partial(connect, version=version)
    resume = functools.partial(clean, clean=False, session_expiry=600)
    session = once(resume)
    with_will = once(functools.partial(clean, will=WILL))

    def row(name: str, *arguments, refused=NOT_AUTHORIZED if is_v5 else CLOSED, **options) -> Row:
        operations, _, variant = name.removesuffix(")").partition(" (")
        return Row(f"{operations} ({'5' if is_v5 else '3.1.1'}{variant and ', '}{variant})", *arguments, refused, **options)

    def subscribed(text: str = "k", qos: int = 1):
        return once(lambda t: subscribe(session(t), text, qos))

    def left(t) -> None:
        subscribe(resume(t), "k", 1).disconnect()

    def lose_connection(t) -> None:
        """The next connection with the client ID is accepted only after the will has been handled."""
        with_will(t).close()
        clean(t)
        require(t.http("GET", "mqtt/retained/$"), "dropped")

    def receive_retained(t) -> None:
        """A retained message precedes newer ones."""
        client = direct(t)
        publish(guest(t, "newer"), 1)
        require(message(client).retain)

    def receive(qos: int):
        def act(t) -> None:
            client = listening[qos](t)
            publish(guest(t), qos)
            client.settle(message(client))

        return act

    def resume_subscription(t) -> None:
        require(resume(t).connack.session_present, "new session")
        require(t.http("GET", "mqtt/subscriptions/$"), "removed")

    direct = once(lambda t: subscribe(clean(t), "k", 0))
    listening = {qos: subscribed("k", qos) for qos in (1, 2)}
    # A connection ends when one of its subscriptions is no longer permitted.
    revoked = NOT_AUTHORIZED if is_v5 else "closed"
    subscription = functools.partial(row, refused=NOT_AUTHORIZED if is_v5 else 0x80)
    return [
        row("CONNECT", ACCESS, clean, OK, refused=rejected, changes="sessions"),
        row("CONNECT (persistent)", ACCESS, resume, OK, refused=rejected, changes="sessions"),
        row("CONNECT (with a will)", PUBLISH, with_will, OK, refused=rejected),
        row("CONNECT (publishing the will)", PUBLISH, lose_connection, OK, refused="dropped", given=(with_will,),
            changes="messages retained"),
        row("CONNECT (resuming a session)", SUBSCRIBE + read(QUEUE, error=rejected), resume_subscription, "new session",
            refused="removed", given=(left,), disturbs="subscriptions bindings consumers"),
        # Without the permission to write, the subscription is still permitted.
        row("CONNECT (resuming with a subscription that must be removed)", read(QUEUE) + write(QUEUE, error=OK), resume, OK,
            refused=rejected, given=(left,), changes="subscriptions", disturbs="consumers"),
        row("CONNECT (replacing another user's session)", configure(QUEUE), resume, OK, refused=rejected,
            given=(lambda t: subscribe(guest(t, "c", clean=False, session_expiry=600), "k", 1),), changes="sessions queues"),
        row("PINGREQ", [], lambda t: ping(clean(t)), OK),
        row("DISCONNECT", [], lambda t: clean(t).disconnect(), OK),

        *(row(name, PUBLISH, lambda t, qos=qos: publish(clean(t), qos), OK, changes="messages")
          for qos, name in enumerate(("PUBLISH (QoS 0)", "PUBLISH (QoS 1)", "PUBLISH, PUBREL (QoS 2)"))),
        row("PUBLISH (on an open connection)", PUBLISH, lambda t: publish(session(t), 1), OK,
            given=(lambda t: publish(session(t), 1),), changes="messages"),
        row("PUBLISH, PUBREL (QoS 2, persistent)", PUBLISH + configure(QUEUE) + read(QUEUE), lambda t: publish(session(t), 2),
            OK, given=(session,), changes="messages"),
        *(row(f"PUBLISH (retained, QoS {qos})", PUBLISH, lambda t, qos=qos: publish(clean(t), qos, retain=True), OK,
              changes="messages retained") for qos in (0, 1)),
        row("PUBLISH (deleting a retained message)", PUBLISH,
            lambda t: exchange(clean(t), packets.publish(version, "k", b"", 1, True), Kind.PUBACK), OK, given=(retain,),
            changes="retained"),

        subscription("SUBSCRIBE (QoS 0)", SUBSCRIBE, direct, OK, changes="subscriptions"),
        subscription("SUBSCRIBE (wildcards)", topic(read, "amq.topic", "k.#"), lambda t: subscribe(clean(t), "k/#", 0), OK,
                     changes="subscriptions"),
        subscription("SUBSCRIBE (statistics)", topic(read, "amq.topic", "$SYS.broker.uptime"),
                     lambda t: message(subscribe(clean(t), "$SYS/broker/uptime", 0)), OK, changes="subscriptions"),
        subscription("SUBSCRIBE (retained)", SUBSCRIBE, receive_retained, HIDDEN, given=(retain,)),
        subscription("SUBSCRIBE (QoS 1)", SUBSCRIBE + everything(QUEUE), lambda t: subscribe(clean(t), "k", 1), OK,
                     changes="subscriptions queues bindings"),
        subscription("SUBSCRIBE (persistent)", SUBSCRIBE + everything(QUEUE), subscribed(), OK, given=(session,),
                     changes="subscriptions queues bindings"),
        subscription("SUBSCRIBE (shared)", SUBSCRIBE + everything(QUEUE) + everything(GROUP_QUEUE), subscribed(SHARED), OK,
                     given=(session,), changes="subscriptions queues bindings"),
        subscription("SUBSCRIBE (persistent, with a queue)", read("amq.topic", error=revoked) + read("amq.topic", key="k")
                     + read("amq.topic", key="first", error=revoked) + read(QUEUE) + write(QUEUE), subscribed(), OK,
                     given=(subscribed("first"),), changes="subscriptions bindings", disturbs="consumers"),
        subscription("SUBSCRIBE (joining a group)", SUBSCRIBE + everything(QUEUE) + everything(GROUP_QUEUE),
                     lambda t: subscribe(clean(t), SHARED, 1), OK, given=(lambda t: subscribe(guest(t), SHARED, 1),),
                     changes="subscriptions consumers"),
        *(row(name, SUBSCRIBE + read(QUEUE), receive(qos), OK, given=(listening[qos],), disturbs="messages consumers sessions")
          for name, qos in (("PUBACK", 1), ("PUBREC, PUBCOMP", 2))),
        row("UNSUBSCRIBE (QoS 0)", SUBSCRIBE, lambda t: unsubscribe(direct(t), "k"), OK, given=(direct,), changes="subscriptions",
            disturbs="subscriptions sessions"),
        # A subscription with a queue is a binding of that queue.
        *(row(f"UNSUBSCRIBE ({text})", SUBSCRIBE + write(QUEUE), lambda t, text=text: unsubscribe(session(t), text), OK,
              given=(subscribed(text),), changes="subscriptions bindings", disturbs="consumers") for text in ("k", SHARED)),
    ]


ROWS = [
    *rows(packets.V3),
    *rows(packets.V5),
    # Enhanced authentication is not supported.
    Row("AUTH", [], lambda t: exchange(connect(t, packets.V5), packets.packet(Kind.AUTH), Kind.AUTH), PROTOCOL_ERROR, None,
        allowed=PROTOCOL_ERROR),
]
