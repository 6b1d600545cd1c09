"""Measures brokers in turn with the same loads, and prints medians with ratios. The other brokers are stopped or frozen
meanwhile. table.sh starts RabbitMQ, and then runs this script.

    table.py WARREN --beside OTHER_BUILD --only many awaited --rounds 5
    table.py WARREN --nodes 1 --threads 2 1 --only many

The speed of a shared disk varies, so figures are only comparable within a run.
"""

import argparse
import collections
import contextlib
import functools
import json
import os
import pathlib
import signal
import statistics
import subprocess
import sys
import time
from collections.abc import Iterator
from concurrent.futures import ThreadPoolExecutor
from typing import NamedTuple

import pika
from tests.support.cluster import Cluster
from tests.support.processes import cpu_seconds
from tests.versus import limits, perf_test, usage

CPU = "CPU µs per message"
WRITTEN = "bytes written per byte and node"
SWITCHES = "context switches per message"
IDLE = "% of a core per node"
CORES = "CPU cores"
BUSIEST = "CPU µs per message of the busiest thread"
RATE = ("confirmed/s",)
LATENCY = ("p50 ms", "p99 ms", CORES)
CONFIRM_P50 = "confirm p50 ms"
CONFIRM_P99 = "confirm p99 ms"
NULL_BROKER = "Null broker"


class Load(NamedTuple):
    """A workload, and the figures that the table shows for it."""

    title: str
    figures: tuple[str, ...]
    # The options of `warren bench`.
    options: str = ""
    # Whether its clients connect to all nodes, instead of only the first.
    is_spread: bool = False


MANY = "--queues 60 --publishers 60 --consumers 60 --window 1 --prefetch 10 --single-acks --argument x-queue-leader-locator=balanced"
# Latency comes first, because the disk is still busy for a while after a run at full speed.
LOADS = {
    "idle": Load("Idle, 10 queues", (IDLE,)),
    "trickle": Load("20/s, 1 KiB, 10 queues", LATENCY, "--rate 20 --queues 10 --publishers 10 --consumers 10", is_spread=True),
    "steady": Load("2,000/s, 1 KiB", LATENCY, "--rate 2000"),
    "fifty": Load("1,000/s, 1 KiB, 50 queues", LATENCY, "--rate 1000 --queues 50 --publishers 50 --consumers 50", is_spread=True),
    "slow": Load("2,000/s, 1 KiB, 200 queues", LATENCY, "--rate 2000 --queues 200 --publishers 200 --consumers 200"),
    "many": Load("60 queues, each confirm awaited, 1 KiB", (*RATE, CPU, BUSIEST, SWITCHES), MANY, is_spread=True),
    "perftest": Load("60 queues, driven by PerfTest", RATE, MANY, is_spread=True),
    "work": Load("Work queue: 3 publishers, 20 workers, 1 KiB", (*RATE, "delivered/s"),
                 "--publishers 3 --window 5 --consumers 20 --prefetch 1 --single-acks", is_spread=True),
    "awaited": Load("One publisher, each confirm awaited, 100 B", (*RATE, CONFIRM_P50, CONFIRM_P99), "--size 100 --window 1"),
    "declare": Load("`queue.declare`, 1 connection", ("declared/s",)),
    "declares": Load("`queue.declare`, 10 connections", ("declared/s",)),
    "small": Load("100 B, 1,000 unconfirmed", RATE, "--size 100"),
    "large": Load("1 KiB, 1,000 unconfirmed", RATE),
    "ten": Load("1 KiB, 1,000 unconfirmed, 10 queues", (*RATE, "p99 ms"), "--queues 10 --publishers 10 --consumers 10"),
    "huge": Load("64 KiB, 50 unconfirmed", (*RATE, WRITTEN), "--size 65536 --window 50"),
    "stream": Load("Stream, 1 KiB", (*RATE, WRITTEN), "--queue-type stream"),
    "replay": Load("Stream of 500,000 × 100 B, read from the start", ("delivered/s",), "--queue-type stream --size 100 --fill 500000"),
    "backlog": Load("Backlog of 10 GB, 64 KiB", (*RATE, "delivered/s", WRITTEN), "--size 65536 --window 50 --fill 152600"),
    "giants": Load("2,000/s, 1 KiB, beside one 100 MB message per second", ("p50 ms", "p99 ms"), "--rate 2000"),
}
DECLARING_CONNECTIONS = {"declare": 1, "declares": 10}
# These run only on request, and only on Warren. The backlog needs 30 GB of disk, and RabbitMQ 4 refuses such messages.
ON_REQUEST = ("backlog", "giants")
# The null broker has no streams or backlogs, and supports only the clients of `warren bench`.
NULL_BROKER_LOADS = ("steady", "fifty", "slow", "many", "work", "awaited", "small", "large", "ten", "huge")
GIANTS = ["--size", "100000000", "--rate", "1", "--window", "1", "--queue-prefix", "giants"]


