"""AMQP 0-9-1 with pika's asynchronous connection, which can pipeline confirms."""

import hashlib
import struct
from collections.abc import Callable
from typing import Any

import pika
from pika import spec
from tests.generated import settings, topology
from tests.generated.clients import base
from tests.generated.ledger import Message
from tests.generated.plan import Publisher

CONSUMER_TAG = "c"


class Connection:
    """A connection with one channel. Its event loop runs only while the caller waits."""

    def __init__(self, port: int, name: str) -> None:
        self.error: object = None
        parameters = pika.ConnectionParameters(base.HOST, port, heartbeat=0, client_properties={"connection_name": name})
        self.pika = pika.SelectConnection(parameters, self.wake, self.fail, self.fail)
        try:
            self.wait(lambda: self.pika.is_open)
            self.channel = self.pika.channel(on_open_callback=self.wake)
            self.channel.add_on_close_callback(self.fail)
            self.channel.add_on_cancel_callback(lambda frame: self.fail(None, frame.method))
            self.wait(lambda: self.channel.is_open)
        except base.Broken:
            self.drop()
            raise

    def wake(self, *_: object) -> None:
        self.pika.ioloop.stop()

    def fail(self, _: object, error: object) -> None:
        self.error = self.error or error
        self.wake()

    def run(self, timeout: float) -> None:
        """Handles events until a callback wakes the caller."""
        timer = self.pika.ioloop.call_later(timeout, self.wake)
        self.pika.ioloop.start()
        self.pika.ioloop.remove_timeout(timer)

    def poll(self, timeout: float = 0.5) -> None:
        if self.error:
            raise base.Broken(repr(self.error))
        self.run(timeout)

    def wait(self, condition: Callable[[], object]) -> None:
        base.await_condition(condition, self.poll)

    def call(self, method: Callable[..., object], *arguments: Any, **options: Any) -> None:
        """Sends a request, and waits for its reply."""
        replies = []
        method(*arguments, **options, callback=lambda frame: (replies.append(frame), self.wake()))
        self.wait(lambda: replies)

    def close(self) -> None:
        self.pika.close()
        base.await_condition(lambda: self.pika.is_closed, lambda: self.run(0.5))
        errors = pika.exceptions
        if not isinstance(self.error, errors.ConnectionClosedByClient | errors.ChannelClosedByClient):
            raise base.Broken(repr(self.error))

    def drop(self) -> None:
        if not self.pika.is_closed and self.pika._transport:
            # pika has no public way to close only the socket.
            self.pika._terminate_stream(ConnectionAbortedError())
            base.await_condition(lambda: self.pika.is_closed, lambda: self.run(0.5))
        self.pika.ioloop.close()


def properties_of(message: Message, key: str) -> pika.BasicProperties:
    expiration = None if message.ttl_ms is None else str(message.ttl_ms)
    return pika.BasicProperties(delivery_mode=2, headers=base.headers_of(message, key), priority=message.priority, expiration=expiration)


class Sender(base.Sender):
    def __init__(self, ports: dict[str, int], publisher: Publisher) -> None:
        self.publisher = publisher
        self.connection = Connection(ports["amqp"], publisher.name)
        self.channel = self.connection.channel
        self.published = 0
        self.unanswered: dict[int, Message] = {}
        if publisher.style == "transaction":
            self.connection.call(self.channel.tx_select)
        else:
            self.connection.call(self.channel.confirm_delivery, self.on_confirm)

    def on_confirm(self, frame: pika.frame.Method) -> None:
        method = frame.method
        tags = [it for it in self.unanswered if it <= method.delivery_tag] if method.multiple else [method.delivery_tag]
        for tag in tags:
            if tag not in self.unanswered:
                self.connection.fail(None, f"a second answer for the publish {tag}")
                return
            base.answer(self.unanswered.pop(tag), "confirmed" if isinstance(method, spec.Basic.Ack) else "refused")
        self.connection.wake()

    def properties(self, message: Message, floor: int) -> pika.BasicProperties:
        properties = properties_of(message, self.publisher.route.key)
        if self.publisher.style == "resend":
            session = hashlib.sha256(self.publisher.name.encode()).digest()[:16]
            properties.headers["x-warren-sequence"] = session + struct.pack(">QQ", message.number, floor)
        return properties

    def send(self, batch: list[Message], commits: bool) -> None:
        route = self.publisher.route
        for message in batch:
            message.overhead = 0
            properties = self.properties(message, floor=batch[0].number)
            self.channel.basic_publish(route.exchange, route.key, base.body_of(message.id, message.size), properties)
            self.published += 1
            self.unanswered[self.published] = message
        if self.publisher.style == "transaction":
            self.connection.call(self.channel.tx_commit if commits else self.channel.tx_rollback)
            while self.unanswered:
                base.answer(self.unanswered.popitem()[1], "confirmed" if commits else "aborted")
        self.connection.wait(lambda: not self.unanswered)

    def drop(self) -> None:
        self.connection.drop()


