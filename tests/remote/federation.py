"""Federation between two clusters with deploy/federation.toml: exchanges copy messages, queues move them to waiting
consumers, and no message loops."""

import json
import pathlib
import sys
import time

import pika
from tests.remote.sites import Publisher
from tests.support.cluster import LONG_LEASE, TIMEOUT, Cluster, eventually

PERSISTENT = pika.BasicProperties(delivery_mode=2, headers={"kept": True}, message_id="m")

POLICY = pathlib.Path(__file__).parents[2] / "deploy/federation.toml"
EXCHANGE = "prices.x"
QUEUE = "orders.q"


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
    """Each cluster is the other's upstream. A message reaches both exactly once."""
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
    # A looping message would return to a ahead of this one.
    b.nodes[1].publish(EXCHANGE, "k.last", [b"%09d" % 1000], PERSISTENT)
    for cluster in (a, b):
        eventually("copied: the last message", lambda: queue_length(cluster, "copy") >= 1001)
        assert queue_length(cluster, "copy") == 1001, queue_length(cluster, "copy")
    with b.nodes[1].channel() as channel:
        _, properties, _ = channel.basic_get("copy")
        assert len(properties.headers["x-received-from"]) == 1, properties
        # A later binding is propagated too.
        channel.queue_declare("late", durable=True)
        channel.queue_bind("late", EXCHANGE, "late")

    def arrives():
        a.nodes[1].publish(EXCHANGE, "late", [b"late"], PERSISTENT)
        return queue_length(b, "late") > 0

    eventually("the late binding's messages", arrives)
    print("two exchanges, each the other's upstream: 1000 messages at both, once")


def rebinding(a: Cluster, b: Cluster) -> None:
    """A link that rebinds its queue loses no message, even if another node has left a rebinding incomplete."""
    # A link that is binding also has a transient queue as its lock.
    (own,) = [it["name"] for it in b.nodes[0].get("/api/queues") if it["name"].startswith("federation: ") and it["durable"]]
    # The link binds in alphabetical order, so a gap in its bindings would be longest for the last key.
    keys = [*(f"filler.{number}" for number in range(20)), "last"]
    publisher = Publisher(b.nodes[:1], "p", 2000, EXCHANGE, keys[-1])

    def upstream_bindings() -> set[tuple[str, str]]:
        return {(it["destination"], it["routing_key"]) for it in b.nodes[0].get("/api/bindings")}

    def await_link(what: str, is_done) -> None:
        """Waits for as long as the link changes bindings. Each change is a commit, which is slow on a busy machine."""
        while not is_done():
            before = upstream_bindings()
            eventually(what, lambda: is_done() or upstream_bindings() != before)

    def restart_link() -> bool:
        """Fails while the link is moving to another node."""
        rows = [it for it in a.nodes[0].get("/api/federation-links") if it["name"] == EXCHANGE]
        return any(a.nodes[0].status("DELETE", f"/api/federation-links/vhost/%2F/{it['id']}/{it['node']}/restart") == 204 for it in rows)

    def is_rebound() -> bool:
        return all(it["name"] != f"{own} T" for it in b.nodes[0].get("/api/exchanges"))

    def is_routed() -> bool:
        b.nodes[1].publish(EXCHANGE, keys[-1], [b"-"], PERSISTENT)
        return queue_length(a, "all") > 0

    with a.nodes[0].channel() as channel:
        channel.queue_declare("all", durable=True)
        for key in keys:
            channel.queue_bind("all", EXCHANGE, key)
    await_link("bound", is_routed)
    publisher.start()
    for _ in range(4):
        with b.nodes[1].channel() as channel:
            # A is in use, and the declaration does not change it. An incomplete rebinding leaves T behind; a complete one deletes it.
            for inlet in "AT":
                channel.exchange_declare(f"{own} {inlet}", "fanout", durable=True, internal=True, auto_delete=True)
        eventually("restarted", restart_link)
        await_link("rebound", is_rebound)
    publisher.over.set()
    publisher.join()
    missing = {f"p {number}".encode() for number in publisher.confirmed}
    assert missing, "no message was confirmed during the rebindings"
    with a.nodes[0].channel() as channel:
        for method, _, body in channel.consume("all", auto_ack=True, inactivity_timeout=TIMEOUT):
            missing.discard(body)
            if method is None or not missing:
                break
        channel.cancel()
    assert not missing, f"{len(missing)} of {len(publisher.confirmed)} messages did not arrive"
    print(f"4 rebindings under load: all {len(publisher.confirmed)} messages arrived")


def queues(a: Cluster, b: Cluster) -> None:
    """Messages move from b to a only while a has a waiting consumer."""
    for cluster in (a, b):
        cluster.nodes[0].declare(QUEUE)
    eventually("idle", link(a, QUEUE, "idle"))
    b.nodes[1].publish("", QUEUE, (b"%09d" % number for number in range(5000)), PERSISTENT)
    eventually("there", lambda: queue_length(b, QUEUE) == 5000)
    time.sleep(1.0)  # The link checks for consumers several times per second.
    assert queue_length(b, QUEUE) == 5000 and queue_length(a, QUEUE) == 0, "messages moved without a consumer"
    seen = {}
    with a.nodes[2].channel() as channel:
        channel.basic_qos(prefetch_count=500)
        for method, _, body in channel.consume(QUEUE, inactivity_timeout=TIMEOUT):
            if method is None:
                break
            seen[int(body)] = seen.get(int(body), 0) + 1
            channel.basic_ack(method.delivery_tag)
            if len(seen) == 5000:
                break
        channel.cancel()
    assert len(seen) == 5000, f"{5000 - len(seen)} of 5000 messages did not arrive"
    eventually("idle again", link(a, QUEUE, "idle"))
    print(f"federated queue: 5000 messages reached the consumer, with {sum(seen.values()) - 5000} duplicates")


def link_queues(b: Cluster) -> list[str]:
    return [queue["name"] for queue in b.nodes[0].get("/api/queues") if queue["name"].startswith("federation: ")]


def removed_upstream(a: Cluster, b: Cluster) -> None:
    """Removing an upstream deletes the link's queue there, unless `resource-cleanup-mode` is `never`."""
    upstream = a.nodes[0].get("/api/parameters/federation-upstream/%2F/up")["value"]

    def linked_until_cleared(**more) -> None:
        before = (link(a, EXCHANGE, "running")() or {"since": 0})["since"]
        time.sleep(1)  # `since` has a resolution of one second.
        a.nodes[0].warren("parameters", "set", "federation-upstream", "up", json.dumps(upstream | more))
        eventually("reconnected", lambda: (found := link(a, EXCHANGE, "running")()) and found["since"] > before)
        a.nodes[0].warren("parameters", "clear", "federation-upstream", "up")
        eventually("cleared", lambda: link(a, EXCHANGE, "running")() is None)

    linked_until_cleared(**{"resource-cleanup-mode": "never"})
    time.sleep(1)  # Leaves time for an incorrect deletion.
    assert link_queues(b), "the queue was deleted despite resource-cleanup-mode=never"
    linked_until_cleared()
    eventually("removed", lambda: not link_queues(b))
    print("removed upstream: the link's queue is deleted, except with resource-cleanup-mode=never")


def main() -> None:
    # A node that loses its lease restarts its links, which may repeat messages.
    with Cluster(LONG_LEASE) as a, Cluster(LONG_LEASE) as b:
        exchanges(a, b)
        rebinding(a, b)
        queues(a, b)
        removed_upstream(a, b)


if __name__ == "__main__":
    sys.exit(main())
