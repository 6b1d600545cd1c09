"""Scenarios that run against Warren and RabbitMQ. Each yields labelled observations."""

import socket
import struct
import urllib.parse

import pika
from tests.amqp10.wire import (
    AMQP_HEADER,
    Closed,
    Described,
    Raw,
    Symbol,
    encode,
    int32,
    long,
    message,
    symbolic,
    symbols,
    timestamp,
    ubyte,
    uint,
    ulong,
    ushort,
    uuid,
)
from tests.support.cases import Cases

CASES = Cases()
case = CASES.register
SETTLED = {"snd_mode": ubyte(1)}


def attempt(action):
    """The result of an action, or the endpoint that the broker has closed and the error condition."""
    try:
        return action()
    except Closed as closed:
        return list(closed.args)
    except (ConnectionError, EOFError):
        return "disconnected"


def declare(client, name, kind="quorum", **arguments):
    arguments = {"x-" + key.replace("_", "-"): value for key, value in arguments.items()}
    status, _ = client.request("PUT", f"/queues/{name}", {"arguments": {"x-queue-type": kind, **arguments}})
    assert status == 201, status
    return f"/queues/{name}"


def filled(client, name, count, kind="quorum", **arguments):
    address = declare(client, name, kind, **arguments)
    assert client.sender(address).publish(*(message(b"%d" % number) for number in range(count))) == ["accepted"] * count
    return address


def bodies(messages):
    return [int(it.data) for it in messages]


def take(receiver, count):
    receiver.grant(count)
    return [receiver.receive() for _ in range(count)]


@case
def opening(broker):
    client = broker.connect()
    yield "capabilities", sorted({"LINK_PAIR_V1_0", "ANONYMOUS-RELAY"} & set(client.open.offered))
    yield "limits", [client.open.max_frame, client.open.idle_timeout]
    yield "product", [client.open.properties["product"], client.open.properties["version"][:3], "node" in client.open.properties]
    yield "mechanisms", sorted(client.mechanisms if isinstance(client.mechanisms, list) else [client.mechanisms])
    try:
        broker.connect(password="wrong")
    except PermissionError as error:
        yield "wrong password", error.args
    yield "unknown vhost", attempt(lambda: broker.connect(hostname="vhost:missing"))
    yield "unknown vhost, to Proton", attempt(lambda: broker.connect(hostname="vhost:missing", channel_max=ushort(0x7FFF)))
    yield "small frames", attempt(lambda: broker.connect(max_frame=511))
    with socket.create_connection(("127.0.0.1", broker.ports[0])) as plain:
        plain.sendall(AMQP_HEADER)
        yield "without SASL", plain.makefile("rb").read(8).hex()
    client.send("end")
    yield "end", client.receive("end")
    client.send("close")
    yield "close", client.receive("close")


@case
def virtual_host(broker):
    broker.http("PUT", "/api/vhosts/other", {})
    broker.http("PUT", "/api/permissions/other/guest", dict.fromkeys(("configure", "write", "read"), ".*"))
    yield "named", broker.connect(hostname="vhost:other").request("PUT", "/queues/vhost", {})[1]["vhost"]
    yield "a host name", broker.connect(hostname="other").request("PUT", "/queues/vhost", {})[1]["vhost"]
    broker.add_user("outsider", ".*")
    yield "no permission", attempt(lambda: broker.connect(user="outsider", hostname="vhost:other"))


