"""The effects of a suspected or isolated node on clients (REPLICATION.md §6.13). The chaos drill covers disks and links."""

import contextlib
import os
import signal
import unittest

import pika
from tests.support.cluster import CONNECTION_ERRORS, TIMEOUT, Cluster, Node, eventually, freeze, response_to


@contextlib.contextmanager
def frozen(*nodes: Node):
    pids = [node.live_pid() for node in nodes]
    for pid in pids:
        freeze(pid)
    try:
        yield
    finally:
        for pid in pids:
            os.kill(pid, signal.SIGCONT)


def view(node: Node) -> dict:
    return node.report("status")


def catalog_leader(observer: Node) -> str:
    """Waits for the end of an election."""
    return eventually("elected", lambda: view(observer)["raft_leader"])


def is_down(node: Node, observer: Node) -> bool:
    return not next(it for it in view(observer)["nodes"] if it["name"] == node.name)["alive"]


def serves(node: Node) -> bool:
    return node.status("GET", "/health") == 200


def await_close(connection: pika.BlockingConnection, timeout: float = TIMEOUT) -> str:
    try:
        eventually("closed", lambda: connection.process_data_events(0.1), timeout)
    except CONNECTION_ERRORS as error:
        return str(error)


class Suspicion(unittest.TestCase):
    def test_a_pause_deletes_no_exclusive_queue(self):
        cluster = self.enterContext(Cluster('cluster.outage-grace="120s"'))
        owner, other, _ = cluster.nodes
        with owner.channel(confirm=True) as channel:
            channel.queue_declare("mine", exclusive=True)
            channel.basic_publish("", "mine", b"kept")
            with frozen(owner):
                eventually("down", lambda: is_down(owner, other))
                # The controller has acted on its verdict by the time that a later change is committed.
                other.declare("later")
            eventually("serving", lambda: serves(owner))
            self.assertEqual(channel.basic_get("mine", auto_ack=True)[2], b"kept")

    def test_the_owner_of_a_deleted_queue_is_disconnected(self):
        cluster = self.enterContext(Cluster('cluster.outage-grace="1s"'))
        owner, other, _ = cluster.nodes
        connection = owner.connect()
        connection.channel().queue_declare("mine", exclusive=True)
        with frozen(owner):
            eventually("deleted", lambda: "mine" not in other.text("/api/queues?columns=name"))
        self.assertIn("320", await_close(connection))

    def test_a_node_without_its_cluster_sends_its_clients_away(self):
        cluster = self.enterContext(Cluster('cluster.outage-grace="1s"'))
        alone, *others = cluster.nodes
        idle = alone.connect()
        owner = alone.connect()
        owner.channel().queue_declare("mine", exclusive=True)
        with frozen(*others):
            self.assertIn("connect to another node", await_close(idle))
            # The node closes both connections together. In a partition, the majority would delete the queue 5 s later.
            self.assertIn("connect to another node", await_close(owner, timeout=5))
            self.assertRaises(CONNECTION_ERRORS, alone.connect)
        eventually("serving", lambda: serves(alone))
        alone.declare("again")


class CatalogLeader(unittest.TestCase):
    def test_a_leader_whose_entries_were_replaced_by_a_snapshot_can_lead_again(self):
        cluster = self.enterContext(Cluster("cluster.snapshot-interval=10"))
        first = cluster.named(catalog_leader(cluster.nodes[0]))
        others = cluster.others(first)

        def add_vhost(node: Node, name: str, timeout: float) -> int | None:
            with contextlib.suppress(OSError):
                return response_to(f"{node.http}/api/vhosts/{name}", "PUT", {}, timeout)[0]

        with frozen(*others):
            # Each attempt becomes an entry that cannot be committed.
            for name in "abc":
                self.assertNotEqual(add_vhost(first, name, 0.1), 201)
            freeze(first.live_pid())
        for number in range(60):
            eventually("a new vhost", lambda number=number: add_vhost(others[0], f"v{number}", 10) in (201, 204))
        # A restart discards the entries that are on their way to the frozen node.
        for node in others:
            node.kill()
        for node in others:
            cluster.run(node)
        eventually("serving", lambda: others[0].attempt("status").returncode == 0)
        os.kill(first.live_pid(), signal.SIGCONT)

        def leads_again() -> bool:
            if not all(node.attempt("status", "--strict").returncode == 0 for node in cluster.nodes):
                return False
            leader = cluster.named(catalog_leader(first))
            if leader is not first:
                leader.kill()
                # With equal logs, the same node would win each time.
                with frozen(next(node for node in others if node is not leader)):
                    cluster.run(leader)
                    eventually("a change", lambda: view(first)["raft_leader"] == first.name or add_vhost(first, "x", 1) in (201, 204))
            return view(first)["raft_leader"] == first.name

        eventually("the catalog leader again", leads_again, 180)
        self.assertEqual(add_vhost(first, "last", 20), 201)
