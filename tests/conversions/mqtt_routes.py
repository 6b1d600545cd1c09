"""Checks that every way into the MQTT exchange reaches MQTT subscribers, with and without a queue, on another node."""

import contextlib
import unittest

import pika
from tests.conversions.client import Mqtt
from tests.conversions.matrix import StompCluster
from tests.support.cluster import LONG_LEASE


class Subscribed(unittest.TestCase):
    @classmethod
    def setUpClass(cls):
        cls.cluster = cls.enterClassContext(StompCluster('mqtt.listen="127.0.0.1:0"', LONG_LEASE))

    def setUp(self):
        self.broker = self.enterContext(contextlib.closing(self.cluster.broker()))
        self.channel = self.broker.channel()

    def connect(self, node):
        return self.enterContext(contextlib.closing(Mqtt(self.cluster.nodes[node].listener("mqtt"))))

    def subscribe(self, topic):
        """A direct subscriber and one with a queue."""
        self.subscribers = [self.connect(node).subscribe(topic, qos) for node, qos in ((1, 0), (2, 1))]

    def expect(self, topic, payload=b"body"):
        found = [subscriber.next() for subscriber in self.subscribers]
        self.assertEqual([(message.topic, message.payload) for message in found], [(topic, payload)] * len(found))
        return found


class Routes(Subscribed):
    def forward(self, name, kind, **arguments):
        self.channel.exchange_declare(name, kind, arguments=arguments)
        self.channel.exchange_bind("amq.topic", name, "#")

    def test_exchange_bindings_and_alternate_exchanges(self):
        self.subscribe("bound/+")
        self.forward("bound", "topic")
        self.channel.exchange_declare("unbound", "direct", arguments={"alternate-exchange": "amq.topic"})
        for exchange in ("bound", "unbound"):
            self.channel.basic_publish(exchange, f"bound.{exchange}", b"body")
            self.expect(f"bound/{exchange}")

    def test_a_direct_subscriber_makes_a_message_routable(self):
        with self.assertRaises(pika.exceptions.UnroutableError):
            self.channel.basic_publish("amq.topic", "routable", b"early", mandatory=True)
        self.subscribers = [self.connect(1).subscribe("routable", 0)]
        self.channel.basic_publish("amq.topic", "routable", b"body", mandatory=True)
        self.expect("routable")

    def test_transactions_and_hidden_headers(self):
        self.subscribe("committed")
        channel = self.channel.connection.channel()
        channel.tx_select()
        channel.basic_publish("amq.topic", "committed", b"rolled back")
        channel.tx_rollback()
        channel.basic_publish("amq.topic", "other", b"copy", pika.BasicProperties(headers={"CC": ["committed"]}))
        channel.basic_publish("amq.topic", "committed", b"body", pika.BasicProperties(headers={"BCC": ["hidden"], "a": "b"}))
        channel.tx_commit()
        self.assertEqual([message.properties.UserProperty for message in self.expect("committed")], [[("a", "b")]] * 2)

    def test_stomp_and_http(self):
        self.subscribe("other/protocol")
        self.broker.connect().send("/topic/other.protocol", b"body")
        self.expect("other/protocol")
        request = {"routing_key": "other.protocol", "payload": "body", "payload_encoding": "string", "properties": {}}
        self.assertEqual(self.broker.http("POST", "/api/exchanges/%2F/amq.topic/publish", request), {"routed": True})
        self.expect("other/protocol")

    def test_delayed_messages(self):
        self.subscribe("delayed")
        self.forward("delaying", "x-delayed-message", **{"x-delayed-type": "topic"})
        self.channel.basic_publish("delaying", "delayed", b"body", pika.BasicProperties(headers={"x-delay": 50}))
        self.expect("delayed")

    def test_the_history_of_an_exchange(self):
        self.subscribe("history")
        self.channel.exchange_declare("recent", "x-recent-history")
        self.channel.basic_publish("recent", "history", b"body")
        self.channel.exchange_bind("amq.topic", "recent")
        self.expect("history")

    def test_events(self):
        self.subscribe("exchange/deleted")
        self.channel.exchange_bind("amq.topic", "amq.rabbitmq.event", "exchange.deleted")
        self.channel.exchange_declare("deleted")
        self.channel.exchange_delete("deleted")
        self.assertIn(("name", "deleted"), self.expect("exchange/deleted", b"")[0].properties.UserProperty)

    def test_shovels(self):
        self.subscribe("shovelled")
        self.channel.queue_declare("source", durable=True)
        shovel = {"src-uri": "amqp://", "src-queue": "source", "dest-uri": "amqp://", "dest-exchange": "amq.topic", "dest-exchange-key": "shovelled"}
        self.broker.http("PUT", "/api/parameters/shovel/%2F/to-devices", {"value": shovel})
        self.channel.basic_publish("", "source", b"body")
        self.expect("shovelled")

    def test_a_dead_letter_keeps_its_topic_unless_its_routing_key_is_replaced(self):
        self.subscribe("dead/#")
        for name, key in (("keeping", {}), ("replacing", {"x-dead-letter-routing-key": "dead.letter"})):
            self.channel.queue_declare(name, durable=True, arguments={"x-dead-letter-exchange": "amq.topic"} | key)
            self.channel.queue_bind(name, "amq.topic", "dead.v1.0")
        self.connect(0).publish("dead/v1.0", b"body", {"MessageExpiryInterval": 600})
        self.assertTrue(all(message.properties.MessageExpiryInterval > 0 for message in self.expect("dead/v1.0")))
        for name, topic in (("keeping", "dead/v1.0"), ("replacing", "dead/letter")):
            method, properties, _ = self.channel.basic_get(name)
            self.assertEqual((method.routing_key, properties.headers["x-mqtt-topic"]), ("dead.v1.0", "dead/v1.0"))
            self.channel.basic_reject(method.delivery_tag, requeue=False)
            self.assertFalse(any(hasattr(message.properties, "MessageExpiryInterval") for message in self.expect(topic)))


class Restart(Subscribed):
    """It has a cluster of its own, because QoS 0 messages are lost while links come up."""

    def test_a_restarted_node_learns_the_filters_of_direct_subscribers(self):
        self.subscribers = [self.connect(1).subscribe("restarted", 0)]
        node = self.cluster.nodes[2]
        node.kill()
        self.cluster.run(node)

        def publish():
            with contextlib.suppress(pika.exceptions.AMQPError), node.channel(confirm=True) as channel:
                channel.basic_publish("amq.topic", "restarted", b"body", mandatory=True)
                return True

        self.broker.eventually("routed", publish)
        self.expect("restarted")
