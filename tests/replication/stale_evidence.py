"""Restored disks and wrong clocks destroy nothing (REPLICATION.md §5.5, §6.12), and missing counts prove nothing."""

import glob
import shutil
import subprocess
import time
import unittest
from concurrent.futures import ThreadPoolExecutor

import pika
from tests.mqtt.brokers import MqttCluster, Scope
from tests.mqtt.packets import V5
from tests.support import amqp
from tests.support.cluster import Cluster, Node, eventually, free_port, in_sync

DAY = 86_400
FIRST = """[[policy]]
name = "first"
pattern = ".*"
mode = "mirror"
mirror = { replicas = ["node-1", "node-2", "node-3"], leaders = "first" }
"""
SHARED_ON_ONE_NODE = """[[policy]]
name = "shared"
pattern = "^jobs$"
apply-to = "queues"
mode = "multi-active"
mirror = { replicas = ["node-1"] }
multi-active = { scope = "queue", sites = [{ name = "HERE", uri = "URI" }, { name = "paris", uri = "URI" }] }
"""


def take_snapshot(node: Node) -> None:
    shutil.copytree(node.directory / "data", node.directory / "snapshot", ignore=shutil.ignore_patterns("reserve"))


def restore_snapshot(node: Node) -> None:
    shutil.rmtree(node.directory / "data")
    (node.directory / "snapshot").rename(node.directory / "data")


def await_service(*nodes: Node) -> None:
    for node in nodes:
        eventually(f"serving: {node.name}", lambda node=node: node.status("GET", "/api/queues") == 200)


def fill(node: Node, queue: str, arguments: dict | None = None) -> None:
    node.declare(queue, arguments)
    node.publish("", queue, [queue] * 20, confirm=True)


def set_clock_error(node: Node, seconds: int) -> None:
    # A running node must never read an empty file.
    (node.directory / "clock.new").write_text(f"{seconds:+}")
    (node.directory / "clock.new").rename(node.directory / "clock")


def run_with_clock_error(cluster: Cluster, node: Node, seconds: int) -> None:
    set_clock_error(node, seconds)
    library = glob.glob("/usr/lib/*/faketime/libfaketimeMT.so.1")[0]
    cluster.run(node, LD_PRELOAD=library, FAKETIME_TIMESTAMP_FILE=str(node.directory / "clock"), FAKETIME_CACHE_DURATION="1",
                FAKETIME_DONT_FAKE_MONOTONIC="1")


class CorrectedClock(unittest.TestCase):
    def setUp(self):
        self.cluster = self.enterContext(MqttCluster(nodes=1))
        [self.node] = self.cluster.nodes
        self.restart()

    def restart(self) -> None:
        self.node.kill()
        run_with_clock_error(self.cluster, self.node, 0)
        await_service(self.node)

    def stamp_error(self, exchange: str) -> int:
        """Schedules a message. Returns by how many seconds its delay begins after its confirm, or before its publish if negative."""
        with self.node.channel(confirm=True) as channel:
            channel.exchange_declare(exchange, "x-delayed-message", durable=True, arguments={"x-delayed-type": "fanout"})
            before = time.time()
            name = str(time.monotonic_ns())
            channel.basic_publish(exchange, "", b"", pika.BasicProperties(message_id=name, headers={"x-delay": DAY * 1000}))
            after = time.time()
        scheduled = self.node.get(f"/api/exchanges/%2F/{exchange}/scheduled?count=1000")["messages"]
        [stamp] = [message["due"] / 1000 - DAY for message in scheduled if message["id"] == name]
        return round(stamp - min(max(stamp, before), after))

    def test_later_messages_keep_their_delay_after_the_clock_was_ahead(self):
        set_clock_error(self.node, 50)
        eventually("ahead", lambda: self.stamp_error("used") > 40, interval=0.5)
        set_clock_error(self.node, 0)
        eventually("corrected", lambda: self.stamp_error(f"new-{time.monotonic_ns()}") == 0, interval=0.5)
        self.assertEqual(self.stamp_error("used"), 0)
        self.restart()
        self.assertEqual(self.stamp_error("used"), 0)

    def test_a_clock_that_falls_behind_does_not_age_messages(self):
        set_clock_error(self.node, -30)
        eventually("an alarm", lambda: "seconds behind" in self.node.attempt("status").stdout)
        self.assertEqual(self.stamp_error("later"), 0)

    def test_mqtt_messages_age_by_the_time_of_the_cluster(self):
        set_clock_error(self.node, -DAY)
        eventually("an alarm", lambda: "1 day behind" in self.node.attempt("status").stdout)
        with Scope("clock", V5, self.cluster.ports()) as scope:
            scope.connect().publish("state", b"on", retain=True, message_expiry=3_600)
        self.assertEqual(self.node.attempt("mqtt", "get", "state").stdout, "on\n")


