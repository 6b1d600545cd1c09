"""The rows of growth.py for backlogs. A queue with one feature is filled, restarted, failed over and drained."""

import contextlib
import itertools
import time
from collections.abc import Callable, Iterator, Sequence
from dataclasses import dataclass, field

from tests.benchmarks.bulk import Bulk
from tests.benchmarks.many_queues import LED_HERE
from tests.benchmarks.meters import GB, Bystander, Watch
from tests.support.cluster import CONNECTION_ERRORS, Cluster, Node, eventually, in_sync

COLUMNS = ["fill CPU", "drain CPU", "memory", "after restart", "after failover", "others wait"]
HOUR = 3_600_000
POLICY = """[[policy]]
name = "prepared"
pattern = "^staging$"
prepared = { exchange = "amq.fanout", check-queue = "checks", interval = "1h" }
"""


def scatter(number: int, below: int) -> int:
    """A pseudo-random value that depends only on the message's number."""
    mixed = (number + 1) * 0x9E3779B97F4A7C15 % 2**64
    return ((mixed ^ mixed >> 32) * 0xD6E8FEB86659FD93 % 2**64 >> 32) % below


def priority(number: int) -> int:
    """One of ten priorities."""
    return scatter(number, 10)


def ttl(number: int) -> str:
    """A TTL that outlasts the run."""
    return str(HOUR + scatter(~number, HOUR))


@dataclass
class Backlog:
    """Messages that wait in the queue `backlog`."""

    arguments: dict = field(default_factory=dict)
    properties: Callable[[int], dict] = lambda _: {}
    # Deliveries ascend by this key.
    order: Callable[[int], object] | None = lambda number: number

    def fill(self, node: Node, size: int) -> None:
        """Creates the backlog."""
        with Bulk(node) as client:
            client.call("queue.declare", {"queue": "backlog", "durable": True, "arguments": self.arguments | LED_HERE})
            self.publish(client, size)

    def publish(self, client: Bulk, size: int) -> None:
        """Publishes the messages, after the queue is declared."""
        client.publish("", "backlog", range(size), self.properties)

    def probe(self, node: Node, nth: int) -> None:
        """Waits for one delivery, which returns to the queue."""
        with Bulk(node) as client:
            client.consume("backlog", 1)
            client.take(1, acknowledge=False)

    def wait(self) -> None:
        """Waits until the drain can begin."""

    def drain(self, node: Node, size: int) -> Sequence[int]:
        """Consumes the messages, and returns their numbers."""
        with Bulk(node) as client:
            client.consume("backlog", 1_000)
            return client.take(size)

    def check(self, numbers: Sequence[int], size: int) -> None:
        """Raises an error unless the drain has delivered all messages in order."""
        if len(set(numbers)) != size:
            raise RuntimeError("messages are missing")
        keys = map(self.order, numbers) if self.order else []
        if late := [nth for nth, (a, b) in enumerate(itertools.pairwise(keys), 1) if a > b]:
            raise RuntimeError(f"{len(late)} deliveries were overtaken, first at positions {late[:3]}")


class Redelivered(Backlog):
    """A consumer takes all messages, and disconnects without acknowledging any."""

    def publish(self, client, size):
        super().publish(client, size)
        client.consume("backlog", 0)
        client.take(size, acknowledge=False)


class Timed(Backlog):
    """Messages that come due in random order within ten seconds, once the cluster has recovered."""

    begin = 0.0

    def publish(self, client, size):
        self.begin = time.monotonic() + 25 + size / 20_000
        self.publish_timed(client, size, lambda n: int((self.begin - time.monotonic()) * 1_000) + scatter(n, 10_000))

    def wait(self):
        if time.monotonic() > self.begin:
            raise RuntimeError("messages came due before the drain")
        time.sleep(self.begin - time.monotonic())


class Expiring(Timed):
    """The messages expire, and are dead-lettered to `backlog`."""

    def publish_timed(self, client, size, delay):
        arguments = {"x-dead-letter-exchange": "", "x-dead-letter-routing-key": "backlog"} | LED_HERE
        client.call("queue.declare", {"queue": "expiring", "durable": True, "arguments": arguments})
        client.publish("", "expiring", range(size), lambda number: {"expiration": str(max(delay(number), 0))})

    def probe(self, node, nth):
        with Bulk(node) as client:
            client.consume("expiring", 1)
            client.take(1, acknowledge=False)


class Delayed(Timed):
    """A delayed-message exchange routes the messages to `backlog`."""

    def publish_timed(self, client, size, delay):
        client.call("exchange.declare", {"exchange": "later", "type": "x-delayed-message", "durable": True,
                                         "arguments": {"x-delayed-type": "direct"}})
        client.call("queue.declare", {"queue": "probes", "durable": True})
        for queue in "backlog", "probes":
            client.call("queue.bind", {"queue": queue, "exchange": "later", "routing_key": queue})
        client.publish("later", "backlog", range(size), lambda number: {"headers": {"x-delay": delay(number)}})

    def probe(self, node, nth):
        with Bulk(node) as client:
            client.publish("later", "probes", range(1), lambda _: {"headers": {"x-delay": 1}})
            client.consume("probes", 1)
            client.take(1)


