"""Measures a quiet tenant's confirm latency beside the expensive patterns of another tenant (`noise.py`).

The quiet tenant publishes one small persistent message every 10 ms, and awaits each confirm. A long stall is therefore only one
sample. The column "p99 corrected" also counts the publishes that the stall has prevented.

Each case has a new cluster. The nodes have one shard and one node leads the queues of both tenants, so they share that shard.
A case fails only if its pattern did not run.
"""

import argparse
import contextlib
import math
import multiprocessing
import os
import pathlib
import re
import sys
import time
import traceback
from concurrent.futures import ProcessPoolExecutor

import pika
from tests.benchmarks.many_queues import LED_HERE, PERSISTENT
from tests.kafka import noise
from tests.kafka.harness import KafkaCluster
from tests.support.cluster import TIMEOUT, Node, eventually

SETTINGS = ("stream.listen=127.0.0.1:0", "mqtt.listen=127.0.0.1:0", "node.shards=1")
INTERVAL = 0.01
ROW = "| {:<21} | {:>8} | {:>8} | {:>8} | {:>17} | {:>8} | {:>10} | {:<40} |"

# In a noisy process: the barrier at which all clients start.
start = None


def become_noisy(barrier) -> None:
    global start
    start = barrier
    os.nice(15)


def make_noise(case: noise.Case, target: noise.Target) -> tuple[int, int, float]:
    start.wait(TIMEOUT)
    return case.pattern(target)


@contextlib.contextmanager
def quiet_tenant(cluster: KafkaCluster):
    """Yields a function that publishes one message and returns the seconds until its confirm."""
    cluster.put("/api/vhosts/quiet", {})
    cluster.put("/api/users/quiet", {"password": "secret", "tags": ""})
    cluster.put("/api/permissions/quiet/quiet", {"configure": ".*", "write": ".*", "read": ".*"})
    node = cluster.nodes[0]
    parameters = node.parameters(virtual_host="quiet", credentials=pika.PlainCredentials("quiet", "secret"),
                                 heartbeat=0, blocked_connection_timeout=TIMEOUT)
    with pika.BlockingConnection(parameters) as connection:
        channel = connection.channel()
        channel.queue_declare("orders", durable=True, arguments=LED_HERE)
        channel.confirm_delivery()

        def publish() -> float:
            began = time.monotonic()
            channel.basic_publish("", "orders", bytes(100), PERSISTENT)
            return time.monotonic() - began

        publish()
        yield publish


def percentile(samples: list[float], share: float) -> float:
    return sorted(samples)[math.ceil(share * len(samples)) - 1]


def corrected(latencies: list[float]) -> list[float]:
    """Adds the latency of each publish that was due while an earlier one waited."""
    return [latency - INTERVAL * n for latency in latencies for n in range(max(1, int(latency / INTERVAL)))]


def peak_memory(node: Node) -> int:
    """The highest resident memory since the node's start, in KiB."""
    status = pathlib.Path("/proc", (node.directory / "pid").read_text().strip(), "status").read_text()
    return int(re.search(r"VmHWM:\s*(\d+)", status)[1])


def describe(case: noise.Case, results: list[tuple[int, int, float]]) -> str:
    if not results:
        return ""
    accepted, refused, seconds = zip(*results, strict=True)
    assert sum(accepted) > 0, "the broker accepted nothing of the pattern"
    rate = sum(accepted) / max(seconds)
    return f"{rate:,.{0 if rate >= 100 else 1}f} {case.unit}/s" + (f", {sum(refused):,} refused" if any(refused) else "")


def measure(case: noise.Case, options: argparse.Namespace) -> list[str]:
    """The cells of the case's row."""
    context = multiprocessing.get_context("spawn")
    barrier = context.Barrier(case.processes + 1)
    with (KafkaCluster(*SETTINGS, *options.set, nodes=options.nodes) as cluster,
          ProcessPoolExecutor(max(case.processes, 1), context, become_noisy, (barrier,)) as pool,
          quiet_tenant(cluster) as publish):
        node = cluster.nodes[0]
        ports = {name: int(eventually("listening", lambda: cluster.address(node, name)).rsplit(":", 1)[1])
                 for name in ("kafka", "stream", "mqtt")}
        target = noise.Target(node, ports, options.seconds)
        if case.prepare:
            target.prepared = pool.submit(case.prepare, target).result()
        if case.has_quota:
            cluster.put("/api/vhost-limits/%2F/max-publish-rate", {"value": options.quota})
        running = [pool.submit(make_noise, case, target) for _ in range(case.processes)]
        barrier.wait(TIMEOUT)
        latencies = []
        end = time.monotonic() + options.seconds
        while time.monotonic() < end or not all(it.done() for it in running):
            latencies.append(publish())
            time.sleep(max(0, INTERVAL - latencies[-1]))
        load = describe(case, [it.result() for it in running])
        peak = max(map(peak_memory, cluster.nodes))
    times = (percentile(latencies, 0.5), percentile(latencies, 0.99), max(latencies), percentile(corrected(latencies), 0.99))
    quota = f" (quota {options.quota:,})" if case.has_quota else ""
    return [*(f"{seconds * 1000:,.1f}" for seconds in times), f"{len(latencies):,}", f"{peak >> 10:,}", load + quota]


def main() -> int:
    parser = argparse.ArgumentParser(description=__doc__, formatter_class=argparse.RawDescriptionHelpFormatter)
    parser.add_argument("cases", nargs="*", metavar="CASE", help=f"default: all of {', '.join(noise.CASES)}")
    parser.add_argument("--nodes", type=int, default=1, help="default: 1")
    parser.add_argument("--seconds", type=float, default=10, help="the time per case; default: 10")
    parser.add_argument("--quota", type=int, default=2000, help="messages per second in flood-quota; default: 2000")
    parser.add_argument("--set", action="append", default=[], metavar="OPTION=VALUE", help="an option of the nodes")
    options = parser.parse_args()
    if unknown := set(options.cases) - set(noise.CASES):
        parser.error(f"unknown cases: {', '.join(sorted(unknown))}")

    print(ROW.format("Neighbour", "p50, ms", "p99, ms", "Max, ms", "p99 corrected, ms", "Confirms", "Peak, MiB", "Neighbour's load"))
    print(ROW.format("---", *["--:"] * 6, "---"), flush=True)
    status = 0
    for name in options.cases or noise.CASES:
        try:
            # The cluster prints its log after a failure, which must not split the table.
            with contextlib.redirect_stdout(sys.stderr):
                cells = measure(noise.CASES[name], options)
        except Exception:
            traceback.print_exc()
            cells = [*[""] * 6, "failed"]
            status = 1
        print(ROW.format(name, *cells), flush=True)
    return status


if __name__ == "__main__":
    sys.exit(main())
