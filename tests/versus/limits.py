"""Measures what this machine's disk and loopback interface allow three nodes, without any broker."""

import contextlib
import mmap
import multiprocessing
import os
import socket
import statistics
import tempfile
import time
from typing import NamedTuple

NODES = 3
FILE_BYTES = 32 << 20
SECONDS = 1.0


class Limits(NamedTuple):
    """Times are in seconds, and bandwidths in bytes per second."""

    sync: float
    disk: float
    round_trip: float
    loopback: float

    def rate(self, size: int, unconfirmed: int) -> float:
        """The most messages per second. Every node stores each body, and it crosses four sockets: from the publisher, to
        two mirrors and to the consumer. A confirm takes a sync and two round trips."""
        return min(self.disk / size, self.loopback / (4 * size), unconfirmed / (self.sync + 2 * self.round_trip))

    def __str__(self) -> str:
        return (f"Each of {NODES} plain writers syncs 4 KiB in {self.sync * 1e3:.2f} ms, and writes {self.disk / 1e6:.0f} MB/s. "
                f"Loopback has a round trip of {self.round_trip * 1e3:.3f} ms, and carries {self.loopback / 1e6:.0f} MB/s.")


def syncs_per_second(size: int) -> float:
    """Overwrites a file in pieces of this size and syncs each one, with direct I/O where that is possible."""
    with tempfile.NamedTemporaryFile(prefix="warren-limits-") as file, mmap.mmap(-1, size) as piece:
        piece.write(os.urandom(size))
        file.write(bytes(FILE_BYTES))
        file.flush()
        os.fsync(file.fileno())
        descriptor = os.dup(file.fileno())
        with contextlib.suppress(OSError):
            os.dup2(os.open(file.name, os.O_WRONLY | os.O_DIRECT), descriptor)
        count = 0
        begun = time.monotonic()
        while time.monotonic() < begun + SECONDS:
            os.pwrite(descriptor, piece, count * size % FILE_BYTES)
            os.fdatasync(descriptor)
            count += 1
        return count / (time.monotonic() - begun)


def answer(listener: socket.socket, size: int) -> None:
    """Replies with one byte to every `size` bytes."""
    peer = listener.accept()[0]
    buffer = bytearray(size)
    while peer.recv_into(buffer, size, socket.MSG_WAITALL):
        peer.sendall(b"x")


def exchanges_per_second(size: int) -> float:
    """Sends this many bytes to another process, and waits for its reply."""
    with socket.create_server(("127.0.0.1", 0)) as listener:
        server = multiprocessing.get_context("fork").Process(target=answer, args=(listener, size))
        server.start()
        with socket.create_connection(listener.getsockname()) as peer:
            peer.setsockopt(socket.IPPROTO_TCP, socket.TCP_NODELAY, 1)
            count = 0
            begun = time.monotonic()
            payload = bytes(size)
            while time.monotonic() < begun + SECONDS:
                peer.sendall(payload)
                peer.recv(1)
                count += 1
            rate = count / (time.monotonic() - begun)
        server.join()
    return rate


def measure() -> Limits:
    """Takes about five seconds."""
    with multiprocessing.Pool(NODES) as writers:
        small, large = (statistics.mean(writers.map(syncs_per_second, [size] * NODES, 1)) for size in (4 << 10, 1 << 20))
    return Limits(1 / small, large * (1 << 20), 1 / exchanges_per_second(100), exchanges_per_second(4 << 20) * (4 << 20))


if __name__ == "__main__":
    print(measure())
