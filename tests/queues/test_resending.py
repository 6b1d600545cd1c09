"""A publisher numbers its messages, and sends them again at another node after their queue's leader was killed."""

import os
import struct
import unittest

import pika
from tests.support.cluster import TIMEOUT, Cluster, Node, eventually, in_sync

QUEUES = {"plain": {}, "quorum": {"x-queue-type": "quorum"}, "stream": {"x-queue-type": "stream"}}


def send(node: Node, session: bytes, numbers, floor: int = 1) -> None:
    """Publishes to all queues, over a connection of its own."""
    with node.channel(confirm=True) as channel:
        for number in numbers:
            headers = {"x-warren-sequence": session + struct.pack(">QQ", number, floor)}
            channel.basic_publish("amq.fanout", "", str(number), pika.BasicProperties(delivery_mode=2, headers=headers))


class Resuming(unittest.TestCase):
    def test_each_number_is_taken_once(self):
        with Cluster() as cluster:
            with cluster.nodes[0].channel() as channel:
                for name, arguments in QUEUES.items():
                    near = {"x-queue-leader-locator": "client-local"}
                    channel.queue_declare(name, durable=True, arguments=arguments | near)
                    channel.queue_bind(name, "amq.fanout")
                    eventually("in sync", in_sync(cluster.nodes[0], name, 3))
            leader, two, three = cluster.nodes
            self.assertEqual({leader.queue(name)["leader"] for name in QUEUES}, {leader.name})
            session = os.urandom(16)
            send(leader, session, [1, 2, 4])
            leader.kill()
            send(two, session, [2, 3, 4, 5], floor=2)
            send(three, session, [1, 5])
            send(three, os.urandom(16), [1, 9])
            with self.assertRaisesRegex(pika.exceptions.ChannelClosedByBroker, "406.*x-warren-sequence"):
                send(three, session, [6], floor=7)
            with two.connect() as connection:
                for name in QUEUES:
                    channel = connection.channel()
                    channel.basic_qos(prefetch_count=100)
                    start = {"x-stream-offset": "first"} if name == "stream" else {}
                    deliveries = channel.consume(name, arguments=start, inactivity_timeout=TIMEOUT)
                    got = [next(deliveries) for _ in range(7)]
                    self.assertEqual([int(body) for _, _, body in got], [1, 2, 4, 3, 5, 1, 9], name)
                    self.assertEqual({key for _, properties, _ in got for key in properties.headers or {}}, set(start))
