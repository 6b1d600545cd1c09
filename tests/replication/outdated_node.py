"""A node that has missed changes of the catalog, because it was frozen or cut off, does not act on its outdated copy."""

import contextlib
import os
import signal
import threading
import unittest

import pika
from tests.conversions.client import Mqtt
from tests.support.cluster import Cluster, confirming, eventually, freeze

# The time for a client's request to reach the socket of the frozen node, in seconds.
SENDING = 0.3


class OutdatedNode(unittest.TestCase):
    @classmethod
    def setUpClass(cls):
        cls.cluster = cls.enterClassContext(Cluster('mqtt.listen="127.0.0.1:0"', 'replication.confirm-timeout="8s"'))
        cls.node, _, cls.outdated = cls.cluster.nodes

    def setUp(self):
        eventually("serving", lambda: all(node.status("GET", "/health") == 200 for node in self.cluster.nodes))
        self.current = self.enterContext(self.node.channel())
        self.channel = confirming(self.enterContext(self.outdated.connect()))
        self.queue = self._testMethodName

    @contextlib.contextmanager
    def missed(self):
        """Freezes the node during a block, and until the next request has reached it."""
        freeze(self.outdated.pid)
        try:
            yield
        finally:
            threading.Timer(SENDING, os.kill, (self.outdated.pid, signal.SIGCONT)).start()

    def declare_and_bind(self):
        self.current.queue_declare(self.queue, durable=True)
        self.current.queue_bind(self.queue, "amq.topic", self.queue)

    def assert_stored(self):
        eventually("stored", lambda: self.current.basic_get(self.queue, auto_ack=True)[2] == b"message")

    def test_a_publish_follows_a_missed_binding(self):
        with self.missed():
            self.declare_and_bind()
        self.channel.basic_publish("amq.topic", self.queue, b"message")
        self.assert_stored()

    def test_a_publish_finds_a_missed_queue(self):
        with self.missed():
            self.current.queue_declare(self.queue, durable=True)
        self.channel.basic_publish("", self.queue, b"message", mandatory=True)
        self.assert_stored()

    def test_a_copy_finds_a_missed_queue(self):
        self.current.queue_declare("original", durable=True)
        with self.missed():
            self.current.queue_declare(self.queue, durable=True)
        self.channel.basic_publish("", "original", b"message", pika.BasicProperties(headers={"CC": [self.queue]}))
        self.assert_stored()

    def test_a_transaction_finds_a_queue_that_was_declared_again(self):
        self.current.queue_declare(self.queue, durable=True)
        channel = self.channel.connection.channel()
        channel.tx_select()
        with self.missed():
            self.current.queue_delete(self.queue)
            self.current.queue_declare(self.queue, durable=True)
        channel.basic_publish("", self.queue, b"message")
        channel.tx_commit()
        self.assert_stored()

    def test_requests_find_a_queue_that_was_declared_again(self):
        self.current.queue_declare(self.queue, durable=True)
        requests = [lambda: self.channel.queue_declare(self.queue, passive=True).method.message_count,
                    lambda: len(self.channel.basic_get(self.queue, auto_ack=True)[2]),
                    lambda: self.channel.queue_purge(self.queue).method.message_count]
        for request in requests:
            with self.missed():
                self.current.queue_delete(self.queue)
                self.current.queue_declare(self.queue, durable=True)
                self.current.basic_publish("", self.queue, b"1")
                eventually("stored", lambda: self.current.queue_declare(self.queue, passive=True).method.message_count)
            self.assertEqual(request(), 1)

    def test_an_mqtt_publish_follows_a_missed_binding(self):
        client = Mqtt(self.outdated.listener("mqtt"))
        self.addCleanup(client.close)
        with self.missed():
            self.declare_and_bind()
        client.publish(self.queue, b"message", {})
        self.assert_stored()

    def test_a_passive_declaration_finds_a_missed_queue(self):
        with self.missed():
            self.current.queue_declare(self.queue, durable=True)
        self.assertEqual(self.channel.queue_declare(self.queue, passive=True).method.queue, self.queue)

    def test_a_binding_whose_removal_was_missed_is_created_again(self):
        self.declare_and_bind()
        with self.missed():
            self.current.queue_unbind(self.queue, "amq.topic", self.queue)
        self.channel.queue_bind(self.queue, "amq.topic", self.queue)
        self.node.publish("amq.topic", self.queue, [b"message"], confirm=True)
        self.assert_stored()

    def test_a_node_that_stays_cut_off_rejects_a_publish_that_it_cannot_route(self):
        others = [node.pid for node in self.cluster.others(self.outdated)]
        try:
            for pid in others:
                freeze(pid)
            eventually("out of touch", lambda: self.outdated.status("GET", "/health") == 503)
            with self.assertRaises(pika.exceptions.NackError):
                self.channel.basic_publish("amq.topic", self.queue, b"message")
        finally:
            for pid in others:
                os.kill(pid, signal.SIGCONT)
        self.channel.queue_declare(self.queue, durable=True)
