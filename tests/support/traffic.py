"""Light traffic through one queue, with the time of each confirm and delivery."""

import itertools
import threading
import time

import pika
from tests.support.cluster import confirming, in_background

GROUPS = 5


def longest_gap(times: list[float], begin: float, end: float) -> float:
    """The longest part of a period without any of these ascending times."""
    bounds = [begin, *(it for it in times if begin < it < end), end]
    return max(after - before for before, after in itertools.pairwise(bounds))


class Traffic:
    """A publisher that pauses for `pause` seconds after each confirm, and a consumer. Neither reconnects."""

    def __init__(self, queue: str, arguments: dict, publisher_uri: str, consumer_uri: str, pause: float):
        self.queue = queue
        self.confirms: list[float] = []
        # The time of each message's first delivery, by its number.
        self.deliveries: dict[int, float] = {}
        self._publisher_ends = threading.Event()
        self._consumer_ends = threading.Event()
        publishing = confirming(pika.BlockingConnection(pika.URLParameters(publisher_uri)))
        publishing.queue_declare(queue, durable=True, arguments=arguments)
        consuming = pika.BlockingConnection(pika.URLParameters(consumer_uri)).channel()
        consuming.basic_qos(prefetch_count=100)
        is_stream = arguments.get("x-queue-type") == "stream"
        consuming.basic_consume(queue, self._on_delivery, arguments={"x-stream-offset": "first"} if is_stream else None)
        self._publisher = in_background(lambda: self._publish(publishing, pause))
        self._consumer = in_background(lambda: self._consume(consuming))

    def _publish(self, channel, pause: float) -> None:
        while not self._publisher_ends.wait(pause):
            number = len(self.confirms)
            properties = pika.BasicProperties(delivery_mode=2, headers={"x-group-id": number % GROUPS})
            channel.basic_publish("", self.queue, str(number).encode(), properties, mandatory=True)
            self.confirms.append(time.monotonic())
        channel.connection.close()

    def _consume(self, channel) -> None:
        while not self._consumer_ends.is_set():
            channel.connection.process_data_events(0.2)
            assert channel.is_open and channel.consumer_tags, "the broker has ended the consumer"
        channel.connection.close()

    def _on_delivery(self, channel, method, _properties, body: bytes) -> None:
        self.deliveries.setdefault(int(body), time.monotonic())
        channel.basic_ack(method.delivery_tag)

    def errors(self) -> list[str]:
        """The errors that have ended a client, such as a closed connection or a rejected publish."""
        clients = {"publisher": self._publisher, "consumer": self._consumer}
        return [f"the {role} of {self.queue}: {it.exception()!r}" for role, it in clients.items() if it.done() and it.exception()]

    def longest_gap(self, begin: float, end: float) -> float:
        """The longest part of a period without a confirm, or without a delivery."""
        return max(longest_gap(list(times), begin, end) for times in (self.confirms, self.deliveries.values()))

    def finish(self, timeout: float) -> list[int]:
        """Ends both clients, and returns the confirmed messages that have not arrived within the timeout."""
        self._publisher_ends.set()
        self._publisher.exception(timeout)
        deadline = time.monotonic() + timeout
        while self._undelivered() and not self._consumer.done() and time.monotonic() < deadline:
            time.sleep(0.1)
        self._consumer_ends.set()
        self._consumer.exception(timeout)
        return self._undelivered()

    def _undelivered(self) -> list[int]:
        return [number for number in range(len(self.confirms)) if number not in self.deliveries]
