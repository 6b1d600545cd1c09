"""Delivery acknowledgement timeouts of a queue."""

from tests.conformance.trial import Trial, case


def held(t: Trial, base: str, kind: str, argument: int | None = None, policy: int | None = None):
    """A channel that holds an unacknowledged delivery from a queue with the given timeouts."""
    if policy is not None:
        t.policy(t.name(base), {"consumer-timeout": policy})
    channel = t.channel(confirm=True)
    queue = t.queue(channel, base, {"x-queue-type": kind} | ({} if argument is None else {"x-consumer-timeout": argument}))
    t.put(channel, queue, "a")
    channel.call("basic.consume", queue=queue, consumer_tag=t.name(base))
    channel.wait("basic.deliver")
    return channel


@case(recent=True)
def by_argument_or_policy(t: Trial):
    channels = {"classic": held(t, "classic", "classic", argument=1000),
                "quorum": held(t, "quorum", "quorum", argument=1000),
                "policy": held(t, "policy", "quorum", policy=1000),
                "lower argument": held(t, "lower argument", "classic", argument=1000, policy=60000),
                "lower policy": held(t, "lower policy", "classic", argument=60000, policy=1000)}
    for label, channel in channels.items():
        yield label, channel.next()
        yield f"{label}: requeued", t.until_count(t.channel(), t.name(label), 1)


@case(recent=True)
def in_the_consumer_list(t: Trial):
    for base, argument, policy in (("default", None, None), ("argument", 60000, None), ("policy", None, 70000)):
        held(t, base, "classic", argument, policy)
    for base in ("default", "argument", "policy"):
        row = t.queue_row(t.name(base), lambda row: row.get("consumer_details"))
        yield base, row["consumer_details"][0]["consumer_timeout"]
