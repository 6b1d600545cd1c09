"""The base class of tests that share one cluster."""

import contextlib
import unittest

import pika
from tests.support.cluster import Cluster, confirming, eventually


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
        self.connections.append(self.cluster.nodes[node].connect(heartbeat=0))
        return confirming(self.connections[-1])

    def declare(self, queue, arguments=None, channel=None):
        (channel or self.channel).queue_declare(queue, durable=True, arguments=arguments)

    def field(self, queue, name):
        return self.cluster.nodes[0].get(f"/api/queues/%2F/{queue}").get(name)

    def until(self, what, condition):
        """Serves the consumers until the condition holds."""
        def look():
            for connection in self.connections:
                connection.process_data_events(0)
            return condition()
        eventually(what, look)
