"""Three nodes hold a backlog of ten times their disks, lose its leader, replace a disk, and drain it in order.

The disks are in memory, and the bucket is in the temporary directory.

    capacity.py --backlog-mb 10000 --disk-mb 1000 --memory-mib 300
    capacity.py --ranked --disk-mb 300 --memory-mib 400
"""

import argparse
import pathlib
import re
import shutil
import time

from tests.archive import backlogs, load, ranked
from tests.archive.load import MB
from tests.archive.s3 import S3
from tests.support.cluster import LONG_LEASE, TIMEOUT, Cluster, Node, eventually, in_sync, skipped
from tests.support.disks import has_mount_namespaces, on_small_disks

PREFIX = "backlog"
QUEUE = "backlog-0"
MAX_FIRST_DELIVERY_SECONDS = 5


def peak_mib(node: Node) -> int:
    """The highest resident memory since the node started."""
    return int(re.search(r"VmHWM:\s*(\d+)", pathlib.Path(f"/proc/{node.live_pid()}/status").read_text())[1]) >> 10


def erase(disk: pathlib.Path) -> None:
    for path in disk.iterdir():
        if path.is_dir():
            shutil.rmtree(path)
        else:
            path.unlink()


def time_first_delivery(client: Node, size: int) -> float:
    """The seconds until a successor of the leader, which was just killed, delivers."""
    killed = time.monotonic()
    ranked.peek(client, QUEUE, size)
    seconds = time.monotonic() - killed
    print(f"first delivery {seconds:.1f} s after the kill", flush=True)
    return seconds


def run(cluster: Cluster, disks: dict[Node, pathlib.Path], options: argparse.Namespace) -> None:
    began = time.monotonic()
    peaks = []

    def report(step: str) -> None:
        peaks.extend(memory := [peak_mib(node) for node in cluster.nodes])
        used = [shutil.disk_usage(disk).used // MB for disk in disks.values()]
        print(f"{time.monotonic() - began:5.0f} s  {step:<16} peak memory {memory} MiB, disks {used} MB", flush=True)

    def await_loss(node: Node) -> None:
        eventually(f"running without {node.name}", in_sync(client, QUEUE, 2))

    def restart(node: Node) -> None:
        cluster.run(node)
        backlogs.await_redundant(node, 5 * TIMEOUT)

    local_bytes = options.disk_mb * MB // 10
    count = options.backlog_mb * MB // options.size
    backlogs.set_policy(cluster.nodes[0], PREFIX, local_bytes)
    cluster.nodes[0].declare(QUEUE, ranked.ARGUMENTS if options.ranked else None)
    leader = cluster.leader_of(QUEUE)
    client, replaced = cluster.others(leader)
    backlog = ranked.backlog if options.ranked else load.backlog
    with backlog(client, PREFIX, count, options.size) as drain:
        backlogs.await_offloaded(client, QUEUE, count * options.size - 2 * local_bytes, 5 * TIMEOUT)
        report("offloaded")
        assert cluster.leader_of(QUEUE) is leader, "the leader has changed while the queue was filled"
        leader.kill()
        first_delivery = time_first_delivery(client, options.size) if options.ranked else 0
        await_loss(leader)
        restart(leader)
        report("leader killed")
        replaced.kill()
        await_loss(replaced)
        erase(disks[replaced])
        restart(replaced)
        report("disk replaced")
        seconds = drain()
        report("drained")
    print(f"{count:,} messages of {options.size:,} bytes arrived in order, at {options.backlog_mb / seconds:.0f} MB/s")
    assert not backlogs.incidents(client), backlogs.incidents(client)
    assert first_delivery <= MAX_FIRST_DELIVERY_SECONDS, f"the new leader has delivered after {first_delivery:.1f} s"
    assert max(peaks) <= options.memory_mib, f"a node has used {max(peaks)} MiB"


def main() -> None:
    parser = argparse.ArgumentParser(description=__doc__)
    parser.add_argument("--ranked", action="store_true", help="use a TTL, priorities and groups, and time the first delivery")
    parser.add_argument("--backlog-mb", type=int, help="ten times the disk by default")
    parser.add_argument("--disk-mb", type=int, default=1_000, help="per node; at least 600, or 300 with --ranked")
    parser.add_argument("--memory-mib", type=int, default=300, help="the limit for each node's peak resident memory")
    parser.add_argument("--size", type=int, default=10_000, help="of a message, in bytes")
    options = parser.parse_args()
    options.backlog_mb = options.backlog_mb or 10 * options.disk_mb
    if not has_mount_namespaces():
        skipped("archive/capacity.py", "this system has no mount namespaces")
        return
    # The alarm holds the publisher back whenever it outruns the uploads. The ranked queue's publisher is slower,
    # and needs less headroom. The store's reserve and preallocated files would keep a small disk below a higher limit.
    headroom = 0.2 if options.ranked else 0.4
    alarm = f"alarms.disk-free-limit={int(options.disk_mb * headroom)}MB"
    # The first delivery may have to wait for the killed leader's lease.
    lease = "cluster.lease=2s" if options.ranked else LONG_LEASE
    with S3() as s3, Cluster(lease, alarm, *s3.settings(endpoint=s3.endpoint, interval="5s")) as cluster:
        with on_small_disks(cluster, options.disk_mb * MB) as disks:
            run(cluster, disks, options)


if __name__ == "__main__":
    main()
