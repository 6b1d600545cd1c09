"""Runs the same loads on RabbitMQ and on three nodes of $WARREN, one broker at a time, and prints the median rates.

Usage: versus.py HOST PORT SECONDS

One connection publishes to the stream's leader with confirms, and then reads everything back. The client sends prepared
frames and reads only the headers of chunks, so that it leaves the CPUs to the brokers.
"""

import statistics
import sys
import time

from tests.stream.harness import StreamCluster
from tests.stream.wire import FIRST, OK, Client, data, entry, u8, u16, u32, u64

# The defaults of RabbitMQ's Java client.
FRAME = 100
WINDOW = 10_000
CREDIT = 10
# The disk space of one load on each node.
MAX_BYTES = 512 << 20
# RabbitMQ's chunks exceed the negotiated frame size.
MAX_FRAME = 32 << 20
ROUNDS = 3
# The name, the size of a body, and the publisher's name.
LOADS = [("100 B", 100, ""), ("1 KiB", 1024, ""), ("100 B, deduplicated", 100, "p")]


def publish(client, size, seconds):
    """Returns the number of messages, and their rate."""
    message = entry(data(bytes(size)))
    frame = bytearray(entry(u16(2) + u16(1) + u8(0) + u32(FRAME) + b"".join(u64(n) + message for n in range(FRAME))))
    sent = 0
    confirmed = 0
    start = time.monotonic()
    while True:
        while sent - confirmed < WINDOW and time.monotonic() < start + seconds and sent * size < MAX_BYTES:
            # The frame's number becomes bytes 3 to 6 of each publishing ID.
            for position, byte in enumerate(u32(sent // FRAME), 13 + 3):
                frame[position::8 + len(message)] = bytes([byte]) * FRAME
            client.socket.sendall(frame)
            sent += FRAME
        if confirmed == sent:
            return sent, sent / (time.monotonic() - start)
        confirmed += client.receive("confirm").unpack("BI")[1]


def consume(client, stream, count):
    received = 0
    frame = memoryview(bytearray(MAX_FRAME))
    start = time.monotonic()
    client.send("subscribe", u32(0), u8(0), stream, FIRST, u16(CREDIT))
    while received < count:
        size = int.from_bytes(client.file.read(4))
        assert client.file.readinto(frame[:size]) == size > 0
        if frame[:2] == u16(8):
            client.send("credit", u8(0), u16(1))
            received += int.from_bytes(frame[9:13])
    assert received == count
    return count / (time.monotonic() - start)


def measure(host, port, size, reference, seconds):
    """The rates of publishing and of consuming."""
    client = Client(port, host=host)
    reader = Client(port, host=host)
    assert client.code("create", "load", {"queue-leader-locator": "client-local", "initial-cluster-size": "3"}) == OK
    assert client.code("declare_publisher", u8(0), reference, "load") == OK
    count, published = publish(client, size, seconds)
    consumed = consume(reader, "load", count)
    reader.close()
    assert client.code("delete", "load") == OK
    client.close()
    return published, consumed


def main():
    host = sys.argv[1]
    port = int(sys.argv[2])
    seconds = float(sys.argv[3])
    print("| Messages per second | Warren | RabbitMQ 4.2 | Ratio |\n| --- | ---: | ---: | ---: |")
    with StreamCluster() as cluster:
        for name, size, reference in LOADS:
            brokers = [("127.0.0.1", cluster.listeners("stream")[0]), (host, port)]
            rounds = [[measure(*broker, size, reference, seconds) for broker in brokers] for _ in range(ROUNDS)]
            ours, theirs = (map(statistics.median, zip(*runs, strict=True)) for runs in zip(*rounds, strict=True))
            for direction, warren, rabbitmq in zip(("Publish", "Consume"), ours, theirs, strict=True):
                print(f"| {direction} {name} | {warren:,.0f} | {rabbitmq:,.0f} | {warren / rabbitmq:.1f}× |", flush=True)


if __name__ == "__main__":
    main()
