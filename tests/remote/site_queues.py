"""Two clusters that share a queue (deploy/sites-queues.toml as written), under load at both,
with consumers at the one and then at the other: the network between them is cut
while messages move, a leader is killed at each meanwhile, and it is healed. Every
confirmed message must be handed out exactly once over both sites. Then one site is
drained, and at last one is lost for good.

By hand, with a minute without a network:

    site_queues.py --cut 60 --rate 500
"""

import argparse
import collections
import contextlib
import os
import pathlib
import sys
import time
import tomllib

from tests.remote.sites import PERSISTENT, Publisher, Road, ask, kill_leader, status, two_sites
from tests.support import amqp
from tests.support.cluster import BROKEN_OFF, Cluster, Node, NotYet, eventually

QUEUE = "jobs.x"

# One file for both sites.
SAMPLE = (pathlib.Path(__file__).parents[2] / "deploy/sites-queues.toml").read_text()
PREFETCH = tomllib.loads(SAMPLE)["policy"][0]["multi-active"]["prefetch"]


class Deaf(Road):
    """A road on which the site hears nothing any more, if it is so wished, before it
    is cut: what it has sent arrives, and it cannot know."""

    def __init__(self, node: Node):
        self.deaf = False
        super().__init__(node)

    def carry(self, one, other) -> None:
        if other.getpeername()[1] == self.node.port:
            other = Swallows(self, other)
        super().carry(one, other)

    def heal(self) -> None:
        self.deaf = False
        super().heal()


class Swallows:
    """What goes to a node, unless it is deaf."""

    def __init__(self, road: Deaf, socket):
        self.road, self.socket, self.shutdown = road, socket, socket.shutdown

    def sendall(self, octets: bytes) -> None:
        if not self.road.deaf:
            self.socket.sendall(octets)


class Consumer(amqp.Consumer):
    """Acknowledges the messages at a site through a node that is not killed, and appends their bodies to `taken`."""

    def __init__(self, node: Node, taken: list[bytes]):
        super().__init__(node, QUEUE, prefetch=50)
        self.taken = taken
        self.start()

    def handle(self, channel, method, properties, body: bytes) -> None:
        assert properties.headers == {"kept": True}, properties
        self.taken.append(body)
        channel.basic_ack(method.delivery_tag)


def beside_the_leader(site: Cluster) -> Node:
    """A node that takes clients: one that was killed does not, until it is back."""

    def look() -> Node | None:
        leader = (ask(site, QUEUE) or {}).get("leader")
        return next((node for node in site.nodes if leader and node.name != leader and takes_clients(node)), None)

    return eventually("a node that takes clients and does not lead", look)


def linked(site: Cluster):
    """For `eventually`: the site's link is with the other."""
    return lambda: (links := status(site)["inbound"]) and all(link["state"] in ("running", "idle") for link in links)


def consigned(site: Cluster) -> int:
    return sum(out["lag"] for out in status(site)["outbound"])


def left(site: Cluster) -> int:
    """The number of messages. It waits for a running leader, which a busy machine may replace at any time."""

    def look() -> dict:
        queue = ask(site, QUEUE)
        if not queue or queue["state"] != "running":
            raise NotYet(queue)
        return queue

    queue = eventually("running", look)
    return queue["ready"] + queue["unacked"]


def account(taken: dict[str, list[bytes]], publishers: list[Publisher]) -> None:
    counts = collections.Counter(body for bodies in taken.values() for body in bodies)
    doubled = [body for body, times in counts.items() if times > 1]
    assert not doubled, f"{len(doubled)} messages more than once, such as {doubled[0]}"
    for publisher in publishers:
        seen = {int(body.split()[1]) for body in counts if body.split()[0] == publisher.name.encode()}
        lost = publisher.confirmed.keys() - seen
        assert not lost, f"{len(lost)} confirmed messages of {publisher.name} came nowhere, such as {min(lost)}"


def moved(consumer: Consumer, name: str):
    """For `eventually`: something more of that site's has come to the consumer."""
    before = len(consumer.taken)

    def look() -> bool:
        assert consumer.failure is None, consumer.failure
        return any(body.startswith(name.encode()) for body in consumer.taken[before:])

    return look


