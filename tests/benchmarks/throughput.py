"""Measures the throughput and latency of a new cluster of three nodes."""

import subprocess

from tests.support.cluster import WARREN, Cluster

if __name__ == "__main__":
    with Cluster() as cluster:
        bench = [WARREN, "bench", *(f"--uri={node.uri}" for node in cluster.nodes[:2])]
        print("throughput, 1 KiB, confirm window of 1,000", flush=True)
        subprocess.run(bench, check=True)
        print("latency at 2,000 messages per second", flush=True)
        subprocess.run([*bench, "--rate", "2000"], check=True)
