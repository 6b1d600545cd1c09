"""Federation between two clusters (deploy/federation.toml as written): exchanges copy,
queues move to who waits, and messages do not go in circles.

    federation.py
"""

import json
import pathlib
import sys
import time

import pika
from tests.remote.sites import Publisher
from tests.support.cluster import PATIENCE, Cluster, eventually

PERSISTENT = pika.BasicProperties(delivery_mode=2, headers={"kept": True}, message_id="m")

POLICY = pathlib.Path(__file__).parents[2] / "deploy/federation.toml"
EXCHANGE, QUEUE = "prices.x", "orders.q"


def link(cluster: Cluster, name: str, state: str):
    """For `eventually`: the federated link of that name is in that state."""

    def look():
        rows = [row for row in cluster.nodes[0].get("/api/federation-links") if row["name"] == name]
        return rows[0] if rows and rows[0]["state"] == state else None

    return look


def federate(down: Cluster, up: Cluster) -> None:
    uris = [node.uri for node in up.nodes]
    value = json.dumps({"uri": uris, "reconnect-delay": 0.3})
    down.nodes[0].warren("parameters", "set", "federation-upstream", "up", value)
    down.nodes[0].warren("policy", "apply", str(POLICY))


def queue_length(cluster: Cluster, queue: str) -> int:
    return cluster.nodes[0].running_queue(queue)["ready"]


def exchanges(a: Cluster, b: Cluster) -> None:
    """Both are each other's upstream: what is published at one is at both, once."""
    for cluster in (a, b):
        with cluster.nodes[0].channel() as channel:
            channel.exchange_declare(EXCHANGE, "topic", durable=True)
            channel.queue_declare("copy", durable=True)
            channel.queue_bind("copy", EXCHANGE, "k.#")
    federate(a, b)
    federate(b, a)
    for cluster in (a, b):
        eventually("federated", link(cluster, EXCHANGE, "running"))
    with a.nodes[1].channel() as channel:
        for number in range(1000):
            channel.basic_publish(EXCHANGE, "k.1", b"%09d" % number, PERSISTENT)
        channel.basic_publish(EXCHANGE, "other", b"not bound", PERSISTENT)
    for cluster in (a, b):
        eventually("copied", lambda: queue_length(cluster, "copy") >= 1000)
    # What goes in a circle comes back ahead of what is published where it turned.
    b.nodes[1].publish(EXCHANGE, "k.last", [b"%09d" % 1000], PERSISTENT)
    for cluster in (a, b):
        eventually("the last one", lambda: queue_length(cluster, "copy") >= 1001)
        assert queue_length(cluster, "copy") == 1001, queue_length(cluster, "copy")
    with b.nodes[1].channel() as channel:
        _, properties, _ = channel.basic_get("copy")
        assert len(properties.headers["x-received-from"]) == 1, properties
        # What is bound later is copied too, and no longer when it is unbound.
        channel.queue_declare("late", durable=True)
        channel.queue_bind("late", EXCHANGE, "late")

    def arrives():
        a.nodes[1].publish(EXCHANGE, "late", [b"late"], PERSISTENT)
        return queue_length(b, "late") > 0

    eventually("the late binding's messages", arrives)
    print("two exchanges, each the other's upstream: 1000 messages at both, once")


