"""Scenarios that run against Warren and RabbitMQ. Each yields labelled observations."""

import contextlib
import datetime
import decimal
import re

import pika
from tests.stomp.wire import CLOSE, PING, TEXT, Client, Closed, Frame, encode
from tests.support.cases import Cases

CASES = Cases()
case = CASES.register


def shown(frame: Frame):
    """A frame without the parts that differ between runs."""
    headers = {name: re.sub(r"session-[\w-]+", "SESSION", value) for name, value in frame.headers.items()}
    headers.pop("receipt", None)
    if frame.command == "ERROR":
        return ["ERROR", headers["message"]]
    headers = {name: re.sub(r"amq\.gen-[\w-]+", "GENERATED", value) for name, value in headers.items()}
    return [frame.command, headers, frame.body.decode("latin-1")]


def described(headers):
    return " ".join(f"{name}:{value}" for name, value in headers.items()) or "nothing"


def bodies(frames):
    return [frame.body.decode() + ("!" if frame.headers["redelivered"] == "true" else "") for frame in frames]


def outcome(client, data, until="end"):
    """The replies to `data`, and whether the connection is still usable."""
    replies = []
    with contextlib.suppress(Closed, OSError):
        client.stream.write(data + encode("SEND", {"destination": "/topic/nobody", "receipt": "end"}))
        while (frame := client.next()).headers.get("receipt-id") != until:
            if frame.headers.get("receipt-id") != "end":
                replies.append(shown(frame))
        return [*replies, "open"]
    return [*replies, "closed"]


def failure(client, command, **headers):
    """The reply to a frame that may fail."""
    return shown(client.call(command, **headers))[:2]


def drain(broker, queue):
    """The bodies in a queue. A marker shows where they end."""
    client = broker.connect()
    client.send(f"/amq/queue/{queue}", b"end")
    client.subscribe(f"/amq/queue/{queue}")
    found = []
    while (frame := client.next()).body != b"end":
        found.append(frame)
    client.ok("DISCONNECT")
    return bodies(found)


def queue(broker, name):
    found = broker.eventually(name, lambda: broker.http("GET", f"/api/queues/%2F/{name}"))
    flags = [key for key in ("durable", "auto_delete", "exclusive") if found[key]]
    return [found["type"], *flags, {key: value for key, value in found["arguments"].items() if key != "x-queue-type"}]


def bound(broker, key):
    """The queues that are bound to amq.topic with this key."""
    return [it["destination"] for it in broker.http("GET", "/api/exchanges/%2F/amq.topic/bindings/source") if it["routing_key"] == key]


@case
def connect(broker):
    def login(command="CONNECT", **headers):
        frame = broker.open().login(command, **headers)
        frame.headers.pop("server", None)
        return shown(frame)

    for versions in (None, "1.0", "1.1", "1.0,1.1,1.2", "1.2,1.1,9.0", "9.0"):
        yield f"versions {versions}", login(accept_version=versions)
    yield "STOMP", login("STOMP")
    for heartbeat in ("0,0", "5000,7000", "10,20", "0,3000", "3000,0"):
        yield f"heartbeat {heartbeat}", login(heart_beat=heartbeat)
    yield "wrong password", login(passcode="wrong")
    yield "no login", login(login=None, passcode=None)
    yield "no passcode", login(passcode=None)
    yield "unknown host", login(host="nowhere")
    yield "host /", login(host="/")
    broker.add_user("escapes", ".*", password="a:b\\c")
    yield "escaped password", login(login="escapes", passcode="a\\cb\\\\c")
    broker.http("PUT", "/api/vhosts/other")
    broker.http("PUT", "/api/permissions/other/guest", dict.fromkeys(("configure", "write", "read"), ".*"))
    yield "other host", login(host="other")
    yield "host without permission", login(host="other", login="escapes", passcode="a\\cb\\\\c")
    yield "SEND first", shown(broker.open().call("SEND", destination="/queue/none"))
    client = broker.connect()
    yield "DISCONNECT", [shown(client.call("DISCONNECT")), client.until_closed()]


