"""Measures the cost of archiving for confirms, and reads of offloaded messages against the S3 server's own rate.

Three nodes, the clients and the server share this machine. Each result is the median of pairs whose order alternates.

    archive.py saturated awaited reads --pairs 5
    archive.py saturated reads --directory

With `--directory`, no server competes for the cores. The nodes' CPU time then includes the file system's work for the objects.
"""

import argparse
import concurrent.futures
import contextlib
import http.client
import json
import pathlib
import statistics
import subprocess
import tempfile
import time
from collections.abc import Callable, Iterator
from typing import NamedTuple

from tests.archive import backlogs
from tests.archive.load import MB, backlog, bench_command
from tests.archive.s3 import BUCKET, S3
from tests.support.cluster import LONG_LEASE, TIMEOUT, Cluster, eventually
from tests.support.processes import cpu_seconds

# The unconfirmed messages that the publisher allows itself.
WINDOWS = {"saturated": 1000, "awaited": 1}
CASES = [*WINDOWS, "reads"]
LOCAL_BYTES = 16 * MB
# Each measurement waits this long for its last upload, and the idle nodes' CPU time counts meanwhile.
INTERVAL = "1s"


class Sample(NamedTuple):
    rate: float
    # CPU seconds per GB of message bodies.
    nodes_cpu: float
    server_cpu: float
    # The MB that awaited their upload at the end. More than a few objects' worth means that the rate is not sustainable.
    unarchived: float = 0


