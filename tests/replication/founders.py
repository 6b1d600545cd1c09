"""`cluster.founders` keeps empty nodes from forming a second cluster."""

import shutil
import unittest

from tests.support.cluster import Cluster, eventually, response_to


class Founders(unittest.TestCase):
    def test_only_a_new_cluster_needs_its_founder(self):
        cluster = self.enterContext(Cluster('cluster.founders=["node-3"]', "cluster.expected-size=2"))
        *others, founder = cluster.nodes
        founder.declare("orders")
        cluster.leader_of("orders")
        eventually("three voters", lambda: all(it["raft"] in ("leader", "follower") for it in founder.get("/api/nodes")["nodes"]))
        cluster.kill_all()
        for node in others:
            (node.directory / "data").rename(node.directory / "kept")
            cluster.run(node)
        for node in others:
            eventually("waiting", lambda: b"`cluster.founders`: start node-3" in response_to(node.http + "/health")[1])
        for node in others:
            node.kill()
            shutil.rmtree(node.directory / "data")
            (node.directory / "kept").rename(node.directory / "data")
        for node in others:
            cluster.run(node)
        others[0].running_queue("orders")
