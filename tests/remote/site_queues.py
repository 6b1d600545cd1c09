"""Two sites share a queue under load, with deploy/sites-queues.toml.

Consumers alternate between the sites. The network is cut while messages are in flight, a leader is killed at each site,
and the network is restored. Every confirmed message must be delivered exactly once across both sites. Then one site is
drained, and finally it is lost permanently.

    site_queues.py --cut 60 --rate 500    with an outage of one minute
"""

import argparse
import collections
import contextlib
import os
import pathlib
import sys
import threading
import time
import tomllib

from tests.remote.sites import PERSISTENT, Publisher, Relay, kill_leader, queue_row, status, two_sites
from tests.support import amqp
from tests.support.cluster import CONNECTION_ERRORS, Cluster, Node, NotYet, eventually, in_background

QUEUE = "jobs.x"

# One file for both sites.
SAMPLE = (pathlib.Path(__file__).parents[2] / "deploy/sites-queues.toml").read_text()
PREFETCH = tomllib.loads(SAMPLE)["policy"][0]["multi-active"]["prefetch"]


class LossyRelay(Relay):
    """A relay that can drop the traffic towards its node. The node's deliveries then arrive, but their acknowledgements do not."""

    def __init__(self, node: Node):
        self.is_dropping = False
        super().__init__(node)

    def forward(self, one, other) -> None:
        if other.getpeername()[1] == self.node.port:
            other = LossySocket(self, other)
        super().forward(one, other)

    def heal(self) -> None:
        self.is_dropping = False
        super().heal()


class LossySocket:
    """The relay's socket to the node."""

    def __init__(self, relay: LossyRelay, socket):
        self.relay = relay
        self.socket = socket
        self.shutdown = socket.shutdown

    def sendall(self, data: bytes) -> None:
        if not self.relay.is_dropping:
            self.socket.sendall(data)


class Consumer(amqp.Consumer):
    """Acknowledges the messages at a site through a node that is not killed, and appends their bodies to `received`."""

    def __init__(self, node: Node, received: list[bytes]):
        super().__init__(node, QUEUE, prefetch=50)
        self.received = received
        self.start()

    def handle(self, channel, method, properties, body: bytes) -> None:
        assert properties.headers == {"kept": True}, properties
        self.received.append(body)
        channel.basic_ack(method.delivery_tag)


def serving_follower(site: Cluster) -> Node:
    """A node that accepts clients and does not lead the queue."""

    def look() -> Node | None:
        leader = (queue_row(site, QUEUE) or {}).get("leader")
        return next((node for node in site.nodes if leader and node.name != leader and accepts_clients(node)), None)

    return eventually("accepting clients on a follower", look)


def linked(site: Cluster):
    """For `eventually`: the site's inbound links are connected."""
    return lambda: (links := status(site)["inbound"]) and all(link["state"] in ("running", "idle") for link in links)


def consigned(site: Cluster) -> int:
    return sum(out["lag"] for out in status(site)["outbound"])


def backlog(site: Cluster) -> int:
    """The number of ready and unacknowledged messages. It waits for a running leader, which a busy machine may replace."""

    def look() -> dict:
        queue = queue_row(site, QUEUE)
        if not queue or queue["state"] != "running":
            raise NotYet(queue)
        return queue

    queue = eventually("running", look)
    return queue["ready"] + queue["unacked"]


def check_deliveries(received: dict[str, list[bytes]], publishers: list[Publisher]) -> None:
    counts = collections.Counter(body for bodies in received.values() for body in bodies)
    duplicates = [body for body, times in counts.items() if times > 1]
    assert not duplicates, f"{len(duplicates)} messages more than once, such as {duplicates[0]}"
    for publisher in publishers:
        seen = {int(body.split()[1]) for body in counts if body.split()[0] == publisher.name.encode()}
        lost = publisher.confirmed.keys() - seen
        assert not lost, f"{len(lost)} confirmed messages of {publisher.name} were lost, such as {min(lost)}"


def moved(consumer: Consumer, name: str):
    """For `eventually`: the consumer has received another message from that publisher."""
    before = len(consumer.received)

    def look() -> bool:
        assert consumer.failure is None, consumer.failure
        return any(body.startswith(name.encode()) for body in consumer.received[before:])

    return look


def cut_with_a_full_window(a: Cluster, b: Cluster, relays: list[LossyRelay], at_a: Publisher | None) -> None:
    """Cuts the network while a full prefetch window from b to a is unacknowledged. Site a pulls only while its own
    queue is empty, and b must send the messages before the link times out."""
    if at_a:
        at_a.paused.set()
    # A link pauses whenever its local queue has a backlog, and the relay would drop its request to resume.
    for tries_left in reversed(range(12)):
        eventually("pulling all messages to a", lambda: backlog(a) == 0 and backlog(b) < PREFETCH // 10
                   and any(out["connected"] for out in status(b)["outbound"]))
        for relay in relays:
            relay.is_dropping = True
        b.nodes[0].publish("", QUEUE, (f"much {time.monotonic()} {number}" for number in range(2 * PREFETCH)), PERSISTENT)
        try:
            eventually("consigned: a full window", lambda: consigned(b) >= PREFETCH, 9)
            break
        except TimeoutError:
            if not tries_left:
                raise
        finally:
            for relay in relays:
                relay.cut()
        for relay in relays:
            relay.heal()
    if at_a:
        at_a.paused.clear()


