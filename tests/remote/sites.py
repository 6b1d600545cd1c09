"""Two clusters as sites of a multi-active policy (deploy/sites.toml as written), under
load at both: the network between them is cut, a leader is killed at each meanwhile, and
when it is healed also the node that runs the link. Every confirmed message must be at
both sites, exactly once and in the order of its publisher. Then one site is drained,
and HAProxy by deploy/haproxy-sites.cfg sends its clients to the other.

By hand, with a minute without a network:

    sites.py --cut 60 --rate 500
"""

import argparse
import collections
import contextlib
import itertools
import json
import os
import pathlib
import socket
import sys
import tempfile
import threading
import time
import tomllib

import pika
from tests.migration.migrate import ask as rabbitmq_api
from tests.replication import haproxy
from tests.support.amqp import take
from tests.support.cluster import BROKEN_OFF, PATIENCE, Cluster, Node, eventually, in_sync

EXCHANGE, QUEUE = "news.x", "copy"
PERSISTENT = pika.BasicProperties(delivery_mode=2, headers={"kept": True})

# One file for both sites, berlin and paris.
SAMPLE = (pathlib.Path(__file__).parents[2] / "deploy/sites.toml").read_text()

# For a site whose name is its own affair.
POLICY = """
[[policy]]
name = "news"
pattern = "^news\\\\."
apply-to = "exchanges"
mode = "multi-active"

[policy.multi-active]
scope = "exchange"
sites = [{{ name = "{name}", uri = {uris}, credentials-env = "SITES" }}]
"""


class Road:
    """The network to one node of the other site: a relay that can be cut."""

    def __init__(self, node: Node):
        self.node, self.whole, self.lock = node, True, threading.Lock()
        self.sockets: set[socket.socket] = set()
        self.listener = socket.create_server(("127.0.0.1", 0))
        self.port = self.listener.getsockname()[1]
        threading.Thread(target=self.accept, daemon=True).start()

    def accept(self) -> None:
        while True:
            try:
                near, _ = self.listener.accept()
            except OSError:
                return
            try:
                far = socket.create_connection((self.node.host, self.node.port), PATIENCE)
                far.settimeout(None)
            except OSError:
                near.close()
                continue
            with self.lock:
                whole = self.whole
                self.sockets |= {near, far} if whole else set()
            if not whole:
                near.close()
                far.close()
                continue
            for one, other in ((near, far), (far, near)):
                threading.Thread(target=self.carry, args=(one, other), daemon=True).start()

    def carry(self, one: socket.socket, other: socket.socket) -> None:
        try:
            while octets := one.recv(65536):
                other.sendall(octets)
        except OSError:
            pass
        for end in (one, other):
            with contextlib.suppress(OSError):
                end.shutdown(socket.SHUT_RDWR)
            with self.lock:
                self.sockets.discard(end)

    def cut(self) -> int:
        """What is on its way is lost, and nobody gets through. Returns the number of sockets that were open."""
        with self.lock:
            self.whole, sockets = False, list(self.sockets)
        for end in sockets:
            with contextlib.suppress(OSError):
                end.shutdown(socket.SHUT_RDWR)
        return len(sockets)

    def heal(self) -> None:
        with self.lock:
            self.whole = True

    def close(self) -> None:
        self.cut()
        self.listener.close()


@contextlib.contextmanager
def two_sites(sample: str, road=Road):
    """Yields berlin, paris, the roads to all their nodes, and the sample policy with the ports of those roads."""
    with Cluster(name="berlin") as a, Cluster(name="paris") as b:
        roads, policy = [], sample
        for site in tomllib.loads(sample)["policy"][0]["multi-active"]["sites"]:
            for uri, node in zip(site["uri"], {"berlin": a, "paris": b}[site["name"]].nodes, strict=True):
                roads.append(road(node))
                policy = policy.replace(json.dumps(uri), f'"amqp://127.0.0.1:{roads[-1].port}"')
        yield a, b, roads, policy
        for each in roads:
            each.close()


