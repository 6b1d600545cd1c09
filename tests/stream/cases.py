"""Scenarios whose observations are compared between Warren and RabbitMQ. Each yields (label, observation) pairs."""

import datetime
import gzip
import struct
import time

import pika
from tests.stream.wire import (
    FIRST,
    LAST,
    NEXT,
    OK,
    RESPONSE,
    amqp10_sections,
    data,
    entry,
    offset,
    sub_batch,
    timestamp,
    u8,
    u16,
    u32,
    u64,
)
from tests.support.cases import Cases

CASES = Cases()
case = CASES.register


def numbered(*numbers):
    return [(number, entry(data(b"%d" % number))) for number in numbers]


def bodies(entries):
    return [[position, message[8:].decode()] for position, _, message in entries]


def with_publisher(broker, stream, reference=""):
    client = broker.connect()
    assert client.code("create", stream, {}) == OK
    assert client.code("declare_publisher", u8(0), reference, stream) == OK
    return client


@case
def handshake(broker):
    client = broker.connect(log_in=False)
    yield "offers PLAIN", "PLAIN" in client.greet()
    yield "login", client.authenticate("guest", "guest")
    yield "tune", client.tune()
    code, reader = client.request("open", "/")
    yield "open", [code, sorted(reader.properties())]
    code, reader = client.request("exchange_versions", [])
    yield "versions", [code, reader.array(lambda: reader.unpack("HHH"))[:2]]
    yield "close", [client.code("close", u16(OK), "bye"), client.is_closed()]


@case
def failed_logins(broker):
    for label, password, mechanism in [("password", "wrong", "PLAIN"), ("mechanism", "guest", "NONE")]:
        client = broker.connect(log_in=False)
        client.greet()
        yield label, [client.authenticate("guest", password, mechanism), client.is_closed()]
    client = broker.connect(log_in=False)
    client.greet()
    client.authenticate("guest", "guest")
    client.tune()
    code, reader = client.request("open", "missing")
    yield "vhost", [code, reader.rest.hex(), client.is_closed()]
    client = broker.connect(log_in=False)
    client.send("create", u32(1), "early", {})
    yield "command before the login", client.is_closed()


@case
def secret_updates(broker):
    broker.add_user("other", ".*")
    yield "same", broker.connect().authenticate("guest", "guest")
    for label, *login in [("password", "guest", "wrong"), ("user", "other", "other"), ("mechanism", "guest", "guest", "X")]:
        yield label, broker.connect().authenticate(*login)


@case
def heartbeats(broker):
    client = broker.connect(heartbeat=1)
    yield "sent", client.receive("heartbeat").rest.hex()
    yield "a silent client is disconnected", client.is_closed()


@case
def unknown_frame(broker):
    client = broker.connect()
    client.socket.sendall(entry(u16(99) + u16(1)))
    yield "close", client.receive("close").unpack("IH")[1]


@case
def creation(broker):
    client = broker.connect()
    arguments = {"max-length-bytes": "1000000", "max-age": "1h", "stream-max-segment-size-bytes": "500000",
                 "queue-leader-locator": "least-leaders", "initial-cluster-size": "1", "unknown": "ignored"}
    yield "create", client.code("create", "created", arguments)
    yield "arguments", broker.http("GET", "/api/queues/%2F/created")["arguments"]
    yield "again", client.code("create", "created", arguments)
    yield "again with other arguments", client.code("create", "created", {"max-age": "2h"})
    for name in ("", "amq.stream"):
        yield f"name '{name}'", client.code("create", name, {})
    for name, value in [("initial-cluster-size", "0"), ("queue-leader-locator", "x")]:
        yield name, client.code("create", "invalid", {name: value})
    broker.channel().queue_declare("classic", durable=True)
    yield "name of a queue", [client.code("create", "classic", {}), client.code("delete", "classic")]
    found = client.metadata(["created", "missing", "classic"])
    yield "metadata", {name: [code, leader is not None] for name, (code, leader, _) in found.items()}
    yield "delete", [client.code("delete", "created") for _ in range(2)]


@case
def publishers(broker):
    client = with_publisher(broker, "publishers")
    yield "ID in use", client.code("declare_publisher", u8(0), "", "publishers")
    yield "missing stream", client.code("declare_publisher", u8(1), "", "missing")
    yield "long name", client.code("declare_publisher", u8(1), "n" * 257, "publishers")
    yield "name in use", [client.code("declare_publisher", u8(number), "name", "publishers") for number in (1, 2)]
    yield "repeated IDs without a name", client.publish(0, numbered(5, 5, 1))
    client.subscribe(0, "publishers")
    yield "stored", bodies(client.read_until(2))
    yield "delete", [client.code("delete_publisher", u8(0)) for _ in range(2)]
    client.send("publish", u8(0), [u64(7) + entry(b"x")])
    yield "unknown publisher", client.receive("publish_error").unpack("BIQH")


