"""The headers that interceptors add, for each protocol that publishes or consumes."""

import socket
import time

import paho.mqtt.client as mqtt
import paho.mqtt.publish
import pika
from tests.amqp10.cases import take
from tests.amqp10.wire import Client, message
from tests.ctl.fixtures import NodeTest
from tests.support.cluster import TIMEOUT, eventually

NODE = "versus1@localhost"
RECEIVED = "x-opt-rabbitmq-received-time"
SENT = "x-opt-rabbitmq-sent-time"
OWN = pika.BasicProperties(timestamp=1, headers={"timestamp_in_ms": 2, "x-routed-by": "own", "other": 3})


class Interceptors(NodeTest):
    def start_with(self, overwrite: str, more: str = "") -> None:
        self.configure(f"""
            message_interceptors.incoming.set_header_timestamp.overwrite = {overwrite}
            message_interceptors.incoming.set_header_routing_node.overwrite = {overwrite}
            {more}""")
        self.since = int(time.time())
        self.start(WARREN_MQTT__LISTEN="127.0.0.1:0", WARREN_STOMP__LISTEN="127.0.0.1:0")
        self.channel = self.connect().channel()
        self.channel.confirm_delivery()
        self.client = Client(self.port("amqp"))

    def assert_recent(self, milliseconds: int) -> None:
        self.assertTrue(self.since * 1000 <= milliseconds <= time.time() * 1000 + 1, milliseconds)

    def test_every_publish_and_delivery_is_stamped(self):
        self.start_with("true", """message_interceptors.outgoing.timestamp.enabled = true
                                   mqtt.message_interceptors.incoming.set_client_id_annotation.enabled = true""")
        channel = self.channel
        for queue in ("old", "new"):
            channel.queue_declare(queue, durable=True)
            channel.queue_bind(queue, "amq.topic", "#")
        channel.basic_publish("amq.topic", "k", b"0-9-1", OWN)
        sent = message(b"1.0", annotations={"x-routed-by": "own"})
        self.assertEqual(self.client.sender("/exchanges/amq.topic/k").publish(sent), ["accepted"])
        login = {"username": "guest", "password": "guest"}
        paho.mqtt.publish.single("k", b"mqtt", 1, hostname="127.0.0.1", port=self.port("mqtt"), client_id="mqtt", auth=login)
        dying = mqtt.Client(mqtt.CallbackAPIVersion.VERSION2, "will")
        dying.username_pw_set(**login)
        dying.will_set("k", b"will")
        dying.connect("127.0.0.1", self.port("mqtt"))
        eventually("the connection", lambda: dying.loop(0.05) or dying.is_connected())
        dying.socket().close()
        stomp = self.enterContext(socket.create_connection(("127.0.0.1", self.port("stomp"))))
        stomp.sendall(b"CONNECT\naccept-version:1.2\nlogin:guest\npasscode:guest\n\n\0SEND\ndestination:/topic/k\n\nstomp\0")

        deliveries = channel.consume("old", inactivity_timeout=TIMEOUT)
        old = {body: properties for _, properties, body in (next(deliveries) for _ in range(5))}
        new = {it.data: it for it in take(self.client.receiver("/queues/new"), 5)}
        for body in (b"0-9-1", b"1.0", b"mqtt", b"will", b"stomp"):
            with self.subTest(body):
                headers = old[body].headers
                annotations = new[body].annotations
                self.assert_recent(headers["timestamp_in_ms"])
                self.assertEqual((old[body].timestamp, annotations[RECEIVED]), (headers["timestamp_in_ms"] // 1000, headers["timestamp_in_ms"]))
                for fields in (headers, annotations):
                    self.assertEqual(fields["x-routed-by"], NODE)
                    self.assertEqual(fields.get("x-opt-mqtt-client-id"), body.decode() if body in (b"mqtt", b"will") else None)
                    self.assert_recent(fields[SENT])
        self.assertEqual((old[b"0-9-1"].headers["other"], new[b"1.0"].bare), (3, message(b"1.0")))

    def test_own_values_stay_and_exchanges_and_limits_see_the_headers(self):
        self.start_with("false", "max_message_size = 1000\nframe_max = 8192")
        channel = self.channel
        channel.queue_declare("q", durable=True)
        channel.basic_publish("", "q", b"", OWN)
        kept = channel.basic_get("q", auto_ack=True)[1]
        self.assertEqual((kept.timestamp, kept.headers), (OWN.timestamp, OWN.headers))

        channel.queue_bind("q", "amq.headers", arguments={"x-match": "all-with-x", "x-routed-by": NODE})
        channel.basic_publish("amq.headers", "", bytes(1000), mandatory=True)
        self.assert_recent(channel.basic_get("q", auto_ack=True)[1].timestamp * 1000)

        with self.assertRaisesRegex(pika.exceptions.ChannelClosedByBroker, "properties size .* interceptors"):
            channel.basic_publish("", "q", b"", pika.BasicProperties(headers={"large": "x" * 8140}))
        sender = self.client.sender("/queues/q")
        self.assertEqual(sender.publish(message(bytes(800)), message(bytes(980))), ["accepted", ["rejected", "amqp:precondition-failed"]])
