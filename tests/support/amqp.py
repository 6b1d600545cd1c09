"""Ways to receive and publish with pika. A delivery is pika's triple of method, properties and body."""

import itertools
import threading
import time
from collections.abc import Callable

import pika
from tests.support.cluster import CONNECTION_ERRORS, PERSISTENT, TIMEOUT, Node, eventually


def ready(channel, queue: str) -> int:
    """The number of ready messages."""
    return channel.queue_declare(queue, passive=True).method.message_count


def get(channel, queue: str, auto_ack: bool = False, timeout: float = TIMEOUT) -> tuple:
    """Polls for the next delivery."""
    return eventually(f"in {queue}", lambda: (got := channel.basic_get(queue, auto_ack))[0] and got, timeout)


def drain(channel, queue: str) -> list[tuple]:
    """Gets and removes all ready messages."""
    return list(iter(lambda: channel.basic_get(queue, auto_ack=True), (None,) * 3))


def take(channel, queue: str, count: int, prefetch: int = 0, timeout: float = TIMEOUT, **options) -> list[tuple]:
    """Consumes and acknowledges `count` deliveries. Fails if none arrives for `timeout` seconds."""
    channel.basic_qos(prefetch_count=prefetch)
    deliveries = []
    for method, *content in itertools.islice(channel.consume(queue, inactivity_timeout=timeout, **options), count):
        assert method, f"only {len(deliveries)} of {count} messages arrived from {queue}"
        deliveries.append((method, *content))
        channel.basic_ack(method.delivery_tag)
    channel.cancel()
    return deliveries


def numbers(deliveries) -> list[int]:
    """The bodies as integers."""
    return [int(body) for _, _, body in deliveries]


class Consumer(threading.Thread):
    """Passes deliveries to the subclass's `handle`, which settles them. `failure` is the error that ended the thread."""

    def __init__(self, node: Node, queue: str, prefetch: int, reconnects: bool = False, **parameters):
        super().__init__(daemon=True)
        self.node = node
        self.queue = queue
        self.prefetch = prefetch
        self.reconnects = reconnects
        self.parameters = parameters
        self.over = threading.Event()
        self.failure = None

    def run(self) -> None:
        while not self.over.is_set():
            try:
                with self.node.channel(**self.parameters) as channel:
                    self.consume(channel)
            except Exception as error:
                if not (self.reconnects and isinstance(error, CONNECTION_ERRORS)):
                    print(f"the consumer of {self.queue} has ended: {error!r}")
                    self.failure = error
            if self.failure or not self.reconnects:
                return
            time.sleep(0.05)

    def consume(self, channel) -> None:
        channel.basic_qos(prefetch_count=self.prefetch)
        for method, properties, body in channel.consume(self.queue, inactivity_timeout=0.2):
            if method:
                self.handle(channel, method, properties, body)
            if self.over.is_set():
                break
        # Deliveries that were prefetched but not handled are requeued.
        channel.cancel()

    def stop(self) -> None:
        self.over.set()
        self.join(TIMEOUT)
        assert self.failure is None, self.failure


class PipelinedPublisher(threading.Thread):
    """Publishes the numbers from 1 without waiting. `confirmed` maps each confirmed number to the time of its confirm."""

    def __init__(self, node: Node, queue: str):
        super().__init__(daemon=True)
        self.queue = queue
        self.sent = 0
        self.is_ready = threading.Event()
        self.confirmed: dict[int, float] = {}
        # All numbers up to this one are confirmed.
        self.floor = 0
        self.connection = pika.SelectConnection(node.parameters(), lambda it: it.channel(on_open_callback=self.opened))
        self.start()
        assert self.is_ready.wait(TIMEOUT)

    def run(self) -> None:
        self.connection.ioloop.start()

    def opened(self, channel) -> None:
        self.channel = channel
        channel.confirm_delivery(self.answered, callback=lambda _: self.is_ready.set())

    def answered(self, frame) -> None:
        assert isinstance(frame.method, pika.spec.Basic.Ack), frame
        last = frame.method.delivery_tag
        now = time.monotonic()
        for number in range(self.floor + 1 if frame.method.multiple else last, last + 1):
            self.confirmed.setdefault(number, now)
        while self.floor + 1 in self.confirmed:
            self.floor += 1

    def send(self, count: int) -> None:
        """Runs on the publisher's thread; other threads call `publish`."""
        for _ in range(count):
            self.sent += 1
            self.channel.basic_publish("", self.queue, b"%d" % self.sent, PERSISTENT)

    def publish(self, count: int, before_sending: Callable[[], None] = lambda: None) -> None:
        """`before_sending` runs when the messages are encoded. pika writes to its socket only after that."""
        self.connection.ioloop.add_callback_threadsafe(lambda: (self.send(count), before_sending()))

    def stop(self) -> None:
        self.connection.ioloop.add_callback_threadsafe(self.connection.close)
