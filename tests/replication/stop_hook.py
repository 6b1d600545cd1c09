"""The `preStop` hook of the manifest and the chart, against a cluster that needs the node."""

import os
import pathlib
import re
import signal
import subprocess
import unittest

from tests.support.cluster import CONNECTION_ERRORS, TIMEOUT, Cluster, eventually, in_sync

DEPLOY = pathlib.Path(__file__).parents[2] / "deploy"


def waits(node) -> bool:
    files = ("kubernetes/warren.yaml", "helm/warren/templates/statefulset.yaml")
    [condition] = {re.search(r"(?s)is_needed\(\) \{.*?\n +\}", (DEPLOY / file).read_text())[0] for file in files}
    script = condition.replace("15672", str(node.http_port)) + "; is_needed"
    return subprocess.run(["bash", "-c", script], timeout=TIMEOUT, check=False).returncode == 0


def expect(nodes, *waiting: bool) -> None:
    # The hook also waits while its node suspects a stalled peer.
    eventually(f"waiting: {waiting}", lambda: tuple(map(waits, nodes)) == waiting)


class StopHook(unittest.TestCase):
    def test_it_waits_for_a_mirror_that_is_catching_up(self):
        # At this rate, the new mirror does not catch up during the test.
        cluster = self.enterContext(Cluster('balancing.bandwidth="64KiB"'))
        first = cluster.nodes[0]
        first.declare("orders", {"x-queue-type": "quorum", "x-quorum-initial-group-size": 1})
        leader = cluster.named(eventually("running", in_sync(first, "orders", 1))["leader"])
        mirror, unaffected = cluster.others(leader)
        leader.publish("", "orders", [bytes(256 << 10)] * 128, confirm=True)
        expect(cluster.nodes, False, False, False)
        leader.put("/api/queues/%2F/orders/actions", {"action": "add_replica", "node": mirror.name}, "POST")
        self.assertTrue(waits(leader), "the leader may stop before its new mirror is in sync")
        expect([leader, mirror, unaffected], True, False, False)
        leader.put("/api/queues/%2F/orders/contents", None, "DELETE")
        eventually("in sync", in_sync(leader, "orders", 2))
        expect([leader], False)

    def test_it_waits_for_a_node_that_is_stopping(self):
        cluster = self.enterContext(Cluster())
        stopping, other, _ = cluster.nodes
        expect(cluster.nodes, False, False, False)
        # The node waits ten seconds for this idle client to confirm the close.
        client = stopping.connect()
        os.kill(stopping.pid, signal.SIGTERM)
        expect([other], True)
        self.assertTrue(all(node["alive"] for node in other.get("/api/nodes")["nodes"]), "the hook waited only after the node had exited")
        self.assertRaises(CONNECTION_ERRORS, client.sleep, TIMEOUT)
