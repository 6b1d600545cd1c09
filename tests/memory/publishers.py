"""One node survives publishers that send too much at once, stall, or interleave their messages. See `matrix.py` for the options."""

import base64
import contextlib
import struct
import unittest

import pika
from pika import frame, spec
from tests.memory import clients
from tests.memory.clients import Amqp091
from tests.memory.limited import STEP_TIMEOUT, LimitedCluster
from tests.memory.loads import declare, drain, names
from tests.memory.matrix import LIMIT, SIZE, scaled
from tests.mqtt import packets
from tests.mqtt.client import Client
from tests.stomp.wire import Stream
from tests.support.cluster import in_background, response_to


def frames(exchange: str, size: int, channel: int = 1):
    """The frames of a publish with the key `work`, whose number is its channel."""
    yield frame.Method(channel, spec.Basic.Publish(0, exchange, "work")).marshal()
    yield frame.Header(channel, size, spec.BasicProperties()).marshal()
    for part in clients.parts(channel, size):
        yield b"".join([struct.pack(">BHI", 3, channel, len(part)), part, b"\xce"])


class Publishers(unittest.TestCase):
    def setUp(self):
        print(f"\n{self.id()}", flush=True)
        self.cluster = self.enterContext(LimitedCluster(*clients.Mqtt.settings, "amqp.handshake-timeout=2m", nodes=1, limit=LIMIT))
        self.node = self.cluster.nodes[0]
        declare(self.cluster, ["work"])

    def connect(self, count: int) -> list[Amqp091]:
        connected = [Amqp091(self.node.port) for _ in range(count)]
        # Closing a whole client would wait for a thread that still reads from it.
        for client in connected:
            self.addCleanup(client.socket.close)
        return connected

    def run_all(self, work, arguments) -> None:
        futures = [in_background(lambda it=it: work(it)) for it in arguments]
        self.cluster.step("publish", lambda: [it.result() for it in futures])

    def flood(self, exchange: str, publishers: int, count: int) -> None:
        burst = b"".join(frames(exchange, 30)) * count

        def work(client):
            client.write(burst)
            client.await_confirms({count}, 0)

        self.run_all(work, self.connect(publishers))

    def test_small_messages(self):
        self.flood("", scaled(500), 3000)

    def test_small_messages_to_many_queues(self):
        declare(self.cluster, names("copy", 1000))
        self.flood("amq.fanout", scaled(500), 2)

    def test_interleaved_channels(self):
        channels = range(1, 5)

        def work(client):
            for row in zip(*(frames("", 2 * SIZE, channel) for channel in channels), strict=True):
                client.write(*row)
            for _ in channels:
                while not isinstance(client.receive(), spec.Basic.Ack):
                    pass

        connected = self.connect(scaled(60))
        for client in connected:
            for channel in channels[1:]:
                client.call(spec.Channel.Open(), channel)
                client.call(spec.Confirm.Select(), channel)
        self.run_all(work, connected)
        drain(self.cluster, ["work"], channels, 2 * SIZE)

    def test_http_bodies(self):
        message = {"properties": {}, "routing_key": "work", "payload_encoding": "base64",
                   "payload": base64.b64encode(clients.padding(SIZE)).decode()}
        url = f"{self.node.http}/api/exchanges/%2F/amq.default/publish"
        self.run_all(lambda _: self.assertEqual(response_to(url, "POST", message, STEP_TIMEOUT)[0], 200), range(scaled(100)))

    def test_simultaneous_connects_with_wills(self):
        port = self.node.listener("mqtt")
        will = {"topic": "status", "payload": bytes(30_000)}

        def read_reason(client):
            if reason := client.read().reason:
                client.stream.close()
            return reason

        def connect_all():
            streams = [self.enterContext(contextlib.closing(Stream(port, timeout=STEP_TIMEOUT))) for _ in range(scaled(9000))]
            devices = [Client(stream, packets.V5) for stream in streams]
            for number, device in enumerate(devices):
                device.write(packets.connect(packets.V5, f"device-{number}", login=("guest", "guest"), will=will))
            return set(map(read_reason, devices))

        self.assertEqual(self.cluster.step("connect", connect_all), {0, 0x97})

    def test_a_stalled_client_delays_only_large_messages_and_only_for_a_while(self):
        stalled, light = self.connect(2)
        stalled.write(*list(frames("", LIMIT // 12))[:-1])

        def wait_with_heartbeats():
            parameters = pika.ConnectionParameters("127.0.0.1", self.node.port, heartbeat=3, socket_timeout=STEP_TIMEOUT)
            with pika.BlockingConnection(parameters) as connection:
                channel = connection.channel()
                channel.confirm_delivery()
                channel.basic_publish("", "work", bytes(SIZE))

        large = in_background(wait_with_heartbeats)
        self.cluster.until("waiting", lambda: any(it["state"] == "flow" for it in self.node.get("/api/connections")))
        light.publish_all("", ["work"], range(100), 1000)
        drain(self.cluster, ["work"], range(100), 1000)
        self.assertFalse(large.done())
        self.cluster.step("the large message passes", large.result)
        self.assertIn("stalled with an unfinished publish", self.node.log())
