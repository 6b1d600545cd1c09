"""A channel's operations take effect in order, and a reply means that the effect is visible on every node. These cases
therefore never poll."""

from tests.conformance.trial import Trial, case

# Enough repetitions to expose a rare race.
TURNS = 12


def outcomes(seen: list) -> list:
    """The distinct values, in order of appearance."""
    return [one for at, one in enumerate(seen) if one not in seen[:at]]


def close(channel) -> None:
    channel.call("channel.close", reply_code=200)


def hang_up(channel) -> None:
    channel.connection.send("connection.close", reply_code=200)
    channel.connection.wait("connection.close-ok")


def got(channel, queue: str) -> str:
    """Gets and removes one message."""
    event = channel.call("basic.get", queue=queue, no_ack=True)
    return event.body.decode() if event.body is not None else event.name


@case
def auto_delete_queue_declared_again(t: Trial):
    def turn(number: int, leave) -> list:
        channel = t.channel()
        queue = t.name(f"{leave.__name__}-{number}")
        channel.call("queue.declare", queue=queue, auto_delete=True)
        channel.call("basic.consume", queue=queue, consumer_tag="c")
        leave(channel)
        other = t.channel()
        seen = [t.count(other, queue)]
        other = t.channel()
        seen.append(other.call("queue.declare", queue=queue, auto_delete=True).name)
        other.publish("", queue, "x", mandatory=True)
        return [one if isinstance(one, str) else one.reply_code for one in [*seen, got(other, queue)]]

    def cancel(channel) -> None:
        channel.call("basic.cancel", consumer_tag="c")

    for leave in (cancel, close, hang_up):
        yield f"after {leave.__name__}", outcomes([turn(number, leave) for number in range(TURNS)])


@case
def what_was_held_is_back(t: Trial):
    def turn(queue: str, leave) -> str:
        holder = t.channel()
        held = holder.call("basic.get", queue=queue)
        leave(holder)
        return f"{held.name}, {t.count(t.channel(), queue)}"

    def error(channel) -> None:
        channel.call("queue.declare", queue="amq.gen-none", passive=True)

    queue = t.queue(channel := t.channel(confirm=True))
    t.put(channel, queue, "job")
    for leave in (close, hang_up, error):
        yield f"after {leave.__name__}", outcomes([turn(queue, leave) for _ in range(TURNS)])


@case
def what_was_given_back_is_back(t: Trial):
    queue = t.queue(channel := t.channel(confirm=True))
    t.put(channel, queue, *"abc")
    seen = []
    for _ in range(TURNS):
        holder = t.channel()
        holder.hold(queue, 3)
        holder.call("basic.recover", requeue=True)
        seen.append(t.count(t.channel(), queue))
    yield "after recover-ok", outcomes(seen)


@case
def what_was_published_is_there(t: Trial):
    def turn(number: int, leave) -> list:
        channel = t.channel()
        queue = t.queue(channel, f"{leave.__name__}-{number}")
        for body in "abc":
            channel.publish("", queue, body, delivery_mode=2)
        leave(channel)
        return t.bodies(t.channel(), queue)

    for leave in (close, hang_up):
        yield f"after {leave.__name__}", outcomes([turn(number, leave) for number in range(TURNS)])


@case
def exclusive_place_is_free(t: Trial):
    def cancel(channel) -> None:
        channel.call("basic.cancel", consumer_tag="c")

    queue = t.queue(t.channel())
    for leave in (cancel, close, hang_up):
        seen = []
        for _ in range(TURNS):
            channel = t.channel()
            seen.append(channel.call("basic.consume", queue=queue, consumer_tag="c", exclusive=True).name)
            leave(channel)
        yield f"after {leave.__name__}", outcomes(seen)
        hang_up(channel)


@case
def exclusive_queue_is_gone(t: Trial):
    def error(channel) -> None:
        channel.send("basic.qos", prefetch_size=1)
        channel.connection.wait("connection.close")

    for leave in (hang_up, error):
        seen = []
        for _ in range(TURNS):
            channel = t.channel()
            seen.append(channel.call("queue.declare", queue=t.name("mine"), exclusive=True).name)
            leave(channel)
        yield f"after {leave.__name__}", outcomes(seen)


@case
def cancelled_behind_publishes(t: Trial):
    seen = []
    for number in range(TURNS):
        channel = t.channel()
        queue = t.queue(channel, f"q-{number}")
        for tag, priority in (("high", 2), ("low", 1)):
            channel.call("basic.consume", queue=queue, consumer_tag=tag, no_ack=True, arguments={"x-priority": priority})
        for body in range(10):
            channel.publish("", queue, str(body))
        channel.call("basic.cancel", consumer_tag="high")
        for body in range(10, 20):
            channel.publish("", queue, str(body))
        seen.append([f"{event.body.decode()} {event.consumer_tag}" for event in channel.take(20)])
    yield "deliveries", outcomes(seen)