@case
def deliveries(broker):
    for version in ("1.0", "1.1", "1.2"):
        for ack in ("auto", "client"):
            client = broker.connect(accept_version=version)
            name = f"/queue/deliveries-{version}-{ack}"
            client.subscribe(name, ack=ack)
            client.send(name, b"body")
            yield f"{version} {ack}", shown(client.next())
    client = broker.connect(accept_version="1.0")
    client.subscribe("/queue/deliveries", id=None)
    client.send("/queue/deliveries")
    yield "without an ID", shown(client.next())
    yield "UNSUBSCRIBE by destination", failure(client, "UNSUBSCRIBE", destination="/queue/deliveries")
    yield "declared", queue(broker, "deliveries")


@case
def framing(broker):
    def echo(data, version="1.2"):
        client = broker.connect(accept_version=version)
        client.subscribe("/topic/framing")
        client.stream.write(data)
        frame = client.next()
        for name in ("subscription", "destination", "message-id", "redelivered"):
            frame.headers.pop(name, None)
        return shown(frame)

    head = b"SEND\ndestination:/topic/framing\n"
    yield "CRLF", echo(b"\r\n\nSEND\r\ndestination:/topic/framing\r\na:b\r\n\r\nbody\r\n\0")
    yield "NUL in the body", echo(head + b"content-length:3\n\n\0\xff\0\0")
    yield "repeated header", echo(head + b"a:1\na:2\ndestination:/topic/other\n\n\0")
    yield "spaces and empty values", echo(head + b" a : b \nempty:\n\n\0")
    yield "colon in a value", echo(head + b"url:http://host\n\n\0")
    yield "UTF-8", echo(head + "größe:日本\n\n\0".encode())
    for version in ("1.0", "1.1", "1.2"):
        yield f"escapes in {version}", echo(head + b"a\\cb:\\n\\\\\\c\\r\n\n\0", version)
    yield "unknown command", outcome(broker.connect(), b"NOPE\n\n\0")


@case
def properties(broker):
    channel = broker.channel()
    client = broker.connect()
    sent = {"content-type": "text/plain", "content-encoding": "identity", "persistent": "true", "priority": "3",
            "correlation-id": "c", "reply-to": "/queue/answers", "expiration": "600000", "amqp-message-id": "m",
            "timestamp": "1700000000", "type": "t", "user-id": "guest", "app-id": "a", "custom": "1", "x-custom": "2"}
    for label, headers in {"all": sent, "none": {}, "transient": {"persistent": "false"}, "length": {"content-length": 4}}.items():
        client.send("/queue/properties", b"body", **headers)
        method, found, _ = channel.basic_get("properties", auto_ack=True)
        of_frame = [name for name in ("content-length", "receipt") if (found.headers or {}).pop(name, None)]
        yield f"{label} to AMQP", [method.exchange, method.routing_key, {k: v for k, v in vars(found).items() if v}]
    yield "headers of the frame", of_frame
    client.subscribe("/queue/properties")
    client.send("/queue/properties", b"body", **sent)
    yield "to STOMP", shown(client.next())
    table = {"text": "a:b\n", "int": -5, "long": 2**40, "bytes": b"raw", "none": None, "table": {"a": 1}, "list": [1]}
    channel.basic_publish("", "properties", b"body", pika.BasicProperties(
        "text/plain", "identity", table, 2, 3, "c", "answers", "600000", "m", 1700000000, "t", "guest", "a"))
    yield "from AMQP", shown(client.next())
    table = {"bool": True, "time": datetime.datetime.fromtimestamp(1700000000, datetime.UTC), "decimal": decimal.Decimal("0.05")}
    channel.basic_publish("", "properties", b"", pika.BasicProperties(headers=table, delivery_mode=1))
    found = client.next().headers
    yield "other types from AMQP", [found.get(name) for name in (*table, "persistent")]
    reserved = dict.fromkeys(("destination", "message-id", "subscription", "ack", "redelivered", "receipt"), "own")
    channel.basic_publish("", "properties", b"1", pika.BasicProperties(headers=reserved))
    yield "reserved headers from AMQP", [name for name, value in sorted(client.next().headers.items()) if value == "own"]
    yield "message-id", failure(broker.connect(), "SEND", destination="/queue/properties", message_id="1")
    yield "another user-id", failure(broker.connect(), "SEND", destination="/queue/properties", user_id="other")


