"""The deletion of a queue that has dead letters (docs/applications/queues.md, "Deleting the source")."""

import pika
from tests.queues.shared_cluster import SharedClusterTest
from tests.queues.test_queues import dead_letters_to
from tests.support import amqp
from tests.support.cluster import PERSISTENT, TIMEOUT, eventually, in_sync

FULL = {"x-max-length": 0, "x-overflow": "reject-publish"}
ALL_IN_SYNC = '[[policy]]\nname = "all"\npattern = "^short"\nmode = "mirror"\nmirror = { replicas = 3, min-in-sync = 3 }\n'


class Sources(SharedClusterTest):
    def hold(self, queue):
        """Publishes a message, and returns the tag of its delivery."""
        self.channel.basic_publish("", queue, queue, PERSISTENT)
        return amqp.get(self.channel, queue)[0].delivery_tag

    def reject_until_deferred(self, queue, tag):
        self.channel.basic_reject(tag, requeue=False)
        eventually("deferred", lambda: self.field(queue, "messages_deferred") == 1)

    def exists(self, queue):
        return self.cluster.nodes[0].status("GET", f"/api/queues/%2F/{queue}") != 404

    def assert_refused(self, queue, **condition):
        with self.assertRaises(pika.exceptions.ChannelClosedByBroker) as refusal:
            self.open(0).queue_delete(queue, **condition)
        self.assertEqual(refusal.exception.reply_code, 406)


class InTransit(Sources):
    def test_a_deletion_waits_for_the_dead_letters_in_transit(self):
        # The mover's window holds 1,024 messages.
        count = 3_000
        deletions = {
            "plain": lambda channel, queue: channel.queue_delete(queue),
            "if-empty": lambda channel, queue: channel.queue_delete(queue, if_empty=True),
            "if-unused": lambda channel, queue: (channel.cancel(), channel.queue_delete(queue, if_unused=True)),
            "auto-delete": lambda channel, _: channel.cancel(),
            "exclusive": lambda channel, _: channel.connection.close(),
        }
        for number, (queue, delete) in enumerate(deletions.items()):
            with self.subTest(queue):
                self.declare(f"{queue}.dead")
                channel = self.open(number % 3).connection.channel()
                channel.queue_declare(queue, durable=queue != "exclusive", exclusive=queue == "exclusive",
                                      auto_delete=queue == "auto-delete", arguments=dead_letters_to(f"{queue}.dead"))
                for _ in range(count):
                    channel.basic_publish("", queue, b"")
                deliveries = channel.consume(queue, inactivity_timeout=TIMEOUT)
                self.assertTrue(all(next(deliveries)[0] for _ in range(count)))
                channel.basic_nack(0, multiple=True, requeue=False)
                delete(channel, queue)
                is_deleted = lambda node=self.cluster.nodes[number % 3], queue=queue: queue not in [it["name"] for it in node.get("/api/queues")]
                if queue == "auto-delete":
                    # A cancel waits for the deletion for a limited time only.
                    eventually("deleted", is_deleted)
                self.assertEqual(amqp.ready(self.channel, f"{queue}.dead"), count)
                self.assertTrue(is_deleted())


class WaitingForTarget(Sources):
    def test_only_if_empty_keeps_the_source(self):
        self.declare("full", FULL)
        for queue, condition in {"plain": {}, "if-unused": {"if_unused": True}}.items():
            with self.subTest(queue):
                self.declare(queue, dead_letters_to("full"))
                self.reject_until_deferred(queue, self.hold(queue))
                self.assert_refused(queue, if_empty=True)
                self.channel.queue_delete(queue, **condition)
                self.assertFalse(self.exists(queue))

    def test_the_removal_of_the_exchange_discards_them(self):
        node = self.cluster.nodes[0]
        self.declare("blocked", FULL)
        node.put("/api/policies/%2F/dead", {"pattern": "^source$", "definition": {"dead-letter-exchange": "", "dead-letter-routing-key": "blocked"}})
        self.declare("source")
        self.reject_until_deferred("source", self.hold("source"))
        node.put("/api/policies/%2F/dead", None, "DELETE")
        eventually("discarded", lambda: not self.field("source", "messages_deferred"))
        self.channel.queue_delete("source", if_empty=True)


class WaitingForReplicas(Sources):
    def test_only_an_unconditional_deletion_discards_them(self):
        node, _, mirror = self.cluster.nodes
        node.apply(ALL_IN_SYNC)
        self.declare("target")
        tags = {}
        for queue in ("short.kept", "short.deleted"):
            self.declare(queue, dead_letters_to("target") | {"x-queue-master-locator": "client-local"})
            self.assertIs(self.cluster.leader_of(queue), node)
            tags[queue] = self.hold(queue)
        mirror.kill()
        for queue, tag in tags.items():
            eventually("short", lambda queue=queue: self.field(queue, "state") == "short")
            self.reject_until_deferred(queue, tag)

        self.assert_refused("short.kept", if_empty=True)
        self.assert_refused("short.kept", if_unused=True)
        eventually("explained", lambda: "below min-in-sync" in node.attempt("queues", "explain", "short.kept").stdout, interval=1)
        self.channel.queue_delete("short.deleted")
        self.assertFalse(self.exists("short.deleted"))

        self.cluster.up()
        eventually("in sync", in_sync(node, "short.kept", 3))
        self.assertEqual(amqp.get(self.channel, "target")[2], b"short.kept")
        self.channel.queue_delete("short.kept", if_empty=True)
        self.assertEqual(amqp.ready(self.channel, "target"), 0)
