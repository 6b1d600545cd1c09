"""A standby site and a restored cluster serve AMQP 1.0 messages and JMS subscriptions as the original did."""

import tempfile
import time
import unittest

from tests.amqp10.activemq import LARGE
from tests.amqp10.cases import bodies, declare, take
from tests.amqp10.harness import Broker
from tests.amqp10.wire import Described, Raw, long, message, symbolic, symbols, timestamp
from tests.support.cluster import LONG_LEASE, Cluster, eventually

BARE = [
    message(properties={"subject": "kept", "correlation_id": b"\0"}, application={"count": long(7)}, value=[1], footer=symbolic({"x-sum": 1})),
    # A longer encoding than necessary, which a conversion would not keep.
    message(value=Raw(b"\xb1\0\0\0\1a")),
    message(bytes(range(256)) * 1000),
]
SUBSCRIPTION = {"capabilities": symbols("topic"), "durable": 2, "attach": {"name": "name"},
                "filter": symbolic({"jms-selector": Described("apache.org:selector-filter:string", "keep")})}
STREAM_START = symbolic({"rabbitmq:stream-offset-spec": Described("rabbitmq:stream-offset-spec", "first")})


def news(number, keep=True, due=None):
    return message(b"%d" % number, application={"keep": keep}, annotations=due and {"x-opt-delivery-time": timestamp(due)})


class Copies(unittest.TestCase):
    def connect(self, cluster):
        broker = Broker.of(cluster)
        self.addCleanup(broker.close)
        return broker.connect()

    def fill(self, client):
        for kind in ("quorum", "stream"):
            sender = client.sender(declare(client, kind, kind))
            annotated = (message(header={"durable": True}, annotations={"x-opt-own": 1}) + bare for bare in BARE)
            self.assertEqual(sender.publish(*annotated), ["accepted"] * 3)
        address = declare(client, "annotated", "quorum")
        client.sender(address).publish(message(b"0"))
        receiver = client.receiver(address)
        client.settle("modified", take(receiver, 1)[0].id, failed=True, annotations=symbolic({"x-opt-reason": "busy"}))
        receiver.detach()
        receiver = client.receiver("news", **SUBSCRIPTION)
        client.send("detach", handle=receiver.handle, closed=False)
        client.receive("detach", receiver.handle)
        self.assertEqual(client.request("PUT", "/exchanges/selecting", {"type": "x-jms-topic"})[0], 204)
        declare(client, "large")
        binding = {"source": "selecting", "destination_queue": "large", "binding_key": "", "arguments": LARGE}
        self.assertEqual(client.request("POST", "/bindings", binding)[0], 204)
        self.due = int(time.time() * 1000) + 3000
        messages = news(0, due=1 << 60), news(1), news(2, keep=False), news(3, due=self.due)
        self.assertEqual(client.sender("news", capabilities=symbols("topic")).publish(*messages), ["accepted"] * 4)

    def check(self, client):
        for receiver in (client.receiver("/queues/quorum"), client.receiver("/queues/stream", filter=STREAM_START)):
            self.assertEqual([(it.bare, it.annotations["x-opt-own"]) for it in take(receiver, 3)], [(bare, 1) for bare in BARE])
        (annotated,) = take(client.receiver("/queues/annotated"), 1)
        self.assertEqual((annotated.header.delivery_count, annotated.annotations.get("x-opt-reason")), (1, "busy"))
        sized = (message(b"", application={"size": long(size)}) for size in (5, 6))
        self.assertEqual(client.sender("/exchanges/selecting").publish(*sized), ["released", "accepted"])
        # The subscription has its binding and its selector before its consumer returns.
        self.assertEqual(client.sender("news", capabilities=symbols("topic")).publish(news(4, keep=False), news(5)), ["accepted"] * 2)
        receiver = client.receiver("news", **SUBSCRIPTION)
        self.assertEqual(sorted(bodies(take(receiver, 3))), [1, 3, 5])
        self.assertGreaterEqual(time.time() * 1000, self.due)
        self.assertEqual(receiver.drain(), [])

    def test_bare_messages_subscriptions_and_delivery_times_are_copied(self):
        backup = self.enterContext(tempfile.TemporaryDirectory())
        with Cluster(LONG_LEASE, nodes=1, name="active") as active, Cluster(LONG_LEASE, nodes=1, name="standby") as standby:
            (source,) = active.nodes
            (copy,) = standby.nodes
            copy.warren("standby", "follow", source.http)
            self.fill(self.connect(active))
            source.warren("backup", backup)
            copy.warren("standby", "take-over")
            self.check(self.connect(standby))
            self.await_withheld(copy)
        with Cluster(LONG_LEASE, nodes=1) as restored:
            restored.nodes[0].warren("restore", backup)
            self.check(self.connect(restored))
            self.await_withheld(restored.nodes[0])

    def await_withheld(self, node):
        eventually("holding the three deliveries and the delayed message", lambda: node.queue("jms.durable.name|test")["messages"] == 4)
