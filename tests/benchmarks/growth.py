"""Compares the cost of each case at two sizes, on a new cluster of three nodes.

    growth.py                     all cases
    growth.py held priority       only these
    growth.py --beside PROGRAM    add rows for another build of Warren
    growth.py --limit 4           a case fails when a node exceeds this many GB
    growth.py --messages N        run the backlogs at this size only

A case's cost should grow no faster than its size, and `others wait` should not grow at all.
"""

import argparse
import contextlib
import itertools
import json
import subprocess
import sys
import threading
import time
from collections.abc import Callable, Iterator

import pika
from tests.benchmarks import backlogs
from tests.benchmarks.many_queues import LED_HERE, PERSISTENT, Work
from tests.benchmarks.meters import GB, Bystander, Watch
from tests.support import cluster as processes
from tests.support.cluster import CONNECTION_ERRORS, Cluster, eventually, in_sync


class Measured:
    """The measured part of a case."""

    def __init__(self, watch: Watch):
        self.watch = watch
        self.seconds = self.processor = 0.0
        self.others: float | None = None

    @contextlib.contextmanager
    def part(self) -> Iterator[None]:
        """Measures a block."""
        begun = time.monotonic()
        processor = self.watch.processor()
        yield
        self.seconds = time.monotonic() - begun
        self.processor = self.watch.processor() - processor


def queues(cluster: Cluster, names: list[str]) -> None:
    """Declares the same number of queues through each node."""
    third = len(cluster.nodes)
    working = [threading.Thread(target=Work(node, names[nth::third]).run, args=(Work.declare,))
               for nth, node in enumerate(cluster.nodes)]
    for thread in working:
        thread.start()
    for thread in working:
        thread.join()


