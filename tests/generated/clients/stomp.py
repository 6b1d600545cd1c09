"""STOMP 1.2 with stomp.py."""

import contextlib
import itertools
import socket
import threading
from collections.abc import Callable

import stomp
from tests.generated import settings
from tests.generated.clients import base
from tests.generated.ledger import Message
from tests.generated.plan import Publisher


class Connection(stomp.ConnectionListener):
    """A connection whose callbacks run on the library's thread."""

    def __init__(self, port: int, deliver: Callable[[base.Incoming | Exception], None] = lambda _: None) -> None:
        self.deliver = deliver
        self.error: str | None = None
        self.changed = threading.Event()
        self.is_open = False
        self.numbers = itertools.count()
        # The messages that each outstanding receipt confirms.
        self.receipts: dict[str, list[Message]] = {}
        self.stomp = stomp.Connection12([(base.HOST, port)], vhost="/", auto_decode=False, reconnect_attempts_max=1)
        self.stomp.set_listener("", self)
        self.stomp.connect("guest", "guest")
        self.wait(lambda: self.is_open)

    def on_connected(self, _: stomp.utils.Frame) -> None:
        self.is_open = True
        self.changed.set()

    def on_message(self, frame: stomp.utils.Frame) -> None:
        self.deliver(base.Incoming(frame.body, frame.headers.get("ack"), frame.headers.get("redelivered") == "true"))

    def on_receipt(self, frame: stomp.utils.Frame) -> None:
        receipt = frame.headers["receipt-id"]
        for message in self.receipts[receipt]:
            base.answer(message, "confirmed")
        del self.receipts[receipt]
        self.changed.set()

    def on_error(self, frame: stomp.utils.Frame) -> None:
        self.fail(f"{frame.headers} {frame.body!r}")

    def on_disconnected(self) -> None:
        self.fail("the socket was closed")

    def fail(self, error: str) -> None:
        self.error = self.error or error
        self.deliver(base.Broken(self.error))
        self.changed.set()

    def receipt(self, *messages: Message) -> str:
        name = str(next(self.numbers))
        self.receipts[name] = list(messages)
        return name

    def poll(self) -> None:
        if self.error:
            raise base.Broken(self.error)
        self.changed.wait(0.5)
        self.changed.clear()

    def wait(self, condition: Callable[[], object]) -> None:
        base.await_condition(condition, self.poll)

    def await_receipts(self) -> None:
        self.wait(lambda: not self.receipts)

    def drop(self) -> None:
        with contextlib.suppress(OSError, AttributeError):
            self.stomp.transport.socket.shutdown(socket.SHUT_RDWR)


def queue_destination(name: str) -> str:
    return "/amq/queue/" + name.replace("/", "%2F")


class Sender(base.Sender):
    def __init__(self, ports: dict[str, int], publisher: Publisher) -> None:
        self.publisher = publisher
        self.connection = Connection(ports["stomp"])

    def send(self, batch: list[Message], commits: bool) -> None:
        route = self.publisher.route
        client = self.connection.stomp
        destination = f"/exchange/{route.exchange}/{route.key}" if route.exchange else queue_destination(route.key)
        transaction = client.begin() if self.publisher.style == "transaction" else None
        for message in batch:
            message.overhead = 0
            headers = base.headers_of(message, route.key)
            headers |= {"persistent": "true", "priority": message.priority, "expiration": message.ttl_ms}
            headers |= {"transaction": transaction} if transaction else {"receipt": self.connection.receipt(message)}
            client.send(destination, base.body_of(message.id, message.size),
                        headers={name: str(value) for name, value in headers.items() if value is not None})
        if transaction and commits:
            client.commit(transaction, receipt=self.connection.receipt(*batch))
        elif transaction:
            client.abort(transaction, receipt=self.connection.receipt())
            for message in batch:
                base.answer(message, "aborted")
        self.connection.await_receipts()

    def drop(self) -> None:
        self.connection.drop()


class Receiver(base.Receiver):
    cancels_to_flush = True

    def connect(self, ports: dict[str, int]) -> None:
        self.connection = Connection(ports["stomp"], self.inbox.put)

    def attach(self) -> None:
        consumer = self.consumer
        headers = {"prefetch-count": consumer.prefetch, "selector": consumer.colour and settings.selector(consumer.colour),
                   "x-priority": consumer.priority, "x-stream-offset": "first" if self.queue.type == "stream" else None,
                   "receipt": self.connection.receipt()}
        ack = "auto" if consumer.style == "no-ack" else "client-individual"
        self.connection.stomp.subscribe(queue_destination(self.queue.name), "s", ack,
                                        headers={name: str(value) for name, value in headers.items() if value is not None})
        self.connection.await_receipts()

    def settle(self, incoming: base.Incoming, verdict: str) -> None:
        if verdict == "ack":
            self.connection.stomp.ack(incoming.tag)
        else:
            self.connection.stomp.nack(incoming.tag, requeue="false" if verdict == "reject" else "true")

    def flush(self) -> None:
        self.connection.stomp.unsubscribe("s", receipt=self.connection.receipt())
        self.connection.await_receipts()

    def close(self) -> None:
        if self.consumer.style != "no-ack":
            self.flush()

    def drop(self) -> None:
        self.connection.drop()
