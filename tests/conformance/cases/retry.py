"""Retry delays, and redrive from a parking queue. RabbitMQ has the former since 4.3 and the latter only as a shovel, so
the cases state their expected observations."""

import time

from tests.conformance.trial import Trial, case

PAUSE = 0.7


def held(t: Trial, channel, queue: str):
    """Waits for the next message and takes it. How long that took, and how often it was returned."""
    started = time.monotonic()
    event = t.eventually(lambda: (lambda got: got if got.name == "basic.get-ok" else None)(channel.call("basic.get", queue=queue)))
    return event, time.monotonic() - started


@case(expected={
    "not at once": "basic.get-empty",
    "pauses": ["long enough", "long enough"],
    "counted": [None, "l 1", "l 2"],
    "parked": ["m"],
})
def rests_longer_each_time(t: Trial):
    channel, parked = t.filled(base="parked")
    queue = t.queue(channel, arguments={
        "x-queue-type": "quorum", "x-delivery-limit": 2, "x-dead-letter-exchange": "", "x-dead-letter-routing-key": parked,
        "x-delayed-retry-type": "all", "x-delayed-retry-min": int(PAUSE * t.pace * 1000)})
    t.put(channel, queue, "m")
    pauses = []
    counted = []
    for times in range(3):
        event, took = held(t, channel, queue)
        pauses += ["long enough" if took >= PAUSE * times else took] if times else []
        counted.append((event.properties.get("headers") or {}).get("x-delivery-count"))
        channel.send("basic.nack", delivery_tag=event.delivery_tag, requeue=True)
        if not times:
            yield "not at once", channel.call("basic.get", queue=queue).name
    yield "pauses", pauses
    yield "counted", counted
    yield "parked", t.bodies(channel, parked, 5)


@case(expected={"recovered": "basic.get-ok", "of a closed channel": "basic.get-ok", "by the policy": "basic.get-empty"})
def only_what_a_client_returns_rests(t: Trial):
    channel = t.channel(confirm=True)
    name = t.name("lazy")
    t.ask("PUT", f"/api/policies/%2F/{name}", {"pattern": f"^{name}$", "definition": {"delayed-retry-min": 600_000}})
    t.later.append(lambda: t.ask("DELETE", f"/api/policies/%2F/{name}"))
    queue = t.queue(channel, "lazy")
    t.put(channel, queue, "m")
    channel.call("basic.get", queue=queue)
    channel.call("basic.recover", requeue=True)
    yield "recovered", channel.call("basic.get", queue=queue).name
    channel.call("basic.recover", requeue=True)
    other = t.channel()
    other.call("basic.get", queue=queue)
    other.call("channel.close")
    event, _ = held(t, channel, queue)
    yield "of a closed channel", event.name
    channel.send("basic.reject", delivery_tag=event.delivery_tag, requeue=True)
    yield "by the policy", channel.call("basic.get", queue=queue).name


@case(expected={"refused": [["channel.close", 406]] * 4})
def checked(t: Trial):
    refused = []
    for key, value in (("type", "often"), ("min", -1), ("max", "long"), ("multiplier", 0)):
        event = t.channel().call("queue.declare", queue=t.name("q"), arguments={f"x-delayed-retry-{key}": value})
        refused.append([event.name, event.arguments.get("reply_code")])
    yield "refused", refused


@case(expected={
    "moved": [200, {"left": {}, "more": 0, "moved": 2}],
    "back home": [["a", None], ["b", None]],
    "in part": [200, {"left": {}, "more": 0, "moved": 1}],
    "elsewhere": ["b"],
    "what stays": [200, {"left": {"the queue in which it died is not known": 1}, "more": 0, "moved": 1}],
    "is still there": ["alien"],
    "refused": [[404, "not_found"], [404, "not_found"], [400, "bad_request"]],
})
def back_from_a_parking_queue(t: Trial):
    channel = t.channel(confirm=True)
    parked = t.queue(channel, "parked")
    other = t.queue(channel, "other")
    queue = t.queue(channel, arguments={"x-dead-letter-exchange": "", "x-dead-letter-routing-key": parked})

    def die():
        for _ in range(2):
            event, _ = held(t, channel, queue)
            channel.send("basic.reject", delivery_tag=event.delivery_tag, requeue=False)
        t.until_count(channel, parked, 2)

    def redrive(**what):
        return t.ask("POST", f"/api/queues/%2F/{parked}/redrive", what, node=1)

    t.put(channel, queue, "a", "b")
    die()
    yield "moved", redrive()
    t.until_count(channel, queue, 2)
    events = [held(t, channel, queue)[0] for _ in range(2)]
    yield "back home", [[event.body.decode(), event.properties.get("headers")] for event in events]
    channel.call("basic.recover", requeue=True)
    die()
    # The first one goes back to its queue, and the second one elsewhere.
    yield "in part", redrive(count=1)
    redrive(to=other)
    yield "elsewhere", t.bodies(channel, other)
    t.put(channel, parked, "alien")
    t.put(channel, queue, "c")
    t.drain(channel, queue)
    t.put(channel, queue, "a")
    event, _ = held(t, channel, queue)
    channel.send("basic.reject", delivery_tag=event.delivery_tag, requeue=False)
    t.until_count(channel, parked, 2)
    yield "what stays", redrive()
    yield "is still there", t.bodies(channel, parked, timeout=5)
    missing = t.ask("POST", "/api/queues/%2F/missing/redrive", {})
    yield "refused", [missing, redrive(to="missing"), redrive(to=parked)]
