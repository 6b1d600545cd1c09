"""The exchange types `x-local-random`, `x-modulus-hash` and `x-recent-history`."""

from tests.conformance.trial import Trial, case

LOCAL = {"x-queue-leader-locator": "client-local"}


def bound(t: Trial, channel, exchange: str, base: str, key="", arguments=None) -> str:
    """A new queue that is bound to the exchange."""
    queue = t.queue(channel, base, arguments)
    channel.call("queue.bind", queue=queue, exchange=exchange, routing_key=key)
    return queue


def returned(channel, exchange: str) -> str:
    """The broker's first response to a mandatory message."""
    channel.publish(exchange, "key", "mandatory", mandatory=True)
    first = channel.next()
    if first.name == "basic.return":
        channel.wait("basic.ack")
    return first.name


@case(recent=True)
def local_random(t: Trial):
    channel = t.channel(confirm=True)
    exchange = t.exchange(channel, kind="x-local-random")
    yield "without bindings", returned(channel, exchange)
    queues = [bound(t, channel, exchange, base, arguments=LOCAL) for base in "ab"]
    t.put(channel, "any key", *map(str, range(40)), exchange=exchange)
    received = [t.bodies(channel, queue) for queue in queues]
    yield "each message once", sorted(map(int, received[0] + received[1])) == list(range(40))
    yield "both queues are used", all(received)


@case(recent=True)
def local_random_bindings(t: Trial):
    channel = t.channel()
    exchange = t.exchange(channel, kind="x-local-random")
    yield "with a key", t.channel().call("queue.bind", queue=t.queue(channel), exchange=exchange, routing_key="k")
    for kind in ("quorum", "stream"):
        queue = t.queue(channel, kind, {"x-queue-type": kind})
        yield kind, t.channel().call("queue.bind", queue=queue, exchange=exchange)
    yield "an exchange", t.channel().call("exchange.bind", destination=t.exchange(channel, "other"), source=exchange)


@case
def modulus_hash(t: Trial):
    channel = t.channel(confirm=True)
    exchange = t.exchange(channel, kind="x-modulus-hash")
    yield "without bindings", returned(channel, exchange)
    queues = [bound(t, channel, exchange, base, key=f"ignored {base}") for base in "abc"]
    keys = [f"key {number}" for number in range(24)]
    for publisher in (channel, t.channel(confirm=True)):
        for key in keys:
            t.put(publisher, key, key, exchange=exchange)
    received = [t.bodies(channel, queue) for queue in queues]
    yield "each message once", sorted(key for one in received for key in one) == sorted(keys * 2)
    yield "one queue per key, from any node", all(one.count(key) == 2 for one in received for key in one)
    yield "all queues are used", all(received)


@case
def recent_history(t: Trial):
    channel = t.channel(confirm=True)
    exchange = t.exchange(channel, kind="x-recent-history", arguments={"x-recent-history-length": 3})
    early = bound(t, channel, exchange, "early")
    t.put(channel, "key", *"abcd", exchange=exchange)
    t.put(channel, "key", "not stored", exchange=exchange, headers={"x-recent-history-no-store": True})
    late = bound(t, t.channel(), exchange, "late", key="ignored")
    t.until_count(channel, late, 3)
    t.put(channel, "key", "e", exchange=exchange)
    yield "bound before", t.bodies(channel, early)
    yield "bound afterwards", [[event.body, event.exchange, event.routing_key] for event in t.drain(channel, late)]
    channel.call("queue.bind", queue=late, exchange=exchange, routing_key="ignored")
    channel.quiet()
    yield "the same binding again", t.bodies(channel, late)


@case
def recent_history_without_bindings(t: Trial):
    channel = t.channel(confirm=True)
    exchange = t.exchange(channel, kind="x-recent-history")
    t.put(channel, "", *map(str, range(22)), exchange=exchange)
    yield "mandatory", returned(channel, exchange)
    queue = bound(t, channel, exchange, "q")
    t.until_count(channel, queue, 20)
    yield "the last 20", t.bodies(channel, queue)
    channel.call("exchange.delete", exchange=exchange)
    queue = bound(t, channel, t.exchange(channel, kind="x-recent-history"), "afterwards")
    channel.quiet()
    yield "after the exchange was deleted", t.bodies(channel, queue)


@case
def recent_history_length(t: Trial):
    for length in (0, -1, "5"):
        yield repr(length), t.channel().call("exchange.declare", exchange=t.name(f"x{length}"), type="x-recent-history",
                                             arguments={"x-recent-history-length": length})
