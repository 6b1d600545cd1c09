"""Clients of each protocol that use little CPU and memory.

A body is shared padding that ends with the message's number. Consumers find numbers without decoding messages.
"""

import functools
import random
import re
import socket
import struct
import threading
from collections.abc import Iterable

from pika import frame, spec
from tests.amqp10 import wire as amqp10
from tests.kafka import wire as kafka
from tests.memory.limited import STEP_TIMEOUT
from tests.stream import wire as stream

# The number of messages that `subscribe` asks for.
PREFETCH = 8
FRAME_BYTES = 128_000
MARK = re.compile(rb"<<(\d{8})>>")


class Refused(Exception):
    """The broker has not accepted a request."""


ERRORS = (OSError, EOFError, Refused, amqp10.Closed, stream.Closed)


def mark(number: int) -> bytes:
    """The end of a body. It has the number twice, because a frame boundary may split one."""
    return b"<<%08d>>" % number * 2


@functools.cache
def padding(size: int) -> memoryview:
    """The start of a body of this size. It is incompressible."""
    return memoryview(random.Random(0).randbytes(size - len(mark(0))))


def parts(number: int, size: int) -> list:
    """A body in parts that fit into frames."""
    start = padding(size)
    return [*(start[at:at + FRAME_BYTES] for at in range(0, len(start), FRAME_BYTES)), mark(number)]


def expect(condition, response) -> None:
    if not condition:
        raise Refused(response)


class Client:
    """A connection. Subclasses have `publish`, which waits for the confirm, and `subscribe`, which reads no messages."""

    # The protocol's name among a node's listeners, and the options that enable it.
    listener = "amqp"
    settings = ()
    # Whether the protocol has only streams, which it reaches at their leader.
    is_log = False

    def __init__(self, port: int):
        self.socket = socket.create_connection(("127.0.0.1", port), STEP_TIMEOUT)
        self.socket.setsockopt(socket.IPPROTO_TCP, socket.TCP_NODELAY, 1)
        self.input = self.socket.makefile("rb")

    def __enter__(self):
        return self

    def __exit__(self, *_):
        self.input.close()
        self.socket.close()

    def write(self, *pieces) -> None:
        for piece in pieces:
            self.socket.sendall(piece)

    def read(self, size: int) -> bytes:
        if len(data := self.input.read(size)) < size:
            raise EOFError
        return data

    def await_messages(self, numbers: Iterable[int]) -> None:
        missing = set(numbers)
        data = b""
        while missing:
            expect(more := self.input.read1(1 << 20), f"closed without {missing} after {data[-200:]}")
            data = data[-200:] + more
            missing -= set(map(int, MARK.findall(data)))