@case
def management(broker):
    client = broker.connect()
    described = {"arguments": {"x-queue-type": "quorum", "x-max-length": long(5)}}
    for label, method, path, body in [
        ("declare", "PUT", "/queues/m%20q", described), ("declare again", "PUT", "/queues/m%20q", described),
        ("get", "GET", "/queues/m%20q", None),
    ]:
        status, info = client.request(method, path, body)
        yield label, [status, info.pop("leader") in info.pop("replicas"), info]
    binding = {"source": "m x", "destination_queue": "m q", "binding_key": "k/1", "arguments": {"a": "b"}}
    for label, method, path, body in [
        ("conflict", "PUT", "/queues/m%20q", {"arguments": {"x-queue-type": "classic"}}),
        ("invalid argument", "PUT", "/queues/invalid", {"arguments": {"x-message-ttl": long(-1)}}),
        ("unknown field", "PUT", "/queues/invalid", {"colour": "red"}),
        ("reserved queue", "PUT", "/queues/amq.q", {}), ("empty name", "PUT", "/queues/", {}), ("line feed", "PUT", "/queues/a%0A", {}),
        ("missing queue", "GET", "/queues/missing", None), ("purge missing", "DELETE", "/queues/missing/messages", None),
        ("delete missing", "DELETE", "/queues/missing", None),
        ("exchange", "PUT", "/exchanges/m%20x", {"type": "direct"}), ("exchange conflict", "PUT", "/exchanges/m%20x", {"type": "topic"}),
        ("exchange type", "PUT", "/exchanges/invalid", {"type": "none"}), ("reserved exchange", "DELETE", "/exchanges/amq.topic", None),
        ("bind", "POST", "/bindings", binding), ("bind plain", "POST", "/bindings", binding | {"arguments": {}}),
        ("bind missing", "POST", "/bindings", binding | {"source": "missing"}),
    ]:
        yield label, client.request(method, path, body)[0]
    query = "/bindings?src=m+x&dstq=m%20q&key=k%2F1"
    listed = sorted(client.request("GET", query)[1], key=lambda it: len(it["arguments"]))
    yield "unbind by location", client.request("DELETE", [it.pop("location") for it in listed][1])
    yield "bindings", listed
    yield "remaining", [it["arguments"] for it in client.request("GET", query)[1]]
    sender = client.sender("/exchanges/m%20x/k%2F1")
    yield "purge", [sender.publish(message(b"")), client.request("DELETE", "/queues/m%20q/messages")]
    yield "unbind", [client.request("DELETE", "/bindings/src=m%20x;dstq=m%20q;key=k%2F1;args="), sender.publish(message(b""))]
    yield "delete", [client.request("DELETE", path) for path in ("/queues/m%20q", "/exchanges/m%20x")]
    yield "token of a password user", client.request("PUT", "/auth/tokens", b"guest")


@case
def refused_links(broker):
    broker.connect().request("PUT", "/queues/locked", {"exclusive": True})
    broker.connect().request("PUT", "/exchanges/internal", {"internal": True})
    for address in ("/queues/missing", "/exchanges/missing/k", "/exchanges/internal", "/queues/a/b", "/amq/queue/missing"):
        yield f"target {address}", attempt(lambda address=address: broker.connect().sender(address).await_credit())
    for address in ("/queues/missing", "/exchanges/amq.topic/k", "/queues/locked", None):
        yield f"source {address}", attempt(lambda address=address: broker.connect().receiver(address).drain())


@case
def permissions(broker):
    address = declare(broker.connect(), "private")
    broker.add_user("limited", "^(limited.*|amq.fanout)$")
    limited = lambda: broker.connect(user="limited")
    yield "publish", attempt(lambda: limited().sender(address).await_credit())
    yield "consume", attempt(lambda: limited().receiver(address).drain())
    yield "declare", attempt(lambda: limited().request("PUT", "/queues/forbidden", {}))
    yield "declare by address", attempt(lambda: limited().receiver("forbidden").drain())
    yield "anonymous", attempt(lambda: limited().sender(None).publish(message(b"", properties={"to": address})))
    broker.connect().request("POST", "/bindings", {"source": "amq.direct", "destination_queue": "private", "binding_key": "k", "arguments": {}})
    yield "list bindings", attempt(lambda: [it["binding_key"] for it in limited().request("GET", "/bindings?src=amq.direct&dstq=private&key=k")[1]])
    for user in (b"limited", b"guest", b"\xff", b"g" * 300):
        yield f"user ID {user[:7]}", attempt(lambda user=user: limited().sender("/exchanges/amq.fanout").publish(message(b"", properties={"user_id": user})))


@case
def sessions_in_the_api(broker):
    client = broker.connect()
    address = declare(client, "listed", "stream")
    client.sender(address, attach={"snd_mode": ubyte(0)}).publish(message(b""))
    client.sender(None)
    filters = symbolic({"rabbitmq:stream-offset-spec": Described(Symbol("rabbitmq:stream-offset-spec"), "first")})
    client.receiver(address, 5, filter=filters, attach={"snd_mode": ubyte(0)}).receive()
    name = urllib.parse.quote("{}:{} -> {}:{}".format(*client.socket.getsockname(), *client.socket.getpeername()))
    (session,) = broker.eventually("listed", lambda: broker.http("GET", f"/api/connections/{name}/sessions"))
    # The brokers choose these numbers.
    chosen = lambda row, *keys: row | {key: type(row[key]).__name__ for key in keys}
    yield "incoming", [chosen(link, "credit", "max_message_size") for link in session.pop("incoming_links")]
    yield "outgoing", session.pop("outgoing_links")
    yield "session", chosen(session, "handle_max", "incoming_window", "next_outgoing_id")


