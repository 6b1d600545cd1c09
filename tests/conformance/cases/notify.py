"""Publishers are notified of the outcome of their messages."""

from tests.conformance.trial import Trial, case


def await_notices(t: Trial, queue: str, count: int) -> list:
    """Waits for `count` notices. Returns the message, outcome and location of each."""
    channel = t.channel()
    t.until_count(channel, queue, count, 10)
    notices = []
    for event in t.drain(channel, queue):
        headers = event.properties["headers"]
        headers = getattr(headers, "value", headers)
        notices.append([event.properties["correlation_id"], headers["x-outcome"].value, headers["x-queue"].value])
    return sorted(notices)


@case(expected={
    "a notice": [{
        "method": "basic.get-ok", "delivery_tag": 1, "redelivered": False, "exchange": "", "routing_key": "heard-~",
        "message_count": 0, "body": "", "properties": {
            "headers": {"x-outcome": "S acknowledged", "x-queue": "S q-~", "x-exchange": "S amq.topic", "x-routing-key": "S q-~"},
            "delivery_mode": 2, "correlation_id": "m", "type": "outcome"}}],
    "nobody asked": [],
    "rejected": [["a", "rejected", "q-~"]],
    "purged": [["b", "purged", "q-~"], ["c", "purged", "q-~"]],
    "too many, and expired": [["d", "dropped", "short-~"], ["e", "expired", "short-~"]],
    "of a dead letter": [["f", "rejected", "dying-~"]],
    "the dead letter": ["x-death", "x-first-death-exchange", "x-first-death-queue", "x-first-death-reason",
                        "x-last-death-exchange", "x-last-death-queue", "x-last-death-reason"],
    "it waits": [["g", "waiting", "q-~"]],
    "and then it does not": [["g", "acknowledged", "q-~"]],
    "of every queue": [["h", "acknowledged", "dying-~"], ["h", "purged", "q-~"]],
    "nobody to tell": 0,
})
def outcomes(t: Trial):
    channel = t.channel(confirm=True)
    heard = t.queue(channel, "heard")
    dead = t.queue(channel, "dead")
    queue = t.queue(channel)
    short = t.queue(channel, "short", {"x-max-length": 1, "x-message-ttl": 300})
    dying = t.queue(channel, "dying", {"x-dead-letter-exchange": "", "x-dead-letter-routing-key": dead})
    channel.call("queue.bind", queue=queue, exchange="amq.topic", routing_key=queue)

    def put(to: str, message: str, exchange="", **headers):
        t.put(channel, to, "x", exchange=exchange, message_id=message, headers={"x-notify": heard} | headers)

    put(queue, "m", "amq.topic")
    t.drain(channel, queue)
    t.until_count(channel, heard, 1)
    yield "a notice", t.drain(t.channel(), heard)
    t.put(channel, queue, "x", message_id="plain")
    t.drain(channel, queue)
    yield "nobody asked", await_notices(t, heard, 0)
    put(queue, "a")
    got = channel.call("basic.get", queue=queue)
    channel.send("basic.reject", delivery_tag=got.delivery_tag, requeue=False)
    yield "rejected", await_notices(t, heard, 1)
    put(queue, "b")
    put(queue, "c")
    channel.call("queue.purge", queue=queue)
    yield "purged", await_notices(t, heard, 2)
    put(short, "d")
    put(short, "e")
    yield "too many, and expired", await_notices(t, heard, 2)
    put(dying, "f")
    got = channel.call("basic.get", queue=dying)
    channel.send("basic.reject", delivery_tag=got.delivery_tag, requeue=False)
    yield "of a dead letter", await_notices(t, heard, 1)
    headers = t.drain(channel, dead)[0].properties["headers"]
    yield "the dead letter", sorted(getattr(headers, "value", headers))
    put(queue, "g", **{"x-check-after": 200})
    yield "it waits", await_notices(t, heard, 1)
    t.drain(channel, queue)
    yield "and then it does not", await_notices(t, heard, 1)
    channel.call("queue.bind", queue=dying, exchange="amq.topic", routing_key=queue)
    put(queue, "h", "amq.topic")
    t.drain(channel, dying)
    channel.call("queue.purge", queue=queue)
    yield "of every queue", await_notices(t, heard, 2)
    t.put(channel, queue, "x", headers={"x-notify": t.name("nobody")})
    t.drain(channel, queue)
    yield "nobody to tell", t.until_count(channel, queue, 0)


@case(expected={
    "no queue": [406, "PRECONDITION_FAILED - invalid message: header 'x-notify' must be the name of a queue"],
    "no time": [406, "PRECONDITION_FAILED - invalid message: header 'x-check-after' must be a number of milliseconds"],
    "no right": [403, "ACCESS_REFUSED - access to exchange 'amq.default' in vhost '/' refused for user 'limited'"],
})
def refused(t: Trial):
    guest = t.channel()
    exchange = t.exchange(guest, "limited-x")
    wrong = {"no queue": ({"x-notify": 5}, {}), "no time": ({"x-notify": "q", "x-check-after": "soon"}, {}),
             "no right": ({"x-notify": "q"}, {"user": "limited", "password": "limited"})}
    for label, (headers, user) in wrong.items():
        channel = t.channel(confirm=True, **user)
        channel.publish(exchange, "k", "x", headers=headers)
        event = channel.next()
        yield label, [event.reply_code, event.reply_text]