@case
def destinations(broker):
    channel = broker.channel()
    channel.exchange_declare("a/b", "direct")
    channel.queue_declare("existing", durable=True, arguments={"x-max-length": 9})
    for subscribed, sent in [("/topic/a.*", "/topic/a.b"), ("/exchange/amq.direct/key", None), ("/exchange/amq.fanout", None),
                             ("/exchange/amq.topic/e.#", "/topic/e.f"), ("/exchange/a%2Fb/c%2Fd", None), ("/queue/a%2Fb", None),
                             ("/queue/with space%20", None), ("/amq/queue/existing", None), ("bare", None), ("/topic/a/b", None),
                             ("/queue/a/b", None), ("/exchange/amq.direct/a/b", None), ("/exchange/amq.direct/", None)]:
        client = broker.connect()
        reply = client.call("SUBSCRIBE", destination=subscribed, id="s")
        if reply.command == "RECEIPT":
            client.send(sent or subscribed)
        yield subscribed, client.next().headers["destination"] if reply.command == "RECEIPT" else shown(reply)
        client.close()
    for destination in (None, "", "/queue/", "/queue", "/topic/", "/exchange/", "/exchange//key", "/unknown/a", "/exchange/missing/key",
                        "/amq/queue/missing", "/queue/existing", "/queue/amq.reserved", "/temp-queue/a", "/reply-queue/missing"):
        yield f"SEND {destination}", failure(broker.connect(), "SEND", destination=destination)
        yield f"SUBSCRIBE {destination}", failure(broker.connect(), "SUBSCRIBE", destination=destination, id="s")


@case
def queue_headers(broker):
    client = broker.connect()
    client.send("/queue/arguments", x_max_length=5, x_max_length_bytes=999, x_message_ttl=60000, x_expires=600000, x_max_priority=4,
                x_dead_letter_exchange="dead", x_dead_letter_routing_key="key", x_overflow="reject-publish", x_other="1")
    yield "by SEND", queue(broker, "arguments")
    yield "as headers", broker.channel().basic_get("arguments", auto_ack=True)[1].headers["x-max-length"]
    yield "again without them", failure(client, "SEND", destination="/queue/arguments")
    client = broker.connect()
    client.subscribe("/queue/quorum", x_queue_type="quorum")
    yield "quorum", queue(broker, "quorum")
    for number, headers in enumerate([{"durable": "false", "auto-delete": "true"}, {"exclusive": "true"}, {"persistent": "false"}]):
        client.subscribe(f"/queue/flags-{number}", id=number, **headers)
        yield f"queue with {described(headers)}", queue(broker, f"flags-{number}")
    client.send("/queue/transient", persistent="false")
    yield "by a transient SEND", queue(broker, "transient")
    for number, headers in enumerate([{}, {"durable": "true", "auto-delete": "false"}, {"persistent": "true", "auto-delete": "false"},
                                      {"durable": "true", "auto-delete": "false", "exclusive": "false"}, {"exclusive": "true"},
                                      {"x-queue-name": "named", "x-max-length": 3}]):
        for prefix in ("/topic", "/exchange/amq.topic"):
            key = f"flags.{number}.{len(prefix)}"
            own = {"x-queue-name": key} if "x-queue-name" in headers else {}
            client.subscribe(f"{prefix}/{key}", id=key, **headers | own)
            [name] = bound(broker, key)
            yield f"{prefix} with {described(headers)}", [re.sub(r"[\w-]{22}$", "*", name), queue(broker, name)]


@case
def tolerance(broker):
    for number, headers in enumerate([{"auto-delete": "true"}, {"x-max-priority": 5}, {"x-queue-type": "quorum"}]):
        for first, second in (("SUBSCRIBE", "SEND"), ("SEND", "SUBSCRIBE")):
            client = broker.connect()
            queue = {"destination": f"/queue/once-{first}-{number}", "id": "s"}
            client.stream.write(encode(first, queue | headers) + encode(second, queue))
            yield f"{first} with {described(headers)}, then {second}", client.next().command
    client = broker.connect(accept_version="1.0", login=" guest", passcode=" guest")
    client.stream.write(b"\0SUBSCRIBE\ndestination: /queue/spaces\nack: client\nprefetch-count: 1 \n\n\0\0"
                        b"SEND\ndestination: /queue/spaces\npersistent:True\ncolour:  red \n\nbody\0")
    message = client.next()
    yield "spaces and NUL bytes in 1.0", shown(message)
    yield "ACK with the headers of the message", failure(client, "ACK", **message.headers)[0]
    for destination in ("topic/news", " /queue/a", "temp-topic://a"):
        yield f"SEND to '{destination}'", failure(broker.connect(), "SEND", destination=destination)
    yield "only durable, without ID", failure(broker.connect(), "SUBSCRIBE", destination="/topic/a", durable="true")


