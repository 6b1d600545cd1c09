"""Health checks, states and alarms name what is really the case (REPLICATION.md §6.13)."""

import contextlib
import os
import random
import re
import shutil
import signal
import threading
import unittest

from tests.support.cluster import CONNECTION_ERRORS, Cluster, Node, eventually, in_background, in_sync

QUORUM = {"x-queue-type": "quorum"}
PAIR = """
[[policy]]
name = "pair"
pattern = ".*"
mode = "primary-backup"
primary-backup = { nodes = ["node-1", "node-2"] }
"""
WRONG_CAUSE = re.compile(r"(?:slow-disk|slow-network|unreachable|no-lease|clock): .*")


@contextlib.contextmanager
def starved(nodes: list[Node], pause_seconds: float):
    """Lets each node run for 0.4 s between pauses of about this length."""
    ended = threading.Event()

    def starve(node: Node) -> None:
        pid = node.live_pid()
        chance = random.Random(node.name)
        while not ended.wait(0.4):
            os.kill(pid, signal.SIGSTOP)
            ended.wait(pause_seconds * chance.uniform(0.5, 1.5))
            os.kill(pid, signal.SIGCONT)

    threads = [in_background(lambda node=node: starve(node)) for node in nodes]
    try:
        yield
    finally:
        ended.set()
        for thread in threads:
            thread.result()


def reports_starvation(observer: Node, node: Node) -> bool:
    return any(alarm.startswith(f"{node.name}: cpu-starvation: ") for alarm in observer.get("/health")["alarms"])


def accepts_clients(node: Node) -> bool:
    with contextlib.suppress(*CONNECTION_ERRORS), node.connect():
        return True
    return False


class Checks(unittest.TestCase):
    def test_a_dead_leader_becomes_an_unreachable_mirror(self):
        cluster = self.enterContext(Cluster())
        cluster.nodes[0].declare("orders", QUORUM)
        dead = cluster.leader_of("orders")
        dead.kill()
        observer = cluster.others(dead)[0]
        mirror = eventually("lagging", lambda: observer.running_queue("orders").get("lagging", {}).get(dead.name))
        self.assertEqual(mirror["state"], "unreachable")

    def test_an_outdated_backup_gets_no_clients_until_it_is_promoted(self):
        cluster = self.enterContext(Cluster())
        primary, backup, third = cluster.nodes
        primary.apply(PAIR)
        eventually("the primary", lambda: primary.status("GET", "/health/primary") == 200)
        primary.declare("orders")
        eventually("in sync", in_sync(third, "orders", 2))
        backup.kill()
        primary.publish("", "orders", [b"only on the primary"], confirm=True)
        primary.kill()
        cluster.run(backup)
        eventually("accepting clients", lambda: accepts_clients(backup))
        self.assertEqual(backup.queue("orders")["state"], "down")
        self.assertEqual(backup.status("GET", "/health/primary"), 503)
        backup.warren("queues", "elect", "orders", "--unclean")
        eventually("the new primary", lambda: backup.status("GET", "/health/primary") == 200)

    def test_no_node_is_ready_when_all_run_but_most_disks_are_lost(self):
        cluster = self.enterContext(Cluster())
        *emptied, intact = cluster.nodes
        cluster.kill_all()
        cluster.run(intact)
        for node in emptied:
            eventually("waiting for more nodes", lambda: intact.status("GET", "/health/ready") == 200)
            shutil.rmtree(node.directory / "data")
            cluster.run(node)
        eventually("not ready", lambda: all(node.status("GET", "/health/ready") == 503 for node in cluster.nodes))

    def test_a_node_at_its_connection_limit_is_not_ready_for_more(self):
        node, = self.enterContext(Cluster("amqp.max-connections=1", nodes=1)).nodes
        check = "/api/health/checks/ready-to-serve-clients"
        eventually("ready", lambda: node.status("GET", check) == 200)
        with node.connect():
            self.assertEqual(node.status("GET", check), 503)
            self.assertEqual(node.status("GET", "/health/primary"), 200, "a load balancer would close the open connections")

    def test_a_starved_node_reports_that_and_passes_its_check(self):
        node, = self.enterContext(Cluster(nodes=1)).nodes
        with starved([node], 0.8):
            eventually("alarmed", lambda: reports_starvation(node, node))
            delay = re.search(r"^warren_scheduling_delay_seconds (.+)", node.text("/metrics"), re.MULTILINE)
            self.assertGreater(float(delay[1]), 0.2)


class Starvation(unittest.TestCase):
    def setUp(self):
        self.cluster = self.enterContext(Cluster())
        self.cluster.nodes[0].declare("orders", QUORUM)
        self.leader = self.cluster.leader_of("orders")

    def logs_after_recovery(self) -> str:
        eventually("healthy", lambda: all(node.attempt("status", "--strict").returncode == 0 for node in self.cluster.nodes))
        return "".join(node.log() for node in self.cluster.nodes)

    def test_starvation_of_all_nodes_is_blamed_on_nothing_else(self):
        nodes = self.cluster.nodes
        with starved(nodes, 1.6):
            eventually("alarmed", lambda: all(reports_starvation(self.leader, node) for node in nodes), 120)
        logs = self.logs_after_recovery()
        self.assertEqual(WRONG_CAUSE.findall(logs), [])
        self.assertNotIn("to a healthier node", logs)

    def test_one_starved_mirror_is_bypassed(self):
        mirror = self.cluster.others(self.leader)[0]
        with starved([mirror], 1):
            eventually("alarmed", lambda: reports_starvation(self.leader, mirror))
            eventually("bypassed", lambda: mirror.name not in self.leader.running_queue("orders")["in_sync"])
        self.assertEqual(WRONG_CAUSE.findall(self.logs_after_recovery()), [])
