"""The stream protocol's rows, from the table of permissions in docs/applications/stream-protocol.md."""

import functools

from tests.authorization.protocols import kafka_requests
from tests.authorization.protocols.product import declared
from tests.authorization.protocols.row import ACCESS, OK, Row, configure, once, read, require, write
from tests.authorization.protocols.tenant import PASSWORD, PAYLOAD, USER
from tests.stream import wire
from tests.support.cluster import eventually

u8 = wire.u8
u16 = wire.u16
u64 = wire.u64

FROM_SERVER = {"PublishConfirm", "PublishError", "Deliver", "MetadataUpdate"}
NO_STREAM = 2
NO_SUBSCRIPTION = 4
UNAVAILABLE = 6
VHOST_REFUSED = 12
REFUSED = 16
NO_PUBLISHER = 18
NO_OFFSET = 19

row = functools.partial(Row, refused=REFUSED)


def operations(_) -> set[str]:
    return set(declared("proto/stream/src/code.rs", r"(\w+) = \d+,", "\nkeys! {")) - FROM_SERVER


def check(code: int) -> None:
    require(code == wire.OK, code)


@once
def client(t):
    connection = t.keep(wire.Client(t.ports["stream"], log_in=False))
    connection.greet()
    check(connection.authenticate(USER, PASSWORD))
    connection.tune()
    check(connection.code("open", t.vhost))
    return connection


def request(name: str, *fields):
    return lambda t: check(client(t).code(name, *fields))


def first_of(t, *names: str) -> tuple:
    """Waits for one of these frames. If several have arrived, the first name wins."""
    name = eventually(" or ".join(names), lambda: next((name for name in names if client(t).has(name)), None))
    return name, client(t).receive(name)


def heartbeat(t) -> None:
    client(t).send("heartbeat")
    client(t).metadata([])


def publish(t) -> None:
    client(t).send("publish", u8(0), [u64(1) + wire.entry(wire.data(PAYLOAD))])
    name, frame = first_of(t, "confirm", "publish_error")
    require(name == "confirm", int.from_bytes(frame.rest[-2:]))


def subscribe(start: bytes = wire.FIRST, credit: int = 1, **properties):
    return lambda t: check(client(t).subscribe(0, "s", start, credit, **properties))


def receive(t) -> None:
    """Expects a message that is published only now. Without the permission, the subscription must end instead."""
    t.publish("s")
    name, frame = first_of(t, "deliver", "metadata_update")
    require(name == "deliver", int.from_bytes(frame.rest[:2]))


def consume(t) -> None:
    subscribe()(t)
    require(PAYLOAD in client(t).chunk()[0][2])


waiting_for_credit = once(subscribe(wire.NEXT, 0))


def grant_credit(t) -> None:
    waiting_for_credit(t)
    client(t).send("credit", u8(0), u16(1))
    receive(t)


@once
def activated(t) -> None:
    subscribe(wire.NEXT, single_active_consumer="true", name="reader")(t)
    client(t).consumer_update(answer=False)


def answer_update(t) -> None:
    activated(t)
    client(t).answer_update(wire.FIRST)
    receive(t)


def store_offset(name: str):
    """The command has no response, so the result is that of a query that follows it."""

    def act(t) -> None:
        client(t).send("store_offset", name, "s", u64(0))
        check(eventually("stored", lambda: (code := client(t).code("query_offset", name, "s")) != NO_OFFSET and code))

    return act


def store_group_offset(t) -> None:
    client(t).send("store_offset", "g", "s", u64(41))
    code, offset = client(t).number("query_offset", "g", "s")
    require((code, offset) == (wire.OK, 41), "ignored" if code in (REFUSED, wire.OK) else code)


declare_publisher = request("declare_publisher", u8(0), "writer", "s")

ROWS = [
    row("PeerProperties, SaslHandshake, SaslAuthenticate, Tune, Open", ACCESS, client, OK, refused=VHOST_REFUSED),
    row("SaslAuthenticate (secret update)", [], lambda t: check(client(t).authenticate(USER, PASSWORD)), OK),
    row("ExchangeCommandVersions", [], request("exchange_versions", []), OK),
    row("Heartbeat", [], heartbeat, OK),
    row("Close", [], request("close", u16(wire.OK), "done"), OK),

    row("Create", configure("new"), request("create", "new", {}), OK, changes="queues"),
    row("Delete", configure("s"), request("delete", "s"), NO_STREAM, changes="queues"),
    row("CreateSuperStream", configure("new", "new-0", "new-1") + read("new") + write("new-0", "new-1"),
        request("create_super_stream", "new", ["new-0", "new-1"], ["0", "1"], {}), OK,
        changes="queues exchanges bindings"),
    row("DeleteSuperStream", configure("ss", "ss-0", "ss-1"), request("delete_super_stream", "ss"), NO_STREAM,
        changes="queues exchanges"),
    row("Metadata", [], lambda t: check(client(t).metadata(["s"])["s"][0]), NO_STREAM),
    row("Route", [], request("route", "0", "ss"), NO_STREAM),
    row("Partitions", [], request("partitions", "ss"), NO_STREAM),
    row("StreamStats", read("s"), request("stream_stats", "s"), NO_STREAM),

    row("DeclarePublisher", write("s"), declare_publisher, NO_STREAM),
    row("Publish", write("s"), publish, NO_PUBLISHER, given=(declare_publisher,), changes="messages"),
    row("QueryPublisherSequence", read("s"), request("query_sequence", "writer", "s"), NO_STREAM),
    row("DeletePublisher", [], request("delete_publisher", u8(0)), NO_PUBLISHER, given=(declare_publisher,)),

    row("Subscribe", read("s"), consume, NO_STREAM),
    row("Subscribe (single active consumer)", read("s"), activated, NO_STREAM),
    row("Credit", read("s"), grant_credit, NO_STREAM, refused=UNAVAILABLE, given=(waiting_for_credit,),
        disturbs="messages consumers"),
    row("ConsumerUpdate", read("s"), answer_update, NO_STREAM, refused=UNAVAILABLE, given=(activated,),
        disturbs="messages consumers"),
    row("Unsubscribe", [], request("unsubscribe", u8(0)), NO_SUBSCRIPTION, given=(waiting_for_credit,)),
    row("ResolveOffsetSpec", read("s"), request("resolve_offset", "s", wire.FIRST, {}), NO_STREAM),
    row("StoreOffset", read("s"), store_offset("reader"), NO_STREAM, changes="offsets"),
    row("StoreOffset (while subscribed)", read("s"), store_offset("reader"), NO_STREAM, given=(waiting_for_credit,),
        changes="offsets", disturbs="consumers"),
    row("StoreOffset (of a Kafka group)", read("s", "g"), store_group_offset, NO_STREAM, refused="ignored",
        given=(kafka_requests.commit("s"),), changes="offsets"),
    row("QueryOffset", read("s"), request("query_offset", "reader", "s"), NO_STREAM, given=(store_offset("reader"),)),
]
