"""Selectors and browsers of AMQP 0-9-1 clients, on a node that does not lead the queue and across a failover."""

import itertools
import unittest

import pika
from tests.support.cluster import TIMEOUT, Cluster, confirming


def publish(channel, queue, numbers):
    for number in numbers:
        channel.basic_publish("", queue, str(number), pika.BasicProperties(headers={"n": number}))


def consume(node, queue, arguments, auto_ack=False):
    """The numbers that a consumer receives. Each is acknowledged when the next is requested."""
    channel = confirming(node.connect())
    channel.basic_qos(prefetch_count=2)
    for method, _, body in channel.consume(queue, auto_ack, arguments=arguments, inactivity_timeout=TIMEOUT):
        assert method, f"no message for {arguments}"
        yield int(body)
        if not auto_ack:
            channel.basic_ack(method.delivery_tag)


def take(numbers, count):
    return list(itertools.islice(numbers, count))


class Selectors(unittest.TestCase):
    def test_selectors_and_browsers_across_a_failover(self):
        with Cluster() as cluster:
            cluster.nodes[0].declare("q", {"x-selector": "n < 100"})
            leader = cluster.leader_of("q")
            node = cluster.others(leader)[0]
            channel = confirming(node.connect())
            publish(channel, "q", [100, *range(30)])
            browser = consume(node, "q", {"x-browse": True, "x-selector": "n % 10 = 1"}, auto_ack=True)
            tens = consume(node, "q", {"x-selector": "n % 10 = 0"})
            self.assertEqual((take(browser, 3), take(tens, 1)), ([1, 11, 21], [0]))
            leader.kill()
            publish(channel, "q", [101, 30, 31])
            self.assertEqual((take(browser, 1), take(tens, 3)), ([31], [10, 20, 30]))
            self.assertEqual(channel.queue_declare("q", passive=True).method.message_count, 28)

            channel.queue_declare("stream", durable=True, arguments={"x-queue-type": "stream"})
            publish(channel, "stream", range(9))
            filters = {"x-stream-offset": "first", "x-sql-filter": ["n / 2 > 1", "a.n <> 4"], "x-selector": "n <> 5"}
            self.assertEqual(take(consume(node, "stream", filters), 2), [3, 6])
            channel.queue_declare("parts", durable=True, arguments={"x-partitions": 4})
            publish(channel, "parts", range(40))
            self.assertCountEqual(take(consume(node, "parts", {"x-selector": "n >= 30"}), 10), range(30, 40))
            self.assertCountEqual(take(consume(node, "parts", {"x-browse": True}, auto_ack=True), 30), range(30))

            for arguments, text in [
                ({"x-selector": "n ="}, "expected a value at position 3"),
                ({"x-selector": 7}, "expected a string"),
                ({"x-browse": True}, "needs automatic acknowledgement"),
            ]:
                with self.assertRaisesRegex(pika.exceptions.ChannelClosedByBroker, text):
                    next(consume(node, "q", arguments))
            for name, text in [("q", "inequivalent arg 'x-selector'"), ("other", "expected a condition")]:
                with self.assertRaisesRegex(pika.exceptions.ChannelClosedByBroker, text):
                    confirming(node.connect()).queue_declare(name, durable=True, arguments={"x-selector": "1"})