class Publisher(threading.Thread):
    """Publishes numbered messages with confirms, through one node after the other when
    it is broken off. One that failed is not tried again: it may be there or not. The
    confirmed ones must be; when they were is kept."""

    def __init__(self, nodes: list[Node], name: str, rate: float, exchange: str = EXCHANGE, key: str = "k"):
        super().__init__(daemon=True)
        self.nodes, self.name, self.pause, self.to = nodes, name, 1 / rate, (exchange, key)
        self.confirmed: dict[int, float] = {}
        self.tried, self.over = 0, threading.Event()
        # While it is set, nothing is published.
        self.resting = threading.Event()

    def run(self) -> None:
        nth = 0
        while not self.over.is_set():
            node = self.nodes[nth % len(self.nodes)]
            nth += 1
            try:
                with node.connect(socket_timeout=3, blocked_connection_timeout=30) as connection:
                    self.publish(connection.channel())
            except BROKEN_OFF:
                time.sleep(0.1)

    def publish(self, channel) -> None:
        channel.confirm_delivery()
        while not self.over.is_set():
            if self.resting.is_set():
                channel.connection.process_data_events(self.pause)
                continue
            number = self.tried
            self.tried += 1
            channel.basic_publish(*self.to, f"{self.name} {number}".encode(), PERSISTENT)
            self.confirmed[number] = time.monotonic()
            time.sleep(self.pause)


def status(site: Cluster) -> dict:
    """The other site, as a live node of this one sees it."""
    for node in site.nodes:
        try:
            return node.get("/api/sites")["sites"][0]
        except OSError:
            continue
    raise OSError("no node answers")


def linked(site: Cluster):
    """For `eventually`: the site's link takes from the other."""

    def look():
        inbound = status(site)["inbound"]
        return inbound[0] if inbound and inbound[0]["state"] == "running" else None

    return look


def ask(site: Cluster, queue: str):
    for node in site.nodes:
        try:
            return node.queue(queue)
        except OSError:
            continue
    return None


def kill_leader(site: Cluster, queue: str) -> None:
    leader = site.named(eventually("led", lambda: (ask(site, queue) or {}).get("leader")))
    leader.kill()
    site.run(leader)


def bodies_at(site: Cluster) -> list[bytes]:
    """All that is in the queue, in its order."""
    length = eventually("in sync again", in_sync(site.nodes[0], QUEUE, 3), 120)["ready"]
    with site.nodes[0].channel() as channel:
        deliveries = take(channel, QUEUE, length, prefetch=1000)
    for _, properties, _ in deliveries:
        assert properties.headers["kept"] is True and "x-warren-origin" not in properties.headers, properties
    return [body for _, _, body in deliveries]


def account(site: str, bodies: list[bytes], publishers: list[Publisher]) -> None:
    counts = collections.Counter(bodies)
    doubled = [body for body, times in counts.items() if times > 1]
    assert not doubled, f"site {site}: {len(doubled)} messages more than once, such as {doubled[0]}"
    for publisher in publishers:
        numbers = [int(body.split()[1]) for body in bodies if body.split()[0] == publisher.name.encode()]
        lost = publisher.confirmed.keys() - set(numbers)
        assert not lost, f"site {site}: {len(lost)} confirmed messages of {publisher.name} are not there"
        late = sum(1 for one, other in itertools.pairwise(numbers) if other < one)
        assert not late, f"site {site}: messages of {publisher.name} out of order {late} times"


