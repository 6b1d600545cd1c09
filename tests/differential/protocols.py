"""The clients of STOMP, AMQP 1.0 and MQTT 5. Each connection has at most one consumer, and publishes persistent messages one by one."""

import struct
import types
import uuid
from typing import Any

from tests.amqp10 import wire as amqp10
from tests.differential.amqp091 import bodies
from tests.differential.connection import Connection, Recorder
from tests.differential.program import Step, Table
from tests.mqtt import packets
from tests.mqtt.packets import V5, Kind
from tests.stomp import wire as stomp

# Stands for an unlimited prefetch. No program has that many messages.
MAX_CREDIT = 1000


class Client(Connection):
    """Maps steps to the methods of a protocol."""

    def __init__(self, name: str, recorder: Recorder) -> None:
        super().__init__(name, recorder)
        self.source = ""
        # The frames that are not deliveries.
        self.replies: list[Any] = []

    async def run(self, step: Step) -> None:
        arguments = step.arguments
        match step.operation:
            case "publish":
                await self.publish(arguments["exchange"], arguments["routing_key"], bodies(arguments)[0])
            case "consume":
                self.source = f"consumer {arguments['tag']}"
                await self.consume(arguments)
            case "settle":
                await self.settle(self.recorder.handle(*arguments["delivery"]), arguments["outcome"])
            case "close":
                self.write(b"" if arguments["abruptly"] else self.farewell())
                self.end(reason="requested")

    async def request(self, data: bytes) -> Any:
        """Sends a frame, and returns the next reply, or None if the connection has ended."""
        self.write(data)
        await self.until(lambda: self.replies)
        return self.replies.pop(0) if self.replies else None

    async def open(self, port: int, vhost: str) -> None:
        raise NotImplementedError

    async def publish(self, exchange: str, key: str, body: bytes) -> None:
        raise NotImplementedError

    async def consume(self, consumer: Table) -> None:
        raise NotImplementedError

    async def settle(self, handle: Any, outcome: str) -> None:
        raise NotImplementedError

    def farewell(self) -> bytes:
        """The frame that ends the connection in order."""
        raise NotImplementedError


class Stomp(Client):
    async def open(self, port: int, vhost: str) -> None:
        await self.connect(port)
        await self.request(stomp.encode("CONNECT", {"accept-version": "1.2", "host": vhost, "login": "guest", "passcode": "guest"}))

    def parse(self) -> bool:
        frame, terminator, rest = self.buffer.partition(b"\0")
        if not terminator:
            return False
        self.buffer = rest
        head, _, body = frame.lstrip(b"\n").partition(b"\n\n")
        command, *lines = head.decode().split("\n")
        headers: Table = dict(line.split(":", 1) for line in lines)
        if command == "MESSAGE":
            # Both identify the delivery on this connection.
            handle = headers.pop("ack")
            del headers["message-id"]
            self.recorder.deliver(self.source, handle, body, redelivered=headers.pop("redelivered") == "true", headers=headers)
        elif command == "ERROR":
            self.end(error=headers["message"])
        else:
            self.replies.append(command)
        return True

    async def publish(self, exchange: str, key: str, body: bytes) -> None:
        destination = f"/exchange/{exchange}/{key}" if exchange else f"/amq/queue/{key}"
        # Avoids "`receipt` and `content-length` of a `SEND` are not stored": an empty transaction gets the receipt instead.
        self.write(stomp.encode("SEND", {"destination": destination, "persistent": "true"}, body))
        await self.request(stomp.encode("BEGIN", {"transaction": "t"}) + stomp.encode("ABORT", {"transaction": "t", "receipt": "r"}))

    async def consume(self, consumer: Table) -> None:
        # Avoids "`ACK` with `ack:client`".
        headers = {"destination": f"/amq/queue/{consumer['queue']}", "id": "s", "ack": "client-individual", "receipt": "r",
                   "prefetch-count": consumer["prefetch"] or MAX_CREDIT, "x-priority": consumer["priority"]}
        await self.request(stomp.encode("SUBSCRIBE", headers))

    async def settle(self, handle: str, outcome: str) -> None:
        headers = {"id": handle, "receipt": "r", "requeue": "false" if outcome == "reject" else None}
        await self.request(stomp.encode("ACK" if outcome == "ack" else "NACK", headers))

    def farewell(self) -> bytes:
        return stomp.encode("DISCONNECT")