class Broker(NamedTuple):
    """A cluster, and a kind of queue."""

    name: str
    uris: list[str]
    pids: list[int]
    queue_type: str | None = None


def written_bytes(pids: list[int]) -> int:
    """The bytes that these processes have written to disk so far."""
    counters = (pathlib.Path(f"/proc/{pid}/io").read_text() for pid in pids)
    return sum(int(text.split("\nwrite_bytes:")[1].split()[0]) for text in counters)


def option(options: list[str], name: str, default: int) -> int:
    """The value of a numeric option of the load generator."""
    return int(options[options.index(name) + 1]) if name in options else default


def bench(warren: str, broker: Broker, options: list[str], is_spread: bool = False, measures_cpu: bool = False) -> dict[str, float]:
    """One run of the load generator. It fails if a message is lost."""
    if broker.queue_type and "--queue-type" not in options:
        options = [*options, "--queue-type", broker.queue_type]
    prefix = [] if "--queue-prefix" in options else ["--queue-prefix", broker.queue_type or "mirrored"]
    uris = [f"--uri={uri}" for uri in (broker.uris if is_spread else broker.uris[:1])]
    clients = option(options, "--publishers", 1) + option(options, "--consumers", 1)
    written = written_bytes(broker.pids)
    with subprocess.Popen([warren, "bench", "--json", *uris, *prefix, *options], stdout=subprocess.PIPE) as generator:
        used = usage.under_load(broker.pids, generator, clients) if measures_cpu else None
        output = generator.communicate()[0]
    if generator.returncode:
        raise subprocess.CalledProcessError(generator.returncode, generator.args, output)
    report = json.loads(output)
    report = report.get("report", report)
    rate = report["confirm_rate"]
    latency = report["end_to_end_latency"]
    stored = report["confirmed"] * option(options, "--size", 1024) * len(broker.pids)
    figures = {"confirmed/s": rate, "delivered/s": report["deliver_rate"], "p50 ms": latency["p50"], "p99 ms": latency["p99"],
               CONFIRM_P50: report["confirm_latency"]["p50"], CONFIRM_P99: report["confirm_latency"]["p99"],
               WRITTEN: (written_bytes(broker.pids) - written) / stored}
    if used:
        figures |= {CORES: used.cores, CPU: used.cores * 1e6 / rate, BUSIEST: used.busiest * 1e6 / rate, SWITCHES: used.switches / rate}
    return figures


def declare(broker: Broker, connections: int) -> dict[str, float]:
    """Declares durable queues for a second, and deletes them."""
    channels = [pika.BlockingConnection(pika.URLParameters(broker.uris[0])).channel() for _ in range(connections)]
    arguments = {"x-queue-type": broker.queue_type} if broker.queue_type else {}
    begun = time.monotonic()

    def make(number: int) -> list[str]:
        names: list[str] = []
        while time.monotonic() < begun + 1:
            names.append(f"{broker.queue_type or 'mirrored'}-declared-{number}-{len(names)}")
            channels[number].queue_declare(names[-1], durable=True, arguments=arguments)
        return names

    def delete(number: int) -> None:
        for name in made[number]:
            channels[number].queue_delete(name)
        channels[number].connection.close()

    with ThreadPoolExecutor(connections) as threads:
        made = list(threads.map(make, range(connections)))
        rate = sum(map(len, made)) / (time.monotonic() - begun)
        list(threads.map(delete, range(connections)))
    return {"declared/s": rate}


