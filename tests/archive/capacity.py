"""Three nodes hold a backlog of ten times their disks, lose its leader, replace a disk, and drain it in order.

The disks are in memory, and the bucket is in the temporary directory.

    capacity.py --backlog-mb 10000 --disk-mb 1000 --memory-mib 300
"""

import argparse
import pathlib
import re
import shutil
import time

from tests.archive import backlogs
from tests.archive.load import MB, backlog
from tests.archive.s3 import S3
from tests.support.cluster import LONG_LEASE, TIMEOUT, Cluster, Node, eventually, in_sync, skipped
from tests.support.disks import has_mount_namespaces, on_small_disks

PREFIX, QUEUE = "backlog", "backlog-0"


def peak_mib(node: Node) -> int:
    """The highest resident memory since the node started."""
    return int(re.search(r"VmHWM:\s*(\d+)", pathlib.Path(f"/proc/{node.live_pid()}/status").read_text())[1]) >> 10


def erase(disk: pathlib.Path) -> None:
    for path in disk.iterdir():
        if path.is_dir():
            shutil.rmtree(path)
        else:
            path.unlink()


def run(cluster: Cluster, disks: dict[Node, pathlib.Path], options: argparse.Namespace) -> None:
    began, peaks = time.monotonic(), []

    def report(step: str) -> None:
        peaks.extend(memory := [peak_mib(node) for node in cluster.nodes])
        used = [shutil.disk_usage(disk).used // MB for disk in disks.values()]
        print(f"{time.monotonic() - began:5.0f} s  {step:<16} peak memory {memory} MiB, disks {used} MB", flush=True)

    def lose(node: Node) -> None:
        node.kill()
        eventually(f"running without {node.name}", in_sync(client, QUEUE, 2))

    def restart(node: Node) -> None:
        cluster.run(node)
        backlogs.await_redundant(node, 5 * TIMEOUT)

    local_bytes, count = options.disk_mb * MB // 10, options.backlog_mb * MB // options.size
    backlogs.set_policy(cluster.nodes[0], PREFIX, local_bytes)
    cluster.nodes[0].declare(QUEUE)
    leader = cluster.leader_of(QUEUE)
    client, replaced = cluster.others(leader)
    with backlog(client, PREFIX, count, options.size) as drain:
        backlogs.await_offloaded(client, QUEUE, count * options.size - 2 * local_bytes, 5 * TIMEOUT)
        report("offloaded")
        assert cluster.leader_of(QUEUE) is leader, "the leader has changed while the queue was filled"
        lose(leader)
        restart(leader)
        report("leader killed")
        lose(replaced)
        erase(disks[replaced])
        restart(replaced)
        report("disk replaced")
        seconds = drain()
        report("drained")
    print(f"{count:,} messages of {options.size:,} bytes arrived in order, at {options.backlog_mb / seconds:.0f} MB/s")
    assert not backlogs.incidents(client), backlogs.incidents(client)
    assert max(peaks) <= options.memory_mib, f"a node has used {max(peaks)} MiB"


def main() -> None:
    parser = argparse.ArgumentParser(description=__doc__)
    parser.add_argument("--backlog-mb", type=int, default=10_000)
    parser.add_argument("--disk-mb", type=int, default=1_000, help="per node")
    parser.add_argument("--memory-mib", type=int, default=300, help="the limit for each node's peak resident memory")
    parser.add_argument("--size", type=int, default=10_000, help="of a message, in bytes")
    options = parser.parse_args()
    if not has_mount_namespaces():
        skipped("archive/capacity.py", "this system has no mount namespaces")
        return
    # The alarm holds the publisher back whenever it outruns the uploads.
    alarm = f"alarms.disk-free-limit={options.disk_mb * 2 // 5}MB"
    with S3() as s3, Cluster(LONG_LEASE, alarm, *s3.settings(endpoint=s3.endpoint, interval="5s")) as cluster:
        with on_small_disks(cluster, options.disk_mb * MB) as disks:
            run(cluster, disks, options)


if __name__ == "__main__":
    main()