def under_load(a: Cluster, b: Cluster, relays: list[LossyRelay], cut: float, rate: float) -> None:
    publishers = [Publisher(site.nodes, name, rate, "", QUEUE) for site, name in ((a, "a"), (b, "b"))]
    received: dict[str, list[bytes]] = {"a": [], "b": []}
    for publisher in publishers:
        publisher.start()
    at_a = Consumer(serving_follower(a), received["a"])
    eventually("moved from b to a", moved(at_a, "b"))
    # The messages follow the consumer to the other site.
    at_a.stop()
    at_b = Consumer(serving_follower(b), received["b"])
    eventually("moved from a to b", moved(at_b, "a"))
    at_b.stop()
    at_a = Consumer(serving_follower(a), received["a"])
    eventually("moved from b to a again", moved(at_a, "b"))
    cut_with_a_full_window(a, b, relays, publishers[0])
    kill_leader(a, QUEUE)
    kill_leader(b, QUEUE)
    # Consumers at b receive all messages except those consigned to a.
    at_b = Consumer(serving_follower(b), received["b"])
    time.sleep(cut)
    eventually("delivering at a", moved(at_a, "a"))
    eventually("delivering at b", moved(at_b, "b"))
    # The lag reads 0 while the queue's leader does not respond.
    stuck = eventually("reported as consigned", lambda: consigned(b))
    assert stuck == PREFETCH, f"{stuck} are consigned"
    for relay in relays:
        relay.heal()
    eventually("linked again", linked(a), 120)
    eventually("acknowledged to b", lambda: consigned(b) < PREFETCH, 120)
    for publisher in publishers:
        publisher.over.set()
    for publisher in publishers:
        publisher.join(60)
    eventually("all consumed", lambda: backlog(a) == 0 and backlog(b) == 0, 120)
    at_a.stop()
    at_b.stop()
    check_deliveries(received, publishers)
    summary = ", ".join(f"{len(p.confirmed)} of {p.tried} at {p.name}" for p in publishers)
    crossed = sum(body.startswith(b"b") for body in received["a"]), sum(body.startswith(b"a") for body in received["b"])
    print(
        f"cut for {cut:.0f} s with {stuck} consigned, leaders killed at both: confirmed {summary}; each taken once; "
        f"{crossed[0]} moved to a, {crossed[1]} to b"
    )


def full_queue(a: Cluster, b: Cluster, count: int) -> None:
    """Messages that a site's full queue rejects arrive exactly once when it has room."""
    queue = "jobs.small"
    a.nodes[0].declare(queue, {"x-max-length": 10, "x-overflow": "reject-publish"})
    b.nodes[0].declare(queue)
    b.nodes[0].publish("", queue, map(str, range(count)), PERSISTENT)
    received: collections.Counter = collections.Counter()
    progress = time.monotonic()
    with a.nodes[0].channel() as channel:
        channel.basic_qos(prefetch_count=5)
        for method, _, body in channel.consume(queue, inactivity_timeout=5):
            if method is None and len(received) == count:
                break  # No duplicate followed.
            # The link pauses whenever it finds the consumer busy, so its rate depends on the machine's load.
            assert time.monotonic() < progress + 60, f"no new message for a minute, after {len(received)} of {count}"
            if method is not None:
                progress = progress if received[body] else time.monotonic()
                received[body] += 1
                channel.basic_ack(method.delivery_tag)
        channel.cancel()
        channel.queue_delete(queue)
    with b.nodes[0].connect() as connection:
        connection.channel().queue_delete(queue)
    assert max(received.values()) == 1, "a message arrived twice"
    print(f"shared queue with a limit of 10 at one site: {count} messages arrived there, each once")


def fail_over_while_draining(site: Cluster, queue: str) -> None:
    """A new leader has the dead letter in transit before it defers it again. The site is not drained meanwhile."""
    leader = site.leader_of(queue)
    observer = site.others(leader)[0]
    states = set()
    is_deferred = threading.Event()

    def watch() -> None:
        while not is_deferred.is_set():
            states.add(observer.get("/api/sites")["state"])

    def defers_again() -> bool:
        row = observer.get(f"/api/queues/%2F/{queue}")
        return row.get("leader") != leader.name and row.get("messages_deferred") == 1

    watcher = in_background(watch)
    try:
        leader.kill()
        eventually("deferred by another leader", defers_again)
    finally:
        is_deferred.set()
    watcher.result()
    assert states == {"draining"}, states
    site.up()