def shortened(t: Trial, look) -> list:
    """The result of inspecting a queue with a limit of ten, directly after eleven publishes."""
    seen = []
    for number in range(TURNS):
        channel = t.channel()
        queue = t.queue(channel, f"q-{number}", arguments={"x-max-length": 10})
        for body in range(11):
            channel.publish("", queue, str(body))
        seen.append(look(channel, queue))
    return outcomes(seen)


@case
def shortened_before_the_next_get(t: Trial):
    yield "head", shortened(t, got)


# RabbitMQ reports the number that has arrived so far.
@case(expected={"ready": [[10, 0]]})
def shortened_before_it_is_counted(t: Trial):
    yield "ready", shortened(t, t.count)


@case
def full_queue_before_the_next_get(t: Trial):
    seen = []
    for number in range(TURNS):
        channel, queue = t.filled(*"abc", base=f"q-{number}", arguments={"x-max-length": 3})
        channel.publish("", queue, "d")
        seen.append(got(channel, queue))
    yield "head", outcomes(seen)


@case
def urgent_message_before_the_next_get(t: Trial):
    seen = []
    for number in range(TURNS):
        channel, queue = t.filled(*"abc", base=f"q-{number}", arguments={"x-max-priority": 5})
        channel.publish("", queue, "urgent", priority=5)
        seen.append(got(channel, queue))
    yield "head", outcomes(seen)


@case
def purged_and_deleted_behind_publishes(t: Trial):
    for method in ("queue.purge", "queue.delete"):
        seen = []
        for number in range(TURNS):
            channel = t.channel()
            queue = t.queue(channel, f"{method}-{number}")
            for body in "abc":
                channel.publish("", queue, body)
            seen.append(channel.call(method, queue=queue).message_count)
        yield method, outcomes(seen)


@case
def deleted_before_its_consumers_are_told(t: Trial):
    seen = []
    for number in range(TURNS):
        channel = t.channel()
        queue = t.queue(channel, f"q-{number}")
        for tag in ("a", "b"):
            channel.call("basic.consume", queue=queue, consumer_tag=tag)
        channel.send("queue.delete", queue=queue)
        seen.append([event.name for event in channel.take(3)])
    yield "on the same channel", outcomes(seen)


@case
def taking_away_what_has_gone(t: Trial):
    channel = t.channel()
    queue = t.queue(channel)
    exchange = t.exchange(channel)
    for name in ("queue.delete", "queue.unbind", "exchange.delete"):
        channel.call("queue.bind", queue=queue, exchange=exchange, routing_key="k")
        for other in [t.channel() for _ in range(3)]:
            how = {"queue.delete": {"queue": queue}, "exchange.delete": {"exchange": exchange},
                   "queue.unbind": {"queue": queue, "exchange": exchange, "routing_key": "k"}}[name]
            other.send(name, **how)
            yield name, other.next().name


@case
def queue_deleted_before_the_commit(t: Trial):
    channel = t.channel()
    other = t.channel()
    channel.call("tx.select")
    gone = t.queue(other, "gone")
    stays = t.queue(other, "stays")
    channel.publish("", gone, "to nobody", mandatory=True)
    channel.publish("", stays, "kept", mandatory=True)
    channel.call("basic.qos")
    other.call("queue.delete", queue=gone)
    channel.send("tx.commit")
    yield "commit", [event.name for event in channel.take(2)]
    yield "kept", t.bodies(other, stays)


@case
def returns_of_a_commit(t: Trial):
    queue = t.queue(channel := t.channel(confirm=True))
    t.put(channel, queue, "job")
    seen = []
    for _ in range(TURNS):
        holder = t.channel()
        holder.call("tx.select")
        held = holder.call("basic.get", queue=queue)
        holder.send("basic.nack", delivery_tag=held.delivery_tag, requeue=True)
        holder.call("tx.commit")
        seen.append(t.count(t.channel(), queue))
    yield "after commit-ok", outcomes(seen)


@case
def channel_prefetch_and_no_ack(t: Trial):
    channel = t.channel()
    queue = t.queue(channel, "acked")
    other = t.queue(channel, "not-acked")
    channel.call("basic.qos", prefetch_count=1, **{"global": True})
    channel.call("basic.consume", queue=queue, consumer_tag="acks")
    channel.publish("", queue, "held")
    first = channel.next()
    channel.call("basic.consume", queue=other, consumer_tag="does not", no_ack=True)
    channel.publish("", other, "waits")
    yield "while the channel is full", channel.quiet()
    channel.send("basic.ack", delivery_tag=first.delivery_tag)
    yield "then", channel.next().consumer_tag
