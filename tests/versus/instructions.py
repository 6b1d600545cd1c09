"""Counts the instructions, system calls and allocations per message of a node in each role, under callgrind.

    instructions.py --beside OTHER_BUILD --only many --top 15

It measures $WARREN, which needs its symbols. docs/reference/PERFORMANCE.md describes the method.
"""

import argparse
import contextlib
import itertools
import pathlib
import statistics
import subprocess
from collections.abc import Callable, Iterator

import pika
from pika.adapters.select_connection import IOLoop
from pika.channel import Channel
from tests.support.cluster import PERSISTENT, TIMEOUT, WARREN, Cluster, Node, eventually
from tests.versus import callgrind
from tests.versus.callgrind import INSTRUCTIONS, Profile
from tests.versus.placement import LOCAL_LEADER, Placement
from tests.versus.table import LOADS, option

ROLES = ("entry", "leader", "mirror")
# Callgrind slows a node, which must not count as a failure.
SETTINGS = ("node.threads=1", "scrub.enabled=false", "cluster.lease=60s", "cluster.latency-tolerance=10s", "amqp.handshake-timeout=2m",
            "cluster.outage-grace=5m", "replication.mirror-timeout=1m", "replication.disk-stall-timeout=2m", "replication.confirm-timeout=5m")
ATTEMPTS = 5
WARM_UP_MESSAGES = 180
BODY_SIZE = 1024
# Only the membership thread runs this code.
GOSSIP = "chitchat::serialize::"

# The profile of each round, by load and role.
Results = dict[tuple[str, str], list[Profile]]


class Clients:
    """The clients of a load. Unlike those of `warren bench`, they stay connected between runs, so logins are not counted."""

    def __init__(self, node: Node, queues: list[str], options: list[str]):
        self.loop = IOLoop()
        self.window = option(options, "--window", 1)
        self.prefetch = option(options, "--prefetch", 1)
        self.publishers: list[Callable[[], None]] = []
        self.connections: list[pika.SelectConnection] = []
        self.unsent = self.outstanding = 0
        self.numbers = itertools.count()
        self.undelivered: set[bytes] = set()
        self.failure: str | None = None
        for name, start in (("--publishers", self.start_publisher), ("--consumers", self.start_consumer)):
            for number in range(option(options, name, 1)):
                self.connect(node, start, queues[number % len(queues)])
        self.wait(len(self.connections))

    def connect(self, node: Node, start: Callable[[Channel, str], None], queue: str) -> None:
        self.connections.append(pika.SelectConnection(
            node.parameters(heartbeat=0, stack_timeout=TIMEOUT), custom_ioloop=self.loop,
            on_open_callback=lambda it: it.channel(on_open_callback=lambda channel: start(channel, queue))))

    def start_publisher(self, channel: Channel, queue: str) -> None:
        sent = confirmed = 0

        def publish() -> None:
            nonlocal sent
            while self.unsent and sent - confirmed < self.window:
                body = next(self.numbers).to_bytes(BODY_SIZE)
                self.undelivered.add(body)
                channel.basic_publish("", queue, body, PERSISTENT)
                sent += 1
                self.unsent -= 1

        def on_confirm(frame: pika.frame.Method) -> None:
            nonlocal confirmed
            if isinstance(frame.method, pika.spec.Basic.Nack):
                self.fail("a publish was rejected")
            # One queue confirms in order.
            self.complete(frame.method.delivery_tag - confirmed)
            confirmed = frame.method.delivery_tag
            publish()

        self.publishers.append(publish)
        channel.confirm_delivery(on_confirm, lambda _: self.complete())

    def start_consumer(self, channel: Channel, queue: str) -> None:
        def on_delivery(channel: Channel, delivery: pika.spec.Basic.Deliver, _: object, body: bytes) -> None:
            channel.basic_ack(delivery.delivery_tag)
            # A failover may repeat a delivery.
            if body in self.undelivered:
                self.undelivered.remove(body)
                self.complete()

        # `Placement` may replace the queue.
        channel.add_on_cancel_callback(lambda _: channel.basic_consume(queue, on_delivery))
        channel.basic_qos(prefetch_count=self.prefetch)
        channel.basic_consume(queue, on_delivery, callback=lambda _: self.complete())

    def fail(self, reason: str) -> None:
        """Ends `wait` with an error. Pika would swallow an exception in a callback."""
        self.failure = reason
        self.loop.stop()

    def complete(self, events: int = 1) -> None:
        self.outstanding -= events
        if not self.outstanding:
            # The last acknowledgements have yet to be sent and committed.
            self.loop.call_later(0.3, self.loop.stop)

    def wait(self, events: int) -> None:
        """Runs the clients until this many events are complete. Fails if they make no progress."""
        self.outstanding = events
        self.failure = None
        while (before := self.outstanding) > 0:
            timer = self.loop.call_later(TIMEOUT, self.loop.stop)
            self.loop.start()
            self.loop.remove_timeout(timer)
            if self.failure:
                raise RuntimeError(self.failure)
            if self.outstanding == before:
                raise TimeoutError(f"{before} of {events} replies, confirms and deliveries are missing")

    def run(self, messages: int) -> None:
        """Publishes messages, and waits until each is confirmed and delivered."""
        self.unsent = messages
        for publish in self.publishers:
            publish()
        self.wait(2 * messages)

    def close(self) -> None:
        connections = [it for it in self.connections if it.is_open]
        for connection in connections:
            connection.add_on_close_callback(lambda *_: self.complete())
            connection.close()
        self.wait(len(connections))
        self.loop.close()


