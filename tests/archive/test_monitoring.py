"""The policy keys for archiving, and what the API, the metrics, `status` and `doctor` report."""

import json
import pathlib
import re
import subprocess
import unittest

import pika
from tests.archive.s3 import S3, SECRET_KEY
from tests.support.cluster import WARREN, Cluster, Node, eventually, response_to

MONITORING = pathlib.Path(__file__).parents[2] / "deploy/monitoring"
POLICY = {"pattern": "^kept", "definition": {"archive": True, "local-bytes": "64KiB"}}
POLICY_FILE = '[[policy]]\nname = "kept"\npattern = "^kept"\narchive = true\nlocal-bytes = "64KiB"\n'
BODIES = [bytes(32 << 10)] * 64


def metrics(node: Node) -> dict[str, float]:
    """The samples of archiving, by their names without the prefix."""
    return {name: float(value) for name, value in re.findall(r"^warren_archive_(\S+) (\S+)$", node.text("/metrics"), re.MULTILINE)}


def archive(node: Node, queue: str) -> dict:
    return node.running_queue(queue).get("archive", {})


def has_alarm(node: Node) -> bool:
    return any(": archive: " in alarm for alarm in node.get("/health")["alarms"])


def doctor(node: Node) -> list[str]:
    """The grades of the findings about the bucket."""
    result = subprocess.run([WARREN, "doctor", "--json", "--config", node.directory / "config.toml"], check=False, capture_output=True)
    return [finding["grade"] for finding in json.loads(result.stdout) if finding["about"] == "bucket"]


class WithBucket(unittest.TestCase):
    s3: S3
    node: Node

    @classmethod
    def setUpClass(cls):
        cls.s3 = cls.enterClassContext(S3())
        settings = [*cls.s3.settings(object_size="64KiB"), "topology.semantics=rabbitmq-4.3"]
        cls.node = cls.enterClassContext(Cluster(*settings, nodes=1)).nodes[0]
        cls.node.apply(POLICY_FILE)

    def fill(self, queue: str, arguments: dict | None = None) -> None:
        self.node.declare(queue, arguments)
        self.node.publish("", queue, BODIES, confirm=True)

    def test_queues_report_where_their_messages_are(self):
        node = self.node
        self.fill("kept.unique", {"x-message-deduplication": True})
        self.fill("kept.plain")
        node.declare("other")
        eventually("offloaded", lambda: archive(node, "kept.plain")["offloaded_bytes"] > 1 << 20)
        eventually("uploaded", lambda: archive(node, "kept.unique")["unarchived_bytes"] == 0)
        unique = archive(node, "kept.unique")
        self.assertEqual((unique["offloaded_bytes"], unique["kept_local_by"]), (0, "deduplication without x-cache-ttl"))
        self.assertGreater(unique["local_bytes"], 1 << 20)
        self.assertEqual(archive(node, "other"), {})
        self.assertGreater(metrics(node)["offloaded_bytes"], 1 << 20)
        self.assertIn("because of deduplication", node.warren("policy", "explain", "kept.unique"))
        self.assertIn("about 65536 bytes", node.warren("policy", "explain", "kept.plain"))
        self.assertEqual(node.get("/api/definitions")["policies"][0]["definition"], {"archive": True, "local-bytes": 65536})

    def test_a_quorum_queue_of_rabbitmq_4_3_offloads(self):
        self.fill("kept.quorum", {"x-queue-type": "quorum"})
        eventually("offloaded", lambda: archive(self.node, "kept.quorum")["offloaded_bytes"] > 1 << 20)

    def test_a_message_that_stops_the_offloading_is_reported(self):
        self.node.declare("kept.pinned")
        self.node.publish("", "kept.pinned", [b"first"], pika.BasicProperties(headers={"x-notify": "amq.fanout"}), confirm=True)
        self.fill("kept.pinned")
        eventually("reported", lambda: "x-notify" in archive(self.node, "kept.pinned").get("kept_local_by", ""))
        self.assertIn("x-notify", self.node.warren("queues", "explain", "kept.pinned"))

    def test_the_metrics_of_the_alerts_and_the_dashboard_exist(self):
        self.fill("kept.measured")
        used = {name for file in MONITORING.iterdir() for name in re.findall(r"warren_archive_(\w+)", file.read_text())}
        self.assertIn("restorable_age_seconds", used)
        eventually("all reported", lambda: used <= {name.partition("{")[0] for name in metrics(self.node)})
        self.assertGreater(metrics(self.node)['requests_total{operation="put"}'], 0)

    def test_an_outage_is_reported_until_it_ends(self):
        node = self.node
        self.fill("kept.waiting")
        eventually("restorable", lambda: "archive: restorable up to" in node.warren("status"))
        with self.s3.outage():
            self.fill("kept.waiting")
            eventually("alarmed", lambda: has_alarm(node))
            eventually("explained", lambda: f"archiving fails on {node.name}" in node.warren("status"))
            eventually("behind", lambda: metrics(node)["restorable_age_seconds"] >= 5)
            self.assertGreater(metrics(node)["failures_total"], 0)
            self.assertGreater(metrics(node)["unarchived_bytes"], 1 << 20)
            self.assertEqual(doctor(node), ["problem", "problem"])
            status = node.attempt("status", "--strict")
            self.assertEqual(status.returncode, 1)
            self.assertNotIn(SECRET_KEY, status.stdout + node.log())
            self.assertNotIn("object_store::", node.log())
            stalled_at = node.report("status")["archive"]["restorable_at"]
        eventually("advancing", lambda: node.report("status")["archive"]["restorable_at"] > stalled_at)
        eventually("recovered", lambda: not has_alarm(node) and metrics(node)["unarchived_bytes"] == 0)
        self.assertEqual(doctor(node), ["ok"])


class WithoutBucket(unittest.TestCase):
    def test_a_policy_is_refused_and_an_imported_one_is_reported(self):
        node = self.enterContext(Cluster(nodes=1)).nodes[0]
        self.assertEqual((metrics(node), doctor(node)), ({}, []))
        self.assertNotIn("archive", node.report("status"))
        status, body = response_to(f"{node.http}/api/policies/%2F/kept", "PUT", POLICY)
        self.assertEqual(status, 400)
        self.assertIn(b"set archive.url", body)
        (file := node.directory / "archiving.toml").write_text(POLICY_FILE)
        self.assertIn("set archive.url", node.attempt("policy", "apply", file).stderr)

        node.put("/api/definitions", {"policies": [POLICY | {"name": "kept", "vhost": "/"}]}, "POST")
        node.put("/api/policies/%2F/kept", POLICY | {"priority": 1})
        node.declare("kept")
        eventually("alarmed", lambda: has_alarm(node))
        self.assertEqual(archive(node, "kept"), {}, "the replica must not wait for uploads")
        self.assertIn("policy 'kept' in vhost '/' sets `archive`", node.warren("status"))
        self.assertEqual(doctor(node), ["problem"])
        self.assertEqual(node.status("DELETE", "/api/policies/%2F/kept"), 204)
        eventually("cleared", lambda: not has_alarm(node))