def idle(broker: Broker) -> dict[str, float]:
    """Measures the CPU use of nodes with ten empty queues and no clients."""
    names = [f"{broker.queue_type or 'mirrored'}-idle-{number}" for number in range(10)]
    with pika.BlockingConnection(pika.URLParameters(broker.uris[0])) as connection:
        channel = connection.channel()
        for name in names:
            channel.queue_declare(name, durable=True, arguments={"x-queue-type": broker.queue_type} if broker.queue_type else {})
    # Warren's queues fall asleep within two seconds, and its nodes become quiet five seconds after a late heartbeat.
    time.sleep(7)
    begun = time.monotonic()
    before = cpu_seconds(broker.pids)
    time.sleep(5)
    share = (cpu_seconds(broker.pids) - before) / (time.monotonic() - begun) / len(broker.pids)
    with pika.BlockingConnection(pika.URLParameters(broker.uris[0])) as connection:
        channel = connection.channel()
        for name in names:
            channel.queue_delete(name)
    return {IDLE: 100 * share}


@contextlib.contextmanager
def cluster(name: str, program: str, nodes: int, settings: list[str]) -> Iterator[Broker]:
    """New nodes of Warren."""
    with Cluster(*settings, nodes=nodes, program=program) as started:
        yield Broker(name, [node.uri for node in started.nodes], [node.pid for node in started.nodes])


@contextlib.contextmanager
def null_broker(program: str) -> Iterator[Broker]:
    """A new process of tests/null-broker."""
    with subprocess.Popen([program], stdout=subprocess.PIPE, text=True) as process:
        try:
            assert process.stdout
            yield Broker(NULL_BROKER, [process.stdout.readline().strip()], [process.pid])
        finally:
            process.kill()


@contextlib.contextmanager
def frozen(pids: list[int]) -> Iterator[None]:
    """Suspends these processes. RabbitMQ's nodes tolerate this for half a minute."""
    try:
        for pid in pids:
            os.kill(pid, signal.SIGSTOP)
        yield
    finally:
        for pid in pids:
            os.kill(pid, signal.SIGCONT)


def share_of_limit(title: str, rate: float, machine: limits.Limits) -> str:
    """A rate of confirms as a share of what disk and loopback allow."""
    options = next(load.options.split() for load in LOADS.values() if load.title == title)
    unconfirmed = option(options, "--window", 1000) * option(options, "--publishers", 1)
    return f"{rate / machine.rate(option(options, '--size', 1024), unconfirmed):.0%}"


def show(figures: dict[tuple[str, str], dict[str, list[float]]], names: list[str], machine: limits.Limits) -> None:
    """Prints the medians. In brackets is the first broker's figure divided by each of the others, with its range over the rounds."""
    print("| load | figure |", " | ".join(names), "| share of the I/O limit |\n| --- | --- |" + " --: |" * (len(names) + 1))
    for (load, figure), rounds in figures.items():
        medians = {name: statistics.median(values) for name, values in rounds.items()}
        cells = {name: f"{value:,.0f}" if value >= 100 else f"{value:.2f}" for name, value in medians.items()}
        for name in medians.keys() - {names[0]}:
            if all(rounds[name]):
                ratios = [ours / theirs for ours, theirs in zip(rounds[names[0]], rounds[name], strict=True)]
                cells[name] += f" ({medians[names[0]] / medians[name]:.3g}×, {min(ratios):.3g}–{max(ratios):.3g})"
        share = share_of_limit(load, medians[names[0]], machine) if figure in RATE else ""
        print(f"| {load} | {figure} |", " | ".join(cells.get(name, "") for name in names), f"| {share} |")
    print(f"\n{machine}")


