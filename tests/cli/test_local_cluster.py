"""`warren cluster` while a cluster grows, shrinks and fails to start."""

import contextlib
import json
import os
import shutil
import socket
import subprocess
import tempfile
import tomllib
import unittest
from pathlib import Path
from unittest import mock

from tests.support.cluster import WARREN, Cluster, Node, eventually, free_port
from tests.support.processes import check_no_panic


def command(data, *arguments):
    return subprocess.run([WARREN, "cluster", *arguments, "--data", data], check=False, capture_output=True, text=True)


def consecutive_ports(count):
    """The first of several consecutive free ports."""
    while True:
        first = free_port()
        with contextlib.suppress(OSError), contextlib.ExitStack() as listeners:
            for port in range(first, first + count):
                listeners.enter_context(socket.create_server(("127.0.0.1", port)))
            return first


class LocalCluster(unittest.TestCase):
    def succeed(self, data, *arguments):
        done = command(data, *arguments, "--json")
        self.assertEqual(done.returncode, 0, done.stderr)
        return json.loads(done.stdout)

    def up(self, data, *arguments):
        """Returns the listeners of each node, by name."""
        return {node["name"]: node["listeners"] for node in self.succeed(data, "up", "--detach", *arguments)["nodes"]}

    def test_nodes_inherit_the_switch_for_invariant_checks(self):
        for value in "01":
            with mock.patch.dict(os.environ, WARREN_CHECK_INVARIANTS=value), Cluster(nodes=1) as cluster:
                [node] = cluster.nodes
                eventually("serving", lambda: ": serving" in node.log())
                self.assertEqual("checks all invariants" in node.log(), value == "1")

    def test_a_cluster_on_free_ports_grows_and_shrinks(self):
        cluster = self.enterContext(Cluster("amqp.channel-max=77", "stomp.listen=127.0.0.1:0", nodes=2))
        data = cluster.data
        first = cluster.nodes[0]
        pids = [node.pid for node in cluster.nodes]

        with socket.create_server(("127.0.0.1", 0)) as taken:
            address = f"mqtt.listen=127.0.0.1:{taken.getsockname()[1]}"
            self.assertIn("node-3 exited", command(data, "up", "--detach", "--nodes", "3", "--set", address).stderr)
        self.assertEqual([node.pid for node in cluster.nodes], pids, "a failure stops only the new node")
        self.assertEqual(self.status(data), (1, ["node-1", "node-2", "node-3"], []), "a node that never joined is not removed")
        shutil.rmtree(data / "node-3")

        self.assertEqual(list(self.up(data, "--nodes", "4")), ["node-1", "node-2", "node-3", "node-4"])
        self.assertEqual(tomllib.loads((data / "node-4/config.toml").read_text())["amqp"]["channel-max"], 77)
        Node(data / "node-4").listener("stomp")

        first.warren("node", "decommission", "node-3")
        remaining = ["node-1", "node-2", "node-4"]
        eventually("left out", lambda: self.status(data) == (0, remaining, ["node-3"]))
        self.succeed(data, "down")
        self.assertEqual(list(self.up(data)), remaining)

        # Earlier releases did not record a removal, so the node is started once more.
        self.succeed(data, "down")
        (data / "node-3/removed").unlink()
        self.assertEqual(list(self.up(data)), remaining)
        self.assertEqual(list(self.up(data, "--nodes", "4")), [*remaining, "node-5"])

        shutil.rmtree(data / "node-3/data")
        self.assertEqual(len(self.up(data)), 5, "a node with an empty data directory joins again")

    def status(self, data):
        done = command(data, "status", "--json")
        found = json.loads(done.stdout)
        return done.returncode, [process["node"] for process in found["processes"]], found["removed"]

    def test_ports_that_are_taken(self):
        data = Path(self.enterContext(tempfile.TemporaryDirectory(prefix="warren-test-")))
        self.addCleanup(lambda: check_no_panic(*data.glob("node-*/log")))
        self.addCleanup(command, data, "down")
        port = consecutive_ports(4)
        options = ["--nodes", "1", "--amqp-port", str(port), "--http-port", str(port + 2), "--set", f"cluster.name={data.name}"]
        self.up(data, *options)
        with socket.create_server(("127.0.0.1", port + 1)):
            self.assertIn("without some protocols", command(data, "up", "--nodes", "2", "--all-protocols").stderr)
            self.assertFalse((data / "node-2").exists())
            second = self.up(data, "--nodes", "2")["node-2"]
        self.assertFalse(second["amqp"].endswith(f":{port + 1}"))
        self.assertTrue(second["http"].endswith(f":{port + 3}"))
        self.assertIn("only to new nodes", command(data, "up", "--detach", "--set", "amqp.channel-max=5").stderr)
