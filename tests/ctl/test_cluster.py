"""The commands in a cluster of three nodes that run as `warren server`."""

import json
import subprocess
import unittest
import urllib.error

import pika
from tests.ctl.fixtures import link_programs
from tests.ctl.script import Target
from tests.support.cluster import Cluster, Node, confirming, eventually, in_sync


class InCluster(unittest.TestCase):
    def setUp(self):
        self.cluster = self.enterContext(Cluster('control.socket="control.sock"'))
        self.programs = link_programs(self.cluster.data / "bin")
        self.first, self.second, self.third = self.cluster.nodes

    def run_at(self, node: Node, *words: str) -> subprocess.CompletedProcess:
        environment = {"WARREN_CONFIG": str(node.directory / "config.toml"), "SYS_PREFIX": str(node.directory)}
        return Target(node.directory, self.programs, environment).run(["rabbitmqctl", "--silent", *words])

    def ctl(self, node: Node, *words: str, status: int = 0) -> list[str]:
        ended = self.run_at(node, *words)
        self.assertEqual(ended.returncode, status, f"{words}: {ended.stderr}")
        return ended.stdout.splitlines()

    def assert_closed(self, connection: pika.BlockingConnection, reason: str) -> None:
        with self.assertRaisesRegex(pika.exceptions.ConnectionClosedByBroker, reason):
            eventually("closed", lambda: connection.process_data_events(0.05))

    def test_the_operator_reaches_all_nodes_and_needs_no_user(self):
        connection = self.third.connect()
        channel = confirming(connection)
        channel.queue_declare("source", durable=True)
        channel.basic_publish("", "source", b"one")
        [line] = self.ctl(self.first, "list_connections", "pid", "node")
        pid, node = line.split("\t")
        self.assertEqual(node, self.third.name)
        self.assertEqual(self.ctl(self.first, "close_all_connections", "local only"), ["Closed 0 connections"])
        self.ctl(self.first, "close_connection", pid, "by pid")
        self.assert_closed(connection, "by pid")

        self.ctl(self.first, "delete_user", "guest")
        self.assertRegex(self.first.log(), r"DELETE /api/users/guest.*control-socket")
        shovel = {"src-uri": "amqp://", "src-queue": "source", "dest-uri": "amqp://", "dest-queue": "destination"}
        self.ctl(self.second, "set_parameter", "shovel", "move", json.dumps(shovel))
        for node in self.cluster.nodes:
            eventually("moved", lambda node=node: self.ctl(node, "list_queues") == ["destination\t1", "source\t0"])
        self.assertIn("running", self.ctl(self.third, "shovel_status")[0])
        self.ctl(self.third, "restart_shovel", "move")
        self.ctl(self.third, "delete_shovel", "move")
        self.ctl(self.first, "purge_queue", "destination")
        self.assertIn("destination\t0", self.ctl(self.second, "list_queues"))

        self.ctl(self.first, "-n", f"rabbit@{self.first.name}", "ping")
        self.ctl(self.first, "-n", f"rabbit@{self.second.name}", "stop", status=69)
        self.ctl(self.first, "join_cluster", f"rabbit@{self.second.name}")
        self.third.kill()
        eventually("forgotten", lambda: not self.run_at(self.first, "forget_cluster_node", "rabbit@node-3").returncode)
        status = json.loads(self.ctl(self.first, "cluster_status", "--formatter", "json")[0])
        self.assertEqual(status["disk_nodes"], ["node-1", "node-2"])

    def test_the_api_accepts_rabbitmq_node_names(self):
        for path in ("nodes/{}", "nodes/{}/memory", "nodes/{}/drain", "healthchecks/node/{}", "auth/attempts/{}"):
            with self.subTest(path):
                self.first.get("/api/" + path.format("rabbit%40node-2"))
                with self.assertRaises(urllib.error.HTTPError) as missing:
                    self.first.get("/api/" + path.format("rabbit%40node-9"))
                missing.exception.close()
        self.assertIn("mem_used", self.first.get("/api/nodes/rabbit@node-2"))
        removed = self.first.attempt("node", "decommission", "rabbit@node-3")
        self.assertIn("node-3 is removed", removed.stdout, removed.stderr)
        self.assertEqual(len(self.first.get("/api/nodes")["nodes"]), 2)

    def test_a_node_that_has_lost_its_majority_fails_the_checks(self):
        self.second.kill()
        self.third.kill()
        eventually("unhealthy", lambda: self.run_at(self.first, "check_running").returncode == 69)
        self.ctl(self.first, "check_port_connectivity", status=69)
        self.ctl(self.first, "ping")
        self.ctl(self.first, "status")

    def test_replicas_are_added_removed_and_restarted(self):
        declared = {"q": {"x-queue-type": "quorum", "x-quorum-initial-group-size": 1},
                    "s": {"x-queue-type": "stream", "x-initial-cluster-size": 1}}
        for name, arguments in declared.items():
            self.first.declare(name, arguments)
            self.first.publish("", name, [b"kept"] * 3, confirm=True)
        names = [node.name for node in self.cluster.nodes]

        def holders(queue: str) -> list[str]:
            return sorted(self.first.queue(queue)["in_sync"])

        before = self.first.queue("s")
        self.ctl(self.first, "restart_stream", "s")
        self.assertGreater(self.first.queue("s")["epoch"], before["epoch"])
        self.ctl(self.first, "delete_replica", "s", before["leader"], status=69)
        self.ctl(self.first, "add_member", "s", names[0], status=69)
        self.ctl(self.first, "add_member", "q", "rabbit@nowhere", status=64)
        self.assertEqual(self.ctl(self.first, "shrink", "rabbit@nowhere"), [])
        for name in names:
            self.ctl(self.second, "add_replica", "s", f"rabbit@{name}")
            self.ctl(self.second, "grow", name, "all")
        self.assertEqual([holders("q"), holders("s")], [names, names])
        self.ctl(self.third, "check_if_new_quorum_queue_replicas_have_finished_initial_sync")
        for name in (names[2], names[2], names[0]):
            self.ctl(self.first, "restart_stream", "s", "--preferred-leader-node", name)
            self.assertEqual(self.first.queue("s")["leader"], name)

        leader = self.first.queue("q")["leader"]
        self.assertEqual(self.ctl(self.first, "shrink", leader), ["/\tq\t2\tok"])
        remaining = [name for name in names if name != leader]
        self.assertEqual([holders("q"), holders("s")], [remaining, names])
        critical = self.run_at(self.cluster.named(remaining[0]), "check_if_node_is_quorum_critical", "--formatter", "json")
        self.assertEqual([(queue["name"], queue["type"]) for queue in json.loads(critical.stderr)["queues"]],
                         [("q", "rabbit_quorum_queue")])
        self.ctl(self.first, "delete_member", "q", remaining[0])
        self.assertRegex(self.ctl(self.first, "shrink", remaining[1])[0], "1\terror: .*last replica")
        self.ctl(self.first, "delete_replica", "s", names[0])
        for name, arguments in declared.items():
            self.first.declare(name, arguments)
            eventually("complete", lambda name=name: self.first.queue(name)["ready"] == 3)

        self.ctl(self.first, "set_policy", "two", "^s$", '{"ha-mode": "exactly", "ha-params": 2}')
        self.assertIn("policy 'two'", self.run_at(self.first, "add_replica", "s", names[0]).stderr)
        self.cluster.named(remaining[1]).kill()
        observer = self.cluster.named(leader)
        check = ("check_for_quorum_queues_without_an_elected_leader", "--across-all-vhosts", ".*")
        eventually("leaderless", lambda: "queue 'q'" in self.run_at(observer, *check).stderr)
        self.assertIn("q", self.ctl(observer, "list_unresponsive_queues", "--queue-timeout", "0"))

    def test_a_rolling_restart(self):
        queues = [f"q{number}" for number in range(6)]
        connection = self.second.connect()
        for name in queues:
            connection.channel().queue_declare(name, durable=True, arguments={"x-queue-type": "quorum"})

        def await_replicas() -> None:
            for name in queues:
                eventually("in sync", in_sync(self.first, name, 3))

        def leaders() -> list[str]:
            return self.ctl(self.first, "list_queues", "leader")

        await_replicas()
        replicas = json.loads("".join(self.ctl(self.first, "quorum_status", "q0", "--formatter", "json")))
        self.assertEqual(sorted(row["Raft State"] for row in replicas), ["follower", "follower", "leader"])
        self.ctl(self.second, "await_online_quorum_plus_one")
        self.ctl(self.second, "drain")
        self.assert_closed(connection, "maintenance mode")
        eventually("moved", lambda: self.second.name not in leaders())
        self.assertRaises(pika.exceptions.AMQPConnectionError, pika.BlockingConnection, self.second.parameters())
        with self.assertRaises(urllib.error.HTTPError) as not_ready:
            self.second.get("/health/ready")
        not_ready.exception.close()
        self.ctl(self.second, "revive")
        self.second.connect().close()

        self.ctl(self.second, "drain")
        self.ctl(self.second, "shutdown")
        eventually("critical", lambda: self.run_at(self.first, "check_if_node_is_quorum_critical").returncode == 69)
        self.ctl(self.first, "await_online_quorum_plus_one", "--timeout", "5", status=69)
        self.cluster.run(self.second)
        self.ctl(self.second, "await_startup")
        self.ctl(self.first, "await_online_nodes", "3")
        eventually("revived", lambda: not self.first.get("/api/nodes/node-2/drain")["drained"])
        await_replicas()
        self.ctl(self.first, "rebalance", "stream")
        self.ctl(self.first, "rebalance", "all", "--queue-pattern", "^other")
        self.assertNotIn(self.second.name, leaders())
        self.ctl(self.first, "rebalance", "quorum", "--vhost-pattern", "^/$")
        self.assertIn(self.second.name, leaders())