def under_load(a: Cluster, b: Cluster, roads: list[Road], cut: float, rate: float) -> None:
    publishers = [Publisher(a.nodes, "a", rate), Publisher(b.nodes, "b", rate)]
    for publisher in publishers:
        publisher.start()
    eventually("under way", lambda: min(len(publisher.confirmed) for publisher in publishers) > rate)
    assert sum(road.cut() for road in roads), "no link used these roads"
    # The queue in which messages wait for the other site, and one that they go to.
    kill_leader(a, f"federation: {EXCHANGE} -> paris")
    kill_leader(b, QUEUE)
    time.sleep(cut)
    lag = eventually("waiting", lambda: status(a)["outbound"][0]["lag"])
    for road in roads:
        road.heal()
    healed = time.monotonic()
    link = eventually("linked again", linked(b), 120)
    print(f"cut for {cut:.0f} s, {lag} messages waited at a; linked again after {time.monotonic() - healed:.1f} s")
    moved = link["moved"]
    link = eventually("taking", lambda: (found := linked(b)()) and found["moved"] > moved and found)
    runner = b.named(link["node"])
    runner.kill()
    eventually("linked from another node", lambda: (found := linked(b)()) and found["node"] != runner.name and found)
    # Back so soon that nobody may have noticed, it would take the link again.
    b.run(runner)
    for publisher in publishers:
        publisher.over.set()
    for publisher in publishers:
        publisher.join(60)

    def settled():
        # The lag is also 0 while the buffer's leader is taking over or does not respond.
        buffers = [status(site)["outbound"][0] for site in (a, b)]
        return all(it["state"] == "running" and it["lag"] == 0 for it in buffers) and linked(a)() and linked(b)()

    eventually("caught up", settled, 120)
    for name, site in (("a", a), ("b", b)):
        account(name, bodies_at(site), publishers)
    said = ", ".join(f"{len(p.confirmed)} of {p.tried} at {p.name}" for p in publishers)
    print(f"leaders killed at both, the link's node killed: confirmed {said}; all at both sites, once, in order")


def full(a: Cluster, b: Cluster, count: int) -> None:
    """A queue that is full at one site gets what the other published as soon as there is
    room, and the queues beside it get it once."""
    small = {"x-max-length": 20, "x-overflow": "reject-publish"}
    with b.nodes[0].channel() as channel:
        for queue, arguments in (("small", small), ("large", {})):
            channel.queue_declare(queue, durable=True, arguments=arguments)
            channel.queue_bind(queue, EXCHANGE, "full")

        def arrives() -> bool:
            """What is bound later is another link."""
            a.nodes[0].publish(EXCHANGE, "full", [b"bound"], PERSISTENT)
            return (ask(b, "large") or {"ready": 0})["ready"] > 0

        eventually("bound at the other site", arrives)
        a.nodes[0].publish(EXCHANGE, "full", map(str, range(count)), PERSISTENT)
        eventually("refused", lambda: status(b)["inbound"][0]["state"] == "blocked")
        taken = {}
        for queue in ("small", "large"):
            bodies = taken[queue] = collections.Counter()
            progress = time.monotonic()
            for method, _, body in channel.consume(queue, auto_ack=True, inactivity_timeout=3):
                if method is not None:
                    bodies[body] += 1
                    progress = time.monotonic()
                elif len(bodies) > count:
                    break  # Nothing more came for a while, nor twice.
                assert time.monotonic() < progress + PATIENCE, f"{len(bodies) - 1} of {count} came to the {queue} one"
            channel.cancel()
            doubled = [body for body, times in bodies.items() if times > 1 and body != b"bound"]
            assert not doubled, f"{len(doubled)} messages came to the {queue} one more than once"
            channel.queue_delete(queue)
    print(f"a queue that was full at one site: {count} messages came once, there and beside it")


def leads_to(port: int, site: str):
    """For `eventually`: HAProxy gives a client to that site."""

    def look():
        with contextlib.suppress(pika.exceptions.AMQPError):
            with pika.BlockingConnection(pika.ConnectionParameters("127.0.0.1", port)) as connection:
                return connection._impl.server_properties["cluster_name"] == site

    return look


def drained(a: Cluster, b: Cluster) -> None:
    """A drained site turns its clients away, says where to go, and takes them again."""
    with haproxy.proxy("haproxy-sites.cfg", a, b) as port:
        eventually("clients at their own site", leads_to(port, "berlin"))
        with contextlib.suppress(pika.exceptions.AMQPError):
            connection = a.nodes[0].connect()
            channel = connection.channel()
            a.nodes[1].warren("site", "drain")
            eventually("drained", lambda: a.nodes[2].get("/api/sites")["state"] == "drained")
            try:
                while True:
                    connection.process_data_events(1)
                    channel.queue_declare("nothing", passive=False)
            except pika.exceptions.AMQPError as error:
                text = "this site is drained; connect to site 'paris' at 127.0.0.1:"
                assert "320" in str(error) and text in str(error), error  # Not to itself.
        try:
            a.nodes[1].connect()
            raise AssertionError("a drained site takes clients")
        except pika.exceptions.AMQPError as error:
            assert "320" in str(error), error
        eventually("clients at the other site", leads_to(port, "paris"))
        eventually("still linked", linked(a))
        assert "drained" in a.nodes[0].warren("site", "list")
        a.nodes[0].warren("site", "undrain")
        eventually("clients at their own site again", leads_to(port, "berlin"))
    print("a drained site turns its clients away, to the other by HAProxy, keeps its links, and takes clients again")