@case
def error_texts(broker):
    for destination in ("/queue", "/queue/a/b", "/topic", "/exchange//key"):
        yield destination, broker.connect().call("SEND", destination=destination).body.decode()
    yield "command", broker.connect().call("NOPE").body.decode()
    yield "message-id", broker.connect().call("SEND", destination="a", message_id="1").body.decode()
    client = broker.connect()
    client.subscribe("/topic/twice")
    yield "duplicate ID", client.call("SUBSCRIBE", destination="/topic/twice", id="s").body.decode()
    for headers in ({"accept_version": "9.0"}, {"passcode": "wrong"}, {"host": "nowhere"}):
        yield described(headers), broker.open().login(**headers).body.decode()


@case
def acknowledgements(broker):
    def prepare(name, count, version="1.2", **headers):
        client = broker.connect(accept_version=version)
        for number in range(count):
            client.send(f"/queue/{name}", b"%d" % number)
        client.subscribe(f"/queue/{name}", **headers)
        return client

    for ack in ("client", "client-individual"):
        for command, requeue in (("ACK", None), ("NACK", "false"), ("NACK", None)):
            name = f"{ack}-{command}-{requeue}"
            client = prepare(name, 3, ack=ack)
            client.ok(command, id=client.take(3)[1].headers["ack"], requeue=requeue)
            client.ok("DISCONNECT")
            yield name, sorted(drain(broker, name))
    for version in ("1.0", "1.1"):
        client = prepare(f"ack-{version}", 2, version, ack="client")
        client.ok("ACK", message_id=client.take(2)[0].headers["message-id"])
        client.ok("DISCONNECT")
        yield f"in {version}", drain(broker, f"ack-{version}")
    client = prepare("prefetch", 3, ack="client-individual", prefetch_count=2)
    first = client.take(2)
    client.send("/queue/prefetch", b"3")
    yield "prefetch is full", [bodies(first), len(client.inbox)]
    client.ok("ACK", id=first[1].headers["ack"])
    yield "prefetch has room", bodies(client.take(1))
    yield "twice", outcome(client, encode("ACK", {"id": first[1].headers["ack"]}))[:1]

    client = prepare("two-a", 1, ack="client")
    client.next()
    client.send("/queue/two-b", b"b")
    client.subscribe("/queue/two-b", id="b", ack="client")
    client.ok("ACK", id=client.next().headers["ack"])
    client.ok("DISCONNECT")
    yield "cumulative with two subscriptions", [drain(broker, "two-a"), drain(broker, "two-b")]
    client = prepare("unsubscribed", 2, ack="client")
    held = client.take(2)
    client.ok("UNSUBSCRIBE", id="s")
    yield "after UNSUBSCRIBE", failure(client, "ACK", id=held[0].headers["ack"])
    client.ok("DISCONNECT")
    yield "left after UNSUBSCRIBE", drain(broker, "unsubscribed")
    client = prepare("automatic", 1)
    yield "with ack:auto", outcome(client, encode("ACK", {"id": client.next().headers["message-id"]}))[:1]
    for headers in ({}, {"id": "nonsense"}):
        yield f"ACK with {described(headers)}", outcome(broker.connect(), encode("ACK", headers))


