"""Builds offloaded backlogs of numbered messages, and observes their archives."""

import datetime
import random
import time
from collections.abc import Iterable

from tests.support.amqp import take
from tests.support.cluster import TIMEOUT, Cluster, Node, NotYet, eventually

COUNT = 100
SIZE = 10_000
ALL = list(range(COUNT))
# A backlog consists of about ten objects, of which one or two stay local.
OBJECT_SIZE = "100KB"
LOCAL_BYTES = 150_000
STREAM = {"x-queue-type": "stream"}
# The seconds between polls that are expensive for the nodes or the S3 server.
POLL_INTERVAL = 0.2


def body(number: int, size: int = SIZE) -> bytes:
    """An incompressible body that starts with its number."""
    return b"%08d" % number + random.Random(number).randbytes(size - 8)


def numbers(bodies: Iterable[bytes], size: int = SIZE) -> list[int]:
    """The numbers of bodies, each of which must be intact."""
    found = []
    for content in bodies:
        found.append(int(content[:8]))
        assert content == body(found[-1], size), f"message {found[-1]} has changed"
    return found


def set_policy(node: Node, prefix: str, local_bytes: int = LOCAL_BYTES) -> None:
    """Archives the queues whose names start with a prefix, which is also the policy's name."""
    node.put(f"/api/policies/%2F/{prefix}", {"pattern": f"^{prefix}", "definition": {"archive": True, "local-bytes": local_bytes}})


def publish(node: Node, queue: str, wanted: Iterable[int]) -> None:
    node.publish("", queue, map(body, wanted), confirm=True)


def fill(node: Node, queue: str, arguments: dict | None = None) -> None:
    """Declares an archived queue, and publishes `COUNT` messages."""
    set_policy(node, queue)
    node.declare(queue, arguments)
    publish(node, queue, ALL)


def await_offloaded(node: Node, queue: str, min_bytes: float = 0.7 * COUNT * SIZE, timeout: float = TIMEOUT) -> None:
    """Waits until a queue is completely archived, and its leader has released this many bytes."""

    def look() -> bool:
        archive = node.running_queue(queue).get("archive")
        if not archive or archive["unarchived_bytes"] or archive["offloaded_bytes"] < min_bytes:
            raise NotYet(archive)
        return True

    eventually(f"offloaded: {queue}", look, timeout, POLL_INTERVAL)


def offload(node: Node, *queues: str, streams: tuple[str, ...] = ()) -> None:
    """Creates backlogs of `COUNT` messages, most of which are only in the bucket."""
    for name in queues + streams:
        fill(node, name, STREAM if name in streams else None)
    for name in queues + streams:
        await_offloaded(node, name)


def empty_caches(cluster: Cluster) -> None:
    """Restarts all nodes after a crash. They would otherwise serve a small backlog from memory."""
    cluster.kill_all()
    cluster.up()


def consume(node: Node, queue: str, count: int = COUNT, start: object = None, size: int = SIZE) -> list[int]:
    """Consumes over AMQP 0-9-1. A stream needs its `x-stream-offset` as `start`."""
    with node.channel() as channel:
        deliveries = take(channel, queue, count, prefetch=20, arguments=None if start is None else {"x-stream-offset": start})
    return numbers((content for _, _, content in deliveries), size)


def directory_of(node: Node, queue: str) -> str:
    """The text that the keys of a queue's objects contain."""
    return f"/queues/{node.running_queue(queue)['id']:020}/"


def await_restorable(node: Node, seconds_from_now: float = 0) -> None:
    """Waits until the restorable point passes a time, which shows that the archivers have run until then."""
    goal = time.time() + seconds_from_now

    def look() -> bool:
        status = node.get("/api/archive")
        if not status["restorable_at"] or datetime.datetime.fromisoformat(status["restorable_at"]).timestamp() < goal:
            raise NotYet(status)
        return True

    eventually("restorable", look, interval=POLL_INTERVAL)


def await_redundant(node: Node, timeout: float = TIMEOUT) -> None:
    """Waits until a restarted node reports that three nodes hold the catalog and every queue."""

    def look() -> bool:
        behind = [it for it in node.get("/api/nodes")["nodes"] if not it["alive"] or it["raft"] not in ("leader", "follower")]
        behind += [it for it in node.get("/api/queues") if it["state"] != "running" or len(it["in_sync"]) < 3]
        if behind:
            raise NotYet(behind)
        return True

    node.listener("amqp")
    eventually("redundant", look, timeout, POLL_INTERVAL)


def errors(node: Node) -> list[str]:
    """The reasons why nodes currently cannot archive."""
    return [it["error"] for it in node.get("/api/archive")["nodes"] if it.get("error")]


def incidents(node: Node) -> list[dict]:
    return node.get("/api/incidents")["incidents"]
