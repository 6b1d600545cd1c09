"""The base class of tests that share one cluster."""

import contextlib
import unittest

import pika
from tests.support.cluster import Cluster, eventually


class SharedClusterTest(unittest.TestCase):
    @classmethod
    def setUpClass(cls):
        cls.cluster = cls.enterClassContext(Cluster())

    def setUp(self):
        self.connections = []
        self.channel = self.open(0)

    def tearDown(self):
        for connection in self.connections:
            with contextlib.suppress(pika.exceptions.AMQPError):
                connection.close()

    def open(self, node):
        self.connections.append(pika.BlockingConnection(self.cluster.nodes[node].parameters(heartbeat=0)))
        channel = self.connections[-1].channel()
        channel.confirm_delivery()
        return channel

    def field(self, queue, name):
        return self.cluster.nodes[0].get(f"/api/queues/%2F/{queue}").get(name)

    def until(self, what, condition):
        """Serves the consumers until the condition holds."""
        def look():
            for connection in self.connections:
                connection.process_data_events(0)
            return condition()
        eventually(what, look)