def sample(node: Node, placement: Placement, clients: Clients, messages: int, keep_as: pathlib.Path | None) -> Profile:
    """The counts per message in a round that no failover disturbs. Omits the membership thread, which handles no messages."""
    for _ in range(ATTEMPTS):
        placement.restore()
        clients.run(WARM_UP_MESSAGES)
        if not placement.is_intact():
            continue
        callgrind.control(node.pid, "zero")
        clients.run(messages)
        # The check precedes the dump, whose stall may cause a failover but cannot change the counts.
        if not placement.has_failed():
            break
        print("repeating a round, because the node under callgrind was treated as failed", flush=True)
    else:
        raise RuntimeError("the machine is too busy for a node under callgrind")
    threads = callgrind.dump(node.pid, node.directory, keep_as)
    # Membership moves to another thread whenever it blocks.
    others = [it for it in threads if not any(count and GOSSIP in name for name, count in it.functions.items())]
    if len(others) == len(threads):
        raise RuntimeError("no thread runs the gossip: the binary may lack its symbols")
    return Profile(*({name: count / messages for name, count in counts.items()} for counts in callgrind.total(others)))


def supported_settings(program: str) -> list[str]:
    """Omits the settings that an earlier release lacks."""
    shown = {it: subprocess.run([program, "config", "show", "--set", it], check=False, capture_output=True, text=True) for it in SETTINGS}
    return [setting for setting, result in shown.items() if "unknown key" not in result.stderr]


@contextlib.contextmanager
def profiled_cluster(program: str, queues: list[str], simulates_caches: bool) -> Iterator[Cluster]:
    """A cluster whose last node runs under callgrind. With three slow nodes, the catalog would keep losing its leader."""
    with Cluster(*supported_settings(program), program=program) as cluster:
        first, _, node = cluster.nodes
        with first.channel() as channel:
            for queue in queues:
                channel.queue_declare(queue, durable=True, arguments=LOCAL_LEADER)
        node.stop()
        node.prefix = callgrind.prefix(node.directory, simulates_caches)
        cluster.run(node, **callgrind.ENVIRONMENT)

        def is_ready() -> bool:
            if cluster.processes[0].poll() is not None:
                raise RuntimeError("the node exited under callgrind")
            return not node.get("/health")["alarms"]

        try:
            eventually("ready", is_ready, 5 * TIMEOUT)
            yield cluster
        finally:
            # `warren cluster down` does not stop a node under Valgrind.
            cluster.processes[0].kill()