class Bed:
    """A cluster and its S3 server, if it has one, for one pair of measurements."""

    def __init__(self, cluster: Cluster, s3: S3 | None, options: argparse.Namespace):
        self.cluster = cluster
        self.node = cluster.nodes[0]
        self.s3 = s3
        self.options = options
        backlogs.set_policy(self.node, "archived", LOCAL_BYTES)
        for queue in ("plain-0", "archived-0"):
            self.node.declare(queue, {"x-queue-leader-locator": "client-local"})
            cluster.leader_of(queue)
        # Uploads start only when the nodes have found each other's markers in the bucket.
        eventually("archiving", lambda: self.node.get("/api/archive")["restorable_at"], interval=backlogs.POLL_INTERVAL)

    def cpu_meter(self) -> Callable[[int], list[float]]:
        """Returns a function that divides the CPU time of the nodes and the server since now by a number of bytes."""
        groups = [[node.pid for node in self.cluster.nodes], [self.s3.process.pid] if self.s3 else []]
        before = [cpu_seconds(pids) for pids in groups]
        return lambda size: [(cpu_seconds(pids) - earlier) / size * 1e9 for pids, earlier in zip(groups, before, strict=True)]

    def confirms(self, prefix: str, window: int) -> Sample:
        """One publisher and one consumer. The CPU time includes the uploads that finish after them."""
        # An unmeasured run takes the one-time page faults of the nodes' buffers and segment files.
        self.load(prefix, window, 1)
        return self.load(prefix, window, self.options.seconds)

    def load(self, prefix: str, window: int, seconds: int) -> Sample:
        load = ["--predeclared", "--size", self.options.size, "--window", window, "--duration", f"{seconds}s", "--warm-up", "0s"]
        cpu = self.cpu_meter()
        report = json.loads(subprocess.check_output(bench_command(self.node, prefix, *load)))
        size = report["confirmed"] * self.options.size
        unarchived = 0
        if prefix == "archived":
            unarchived = self.node.running_queue("archived-0")["archive"]["unarchived_bytes"]
            backlogs.await_offloaded(self.node, "archived-0", 0, 10 * TIMEOUT)
        return Sample(report["confirm_rate"], *cpu(size), unarchived / MB)

    def download(self, key: str) -> int:
        url = self.s3.client.generate_presigned_url("get_object", {"Bucket": BUCKET, "Key": key})
        with contextlib.closing(http.client.HTTPConnection(self.s3.host, self.s3.port, TIMEOUT)) as connection:
            connection.request("GET", url.removeprefix(self.s3.endpoint))
            response = connection.getresponse()
            buffer = bytearray(MB)
            assert response.status == 200, response.read()
            return sum(iter(lambda: response.readinto(buffer), 0))

    def raw_reads(self) -> Sample:
        keys = self.s3.objects("/entries/")
        cpu = self.cpu_meter()
        began = time.monotonic()
        with concurrent.futures.ThreadPoolExecutor(self.options.downloads) as pool:
            size = sum(pool.map(self.download, keys))
        return Sample(size / MB / (time.monotonic() - began), *cpu(size))

    @contextlib.contextmanager
    def reads(self, prefix: str) -> Iterator[Callable[[], Sample]]:
        """Builds a backlog, and yields the measurement of its consumer."""
        size = self.options.backlog_mb * MB
        with backlog(self.node, prefix, size // self.options.read_size, self.options.read_size) as drain:
            if prefix == "archived":
                backlogs.await_offloaded(self.node, "archived-0", size - 2 * LOCAL_BYTES, 10 * TIMEOUT)

            def measure() -> Sample:
                cpu = self.cpu_meter()
                return Sample(size / MB / drain(), *cpu(size))

            yield measure

    @contextlib.contextmanager
    def sides(self, case: str) -> Iterator[dict[str, Callable[[], Sample]]]:
        """Yields a case's measurements. The first is the baseline."""
        if case in WINDOWS:
            yield {prefix: lambda prefix=prefix: self.confirms(prefix, WINDOWS[case]) for prefix in ("plain", "archived")}
        else:
            # The local backlog shows whether the bucket or the delivery limits the rate.
            with self.reads("plain") as local, self.reads("archived") as offloaded:
                yield ({"server": self.raw_reads} if self.s3 else {}) | {"local": local, "offloaded": offloaded}


@contextlib.contextmanager
def new_bed(s3: S3 | None, options: argparse.Namespace) -> Iterator[Bed]:
    with contextlib.ExitStack() as stack:
        if s3:
            stack.callback(s3.recreate_bucket)
            settings = s3.settings(endpoint=s3.endpoint, interval=INTERVAL)
        else:
            directory = pathlib.Path(stack.enter_context(tempfile.TemporaryDirectory(prefix="warren-bucket-")))
            settings = [f"archive.url={directory.as_uri()}", f"archive.interval={INTERVAL}"]
        cluster = stack.enter_context(Cluster(LONG_LEASE, *settings))
        yield Bed(cluster, s3, options)
        # An orderly shutdown would take longer, and the data is deleted anyway.
        cluster.kill_all()


def run(case: str, s3: S3 | None, options: argparse.Namespace) -> None:
    samples: dict[str, list[Sample]] = {}
    for pair in range(options.pairs):
        # A new bucket for each pair bounds the disk space.
        with new_bed(s3, options) as bed, bed.sides(case) as sides:
            for name in reversed(sides) if pair % 2 else sides:
                samples.setdefault(name, []).append(sides[name]())
    unit = "confirms/s" if case in WINDOWS else "MB/s"
    print(f"\n{case:<10} {unit:>10} {'ratio (range)':>20} {'nodes CPU-s/GB':>15} {'server CPU-s/GB':>16} {'unarchived MB':>14}")
    baseline = next(iter(samples.values()))
    for name, own in samples.items():
        ratios = [one.rate / base.rate for one, base in zip(own, baseline, strict=True)]
        ratio = f"{statistics.median(ratios):.2f} ({min(ratios):.2f} to {max(ratios):.2f})"
        rate, nodes_cpu, server_cpu, unarchived = map(statistics.median, zip(*own, strict=True))
        print(f"{name:<10} {rate:>10,.0f} {ratio:>20} {nodes_cpu:>15.1f} {server_cpu:>16.1f} {unarchived:>14.0f}", flush=True)


def main() -> None:
    parser = argparse.ArgumentParser(description=__doc__)
    parser.add_argument("cases", nargs="*", default=CASES, help=", ".join(CASES))
    parser.add_argument("--pairs", type=int, default=5)
    parser.add_argument("--directory", action="store_true", help="archive to a temporary directory instead of an S3 server")
    parser.add_argument("--seconds", type=int, default=10, help="of each measurement of confirms")
    parser.add_argument("--size", type=int, default=1024, help="of a confirmed message, in bytes")
    parser.add_argument("--backlog-mb", type=int, default=2000)
    parser.add_argument("--read-size", type=int, default=10_000, help="of a message in the backlog, in bytes")
    parser.add_argument("--downloads", type=int, default=1, help="parallel requests for the server's own rate")
    options = parser.parse_args()
    if unknown := set(options.cases) - set(CASES):
        parser.error(f"unknown cases: {', '.join(sorted(unknown))}")
    # All pairs share the server, because a new SeaweedFS stalls writes for 15 seconds.
    with contextlib.nullcontext() if options.directory else S3() as s3:
        for case in options.cases:
            run(case, s3, options)


if __name__ == "__main__":
    main()
