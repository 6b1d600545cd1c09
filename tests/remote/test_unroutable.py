"""A shovel counts the messages that its destination drops for lack of a route."""

import unittest

from tests.remote.vhosts import Vhost
from tests.support import amqp
from tests.support.cluster import Cluster, eventually

TO_AMQP10 = {"dest-protocol": "amqp10", "dest-address": "/exchanges/sorter/unbound"}


class Unroutable(unittest.TestCase):
    @classmethod
    def setUpClass(cls):
        cls.cluster = cls.enterClassContext(Cluster(nodes=1))
        cls.node = cls.cluster.nodes[0]

    def start(self, name: str, settings: dict) -> Vhost:
        """Shovels the queue `source`. The exchange `sorter` routes only the key `bound`, to the queue `inbox`."""
        vhost = Vhost(self.node, name)
        vhost.subscribe("sorter", "bound")
        with vhost.channel() as channel:
            channel.queue_declare("source", durable=True)
            channel.queue_bind("source", "amq.topic", "#")
        self.addCleanup(vhost.connection.close)
        vhost.set_shovel("sort", {"src-queue": "source"} | settings)
        vhost.await_links(1, "shovels")
        return vhost

    def await_status(self, vhost: Vhost, **expected) -> None:
        eventually(str(expected), lambda: {key: vhost.get("shovels")[0].get(key) for key in expected} == expected)

    def test_messages_without_a_binding_are_counted_in_every_mode(self):
        for mode in ("on-confirm", "on-publish", "no-ack"):
            with self.subTest(mode):
                vhost = self.start(mode, {"dest-exchange": "sorter", "ack-mode": mode})
                self.await_status(vhost, unroutable="0")
                # The last of these bodies is returned in several frames.
                vhost.publish("amq.topic", "unbound", ["", "small", "large" * 100_000])
                vhost.publish("amq.topic", "bound", ["kept"])
                self.assertEqual(vhost.bodies("inbox", 1), ["kept"])
                self.await_status(vhost, unroutable="3", moved=4, failures=0, state="running")
                self.assertIn(f"sort in {mode}: the destination dropped 3 unroutable messages", self.node.warren("shovel", "status"))
        self.assertIn("the destination drops messages", self.node.log())

    def test_messages_for_a_deleted_queue_are_counted_without_confirms(self):
        vhost = self.start("deleted", {"dest-queue": "inbox", "ack-mode": "on-publish"})
        vhost.delete("queues", "inbox")
        vhost.publish("", "source", ["lost"])
        self.await_status(vhost, unroutable="1")

    def test_an_amqp10_destination_drops_nothing_or_reports_nothing(self):
        confirming = self.start("released", TO_AMQP10)
        confirming.publish("", "source", ["held"])
        self.await_status(confirming, unroutable="0", moved=0, refused=1)
        confirming.delete("parameters/shovel", "sort")
        eventually("returned", lambda: amqp.ready(confirming.channel(), "source") == 1)
        settled = self.start("settled", TO_AMQP10 | {"ack-mode": "on-publish"})
        self.assertNotIn("unroutable", settled.get("shovels")[0])
