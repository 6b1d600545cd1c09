"""Runs the same MQTT 5 loads on Warren, RabbitMQ 4.2 and Mosquitto, and prints the results with their ratios.

  qos1     One publisher with 1,000 unacknowledged messages of 100 bytes, and one subscriber with a persistent session.
           The session's queue has three replicas, in RabbitMQ as a quorum queue.
  fan-out  One publisher and 1,000 subscribers on one node, with QoS 0. The publisher is at most 100 messages ahead.
  idle     Connections to one node of a new cluster, each with a clean session and a QoS 0 subscription of its own: the
           resident memory that they add, and the time until they have subscribed at the other nodes after a kill -9.

Warren and RabbitMQ have three nodes. Mosquitto has one node, and keeps its messages only in memory.
The brokers take turns; the others are idle meanwhile.
"""

import argparse
import collections
import contextlib
import dataclasses
import getpass
import itertools
import json
import os
import pathlib
import resource
import shutil
import signal
import socket
import statistics
import subprocess
import sys
import tempfile
import time
from collections.abc import Callable, Iterator

from tests.support.cluster import WARREN, Cluster, eventually, free_port

HERE = pathlib.Path(__file__).parent
SCENARIOS = ("qos1", "fan-out", "idle")
# The descriptors that a broker needs besides those of its clients.
RESERVED_FILES = 3000
# The seconds after which idle connections have released their buffers, and allocators have returned that memory.
SETTLE = 11
# Small socket buffers, for a broker whose memory per connection includes them.
SMALL_BUFFERS = "\n".join(f"mqtt.tcp_listen_options.{name} = 1024" for name in ("sndbuf", "recbuf", "buffer"))


@dataclasses.dataclass
class Broker:
    uris: list[str]
    pids: list[int]
    # Whether a session's queue has three replicas; None for a broker that does not replicate.
    has_replicated_session: Callable[[], bool] | None = None
    # How many clients may connect at a time without overflowing the listener's backlog.
    backlog: int = 1000

    def memory(self) -> list[int]:
        """The resident bytes of each node, without mapped files."""
        pages = (pathlib.Path(f"/proc/{pid}/statm").read_text().split() for pid in self.pids)
        return [(int(resident) - int(shared)) * os.sysconf("SC_PAGESIZE") for _, resident, shared, *_ in pages]


def uri(port: int, host: str = "127.0.0.1") -> str:
    return f"mqtt://guest:guest@{host}:{port}"


@contextlib.contextmanager
def warren(_is_idle: bool) -> Iterator[Broker]:
    with Cluster('mqtt.listen="127.0.0.1:0"', "mqtt.prefetch=1000", "amqp.max-connections=1000000") as cluster:
        queues = lambda: cluster.nodes[0].get("/api/queues?vhost=%2F")
        yield Broker([uri(port) for port in cluster.listeners("mqtt")], [node.pid for node in cluster.nodes],
                     lambda: any(it["name"].startswith("mqtt-subscription-") and len(it["in_sync"]) == 3 for it in queues()))


@contextlib.contextmanager
def rabbitmq(is_idle: bool) -> Iterator[Broker]:
    with tempfile.TemporaryDirectory(prefix="versus.") as name:
        command = [HERE / "mqtt-rabbitmq.sh", name, SMALL_BUFFERS if is_idle else ""]
        directory = pathlib.Path(name)
        with subprocess.Popen(command, stdin=subprocess.PIPE, stdout=subprocess.PIPE, text=True) as script:
            ports = script.stdout.readline().split() or sys.exit("RabbitMQ did not start")
            queues = lambda: json.loads(subprocess.check_output([directory / "rabbitmqctl", "list_queues", "--formatter", "json", "type", "online"]))
            yield Broker([uri(int(port), "127.0.0.2") for port in ports], [int((directory / f"pid{n}").read_text()) for n in (1, 2, 3)],
                         lambda: any(it["type"] == "quorum" and len(it["online"]) == 3 for it in queues()))


