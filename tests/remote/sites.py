"""Two sites share an exchange under load, with deploy/sites.toml.

The network is cut, and a leader is killed at each site. After the network is restored, the link's node is killed too.
Every confirmed message must reach both sites exactly once, in its publisher's order. Then one site is drained, and
HAProxy with deploy/haproxy-sites.cfg sends its clients to the other.

    sites.py --cut 60 --rate 500    with an outage of one minute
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
from tests.support.cluster import CONNECTION_ERRORS, TIMEOUT, Cluster, Node, eventually, in_sync

EXCHANGE = "news.x"
QUEUE = "copy"
PERSISTENT = pika.BasicProperties(delivery_mode=2, headers={"kept": True})

# One file for both sites, berlin and paris.
SAMPLE = (pathlib.Path(__file__).parents[2] / "deploy/sites.toml").read_text()

# The policy for a RabbitMQ site, whose name is known only at run time.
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


class Relay:
    """A TCP relay to one node, which simulates network outages."""

    def __init__(self, node: Node):
        self.node = node
        self.is_open = True
        self.lock = threading.Lock()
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
                far = socket.create_connection((self.node.host, self.node.port), TIMEOUT)
                far.settimeout(None)
            except OSError:
                near.close()
                continue
            with self.lock:
                is_open = self.is_open
                self.sockets |= {near, far} if is_open else set()
            if not is_open:
                near.close()
                far.close()
                continue
            threading.Thread(target=self.serve, args=(near, far), daemon=True).start()

    def serve(self, near: socket.socket, far: socket.socket) -> None:
        with near, far:
            replies = threading.Thread(target=self.forward, args=(far, near), daemon=True)
            replies.start()
            self.forward(near, far)
            replies.join()

    def observe(self, data: bytes) -> None:
        """Receives the traffic in both directions, for subclasses."""

    def forward(self, one: socket.socket, other: socket.socket) -> None:
        try:
            while data := one.recv(65536):
                self.observe(data)
                other.sendall(data)
        except OSError:
            pass
        for end in (one, other):
            with contextlib.suppress(OSError):
                end.shutdown(socket.SHUT_RDWR)
            with self.lock:
                self.sockets.discard(end)

    def cut(self) -> int:
        """Closes all connections, and rejects new ones. Returns the number of sockets that were open."""
        with self.lock:
            self.is_open = False
            sockets = list(self.sockets)
        for end in sockets:
            with contextlib.suppress(OSError):
                end.shutdown(socket.SHUT_RDWR)
        return len(sockets)

    def heal(self) -> None:
        with self.lock:
            self.is_open = True

    def close(self) -> None:
        self.cut()
        self.listener.close()


@contextlib.contextmanager
def two_sites(sample: str, relay=Relay):
    """Yields berlin, paris, the relays to all their nodes, and the sample policy with the ports of those relays."""
    with Cluster(name="berlin") as a, Cluster(name="paris") as b:
        relays = []
        policy = sample
        for site in tomllib.loads(sample)["policy"][0]["multi-active"]["sites"]:
            for uri, node in zip(site["uri"], {"berlin": a, "paris": b}[site["name"]].nodes, strict=True):
                relays.append(relay(node))
                policy = policy.replace(json.dumps(uri), f'"amqp://127.0.0.1:{relays[-1].port}"')
        yield a, b, relays, policy
        for each in relays:
            each.close()


class Publisher(threading.Thread):
    """Publishes numbered messages, and reconnects to the next node after an error. A failed publish is not retried, so
    its outcome is unknown. `confirmed` maps each confirmed number to the time of its confirm."""

    def __init__(self, nodes: list[Node], name: str, rate: float, exchange: str = EXCHANGE, key: str = "k"):
        super().__init__(daemon=True)
        self.nodes = nodes
        self.name = name
        self.pause = 1 / rate
        self.to = (exchange, key)
        self.confirmed: dict[int, float] = {}
        self.tried = 0
        self.over = threading.Event()
        # While it is set, nothing is published.
        self.paused = threading.Event()

    def run(self) -> None:
        nth = 0
        while not self.over.is_set():
            node = self.nodes[nth % len(self.nodes)]
            nth += 1
            try:
                with node.connect(socket_timeout=3, blocked_connection_timeout=30) as connection:
                    self.publish(connection.channel())
            except CONNECTION_ERRORS:
                time.sleep(0.1)

    def publish(self, channel) -> None:
        channel.confirm_delivery()
        while not self.over.is_set():
            if self.paused.is_set():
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
    """For `eventually`: the site's inbound link runs."""

    def look():
        inbound = status(site)["inbound"]
        return inbound[0] if inbound and inbound[0]["state"] == "running" else None

    return look