def measure_load(program: str, load: str, options: argparse.Namespace, keep: pathlib.Path | None) -> Results:
    """One node takes each role in turn."""
    arguments = LOADS[load].options.split()
    queues = [f"{load}-{number}" for number in range(option(arguments, "--queues", 1))]
    by_role: dict[str, list[Profile]] = {}
    with profiled_cluster(program, queues, options.cache_misses) as cluster:
        first, second, node = cluster.nodes
        # This order needs only one handover per queue.
        for role, entry, leader in (("entry", node, first), ("mirror", second, first), ("leader", second, node)):
            if role not in options.roles:
                continue
            placement = Placement(cluster, leader)
            placement.restore()
            with contextlib.closing(Clients(entry, queues, arguments)) as clients:
                # Instrumentation stays on, because each change makes callgrind translate all code again.
                callgrind.control(node.pid, "instrumentation", "on")
                keep_as = keep and keep / f"{load}-{role}"
                by_role[role] = [sample(node, placement, clients, options.messages, keep_as) for _ in range(options.rounds)]
    results = {(load, role): by_role[role] for role in ROLES if role in by_role}
    if len(by_role) == len(ROLES):
        results[load, "sum"] = [callgrind.total(list(roles)) for roles in zip(*results.values(), strict=True)]
    return results


def measure(program: str, options: argparse.Namespace, keep: pathlib.Path | None) -> Results:
    return {key: rounds for load in options.only for key, rounds in measure_load(program, load, options, keep).items()}


def print_table(title: str, results: Results, base: Results | None = None) -> None:
    """Prints the medians, half the range of the rounds, and the ratios to `base`."""
    names = list(next(iter(results.values()))[0].figures)
    print(f"\n{title}\n\n| Load | Node | {' | '.join(names)} |\n| --- | --- |{' --: |' * len(names)}")
    for key, rounds in results.items():
        cells = []
        for name in names:
            values = [it.figures[name] for it in rounds]
            median = statistics.median(values)
            cell = f"{median:,.{0 if median >= 100 else 2}f}"
            if len(values) > 1 and median:
                cell += f" ±{(max(values) - min(values)) / 2 / abs(median):.1%}"
            if base and (other := statistics.median(it.figures[name] for it in base[key])):
                cell += f" ({median / other:.3f}×)"
            cells.append(cell)
        print(f"| {' | '.join([*key, *cells])} |", flush=True)


def print_functions(results: Results, count: int) -> None:
    for (load, role), rounds in results.items():
        figures, functions = callgrind.total(rounds)
        print(f"\n{load}, {role}: instructions per message, without callees")
        for name, instructions in sorted(functions.items(), key=lambda it: -it[1])[:count]:
            print(f"{instructions / len(rounds):9,.0f} {instructions / figures[INSTRUCTIONS]:6.1%}  {name:.160}")


def main() -> None:
    parser = argparse.ArgumentParser(description=__doc__, formatter_class=argparse.RawDescriptionHelpFormatter)
    parser.add_argument("--beside", metavar="BINARY", help="also measure this build, and print the ratios to it")
    parser.add_argument("--only", nargs="+", choices=("many", "work"), default=("many", "work"), help="the loads")
    parser.add_argument("--roles", nargs="+", choices=ROLES, default=ROLES)
    parser.add_argument("--keep", type=pathlib.Path, metavar="DIR",
                        help="keep the last round's dumps as DIR/LOAD-ROLE.THREAD, and those of --beside in DIR/beside")
    parser.add_argument("--messages", type=int, default=3000, help="messages per round")
    parser.add_argument("--rounds", type=int, default=3)
    parser.add_argument("--cache-misses", action="store_true", help="also simulate the caches, which is slower")
    parser.add_argument("--top", type=int, metavar="N", help="list each node's N most expensive functions")
    options = parser.parse_args()
    if min(options.messages, options.rounds) < 1:
        parser.error("--messages and --rounds must be positive")
    if base := options.beside and measure(options.beside, options, options.keep and options.keep / "beside"):
        print_table(options.beside, base)
    results = measure(WARREN, options, options.keep)
    print_table(WARREN, results, base)
    if options.top:
        print_functions(results, options.top)


if __name__ == "__main__":
    main()