def held(cluster: Cluster, size: int, measured: Measured) -> None:
    """20,000 messages to a consumer that holds N unacknowledged ones."""
    further = 20_000
    connection = pika.BlockingConnection(cluster.nodes[0].parameters(heartbeat=0))
    channel = connection.channel()
    channel.queue_declare("held", durable=True, arguments=LED_HERE)
    taken = 0

    def take(*_) -> None:
        nonlocal taken
        taken += 1

    def pass_on(count: int) -> None:
        wanted = taken + count
        for _ in range(count):
            channel.basic_publish("", "held", b"x")
        while taken < wanted:
            connection.process_data_events(1)

    channel.basic_consume("held", take)
    for _ in range(size // further):
        pass_on(further)
    with measured.part():
        pass_on(further)
    connection.close()


def leaving(cluster: Cluster, size: int, measured: Measured) -> None:
    """N consumers of one queue disconnect together."""
    node = cluster.nodes[0]
    on_each = 25
    with pika.BlockingConnection(node.parameters()) as declaring:
        declaring.channel().queue_declare("left", durable=True, arguments=LED_HERE)

    def consume(work: Work, channel) -> None:
        def fill(channel) -> None:
            for _ in range(on_each):
                channel.basic_consume("left", lambda *_: None, callback=lambda _: work.answer())

        fill(channel)
        for _ in range(size // on_each - 1):
            work.connection.channel(on_open_callback=fill)

    # The connection closes after the last reply, which cancels all consumers.
    left = max(Work(node, ["left"] * size).run(consume))
    with measured.part():
        with pika.BlockingConnection(cluster.nodes[1].parameters()) as other:
            channel = other.channel()
            while channel.queue_declare("left", passive=True).method.consumer_count:
                time.sleep(0.01)
            channel.basic_publish("", "left", b"x")
            eventually("served", lambda: channel.basic_get("left", auto_ack=True)[0])
    measured.seconds = time.monotonic() - left


def policies(cluster: Cluster, size: int, measured: Measured) -> None:
    """N policies for 4N queues."""
    queues(cluster, [f"tenant-{number // 4}-{number % 4}" for number in range(4 * size)])
    file = cluster.data / "policies.toml"
    file.write_text("".join(f'[[policy]]\nname = "tenant-{number}"\npattern = "^tenant-{number}-"\n'
                            f"limits = {{ max-length = {1000 + number} }}\n" for number in range(size)))
    bystander = Bystander(cluster.nodes[1])
    with measured.part():
        cluster.nodes[0].warren("policy", "apply", str(file))
    measured.others = bystander.end()


def idle(cluster: Cluster, size: int, measured: Measured) -> None:
    """The leader of a third of N idle mirrored queues is killed and restarted."""
    queues(cluster, [f"idle-{number}" for number in range(size)])
    dead = cluster.nodes[0]
    other = cluster.nodes[1]
    dead.kill()

    def led() -> bool:
        return all(row["leads"] == 0 for row in other.get("/api/nodes")["nodes"] if row["name"] == dead.name)

    eventually("led by others", led)
    bystander = Bystander(other)
    samples = [f"idle-{number}" for number in range(0, size, size // 50)]

    def back() -> bool:
        while samples and len((other.queue(samples[-1]) or {"in_sync": []})["in_sync"]) == len(cluster.nodes):
            samples.pop()
        return not samples

    with measured.part():
        cluster.run(dead)
        eventually("in sync again", back, 300)
    measured.others = bystander.end()


def log(cluster: Cluster, size: int, measured: Measured) -> None:
    """All nodes are killed and restart with a stream of N MB, until it confirms a message."""
    node = cluster.nodes[0]
    load = f"--queue-type stream --keep --consumers 0 --size 1000 --messages {size * 1000}".split()
    subprocess.run([processes.WARREN, "bench", "--uri", node.uri, *load],
                   check=True, stdout=subprocess.DEVNULL)
    [name] = [queue["name"] for queue in node.get("/api/queues")]
    for each in cluster.nodes:
        each.kill()
    with measured.part():
        for each in cluster.nodes:
            cluster.run(each)
        eventually("in sync again", in_sync(node, name, len(cluster.nodes)), 300)
        with pika.BlockingConnection(node.parameters()) as connection:
            channel = connection.channel()
            channel.confirm_delivery()
            channel.basic_publish("", name, b"", PERSISTENT, mandatory=True)


def listing(cluster: Cluster, size: int, measured: Measured) -> None:
    """Twenty concurrent requests list N queues."""
    queues(cluster, [f"listed-{number}" for number in range(size)])
    bystander = Bystander(cluster.nodes[1])
    with measured.part():
        command = [processes.WARREN, "queues", "--json", "--node", cluster.nodes[0].http]
        asking = [subprocess.Popen(command, stdout=subprocess.PIPE) for _ in range(20)]
        answers = [len(json.loads(process.communicate()[0] or b"[]")) for process in asking]
    measured.others = bystander.end()
    if min(answers) < size:
        raise RuntimeError(f"{min(answers)} queues are listed")


def commit(cluster: Cluster, size: int, measured: Measured) -> None:
    """A transaction of N MB."""
    with pika.BlockingConnection(cluster.nodes[0].parameters(heartbeat=0)) as connection:
        channel = connection.channel()
        channel.queue_declare("committed", durable=True, arguments=LED_HERE)
        channel.tx_select()
        for _ in range(size):
            channel.basic_publish("", "committed", bytes(1_000_000), PERSISTENT)
        bystander = Bystander(cluster.nodes[0])
        with measured.part():
            channel.tx_commit()
        measured.others = bystander.end()


def large(cluster: Cluster, size: int, measured: Measured) -> None:
    """Eight messages of N MB."""
    with pika.BlockingConnection(cluster.nodes[0].parameters(heartbeat=0)) as connection:
        channel = connection.channel()
        channel.queue_declare("large", durable=True, arguments=LED_HERE)
        channel.confirm_delivery()
        bystander = Bystander(cluster.nodes[1])
        with measured.part():
            for _ in range(8):
                channel.basic_publish("", "large", bytes(size * 1_000_000), PERSISTENT)
        measured.others = bystander.end()


Case = Callable[[Cluster, int, Measured], None]
CASES: dict[str, tuple[Case, int]] = {
    "held": (held, 100_000),
    "leaving": (leaving, 5_000),
    "policies": (policies, 500),
    "idle": (idle, 3_000),
    "log": (log, 400),
    "listing": (listing, 5_000),
    "commit": (commit, 25),
    "large": (large, 10),
}


def measure(case: Case, size: int, limit: int) -> list[str]:
    """The cells of a row."""
    with Cluster() as cluster:
        watch = Watch(cluster, limit)
        measured = Measured(watch)
        try:
            case(cluster, size, measured)
            failed = None
        except (RuntimeError, TimeoutError, subprocess.CalledProcessError, *CONNECTION_ERRORS) as error:
            failed = f"more than {limit / GB:.0f} GB" if watch.exceeded.is_set() else f"failed: {error}"[:60]
        finally:
            watch.close()
    memory = f"{watch.most / GB:.2f} GB"
    if failed:
        return [failed, "-", "-", memory]
    others = "-" if measured.others is None else f"{measured.others:.2f} s"
    return [f"{measured.seconds:.2f} s", f"{measured.processor:.2f} s", others, memory]


def main() -> int:
    """Prints the table."""
    parser = argparse.ArgumentParser(description=__doc__, formatter_class=argparse.RawDescriptionHelpFormatter)
    known = [*CASES, *backlogs.FEATURES]
    parser.add_argument("cases", nargs="*", metavar="CASE", help=", ".join(known))
    parser.add_argument("--beside", metavar="PROGRAM", help="another build")
    parser.add_argument("--limit", type=float, default=4, metavar="GB", help="the memory limit of one node")
    parser.add_argument("--messages", type=int, metavar="N", help="the size of the backlogs")
    options = parser.parse_args()
    if unknown := set(options.cases) - set(known):
        parser.error(f"there is no case {', '.join(unknown)}")
    programs = {"this": processes.WARREN} | ({"beside": options.beside} if options.beside else {})
    limit = int(options.limit * GB)
    sizes = [options.messages] if options.messages else [100_000, 1_000_000]

    def table(columns: list[str], cases: dict[str, list[int]], cells: Callable[[str, int], list[str]]) -> None:
        names = [name for name in options.cases or cases if name in cases]
        if names:
            print("\n| case | size | program |", " | ".join(columns), "|\n| --- | --: | --- |" + " --: |" * len(columns))
        for name in names:
            for size, (label, program) in itertools.product(cases[name], programs.items()):
                processes.WARREN = program
                print("|", " | ".join([name, f"{size:,}", label, *cells(name, size)]), "|", flush=True)

    table(["time", "CPU", "others wait", "memory"], {name: [size, 10 * size] for name, (_, size) in CASES.items()},
          lambda name, size: measure(CASES[name][0], size, limit))
    table(backlogs.COLUMNS, dict.fromkeys(backlogs.FEATURES, sizes), lambda name, size: backlogs.measure(name, size, limit))
    return 0


if __name__ == "__main__":
    sys.exit(main())