class Amqp10(Client):
    """A connection with one session. A consumer gets its credit once."""

    def __init__(self, name: str, recorder: Recorder) -> None:
        super().__init__(name, recorder)
        self.received = 0
        self.sent = 0
        self.credit = 0
        self.queue_kind = ""
        self.has_sender = False

    @staticmethod
    def frame(kind: str, payload: bytes = b"", **fields: Any) -> bytes:
        body = amqp10.encode(amqp10.composite(kind, **fields)) + payload
        return struct.pack(">IBBH", 8 + len(body), 2, kind == "init", 0) + body

    def flow(self) -> bytes:
        """States the consumer's remaining credit, and requests a reply."""
        return self.frame("flow", next_incoming=self.received, incoming_window=1 << 20, next_outgoing=self.sent, outgoing_window=1 << 20,
                          handle=0, count=self.received, credit=self.credit - self.received, echo=True)

    async def expect(self, kind: str, data: bytes) -> amqp10.Fields | None:
        """Sends a frame, and skips the replies before the first of this kind."""
        reply = await self.request(data)
        while reply is not None and reply.kind != kind:
            reply = await self.request(b"")
        return reply

    async def open(self, port: int, vhost: str) -> None:
        await self.connect(port)
        await self.expect("mechanisms", amqp10.SASL_HEADER)
        await self.expect("outcome", self.frame("init", mechanism=amqp10.Symbol("PLAIN"), response=b"\0guest\0guest"))
        await self.expect("header", amqp10.AMQP_HEADER)
        await self.expect("open", self.frame("open", container=uuid.uuid4().hex, hostname=f"vhost:{vhost}"))
        await self.expect("begin", self.frame("begin", next_outgoing=0, incoming_window=1 << 20, outgoing_window=1 << 20))

    def parse(self) -> bool:
        is_header = self.buffer.startswith(b"AMQP")
        size = len(amqp10.AMQP_HEADER) if is_header else int.from_bytes(self.buffer[:4])
        if len(self.buffer) < max(size, 8):
            return False
        reader = amqp10.Reader(self.buffer[8:size])
        self.buffer = self.buffer[size:]
        if is_header:
            self.replies.append(types.SimpleNamespace(kind="header"))
        if not reader.data:
            return True
        frame = amqp10.Fields(reader.value())
        if frame.kind == "transfer":
            frame.payload = reader.data[reader.position:]
            self.on_message(amqp10.Message([frame]))
        elif frame.kind in ("detach", "end", "close"):
            # The brokers end different endpoints for a deleted queue. The suite amqp10 compares that.
            self.end(reason="the broker has ended the link")
        else:
            self.replies.append(frame)
        return True

    def on_message(self, message: amqp10.Message) -> None:
        self.received += 1
        # An omitted field has its default value.
        header = {"durable": False, "priority": 4, "first_acquirer": False, "delivery_count": 0} | message.pop("header", {})
        if self.queue_kind == "classic":
            # Warren counts deliveries in every type of queue, and RabbitMQ only in quorum queues.
            message["annotations"].pop("x-delivery-count", None)
        if self.queue_kind == "classic" or self.recorder.has_nacked:
            # Warren also counts a requeue in another protocol as a failed delivery.
            del header["delivery_count"]
        self.recorder.deliver(self.source, message.id, message.pop("data"), redelivered=not header.pop("first_acquirer"), header=header,
                              **message)

    async def publish(self, exchange: str, key: str, body: bytes) -> None:
        if not self.has_sender:
            self.has_sender = True
            ends = {"source": amqp10.composite("source"), "target": amqp10.composite("target")}
            await self.expect("flow", self.frame("attach", name="sender", handle=1, role=False, count=0, **ends))
        address = f"/exchanges/{exchange}/{key}".rstrip("/") if exchange else f"/queues/{key}"
        # Avoids "a message without a priority has 4 if it was published with AMQP 1.0".
        message = amqp10.message(body, header={"durable": True, "priority": amqp10.ubyte(1)}, properties={"to": address})
        transfer = self.frame("transfer", message, handle=1, id=self.sent, tag=b"%d" % self.sent, format=0)
        self.sent += 1
        if disposition := await self.expect("disposition", transfer):
            self.recorder.note("reply", outcome=disposition.state.kind)

    async def consume(self, consumer: Table) -> None:
        ends = {"source": amqp10.composite("source", address=f"/queues/{consumer['queue']}"), "target": amqp10.composite("target")}
        properties = amqp10.symbolic({"rabbitmq:priority": amqp10.int32(consumer["priority"])})
        await self.expect("attach", self.frame("attach", name="receiver", handle=0, role=True, snd_mode=amqp10.ubyte(0),
                                               properties=properties, **ends))
        self.queue_kind = consumer["kind"]
        self.credit = consumer["prefetch"] or MAX_CREDIT
        await self.expect("flow", self.flow())

    async def settle(self, handle: int, outcome: str) -> None:
        # Avoids "`released` does not count towards the delivery limit".
        state = {"ack": amqp10.composite("accepted"), "reject": amqp10.composite("rejected"),
                 "requeue": amqp10.composite("modified", failed=True)}[outcome]
        await self.expect("flow", self.frame("disposition", role=True, first=handle, settled=True, state=state) + self.flow())

    def farewell(self) -> bytes:
        return self.frame("close")


class Mqtt(Client):
    """A clean session with one subscription at QoS 1. Its queue follows the policies for `^mqtt-`."""

    RECEIVE_MAXIMUM = 2

    async def open(self, port: int, vhost: str) -> None:
        await self.connect(port)
        await self.request(packets.connect(V5, uuid.uuid4().hex, login=(f"{vhost}:guest", "guest"), receive_maximum=self.RECEIVE_MAXIMUM))

    def parse(self) -> bool:
        size = packets.size_of(self.buffer)
        if not size:
            return False
        packet = packets.decode(V5, self.buffer[:size])
        self.buffer = self.buffer[size:]
        if packet.kind == Kind.PUBLISH:
            # The properties are left to the suite conversions, because docs/reference/conversions.md defines Warren's own.
            self.recorder.deliver(self.source, packet.id, packet.payload, redelivered=packet.dup, topic=packet.topic, qos=packet.qos)
        elif packet.kind == Kind.DISCONNECT:
            self.end(reason=packet.reason)
        else:
            self.replies.append(packet)
        return True

    async def publish(self, exchange: str, key: str, body: bytes) -> None:
        if puback := await self.request(packets.publish(V5, key.replace(".", "/"), body, qos=1)):
            self.recorder.note("reply", reason=puback.reason)

    async def consume(self, consumer: Table) -> None:
        if suback := await self.request(packets.subscribe(V5, {consumer["filter"]: 1})):
            self.recorder.note("reply", reasons=suback.reasons)

    async def settle(self, handle: int, outcome: str) -> None:
        await self.request(packets.ack(Kind.PUBACK, handle) + packets.packet(Kind.PINGREQ))

    def farewell(self) -> bytes:
        return packets.packet(Kind.DISCONNECT)


CLIENTS = {"stomp": Stomp, "amqp10": Amqp10, "mqtt": Mqtt}