class Amqp091(Client):
    def __init__(self, port: int):
        super().__init__(port)
        self.published = 0
        self.write(b"AMQP\0\0\x09\x01")
        self.receive()
        self.call(spec.Connection.StartOk({}, response="\0guest\0guest"), 0)
        self.send(spec.Connection.TuneOk(16, 131072, 0), 0)
        self.call(spec.Connection.Open(), 0)
        self.call(spec.Channel.Open())
        self.call(spec.Confirm.Select())

    def send(self, method, channel: int = 1) -> None:
        self.write(frame.Method(channel, method).marshal())

    def read_frame(self) -> tuple[bytes, bytes]:
        header = self.read(7)
        return header, self.read(int.from_bytes(header[3:]) + 1)

    def receive(self):
        method = frame.decode_frame(b"".join(self.read_frame()))[1].method
        expect(not isinstance(method, spec.Connection.Close | spec.Channel.Close | spec.Basic.Nack | spec.Basic.Return), method)
        return method

    def call(self, method, channel: int = 1):
        self.send(method, channel)
        return self.receive()

    def publish(self, queue: str, number: int, size: int) -> None:
        self.publish_all("", [queue], [number], size)

    def publish_all(self, exchange: str, keys: list[str], numbers: Iterable[int], size: int) -> None:
        """Publishes each number with each key, and waits for the confirms."""
        header = frame.Header(1, size, spec.BasicProperties(delivery_mode=2)).marshal()
        unconfirmed = set()
        for number in numbers:
            for key in keys:
                self.write(frame.Method(1, spec.Basic.Publish(0, exchange, key, mandatory=True)).marshal() + header)
                for part in parts(number, size):
                    self.write(b"".join([struct.pack(">BHI", 3, 1, len(part)), part, b"\xce"]))
                self.published += 1
                unconfirmed.add(self.published)
                self.await_confirms(unconfirmed, 500)
        self.await_confirms(unconfirmed, 0)

    def await_confirms(self, unconfirmed: set[int], left: int) -> None:
        while len(unconfirmed) > left:
            if isinstance(ack := self.receive(), spec.Basic.Ack):
                unconfirmed -= {it for it in unconfirmed if it <= ack.delivery_tag} if ack.multiple else {ack.delivery_tag}

    def subscribe(self, queue: str, is_stream: bool, _number: int) -> None:
        self.call(spec.Basic.Qos(prefetch_count=PREFETCH))
        self.call(spec.Basic.Consume(queue=queue, arguments={"x-stream-offset": "first"} if is_stream else {}))

    def drain(self, queues: list[str], numbers: Iterable[int], size: int, is_stream: bool = False) -> None:
        """Consumes until each queue has delivered each number."""
        missing = {(queue, number) for number in numbers for queue in queues}
        self.call(spec.Basic.Qos(prefetch_count=100))
        for queue in queues:
            self.send(spec.Basic.Consume(0, queue, queue, nowait=True, arguments={"x-stream-offset": "first"} if is_stream else {}))
        while missing:
            delivery = self.receive()
            assert int.from_bytes(self.read_frame()[1][4:12]) == size
            left = size
            end = b""
            while left:
                payload = self.read_frame()[1]
                left -= len(payload) - 1
                end = end[-30:] + payload[-30:-1]
            missing.discard((delivery.consumer_tag, int(MARK.findall(end)[-1])))
            self.send(spec.Basic.Ack(delivery.delivery_tag))


class Amqp10(Client):
    def __init__(self, port: int):
        super().__init__(port)
        self.wire = amqp10.Client(port, transport=self.socket)

    def publish(self, queue: str, number: int, size: int) -> None:
        sender = self.wire.sender(f"/queues/{queue}")
        sender.await_credit()
        start = amqp10.message(header={"durable": True}) + b"\0\x53\x75\xb0" + stream.u32(size)
        sender.transfer(start, id=0, tag=b"0", format=0, more=True)
        *first, last = parts(number, size)
        for part in first:
            sender.transfer(part, more=True)
        sender.transfer(last)
        expect((outcome := sender.outcome(0)) == "accepted", outcome)

    def subscribe(self, queue: str, is_stream: bool, _number: int) -> None:
        name = "rabbitmq:stream-offset-spec"
        start = amqp10.symbolic({name: amqp10.Described(name, "first")})
        self.wire.receiver(f"/queues/{queue}", PREFETCH, filter=start if is_stream else None)


class Stomp(Client):
    listener = "stomp"
    settings = ("stomp.listen=127.0.0.1:0",)

    def __init__(self, port: int):
        super().__init__(port)
        self.write(b"CONNECT\naccept-version:1.2\nhost:/\nlogin:guest\npasscode:guest\n\n\0")
        self.receive(b"CONNECTED")

    def receive(self, command: bytes) -> None:
        received = b"".join(iter(lambda: self.read(1), b"\0"))
        expect(received.lstrip().startswith(command), received)

    def publish(self, queue: str, number: int, size: int) -> None:
        head = f"SEND\ndestination:/amq/queue/{queue}\npersistent:true\nreceipt:1\ncontent-length:{size}\n\n"
        self.write(head.encode(), padding(size), mark(number) + b"\0")
        self.receive(b"RECEIPT")

    def subscribe(self, queue: str, is_stream: bool, _number: int) -> None:
        start = "x-stream-offset:first\n" if is_stream else ""
        self.write(f"SUBSCRIBE\nid:1\nreceipt:1\ndestination:/amq/queue/{queue}\nack:client\nprefetch-count:{PREFETCH}\n{start}\n\0".encode())
        self.receive(b"RECEIPT")


