"""Messages that the broker publishes itself: events, its log and traces."""

from tests.conformance.trial import Trial, case

from .management import user, vhost

# Fields that differ between runs, or that describe Erlang processes.
PASSING = {"timestamp_in_ms", "pid", "channel", "connection", "connected_at", "metadata", "cluster_state"}


def listener(t: Trial, exchange: str, **where):
    """A channel, and a queue that receives everything from the exchange.

    Cases that listen to all events run alone, because other cases produce events faster than the queue is drained.
    """
    channel = t.channel(confirm=True, **where)
    queue = t.queue(channel, "heard")
    t.later.append(lambda: t.channel(**where).call("queue.delete", queue=queue))
    event = channel.call("queue.bind", queue=queue, exchange=exchange, routing_key="#")
    if event.name != "queue.bind-ok":
        raise RuntimeError(event.plain())
    return channel, queue


def events_about(t: Trial, channel, queue: str, about: str) -> list:
    """Events about something, each with its fields. Those of the audit log are Warren's own."""
    seen = []
    for event in t.drain(channel, queue):
        if event.routing_key.startswith("audit."):
            continue
        headers = event.properties["headers"]
        headers = getattr(headers, "value", headers)
        if about in str(headers) and "delete-in-progress" not in str(headers):
            seen.append([event.routing_key, {name: value for name, value in headers.items() if name not in PASSING}])
    return seen


def happened(t: Trial, heard, about: str, count: int) -> list:
    """Waits for `count` events about an object, and returns them."""
    seen = []
    t.eventually(lambda: seen.extend(events_about(t, *heard, about)) or len(seen) >= count)
    return seen


@case(alone=True)
def topology(t: Trial):
    heard = listener(t, "amq.rabbitmq.event")
    channel = t.channel()
    name = t.name("thing")
    channel.call("exchange.declare", exchange=name, type="topic", durable=True, arguments={"alternate-exchange": "amq.fanout"})
    yield "an exchange is made", happened(t, heard, name, 1)
    channel.call("queue.declare", queue=name, durable=True, arguments={"x-max-length": 5, "x-overflow": "drop-head"})
    yield "a queue is made", happened(t, heard, name, 1)
    channel.call("queue.declare", queue=name, durable=True, arguments={"x-max-length": 5, "x-overflow": "drop-head"})
    channel.call("queue.bind", queue=name, exchange=name, routing_key="a.#", arguments={"a": True})
    yield "it is bound", happened(t, heard, name, 1)
    channel.call("basic.qos", prefetch_count=3)
    channel.call("basic.consume", queue=name, consumer_tag="me")
    yield "it has a consumer", happened(t, heard, name, 1)
    channel.call("basic.cancel", consumer_tag="me")
    yield "it has none", happened(t, heard, name, 1)
    channel.call("queue.delete", queue=name)
    yield "it is deleted", sorted(happened(t, heard, name, 2), key=lambda event: event[0])
    channel.call("exchange.delete", exchange=name)
    yield "the exchange is deleted", happened(t, heard, name, 1)


@case(alone=True)
def people_and_rules(t: Trial):
    heard = listener(t, "amq.rabbitmq.event")
    name = t.name("one")
    t.ask("PUT", f"/api/vhosts/{name}", {})
    made = happened(t, heard, name, 9)
    yield "exchanges of a new vhost", sorted(event[1]["name"].value for event in made if event[0] == "exchange.created")
    yield "the rest", [event for event in made if event[0] != "exchange.created"]
    for what, method, path, body, count in [
        ("a user", "PUT", f"users/{name}", {"password": "x", "tags": "monitoring"}, 2),
        ("another password", "PUT", f"users/{name}", {"password": "y", "tags": ""}, 2),
        ("permissions", "PUT", f"permissions/{name}/{name}", {"configure": "a", "write": "b", "read": "c"}, 1),
        ("none", "DELETE", f"permissions/{name}/{name}", None, 1),
        ("a policy", "PUT", f"policies/{name}/p", {"pattern": "^a", "definition": {"max-length": 3}, "priority": 2}, 1),
        ("none", "DELETE", f"policies/{name}/p", None, 1),
        ("a user's limits", "PUT", f"user-limits/{name}/max-connections", {"value": 3}, 1),
        ("a parameter", "PUT", f"global-parameters/{name}", {"value": {"a": [1, "b"]}}, 1),
        ("none", "DELETE", f"global-parameters/{name}", None, 1),
        ("no user", "DELETE", f"users/{name}", None, 1),
    ]:
        t.ask(method, f"/api/{path}", body)
        yield f"{what}: {method}", happened(t, heard, name, count)
    t.ask("DELETE", f"/api/vhosts/{name}")


@case(alone=True)
def logins(t: Trial):
    heard = listener(t, "amq.rabbitmq.event")
    name = user(t, "app", "").split(":")[0]
    t.raw().open(user=name, password="wrong")
    failed = happened(t, heard, name, 3)
    yield "a wrong password", [
        [key, {name: value for name, value in fields.items() if name not in ("peer_port", "error")}]
        for key, fields in failed if key == "user.authentication.failure"]


