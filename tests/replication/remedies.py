"""The remedies for partial failures keep a spare copy, block no maintenance, and end (REPLICATION.md §6.13)."""

import pathlib
import subprocess
import time
import unittest

from tests.support.cluster import Cluster, Node, eventually, in_sync

SLOW_SYNC = pathlib.Path(__file__).parents[2] / "tools/drill/src/local/slow_sync.c"
QUORUM = {"x-queue-type": "quorum"}
PAIR = """[[policy]]
name = "pair"
pattern = ".*"
mode = "primary-backup"
primary-backup = { nodes = ["node-1", "node-2"], clients = "any", slow-replicas = "%s" }
"""


def leaders(node: Node) -> dict:
    return {row["name"]: row["leader"] for row in node.get("/api/queues")}


def await_members(observer: Node, *members: Node) -> None:
    names = {node.name for node in members}
    eventually(f"in sync: {names}", lambda: set(observer.queue("orders")["in_sync"]) == names)


def delay_syncs(node: Node, milliseconds: int) -> None:
    (node.directory / "delay").write_bytes(bytes(milliseconds))


def slow_down(node: Node, observer: Node) -> None:
    """Delays a node's syncs, and publishes until the cluster has noticed."""
    delay_syncs(node, 200)

    def is_noticed() -> bool:
        observer.publish("", "orders", [b"order"], confirm=True)
        return f"slow-disk: {node.name}" in observer.attempt("status").stdout

    eventually("slow", is_noticed)


class Returns(unittest.TestCase):
    def test_leaders_return_after_a_crash_unless_an_operator_has_placed_them(self):
        cluster = self.enterContext(Cluster('balancing.delay="1s"'))
        crashing, observer, _ = cluster.nodes
        for name in "abcdef":
            observer.declare(name, QUORUM)
        expected = {name: cluster.leader_of(name).name for name in "abcdef"}
        placed, returning = (name for name, leader in expected.items() if leader == crashing.name)
        observer.publish("", returning, [b"kept"], confirm=True)
        crashing.kill()
        eventually("failed over", lambda: not {crashing.name, None} & set(leaders(observer).values()))
        hand_over = {"action": "hand_over", "node": observer.name}
        eventually("placed", lambda: observer.status("POST", f"/api/queues/%2F/{placed}/actions", hand_over) == 204)
        expected[placed] = observer.name
        cluster.up()
        eventually("returned", lambda: leaders(observer) == expected and observer.get("/api/balance")["displaced"] == 0)
        self.assertEqual(observer.running_queue(returning)["ready"], 1)

    def test_the_return_can_be_turned_off_and_a_rebalance_supersedes_it(self):
        cluster = self.enterContext(Cluster('balancing.delay="0s"', "balancing.return-leaders=false"))
        cluster.nodes[0].declare("orders", QUORUM)
        home = cluster.leader_of("orders")
        home.warren("node", "drain", home.name)
        home.warren("node", "undrain", home.name)
        # The balancer looks for returns once per second.
        time.sleep(3)
        self.assertIn("warren_cluster_leaders_displaced 1", home.text("/metrics"))
        eventually("superseded", lambda: home.status("POST", "/api/queues/rebalance") == 200 and home.get("/api/balance")["displaced"] == 0)


class SlowDisks(unittest.TestCase):
    def setUp(self):
        self.cluster = self.enterContext(Cluster())
        library = self.cluster.data / "slow_sync.so"
        subprocess.run(["cc", "-shared", "-fPIC", "-o", library, SLOW_SYNC], check=True)
        self.cluster.kill_all()
        for node in self.cluster.nodes:
            self.cluster.run(node, LD_PRELOAD=str(library), SLOW_SYNC=str(node.directory))
        eventually("serving", lambda: all(node.status("GET", "/health") == 200 for node in self.cluster.nodes))

    def test_a_bypassed_mirror_blocks_no_stop_and_returns_when_it_is_needed(self):
        self.cluster.nodes[0].declare("orders", QUORUM)
        leader = self.cluster.leader_of("orders")
        slow, healthy = self.cluster.others(leader)
        slow_down(slow, leader)
        await_members(leader, leader, healthy)
        checks = ("/health/stoppable", "/api/health/checks/node-is-quorum-critical")

        def may_stop() -> bool:
            passes = all(node.status("GET", check) == 200 for node in (leader, healthy) for check in checks)
            return passes and leader.queue("orders").get("lagging", {}).get(slow.name, {}).get("state") == "bypassed"

        eventually("stoppable", may_stop)
        self.assertEqual(leader.status("GET", "/api/local/bypassed"), 401)
        leader.stop()
        await_members(healthy, healthy, slow)
        healthy.publish("", "orders", [b"order"], confirm=True)

    def test_a_slow_backup_can_take_over_unless_the_policy_prefers_latency(self):
        primary, backup, _ = self.cluster.nodes
        primary.apply(PAIR % "bypass-all")
        primary.declare("orders")
        await_members(primary, primary, backup)
        slow_down(backup, primary)
        await_members(primary, primary)
        primary.apply(PAIR % "bypass")
        await_members(primary, primary, backup)
        primary.publish("", "orders", [b"order"], confirm=True)
        confirmed = primary.running_queue("orders")["ready"]
        primary.kill()
        eventually("failed over", lambda: leaders(backup)["orders"] == backup.name)
        self.assertEqual(backup.running_queue("orders")["ready"], confirmed)

    def test_a_pair_switches_over_only_when_its_primary_stays_slow(self):
        primary, backup, _ = self.cluster.nodes
        primary.apply(PAIR % "bypass")
        primary.declare("orders")
        await_members(backup, primary, backup)
        began = time.monotonic()
        slow_down(primary, backup)
        eventually("switched", lambda: leaders(backup)["orders"] == backup.name, timeout=180, interval=0.5)
        self.assertGreater(time.monotonic() - began, 30)
        eventually("in sync", in_sync(backup, "orders", 2))