class Prepared(Backlog):
    """Prepared messages, which are committed to `backlog` in the drain."""

    def fill(self, node, size):
        (file := node.directory / "prepared.toml").write_text(POLICY)
        node.warren("policy", "apply", str(file))
        super().fill(node, size)

    def publish(self, client, size):
        for queue in "staging", "checks":
            client.call("queue.declare", {"queue": queue, "durable": True})
        client.call("queue.bind", {"queue": "backlog", "exchange": "amq.fanout"})
        client.publish("", "staging", range(size), lambda n: {"message_id": str(n), "headers": {"x-routing-key": "k"}})

    def commit(self, node, numbers):
        with Bulk(node) as client:
            client.publish("", "staging", numbers, lambda n: {"message_id": str(n), "headers": {"x-prepared": "commit"}})

    def probe(self, node, nth):
        self.commit(node, range(nth, nth + 1))
        eventually("committed", lambda: node.queue("backlog")["ready"] > nth, 600)

    def drain(self, node, size):
        self.commit(node, range(2, size))
        return super().drain(node, size)


def header(name: str, value: Callable[[int], object]) -> Callable[[int], dict]:
    """The properties with one header."""
    return lambda number: {"headers": {name: str(value(number))}}


GROUPS = {"x-message-groups": True}
FEATURES = {
    "plain": Backlog(),
    "priority": Backlog({"x-max-priority": 9}, lambda n: {"priority": priority(n)}, lambda n: (-priority(n), n)),
    "quorum-priority": Backlog({"x-queue-type": "quorum"}, lambda n: {"priority": priority(n)}, None),
    "ttl": Backlog({}, lambda n: {"expiration": ttl(n)}),
    "priority-ttl": Backlog({"x-max-priority": 9}, lambda n: {"priority": priority(n), "expiration": ttl(n)},
                            lambda n: (-priority(n), n)),
    "max-length-bytes": Backlog({"x-max-length-bytes": 1 << 40}),
    "deduplication": Backlog({"x-message-deduplication": True}, header("x-deduplication-header", lambda n: n)),
    "1000-groups": Backlog(GROUPS, header("x-group-id", lambda n: scatter(n, 1_000)), None),
    "group-each": Backlog(GROUPS, header("x-group-id", lambda n: n)),
    "redelivery": Redelivered(),
    "expiry": Expiring(order=None),
    "delay": Delayed(order=None),
    "prepared": Prepared(order=None),
}


@contextlib.contextmanager
def loaded(node: Node, watch: Watch, cpu: list[float], waits: list[float]) -> Iterator[None]:
    """Appends the CPU time of the block, and the longest confirm of another client during it."""
    bystander = Bystander(node, pause=0.02)
    before = watch.processor()
    try:
        yield
    finally:
        cpu.append(watch.processor() - before)
        waits.append(bystander.end())


def first_delivery(backlog: Backlog, node: Node, nth: int, begun: float) -> float:
    """The seconds from `begun` until a delivery."""

    def delivers() -> bool:
        with contextlib.suppress(RuntimeError):
            backlog.probe(node, nth)
            return True
        return False

    eventually("delivering", delivers, 600)
    return time.monotonic() - begun


def fullest(node: Node) -> dict:
    """The queue with the most messages."""
    return max(node.get("/api/queues"), key=lambda queue: queue.get("messages") or 0)


def run(backlog: Backlog, cluster: Cluster, size: int, watch: Watch) -> list[str]:
    """The cells of a row."""
    node = cluster.nodes[0]
    cpu = []
    waits = []
    with loaded(node, watch, cpu, waits):
        backlog.fill(node, size)
    name = eventually("listed", lambda: (found := fullest(node))["messages"] > size // 2 and found["name"])
    for each in cluster.nodes:
        each.kill()
    for each in cluster.nodes:
        cluster.run(each)
    restart = first_delivery(backlog, node, 0, time.monotonic())
    leader = cluster.named(eventually("in sync", in_sync(node, name, 3), 600)["leader"])
    killed = time.monotonic()
    leader.kill()
    node = next(each for each in cluster.nodes if each is not leader)
    failover = first_delivery(backlog, node, 1, killed)
    cluster.run(leader)
    node = cluster.named(eventually("in sync", in_sync(node, name, 3), 600)["leader"])
    backlog.wait()
    with loaded(node, watch, cpu, waits):
        numbers = backlog.drain(node, size)
    backlog.check(numbers, size)
    seconds = [f"{value:.2f} s" for value in (*cpu, restart, failover, max(waits))]
    return [*seconds[:2], f"{watch.most >> 20} MiB", *seconds[2:]]


def measure(name: str, size: int, limit: int) -> list[str]:
    """The cells of a row, or the reason for a failure."""
    # With one shard, the other client shares a thread with the backlog.
    with Cluster("node.shards=1") as cluster, contextlib.closing(Watch(cluster, limit)) as watch:
        try:
            return run(FEATURES[name], cluster, size, watch)
        except (RuntimeError, OSError, *CONNECTION_ERRORS) as error:
            failure = f"more than {limit / GB:.0f} GB" if watch.exceeded.is_set() else f"failed: {error}"[:90]
            return [failure, *["-"] * (len(COLUMNS) - 1)]
