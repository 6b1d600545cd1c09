"""The messages of commands and logs are accurate, and previews change nothing."""

import hashlib
import os
import re
import subprocess
import unittest

from tests.support.cluster import WARREN, Cluster, eventually, in_sync

DEFAULT = '[[policy]]\nname = "default"\npattern = ".*"\nmode = "mirror"\nmirror = { replicas = 3, min-in-sync = 2 }\n'
PAIR = '[[policy]]\nname = "pair"\npattern = ".*"\nmode = "primary-backup"\nprimary-backup = { nodes = ["node-1", "node-2"] }\n'
SERVICE = 65534


def policy_output(node, text, *arguments):
    """Everything that a `warren policy` command prints for a file with this text."""
    file = node.directory / "trial.toml"
    file.write_text(text)
    done = node.attempt("policy", *arguments, str(file))
    return " ".join((done.stdout + done.stderr).split())


def contents(directory):
    return {path: hashlib.sha256(path.read_bytes()).digest() for path in directory.rglob("*") if path.is_file()}


class ThreeNodes(unittest.TestCase):
    def test_previews_name_effects_and_logs_name_nodes(self):
        with Cluster() as cluster:
            first = cluster.nodes[0]
            first.declare("orders")
            self.assertNotIn("third node", policy_output(first, PAIR, "check"))
            self.assertIn("clients of all other nodes are disconnected", policy_output(first, PAIR, "diff", "--merge"))

            first.apply(PAIR)
            self.assertIn("another node becomes its primary", policy_output(first, PAIR.replace("node-1", "node-3"), "diff"))
            plain = '[[policy]]\nname = "pair"\npattern = ".*"\ndefinition = { expires = 60000, partitions = 2 }'
            for effect in ("loses its mode", "deletes unused queues", "cannot be undone"):
                self.assertIn(effect, policy_output(first, plain, "diff"))

            # The pair wins for no queue, so it neither promises nor has an effect.
            first.apply(DEFAULT)
            self.assertNotIn("disconnected", policy_output(first, PAIR, "diff", "--merge"))
            policy_output(first, PAIR, "apply", "--merge")
            for node in cluster.nodes:
                eventually("the policy", lambda node=node: node.status("GET", "/api/policies/%2F/pair") == 200)
                node.publish("", "orders", [b"x"], confirm=True)

            leader = cluster.leader_of("orders")
            survivor = cluster.others(leader)[0]
            leader.kill()
            eventually("the warning", lambda: re.search(f'no link to peer.*node="{leader.name}"', survivor.log()))
            cluster.up()
            eventually("in sync", in_sync(survivor, "orders", 3))
            for node in cluster.nodes:
                self.assertEqual(re.findall(r".*(?:node[= ]|leader[= ])\d{12}.*", node.log()), [])


class OneNode(unittest.TestCase):
    def test_a_policy_that_needs_more_nodes_is_reported(self):
        with Cluster(nodes=1) as cluster:
            [node] = cluster.nodes
            for command in ("check", "apply"):
                self.assertIn("min-in-sync is 2, but the cluster has only 1 node", policy_output(node, DEFAULT, command))
            self.assertIn("min-in-sync is 2", node.attempt("status").stdout)

    def test_a_recovery_writes_only_when_confirmed_and_as_the_owner(self):
        with Cluster(nodes=1) as cluster:
            [node] = cluster.nodes
            node.declare("orders")
            node.publish("", "orders", [b"x" * 100_000] * 3, confirm=True)
            recover = [WARREN, "recover", "--config", node.directory / "config.toml"]
            self.assertIn("in use by another process", subprocess.run(recover, capture_output=True, text=True, check=False).stderr)
            node.kill()

            data = node.directory / "data"
            before = contents(data)
            self.assertIn("orders in /", subprocess.check_output(recover, text=True))
            self.assertEqual(contents(data), before)

            if os.geteuid() == 0:
                cluster.data.chmod(0o755)
                node.directory.chmod(0o755)
                for path in [data, *data.rglob("*")]:
                    os.chown(path, SERVICE, SERVICE)
            subprocess.run([*recover, "--yes"], check=True, stdout=subprocess.DEVNULL)
            self.assertEqual({path.stat().st_uid for path in data.rglob("*")}, {data.stat().st_uid})
            cluster.up()
            eventually("the messages", lambda: (node.queue("orders") or {}).get("messages") == 3)