def cut_with_much_on_its_way(a: Cluster, b: Cluster, roads: list[Deaf], at_a: Publisher | None) -> None:
    """Cuts the roads while a has much that b does not know of. For that a must want it,
    and so have nothing of its own, and b must have it, before they miss each other."""
    if at_a:
        at_a.resting.set()
    # A link pauses whenever a message waits at its end, and a deaf site cannot hear that it goes on.
    for tries_left in reversed(range(12)):
        eventually("a pulls all that comes", lambda: left(a) == 0 and left(b) < PREFETCH // 10
                   and any(out["connected"] for out in status(b)["outbound"]))
        for road in roads:
            road.deaf = True
        b.nodes[0].publish("", QUEUE, (f"much {time.monotonic()} {number}" for number in range(2 * PREFETCH)), PERSISTENT)
        try:
            eventually("much is at a, and b does not know", lambda: consigned(b) >= PREFETCH, 9)
            break
        except TimeoutError:
            if not tries_left:
                raise
        finally:
            for road in roads:
                road.cut()
        for road in roads:
            road.heal()
    if at_a:
        at_a.resting.clear()


def under_load(a: Cluster, b: Cluster, roads: list[Deaf], cut: float, rate: float) -> None:
    publishers = [Publisher(site.nodes, name, rate, "", QUEUE) for site, name in ((a, "a"), (b, "b"))]
    taken: dict[str, list[bytes]] = {"a": [], "b": []}
    for publisher in publishers:
        publisher.start()
    at_a = Consumer(beside_the_leader(a), taken["a"])
    eventually("moved from b to a", moved(at_a, "b"))
    # The work moves to the other site, and so do the messages.
    at_a.stop()
    at_b = Consumer(beside_the_leader(b), taken["b"])
    eventually("moved from a to b", moved(at_b, "a"))
    at_b.stop()
    at_a = Consumer(beside_the_leader(a), taken["a"])
    eventually("moved from b to a again", moved(at_a, "b"))
    cut_with_much_on_its_way(a, b, roads, publishers[0])
    kill_leader(a, QUEUE)
    kill_leader(b, QUEUE)
    # What has been consigned to a is not for consumers at b, who get all the rest.
    at_b = Consumer(beside_the_leader(b), taken["b"])
    time.sleep(cut)
    eventually("work goes on at a", moved(at_a, "a"))
    eventually("work goes on at b", moved(at_b, "b"))
    # The lag reads 0 while the queue's leader does not respond.
    stuck = eventually("reported as consigned", lambda: consigned(b))
    assert stuck == PREFETCH, f"{stuck} are consigned"
    for road in roads:
        road.heal()
    eventually("linked again", linked(a), 120)
    eventually("b knows", lambda: consigned(b) < PREFETCH, 120)
    for publisher in publishers:
        publisher.over.set()
    for publisher in publishers:
        publisher.join(60)
    eventually("all taken", lambda: left(a) == 0 and left(b) == 0, 120)
    at_a.stop()
    at_b.stop()
    account(taken, publishers)
    said = ", ".join(f"{len(p.confirmed)} of {p.tried} at {p.name}" for p in publishers)
    crossed = sum(body.startswith(b"b") for body in taken["a"]), sum(body.startswith(b"a") for body in taken["b"])
    print(
        f"cut for {cut:.0f} s with {stuck} consigned, leaders killed at both: confirmed {said}; each taken once; "
        f"{crossed[0]} moved to a, {crossed[1]} to b"
    )


def full(a: Cluster, b: Cluster, count: int) -> None:
    """More comes to a site than its queue takes: what it refuses comes when there is room,
    and once."""
    queue = "jobs.small"
    a.nodes[0].declare(queue, {"x-max-length": 10, "x-overflow": "reject-publish"})
    b.nodes[0].declare(queue)
    b.nodes[0].publish("", queue, map(str, range(count)), PERSISTENT)
    taken: collections.Counter = collections.Counter()
    progress = time.monotonic()
    with a.nodes[0].channel() as channel:
        channel.basic_qos(prefetch_count=5)
        for method, _, body in channel.consume(queue, inactivity_timeout=5):
            if method is None and len(taken) == count:
                break  # Nothing more came for a while.
            # The link pauses whenever it finds the consumer busy, so its rate depends on the machine's load.
            assert time.monotonic() < progress + 60, f"no new message for a minute, after {len(taken)} of {count}"
            if method is not None:
                progress = progress if taken[body] else time.monotonic()
                taken[body] += 1
                channel.basic_ack(method.delivery_tag)
        channel.cancel()
        channel.queue_delete(queue)
    with b.nodes[0].connect() as connection:
        connection.channel().queue_delete(queue)
    assert max(taken.values()) == 1, "a message came twice"
    print(f"a shared queue that takes 10 messages at one site: {count} came there, each once")


