"""Quorum queues: priorities, delivery limits, dead-letter strategies and group size."""

from tests.conformance.trial import Trial, case

QUORUM = {"x-queue-type": "quorum"}


def quorum(t: Trial, base="q", arguments=None) -> tuple:
    """A confirming channel and a quorum queue."""
    channel = t.channel(confirm=True)
    return channel, t.queue(channel, base, QUORUM | (arguments or {}))


def consumer(t: Trial, queue: str, priority: int, prefetch=10):
    """A channel that consumes with the given consumer priority."""
    channel = t.channel()
    channel.call("basic.qos", prefetch_count=prefetch)
    channel.call("basic.consume", queue=queue, consumer_tag="c", arguments={"x-priority": priority})
    return channel


def bodies(events: list) -> list:
    return [event.body.decode() for event in events]


def deliveries(t: Trial, base: str, arguments: dict) -> int:
    """Requeues a message until it is dead-lettered or was delivered 25 times. Returns the number of deliveries."""
    dead = t.queue(t.channel(), f"{base} dead")
    channel, queue = quorum(t, base, arguments | {"x-dead-letter-exchange": "", "x-dead-letter-routing-key": dead})
    t.put(channel, queue, "poison")
    worker = consumer(t, queue, 0, prefetch=1)
    worker.call("basic.consume", queue=dead, consumer_tag="dead")
    for count in range(25):
        event = worker.next()
        if event.consumer_tag == "dead":
            return count
        worker.send("basic.nack", delivery_tag=event.delivery_tag, requeue=True)
    return 25


@case(recent=True)
def message_priorities(t: Trial):
    for label, priorities in (("normal first", [0] * 4 + [9] * 6), ("high first", [9] * 6 + [0] * 4),
                              ("two levels", [None, 4, 1, 5, 255, 6])):
        channel, queue = quorum(t, label)
        for number, priority in enumerate(priorities):
            t.put(channel, queue, f"{number}: {priority}", priority=priority)
        yield f"{label}: consumed", bodies(consumer(t, queue, 0, prefetch=20).take(len(priorities)))


@case(recent=True)
def returned_before_high_priority(t: Trial):
    channel, queue = quorum(t)
    t.put(channel, queue, "normal")
    taken = channel.call("basic.get", queue=queue)
    t.put(channel, queue, "high", priority=9)
    channel.send("basic.nack", delivery_tag=taken.delivery_tag, requeue=True)
    t.until_count(channel, queue, 2)
    yield "order", t.bodies(channel, queue)


@case
def consumer_priorities(t: Trial):
    channel, queue = quorum(t)
    low = consumer(t, queue, 1)
    high = consumer(t, queue, 5, prefetch=2)
    t.put(channel, queue, *"abcd")
    yield "high, up to its prefetch", bodies(high.take(2))
    yield "low", bodies(low.take(2))


@case(recent=True)
def single_active_consumer_by_priority(t: Trial):
    channel, queue = quorum(t, arguments={"x-single-active-consumer": True})
    low = consumer(t, queue, 1)
    t.put(channel, queue, "a")
    yield "the first consumer is active", bodies(low.take(1))
    middle = consumer(t, queue, 3)
    high = consumer(t, queue, 5)
    t.put(channel, queue, "b")
    yield "no deliveries before the acknowledgement", [bodies(one.quiet()) for one in (low, middle, high)]
    low.send("basic.ack", delivery_tag=1)
    yield "the highest priority takes over", bodies(high.take(1))
    high.send("basic.ack", delivery_tag=1)
    high.call("basic.cancel", consumer_tag="c")
    t.put(channel, queue, "c")
    yield "then the next highest", bodies(middle.take(1))


@case
def delivery_count(t: Trial):
    channel, queue = quorum(t)
    t.put(channel, queue, "a")
    worker = consumer(t, queue, 0)
    for label in ("first", "second", "third"):
        event = worker.next()
        yield label, [event.redelivered, event.properties.get("headers", {}).get("x-delivery-count")]
        worker.send("basic.nack", delivery_tag=event.delivery_tag, requeue=True)