@case
def addresses_v1(broker):
    client = broker.connect()
    for source, target, subject in [("v1-bare", "/amq/queue/v1-bare", None), ("/queue/v1-queue", "/queue", "v1-queue"),
                                    ("/topic/v1.*", "/topic/v1.a", None), ("/exchange/amq.direct/v1", "/exchange/amq.direct", "v1")]:
        receiver = client.receiver(source, 1)
        outcomes = client.sender(target).publish(message(b"1", properties={"subject": subject}))
        yield target, [outcomes, receiver.receive().annotations]
    yield "a target is declared", [client.sender("v1-target").publish(message(b"")), client.request("GET", "/queues/v1-target")[1]["durable"]]


@case
def publishing(broker):
    client = broker.connect()
    address = declare(client, "full", "classic", max_length=long(1), overflow="reject-publish")
    sender = client.sender(address)
    yield "full queue", [sender.publish(message(b"")) for _ in range(2)]
    yield "unroutable", client.sender("/exchanges/amq.direct/nowhere").publish(message(b""))
    anonymous = client.sender(None)
    address = declare(client, "anonymous")
    for to in (address, "/queues/missing", "/exchanges/missing/k", "/exchanges/amq.direct/nowhere", "/bad", None):
        yield f"to {to}", anonymous.publish(message(b"1", properties={"to": to}))
    anonymous.send(message(b"2", properties={"to": address}), settled=True)
    anonymous.publish(message(b"3", properties={"to": address}))
    yield "settled", bodies(take(client.receiver(address), 3))
    anonymous.send(message(b"", properties={"to": "/exchanges/missing"}), settled=True)
    yield "settled to a missing exchange", attempt(anonymous.closed)
    client.request("DELETE", "/queues/full")
    yield "deleted queue", [attempt(lambda: sender.publish(message(b"")))[0] != "accepted", attempt(sender.closed)]


@case
def routing_by_headers(broker):
    client = broker.connect()
    address = declare(client, "routed")
    for source, arguments in (("amq.headers", {"colour": "red", "x-match": "all"}), ("amq.direct", {})):
        client.request("POST", "/bindings", {"source": source, "destination_queue": "routed", "binding_key": "copy", "arguments": arguments})
    yield "headers exchange", client.sender("/exchanges/amq.headers").publish(*(message(b"1", application={"colour": it}) for it in ("red", "blue", "red")))
    direct = client.sender("/exchanges/amq.direct/other")
    yield "x-cc", direct.publish(message(b"2", annotations={"x-cc": ["copy"]}), message(b"3", application={"CC": "copy"}))
    yield "annotations", [it.annotations for it in take(client.receiver(address), 3)][1:]


FULL = {
    "header": {"durable": True, "priority": ubyte(3), "ttl": 600_000},
    "annotations": {"x-opt-own": ulong(7), "x-routing-key": "forged"},
    "properties": {"message_id": uuid(bytes(range(16))), "user_id": b"guest", "to": "anywhere", "subject": "subject", "reply_to": "/queues/a%20b",
                   "correlation_id": b"\0\1", "content_type": Symbol("text/plain"), "created": timestamp(1_700_000_000_123), "group_id": "group"},
    "application": {"z": int32(-1), "a": Symbol("symbol"), "wide": Raw(b"\x80" + bytes(7) + b"\1")},
}


@case
def bare_message(broker):
    client = broker.connect()
    bare = {"properties": FULL["properties"], "application": FULL["application"], "value": {"k": [ulong(1), None]}, "footer": symbolic({"x-sum": b"1"})}
    for kind in ("classic", "quorum", "stream"):
        address = declare(client, f"bare-{kind}", kind)
        receiver = broker.connect().receiver(address)
        receiver.drain()
        client.sender(address).publish(message(**FULL | bare))
        (received,) = take(receiver, 1)
        yield kind, [received.bare == message(**bare), received.header, received.annotations]


