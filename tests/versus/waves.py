"""Clients that repeat the same work in the same batches, whatever the speed of the nodes.

Free-running clients let timing decide which messages share a turn, a log entry or a system call. Here, each *wave*
acknowledges the previous wave's deliveries and fills every publisher's window. The entry node is suspended until the whole
wave is in its sockets. The next wave begins when all messages are confirmed and delivered.
"""

import itertools
import os
import signal
from collections.abc import Callable

import pika
from pika.adapters.select_connection import IOLoop
from pika.channel import Channel
from tests.support.cluster import PERSISTENT, TIMEOUT, Node
from tests.versus.table import option

BODY_SIZE = 1024


class Clients:
    """The clients of a load. Unlike those of `warren bench`, they stay connected between runs, so logins are not counted."""

    def __init__(self, node: Node, queues: list[str], options: list[str]):
        self.loop = IOLoop()
        self.entry_pid = node.pid
        self.window = option(options, "--window", 1)
        self.prefetch = option(options, "--prefetch", 1)
        self.publishers: list[tuple[Channel, str]] = []
        self.connections: list[pika.SelectConnection] = []
        self.outstanding = 0
        self.numbers = itertools.count()
        self.undelivered: set[bytes] = set()
        self.unacknowledged: list[tuple[Channel, int]] = []
        self.failure: str | None = None
        for name, start in (("--publishers", self.start_publisher), ("--consumers", self.start_consumer)):
            for number in range(option(options, name, 1)):
                self.connect(node, start, queues[number % len(queues)])
        self.wait(len(self.connections))

    def connect(self, node: Node, start: Callable[[Channel, str], None], queue: str) -> None:
        self.connections.append(pika.SelectConnection(
            node.parameters(heartbeat=0, stack_timeout=TIMEOUT), custom_ioloop=self.loop,
            on_open_callback=lambda it: it.channel(on_open_callback=lambda channel: start(channel, queue))))

    def start_publisher(self, channel: Channel, queue: str) -> None:
        confirmed = 0

        def on_confirm(frame: pika.frame.Method) -> None:
            nonlocal confirmed
            if isinstance(frame.method, pika.spec.Basic.Nack):
                self.fail("a publish was rejected")
            # One queue confirms in order.
            self.complete(frame.method.delivery_tag - confirmed)
            confirmed = frame.method.delivery_tag

        self.publishers.append((channel, queue))
        channel.confirm_delivery(on_confirm, lambda _: self.complete())

    def start_consumer(self, channel: Channel, queue: str) -> None:
        def on_delivery(channel: Channel, delivery: pika.spec.Basic.Deliver, _: object, body: bytes) -> None:
            if body in self.undelivered:
                self.undelivered.remove(body)
                self.unacknowledged.append((channel, delivery.delivery_tag))
                self.complete()
            else:
                # A failover has repeated the delivery.
                channel.basic_ack(delivery.delivery_tag)

        # `Placement` may replace the queue.
        channel.add_on_cancel_callback(lambda _: channel.basic_consume(queue, on_delivery))
        channel.basic_qos(prefetch_count=self.prefetch)
        channel.basic_consume(queue, on_delivery, callback=lambda _: self.complete())

    def fail(self, reason: str) -> None:
        """Ends `wait` with an error. Pika would swallow an exception in a callback."""
        self.failure = reason
        self.loop.stop()

    def complete(self, events: int = 1) -> None:
        self.outstanding -= events
        if not self.outstanding:
            self.loop.stop()

    def wait(self, events: int) -> None:
        """Runs the clients until this many events are complete. Fails if they make no progress."""
        self.outstanding = events
        self.failure = None
        while (before := self.outstanding) > 0:
            timer = self.loop.call_later(TIMEOUT, self.loop.stop)
            self.loop.start()
            self.loop.remove_timeout(timer)
            if self.failure:
                raise RuntimeError(self.failure)
            if self.outstanding == before:
                raise TimeoutError(f"{before} of {events} replies, confirms and deliveries are missing")

    def flush(self) -> None:
        """Writes what the connections have buffered. Pika has no public way to ask for that."""
        while any(connection._get_write_buffer_size() for connection in self.connections):
            self.loop.call_later(0, self.loop.stop)
            self.loop.start()

    def acknowledge(self) -> None:
        while self.unacknowledged:
            channel, tag = self.unacknowledged.pop()
            channel.basic_ack(tag)
        self.flush()

    def run_wave(self) -> int:
        """Sends one wave, waits for its confirms and deliveries, and returns the number of its messages."""
        os.kill(self.entry_pid, signal.SIGSTOP)
        try:
            self.acknowledge()
            for channel, queue in self.publishers * self.window:
                body = next(self.numbers).to_bytes(BODY_SIZE)
                self.undelivered.add(body)
                channel.basic_publish("", queue, body, PERSISTENT)
            self.flush()
        finally:
            os.kill(self.entry_pid, signal.SIGCONT)
        messages = len(self.publishers) * self.window
        self.wait(2 * messages)
        return messages

    def run(self, messages: int) -> int:
        """Sends waves with at least this many messages, and returns their number."""
        sent = 0
        while sent < messages:
            sent += self.run_wave()
        return sent

    def close(self) -> None:
        self.acknowledge()
        connections = [it for it in self.connections if it.is_open]
        for connection in connections:
            connection.add_on_close_callback(lambda *_: self.complete())
            connection.close()
        self.wait(len(connections))
        self.loop.close()
