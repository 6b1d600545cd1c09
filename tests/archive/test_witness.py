"""Two data nodes and a witness, which needs the bucket only when it is the controller."""

import pathlib
import tempfile
import unittest

from tests.archive import backlogs
from tests.archive.backlogs import ALL, OBJECT_SIZE, consume
from tests.support.cluster import LONG_LEASE, Cluster, Node, eventually, in_sync


class Witness(unittest.TestCase):
    def test_a_witness_that_is_the_controller_advances_the_restorable_point(self):
        bucket = pathlib.Path(self.enterContext(tempfile.TemporaryDirectory()))
        settings = (f"archive.url={bucket.as_uri()}", "archive.interval=1s", f"archive.object-size={OBJECT_SIZE}")
        cluster = self.enterContext(Cluster(LONG_LEASE, *settings, nodes=2))
        cluster.up("--nodes", "3", "--amqp-port", "0", "--http-port", "0", "--set", "node.votes-only=true")
        cluster.nodes.append(Node(cluster.data / "node-3"))
        first, second, witness = cluster.nodes

        def roles() -> dict[str, str]:
            return {it["name"]: it["raft"] for it in witness.get("/api/nodes")["nodes"]}

        eventually("three voters", lambda: sorted(roles().values()) == ["follower", "follower", "leader"])
        # The second node misses a change of the catalog, so it cannot win the election against the witness.
        second.stop()
        backlogs.set_policy(first, "orders")
        first.kill()
        cluster.run(second)
        eventually("controlled by the witness", lambda: roles()[witness.name] == "leader")
        second.listener("amqp")
        cluster.up()

        backlogs.offload(first, "orders")
        eventually("in sync", in_sync(first, "orders", 2))
        backlogs.await_restorable(first)
        point = first.get("/api/archive")["restorable_at"]
        self.assertEqual(backlogs.errors(witness), [])
        first.warren("queues", "delete", "orders", "--yes")
        first.warren("restore", "--at", point, "--queue", "orders")
        self.assertEqual(consume(second, "orders"), ALL)