@contextlib.contextmanager
def mosquitto(_is_idle: bool) -> Iterator[Broker]:
    port = free_port()
    lines = [f"listener {port} 127.0.0.1", f"user {getpass.getuser()}", "allow_anonymous true", "log_dest none",
             "max_inflight_messages 1000", "max_queued_messages 0"]
    with tempfile.NamedTemporaryFile("w", suffix=".conf") as config:
        print(*lines, sep="\n", file=config, flush=True)
        with subprocess.Popen([shutil.which("mosquitto") or "/usr/sbin/mosquitto", "-c", config.name]) as process:
            try:
                eventually("listening", lambda: socket.create_connection(("127.0.0.1", port))).close()
                yield Broker([uri(port)], [process.pid], backlog=90)
            finally:
                process.kill()


BROKERS = {"warren": ("Warren", warren), "rabbitmq": ("RabbitMQ 4.2", rabbitmq), "mosquitto": ("Mosquitto, one node", mosquitto)}


def command(uris: list[str], *options: object) -> list[str]:
    return [WARREN, "bench", "--json", "--protocol", "mqtt", *(f"--uri={it}" for it in uris), *map(str, options)]


@contextlib.contextmanager
def running(words: list[str]) -> Iterator[subprocess.Popen]:
    with subprocess.Popen(words, stdout=subprocess.PIPE, text=True) as process:
        try:
            yield process
        finally:
            process.kill()


def next_report(process: subprocess.Popen) -> dict:
    """Reads one indented JSON document."""
    lines = list(itertools.takewhile(lambda line: line != "}\n", process.stdout))
    report = json.loads("".join(lines) + "}") if lines else {"error": "no output"}
    return report if "error" not in report else sys.exit(f"{' '.join(process.args)}: {report}")


def check_replication(broker: Broker) -> None:
    if broker.has_replicated_session:
        with running(command(broker.uris[:1], "--queue-prefix=check", "--publishers=0", "--duration=2m")):
            eventually("replicating a session", broker.has_replicated_session)


def throughput(broker: Broker, scenario: str, given: argparse.Namespace) -> tuple[float, float]:
    """The deliveries per second, and the cores that the load generator has used."""
    options = ["--fan-out", given.subscribers, "--window=100"] if scenario == "fan-out" else ["--queue-prefix", f"qos1-{time.time_ns()}"]
    before = os.times()
    begin = time.monotonic()
    with running(command(broker.uris[:1], "--size=100", "--duration", given.duration, "--warm-up", given.warm_up, *options)) as load:
        report = next_report(load)
        is_correct = load.wait() == 0
    after = os.times()
    cores = (after.children_user + after.children_system - before.children_user - before.children_system) / (time.monotonic() - begin)
    if not is_correct or not report["delivered"] or scenario == "qos1" and report["confirmed"] != report["attempted"]:
        sys.exit(f"{scenario} was not acknowledged and delivered correctly: {report}")
    if report.get("dropped"):
        log(f"  {report['dropped']:,} deliveries were dropped, and are not counted")
    return min(report["deliver_rate"], report.get("confirm_rate", report["deliver_rate"])), cores


def idle(broker: Broker, given: argparse.Namespace) -> Iterator[tuple[str, float | str]]:
    """Yields rows. The time of a fleet that has timed out is a text."""
    count = given.connections
    timeout = given.timeout

    def late(report: dict) -> str:
        log(f"  {report['failed']:,} attempts failed; the last error: {report['last_error']}")
        return f"{report['connected']:,} in {timeout} s"

    # The first client causes allocations that do not depend on the number of clients.
    for one in broker.uris:
        subprocess.run(command([one], "--idle=1", "--duration=1ms"), check=True, stdout=subprocess.DEVNULL)
    # Memory that is left over from the start would be subtracted from that of the connections.
    time.sleep(SETTLE)
    before = broker.memory()
    with running(command(broker.uris, "--idle", count, "--window", broker.backlog, "--duration=1h", f"--patience={timeout}s")) as fleet:
        report = next_report(fleet)
        yield "connect", report["seconds"] if report["connected"] == count else late(report)
        if report["connected"] < count:
            return
        if report["lost"]:
            log(f"  {report['lost']:,} connections were lost and made again")
        time.sleep(SETTLE)
        added = [(now - then) / count / 1024 for now, then in zip(broker.memory(), before, strict=True)]
        if len(broker.pids) > 1:
            killed = time.monotonic()
            os.kill(broker.pids[0], signal.SIGKILL)
            report = next_report(fleet)
            seconds = time.monotonic() - killed
            # The report's time begins with the first lost connection.
            if report["seconds"] > seconds or report["lost"] < count:
                yield "reconnect", "connections were lost before the kill"
                return
            yield "reconnect", seconds if report["connected"] == count else late(report)
        yield "node memory", added[0]
        yield "cluster memory", sum(added)