@case
def conversions(broker):
    client = broker.connect()
    channel = broker.channel()
    address = declare(client, "converted", "classic")
    client.sender(address).publish(message(b"data", **FULL | {"annotations": {"x-opt-own": long(7)}}), message(value="text", header={"durable": False}))
    for label in ("data to 0-9-1", "value to 0-9-1"):
        method, properties, body = channel.basic_get("converted", auto_ack=True)
        yield label, [method.routing_key, {key: value for key, value in vars(properties).items() if value}, body[-4:]]
    properties = pika.BasicProperties(content_type="text/plain", headers={"a": 1, "x-b": "c"}, delivery_mode=2, priority=1, correlation_id="c",
                                      reply_to="a b", expiration="600000", message_id="m", timestamp=1_700_000_000, type="t", app_id="app")
    channel.basic_publish("", "converted", b"body", properties)
    yield "from 0-9-1", take(client.receiver(address), 1)[0]


@case
def conversions_of_unusual_values(broker):
    client = broker.connect()
    channel = broker.channel()
    address = declare(client, "unusual", "classic")
    for label, properties in {
        "not UTF-8": {"headers": {"a": b"\xff", "x-a": b"\xff"}},
        "nested": {"headers": {"list": [1], "x-list": [1, {"a": None}], "CC": ["other"]}},
        "UUID": {"message_id": "urn:uuid:00010203-0405-0607-0809-0a0b0c0d0e0f", "correlation_id": "urn:uuid:short"},
        "not ASCII": {"content_type": "tëxt", "headers": {"x-é": 1, "é": 2}},
    }.items():
        channel.basic_publish("", "unusual", b"", pika.BasicProperties(**properties))
        (received,) = take(receiver := client.receiver(address, attach=SETTLED), 1)
        yield label, {name: section for name, section in received.items() if section and name != "header"}
        receiver.detach()
    for label, sections in {
        "long IDs": {"properties": {"message_id": "m" * 256, "correlation_id": ulong(7)}},
        "reply address": {"properties": {"reply_to": "/exchanges/amq.topic/a"}},
        "escaped reply queue": {"properties": {"reply_to": "/queues/%FF"}},
        "annotations": {"annotations": {"x-map": symbolic({"a": [long(1)]}), "x-basic-type": "t", "x-exchange": "forged"}},
    }.items():
        client.sender(address).publish(message(b"", header={"durable": True}, **sections))
        yield label, {key: value for key, value in vars(channel.basic_get("unusual", auto_ack=True)[1]).items() if value}


@case
def sections_in_another_order(broker):
    client = broker.connect()
    address = declare(client, "unordered")
    client.pair[1].grant(1)
    request = {"message_id": ulong(client.deliveries), "to": address, "subject": "GET", "reply_to": "$me"}
    yield "request", client.response(client.pair[0].send(message(value=None) + message(properties=request), settled=True))[0]


@case
def pipelining(broker):
    client = broker.connect()
    sender = client.sender("/exchanges/amq.direct/piped")
    address = "/queues/piped"
    client.request("GET", address)
    sender.publish(*[message(b"")] * 2)
    binding = {"source": "amq.direct", "destination_queue": "piped", "binding_key": "piped", "arguments": {}}
    with client.pipelined():
        requests = [client.send_request("PUT", address, {}), client.send_request("POST", "/bindings", binding)]
        sent = sender.send(message(b"1"))
        receiver = client.receiver(address, 1, attach={"wait": False})
    yield "declare, bind and publish", [[client.response(it)[0] for it in requests], sender.outcome(sent)]
    yield "attach precedes the delivery", client.receive("attach", receiver.handle) and bodies([receiver.receive()])
    sender.publish(message(b"2"))
    with client.pipelined():
        client.send("detach", handle=receiver.handle, closed=True)
        receiver = client.receiver(address, 2, attach={"wait": False} | SETTLED)
    yield "detach and attach", bodies(receiver.receive() for _ in range(2))
    with client.pipelined():
        before = sender.send(message(b"3"))
        purge = client.send_request("DELETE", address + "/messages")
        after = sender.send(message(b"4"))
        unbind = client.send_request("DELETE", "/bindings/src=amq.direct;dstq=piped;key=piped;args=")
        unbound = sender.send(message(b"5"))
    yield "purge and unbind", [client.response(purge)[1], client.response(unbind)[0], [sender.outcome(it) for it in (before, after, unbound)]]
    yield "remaining", bodies(take(receiver, 1))


