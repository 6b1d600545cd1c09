"""One node stays within 256 MiB under loads that exceed it. `matrix.py` has the same for a cluster."""

import unittest

from tests.memory.clients import Amqp091
from tests.memory.limited import MIB, LimitedCluster
from tests.memory.loads import Publishers, declare, drain, names, publish, shovel

LIMIT = 256 * MIB


class SingleNode(unittest.TestCase):
    def test_a_restart_with_many_backlogs(self):
        queues = names("backlog", 120)
        with LimitedCluster(nodes=1, limit=LIMIT) as cluster:
            declare(cluster, queues)
            publish(cluster, "", queues, range(10), 250_000)
            cluster.restart_all()
            drain(cluster, queues, range(10), 250_000)

    def test_a_large_message_to_many_queues(self):
        queues = names("copy", 80)
        with LimitedCluster(nodes=1, limit=LIMIT) as cluster:
            declare(cluster, queues)
            publish(cluster, "amq.fanout", [""], [0], 4_000_000)
            drain(cluster, queues, [0], 4_000_000)

    def test_many_publishers(self):
        with LimitedCluster(nodes=1, limit=LIMIT) as cluster:
            declare(cluster, ["work"])
            with Publishers(Amqp091, lambda: cluster.nodes[0].port, "work", 100, 4_000_000) as publishers:
                cluster.until("all confirmed", lambda: publishers.have_confirms(100))
            drain(cluster, ["work"], range(100), 4_000_000)

    def test_blocked_shovels_do_not_starve_another(self):
        sources = names("source", 20)
        targets = names("full", 20)
        with LimitedCluster(nodes=1, limit=LIMIT) as cluster:
            node = cluster.nodes[0]
            node.put("/api/policies/%2F/full", {"pattern": "^full", "definition": {"max-length": 0, "overflow": "reject-publish"}})
            declare(cluster, ["healthy", "open", *sources, *targets])
            publish(cluster, "", ["healthy", *sources], range(4), 2_000_000)
            for source, target in zip(sources, targets, strict=True):
                shovel(cluster, source, target)
            cluster.until("all blocked", lambda: node.text("/api/shovels").count("the destination rejects") >= len(sources))
            shovel(cluster, "healthy", "open", "amqp10")
            drain(cluster, ["open"], range(4), 2_000_000)
            node.put("/api/policies/%2F/full", None, "DELETE")
            drain(cluster, targets, range(4), 2_000_000)

    def test_the_budget_is_reported(self):
        with LimitedCluster(nodes=1, limit=LIMIT) as cluster:
            node = cluster.nodes[0]
            pools = node.get(f"/api/nodes/{node.name}")["memory_budget"]
            self.assertAlmostEqual(sum(pool["limit_bytes"] for pool in pools), 0.4 * LIMIT, delta=MIB)
            metrics = node.text("/metrics")
            for pool in pools:
                self.assertRegex(metrics, rf'warren_memory_budget_limit_bytes\S*purpose="{pool["purpose"]}"\S* {pool["limit_bytes"]}\n')
            if cluster.groups:
                self.assertIn("amqp.max-message-size", node.log())