def beside_rabbitmq(a: Cluster, folder: pathlib.Path, http: str, amqp: str, count: int) -> None:
    """RabbitMQ as a site: what is published at either is at both. A quiet network
    doubles nothing, and nothing goes in circles."""
    name = rabbitmq_api(http, "GET", "/api/cluster-name")["name"]
    uri = a.nodes[0].uri
    rabbitmq_api(http, "PUT", "/api/parameters/federation-upstream/%2F/a", {"value": {"uri": uri, "max-hops": 1}})
    definition = {"pattern": r"^news\.", "apply-to": "exchanges", "definition": {"federation-upstream": "a"}}
    rabbitmq_api(http, "PUT", "/api/policies/%2F/news", definition)
    ends = {"a": a.nodes[0].parameters(), "r": pika.URLParameters(amqp)}
    for parameters in ends.values():
        with pika.BlockingConnection(parameters) as connection:
            channel = connection.channel()
            channel.exchange_declare(EXCHANGE, "topic", durable=True)
            channel.queue_declare(QUEUE, durable=True)
            channel.queue_bind(QUEUE, EXCHANGE, "#")
    policy = folder / "rabbitmq.toml"
    policy.write_text(POLICY.format(name=name, uris=json.dumps([amqp])))
    a.nodes[0].warren("policy", "apply", str(policy))
    eventually("linked", linked(a))
    link = "/api/federation-links"
    eventually("linked from RabbitMQ", lambda: [l for l in rabbitmq_api(http, "GET", link) if l["status"] == "running"])
    for end, parameters in ends.items():
        with pika.BlockingConnection(parameters) as connection:
            channel = connection.channel()
            channel.confirm_delivery()
            for number in range(count):
                channel.basic_publish(EXCHANGE, "k", f"{end} {number}".encode(), PERSISTENT)
    for end, parameters in ends.items():
        with pika.BlockingConnection(parameters) as connection:
            channel = connection.channel()
            seen: collections.Counter = collections.Counter()
            for method, _, body in channel.consume(QUEUE, auto_ack=True, inactivity_timeout=3):
                if method is None and len(seen) >= 2 * count:
                    break  # Nothing more came for a while, nor in a circle.
                if method is not None:
                    seen[body] += 1
            wanted = {f"{who} {number}".encode() for who in ends for number in range(count)}
            assert seen.keys() == wanted and max(seen.values()) == 1, (end, len(seen), max(seen.values()))
    print(f"RabbitMQ as a site: {count} messages published at each are at both, once")


def main() -> None:
    parser = argparse.ArgumentParser(description=__doc__, formatter_class=argparse.RawDescriptionHelpFormatter)
    parser.add_argument("--cut", type=float, default=3, help="seconds without a network")
    parser.add_argument("--rate", type=float, default=200, help="messages a second at each site")
    parser.add_argument("--rabbitmq", nargs=2, metavar=("HTTP", "AMQP"), help="a RabbitMQ with federation as the other site")
    options = parser.parse_args()
    # What the nodes that are started below log in with at the other site.
    os.environ["SITES"] = "guest:guest"
    if options.rabbitmq:
        with Cluster(name="a") as a, tempfile.TemporaryDirectory() as folder:
            beside_rabbitmq(a, pathlib.Path(folder), *options.rabbitmq, 200)
        return
    with two_sites(SAMPLE) as (a, b, roads, policy):
        for here in (a, b):
            with here.nodes[0].channel() as channel:
                channel.exchange_declare(EXCHANGE, "topic", durable=True)
                channel.queue_declare(QUEUE, durable=True)
                channel.queue_bind(QUEUE, EXCHANGE, "#")
            here.nodes[0].apply(policy)
        for site in (a, b):
            eventually("linked", linked(site))
        under_load(a, b, roads, options.cut, options.rate)
        full(a, b, 500)
        drained(a, b)


if __name__ == "__main__":
    sys.exit(main())