@case
def deduplication(broker):
    client = with_publisher(broker, "deduplication", "p")
    yield "no sequence", client.number("query_sequence", "p", "deduplication")
    yield "missing stream", client.number("query_sequence", "p", "missing")
    yield "confirms", [client.publish(0, numbered(*ids)) for ids in [(0, 1, 5), (0, 3), (5, 6, 9)]]
    other = broker.connect()
    other.code("declare_publisher", u8(0), "p", "deduplication")
    yield "another connection", other.publish(0, numbered(9, 10))
    yield "sequence", client.number("query_sequence", "p", "deduplication")
    client.subscribe(0, "deduplication")
    yield "stored", bodies(client.read_until(5))


@case
def sub_batches(broker):
    client = with_publisher(broker, "batches", "p")
    messages = [data(b"a"), data(b"b"), data(b"c")]
    compressed = sub_batch(messages, 1, lambda plain: gzip.compress(plain, mtime=0))
    entries = [(1, sub_batch(messages)), (2, entry(data(b"d"))), (3, compressed), (4, entry(data(b"e")))]
    yield "confirms", [client.publish(0, entries), client.publish(0, entries[2:])]
    yield "sequence", client.number("query_sequence", "p", "batches")
    client.subscribe(0, "batches")
    found = client.read_until(7)
    yield "entries", [[position, header] for position, header, _ in found]
    yield "stored as received", compressed.endswith(found[2][2])
    received = broker.consume("batches", lambda body: body == b"e")
    yield "AMQP 0-9-1", [[properties.headers["x-stream-offset"], body.decode()] for _, properties, body in received]


@case
def subscriptions(broker):
    client = with_publisher(broker, "subscriptions")
    client.publish(0, numbered(0))
    time.sleep(0.02)
    between = int(time.time() * 1000)
    time.sleep(0.02)
    client.publish(0, numbered(1))
    client.publish(0, numbered(2))
    starts = {"first": FIRST, "last": LAST, "offset": offset(1), "timestamp": timestamp(between), "next": NEXT,
              "future offset": offset(1000), "future timestamp": timestamp(between * 2)}
    readers = {label: broker.connect() for label in starts}
    for label, reader in readers.items():
        assert reader.subscribe(3, "subscriptions", starts[label]) == OK
    client.publish(0, numbered(3))
    for label, reader in readers.items():
        yield label, [reader.chunk()[0][0], reader.subscription]
    yield "time of a chunk", [readers["first"].time < between, readers["next"].time > between]
    yield "missing stream", client.subscribe(0, "missing")
    yield "ID in use", [client.subscribe(0, "subscriptions", credit=0) for _ in range(2)]
    yield "without credit", client.has("deliver")
    client.send("credit", u8(0), u16(1))
    yield "with credit for a chunk", [client.chunk()[0][0], client.has("deliver")]
    yield "unsubscribe", [client.code("unsubscribe", u8(0)) for _ in range(2)]
    client.send("credit", u8(0), u16(1))
    yield "credit for nobody", client.receive("credit", RESPONSE).unpack("HB")
    client.request("exchange_versions", [u16(8) + u16(1) + u16(2)])
    client.subscribe(0, "subscriptions", LAST)
    yield "version 2", [client.chunk()[0][0], client.committed]


@case
def statistics(broker):
    client = with_publisher(broker, "statistics")

    def stats(stream):
        code, reader = client.request("stream_stats", stream)
        return [code, dict(reader.array(lambda: (reader.string(), reader.unpack("q"))))]

    yield "missing", stats("missing")
    yield "empty", stats("statistics")
    client.publish(0, numbered(0))
    client.publish(0, numbered(1))
    yield "two chunks", stats("statistics")


@case
def stored_offsets(broker):
    client = with_publisher(broker, "offsets")
    client.publish(0, numbered(0, 1, 2))
    yield "none", client.number("query_offset", "c", "offsets")
    yield "missing stream", client.number("query_offset", "c", "missing")
    for value in (0, 2, 1, 1000):
        client.send("store_offset", "c", "offsets", u64(value))
        broker.eventually("stored", lambda value=value: client.number("query_offset", "c", "offsets") == [OK, value])
    client.send("store_offset", "c", "missing", u64(1))
    yield "from another connection", broker.connect().number("query_offset", "c", "offsets")


