"""A minimal client for requests that no real client sends. It uses versions without tagged fields."""

import gzip
import socket
import struct


def string(text: str | None) -> bytes:
    return b"\xff\xff" if text is None else struct.pack(">h", len(text.encode())) + text.encode()


def array(*elements: bytes) -> bytes:
    return struct.pack(">i", len(elements)) + b"".join(elements)


def varint(number: int) -> bytes:
    rest = (number << 1) ^ (number >> 63)
    out = bytearray()
    while rest >= 0x80:
        out.append(rest & 0x7F | 0x80)
        rest >>= 7
    return bytes(out + bytes([rest]))


def crc_of_byte(crc: int) -> int:
    for _ in range(8):
        crc = crc >> 1 ^ (0x82F63B78 if crc & 1 else 0)
    return crc


CRC_TABLE = [crc_of_byte(byte) for byte in range(256)]


def crc32c(data: bytes, previous: int = 0) -> int:
    crc = previous ^ 0xFFFFFFFF
    for byte in data:
        crc = crc >> 8 ^ CRC_TABLE[crc & 0xFF ^ byte]
    return crc ^ 0xFFFFFFFF


def record(delta: int, value: bytes = b"v", key: bytes | None = None, time_delta: int = 0) -> bytes:
    keyed = varint(-1) if key is None else varint(len(key)) + key
    fields = b"\0" + varint(time_delta) + varint(delta) + keyed + varint(len(value)) + value + varint(0)
    return varint(len(fields)) + fields


def batch(*records: bytes, producer=(-1, -1, -1), attributes=0, count=None, times=(1000, 1000)) -> bytes:
    """`producer` is an ID, an epoch and a sequence number. The attribute 1 compresses with gzip."""
    count = len(records) if count is None else count
    payload = b"".join(records)
    payload = gzip.compress(payload) if attributes & 7 == 1 else payload
    checked = struct.pack(">hiqqqhii", attributes, count - 1, *times, *producer, count) + payload
    return struct.pack(">qiibI", 0, len(checked) + 9, -1, 2, crc32c(checked)) + checked


class Client:
    """One connection. Each method returns the error code of its only topic or partition, and the main results."""

    def __init__(self, address: str):
        host, port = address.rsplit(":", 1)
        self.socket = socket.create_connection((host, int(port)), 60)
        self.sent = 0
        self.input = self.socket.makefile("rb")

    def __enter__(self):
        return self

    def __exit__(self, *_):
        self.input.close()
        self.socket.close()

    def send(self, key: int, version: int, body: bytes) -> None:
        self.sent += 1
        frame = struct.pack(">hhi", key, version, self.sent) + string("wire") + body
        self.socket.sendall(struct.pack(">i", len(frame)) + frame)

    def receive(self) -> tuple[int, bytes]:
        """The next correlation ID and response. Raises `ConnectionError` if the broker closes the connection."""
        prefix = self.input.read(4)
        if not prefix:
            raise ConnectionResetError
        frame = self.input.read(int.from_bytes(prefix))
        return int.from_bytes(frame[:4]), frame[4:]

    def call(self, key: int, version: int, body: bytes) -> bytes:
        self.send(key, version, body)
        correlation, response = self.receive()
        assert correlation == self.sent
        return response

    def on_partition(self, key: int, version: int, head: bytes, topic: str, fields: bytes, tail: bytes = b"",
                     partition: int = 0, skip: int = 0) -> bytes:
        """Returns the partition's response after its index. `skip` bytes precede the response's topics."""
        body = head + array(string(topic) + array(struct.pack(">i", partition) + fields)) + tail
        return self.call(key, version, body)[skip + 4 + len(string(topic)) + 8:]

    @staticmethod
    def produce_request(topic: str, records: bytes, acks: int = -1, partition: int = 0) -> bytes:
        data = array(struct.pack(">ii", partition, len(records)) + records)
        return string(None) + struct.pack(">hi", acks, 30_000) + array(string(topic) + data)

    def produce(self, topic: str, records: bytes, acks: int = -1, partition: int = 0, version: int = 8) -> list:
        """The error and the base offset."""
        response = self.call(0, version, self.produce_request(topic, records, acks, partition))
        return list(struct.unpack_from(">hq", response, 4 + len(string(topic)) + 8))

    def rejected_records(self, topic: str, records: bytes) -> list:
        """The error of a batch, and the indexes of the records that caused it."""
        data = self.call(0, 8, self.produce_request(topic, records))[4 + len(string(topic)) + 8:]
        (error, count) = struct.unpack_from(">h24xi", data)
        position = 30
        indexes = []
        for _ in range(count):
            index, length = struct.unpack_from(">ih", data, position)
            indexes.append(index)
            position += 6 + max(length, 0)
        return [error, indexes]

    def fetch(self, topic: str, offset: int, max_bytes: int = 1 << 20, wait: int = 0, min_bytes: int = 1) -> list:
        """The error, the high watermark and the base offsets of the complete batches."""
        head = struct.pack(">iiiib", -1, wait, min_bytes, max_bytes, 0)
        data = self.on_partition(1, 4, head, topic, struct.pack(">qi", offset, max_bytes), skip=4)
        (error, end) = struct.unpack_from(">hq", data)
        records = data[26:]
        bases = []
        while len(records) >= 12 and len(records) >= (size := 12 + int.from_bytes(records[8:12])):
            bases.append(int.from_bytes(records[:8]))
            records = records[size:]
        return [error, end, bases]

    def list_offset(self, topic: str, timestamp: int) -> list:
        """The error, the timestamp and the offset."""
        data = self.on_partition(2, 1, struct.pack(">i", -1), topic, struct.pack(">q", timestamp))
        return list(struct.unpack_from(">hqq", data))

    def delete_records(self, topic: str, offset: int) -> list:
        """The new start of the log, and the error."""
        data = self.on_partition(21, 1, b"", topic, struct.pack(">q", offset), struct.pack(">i", 30_000), skip=4)
        return list(struct.unpack_from(">qh", data))

    def on_topic(self, key: int, version: int, topic: str, fields: bytes, tail: bytes = b"", times: int = 1) -> int:
        """The request names the topic this many times."""
        response = self.call(key, version, array(*[string(topic) + fields] * times) + struct.pack(">i", 30_000) + tail)
        return struct.unpack_from(">h", response, 8 + len(string(topic)))[0]

    def create(self, topic: str, partitions: int = 1, replicas: int = 1, config: dict | None = None, times: int = 1) -> int:
        configs = array(*(string(name) + string(value) for name, value in (config or {}).items()))
        return self.on_topic(19, 4, topic, struct.pack(">ih", partitions, replicas) + array() + configs, b"\0", times)

    def grow(self, topic: str, count: int, times: int = 1) -> int:
        return self.on_topic(37, 1, topic, struct.pack(">ii", count, -1), b"\0", times)

    def delete(self, topic: str, times: int = 1) -> int:
        return self.on_topic(20, 3, topic, b"", times=times)

    def new_producer(self) -> int:
        """A producer ID, or -1."""
        return struct.unpack_from(">q", self.call(22, 1, string(None) + struct.pack(">i", 1000)), 6)[0]