@case
def subscriptions(broker):
    client = broker.connect()
    client.subscribe("/topic/once")
    yield "duplicate ID", failure(client, "SUBSCRIBE", destination="/topic/twice", id="s")
    yield "unknown ID", outcome(broker.connect(), encode("UNSUBSCRIBE", {"id": "none"}))
    yield "UNSUBSCRIBE without ID", outcome(broker.connect(), encode("UNSUBSCRIBE"))
    client = broker.connect()
    client.subscribe("/topic/gone")
    client.ok("UNSUBSCRIBE", id="s")
    yield "the queue is deleted", broker.eventually("deleted", lambda: not bound(broker, "gone"))
    client.subscribe("/queue/deleted")
    broker.channel().queue_delete("deleted")
    frame = client.next()
    yield "cancelled", [shown(frame), frame.headers.get("subscription"), outcome(client, b"")]

    durable = {"id": "d", "durable": "true", "auto_delete": "false"}
    client = broker.connect()
    client.subscribe("/topic/durable", **durable)
    yield "durable name", bound(broker, "durable")
    client.ok("DISCONNECT")
    client = broker.connect()
    client.send("/topic/durable", b"kept")
    client.subscribe("/topic/durable", **durable)
    yield "durable", bodies(client.take(1))
    client.ok("UNSUBSCRIBE", id="d")
    yield "plain UNSUBSCRIBE", len(bound(broker, "durable"))
    client.subscribe("/topic/durable", **durable)
    client.ok("UNSUBSCRIBE", **durable)
    yield "durable UNSUBSCRIBE", len(bound(broker, "durable"))
    client.subscribe("/exchange/amq.topic/lasting", **durable)
    yield "durable name on an exchange", bound(broker, "lasting")
    yield "durable without ID", failure(broker.connect(), "SUBSCRIBE", destination="/topic/durable", **durable | {"id": None})


@case
def transactions(broker):
    client = broker.connect()
    client.send("/queue/transactions", b"before")
    for name in "abc":
        client.ok("BEGIN", transaction=name)
        client.write("SEND", name.encode(), destination="/queue/transactions", transaction=name)
    client.send("/queue/transactions", b"outside")
    client.ok("COMMIT", transaction="b")
    client.ok("ABORT", transaction="a")
    client.send("/queue/transactions", b"after")
    client.ok("DISCONNECT")
    yield "publishes", drain(broker, "transactions")
    for end in ("COMMIT", "ABORT"):
        client = broker.connect()
        client.send("/queue/transactions", b"held")
        client.subscribe("/queue/transactions", ack="client")
        client.ok("BEGIN", transaction="t")
        client.write("ACK", id=client.next().headers["ack"], transaction="t")
        client.ok(end, transaction="t")
        client.ok("DISCONNECT")
        yield f"ACK and {end}", drain(broker, "transactions")
    begin = encode("BEGIN", {"transaction": "t"})
    send = encode("SEND", {"destination": "/queue/transactions", "transaction": "t", "receipt": "send"})
    for end in ("COMMIT", "ABORT"):
        replies = outcome(broker.connect(), begin + send + encode(end, {"transaction": "t", "receipt": end})
                          + encode("SEND", {"destination": "/queue/transactions", "receipt": "last"}), until="last")
        yield f"receipts with {end}", sorted(headers["receipt-id"] for _, headers, _ in replies[:-1])
    for label, data in {"BEGIN without a name": encode("BEGIN"), "BEGIN twice": begin * 2, "unknown in SEND": send,
                        "unknown in COMMIT": encode("COMMIT", {"transaction": "t"}), "unknown in ABORT": encode("ABORT", {"transaction": "t"})}.items():
        yield label, outcome(broker.connect(), data)


@case
def replies(broker):
    requester = broker.connect()
    responder = broker.connect()
    channel = broker.channel()
    responder.subscribe("/queue/requests")
    for name in ("a", "a", "b"):
        requester.send("/queue/requests", reply_to=f"/temp-queue/{name}")
    requests = responder.take(3)
    addresses = [request.headers["reply-to"] for request in requests]
    yield "request", [shown(requests[0]), addresses[0] == addresses[1], addresses[0] == addresses[2]]
    yield "queue", queue(broker, addresses[0].removeprefix("/reply-queue/"))
    responder.send(addresses[2], b"answer")
    yield "reply", shown(requester.next())
    requester.send("/queue/amqp-requests", reply_to="/temp-queue/a")
    address = channel.basic_get("amqp-requests", auto_ack=True)[1].reply_to
    yield "address for AMQP", re.sub(r"amq\.gen-[\w-]+", "GENERATED", address)
    channel.basic_publish("", address.removeprefix("/reply-queue/"), b"from AMQP")
    yield "reply from AMQP", shown(requester.next())


