"""An AMQP 0-9-1 client for millions of numbered messages, for which pika is too slow."""

import array
import socket
import struct
from collections.abc import Callable

from tests.conformance import wire
from tests.support.cluster import Node

BATCH = 2_000
PADDING = bytes(92)
FRAME = struct.Struct(">BHI")
NUMBER = struct.Struct(">Q")
DELIVER = struct.pack(">HH", 60, 60)


class Bulk:
    """A connection with one channel in confirm mode. Bodies have 100 bytes."""

    def __init__(self, node: Node):
        self.socket = socket.create_connection((node.host, node.port), timeout=600)
        self.socket.setsockopt(socket.IPPROTO_TCP, socket.TCP_NODELAY, 1)
        self.buffer = b""
        self.published = 0
        self.delivered = 0
        self.socket.sendall(wire.PROTOCOL)
        self.reply()
        self.call("connection.start-ok", {"response": "\0guest\0guest", "client_properties": {}}, channel=0)
        self.send("connection.tune-ok", {"channel_max": 1, "frame_max": 131_072}, channel=0)
        self.call("connection.open", {}, channel=0)
        self.call("channel.open", {})
        self.call("confirm.select", {})

    def __enter__(self):
        return self

    def __exit__(self, *_):
        self.socket.close()

    def send(self, name: str, arguments: dict, channel: int = 1) -> None:
        """Sends a method."""
        self.socket.sendall(wire.frame(wire.METHOD, channel, wire.method_out(name, arguments)))

    def call(self, name: str, arguments: dict, channel: int = 1) -> dict:
        """Sends a method, and returns the arguments of the reply."""
        self.send(name, arguments, channel)
        return self.reply()

    def receive(self) -> None:
        """Appends to the buffer."""
        if not (data := self.socket.recv(1 << 20)):
            raise RuntimeError("the broker has closed the connection")
        self.buffer += data

    def reply(self) -> dict:
        """The arguments of the next method."""
        while len(self.buffer) < FRAME.size or len(self.buffer) < (end := FRAME.unpack_from(self.buffer)[2] + 8):
            self.receive()
        (kind, arguments) = wire.method_in(self.buffer[7 : end - 1])
        self.buffer = self.buffer[end:]
        if kind.name.endswith((".close", ".nack")):
            raise RuntimeError(f"{kind.name}: {arguments}")
        return arguments

    def publish(self, exchange: str, key: str, numbers: range, properties: Callable[[int], dict]) -> None:
        """Publishes a message for each number, and waits for the confirms."""
        method = wire.frame(wire.METHOD, 1, wire.method_out("basic.publish", {"exchange": exchange, "routing_key": key}))
        confirmed = self.published

        def message(number: int) -> bytes:
            header = wire.header_out(NUMBER.size + len(PADDING), {"delivery_mode": 2} | properties(number))
            return method + wire.frame(wire.HEADER, 1, header) + wire.frame(wire.BODY, 1, NUMBER.pack(number) + PADDING)

        for start in range(0, len(numbers), BATCH):
            batch = numbers[start : start + BATCH]
            self.socket.sendall(b"".join(map(message, batch)))
            self.published += len(batch)
            while confirmed < self.published - (0 if start + BATCH >= len(numbers) else BATCH):
                confirmed = self.reply()["delivery_tag"]

    def consume(self, queue: str, prefetch: int) -> None:
        """Starts the consumer."""
        self.call("basic.qos", {"prefetch_count": prefetch})
        self.call("basic.consume", {"queue": queue, "consumer_tag": "c"})

    def take(self, count: int, acknowledge: bool = True) -> array.array:
        """The numbers of at least the requested count of deliveries."""
        numbers = array.array("Q")
        while True:
            data = self.buffer
            at = 0
            before = len(numbers)
            while len(data) >= at + FRAME.size:
                kind, _, size = FRAME.unpack_from(data, at)
                if len(data) < at + size + 8:
                    break
                if kind == wire.BODY:
                    numbers.append(NUMBER.unpack_from(data, at + 7)[0])
                elif kind == wire.METHOD and not data.startswith(DELIVER, at + 7):
                    raise RuntimeError(wire.method_in(data[at + 7 : at + 7 + size]))
                at += size + 8
            self.buffer = data[at:]
            self.delivered += len(numbers) - before
            if acknowledge and len(numbers) > before:
                self.send("basic.ack", {"delivery_tag": self.delivered, "multiple": True})
            if len(numbers) >= count:
                return numbers
            self.receive()