def main() -> None:
    """Measures what is asked for."""
    parser = argparse.ArgumentParser(description=__doc__, formatter_class=argparse.RawDescriptionHelpFormatter)
    parser.add_argument("warren")
    parser.add_argument("--beside", nargs="+", default=[], metavar="PROGRAM", help="other builds of Warren")
    parser.add_argument("--null-broker", metavar="PROGRAM", help="a build of tests/null-broker")
    parser.add_argument("--rabbitmq", nargs="+", metavar="URI", help="of RabbitMQ's nodes")
    parser.add_argument("--rabbitmq-version", choices=["3.10", "4.2"], default="3.10")
    parser.add_argument("--pids", nargs="+", type=int, default=[], help="of RabbitMQ's nodes")
    parser.add_argument("--only", nargs="+", choices=LOADS, default=[load for load in LOADS if load not in ON_REQUEST])
    parser.add_argument("--time", default="4s", help="how long each figure is measured")
    parser.add_argument("--rounds", type=int, default=3)
    parser.add_argument("--nodes", type=int, default=3, help="of Warren")
    parser.add_argument("--threads", nargs="+", type=int, default=[], help="measure Warren with each of these numbers of worker threads")
    given = parser.parse_args()
    programs = {f"Warren, node.threads={count}": (given.warren, [f"node.threads={count}"]) for count in given.threads}
    programs = (programs or {"Warren": (given.warren, [])}) | {program: (program, []) for program in given.beside}
    starters = {name: functools.partial(cluster, name, program, given.nodes, settings) for name, (program, settings) in programs.items()}
    if given.null_broker:
        starters[NULL_BROKER] = functools.partial(null_broker, given.null_broker)
    kinds: dict[str, str | None] = {}
    if given.rabbitmq and given.rabbitmq_version == "3.10":
        kinds["3.10 mirrored classic"] = None
    if given.rabbitmq:
        kinds[f"{given.rabbitmq_version} quorum, or stream"] = "quorum"
    rivals = [Broker(name, given.rabbitmq, given.pids, kind) for name, kind in kinds.items()]
    figures: dict[tuple[str, str], dict[str, list[float]]] = collections.defaultdict(dict)

    def measure(broker: Broker, load: str) -> None:
        title, wanted, how, is_spread = LOADS[load]
        if broker.name == NULL_BROKER and load not in NULL_BROKER_LOADS:
            return
        if load in DECLARING_CONNECTIONS:
            found = declare(broker, DECLARING_CONNECTIONS[load])
        elif load == "idle":
            found = idle(broker)
        elif load == "perftest":
            found = {"confirmed/s": perf_test.confirm_rate(broker.uris, broker.queue_type, seconds=4)}
        elif broker in rivals and (load in ON_REQUEST or "stream" in how and not broker.queue_type):
            return
        else:
            length = [] if "--fill" in how else ["--duration", given.time, "--warm-up", "1s"]
            with ThreadPoolExecutor(1) as beside:
                giants = beside.submit(bench, given.warren, broker, [*GIANTS, *length]) if load == "giants" else None
                found = bench(given.warren, broker, [*how.split(), *length], is_spread, measures_cpu=CPU in wanted or CORES in wanted)
                if giants:
                    giants.result()
        print(f"{broker.name}, {load}:", *(f"{found[figure]:.2f} {figure}" for figure in wanted), file=sys.stderr)
        for figure in wanted:
            figures[title, figure].setdefault(broker.name, []).append(found[figure])

    # A new broker writes to growing files, which is slower than the overwrites of its steady state.
    warm = ["--messages", "150000"]
    for rival in rivals:
        bench(given.warren, rival, warm)
    for number in range(given.rounds):
        # The order alternates, because a broker inherits the disk's backlog from its predecessor.
        for name in reversed(starters) if number % 2 else starters:
            with starters[name]() as ours:
                bench(given.warren, ours, warm)
                for load in given.only:
                    with frozen(given.pids):
                        measure(ours, load)
                    # RabbitMQ's nodes have to exchange heartbeats in between.
                    time.sleep(0.2 * bool(rivals))
        for load in given.only:
            for rival in rivals:
                measure(rival, load)
    with frozen(given.pids):
        machine = limits.measure()
    show(figures, [*starters, *kinds], machine)


if __name__ == "__main__":
    main()