class Mqtt(Client):
    """Reaches queues through `amq.topic`. Each QoS 1 subscriber has a session and its own topic, and a subscription with
    QoS 0 takes the place of a stream."""

    listener = "mqtt"
    settings = ("mqtt.listen=127.0.0.1:0",)

    def send(self, kind: int, *pieces) -> None:
        header = [kind]
        length = sum(map(len, pieces))
        while length >= 0x80:
            header.append(length & 0x7F | 0x80)
            length >>= 7
        self.write(bytes([*header, length]), *pieces)

    def connect(self, name: str, is_clean: bool) -> bool:
        """Returns whether the session exists."""
        self.send(0x10, b"\0\4MQTT\4" + bytes([0xC0 | is_clean << 1, 0, 0]) + b"".join(map(kafka.string, [name, "guest", "guest"])))
        expect((reply := self.read(4))[3] == 0, reply)
        return bool(reply[2])

    def publish(self, queue: str, number: int, size: int) -> None:
        self.connect(f"publisher-{number}", is_clean=True)
        self.send(0x32, kafka.string(f"{queue}/{number // PREFETCH}") + b"\0\1", padding(size), mark(number))
        expect((reply := self.read(4))[0] == 0x40, reply)

    def subscribe(self, queue: str, is_stream: bool, number: int) -> None:
        if not self.connect(f"{queue}-{number}", is_clean=is_stream):
            self.send(0x82, b"\0\1" + (kafka.string("#") + b"\0" if is_stream else kafka.string(f"{queue}/{number}") + b"\1"))
            expect((reply := self.read(5))[4] < 2, reply)


class Stream(Client):
    listener = "stream"
    settings = ("stream.listen=127.0.0.1:0", "stream.frame-max=16MiB")
    is_log = True

    def __init__(self, port: int):
        self.wire = stream.Client(port)
        self.socket = self.wire.socket
        self.socket.settimeout(STEP_TIMEOUT)
        self.input = self.wire.file

    def publish(self, queue: str, number: int, size: int) -> None:
        expect((code := self.wire.code("declare_publisher", b"\0", "", queue)) == stream.OK, code)
        head = struct.pack(">HHBIQI4sI", stream.KEYS["publish"], 1, 0, 1, 1, size + 8, b"\0\x53\x75\xb0", size)
        self.write(stream.u32(len(head) + size) + head, padding(size), mark(number))
        expect((reply := self.read(6))[5] == stream.KEYS["confirm"], reply)

    def subscribe(self, queue: str, _is_stream: bool, _number: int) -> None:
        expect((code := self.wire.subscribe(0, queue, credit=PREFETCH)) == stream.OK, code)


class Kafka(Client):
    listener = "kafka"
    settings = ("kafka.listen=127.0.0.1:0", 'kafka.mechanisms=["ANONYMOUS"]')
    is_log = True
    lock = threading.Lock()

    @staticmethod
    @functools.cache
    def batch_start(size: int) -> tuple[bytes, int]:
        """The checksummed part of a batch up to the mark, and its checksum, which takes seconds."""
        record = kafka.record(0, bytes(padding(size)) + mark(0)).removesuffix(mark(0) + b"\0")
        start = struct.pack(">hiqqqhii", 0, 0, 1000, 1000, -1, -1, -1, 1) + record
        return start, kafka.crc32c(start)

    def send(self, key: int, version: int, *pieces) -> None:
        self.write(struct.pack(">ihhih", 10 + sum(map(len, pieces)), key, version, 0, 0), *pieces)

    def publish(self, queue: str, number: int, size: int) -> None:
        with self.lock:
            start, checksum = self.batch_start(size)
        end = mark(number) + b"\0"
        length = len(start) + len(end)
        partition = struct.pack(">iiqiibI", 0, length + 21, 0, length + 9, -1, 2, kafka.crc32c(end, checksum))
        self.send(0, 8, struct.pack(">hhi", -1, -1, 120_000) + kafka.array(kafka.string(queue) + kafka.array(partition)), start, end)
        response = self.read(int.from_bytes(self.read(4)))
        expect(struct.unpack_from(">h", response, 16 + len(kafka.string(queue))) == (0,), response)

    def subscribe(self, queue: str, _is_stream: bool, _number: int) -> None:
        for offset in range(PREFETCH):
            topics = kafka.array(kafka.string(queue) + kafka.array(struct.pack(">iqi", 0, offset, 1 << 20)))
            self.send(1, 4, struct.pack(">iiiib", -1, 120_000, 1, 50 << 20, 0) + topics)