@case
def deleted_targets(broker):
    client = broker.connect()
    client.request("PUT", "/exchanges/doomed", {})
    to_exchange = client.sender("/exchanges/doomed")
    to_queue = client.sender(declare(client, "doomed"))
    to_queue.publish(message(b""))
    client.request("DELETE", "/queues/doomed")
    yield "queue", attempt(to_queue.closed)
    client.request("DELETE", "/exchanges/doomed")
    yield "exchange", [to_exchange.publish(message(b"")), attempt(to_exchange.closed)]


@case
def delivery_counts(broker):
    client = broker.connect()
    channel = broker.channel()
    dead = client.receiver(declare(client, "counted-dead"))
    address = declare(client, "counted", dead_letter_exchange="", dead_letter_routing_key="counted-dead")
    receiver = client.receiver(address)
    sender = client.sender(address)
    counts = lambda it: [bool(it.header.first_acquirer), it.header.delivery_count or 0, it.annotations.get("x-delivery-count")]
    for label, publish in {"1.0": lambda: sender.publish(message(b"")), "0-9-1": lambda: channel.basic_publish("", "counted", b"")}.items():
        publish()
        seen = []
        for link, outcome, fields in [
            (receiver, "released", {}), (receiver, "modified", {"failed": True}), (receiver, "modified", {"annotations": symbolic({"x-why": "busy"})}),
            (receiver, "rejected", {}), (dead, "released", {}), (dead, "modified", {"failed": True}), (dead, "accepted", {}),
        ]:
            (received,) = take(link, 1)
            seen.append(counts(received))
            client.settle(outcome, received.id, **fields)
        yield label, [seen, sorted(received.annotations)]
    sender.publish(message(b""))
    client.settle("released", take(receiver, 1)[0].id)
    receiver.detach()
    method, properties, _ = channel.basic_get("counted")
    yield "released, to 0-9-1", properties.headers
    dead.detach()
    channel.basic_reject(method.delivery_tag, requeue=False)
    yield "dead, to 0-9-1", sorted(broker.eventually("dead", lambda: channel.basic_get("counted-dead")[1]).headers.keys() - {"x-delivery-count"})


@case
def outcomes(broker):
    client = broker.connect()
    for kind in ("classic", "quorum"):
        dead = client.receiver(declare(client, f"dead-{kind}", "classic"))
        address = filled(client, f"outcomes-{kind}", 1, kind, dead_letter_exchange="", dead_letter_routing_key=f"dead-{kind}")
        receiver = client.receiver(address)
        (received,) = take(receiver, 1)
        for label, outcome, fields in [("released", "released", {}), ("modified", "modified", {}), ("failed", "modified", {"failed": True}),
                                       ("annotated", "modified", {"annotations": symbolic({"x-opt-reason": "busy"})})]:
            client.settle(outcome, received.id, **fields)
            (received,) = take(receiver, 1)
            yield f"{kind} {label}", [received.header.first_acquirer or False, received.header.delivery_count or 0, received.annotations.get("x-opt-reason")]
        client.settle("modified", received.id, undeliverable=True, annotations=symbolic({"x-opt-fate": "poison"}))
        annotations = take(dead, 1)[0].annotations
        yield f"{kind} undeliverable", [annotations["x-first-death-reason"], annotations.get("x-opt-reason"), annotations.get("x-opt-fate")]


@case
def dead_letter(broker):
    client = broker.connect()
    dead = client.receiver(declare(client, "dead", "classic"))
    address = declare(client, "dying", "classic", dead_letter_exchange="", dead_letter_routing_key="dead")
    bare = {"properties": FULL["properties"], "application": FULL["application"], "value": "text"}
    client.sender(address).publish(message(**FULL | bare))
    client.settle("rejected", take(client.receiver(address), 1)[0].id)
    (received,) = take(dead, 1)
    for death in received.annotations["x-opt-deaths"]:
        death["first-time"] = death["last-time"] = death["first-time"] <= death["last-time"]
    yield "rejected", [received.bare == message(**bare), received.header.ttl, received.annotations]


@case
def settlement(broker):
    client = broker.connect()
    address = filled(client, "settlement", 8, "classic")
    receiver = client.receiver(address)
    received = take(receiver, 6)
    client.settle("accepted", received[1].id, received[3].id)
    client.settle("accepted", received[5].id, settled=False)
    answer = client.receive("disposition", matches=lambda frame: not frame.role)
    yield "second mode", [answer.settled, answer.first == received[5].id, answer.state.kind]
    yield "detach", receiver.detach().closed
    at_most_once = client.receiver(address, attach=SETTLED)
    received = take(at_most_once, 4)
    yield "requeued by the detach", [bodies(received), [it.transfers[0].settled for it in received]]
    at_most_once.detach()
    yield "nothing remains", client.receiver(address).drain()


