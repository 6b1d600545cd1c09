"""`warren backup` while a queue is down."""

import unittest

from tests.support.cluster import Cluster, eventually

POLICY = '[[policy]]\nname = "{0}"\npattern = "^{0}$"\nmode = "mirror"\nmirror = {{ replicas = ["{1}"] }}\n'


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
