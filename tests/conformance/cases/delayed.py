"""Delayed messages. Debian does not package RabbitMQ's plugin, so the cases state their expected observations."""

import time

from tests.conformance.trial import Trial, case


def delaying(t: Trial, kind="direct") -> tuple:
    channel = t.channel(confirm=True)
    exchange = t.exchange(channel, kind="x-delayed-message", arguments={"x-delayed-type": kind})
    queue = t.queue(channel)
    channel.call("queue.bind", queue=queue, exchange=exchange, routing_key="k")
    return channel, exchange, queue


@case(expected={"confirmed": [], "not at once": [], "then": ["later"]})
def after_its_time(t: Trial):
    channel, exchange, queue = delaying(t)
    started = time.monotonic()
    yield "confirmed", t.put(channel, "k", "later", exchange=exchange, headers={"x-delay": 1500 * t.pace})
    yield "not at once", t.bodies(channel, queue)
    t.until_count(channel, queue, 1)
    yield "then", t.bodies(channel, queue) if time.monotonic() - started >= 1.5 * t.pace else "too early"


@case(expected={"not at once": [], "then": ["text", "fraction"], "the header": [["I", -1200], ["I", -1600]]})
def written_otherwise(t: Trial):
    channel, exchange, queue = delaying(t)
    started = time.monotonic()
    t.put(channel, "k", "fraction", exchange=exchange, headers={"x-delay": 1600 * t.pace + 0.5})
    t.put(channel, "k", "text", exchange=exchange, headers={"x-delay": str(1200 * t.pace)})
    yield "not at once", t.bodies(channel, queue)
    t.until_count(channel, queue, 2)
    events = t.drain(channel, queue)
    yield "then", [event.body.decode() for event in events] if time.monotonic() - started >= 1.6 * t.pace else "too early"
    yield "the header", [[delay.type, delay.value / t.pace] for delay in (event.properties["headers"]["x-delay"] for event in events)]


@case(expected={"at once": ["a", "b", "c"]})
def without_a_delay(t: Trial):
    channel, exchange, queue = delaying(t)
    t.put(channel, "k", "a", exchange=exchange)
    t.put(channel, "k", "b", exchange=exchange, headers={"x-delay": 0})
    t.put(channel, "k", "c", exchange=exchange, headers={"x-delay": "nonsense"})
    t.until_count(channel, queue, 3, 2)
    yield "at once", t.bodies(channel, queue)


@case(expected={"order": ["short", "middle", "long"]})
def by_their_times(t: Trial):
    channel, exchange, queue = delaying(t)
    for body, delay in (("long", 2000), ("short", 400), ("middle", 1200)):
        t.put(channel, "k", body, exchange=exchange, headers={"x-delay": delay * t.pace})
    t.until_count(channel, queue, 3)
    yield "order", t.bodies(channel, queue)


@case(expected={"routed when its time comes": [[], ["m"]]})
def to_what_is_bound_by_then(t: Trial):
    channel, exchange, queue = delaying(t, "topic")
    other = t.queue(channel, "other")
    t.put(channel, "a.b", "m", exchange=exchange, headers={"x-delay": 1200 * t.pace})
    channel.call("queue.bind", queue=other, exchange=exchange, routing_key="a.*")
    t.until_count(channel, other, 1)
    yield "routed when its time comes", [t.bodies(channel, queue), t.bodies(channel, other)]


@case(expected={"no type": ["channel.close", 406], "an unknown type": ["connection.close", 503]})
def arguments(t: Trial):
    for label, arguments in (("no type", {}), ("an unknown type", {"x-delayed-type": "nonsense"})):
        event = t.channel().call("exchange.declare", exchange=t.name("x"), type="x-delayed-message", arguments=arguments)
        yield label, [event.name, event.arguments.get("reply_code")]


def waiting(t: Trial, exchange: str) -> list:
    """The IDs of the scheduled messages by due time, as every node reports them."""
    pages = [t.ask("GET", f"/api/exchanges/%2F/{exchange}/scheduled", node=node).value for node in range(3)]
    reported = [[message["id"] for message in page["messages"]] for page in pages]
    return reported[0] if all(ids == reported[0] for ids in reported) else reported


def order(t: Trial, channel, exchange: str, what: str, id: str, **headers) -> list:
    """Cancels or reschedules a message. Returns any event that precedes the confirm."""
    channel.publish(exchange, "k", "", mandatory=True, message_id=id, headers={"x-scheduled": what} | headers)
    event = channel.wait("basic.ack", "basic.nack", "basic.return")
    if event is None or event.name != "basic.return":
        return [event and event.name]
    return [event.name, event.reply_text, channel.wait("basic.ack", "basic.nack").name]


