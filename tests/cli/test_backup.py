"""`warren backup` while a queue is down, and backups on standard output and input."""

import json
import os
import pty
import subprocess
import unittest

from tests.support.cluster import WARREN, Cluster, eventually

POLICY = '[[policy]]\nname = "{0}"\npattern = "^{0}$"\nmode = "mirror"\nmirror = {{ replicas = ["{1}"] }}\n'


def run(node, *arguments, stdout=subprocess.PIPE, **more) -> subprocess.CompletedProcess:
    command = [WARREN, *arguments, "--node", node.http]
    return subprocess.run(command, check=False, stdout=stdout, stderr=subprocess.PIPE, timeout=60, **more)


def closed_pipe():
    """A pipe whose reader has gone."""
    reader, writer = os.pipe()
    os.close(reader)
    return open(writer, "wb")


class Backup(unittest.TestCase):
    def test_a_queue_that_is_down_is_reported_and_keeps_its_previous_messages(self):
        cluster = self.enterContext(Cluster())
        node, _, victim = cluster.nodes
        node.apply(POLICY.format("healthy", node.name) + POLICY.format("lone", victim.name))
        for queue in "healthy", "lone":
            node.declare(queue)
            node.publish("", queue, [b"1", b"2"], confirm=True)
        directory = node.directory / "backup"
        node.warren("backup", directory)
        node.publish("", "healthy", [b"3"], confirm=True)
        victim.kill()
        eventually("down", lambda: not node.queue("lone")["leader"])

        backup = node.attempt("backup", directory)
        self.assertEqual(backup.returncode, 1, backup)
        self.assertRegex(backup.stdout + backup.stderr, "lone.*it is down: it has no leader")
        self.assertIn("5 messages in 2 queues", node.attempt("restore", directory, "--check").stdout)

        self.assertEqual(run(node, "backup", "-").returncode, 1)
        with closed_pipe() as pipe:
            self.assertEqual(run(node, "backup", directory, stdout=pipe).returncode, 1)
            self.assertEqual(run(node, "status", "--strict", stdout=pipe).returncode, 1)
            self.assertEqual(run(node, "status", stdout=pipe).returncode, 0)

    def test_a_backup_travels_through_standard_output_and_input(self):
        node = self.enterContext(Cluster()).nodes[0]
        bodies = [bytes([number]) * 1000 for number in range(200)]
        node.declare("orders")
        node.publish("", "orders", bodies, confirm=True)

        backup = run(node, "backup", "-", "--json", cwd=node.directory)
        self.assertEqual(json.loads(backup.stderr)["messages"], len(bodies))
        self.assertFalse((node.directory / "-").exists())
        channel = self.enterContext(node.channel())
        channel.queue_delete("orders")
        truncated = run(node, "restore", "-", input=backup.stdout[:100_000])
        self.assertRegex(truncated.stderr, b"standard input: not a backup")
        self.assertIsNone(node.queue("orders"))
        self.assertEqual(run(node, "restore", "-", input=backup.stdout).returncode, 0)
        self.assertEqual([channel.basic_get("orders", auto_ack=True)[2] for _ in bodies], bodies)

        # Only a pipe needs the temporary directory.
        (archive := node.directory / "all.tar").write_bytes(backup.stdout)
        environment = os.environ | {"TMPDIR": str(node.directory / "missing")}
        self.assertIn(b"TMPDIR", run(node, "restore", "-", "--check", input=backup.stdout, env=environment).stderr)
        with archive.open("rb") as file:
            self.assertIn(b"200 messages", run(node, "restore", "-", "--check", stdin=file, env=environment).stdout)

        with closed_pipe() as pipe:
            self.assertEqual(run(node, "backup", "-", stdout=pipe).returncode, 1)
        for terminal in pty.openpty():
            self.addCleanup(os.close, terminal)
        self.assertEqual(run(node, "backup", "-", stdout=terminal).returncode, 2)
        self.assertEqual(run(node, "restore", "-", stdin=terminal).returncode, 2)

    def test_a_stream_that_breaks_off_does_not_vouch_for_an_earlier_backup(self):
        node = self.enterContext(Cluster(nodes=1)).nodes[0]
        node.declare("orders")
        # More than the buffers between the node and the reader hold.
        node.publish("", "orders", [os.urandom(200_000) for _ in range(300)], confirm=True)
        with subprocess.Popen([WARREN, "backup", "-", "--node", node.http], stdout=subprocess.PIPE, stderr=subprocess.PIPE) as backup:
            backup.stdout.read(100_000)
            node.kill()
            _, error = backup.communicate(timeout=60)
        self.assertEqual(backup.returncode, 1)
        self.assertIn(b"the backup is incomplete: ", error)