@case
def filters(broker):
    client = with_publisher(broker, "filters")
    for number, value in enumerate(["red", "blue", None, "red"]):
        client.publish(0, numbered(number), [value] if value else None)
    for label, more in [("red", {}), ("or none", {"match-unfiltered": "true"}), ("or blue", {"filter.1": "blue"})]:
        reader = broker.connect()
        reader.subscribe(0, "filters", **{"filter.0": "red"} | more)
        yield label, bodies(reader.read_until(3))


@case
def deleted_stream(broker):
    publisher = with_publisher(broker, "deleted")
    reader = broker.connect()
    reader.subscribe(0, "deleted", credit=0)
    broker.connect().code("delete", "deleted")
    for client in (publisher, reader):
        update = client.receive("metadata_update")
        yield "update" if client is reader else "update of the publisher", [update.unpack("H"), update.string()]
    yield "all are removed", [publisher.code("delete_publisher", u8(0)), reader.code("unsubscribe", u8(0))]


@case
def super_streams(broker):
    client = broker.connect()
    create = ("create_super_stream", "orders", ["orders-us", "orders-eu"], ["us", "eu"], {})
    yield "create", [client.code(*create), client.code(*create)]
    yield "unequal lists", client.code("create_super_stream", "bad", ["bad-1"], ["1", "2"], {})
    yield "repeated partition", client.code("create_super_stream", "bad", ["bad-1", "bad-1"], ["1", "2"], {})
    yield "existing partition", client.code("create_super_stream", "bad", ["orders-us"], ["1"], {})
    yield "partitions", [client.names("partitions", name) for name in ("orders", "missing")]
    yield "route", [client.names("route", *route) for route in [("eu", "orders"), ("x", "orders"), ("x", "missing")]]
    exchange = broker.http("GET", "/api/exchanges/%2F/orders")
    yield "exchange", [exchange[key] for key in ("type", "durable", "arguments")]
    bindings = broker.http("GET", "/api/exchanges/%2F/orders/bindings/source")
    yield "bindings", sorted([binding[key] for key in ("destination", "routing_key", "arguments")] for binding in bindings)
    yield "delete", [client.code("delete_super_stream", "orders") for _ in range(2)]
    yield "partitions are deleted", client.metadata(["orders-us"])


@case
def single_active_consumer(broker):
    client = with_publisher(broker, "single")
    for number in range(3):
        client.publish(0, numbered(number))
    first = broker.connect()
    second = broker.connect()
    yield "without a name", first.subscribe(0, "single", single_active_consumer="true")
    yield "first", [first.subscribe(1, "single", single_active_consumer="true", name="g"), first.consumer_update(offset(1))]
    yield "starts where it answers", bodies(first.read_until(2))
    yield "second", [second.subscribe(2, "single", single_active_consumer="true", name="g"), second.has("deliver")]
    yield "waits", second.has("consumer_update")
    first.close()
    yield "takes over", [second.consumer_update(offset(2)), bodies(second.chunk())]


@case
def spread_partitions(broker):
    first = broker.connect()
    second = broker.connect()
    first.code("create_super_stream", "spread", ["spread-0", "spread-1"], ["0", "1"], {})
    group = {"single_active_consumer": "true", "name": "g", "super_stream": "spread"}
    for number in (0, 1):
        first.subscribe(number, f"spread-{number}", **group)
        yield f"partition {number}", first.consumer_update()
    for number in (0, 1):
        second.subscribe(number, f"spread-{number}", **group)
    yield "steps down", first.consumer_update(answer=False)
    yield "the successor waits for that", second.has("consumer_update")
    first.answer_update(u16(0))
    yield "takes over", second.consumer_update()
    second.code("unsubscribe", u8(1))
    yield "returns", first.consumer_update()


@case
def permissions(broker):
    with_publisher(broker, "secret")
    broker.connect().code("create_super_stream", "secrets", ["secrets-0"], ["0"], {})
    broker.add_user("limited", "^own")
    client = broker.connect(user="limited", password="limited")
    yield "create", [client.code("create", name, {}) for name in ("own", "foreign")]
    yield "delete", client.code("delete", "secret")
    yield "publish", client.code("declare_publisher", u8(0), "", "secret")
    yield "subscribe", client.subscribe(0, "secret")
    yield "queries", [client.code(name, "n", "secret") for name in ("query_offset", "query_sequence")]
    yield "statistics", client.code("stream_stats", "secret")
    yield "metadata", client.metadata(["secret"])["secret"][0]
    yield "super stream", [client.code("create_super_stream", "own-s", ["foreign-0"], ["0"], {}),
                           client.code("delete_super_stream", "secrets"), client.code("partitions", "secrets")]