@case(alone=True)
def the_log(t: Trial):
    channel, queue = listener(t, "amq.rabbitmq.log")

    def found():
        # Somebody else's errors are as good.
        t.raw().open(user=t.name("nobody"), password="wrong")
        return t.drain(channel, queue)

    event = t.eventually(found)[0]
    yield "a line", [event.exchange, event.properties["content_type"], event.properties["headers"], sorted(event.properties)]
    yield "it ends", event.body.endswith(b"\n")


@case
def copies_of_all_messages(t: Trial):
    name = vhost(t)
    t.ask("PUT", f"/api/permissions/{name}/guest", {"configure": ".*", "write": ".*", "read": ".*"})
    heard, queue = listener(t, "amq.rabbitmq.trace", vhost=name)
    channel = t.channel(confirm=True, vhost=name)
    one = t.queue(channel, "one")
    exchange = t.exchange(channel, kind="fanout")
    channel.call("queue.bind", queue=one, exchange=exchange)
    t.put(channel, "before", "x", exchange=exchange)
    t.ask("PUT", f"/api/vhosts/{name}", {"tracing": True})

    def copies(count: int) -> list:
        seen = []
        t.eventually(lambda: seen.extend(t.drain(heard, queue)) or len(seen) >= count)
        return [[event.exchange, event.routing_key, event.properties, event.body] for event in seen]

    yield "nothing happens", copies(0)
    t.drain(channel, one)
    copies(1)
    t.put(channel, "k", "hello", exchange=exchange, message_id="m", headers={"a": 1, "CC": ["b"]}, priority=3, timestamp=77,
          expiration="60000", content_type="text/plain", type="t", correlation_id="c", reply_to="r", app_id="a")
    yield "published", copies(1)
    got = channel.call("basic.get", queue=one)
    yield "got", copies(1)
    channel.send("basic.nack", delivery_tag=got.delivery_tag, requeue=True)
    channel.call("basic.consume", queue=one, no_ack=True)
    yield "delivered", copies(1)
    channel.publish("", one, "to a queue")
    yield "by the default exchange", copies(2)
    t.ask("PUT", f"/api/vhosts/{name}", {"tracing": False})
    t.put(channel, "after", "x", exchange=exchange)
    yield "no more", copies(0)


@case(expected={
    "before a policy wants it": [[], False],
    "consumed": [["received", "guest"], ["kept", 3], ["delivered", "guest", False], ["returned"], ["delivered", "guest", True],
                 ["acknowledged"]],
    "expired": [["received", "guest"], ["kept", 3], ["moves on", "expired"], ["moved on"]],
    "a dead letter": [["received", None], ["kept", 3], ["purged"]],
    "in another vhost": 404,
})
def where_is_my_message(t: Trial):
    name = vhost(t)
    t.ask("PUT", f"/api/permissions/{name}/guest", {"configure": ".*", "write": ".*", "read": ".*"})
    channel = t.channel(confirm=True, vhost=name)
    one = t.queue(channel, "one", {"x-dead-letter-exchange": "amq.fanout"})
    dead = t.queue(channel, "dead")
    channel.call("queue.bind", queue=dead, exchange="amq.fanout")

    def way(message: str, node=0, queue=None) -> list:
        seen = t.ask("GET", f"/api/vhosts/{name}/messages/{message}", node=node).value
        facts = {"kept": lambda event: [len(event["nodes"])], "moves on": lambda event: [event["reason"]],
                 "received": lambda event: [event.get("user")],
                 "delivered": lambda event: [event.get("user"), event["redelivered"]]}
        return [[event["event"], *facts.get(event["event"], lambda _: [])(event)] for event in seen["events"]
                if queue in (None, event["queue"])], seen["traced"]

    t.put(channel, one, "x", message_id="early")
    t.drain(channel, one)
    yield "before a policy wants it", way("early")
    t.ask("PUT", f"/api/policies/{name}/traced", {"pattern": "", "definition": {"trace": True}})
    t.put(channel, one, "x", message_id="a/b")
    got = channel.call("basic.get", queue=one)
    channel.send("basic.nack", delivery_tag=got.delivery_tag, requeue=True)
    t.eventually(lambda: len(way("a%2Fb")[0]) >= 4)
    got = channel.call("basic.get", queue=one)
    channel.send("basic.ack", delivery_tag=got.delivery_tag)
    t.eventually(lambda: len(way("a%2Fb")[0]) >= 6)
    yield "consumed", way("a%2Fb", node=1)[0]
    t.put(channel, one, "x", message_id="late", expiration="1")
    t.until_count(channel, dead, 1)
    channel.call("queue.purge", queue=dead)
    t.eventually(lambda: len(way("late")[0]) >= 7)
    yield "expired", way("late", queue=one)[0]
    yield "a dead letter", way("late", queue=dead)[0]
    yield "in another vhost", t.ask("GET", "/api/vhosts/nowhere/messages/late").status