class Receiver(base.Receiver):
    def connect(self, ports: dict[str, int]) -> None:
        self.connection = Connection(ports["amqp"], self.consumer.name)
        self.channel = self.connection.channel
        self.is_polling = False

    def attach(self) -> None:
        call = self.connection.call
        queue = self.queue
        if queue.is_temporary:
            call(self.channel.queue_declare, queue.name, durable=queue.lifetime != "transient", exclusive=queue.lifetime == "exclusive",
                 auto_delete=queue.lifetime == "auto-delete", arguments=queue.arguments)
            for binding in topology.bindings_of(self.plan, queue.name):
                call(self.channel.queue_bind, queue.name, binding.exchange, binding.key, binding.arguments)
        if self.consumer.style == "get":
            self.channel.add_callback(self.on_empty, [spec.Basic.GetEmpty], one_shot=False)
            return
        arguments = {"x-selector": self.consumer.colour and settings.selector(self.consumer.colour), "x-priority": self.consumer.priority,
                     "x-stream-offset": "first" if queue.type == "stream" else None}
        call(self.channel.basic_qos, prefetch_count=self.consumer.prefetch)
        if self.consumer.style == "transaction":
            call(self.channel.tx_select)
        call(self.channel.basic_consume, queue.name, self.on_message, auto_ack=self.consumer.style == "no-ack", consumer_tag=CONSUMER_TAG,
             arguments={name: value for name, value in arguments.items() if value is not None})

    def on_empty(self, _: object) -> None:
        self.is_polling = False

    def on_message(self, _channel: object, method: spec.Basic.Deliver, _properties: object, body: bytes) -> None:
        self.is_polling = False
        self.inbox.put(base.Incoming(body, method.delivery_tag, method.redelivered))
        self.connection.wake()

    def receive(self, timeout: float) -> base.Incoming | None:
        if self.inbox.empty():
            if self.consumer.style == "get" and not self.is_polling and not self.connection.error:
                self.is_polling = True
                self.channel.basic_get(self.queue.name, self.on_message)
            self.connection.poll(timeout)
        return super().receive(0)

    def settle(self, incoming: base.Incoming, verdict: str) -> None:
        if self.connection.error:
            raise base.Broken(repr(self.connection.error))
        if verdict in ("ack", "forward"):
            self.channel.basic_ack(incoming.tag)
        elif verdict == "nack":
            self.channel.basic_nack(incoming.tag)
        else:
            self.channel.basic_reject(incoming.tag, requeue=verdict == "fail")
        # pika writes only while its loop runs.
        self.connection.run(0)

    def forward(self, message: Message) -> None:
        target = self.consumer.forwards_to
        self.channel.basic_publish("", target, base.body_of(message.id, message.size), properties_of(message, target))

    def commit(self) -> bool:
        try:
            self.connection.call(self.channel.tx_commit)
        except base.Broken:
            if "partial tx completion" in str(self.connection.error):
                return False
            raise
        return True

    def cancel(self) -> None:
        # pika's own method would reject the deliveries that precede the reply.
        self.connection.call(self.channel._rpc, spec.Basic.Cancel(CONSUMER_TAG), acceptable_replies=[spec.Basic.CancelOk])

    def flush(self) -> None:
        # pika discards the deliveries that follow a cancel, so a request to the same queue marks their end instead.
        self.connection.call(self.channel.queue_declare, self.queue.name, passive=True)

    def close(self) -> None:
        self.connection.close()

    def drop(self) -> None:
        self.connection.drop()
