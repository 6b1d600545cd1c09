"""Consumers that stall in each possible way cost disk space instead of memory, and later receive their messages intact.

CONSUMERS=500 SIZE=8000000 LIMIT=512 is the full size.
"""

import base64
import contextlib
import http.client
import json
import os
import re
import unittest

from pika import spec
from tests.memory import clients
from tests.memory.limited import MIB, STEP_TIMEOUT, LimitedCluster
from tests.memory.loads import STREAM, declare, drain, publish
from tests.stomp import wire as stomp

CONSUMERS = int(os.environ.get("CONSUMERS", "20"))
SIZE = int(os.environ.get("SIZE", "4000000"))
LIMIT = int(os.environ.get("LIMIT", "256")) * MIB
PROTOCOLS = (clients.Stomp, clients.Mqtt, clients.Stream, clients.Kafka)
SETTINGS = ("web-stomp.listen=127.0.0.1:0", *(setting for protocol in PROTOCOLS for setting in protocol.settings))


def body(number: int) -> bytes:
    return bytes(clients.padding(SIZE)) + clients.mark(number)


class StalledConsumers(unittest.TestCase):
    @classmethod
    def setUpClass(cls):
        cls.cluster = cls.enterClassContext(LimitedCluster(*SETTINGS, nodes=1, limit=LIMIT))
        cls.node = cls.cluster.nodes[0]
        declare(cls.cluster, ["log"], STREAM)
        publish(cls.cluster, "", ["log"], range(2), SIZE)

    def spooled(self) -> float:
        return float(re.findall(r"^warren_memory_spooled_bytes\S* (\S+)$", self.node.text("/metrics"), re.MULTILINE)[0])

    def await_spooled(self) -> None:
        self.cluster.until("spooled", lambda: self.spooled() > 0.7 * CONSUMERS * SIZE)

    def check(self, stall, receive, then=lambda: None, numbers=(0, 1)):
        """`stall` returns a client that accepts no message, and `receive` the bytes that contain its next one."""
        stalled = self.cluster.step(self._testMethodName, lambda: [stall(number) for number in range(CONSUMERS)])
        then()
        self.await_spooled()
        drain(self.cluster, ["log"], range(2), SIZE, is_stream=True)
        for client in stalled[::CONSUMERS // 3]:
            for number in numbers:
                self.assertTrue(body(number) in receive(client))
        self.doCleanups()
        self.cluster.until("freed", lambda: self.spooled() == 0)

    def connect(self, protocol: type[clients.Client]):
        return self.enterContext(protocol(self.node.listener(protocol.listener)))

    def subscriber(self, protocol: type[clients.Client], number: int):
        client = self.connect(protocol)
        client.subscribe("log", True, number)
        return client

    def fill(self, queue: str) -> None:
        declare(self.cluster, [queue])
        self.addCleanup(self.node.put, f"/api/queues/%2F/{queue}", None, "DELETE")
        publish(self.cluster, "", [queue], [0] * CONSUMERS, SIZE)

    @staticmethod
    def content(client: clients.Amqp091) -> bytes:
        client.receive()
        client.read_frame()
        received = bytearray()
        while len(received) < SIZE:
            received += client.read_frame()[1][:-1]
        return received

    @staticmethod
    def sized_frame(client: clients.Client) -> bytes:
        return client.read(int.from_bytes(client.read(4)))

    def test_amqp091(self):
        self.check(lambda number: self.subscriber(clients.Amqp091, number), self.content)

    def test_basic_get(self):
        def stall(_):
            client = self.connect(clients.Amqp091)
            client.send(spec.Basic.Get(queue="get"))
            return client

        self.fill("get")
        self.check(stall, self.content, numbers=[0])

    def test_amqp10_with_a_closed_window(self):
        def stall(number):
            client = self.connect(clients.Amqp10)
            # The window closes before or within the first message.
            client.wire.window = number % 2
            client.subscribe("log", True, number)
            return client.wire

        def receive(wire):
            wire.window = 1 << 20
            wire.flow()
            return wire.links[0].receive().bare

        self.check(stall, receive)

    def test_one_amqp10_window_opens_for_many_links(self):
        client = self.connect(clients.Amqp10)
        client.wire.window = 0
        for number in range(CONSUMERS):
            client.subscribe("log", True, number)
        self.await_spooled()
        client.wire.window = 1 << 20
        client.wire.flow()
        complete = 0
        while complete < 2 * CONSUMERS:
            complete += not client.wire.receive("transfer", self.next_handle(client.wire)).more

    @staticmethod
    def next_handle(wire) -> int:
        while not (handles := [frame.handle for frame in wire.frames if frame.kind == "transfer"]):
            wire.read_frame()
        return handles[0]

    def test_many_stream_subscriptions_share_a_connection(self):
        client = self.connect(clients.Stream)
        numbers = range(min(CONSUMERS, 256))
        for number in numbers:
            client.wire.subscribe(number, "log", credit=0)
        for number in numbers:
            client.wire.send("credit", bytes([number, 0, 2]))
        self.assertCountEqual([self.sized_frame(client)[4] for _ in range(2 * len(numbers))], [*numbers, *numbers])

    def test_kafka(self):
        self.check(lambda number: self.subscriber(clients.Kafka, number), self.sized_frame)

    def test_stream_protocol(self):
        self.check(lambda number: self.subscriber(clients.Stream, number), self.sized_frame)

    def test_stream_protocol_without_credit(self):
        def stall(_):
            client = self.connect(clients.Stream)
            client.wire.subscribe(0, "log", credit=1)
            self.sized_frame(client)
            return client

        def receive(client):
            client.wire.send("credit", b"\0\0\1")
            return self.sized_frame(client)

        self.check(stall, receive, numbers=[1])

    def test_stomp_keeps_one_frame_per_websocket_message(self):
        def stall(_):
            client = self.enterContext(contextlib.closing(stomp.Client(stomp.WebSocket(self.node.listener("http/web-stomp")))))
            client.login()
            client.subscribe("/amq/queue/log", ack="client", prefetch_count=2, x_stream_offset="first")
            return client.stream

        self.check(stall, stomp.WebSocket.read)

    def check_mqtt(self, qos: int):
        def stall(number):
            client = self.connect(clients.Mqtt)
            client.connect(f"{qos}-{number}", is_clean=True)
            client.send(0x82, b"\0\1\0\5%05d" % number + bytes([qos]))
            client.read(5)
            return client

        def receive(client):
            length = [client.read(2)[1]]
            while length[-1] & 0x80:
                length += client.read(1)
            return client.read(sum((byte & 0x7F) << 7 * place for place, byte in enumerate(length)))

        topics = [f"{number:05}" for number in range(CONSUMERS)]
        self.check(stall, receive, lambda: publish(self.cluster, "amq.topic", topics, range(2), SIZE))

    def test_mqtt_qos_0(self):
        self.check_mqtt(0)

    def test_mqtt_qos_1(self):
        self.check_mqtt(1)

    def test_http_get(self):
        def stall(_):
            client = self.enterContext(contextlib.closing(http.client.HTTPConnection("127.0.0.1", self.node.http_port, STEP_TIMEOUT)))
            request = {"count": 1, "ackmode": "ack_requeue_false", "encoding": "base64"}
            headers = {"Authorization": b"Basic " + base64.b64encode(b"guest:guest"), "Content-Type": "application/json"}
            client.request("POST", "/api/queues/%2F/http/get", json.dumps(request), headers)
            return client

        self.fill("http")
        self.check(stall, lambda client: base64.b64decode(json.load(client.getresponse())[0]["payload"]), numbers=[0])