def bound_anew(a: Cluster, b: Cluster) -> None:
    """Whoever binds the link's queue anew may find what another node left half done;
    nothing is missed that is published meanwhile."""
    # A link that is binding also has a transient queue as its lock.
    (own,) = [it["name"] for it in b.nodes[0].get("/api/queues") if it["name"].startswith("federation: ") and it["durable"]]
    publisher = Publisher(b.nodes[:1], "p", 2000, EXCHANGE, "all")

    def binds(queue: str, *keys: str) -> None:
        """Other bindings are another link; until its messages come."""
        with a.nodes[0].channel() as channel:
            channel.queue_declare(queue, durable=True)
            for key in keys:
                channel.queue_bind(queue, EXCHANGE, key)

        def arrives() -> bool:
            b.nodes[1].publish(EXCHANGE, keys[-1], [b"-"], PERSISTENT)
            return queue_length(a, queue) > 0

        eventually("bound", arrives)

    # The more there is to bind, the longer it takes.
    binds("many", *(f"many.{number}" for number in range(100)))
    binds("all", "all")
    publisher.start()
    for number in range(4):
        with b.nodes[1].channel() as channel:
            # One of them is in use, and stays as it is.
            for between in "AT":
                channel.exchange_declare(f"{own} {between}", "fanout", durable=True, internal=True, auto_delete=True)
        binds(f"another {number}", f"another {number}")
    publisher.over.set()
    publisher.join()
    missing = {f"p {number}".encode() for number in publisher.confirmed}
    with a.nodes[0].channel() as channel:
        for method, _, body in channel.consume("all", auto_ack=True, inactivity_timeout=PATIENCE):
            missing.discard(body)
            if method is None or not missing:
                break
        channel.cancel()
    assert not missing, f"{len(missing)} of {len(publisher.confirmed)} messages did not come"
    print(f"a link's bindings made anew 4 times: {len(publisher.confirmed)} messages meanwhile, all there")


def queues(a: Cluster, b: Cluster) -> None:
    """Messages of b come to a while somebody waits there, and not before."""
    for cluster in (a, b):
        cluster.nodes[0].declare(QUEUE)
    eventually("idle", link(a, QUEUE, "idle"))
    b.nodes[1].publish("", QUEUE, (b"%09d" % number for number in range(5000)), PERSISTENT)
    eventually("there", lambda: queue_length(b, QUEUE) == 5000)
    time.sleep(1.0)  # The link looks a few times a second; what must not come has no sign of its own.
    assert queue_length(b, QUEUE) == 5000 and queue_length(a, QUEUE) == 0, "nobody waits yet"
    seen = {}
    with a.nodes[2].channel() as channel:
        channel.basic_qos(prefetch_count=500)
        for method, _, body in channel.consume(QUEUE, inactivity_timeout=PATIENCE):
            if method is None:
                break
            seen[int(body)] = seen.get(int(body), 0) + 1
            channel.basic_ack(method.delivery_tag)
            if len(seen) == 5000:
                break
        channel.cancel()
    assert len(seen) == 5000, f"{5000 - len(seen)} of 5000 messages did not come"
    eventually("idle again", link(a, QUEUE, "idle"))
    print(f"a federated queue: 5000 messages came to who waited, {sum(seen.values()) - 5000} twice")


def left_behind(b: Cluster) -> list[str]:
    return [queue["name"] for queue in b.nodes[0].get("/api/queues") if queue["name"].startswith("federation: ")]


def gone(a: Cluster, b: Cluster) -> None:
    """Without its upstream nothing is left behind there, unless that is asked for."""
    upstream = a.nodes[0].get("/api/parameters/federation-upstream/%2F/up")["value"]

    def linked_until_cleared(**more) -> None:
        before = (link(a, EXCHANGE, "running")() or {"since": 0})["since"]
        time.sleep(1)  # Its age is told in seconds.
        a.nodes[0].warren("parameters", "set", "federation-upstream", "up", json.dumps(upstream | more))
        eventually("linked anew", lambda: (found := link(a, EXCHANGE, "running")()) and found["since"] > before)
        a.nodes[0].warren("parameters", "clear", "federation-upstream", "up")
        eventually("cleared", lambda: link(a, EXCHANGE, "running")() is None)

    linked_until_cleared(**{"resource-cleanup-mode": "never"})
    time.sleep(1)  # What must not go has no sign of its own.
    assert left_behind(b), "a queue that was to stay is gone"
    linked_until_cleared()
    eventually("removed", lambda: not left_behind(b))
    print("an upstream that is removed: its queue is gone there, but for one that was to stay")


def main() -> None:
    with Cluster() as a, Cluster() as b:
        exchanges(a, b)
        bound_anew(a, b)
        queues(a, b)
        gone(a, b)


if __name__ == "__main__":
    sys.exit(main())
