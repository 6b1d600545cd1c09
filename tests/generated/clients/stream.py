"""RabbitMQ's stream protocol with the client of tests/stream."""

import contextlib
import socket
import threading
import time

from tests.amqp10 import wire as amqp10_wire
from tests.generated.clients import amqp10, base
from tests.generated.ledger import Message
from tests.generated.plan import Publisher
from tests.stream import wire

# The number of chunks that a reader accepts in advance.
CREDIT = 10


def expect_ok(code: int) -> None:
    if code != wire.OK:
        raise base.Broken(f"response code {code}")


def data_in(encoded: bytes) -> bytes:
    """The body of an AMQP 1.0 message."""
    reader = amqp10_wire.Reader(encoded)
    while amqp10_wire.SECTIONS.get((section := reader.value()).descriptor) != "data":
        pass
    return section.value


class Sender(base.Sender):
    def __init__(self, ports: dict[str, int], publisher: Publisher) -> None:
        self.stream = publisher.route.key
        self.client = wire.Client(ports["stream"])
        expect_ok(self.client.code("declare_publisher", wire.u8(0), "", self.stream))

    def send(self, batch: list[Message], commits: bool) -> None:
        unanswered = {message.number: message for message in batch}
        for message in batch:
            self.client.send("publish", wire.u8(0), [wire.u64(message.number) + wire.entry(amqp10.encode(message, self.stream))])
        while unanswered:
            reader = self.client.receive("confirm")
            reader.unpack("B")
            for number in reader.array(lambda: reader.unpack("Q")):
                base.answer(unanswered.pop(number), "confirmed")

    def drop(self) -> None:
        self.client.close()


class Receiver(base.Receiver):
    def connect(self, ports: dict[str, int]) -> None:
        self.client = wire.Client(ports["stream"])

    def attach(self) -> None:
        expect_ok(self.client.subscribe(0, self.queue.name, wire.FIRST, CREDIT))
        self.client.socket.settimeout(None)
        threading.Thread(target=self.read, daemon=True).start()

    def read(self) -> None:
        try:
            while True:
                for _, _, encoded in self.client.chunk():
                    self.inbox.put(base.Incoming(data_in(encoded)))
                self.client.send("credit", wire.u8(0), wire.u16(1))
        except Exception as error:
            self.inbox.put(error)

    def drop(self) -> None:
        # This ends the reading thread, which holds the file's lock.
        with contextlib.suppress(OSError):
            self.client.socket.shutdown(socket.SHUT_RDWR)
        self.client.close()


def store_offsets(ports: dict[str, int], stream: str, names: list[str]) -> None:
    """Stores an offset for each of these consumers, as they do when they have read the stream."""
    client = wire.Client(ports["stream"])
    try:
        for name in names:
            client.send("store_offset", name, stream, wire.u64(0))
        base.await_condition(lambda: client.number("query_offset", names[-1], stream) == [wire.OK, 0], lambda: time.sleep(0.05))
    finally:
        client.close()
