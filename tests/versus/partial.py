"""Measures and prints the table of partial.sh. Node 1 leads the queue, and the clients are on node 3.

FAULTS is the directory that partial.sh prepares. Without --uris, `measure` starts a cluster of $WARREN.
"""

import argparse
import contextlib
import json
import os
import pathlib
import statistics
import subprocess
import threading
import time
import tomllib

import pika
from tests.support.cluster import PERSISTENT, Cluster, eventually

# The seconds in which a broker may adapt, and the seconds of the measurement that follows.
ADAPTATION = 5
WINDOW = 5
# Each row with its slow node and the delay of that node's syncs in milliseconds. The cut comes last.
SLOW_DISKS = {"none": (1, 0), "a mirror's disk, 100 ms": (2, 100), "a mirror's disk, 900 ms": (2, 900), "the leader's disk, 300 ms": (1, 300)}
CUT = "link from leader to mirror"


@contextlib.contextmanager
def slow_disk(directory: pathlib.Path, delay: int):
    """Delays a node's syncs. See slow_sync.c."""
    (directory / "delay").write_bytes(bytes(delay))
    (directory / "awaited").touch()
    yield
    (directory / "delay").unlink()
    assert not (directory / "awaited").exists(), "no sync was delayed"


@contextlib.contextmanager
def cut(ports: list[str]):
    """Drops the packets from node 1 to these ports of node 2, and the reverse. They are lost silently, on arrival."""
    def iptables(rule: str) -> str:
        return subprocess.run(["iptables", *rule.split()], check=True, capture_output=True, text=True).stdout

    for group, targets in (60001, ports[1]), (60002, ports[0]):
        for protocol in "tcp", "udp":
            iptables(f"-t mangle -A OUTPUT -p {protocol} -m multiport --dports {targets} -m owner --gid-owner {group} -j MARK --set-mark 1")
    iptables("-A INPUT -m mark --mark 1 -j DROP")
    yield
    dropped = int(iptables("-L INPUT 1 -n -v -x").split()[0])
    iptables("-F INPUT")
    iptables("-t mangle -F OUTPUT")
    assert dropped > 0, "no packet was dropped"


def median_confirm(uris: list[str], queue: str, fault) -> float | None:
    """The median in milliseconds of a publisher that waits for each confirm, or None if there are no confirms."""
    with pika.BlockingConnection(pika.URLParameters(uris[0])) as connection:
        arguments = {"x-queue-type": "quorum", "x-queue-leader-locator": "client-local"}
        connection.channel().queue_declare(queue, durable=True, arguments=arguments)
    confirms = []
    done = threading.Event()

    def publish() -> None:
        while not done.is_set():
            with contextlib.suppress(pika.exceptions.AMQPError), pika.BlockingConnection(pika.URLParameters(uris[1])) as connection:
                channel = connection.channel()
                channel.confirm_delivery()
                while not done.wait(0.005):
                    sent = time.monotonic()
                    channel.basic_publish("", queue, bytes(1024), PERSISTENT)
                    confirms.append((sent, time.monotonic()))

    threading.Thread(target=publish, daemon=True).start()
    eventually("confirms", lambda: len(confirms) > 100)
    with fault:
        begin = time.monotonic() + ADAPTATION
        time.sleep(ADAPTATION + WINDOW)
        times = [1000 * (confirmed - sent) for sent, confirmed in confirms if confirmed > begin]
    done.set()
    return statistics.median(times) if times else None


def measure(faults: pathlib.Path, uris: list[str], ports: list[str], is_healthy) -> dict[str, float | None]:
    """One column of the table."""
    rows = {row: slow_disk(faults / str(node), delay) for row, (node, delay) in SLOW_DISKS.items()} | {CUT: cut(ports)}
    column = {}
    for number, (row, fault) in enumerate(rows.items()):
        eventually("healthy", is_healthy)
        column[row] = median_confirm(uris, f"partial-{number}", fault)
    return column


def measure_warren(faults: pathlib.Path) -> dict[str, float | None]:
    """Restarts a new cluster with the wrapper, and measures it."""
    with Cluster() as cluster:
        cluster.kill_all()
        ports = []
        for number, node in enumerate(cluster.nodes, 1):
            node.prefix = [os.fspath(faults / "node"), str(number)]
            config = tomllib.loads((node.directory / "config.toml").read_text())
            ports.append(",".join(config[section]["listen"].rsplit(":", 1)[1] for section in ("peer", "membership")))
        cluster.run_all()
        first, _, third = cluster.nodes
        return measure(faults, [first.uri, third.uri], ports, lambda: third.attempt("status", "--strict").returncode == 0)


def show(columns: dict[str, dict[str, float | None]]) -> None:
    """Prints the medians, and each rival's as a multiple of Warren's."""
    print(f"\nmedian confirm of a quorum queue on three nodes, from {ADAPTATION} to {ADAPTATION + WINDOW} s after the fault began")
    print(f"{'fault':<28}" + "".join(f"{name:>24}" for name in columns))
    for row, own in columns["Warren"].items():
        cells = []
        for name, column in columns.items():
            ratio = f" ({column[row] / own:.1f}x)" if name != "Warren" and own and column[row] else ""
            cells.append(f"{column[row]:.1f} ms{ratio}" if column[row] else "no confirms")
        print(f"{row:<28}" + "".join(f"{cell:>24}" for cell in cells))


def main() -> None:
    """Runs it."""
    parser = argparse.ArgumentParser(description=__doc__)
    parser.add_argument("action", choices=["measure", "print"])
    parser.add_argument("faults", type=pathlib.Path)
    parser.add_argument("name", nargs="?")
    parser.add_argument("--uris", nargs=2, help="of nodes 1 and 3")
    parser.add_argument("--peer-ports", nargs=2, help="of nodes 1 and 2")
    options = parser.parse_args()
    file = options.faults / "results.json"
    columns = json.loads(file.read_text()) if file.exists() else {}
    if options.action == "print":
        show(columns)
        return
    column = measure(options.faults, options.uris, options.peer_ports, lambda: True) if options.uris else measure_warren(options.faults)
    file.write_text(json.dumps(columns | {options.name: column}))


if __name__ == "__main__":
    main()
