"""Benchmarks of message groups and partitioned queues, as ratios within one run.

Usage: scale_out.py groups partitions
"""

import argparse
import json
import statistics
import subprocess

from tests.support.cluster import WARREN, Cluster
from tests.support.processes import cpu_seconds


def bench(cluster: Cluster, **options) -> dict:
    uris = [word for node in cluster.nodes for word in ("--uri", node.uri)]
    words = [word for name, value in options.items() for word in (f"--{name.replace('_', '-')}", str(value))]
    return json.loads(
        subprocess.run([WARREN, "bench", "--json", *uris, *words], capture_output=True, check=True).stdout
    )


def groups(runs: int, size: int) -> None:
    """10,000 groups over 100 consumers, beside a plain queue with the same clients."""
    load = {"consumers": 100, "prefetch": 100, "size": size, "messages": 400_000}
    plain = []
    grouped = []
    with Cluster() as cluster:
        for _ in range(runs):
            plain.append(bench(cluster, **load)["deliver_rate"])
            grouped.append(bench(cluster, **load, groups=10_000)["deliver_rate"])
    ratios = sorted(with_groups / without for with_groups, without in zip(grouped, plain, strict=True))
    print(
        f"{size} B: plain queue: {statistics.median(plain):,.0f} deliveries/s; "
        f"10,000 groups: {statistics.median(grouped):,.0f}; "
        f"ratio {statistics.median(ratios):.2f} ({ratios[0]:.2f} to {ratios[-1]:.2f})"
    )


def busiest(cluster: Cluster, **options) -> float:
    """The CPU time of the busiest node per message, in microseconds."""
    before = [cpu_seconds([node.pid]) for node in cluster.nodes]
    report = bench(cluster, **options)
    used = [cpu_seconds([node.pid]) - start for node, start in zip(cluster.nodes, before, strict=True)]
    return max(used) / report["delivered"] * 1e6


def partitions(runs: int, size: int) -> None:
    """One queue with a partition per node, and nine publishers and consumers spread over the nodes."""
    load = {"publishers": 9, "consumers": 9, "size": size, "messages": 450_000}
    print("nodes  one partition  a partition per node  relative to 3 nodes  (busiest node, µs of CPU per message)")
    first = None
    for nodes in (3, 6, 9):
        with Cluster(nodes=nodes) as cluster:
            single = busiest(cluster, **load)
            spread = statistics.median(busiest(cluster, **load, partitions=nodes) for _ in range(runs))
        first = first or spread
        print(f"{nodes:5}  {single:13.2f}  {spread:20.2f}  {spread / first:19.2f}")


if __name__ == "__main__":
    parser = argparse.ArgumentParser(description=__doc__)
    parser.add_argument("benchmarks", nargs="+", choices=["groups", "partitions"])
    parser.add_argument("--runs", type=int, default=5)
    parser.add_argument("--size", type=int, default=1024, help="bytes per message")
    arguments = parser.parse_args()
    for name in arguments.benchmarks:
        {"groups": groups, "partitions": partitions}[name](arguments.runs, arguments.size)
