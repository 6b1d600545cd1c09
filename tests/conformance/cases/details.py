"""Options that frameworks commonly send, and that RabbitMQ interprets in its own way."""

from tests.conformance.trial import Trial, case


@case
def leader_locators(t: Trial):
    for kind, key, names in (
            ("quorum", "x-queue-leader-locator", ("client-local", "balanced", "random", "least-leaders", "other")),
            ("stream", "x-queue-leader-locator", ("client-local", "balanced", "random", "least-leaders", "other")),
            ("classic", "x-queue-master-locator", ("client-local", "min-masters", "random"))):
        for name in names:
            queue = t.name(f"{kind} {name}")
            arguments = {"x-queue-type": kind, key: name}
            for again in ("", " again"):
                yield f"{kind} {name}{again}", t.channel().call("queue.declare", queue=queue, durable=True, arguments=arguments)


@case
def an_exclusive_queue_is_never_durable(t: Trial):
    connection = t.connect()
    for durable in (True, False):
        name = t.name(f"durable {durable}")
        for label, now in (("first", durable), ("otherwise", not durable)):
            yield f"{label}, durable {now}", connection.channel().call("queue.declare", queue=name, exclusive=True, durable=now)
    for kind in ("quorum", "stream"):
        yield kind, connection.channel().call("queue.declare", queue=t.name(kind), exclusive=True, durable=True,
                                              arguments={"x-queue-type": kind})


@case
def exclusive_consumers_of_what_is_shared(t: Trial):
    for label, arguments in (("quorum", {"x-queue-type": "quorum"}), ("stream", {"x-queue-type": "stream"}),
                             ("single active", {"x-queue-type": "quorum", "x-single-active-consumer": True})):
        queue = t.queue(t.channel(), label, arguments)
        for tag, exclusive in (("first", True), ("second", True), ("plain", False)):
            channel = t.channel()
            channel.call("basic.qos", prefetch_count=1)
            yield f"{label}: {tag}", channel.call("basic.consume", queue=queue, consumer_tag=tag, exclusive=exclusive)


@case
def an_exclusive_consumer_of_a_quorum_queue_gets_its_share(t: Trial):
    channel, queue = t.filled(arguments={"x-queue-type": "quorum"})
    consumers = [t.channel() for _ in range(2)]
    for number, consumer in enumerate(consumers):
        consumer.call("basic.consume", queue=queue, consumer_tag=f"c{number}", exclusive=True)
    t.put(channel, queue, "a", "b", "c", "d")
    yield "each", [len(consumer.take(2)) for consumer in consumers]