@case(expected={
    "waits": ["now", "a", "b", "c"],
    "cancelled": ["basic.ack"],
    "moved": [["basic.ack"], ["basic.ack"]],
    "waits then": ["b", "now"],
    "delivered": ["in time"],
    "unknown": [["basic.return", "NO_ROUTE", "basic.ack"], ["basic.return", "NO_ROUTE", "basic.ack"]],
    "waits in the end": ["now"],
})
def cancelled_and_moved(t: Trial):
    channel, exchange, queue = delaying(t)
    for id, delay in (("c", 3_000_000), ("a", 1_000_000), ("b", 2_000_000), ("now", 500_000)):
        t.put(channel, "k", id, exchange=exchange, message_id=id, headers={"x-delay": delay})
    yield "waits", waiting(t, exchange)
    yield "cancelled", order(t, channel, exchange, "cancel", "a")
    yield "moved", [order(t, channel, exchange, "move", "now", **{"x-delay": 4_000_000}),
                    order(t, channel, exchange, "move", "c", **{"x-delay": 1_000})]
    t.until_count(channel, queue, 1)
    yield "waits then", waiting(t, exchange)
    yield "delivered", ["in time" if t.bodies(channel, queue) == ["c"] else "something else"]
    yield "unknown", [order(t, channel, exchange, "cancel", id) for id in ("a", "c")]
    t.ask("DELETE", f"/api/exchanges/%2F/{exchange}/scheduled/b")
    yield "waits in the end", waiting(t, exchange)


@case(expected={
    "without a confirm": ["moved", "left"],
    "no id": ["channel.close", 406],
    "no time": ["channel.close", 406],
    "elsewhere": ["cancel"],
})
def orders_in_a_row(t: Trial):
    channel, exchange, queue = delaying(t)
    # An order finds what its channel has published before it, and counts before what follows.
    for id, headers in (("left", {"x-delay": 600 * t.pace}), ("gone", {"x-delay": 300 * t.pace}), ("gone", {"x-scheduled": "cancel"}),
                        ("moved", {"x-delay": 3_000_000}), ("moved", {"x-scheduled": "move", "x-delay": 200})):
        channel.publish(exchange, "k", id, message_id=id, headers=headers)
    t.until_count(channel, queue, 2)
    yield "without a confirm", t.bodies(channel, queue)
    for label, id, headers in (("no id", None, {"x-scheduled": "cancel"}), ("no time", "a", {"x-scheduled": "move"})):
        other = t.channel()
        other.publish(exchange, "k", "", headers=headers, **({"message_id": id} if id else {}))
        event = other.wait("channel.close")
        yield label, [event.name, event.arguments.get("reply_code")]
    t.put(channel, queue, "cancel", message_id="a", headers={"x-scheduled": "cancel"})
    yield "elsewhere", t.bodies(channel, queue)


@case(expected={
    "moved": [[204], [204]],
    "waits": ["b", "a"],
    "cancelled": [[204], [404, "not_found"]],
    "pages": [["b"], True, ["c"], False],
    "refused": [[400, "bad_request"], [400, "bad_request"], [404, "Object Not Found"]],
})
def over_http(t: Trial):
    channel, exchange, _ = delaying(t)
    path = f"/api/exchanges/%2F/{exchange}/scheduled"
    for id in ("a", "b", "c"):
        t.put(channel, "k", id, exchange=exchange, message_id=id, headers={"x-delay": 1_000_000})
    t.ask("DELETE", f"{path}/c")
    at = int(time.time() * 1000) + 500_000
    yield "moved", [t.ask("PUT", f"{path}/a", {"delay": 900_000}, node=1), t.ask("PUT", f"{path}/b", {"at": at}, node=2)]
    yield "waits", waiting(t, exchange)
    yield "cancelled", [t.ask("DELETE", f"{path}/a", node=node) for node in (1, 2)]
    t.put(channel, "k", "c", exchange=exchange, message_id="c", headers={"x-delay": 1_000_000})
    first = t.ask("GET", f"{path}?count=1").value
    second = t.ask("GET", f"{path}?count=1&after={first['next']}").value
    yield "pages", [[one["id"] for one in first["messages"]], "next" in first,
                    [one["id"] for one in second["messages"]], "next" in second]
    yield "refused", [t.ask("PUT", f"{path}/b", {}), t.ask("GET", "/api/exchanges/%2F/amq.direct/scheduled"),
                      t.ask("GET", "/api/exchanges/%2F/missing/scheduled")]
