"""A lone node whose disk is full starts, blocks publishers, and lets its queues be consumed, purged and deleted. Its
disk alarm then clears. The disk is a tmpfs in a mount namespace of this test, and also holds the log and the pid file.

    full_disk.py
"""

import errno
import os
import pathlib
import subprocess
import sys
import tempfile

from tests.support.cluster import PERSISTENT, TIMEOUT, Cluster, eventually, skipped
from tests.support.disks import UNSHARE, has_mount_namespaces

INSIDE = "WARREN_TEST_DISK"
QUEUES = ("consumed", "purged", "deleted")
# Entries of this size are stored in RocksDB's tables.
SIZE = 3000
MESSAGES = 10_000


def run_on_own_disk() -> int:
    """Runs this script again with a small disk as its temporary directory."""
    if not has_mount_namespaces():
        skipped("resources/full_disk.py", "this system has no mount namespaces")
        return 0
    with tempfile.TemporaryDirectory() as disk:
        mounted = ["sh", "-c", 'mount -t tmpfs -o size=400m tmpfs "$TMPDIR" && exec "$@"', "sh"]
        environment = os.environ | {INSIDE: "yes", "TMPDIR": disk}
        return subprocess.run([*UNSHARE, *mounted, sys.executable, *sys.argv], check=False, env=environment).returncode


def fill(file: pathlib.Path) -> None:
    with open(file, "ab", buffering=0) as ballast:
        try:
            while True:
                ballast.write(bytes(1 << 20))
        except OSError as error:
            assert error.errno == errno.ENOSPC, error


def has_alarm(node) -> bool:
    return node.get(f"/api/nodes/{node.name}")["disk_free_alarm"]


def main() -> None:
    with Cluster("alarms.disk-free-limit=0B", nodes=1) as cluster:
        node = cluster.nodes[0]
        with node.channel(confirm=True) as channel:
            for queue in QUEUES:
                channel.queue_declare(queue, durable=True)
                channel.queue_bind(queue, "amq.fanout")
            for number in range(MESSAGES):
                channel.basic_publish("amq.fanout", "", number.to_bytes(4, "big") + os.urandom(SIZE), PERSISTENT)
        node.kill()
        fill(cluster.data / "ballast")
        cluster.run(node)
        eventually("serving", lambda: node.text("/health"))
        # The start has deleted the write-ahead log. The other process takes that space too, but not all of the reserve.
        free = os.statvfs(cluster.data)
        with open(cluster.data / "ballast", "ab") as ballast:
            ballast.write(bytes(max(0, free.f_bavail * free.f_frsize - (60 << 20))))
        eventually("alarmed", lambda: has_alarm(node))

        with node.channel() as channel:
            channel.basic_qos(prefetch_count=500)
            for number, (method, _, body) in zip(range(MESSAGES), channel.consume("consumed", inactivity_timeout=TIMEOUT)):
                assert method and body[:4] == number.to_bytes(4, "big"), f"message {number} is missing"
                channel.basic_ack(method.delivery_tag)
            channel.cancel()
            assert channel.queue_purge("purged").method.message_count == MESSAGES
            assert channel.queue_delete("deleted").method.message_count == MESSAGES
        eventually("free of alarms", lambda: not has_alarm(node))
        eventually("rid of its tables", lambda: sum(file.stat().st_size for file in node.directory.rglob("*.sst")) < 8 << 20)
        node.publish("", "consumed", [b"again"], confirm=True)
        assert cluster.processes[0].poll() is None


if __name__ == "__main__":
    sys.exit(main() if INSIDE in os.environ else run_on_own_disk())
