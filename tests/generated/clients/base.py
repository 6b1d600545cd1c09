"""The interface of each protocol's publisher and consumer, and the content of messages."""

import abc
import queue
import time
from collections.abc import Callable
from dataclasses import dataclass, field
from typing import Any

from tests.generated.ledger import Message
from tests.generated.plan import Consumer, Plan, Publisher

# Longer than any fault, and than the broker's own timeouts.
TIMEOUT = 90.0
HOST = "127.0.0.1"


class Broken(Exception):
    """The broker has ended the session, or has not answered in time."""


@dataclass(frozen=True)
class Incoming:
    body: bytes
    # The protocol's handle for settling the message.
    tag: Any = None
    redelivered: bool | None = None
    # Its consumer can be busy for a long time after that, for example with a commit.
    arrived: float = field(default_factory=time.monotonic)


def body_of(name: str, size: int) -> bytes:
    """The message's ID and a space, repeated up to the size."""
    unit = f"{name} ".encode()
    return (unit * (size // len(unit) + 1))[:size]


def name_in(body: bytes) -> str:
    return body[:40].partition(b" ")[0].decode(errors="replace")


def headers_of(message: Message, key: str) -> dict[str, Any]:
    """The headers, with the routing key for headers exchanges."""
    headers = {"route": key, "colour": message.colour, "x-group-id": message.group, "x-deduplication-header": message.key,
               "x-kafka-key": message.key, "x-delay": message.delay_ms}
    return {name: value for name, value in headers.items() if value is not None}


def answer(message: Message, outcome: str) -> None:
    message.answered = time.monotonic()
    message.outcome = outcome


class Sender(abc.ABC):
    """A publisher's connection. `ports` has the node's listeners by protocol."""

    @abc.abstractmethod
    def __init__(self, ports: dict[str, int], publisher: Publisher) -> None: ...

    @abc.abstractmethod
    def send(self, batch: list[Message], commits: bool) -> None:
        """Publishes the messages, and records each outcome. A transaction is aborted unless `commits` is set."""

    @abc.abstractmethod
    def drop(self) -> None:
        """Closes the socket without a handshake."""


class Receiver(abc.ABC):
    """A consumer's connection. Its library puts deliveries, and the error that ends it, into `inbox`."""

    # Whether `flush` ends the subscription.
    cancels_to_flush: bool = False

    def __init__(self, ports: dict[str, int], plan: Plan, consumer: Consumer) -> None:
        self.plan = plan
        self.consumer = consumer
        self.queue = plan.queue(consumer.queue)
        self.inbox: queue.SimpleQueue[Incoming | Exception] = queue.SimpleQueue()
        self.connect(ports)

    @abc.abstractmethod
    def connect(self, ports: dict[str, int]) -> None:
        """Opens the connection without causing a delivery."""

    @abc.abstractmethod
    def attach(self) -> None:
        """Subscribes, and waits for the broker's reply."""

    def receive(self, timeout: float) -> Incoming | None:
        try:
            item = self.inbox.get(timeout=timeout)
        except queue.Empty:
            return None
        if isinstance(item, Exception):
            raise item
        return item

    def settle(self, incoming: Incoming, verdict: str) -> None:
        """Sends a verdict. The readers of logs have none."""

    def forward(self, message: Message) -> None:
        """Publishes a copy of a message to the consumer's target, in its transaction."""
        raise NotImplementedError

    def commit(self) -> bool:
        """Commits the transaction of the verdicts so far. Returns false if the broker has refused that, which ends the session."""
        raise NotImplementedError

    def cancel(self) -> None:
        """Ends the subscription. When this returns, all its deliveries are in the inbox."""
        raise NotImplementedError

    def flush(self) -> None:
        """Waits until the messages that the broker has sent to a no-ack consumer are in the inbox."""

    def close(self) -> None:
        """Leaves in order. When this returns, the broker has received all verdicts."""
        self.drop()

    @abc.abstractmethod
    def drop(self) -> None:
        """Closes the socket without a handshake."""


def await_condition(condition: Callable[[], object], poll: Callable[[], object]) -> None:
    """Calls `poll`, which waits briefly and raises the connection's error, until the condition holds."""
    deadline = time.monotonic() + TIMEOUT
    while not condition():
        if time.monotonic() > deadline:
            raise Broken(f"no reply within {TIMEOUT} s")
        poll()