@case
def streams(broker):
    client = broker.connect()
    for number in range(3):
        client.send("/queue/log", b"%d" % number, x_queue_type="stream", x_max_age="1D", x_stream_max_segment_size_bytes=10**6)
    yield "declared", queue(broker, "log")
    for offset in ("first", "offset=1", "timestamp=1"):
        reader = broker.connect()
        reader.subscribe("/amq/queue/log", ack="client", prefetch_count=1, x_stream_offset=offset)
        first = reader.next()
        reader.ok("ACK", id=first.headers["ack"])
        yield offset, [[frame.headers["x-stream-offset"], frame.body.decode()] for frame in (first, reader.next())]
    yield "without prefetch", failure(broker.connect(), "SUBSCRIBE", destination="/amq/queue/log", id="s", ack="client")
    for colour in ("red", "blue"):
        client.send("/amq/queue/log", colour.encode(), x_stream_filter_value=colour)
    client.subscribe("/amq/queue/log", ack="client", prefetch_count=9, x_stream_offset="first", x_stream_filter="green,blue",
                     x_stream_match_unfiltered="false")
    yield "filter", bodies(client.take(1))


@case
def permissions(broker):
    broker.add_user("limited", "^limited")
    for command, destination in [("SEND", "/queue/limited"), ("SUBSCRIBE", "/queue/limited"), ("SEND", "/topic/a"),
                                 ("SUBSCRIBE", "/queue/forbidden"), ("SUBSCRIBE", "/topic/a")]:
        client = broker.connect(login="limited", passcode="limited")
        yield f"{command} {destination}", failure(client, command, destination=destination, id="s")
    broker.add_user("topics", ".*")
    broker.http("PUT", "/api/topic-permissions/%2F/topics", {"exchange": "amq.topic", "write": "^own", "read": "^own"})
    for command in ("SEND", "SUBSCRIBE"):
        for key in ("own", "foreign"):
            yield f"{command} {key}", failure(broker.connect(login="topics", passcode="topics"), command, destination=f"/topic/{key}", id="s")


@case
def websocket(broker):
    for offered in ("v12.stomp", "v10.stomp, v11.stomp", "v10.stomp, v11.stomp, v12.stomp", "mqtt"):
        stream = broker.websocket(Sec_WebSocket_Protocol=offered)
        yield offered, [stream.status, stream.response.get("sec-websocket-protocol"), stream.response.get("sec-websocket-accept")]
    yield "other path", broker.websocket(path="/other").status
    stream = broker.websocket(Origin="https://app.example")
    client = Client(stream)
    yield "login", client.login().command
    client.subscribe("/topic/websocket")
    data = encode("SEND", {"destination": "/topic/websocket"}, "é".encode()) * 3
    stream.write(data[:5], TEXT, final=False)
    stream.write(data[5:10], 0)
    stream.write(data[10:], TEXT)
    stream.messages.clear()
    yield "frames across messages", [bodies(client.take(3)), [[opcode, data.count(b"\0")] for opcode, data in stream.messages]]
    client.write("SEND", b"\xff", destination="/topic/websocket")
    yield "binary body", [client.next().body.hex(), stream.messages[-1][0]]
    stream.write(b"ping", PING)
    yield "ping", stream.message()
    stream.write(b"\x03\xe8", CLOSE)
    yield "close", stream.message()


@case
def management(broker):
    for label, stream in (("TCP", broker.open().stream), ("WebSocket", broker.websocket())):
        client = Client(stream)
        port = stream.socket.getsockname()[1]
        client.login(heart_beat="0,0")
        found = broker.eventually("listed", lambda port=port: next(
            (it for it in broker.http("GET", "/api/connections") if it.get("peer_port") == port), None))
        yield label, {key: found.get(key) for key in ("protocol", "user", "vhost", "ssl")}
    yield "listeners", sorted({it["protocol"] for it in broker.http("GET", "/api/overview")["listeners"] if "stomp" in it["protocol"]})
