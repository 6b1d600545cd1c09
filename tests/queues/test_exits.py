"""Moves, transactions and restores neither destroy nor double messages, and every exit is counted (REPLICATION.md §5.9)."""

import tempfile

import pika
from tests.queues.shared_cluster import SharedClusterTest
from tests.queues.test_queues import dead_letters_to
from tests.support import amqp
from tests.support.cluster import PERSISTENT, eventually

DEDUPLICATING = {"x-message-deduplication": True, "x-cache-ttl": 3_600_000}
KEYED = pika.BasicProperties(delivery_mode=2, headers={"x-deduplication-header": "key"})


class Exits(SharedClusterTest):
    def reject(self, queue):
        self.channel.basic_reject(amqp.get(self.channel, queue)[0].delivery_tag, requeue=False)

    def bodies(self, queue):
        return [body for _, _, body in amqp.drain(self.channel, queue)]

    def assert_removed(self, queue, **counts):
        eventually(f"counted as {counts}", lambda: self.field(queue, "messages_removed") == counts)

    def test_a_redrive_returns_a_message_whose_key_is_known(self):
        self.declare("parked")
        self.declare("orders", DEDUPLICATING | dead_letters_to("parked"))
        self.channel.basic_publish("", "orders", b"order", KEYED)
        self.reject("orders")
        eventually("parked", lambda: amqp.ready(self.channel, "parked") == 1)
        self.cluster.nodes[1].warren("queues", "redrive", "parked")
        self.channel.basic_publish("", "orders", b"retry of the publisher", KEYED)
        self.assertEqual(self.bodies("orders"), [b"order"])
        self.assert_removed("orders", moved=1, acknowledged=1, duplicate=1)

    def test_a_retry_loop_returns_a_message_whose_key_is_known(self):
        self.declare("work", DEDUPLICATING | dead_letters_to("work.retry"))
        self.declare("work.retry", {"x-message-ttl": 1} | dead_letters_to("work"))
        self.channel.basic_publish("", "work", b"job", KEYED)
        for _ in range(3):
            self.reject("work")
        self.assertEqual(amqp.get(self.channel, "work")[2], b"job")

    def test_a_full_target_does_not_dead_letter_a_message_that_its_source_keeps(self):
        self.declare("waiting")
        self.declare("full", {"x-max-length": 0, "x-overflow": "reject-publish-dlx"} | dead_letters_to("waiting"))
        self.declare("delay", {"x-message-ttl": 1} | dead_letters_to("full"))
        for queue in ("waiting", "delay"):
            self.channel.basic_publish("", queue, queue, PERSISTENT)
        eventually("deferred", lambda: self.field("delay", "messages_deferred") == 1)
        self.assertEqual(self.cluster.nodes[0].attempt("queues", "redrive", "waiting", "--to", "full").returncode, 1)
        self.channel.queue_declare("full", passive=True)
        self.assertEqual((self.bodies("waiting"), self.field("full", "messages_removed")), ([b"waiting"], {}))

    def test_a_failed_commit_keeps_the_messages_that_it_acknowledges(self):
        self.declare("jobs")
        self.declare("results", {"x-max-length": 0, "x-overflow": "reject-publish"})
        self.channel.basic_publish("", "jobs", b"job", PERSISTENT)
        worker = self.connections[0].channel()
        worker.tx_select()
        worker.basic_ack(amqp.get(worker, "jobs")[0].delivery_tag)
        worker.basic_publish("", "results", b"result", PERSISTENT)
        self.assertRaises(pika.exceptions.ChannelClosedByBroker, worker.tx_commit)
        self.assertEqual(amqp.get(self.channel, "jobs")[2], b"job")

    def test_a_purge_is_counted_but_is_no_discard(self):
        self.declare("purged", {"x-max-length": 2})
        for _ in range(3):
            self.channel.basic_publish("", "purged", b"", PERSISTENT)
        self.channel.queue_purge("purged")
        self.assert_removed("purged", maxlen=1, purged=2)
        self.assertEqual(self.field("purged", "messages_discarded"), {"maxlen": 1})
        series = 'warren_queue_messages_removed_total{vhost="/",queue="purged",reason="purged"} 2'
        eventually("in the metrics", lambda: any(series in node.text("/metrics") for node in self.cluster.nodes))

    def test_a_restore_skips_the_messages_that_their_queue_still_has(self):
        node = self.cluster.nodes[0]
        backup = self.enterContext(tempfile.TemporaryDirectory())
        node.warren("vhost", "add", "restored")
        node.put("/api/permissions/restored/guest", {"configure": ".*", "write": ".*", "read": ".*"})
        self.channel = self.enterContext(node.channel(confirm=True, virtual_host="restored"))
        kinds = {"untouched": None, "consumed": None, "deleted": None, "stream": {"x-queue-type": "stream"}}
        for queue, arguments in kinds.items():
            self.declare(queue, arguments)
            for body in (b"0", b"1", b"2"):
                self.channel.basic_publish("", queue, body, PERSISTENT)
        node.warren("backup", backup, "--vhost", "restored")
        self.channel.queue_delete("deleted")
        amqp.get(self.channel, "consumed", auto_ack=True)
        # The number of messages would also be 2 in statistics from before the third publish.
        eventually("acknowledged", lambda: node.get("/api/queues/restored/consumed").get("messages_removed") == {"acknowledged": 1})
        # The counter rises before the commit, but a restore reads the store. A later confirm proves the commit.
        self.channel.basic_publish("", "consumed", b"3", PERSISTENT)
        report = {queue["name"]: (queue["restored"], queue["present"]) for queue in node.report("restore", backup)["queues"]}
        self.assertEqual(report, {"untouched": (0, 3), "consumed": (1, 2), "deleted": (3, 0), "stream": (0, 3)})
        self.assertEqual([self.bodies("untouched"), self.bodies("consumed")], [[b"0", b"1", b"2"], [b"1", b"2", b"3", b"0"]])
        self.assertEqual(amqp.ready(self.channel, "stream"), 3)
