"""AMQP 1.0 with the client of tests/amqp10."""

import select
import time
import urllib.parse

from tests.amqp10 import wire
from tests.generated import settings
from tests.generated.clients import base
from tests.generated.ledger import Message
from tests.generated.plan import Publisher

HEARTBEAT_SECONDS = 20
EMPTY_FRAME = bytes([0, 0, 0, 8, 2, 0, 0, 0])
# The outcome of each verdict, and its fields.
OUTCOMES = {"ack": ("accepted", {}), "reject": ("rejected", {}), "release": ("released", {}), "fail": ("modified", {"failed": True}),
            "decline": ("modified", {"undeliverable": True})}


def quoted(name: str) -> str:
    return urllib.parse.quote(name, safe="")


def bare_message(message: Message, key: str) -> bytes:
    application = {name: value for name, value in base.headers_of(message, key).items() if not name.startswith("x-")}
    properties = {"group_id": message.group} if message.group else None
    return wire.message(base.body_of(message.id, message.size), properties=properties, application=application)


def encode(message: Message, key: str) -> bytes:
    """The sections of a message. Headers that instruct the broker are annotations."""
    annotations = {name: value for name, value in base.headers_of(message, key).items() if name.startswith("x-") and name != "x-group-id"}
    priority = None if message.priority is None else wire.ubyte(message.priority)
    header = {"durable": True, "priority": priority, "ttl": message.ttl_ms}
    return wire.message(header=header, annotations=annotations) + bare_message(message, key)


class Sender(base.Sender):
    def __init__(self, ports: dict[str, int], publisher: Publisher) -> None:
        self.route = publisher.route
        self.client = wire.Client(ports["amqp"], container=publisher.name)
        key = quoted(self.route.key)
        self.link = self.client.sender(f"/exchanges/{self.route.exchange}/{key}" if self.route.exchange else f"/queues/{key}")

    def send(self, batch: list[Message], commits: bool) -> None:
        for message in batch:
            message.overhead = len(bare_message(message, self.route.key)) - message.size
        numbers = [self.link.send(encode(message, self.route.key)) for message in batch]
        for number, message in zip(numbers, batch, strict=True):
            outcome = self.link.outcome(number)
            # `released` means that the message had no route.
            base.answer(message, "confirmed" if outcome == "accepted" else "refused")
        # The client keeps the dispositions that cover several messages.
        self.client.frames = [it for it in self.client.frames if it.kind != "disposition"]

    def drop(self) -> None:
        self.client.close()


class Receiver(base.Receiver):
    def connect(self, ports: dict[str, int]) -> None:
        self.client = wire.Client(ports["amqp"], container=self.consumer.name)
        self.held = 0
        self.heartbeat_due = time.monotonic() + HEARTBEAT_SECONDS

    def attach(self) -> None:
        filters = {}
        if self.consumer.colour:
            filters["jms-selector"] = wire.Described("apache.org:selector-filter:string", settings.selector(self.consumer.colour))
        if self.queue.type == "stream":
            filters["rabbitmq:stream-offset-spec"] = wire.Described("rabbitmq:stream-offset-spec", "first")
        priority = self.consumer.priority
        attach = {"properties": wire.symbolic({"rabbitmq:priority": wire.int32(priority)})} if priority else None
        self.link = self.client.receiver(f"/queues/{quoted(self.queue.name)}", self.consumer.prefetch, attach=attach,
                                         filter=wire.symbolic(filters) or None)

    def keep_alive(self) -> None:
        if time.monotonic() > self.heartbeat_due:
            self.heartbeat_due = time.monotonic() + HEARTBEAT_SECONDS
            self.client.socket.sendall(EMPTY_FRAME)

    def receive(self, timeout: float) -> base.Incoming | None:
        self.keep_alive()
        while not any(it.kind in ("transfer", "detach", "end", "close") for it in self.client.frames):
            self.client.frames.clear()
            if not select.select([self.client.socket], [], [], timeout)[0]:
                return None
            self.client.read_frame()
        message = self.link.receive()
        self.held += 1
        return base.Incoming(message.data, message.id, not (message.header and message.header.first_acquirer))

    def settle(self, incoming: base.Incoming, verdict: str) -> None:
        outcome, fields = OUTCOMES[verdict]
        self.client.settle(outcome, incoming.tag, **fields)
        self.held -= 1
        self.link.grant(self.consumer.prefetch - self.held)

    def close(self) -> None:
        self.link.detach()
        self.client.send("close")
        self.client.receive("close")

    def drop(self) -> None:
        self.client.close()
