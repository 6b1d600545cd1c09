"""Counts the instructions, system calls and allocations per message of a node in each role, under callgrind.

    instructions.py --beside OTHER_BUILD --only many --top 15

It measures $WARREN, which needs its symbols. docs/reference/PERFORMANCE.md describes the method.
"""

import argparse
import contextlib
import itertools
import statistics
import time
from collections.abc import Callable, Iterator
from typing import NamedTuple

import pika
from pika.adapters.select_connection import IOLoop
from pika.channel import Channel
from tests.support.cluster import PERSISTENT, TIMEOUT, WARREN, Cluster, Node, eventually, in_sync
from tests.versus import callgrind
from tests.versus.callgrind import INSTRUCTIONS, Profile
from tests.versus.table import LOADS, option

ROLES = ("entry", "leader", "mirror")
# Callgrind slows a node, which must not count as a failure.
SETTINGS = ("node.threads=1", "scrub.enabled=false", "cluster.lease=60s", "cluster.latency-tolerance=10s", "amqp.handshake-timeout=2m",
            "cluster.outage-grace=5m", "replication.mirror-timeout=1m", "replication.disk-stall-timeout=2m", "replication.confirm-timeout=5m")
IDLE = "Idle instructions, subtracted"
IDLE_SECONDS = 2
ATTEMPTS = 3
WARM_UP_MESSAGES = 180
BODY = bytes(1024)

# The profile of each round, by load and role.
Results = dict[tuple[str, str], list[Profile]]


class Disturbed(Exception):
    """The cluster has treated the slow node as failed."""


class Clients:
    """The clients of a load. Unlike those of `warren bench`, they stay connected between runs, so logins are not counted."""

    def __init__(self, node: Node, queues: list[str], options: list[str]):
        self.loop = IOLoop()
        self.window, self.prefetch = option(options, "--window", 1), option(options, "--prefetch", 1)
        self.publishers: list[Callable[[], None]] = []
        self.connections: list[pika.SelectConnection] = []
        self.unsent = self.outstanding = 0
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
                channel.basic_publish("", queue, BODY, PERSISTENT)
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
        def on_delivery(channel: Channel, delivery: pika.spec.Basic.Deliver, *_: object) -> None:
            if delivery.redelivered:
                self.fail("a message was redelivered")
            channel.basic_ack(delivery.delivery_tag)
            self.complete()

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
        self.outstanding, self.failure = events, None
        while (before := self.outstanding) > 0:
            timer = self.loop.call_later(TIMEOUT, self.loop.stop)
            self.loop.start()
            self.loop.remove_timeout(timer)
            if self.failure:
                raise Disturbed(self.failure)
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


class Sample(NamedTuple):
    """A node's counts during a period."""

    profile: Profile
    seconds: float


def sample(node: Node, work: Callable[[], None]) -> Sample:
    """Omits the membership thread, which handles no messages and has most of the idle cost."""
    callgrind.control(node.pid, "zero")
    started = time.monotonic()
    work()
    seconds = time.monotonic() - started
    threads = callgrind.dump(node.pid, node.directory)
    gossip = [sum(count for name, count in it.functions.items() if "chitchat::" in name) for it in threads]
    if not any(gossip):
        raise RuntimeError("no thread runs the gossip: the binary may lack its symbols")
    del threads[gossip.index(max(gossip))]
    return Sample(callgrind.total(threads), seconds)


def per_message(busy: Sample, idle: Sample, messages: int) -> Profile:
    """The counts per message, without those that the idle node would have had in the same time."""
    scale = busy.seconds / idle.seconds
    figures, functions = ({name: (count - scale * base.get(name, 0)) / messages for name, count in counts.items()}
                          for counts, base in zip(busy.profile, idle.profile, strict=True))
    return Profile(figures | {IDLE: scale * idle.profile.figures[INSTRUCTIONS] / messages}, functions)


