"""Policy keys, and the queue types that they apply to."""

from tests.conformance.trial import Trial, case

from .management import vhost
from .stream import STREAM, offsets, reader

KEYS = {
    "alternate-exchange": "x", "consumer-timeout": 60000, "dead-letter-exchange": "x", "dead-letter-routing-key": "k",
    "dead-letter-strategy": "at-least-once", "delivery-limit": 5, "expires": 60000, "federation-upstream": "u",
    "federation-upstream-pattern": "u", "federation-upstream-set": "all", "ha-mode": "all", "initial-cluster-size": 1,
    "max-age": "1h", "max-in-memory-bytes": 5, "max-in-memory-length": 5, "max-length": 5, "max-length-bytes": 5,
    "message-ttl": 5, "overflow": "reject-publish", "queue-leader-locator": "balanced",
    "queue-master-locator": "client-local", "queue-mode": "lazy", "queue-version": 2, "shards-per-node": 2,
    "stream-filter-size-bytes": 32, "stream-max-segment-size-bytes": 100000, "target-group-size": 3,
}


def accepted(t: Trial, kind: str):
    """Yields for each key whether a policy of this kind may have it."""
    path = f"/api/{kind}/{vhost(t)}/p"
    for key, value in KEYS.items():
        status = t.ask("PUT", path, {"pattern": "^q$", "definition": {key: value}}).status
        yield key, "accepted" if status in (201, 204) else status


@case
def keys(t: Trial):
    yield from accepted(t, "policies")


@case
def operator_keys(t: Trial):
    yield from accepted(t, "operator-policies")


@case(recent=True)
def apply_to_a_queue_type(t: Trial):
    channel = t.channel()
    for apply_to in ("classic_queues", "quorum_queues", "streams"):
        path = f"/api/policies/%2F/{t.name(apply_to)}"
        t.later.append(lambda path=path: t.ask("DELETE", path))
        yield apply_to, t.ask("PUT", path, {"pattern": t.mark, "definition": {"max-length-bytes": 10**9}, "apply-to": apply_to})
    for queue in [t.queue(channel, kind, {"x-queue-type": kind}) for kind in ("classic", "quorum", "stream")]:
        yield queue, t.queue_row(queue, lambda row: row.get("policy")).get("policy")


@case
def queue_limits_do_not_apply_to_streams(t: Trial):
    channel = t.channel(confirm=True)
    streams = {}
    for label, definition in (("max-length", {"max-length": 1}), ("message-ttl", {"message-ttl": 1}), ("expires", {"expires": 500}),
                              ("overflow", {"max-length": 1, "overflow": "reject-publish"})):
        t.policy(t.name(label), definition)
        streams[label] = t.queue(channel, label, STREAM)
        yield f"{label}: refused", t.put(channel, streams[label], *"abc")
    channel.quiet(2)
    for label, stream in streams.items():
        yield label, offsets(reader(t, stream, "first")[0].take(3, timeout=5))


@case
def delivery_limit_of_a_classic_queue(t: Trial):
    channel = t.channel(confirm=True)
    t.policy(t.name("q"), {"delivery-limit": 1})
    queue = t.queue(channel)
    t.put(channel, queue, "a")
    channel.call("basic.consume", queue=queue, consumer_tag="c")
    count = 0
    while count < 4 and (event := channel.next(timeout=2)):
        count += 1
        channel.send("basic.nack", delivery_tag=event.delivery_tag, requeue=True)
    yield "deliveries, of at most 4", count


@case(recent=True)
def expiry_of_zero(t: Trial):
    for kind in ("policies", "operator-policies"):
        yield kind, t.policy(t.name("q"), {"expires": 0}, kind).status


@case(recent=True)
def imported_with_a_key_of_another_type(t: Trial):
    channel = t.channel()
    policies = []
    for key in ("dead-letter-strategy", "delivery-limit", "max-age", "max-in-memory-length", "message-ttl", "queue-mode",
                "queue-version", "stream-max-segment-size-bytes", "target-group-size"):
        policies.append({"name": t.name(key), "pattern": f"^{key} .*{t.mark}", "priority": 1, "definition": {key: KEYS[key]}})
    queues = [t.queue(channel, f"{next(iter(policy['definition']))} {kind}", {"x-queue-type": kind})
              for policy in policies for kind in ("classic", "quorum", "stream")]
    policies.append({"name": t.name("next"), "pattern": t.mark, "priority": 0, "definition": {"max-length-bytes": 10**9}})
    for policy in policies:
        policy |= {"vhost": "/", "apply-to": "queues"}
        t.later.append(lambda name=policy["name"]: t.ask("DELETE", f"/api/policies/%2F/{name}"))
    yield "import", t.ask("POST", "/api/definitions", {"rabbit_version": "4.2.5", "policies": policies}).status < 300
    for queue in queues:
        yield queue, t.queue_row(queue, lambda row: row.get("policy")).get("policy")
