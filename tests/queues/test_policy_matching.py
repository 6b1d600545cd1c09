"""Policies with keys that a queue's type lacks, under both rules for matching, and what the operator is shown."""

import pathlib
import tempfile

from tests.queues.shared_cluster import SharedClusterTest
from tests.support.cluster import eventually

QUORUM = {"x-queue-type": "quorum"}


class Matching(SharedClusterTest):
    def setUp(self):
        super().setUp()
        self.node = self.cluster.nodes[0]

    def policy(self, name, pattern, definition, priority=0):
        return {"vhost": "/", "name": name, "pattern": pattern, "priority": priority, "apply-to": "queues", "definition": definition}

    def kept(self, queue):
        """Publishes ten messages, and returns how many the queue keeps."""
        self.channel.queue_purge(queue)
        for _ in range(10):
            self.channel.basic_publish("", queue, b"x")
        return self.channel.queue_declare(queue, passive=True).method.message_count

    def test_an_imported_policy_leaves_a_queue_to_the_next_one(self):
        policies = [self.policy("lazy", "^imported", {"max-length": 3, "queue-mode": "lazy"}, 1),
                    self.policy("fallback", "^imported", {"max-length": 7})]
        self.node.put("/api/definitions", {"rabbit_version": "4.2.5", "policies": policies}, "POST")
        self.declare("imported.classic")
        self.declare("imported.quorum", QUORUM)
        self.assertEqual((self.kept("imported.classic"), self.kept("imported.quorum")), (3, 7))
        self.assertEqual(self.field("imported.quorum", "effective_policy_definition"), {"max-length": 7})
        explanation = self.node.warren("policy", "explain", "imported.quorum")
        self.assertIn("is skipped because RabbitMQ's quorum queues lack the key `queue-mode`", explanation)
        self.assertIn("Warren's rule for matching would not skip policy 'lazy'", explanation)

    def test_an_import_declares_a_queue_on_other_nodes_than_the_importing_one(self):
        others = [node.name for node in self.cluster.others(self.node)]
        policy = self.policy("elsewhere", "^elsewhere$", {"ha-mode": "nodes", "ha-params": others})
        self.node.put("/api/policies/%2F/elsewhere", policy)
        self.node.put("/api/definitions", {"queues": [{"vhost": "/", "name": "elsewhere", "durable": True}]}, "POST")
        self.assertIn(self.node.running_queue("elsewhere")["leader"], others)

    def test_a_policy_for_warren_applies_and_names_the_disagreement(self):
        self.declare("own")
        policy = self.policy("own", "^own$", {"max-length": 3, "delivery-limit": 5, "max-age": "1h"})
        with tempfile.TemporaryDirectory() as directory:
            file = pathlib.Path(directory, "own.toml")
            file.write_text("[[policy]]\nname = 'own'\npattern = '^own$'\nlimits = { max-length = 3, delivery-limit = 5 }\n")
            preview = self.node.warren("policy", "diff", "--merge", str(file))
        disagreement = "RabbitMQ's rule for matching would skip policy 'own', because RabbitMQ's classic queues lack the key `delivery-limit`"
        self.assertIn(f"queue 'own' in vhost '/': {disagreement}", preview)
        self.node.put("/api/policies/%2F/own", policy)
        self.assertEqual(self.kept("own"), 3)
        self.assertEqual(self.field("own", "effective_policy_definition"), {"max-length": 3, "delivery-limit": 5})
        explanation = self.node.warren("policy", "explain", "own")
        self.assertIn(disagreement, explanation)
        self.assertIn("Without effect on classic queues: max-age.", explanation)
        self.node.put("/api/policies/%2F/own", policy | {"matching": "rabbitmq"})
        self.assertEqual(self.kept("own"), 10)

    def test_the_preview_warns_before_a_stream_returns_to_its_shorter_argument(self):
        self.declare("extended", {"x-queue-type": "stream", "x-max-age": "1h"})
        self.node.put("/api/policies/%2F/longer", self.policy("longer", "^extended$", {"max-age": "30D"}))
        eventually("the policy applies", lambda: self.field("extended", "policy") == "longer")
        self.assertNotIn("With the queue's arguments", self.node.warren("policy", "explain", "extended"))
        with tempfile.TemporaryDirectory() as directory:
            file = pathlib.Path(directory, "longer.toml")
            file.write_text("[[policy]]\nname = 'longer'\npattern = '^extended$'\ntrace = true\n")
            self.assertIn("are dropped or dead-lettered in 1 queue", self.node.warren("policy", "diff", "--merge", str(file)))
            self.node.warren("policy", "apply", "--merge", str(file))
        self.assertIn("the limits in force are: max-age 3600000 ms", self.node.warren("policy", "explain", "extended"))
