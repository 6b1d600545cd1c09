"""The requests about the placement of partitions, which exist only with compact lengths and tagged fields."""

import io
import struct

from tests.kafka import wire

END = b"\0"


def int32(number: int) -> bytes:
    return struct.pack(">i", number)


def text(value: str) -> bytes:
    """Up to 126 bytes."""
    return bytes([len(value) + 1]) + value.encode()


def items(elements) -> bytes:
    """Up to 126 encoded elements, or None."""
    return b"\0" if elements is None else bytes([len(elements) + 1]) + b"".join(elements)


def numbers(values) -> bytes:
    return items(values and [int32(value) for value in values])


class Response(io.BytesIO):
    def number(self, size: int = 4) -> int:
        return int.from_bytes(self.read(size), signed=True)

    def length(self) -> int:
        byte = self.read(1)[0]
        return byte - 1 if byte < 0x80 else (byte & 0x7F) + ((self.length() + 1) << 7) - 1

    def text(self) -> str:
        return self.read(max(self.length(), 0)).decode()

    def numbers(self) -> list[int]:
        return [self.number() for _ in range(self.length())]

    def structures(self, fields) -> list:
        return [(fields(), self.read(1))[0] for _ in range(self.length())]

    def error(self) -> int:
        return (self.number(2), self.text())[0]

    def only_error(self) -> int:
        """The error of the only partition in a list of topics."""
        [(_, [(_, error)])] = self.structures(lambda: (self.text(), self.structures(lambda: (self.number(), self.error()))))
        return error


def call(client: wire.Client, key: int, version: int, body: bytes) -> Response:
    """Returns the response after its throttle time."""
    return Response(client.call(key, version, END + body + END)[5:])


def reassign(client: wire.Client, topic: str, brokers: list[int] | None, may_resize: bool = True) -> int:
    """Moves partition 0, or cancels its move. Returns the error code."""
    topics = items([text(topic) + items([int32(0) + numbers(brokers) + END]) + END])
    response = call(client, 45, 1, int32(30_000) + bytes([may_resize]) + topics)
    response.read(1)
    return response.error() or response.only_error()


def reassignments(client: wire.Client) -> dict:
    """By topic: the index, the replicas, the added and the removed replicas of each moving partition."""
    it = call(client, 46, 0, int32(30_000) + items(None))
    assert it.error() == 0
    return dict(it.structures(lambda: (it.text(), it.structures(lambda: (it.number(), it.numbers(), it.numbers(), it.numbers())))))


def elect(client: wire.Client, topic: str, is_unclean: bool = False) -> int:
    """Elects the leader of partition 0. Returns the error code."""
    response = call(client, 43, 2, bytes([is_unclean]) + items([text(topic) + numbers([0]) + END]) + int32(30_000))
    return response.number(2) or response.only_error()


def describe(client: wire.Client, topics: list[str], limit: int = 2000, cursor: tuple[str, int] | None = None) -> tuple:
    """One page of topics, each as its name, its error and its partitions' indexes, and the next cursor."""
    start = b"\xff" if cursor is None else b"\1" + text(cursor[0]) + int32(cursor[1]) + END
    it = call(client, 75, 0, items([text(topic) + END for topic in topics]) + int32(limit) + start)

    def partition() -> int:
        _ = it.number(2)
        index = it.number()
        _ = it.read(8)
        for _ in range(5):
            it.numbers()
        return index

    def topic() -> tuple:
        error = it.number(2)
        name = it.text()
        _ = it.read(17)
        indexes = it.structures(partition)
        _ = it.number()
        return name, error, indexes

    return it.structures(topic), (it.text(), it.number()) if it.number(1) > 0 else None