def drained(a: Cluster, b: Cluster) -> None:
    """Everything leaves a site that is drained, though nobody waits for it elsewhere."""
    for site in (a, b):
        # A link looks a few times a second whether somebody waits.
        eventually("nobody waits", lambda: {link["state"] for link in status(site)["inbound"]} == {"idle"})
    bodies = [f"drained {number}".encode() for number in range(500)]
    a.nodes[0].publish("", QUEUE, bodies, PERSISTENT, confirm=True)
    time.sleep(1)  # What must not come has no sign of its own.
    assert left(a) == 500 and left(b) == 0, "messages stay where they are while nobody waits"
    a.nodes[1].warren("site", "drain")
    eventually("drained", lambda: a.nodes[2].get("/api/sites")["state"] == "drained", 60)
    assert left(b) == 500, left(b)
    a.nodes[1].warren("site", "undrain")
    taken: list[bytes] = []
    eventually("clients again", lambda: takes_clients(a.nodes[0]))
    at_a = Consumer(a.nodes[0], taken)
    eventually("moved back", lambda: len(taken) >= 500, 60)
    at_a.stop()
    assert sorted(taken) == sorted(bodies)
    print("a drained site gives all that it has to the other, and takes it back when consumers wait")


def takes_clients(node: Node) -> bool:
    with contextlib.suppress(*BROKEN_OFF):
        node.connect(socket_timeout=3).close()
        return True
    return False


def lost(a: Cluster, b: Cluster, roads: list[Deaf], rate: float) -> None:
    """What a site had when it was lost is for others once it is given up."""
    publisher, taken = Publisher(b.nodes, "lost", rate, "", QUEUE), []
    publisher.start()
    at_a = Consumer(a.nodes[0], taken)
    eventually("moving", moved(at_a, "lost"))
    # The end of the drain has made the link reconnect.
    eventually("linked", lambda: any(out["connected"] and out["scope"] == "queue" for out in status(b)["outbound"]))
    refused = b.nodes[0].attempt("site", "reclaim", "berlin")
    assert refused.returncode and "is not lost" in refused.stderr, refused
    cut_with_much_on_its_way(a, b, roads, None)
    publisher.over.set()
    publisher.join(60)
    a.kill_all()
    at_a.over.set()
    eventually("its link is gone", lambda: not any(out["connected"] for out in status(b)["outbound"]))
    rest: list[bytes] = []
    at_b = Consumer(b.nodes[1], rest)
    eventually("all but those are taken", lambda: left(b) == PREFETCH)
    assert f"{PREFETCH} messages" in b.nodes[0].warren("site", "reclaim", "berlin")
    eventually("all taken", lambda: left(b) == 0)
    at_b.stop()
    at_a.join(60)
    assert len(rest) == len(set(rest)), "a message came twice at one site"
    twice = set(rest) & set(taken)
    assert {f"lost {number}".encode() for number in publisher.confirmed} <= set(rest) | set(taken)
    print(f"a lost site had {PREFETCH} messages, which are taken back; it had handed out {len(twice)} of them")


def main() -> None:
    parser = argparse.ArgumentParser(description=__doc__, formatter_class=argparse.RawDescriptionHelpFormatter)
    parser.add_argument("--cut", type=float, default=3, help="seconds without a network")
    parser.add_argument("--rate", type=float, default=200, help="messages a second at each site")
    options = parser.parse_args()
    # What the nodes that are started below log in with at the other site.
    os.environ["SITES"] = "guest:guest"
    with two_sites(SAMPLE, Deaf) as (a, b, roads, policy):
        for here in (a, b):
            here.nodes[0].apply(policy)
            here.nodes[0].declare(QUEUE)
        for site in (a, b):
            eventually("linked", linked(site))
        under_load(a, b, roads, options.cut, options.rate)
        full(a, b, 400)
        drained(a, b)
        lost(a, b, roads, options.rate)


if __name__ == "__main__":
    sys.exit(main())