def queue_row(site: Cluster, queue: str):
    for node in site.nodes:
        try:
            return node.queue(queue)
        except OSError:
            continue
    return None


def kill_leader(site: Cluster, queue: str) -> None:
    leader = site.named(eventually("led", lambda: (queue_row(site, queue) or {}).get("leader")))
    leader.kill()
    site.run(leader)


def bodies_at(site: Cluster) -> list[bytes]:
    """Consumes the whole queue, and returns the bodies in order."""
    length = eventually("in sync again", in_sync(site.nodes[0], QUEUE, 3), 120)["ready"]
    with site.nodes[0].channel() as channel:
        deliveries = take(channel, QUEUE, length, prefetch=1000)
    for _, properties, _ in deliveries:
        assert properties.headers["kept"] is True and "x-warren-origin" not in properties.headers, properties
    return [body for _, _, body in deliveries]


def check_deliveries(site: str, bodies: list[bytes], publishers: list[Publisher]) -> None:
    counts = collections.Counter(bodies)
    duplicates = [body for body, times in counts.items() if times > 1]
    assert not duplicates, f"site {site}: {len(duplicates)} messages more than once, such as {duplicates[0]}"
    for publisher in publishers:
        numbers = [int(body.split()[1]) for body in bodies if body.split()[0] == publisher.name.encode()]
        lost = publisher.confirmed.keys() - set(numbers)
        assert not lost, f"site {site}: {len(lost)} confirmed messages of {publisher.name} are missing"
        reordered = sum(1 for one, other in itertools.pairwise(numbers) if other < one)
        assert not reordered, f"site {site}: messages of {publisher.name} out of order {reordered} times"


def under_load(a: Cluster, b: Cluster, relays: list[Relay], cut: float, rate: float) -> None:
    publishers = [Publisher(a.nodes, "a", rate), Publisher(b.nodes, "b", rate)]
    for publisher in publishers:
        publisher.start()
    eventually("publishing", lambda: min(len(publisher.confirmed) for publisher in publishers) > rate)
    assert sum(relay.cut() for relay in relays), "no link used these relays"
    # The outbound buffer at a, and a destination queue at b.
    kill_leader(a, f"federation: {EXCHANGE} -> paris")
    kill_leader(b, QUEUE)
    time.sleep(cut)
    lag = eventually("waiting", lambda: status(a)["outbound"][0]["lag"])
    for relay in relays:
        relay.heal()
    healed = time.monotonic()
    link = eventually("linked again", linked(b), 120)
    print(f"cut for {cut:.0f} s, {lag} messages waited at a; linked again after {time.monotonic() - healed:.1f} s")
    moved = link["moved"]
    link = eventually("taking", lambda: (found := linked(b)()) and found["moved"] > moved and found)
    runner = b.named(link["node"])
    runner.kill()
    eventually("linked from another node", lambda: (found := linked(b)()) and found["node"] != runner.name and found)
    # After an earlier restart, the node could have resumed the link without a failover.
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
        check_deliveries(name, bodies_at(site), publishers)
    summary = ", ".join(f"{len(p.confirmed)} of {p.tried} at {p.name}" for p in publishers)
    print(f"leaders killed at both, the link's node killed: confirmed {summary}; all at both sites, once, in order")