def show(results: dict[tuple[str, str], float | str], given: argparse.Namespace) -> None:
    # Each row has a label, a number format, and whether more is better; None if it has no ratio.
    rows = {
        "qos1": ("QoS 1, messages per second", ",.0f", True),
        "qos1 generator": ("… cores used by the load generator", ".2f", None),
        "fan-out": (f"QoS 0 to {given.subscribers:,} subscribers, deliveries per second", ",.0f", True),
        "fan-out generator": ("… cores used by the load generator", ".2f", None),
        "connect": (f"Seconds to connect {given.connections:,} clients", ".1f", False),
        "node memory": ("KiB per idle connection, on its node", ".1f", False),
        "cluster memory": ("KiB per idle connection, on all nodes", ".1f", False),
        "reconnect": ("Seconds to reconnect after the node is killed", ".1f", False),
    }
    compares = lambda broker: broker != "warren" and "warren" in given.broker
    titles = [title for broker in given.broker for title in (BROKERS[broker][0], *["Warren's advantage"] * compares(broker))]
    print(f"| | {' | '.join(titles)} |\n| --- |{' ---: |' * len(titles)}")
    for row, (label, form, is_more_better) in rows.items():
        cells = []
        own = results.get((row, "warren"))
        for broker in given.broker:
            value = results.get((row, broker), "–")
            cells.append(value if isinstance(value, str) else format(value, form))
            if compares(broker):
                has_ratio = is_more_better is not None and all(isinstance(it, float) and it > 0 for it in (own, value))
                cells.append(f"{own / value if is_more_better else value / own:.2f}×" if has_ratio else "–")
        if any((row, broker) in results for broker in given.broker):
            print(f"| {label} | {' | '.join(cells)} |")


def log(text: str) -> None:
    print(time.strftime("%H:%M:%S"), text, file=sys.stderr, flush=True)


def measure(results: dict[tuple[str, str], float | str], given: argparse.Namespace) -> None:
    samples = collections.defaultdict(list)
    loads = [scenario for scenario in given.scenario if scenario != "idle"]
    with contextlib.ExitStack() as stack:
        brokers = {name: stack.enter_context(BROKERS[name][1](False)) for name in given.broker if loads}
        for broker in brokers.values() if "qos1" in loads else ():
            check_replication(broker)
        for scenario, _, (name, broker) in itertools.product(loads, range(given.rounds), brokers.items()):
            rate, cores = throughput(broker, scenario, given)
            log(f"{name}, {scenario}: {rate:,.0f}/s")
            for row, value in ((scenario, rate), (f"{scenario} generator", cores)):
                samples[row, name].append(value)
                results[row, name] = statistics.median(samples[row, name])
    for name in given.broker if "idle" in given.scenario else ():
        with BROKERS[name][1](True) as broker:
            for row, value in idle(broker, given):
                log(f"{name}, {row}: {value if isinstance(value, str) else round(value, 2)}")
                results[row, name] = value


def main() -> None:
    parser = argparse.ArgumentParser(description=__doc__, formatter_class=argparse.RawDescriptionHelpFormatter)
    parser.add_argument("--scenario", nargs="+", choices=SCENARIOS, default=SCENARIOS)
    parser.add_argument("--broker", nargs="+", choices=BROKERS, default=list(BROKERS))
    parser.add_argument("--rounds", type=int, default=2, help="of qos1 and fan-out; the median counts")
    parser.add_argument("--duration", default="3s")
    parser.add_argument("--warm-up", default="1500ms")
    parser.add_argument("--subscribers", type=int, default=1000)
    parser.add_argument("--connections", type=int, default=min(100_000, resource.getrlimit(resource.RLIMIT_NOFILE)[0] - RESERVED_FILES),
                        help="default: 100,000, or as many as the file limit allows (%(default)s)")
    parser.add_argument("--timeout", type=int, default=60, help="the seconds in which all clients must connect or reconnect")
    given = parser.parse_args()
    results = {}
    signal.signal(signal.SIGTERM, lambda *_: sys.exit(143))
    try:
        measure(results, given)
    finally:
        show(results, given)


if __name__ == "__main__":
    main()