@case
def credit(broker):
    client = broker.connect()
    for kind in ("classic", "quorum", "stream"):
        address = filled(client, f"credit-{kind}", 5, kind)
        first = {"filter": symbolic({"rabbitmq:stream-offset-spec": Described("rabbitmq:stream-offset-spec", "first")})}
        receiver = client.receiver(address, **first if kind == "stream" else {})
        received = take(receiver, 2)
        client.settle("accepted", received[0].id, received[1].id)
        receiver.grant(0, echo=True)
        flow = client.receive("flow", receiver.handle)
        yield f"{kind} echo", [bodies(received), flow.count, flow.credit]
        yield f"{kind} drain", [bodies(receiver.drain(10)), receiver.drain(10)]
    low, high = (client.receiver("/queues/credit-quorum", attach={"properties": symbolic({"rabbitmq:priority": int32(it)})}) for it in (0, 5))
    for receiver in (low, high):
        receiver.grant(3, echo=True)
        client.receive("flow", receiver.handle)
    client.sender("/queues/credit-quorum").publish(*[message(b"0")] * 3)
    yield "priority", [bodies(high.receive() for _ in range(3))]
    client.request("DELETE", "/queues/credit-quorum")
    yield "deleted queue", attempt(low.closed)


@case
def frames_and_windows(broker):
    client = broker.connect()
    payload = message(bytes(range(256)) * 1200)
    address = declare(client, "frames", "classic")
    yield "publish in frames", client.sender(address).publish(payload, payload, part=70_001)
    narrow = broker.connect(max_frame=512, window=3)
    receiver = narrow.receiver(address, 1)
    narrow.frames[:0] = [narrow.receive("transfer", receiver.handle) for _ in range(3)]
    narrow.window = 10_000
    narrow.flow()
    received = receiver.receive()
    yield "deliver in frames", [received.bare == payload, max(it.size for it in received.transfers)]
    yield "receiver's size limit", attempt(client.receiver(address, 1, attach={"max_size": ulong(1000)}).receive)


@case
def dynamic_queues(broker):
    client = broker.connect()
    other = broker.connect()
    temporary = {"dynamic": True, "expiry": Symbol("link-detach"), "capabilities": symbols("temporary-queue")}
    receiver = client.receiver(None, 1, **temporary)
    address = receiver.attach.source.address
    yield "source", [other.sender(address).publish(message(b"1")), bodies([receiver.receive()]), client.request("GET", address)[1]["exclusive"]]
    sender = client.sender(None, **temporary)
    yield "target", [sender.publish(message(b"2")), bodies(take(client.receiver(sender.attach.target.address), 1))]
    for link, node in ((receiver, address), (sender, sender.attach.target.address)):
        link.detach()
        yield f"deleted with link {link.handle}", broker.eventually("deleted", lambda node=node: client.request("GET", node)[0] == 404)
    yield "without a capability", attempt(lambda: broker.connect().receiver(None, dynamic=True).drain())


@case
def direct_reply_to(broker):
    client = broker.connect()
    responder = broker.connect()
    channel = broker.channel()
    volatile = {"dynamic": True, "expiry": Symbol("link-detach"), "capabilities": symbols("rabbitmq:volatile-queue")}
    receiver = client.receiver(None, attach=SETTLED, **volatile)
    receiver.grant(2, echo=True)
    client.receive("flow", receiver.handle)
    address = receiver.attach.source.address
    reply = message(value="reply", properties={"correlation_id": ulong(1)})
    yield "address", [address.startswith("/queues/amq.rabbitmq.reply-to."), responder.request("GET", address)[0]]
    yield "from 1.0", [responder.sender(None).publish(message(value="reply", properties={"to": address})), receiver.receive().value]
    channel.basic_publish("", address.removeprefix("/queues/").replace("%2F", "/").replace("%2B", "+").replace("%3D", "="), b"1")
    yield "from 0-9-1", receiver.receive().data
    requests = responder.receiver(declare(responder, "requests", "classic"))
    replies = []
    channel.basic_consume("amq.rabbitmq.reply-to", lambda _, __, properties, ___: replies.append(properties.correlation_id), auto_ack=True)
    channel.basic_publish("", "requests", b"", pika.BasicProperties(reply_to="amq.rabbitmq.reply-to"))
    responder.sender(take(requests, 1)[0].properties.reply_to).publish(reply)
    yield "to 0-9-1", broker.eventually("answered", lambda: channel.connection.process_data_events(0.05) or replies)