def full_queue(a: Cluster, b: Cluster, count: int) -> None:
    """A full queue receives the other site's messages once it has room, and the retries cause no duplicates in other queues."""
    small = {"x-max-length": 20, "x-overflow": "reject-publish"}
    with b.nodes[0].channel() as channel:
        for queue, arguments in (("small", small), ("large", {})):
            channel.queue_declare(queue, durable=True, arguments=arguments)
            channel.queue_bind(queue, EXCHANGE, "full")

        def arrives() -> bool:
            """A new binding restarts the link."""
            a.nodes[0].publish(EXCHANGE, "full", [b"bound"], PERSISTENT)
            return (queue_row(b, "large") or {"ready": 0})["ready"] > 0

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
                    break  # No duplicate followed.
                assert time.monotonic() < progress + TIMEOUT, f"{len(bodies) - 1} of {count} messages reached the {queue} queue"
            channel.cancel()
            duplicates = [body for body, times in bodies.items() if times > 1 and body != b"bound"]
            assert not duplicates, f"{len(duplicates)} messages reached the {queue} queue more than once"
            channel.queue_delete(queue)
    print(f"full queue at one site: {count} messages reached it and a second queue, each once")


def routes_to(port: int, site: str):
    """For `eventually`: HAProxy routes a new connection to that site."""

    def look():
        with contextlib.suppress(pika.exceptions.AMQPError):
            with pika.BlockingConnection(pika.ConnectionParameters("127.0.0.1", port)) as connection:
                return connection._impl.server_properties["cluster_name"] == site

    return look


def drained_site(a: Cluster, b: Cluster) -> None:
    """A drained site rejects clients with the other site's address, and accepts them again after `undrain`."""
    with haproxy.proxy("haproxy-sites.cfg", a, b) as port:
        eventually("clients at their own site", routes_to(port, "berlin"))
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
                assert "320" in str(error) and text in str(error), error  # It must not name itself.
        try:
            a.nodes[1].connect()
            raise AssertionError("a drained site accepted a client")
        except pika.exceptions.AMQPError as error:
            assert "320" in str(error), error
        eventually("clients at the other site", routes_to(port, "paris"))
        eventually("still linked", linked(a))
        assert "drained" in a.nodes[0].warren("site", "list")
        a.nodes[0].warren("site", "undrain")
        eventually("clients at their own site again", routes_to(port, "berlin"))
    print("drained site: HAProxy moved the clients to the other site and back, and the links kept running")


def beside_rabbitmq(a: Cluster, directory: pathlib.Path, http: str, amqp: str, count: int) -> None:
    """With RabbitMQ as a site, every message reaches both sites. Without faults, there are no duplicates or loops."""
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
    policy = directory / "rabbitmq.toml"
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
                    break  # No looping message followed.
                if method is not None:
                    seen[body] += 1
            wanted = {f"{who} {number}".encode() for who in ends for number in range(count)}
            assert seen.keys() == wanted and max(seen.values()) == 1, (end, len(seen), max(seen.values()))
    print(f"RabbitMQ as a site: {count} messages published at each are at both, once")


def main() -> None:
    parser = argparse.ArgumentParser(description=__doc__, formatter_class=argparse.RawDescriptionHelpFormatter)
    parser.add_argument("--cut", type=float, default=3, help="duration of the network outage in seconds")
    parser.add_argument("--rate", type=float, default=200, help="messages per second at each site")
    parser.add_argument("--rabbitmq", nargs=2, metavar=("HTTP", "AMQP"), help="a RabbitMQ with federation as the other site")
    options = parser.parse_args()
    # The credentials of the links between the sites.
    os.environ["SITES"] = "guest:guest"
    if options.rabbitmq:
        with Cluster(name="a") as a, tempfile.TemporaryDirectory() as directory:
            beside_rabbitmq(a, pathlib.Path(directory), *options.rabbitmq, 200)
        return
    with two_sites(SAMPLE) as (a, b, relays, policy):
        for here in (a, b):
            with here.nodes[0].channel() as channel:
                channel.exchange_declare(EXCHANGE, "topic", durable=True)
                channel.queue_declare(QUEUE, durable=True)
                channel.queue_bind(QUEUE, EXCHANGE, "#")
            here.nodes[0].apply(policy)
        for site in (a, b):
            eventually("linked", linked(site))
        under_load(a, b, relays, options.cut, options.rate)
        full_queue(a, b, 500)
        drained_site(a, b)


if __name__ == "__main__":
    sys.exit(main())