@contextlib.contextmanager
def led_by(leader: Node, queues: list[str]) -> Iterator[None]:
    """Declares queues for the duration of a block, after which the node must still lead them with all replicas in sync."""
    with leader.channel(heartbeat=0) as channel:
        for queue in queues:
            channel.queue_declare(queue, durable=True, arguments={"x-queue-leader-locator": "client-local"})
        eventually("in sync", in_sync(leader, queues[-1], len(ROLES)))
        try:
            yield
            placements = {(it["leader"], len(it["in_sync"])) for it in leader.get("/api/queues")}
        finally:
            for queue in queues:
                channel.queue_delete(queue)
    if placements != {(leader.name, len(ROLES))}:
        raise Disturbed(f"the leaders and numbers of in-sync replicas are {placements}")


def measure_role(cluster: Cluster, load: str, role: str, messages: int, rounds: int) -> list[Profile]:
    *nodes, measured = cluster.nodes
    nodes.insert(ROLES.index(role), measured)
    (entry, leader, _), options = nodes, LOADS[load].options.split()
    queues = [f"{load}-{number}" for number in range(option(options, "--queues", 1))]
    eventually("healthy", lambda: is_healthy(cluster), 5 * TIMEOUT)
    with led_by(leader, queues), contextlib.closing(Clients(entry, queues, options)) as clients, callgrind.instrumented(measured.pid):
        # Callgrind translates all code again. Doing that in steps keeps the node responsive.
        time.sleep(IDLE_SECONDS)
        idle = sample(measured, lambda: time.sleep(IDLE_SECONDS))
        clients.run(1)
        clients.run(WARM_UP_MESSAGES)
        busy = [sample(measured, lambda: clients.run(messages)) for _ in range(rounds)]
    return [per_message(it, idle, messages) for it in busy]


def is_healthy(cluster: Cluster) -> bool:
    if any(process.poll() is not None for process in cluster.processes):
        raise RuntimeError("the node exited under callgrind")
    return not any(node.get("/health")["alarms"] for node in cluster.nodes)


def measure(program: str, options: argparse.Namespace) -> Results:
    """One node takes each role in turn. With three slow nodes, the catalog would keep losing its leader."""
    results: Results = {}
    with Cluster(*SETTINGS, program=program) as cluster, contextlib.ExitStack() as stack:
        node = cluster.nodes[-1]
        node.stop()
        node.prefix = callgrind.prefix(node.directory, options.cache_misses)
        cluster.run(node)
        # `warren cluster down` does not stop a node under Valgrind.
        stack.callback(cluster.processes[0].kill)
        for load, role in itertools.product(options.only, ROLES):
            for _ in range(ATTEMPTS):
                try:
                    results[load, role] = measure_role(cluster, load, role, options.messages, options.rounds)
                    break
                except Disturbed as error:
                    print(f"discarding {load}, {role}: {error}", flush=True)
            else:
                raise RuntimeError("the machine is too busy for a node under callgrind")
    return results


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
            if len(values) > 1 and median and name != IDLE:
                cell += f" ±{(max(values) - min(values)) / 2 / abs(median):.1%}"
            if base and name != IDLE and (other := statistics.median(it.figures[name] for it in base[key])):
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
    parser.add_argument("--messages", type=int, default=3000, help="messages per round")
    parser.add_argument("--rounds", type=int, default=3)
    parser.add_argument("--cache-misses", action="store_true", help="also simulate the caches, which is slower")
    parser.add_argument("--top", type=int, metavar="N", help="list each node's N most expensive functions")
    options = parser.parse_args()
    if min(options.messages, options.rounds) < 1:
        parser.error("--messages and --rounds must be positive")
    if base := options.beside and measure(options.beside, options):
        print_table(options.beside, base)
    results = measure(WARREN, options)
    print_table(WARREN, results, base)
    if options.top:
        print_functions(results, options.top)


if __name__ == "__main__":
    main()