def read(client, address, offset="first", **filters):
    """The names of the applied filters, and the messages that pass them. `filters` has descriptors and values."""
    filters = {"rabbitmq:stream-offset-spec": ("rabbitmq:stream-offset-spec", offset)} | filters
    receiver = client.receiver(address, filter=symbolic({name: Described(*filter) for name, filter in filters.items()}))
    return [sorted(set(receiver.attach.source.filter) - {"rabbitmq:stream-offset-spec"}), bodies(receiver.drain())]


@case
def stream_offsets(broker):
    client = broker.connect()
    address = declare(client, "offsets", "stream")
    sender = client.sender(address)
    for number in range(4):
        sender.publish(message(b"%d" % number, annotations={"x-stream-filter-value": "red" if number == 1 else "blue"} if number else None))
    for label, offset in [("first", Symbol("first")), ("next", "next"), ("last", "last"), ("2", ulong(2)), ("time", timestamp(1000)), ("age", "1h")]:
        yield label, read(client, address, offset)[1]
    name = "rabbitmq:stream-filter"
    unfiltered = "rabbitmq:stream-match-unfiltered"
    yield "filter value", read(client, address, **{name: (name, ["red"])})
    yield "match unfiltered", read(client, address, **{name: (name, "red"), unfiltered: (unfiltered, True)})
    yield "invalid", attempt(lambda: read(broker.connect(), address, "never"))


@case
def filter_expressions(broker):
    client = broker.connect()
    address = declare(client, "filtered", "stream")
    client.sender(address).publish(*(
        message(b"%d" % number, header={"priority": ubyte(number)}, properties={"subject": subject, "message_id": ulong(number)},
                application={"size": uint(number), "even": number % 2 == 0})
        for number, subject in enumerate(["order.new", "order.paid", "refund.new", "&x"])))
    properties = "amqp:properties-filter"
    application = "amqp:application-properties-filter"
    sql = "amqp:sql-filter"
    for label, filters in {
        "subject": {"f": (properties, symbolic({"subject": "order.paid"}))},
        "prefix": {"f": (0x173, symbolic({"subject": "&p:order"}))},
        "suffix and application": {"f": (properties, symbolic({"subject": "&s:.new"})), "g": (application, {"size": uint(2)})},
        "escape": {"f": (properties, symbolic({"subject": "&&x"}))},
        "message ID": {"f": (properties, symbolic({"message-id": ulong(3)}))},
        "boolean": {"f": (0x174, {"even": True})},
        "unknown field": {"f": (properties, symbolic({"colour": "red"}))},
        "SQL": {"sql-filter": (sql, "p.subject LIKE 'order.%' AND size > 0 OR h.priority = 3")},
        "SQL by code": {"sql-filter": (0x120, "NOT even")},
        "invalid SQL": {"sql-filter": (sql, "size >")},
        "unknown filter": {"f": ("example:filter", "x")},
    }.items():
        yield label, attempt(lambda filters=filters: read(broker.connect(), address, **filters))


@case
def protocol_errors(broker):
    def after(action):
        client = broker.connect()
        action(client)
        return attempt(lambda: client.receive(None, 0))

    yield "large frame", after(lambda client: client.socket.sendall(struct.pack(">IBBH", client.open.max_frame + 1, 2, 0, 0)))
    yield "unknown handle", after(lambda client: client.flow(handle=5, count=0, credit=1))
    yield "handle too high", after(lambda client: client.send("attach", name="l", handle=1 << 20, role=True))
    yield "unknown performative", after(lambda client: client.socket.sendall(struct.pack(">IBBH", 12, 2, 0, 0) + b"\0\x53\x01\x45"))
    yield "message format", attempt(lambda: broker.connect().sender("/exchanges/amq.direct").publish(message(b""), format=1))
    deep = None
    for _ in range(40):
        deep = [deep]
    for label, payload in [("not a message", b"\xff"), ("deep annotation", message(b"", annotations={"x-deep": deep})),
                           ("deep body", encode(Described(0x77, deep)))]:
        yield label, attempt(lambda payload=payload: broker.connect().sender("/exchanges/amq.direct").publish(payload))