@case
def from_amqp_091(broker):
    client = with_publisher(broker, "from-091")
    channel = broker.channel()
    headers = {"text": "é", "long": "l" * 300, "bytes": b"\xff", "number": 5, "flag": True, "table": {"a": 1}, "none": None,
               "time": datetime.datetime(2024, 1, 1), "x-list": [1, "a"], "x-table": {"a": 1}, "BCC": ["hidden"]}
    full = pika.BasicProperties("text/plain", "gzip", headers, 2, 3, "c", "a queue", "60000",
                                "urn:uuid:0123abcd-0000-4000-8000-00000000ffff", 1_700_000_000, "order", "guest", "shop")
    channel.basic_publish("", "from-091", b"plain")
    channel.basic_publish("", "from-091", b"full", full)
    channel.basic_publish("", "from-091", b"\0\x53\x77\xa1\x02hi", pika.BasicProperties(type="amqp-1.0"))
    client.subscribe(0, "from-091")
    for label, (_, _, message) in zip(("plain", "full", "encoded"), client.read_until(2), strict=True):
        yield label, amqp10_sections(message)


def section(code, constructor, *items):
    contents = b"".join(items)
    return bytes([0, 0x53, code, constructor]) + struct.pack(">II", len(contents) + 4, len(items)) + contents


def text(value, constructor=0xA1):
    return bytes([constructor, len(value)]) + value


@case
def to_amqp_091(broker):
    client = with_publisher(broker, "to-091")
    null = b"\x40"
    header = section(0x70, 0xD0, b"\x42", b"\x50\x03", b"\x70" + u32(60000))
    annotations = section(0x72, 0xD1, text(b"x-a", 0xA3), b"\xc0\x04\x02\x54\x01\x41",
                          text(b"x-routing-key", 0xA3), text(b"key"), text(b"x-exchange", 0xA3), text(b"exchange"))
    properties = section(0x73, 0xD0, b"\x98" + bytes(range(16)), text(b"user", 0xA0), text(b"to"), text(b"subject"),
                         text(b"/queues/a%20q"), b"\x53\x07", text(b"text/plain", 0xA3), text(b"gzip", 0xA3), null,
                         b"\x83" + u64(1_700_000_000_500), text(b"group"))
    application = section(0x74, 0xD1, text(b"s"), text(b"v"), text(b"n"), b"\x55\xff", text(b"b"), text(b"\xff", 0xA0))
    messages = {"plain": data(b"a"), "full": header + annotations + properties + application + data(b"b"),
                "binary ID": section(0x73, 0xD0, text(b"\x01", 0xA0)) + data(b"c"), "value": b"\0\x53\x77\xa1\x02hi",
                "two sections": data(b"d") + data(b"e"), "last": data(b"end")}
    client.publish(0, list(enumerate(map(entry, messages.values()))))
    for label, (method, found, body) in zip(messages, broker.consume("to-091", lambda body: body == b"end"), strict=True):
        found = {name: value for name, value in vars(found).items() if value is not None}
        yield label, [method.exchange, method.routing_key, found, body]


@case
def management(broker):
    client = with_publisher(broker, "managed", "p")
    client.publish(0, numbered(0, 1))
    client.subscribe(4, "managed", credit=10, name="c")
    client.read_until(1)

    def row(path, counter):
        found = [it for it in broker.http("GET", path) if it["queue"]["name"] == "managed" and it.get(counter) == 2]
        return found and {key: value for key, value in found[0].items() if not key.endswith("_details")}

    yield "publisher", broker.eventually("listed", lambda: row("/api/stream/publishers/%2F/managed", "confirmed"))
    yield "consumer", broker.eventually("listed", lambda: row("/api/stream/consumers/%2F", "consumed"))
    details = broker.eventually("known", lambda: broker.http("GET", "/api/stream/publishers/%2F/managed")[0]["connection_details"])
    yield "connection details", sorted(details)
    path = "/api/stream/connections/%2F/" + details["name"].replace(" ", "%20").replace(">", "%3E")
    connection = broker.eventually("listed", lambda: broker.http("GET", path))
    yield "connection", [connection[key] for key in ("protocol", "user", "vhost", "client_properties", "frame_max")]
    yield "its parts", [len(broker.http("GET", f"{path}/{part}")) for part in ("publishers", "consumers")]
    client.send("store_offset", "c", "managed", u64(1))
    broker.eventually("stored", lambda: client.number("query_offset", "c", "managed") == [OK, 1])
    yield "tracking", broker.http("GET", "/api/stream/%2F/managed/tracking")
    broker.http("DELETE", path)
    yield "closed", client.is_closed()