@case
def default_delivery_limit(t: Trial):
    yield "deliveries, of at most 25", deliveries(t, "q", {})


@case(recent=True)
def negative_delivery_limit(t: Trial):
    for label, argument, policy, operator in (
            ("argument", -1, None, None), ("policy", None, -1, None), ("argument under a policy", -1, 2, None),
            ("policy under an argument", 2, -1, None), ("policy under an operator policy", None, -1, 2),
            ("operator policy over a policy", None, 2, -1)):
        for kind, limit in (("policies", policy), ("operator-policies", operator)):
            if limit is not None:
                yield f"{label}: {kind}", t.policy(t.name(label), {"delivery-limit": limit}, kind)
        arguments = {} if argument is None else {"x-delivery-limit": argument}
        yield f"{label}: deliveries, of at most 25", deliveries(t, label, arguments)


@case
def dead_letter_strategy_by_policy(t: Trial):
    channel = t.channel(confirm=True)
    exchange = t.exchange(channel, kind="fanout")
    definition = {"dead-letter-strategy": "at-least-once", "overflow": "reject-publish", "dead-letter-exchange": exchange}
    yield "unknown strategy", t.policy(t.name("other"), {"dead-letter-strategy": "twice"})
    for base, arguments in (("kept", {}), ("dropped", {"x-dead-letter-strategy": "at-most-once"})):
        t.policy(t.name(base), definition)
        queue = t.queue(channel, base, QUORUM | arguments)
        t.put(channel, queue, base)
        channel.send("basic.reject", delivery_tag=channel.call("basic.get", queue=queue).delivery_tag, requeue=False)
    channel.quiet(1)
    dead = t.queue(channel, "dead")
    channel.call("queue.bind", queue=dead, exchange=exchange)
    t.until_count(channel, dead, 1)
    channel.quiet()
    yield "arrived after the binding", t.bodies(channel, dead)


@case
def initial_group_size(t: Trial):
    for kind, argument in (("quorum", "x-quorum-initial-group-size"), ("stream", "x-initial-cluster-size")):
        queue = t.queue(t.channel(), kind, {"x-queue-type": kind, argument: 1})
        yield f"{kind}: members", len(t.queue_row(queue, lambda row: row.get("members"))["members"])


@case
def global_prefetch(t: Trial):
    channel, queue = quorum(t)
    channel.call("basic.qos", prefetch_count=1, **{"global": True})
    yield "consume", channel.call("basic.consume", queue=queue, consumer_tag="c")


@case
def conditional_delete(t: Trial):
    for condition in ("if_unused", "if_empty"):
        channel, queue = quorum(t, condition)
        yield condition, channel.call("queue.delete", queue=queue, **{condition: True})


@case(recent=True)
def rejects_only_above_its_limit(t: Trial):
    for label, limit, body in (("two", {"x-max-length": 2}, "x"), ("zero", {"x-max-length": 0}, "x"),
                               ("bytes", {"x-max-length-bytes": 10}, "x" * 20)):
        channel, queue = quorum(t, label, limit | {"x-overflow": "reject-publish"})
        yield f"{label}: rejected", len(t.put(channel, queue, *[body] * 5))
        yield f"{label}: kept", len(t.drain(channel, queue))


@case(recent=True)
def overflow_of_the_policy_wins(t: Trial):
    t.policy(t.name("q"), {"overflow": "reject-publish"})
    channel, queue = quorum(t, arguments={"x-max-length": 2, "x-overflow": "drop-head"})
    yield "rejected", len(t.put(channel, queue, *"abcde"))
    yield "kept", t.bodies(channel, queue)


@case(recent=True)
def get_with_single_active_consumer(t: Trial):
    channel, queue = quorum(t, arguments={"x-single-active-consumer": True})
    t.put(channel, queue, "a")
    yield "get", channel.call("basic.get", queue=queue)