def drained_site(a: Cluster, b: Cluster) -> None:
    """A drained site hands over all its messages, even if the other site has no consumer."""
    for site in (a, b):
        # A link checks for consumers several times per second.
        eventually("idle", lambda: {link["state"] for link in status(site)["inbound"]} == {"idle"})
    bodies = [f"drained {number}".encode() for number in range(500)]
    a.nodes[0].publish("", QUEUE, bodies, PERSISTENT, confirm=True)
    time.sleep(1)  # Leaves time for an incorrect transfer.
    assert backlog(a) == 500 and backlog(b) == 0, "messages moved without a consumer"
    node = a.nodes[0]
    node.declare("refusing", {"x-max-length": 0, "x-overflow": "reject-publish"})
    node.declare("jobs.expiring", {"x-message-ttl": 0, "x-dead-letter-exchange": "", "x-dead-letter-routing-key": "refusing"})
    node.publish("", "jobs.expiring", [b"deferred"], PERSISTENT, confirm=True)
    eventually("deferred", lambda: node.get("/api/queues/%2F/jobs.expiring")["messages_deferred"] == 1)
    a.nodes[1].warren("site", "drain")
    eventually("handed over", lambda: node.get(f"/api/queues/%2F/{QUEUE}")["messages"] == 0, 60)

    def has_only_the_dead_letter() -> bool:
        """The queue's own count reaches 0 earlier, because it omits acknowledgements that are not committed yet."""
        view = node.get("/api/sites")
        assert view["state"] == "draining", view
        return view["shared"] == 1

    eventually("committed", has_only_the_dead_letter)
    fail_over_while_draining(a, "jobs.expiring")
    node.put("/api/queues/%2F/jobs.expiring", None, "DELETE")
    eventually("drained", lambda: a.nodes[2].get("/api/sites")["state"] == "drained", 60)
    assert backlog(b) == 500, backlog(b)
    a.nodes[1].warren("site", "undrain")
    received: list[bytes] = []
    eventually("accepting clients again", lambda: accepts_clients(a.nodes[0]))
    at_a = Consumer(a.nodes[0], received)
    eventually("moved back", lambda: len(received) >= 500, 60)
    at_a.stop()
    assert sorted(received) == sorted(bodies)
    print("drained site: all messages moved to the other site, and returned for a consumer")


def accepts_clients(node: Node) -> bool:
    with contextlib.suppress(*CONNECTION_ERRORS):
        node.connect(socket_timeout=3).close()
        return True
    return False


def lost_site(a: Cluster, b: Cluster, relays: list[LossyRelay], rate: float) -> None:
    """`warren site reclaim` releases the messages that were consigned to a lost site."""
    publisher = Publisher(b.nodes, "lost", rate, "", QUEUE)
    received = []
    publisher.start()
    at_a = Consumer(a.nodes[0], received)
    eventually("moving", moved(at_a, "lost"))
    # The end of the drain has made the link reconnect.
    eventually("linked", lambda: any(out["connected"] and out["scope"] == "queue" for out in status(b)["outbound"]))
    refused = b.nodes[0].attempt("site", "reclaim", "berlin")
    assert refused.returncode and "is not lost" in refused.stderr, refused
    cut_with_a_full_window(a, b, relays, None)
    publisher.over.set()
    publisher.join(60)
    a.kill_all()
    at_a.over.set()
    eventually("disconnected", lambda: not any(out["connected"] for out in status(b)["outbound"]))
    rest: list[bytes] = []
    at_b = Consumer(b.nodes[1], rest)
    eventually("consumed, except for the consigned messages", lambda: backlog(b) == PREFETCH)
    assert f"{PREFETCH} messages" in b.nodes[0].warren("site", "reclaim", "berlin")
    eventually("all consumed", lambda: backlog(b) == 0)
    at_b.stop()
    at_a.join(60)
    assert len(rest) == len(set(rest)), "a message was delivered twice at one site"
    twice = set(rest) & set(received)
    assert {f"lost {number}".encode() for number in publisher.confirmed} <= set(rest) | set(received)
    print(f"lost site: {PREFETCH} messages were reclaimed, of which it had delivered {len(twice)}")


def main() -> None:
    parser = argparse.ArgumentParser(description=__doc__, formatter_class=argparse.RawDescriptionHelpFormatter)
    parser.add_argument("--cut", type=float, default=3, help="duration of the network outage in seconds")
    parser.add_argument("--rate", type=float, default=200, help="messages per second at each site")
    options = parser.parse_args()
    # The credentials of the links between the sites.
    os.environ["SITES"] = "guest:guest"
    with two_sites(SAMPLE, LossyRelay) as (a, b, relays, policy):
        for here in (a, b):
            here.nodes[0].apply(policy)
            here.nodes[0].declare(QUEUE)
        for site in (a, b):
            eventually("linked", linked(site))
        under_load(a, b, relays, options.cut, options.rate)
        full_queue(a, b, 400)
        drained_site(a, b)
        lost_site(a, b, relays, options.rate)


if __name__ == "__main__":
    sys.exit(main())
