"""`warren drill --node` against a local cluster. The suite deployed-drills covers the other modes and faults."""

import json
import unittest

from tests.support.cluster import Cluster, eventually

POLICY = '[[policy]]\nname = "orders"\npattern = "^orders\\\\."\nmode = "mirror"\nmirror = { replicas = 3, min-in-sync = 2 }\n'
HANDOVER = ("drill", "handover", "--policy", "orders", "--rate", "50", "--before", "200ms", "--after", "200ms")


class Drills(unittest.TestCase):
    def test_a_handover_needs_consent_accounts_for_every_message_and_removes_its_queue(self):
        with Cluster() as cluster:
            node = cluster.nodes[0]
            node.apply(POLICY)
            eventually("healthy", lambda: node.attempt("status", "--strict").returncode == 0)

            refused = node.attempt(*HANDOVER)
            self.assertEqual(refused.returncode, 2, refused.stderr)
            self.assertIn("under policy 'orders' (mirror)", refused.stderr)
            self.assertIn("needs --yes", refused.stderr)

            done = node.attempt(*HANDOVER, "--yes", "--json")
            self.assertEqual(done.returncode, 0, done.stderr + done.stdout)
            (report,) = json.loads(done.stdout)[0]["runs"]
            self.assertTrue(report["queue"].startswith("orders.drill-"), report)
            self.assertEqual(report["leader"], report["roles"]["mirrors"][0])
            self.assertGreater(report["confirmed"], 0)
            self.assertEqual(report["delivered"], report["confirmed"])
            eventually("removed", lambda: node.get("/api/queues") == [])

    def test_a_policy_without_mirrors_is_refused(self):
        with Cluster() as cluster:
            node = cluster.nodes[0]
            node.apply(POLICY.replace("replicas = 3, min-in-sync = 2", "replicas = 1"))
            eventually("healthy", lambda: node.attempt("status", "--strict").returncode == 0)
            refused = node.attempt(*HANDOVER, "--yes")
            self.assertNotEqual(refused.returncode, 0)
            self.assertIn("has no mirror to fail over to", refused.stderr)
            eventually("removed", lambda: node.get("/api/queues") == [])
