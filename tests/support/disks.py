"""Small disks for nodes. Each is a tmpfs in a mount namespace of its own."""

import contextlib
import pathlib
import subprocess
from collections.abc import Iterator

from tests.support.cluster import Cluster, Node, eventually

UNSHARE = ["unshare", "--mount", "--map-root-user"]


def has_mount_namespaces() -> bool:
    return subprocess.run([*UNSHARE, "true"], check=False, capture_output=True).returncode == 0


@contextlib.contextmanager
def small_disk(node: Node, size: int) -> Iterator[pathlib.Path]:
    """Covers a stopped node's data directory with an empty disk of `size` bytes. Yields the test's path to that disk."""
    data = (node.directory / "data").resolve()
    # `cat` keeps the disk across restarts of the node, and exits with the test.
    command = [*UNSHARE, "sh", "-c", 'mount -t tmpfs -o "size=$1,mode=700" tmpfs "$2" && echo && exec cat', "sh", str(size), data]
    with subprocess.Popen(command, stdin=subprocess.PIPE, stdout=subprocess.PIPE) as holder:
        assert holder.stdout.readline(), f"cannot mount {data}"
        node.prefix = ["nsenter", f"--target={holder.pid}", "--user", "--mount", "--preserve-credentials"]
        yield pathlib.Path(f"/proc/{holder.pid}/root{data}")


@contextlib.contextmanager
def on_small_disks(cluster: Cluster, size: int) -> Iterator[dict[Node, pathlib.Path]]:
    """Forms the cluster again on empty disks of `size` bytes. Restart its nodes with `run`, because `up` ignores the disks."""
    cluster.kill_all()
    with contextlib.ExitStack() as stack:
        disks = {node: stack.enter_context(small_disk(node, size)) for node in cluster.nodes}
        cluster.run_all()
        for node in cluster.nodes:
            eventually(f"serving: {node.name}", lambda: node.text("/health"))
        yield disks