class StaleEvidence(unittest.TestCase):
    def setUp(self):
        self.cluster = self.enterContext(Cluster())
        self.nodes = self.cluster.nodes

    def diverge_from_snapshots(self, *restored: Node) -> None:
        """Stops the cluster with a queue that the restored nodes have forgotten."""
        self.cluster.kill_all()
        for node in restored:
            take_snapshot(node)
        self.cluster.up()
        fill(self.nodes[0], "payroll")
        for node in self.nodes:
            node.stop()
        for node in restored:
            restore_snapshot(node)

    def test_intact_nodes_overrule_a_restored_one_that_starts_first(self):
        restored, *intact = self.nodes
        self.diverge_from_snapshots(restored)
        # Each start raises the counters by which a rollback is detected.
        for is_last in (False, False, True):
            start = len(restored.log())
            self.cluster.run(restored)
            eventually("waiting for a majority", lambda start=start: "are down or unreachable" in restored.log()[start:])
            if not is_last:
                restored.kill()
        for node in intact:
            self.cluster.run(node)
        await_service(*self.nodes)
        self.assertEqual(eventually("in sync", in_sync(restored, "payroll", 3))["ready"], 20)
        self.assertIn("data directory is outdated", restored.log())

    def test_a_node_never_joins_another_history(self):
        *restored, intact = self.nodes
        self.diverge_from_snapshots(*restored)
        # After the restarts, no counter shows the rollback.
        for round_ in range(3):
            for node in restored:
                self.cluster.run(node)
            await_service(*restored)
            for queue in range(10):
                fill(restored[0], f"orders-{round_}-{queue}")
            if round_ < 2:
                for node in restored:
                    node.stop()
        process = intact.run()
        self.addCleanup(process.kill)
        eventually("exited", lambda: process.poll() is not None)
        self.assertIn("another history of this cluster", intact.log())
        with restored[0].channel() as channel:
            self.assertEqual([body for _, _, body in amqp.drain(channel, "orders-0-0")], [b"orders-0-0"] * 20)
        plan = subprocess.run([intact.program, "recover", "--config", intact.directory / "config.toml"], capture_output=True, text=True,
                              check=False)
        self.assertIn("payroll", plan.stdout)

    def test_a_wrong_clock_raises_an_alarm_and_expires_nothing(self):
        leader, wrong, other = self.nodes
        leader.apply(FIRST)
        fill(leader, "orders", {"x-message-ttl": 3_600_000})
        wrong.kill()
        run_with_clock_error(self.cluster, wrong, 30 * DAY)
        eventually("an alarm", lambda: "clock: 30 days ahead" in other.attempt("status").stdout)
        self.assertNotEqual(other.attempt("status", "--strict").returncode, 0)
        wrong.publish("", "orders", ["orders"], confirm=True)
        eventually("in sync", in_sync(other, "orders", 3))
        leader.kill()
        eventually("led by the wrong clock", lambda: other.queue("orders")["leader"] == wrong.name)
        with other.channel() as channel:
            self.assertEqual(len(amqp.drain(channel, "orders")), 21)
        set_clock_error(wrong, 0)
        eventually("cleared", lambda: "clock" not in other.attempt("status").stdout)

    def test_a_queue_without_a_leader_is_neither_drained_nor_in_sync(self):
        leader, other, _ = self.nodes
        site = other.get("/api/sites")["site"]
        leader.apply(SHARED_ON_ONE_NODE.replace("HERE", site).replace("URI", f"amqp://guest:guest@127.0.0.1:{free_port()}"))
        fill(leader, "jobs")
        other.warren("site", "drain")
        leader.kill()
        eventually("down", lambda: other.queue("jobs")["state"] == "down")
        with self.subTest("site"):
            self.assertEqual(other.get("/api/sites")["state"], "draining")
        with self.subTest("sync"), ThreadPoolExecutor() as pool:
            until_deleted = pool.submit(other.attempt, "queues", "sync", "jobs", "--wait", "2m")
            waited = other.attempt("queues", "sync", "jobs", "--wait", "1s")
            self.assertNotEqual(waited.returncode, 0, waited.stdout)
            self.assertEqual(other.status("DELETE", "/api/queues/%2F/jobs"), 204)
            self.assertNotEqual(until_deleted.result().returncode, 0, until_deleted.result().stdout)
