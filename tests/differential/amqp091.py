"""The AMQP 0-9-1 client, which runs steps on its channels and counts the messages of queues."""

import dataclasses
import functools
import struct
from typing import Any

from tests.conformance import wire
from tests.differential.comparison import Event, counts
from tests.differential.connection import Connection, Recorder
from tests.differential.program import BODY_SIZE, Step, Table

CAPABILITIES = dict.fromkeys(("publisher_confirms", "basic.nack", "consumer_cancel_notify", "exchange_exchange_bindings"), True)
FRAME_HEAD = struct.Struct(">BHI")
# The channel for requests that are not part of a program.
PROBE = "probe"


def bodies(message: Table) -> list[bytes]:
    """The bodies of a `publish` step."""
    return [f"{message['body']}.{number}".ljust(message.get("size", BODY_SIZE)).encode() for number in range(message["count"])]


@functools.cache
def passive_declaration(queue: str) -> bytes:
    return wire.method_out("queue.declare", {"queue": queue, "passive": True})


# Most frames are the replies of the barrier, which repeat. Callers must not change the result.
decode_method = functools.lru_cache(maxsize=4096)(wire.method_in)


@dataclasses.dataclass
class Channel:
    name: str
    number: int
    is_open: bool = True
    # The replies that no request has taken yet, with the method's name in `method`.
    replies: list[Table] = dataclasses.field(default_factory=list)
    # The method and the properties of the message whose body comes next.
    content: Table = dataclasses.field(default_factory=dict)
    # The queue of the latest `basic.get`.
    polled_queue: str = ""
    # The number of publishes since `confirm.select`.
    published: int | None = None
    unconfirmed: set[int] = dataclasses.field(default_factory=set)


class Amqp091(Connection):
    """A connection whose channels open when a step uses them."""

    def __init__(self, name: str, recorder: Recorder) -> None:
        super().__init__(name, recorder)
        self.channels = [Channel(name, 0)]

    async def open(self, port: int, vhost: str) -> None:
        await self.connect(port)
        control = self.channels[0]
        self.write(wire.PROTOCOL)
        await self.reply(control)
        await self.call(control, "connection.start-ok", client_properties={"capabilities": CAPABILITIES}, response="\0guest\0guest")
        self.send(control, "connection.tune-ok", channel_max=2047, frame_max=131072, heartbeat=0)
        await self.call(control, "connection.open", virtual_host=vhost)

    async def channel(self, name: str) -> Channel:
        for channel in self.channels:
            if channel.name == name and channel.is_open:
                return channel
        channel = Channel(name, len(self.channels))
        self.channels.append(channel)
        await self.call(channel, "channel.open")
        return channel

    def send(self, channel: Channel, method: str, **arguments: Any) -> None:
        self.write(wire.frame(wire.METHOD, channel.number, wire.method_out(method, arguments)))

    async def reply(self, channel: Channel) -> Table:
        """The next reply, or an empty one if the channel or the connection has ended."""
        if not channel.replies:
            await self.until(lambda: channel.replies or not channel.is_open)
        return channel.replies.pop(0) if channel.replies else {}

    async def call(self, channel: Channel, method: str, **arguments: Any) -> Table:
        if channel.is_open:
            self.send(channel, method, **arguments)
        return await self.reply(channel)

    async def flush(self, channel: Channel) -> None:
        """Waits until the broker has read the channel's earlier frames."""
        await self.call(channel, "exchange.declare", exchange="amq.direct", passive=True)

    # Input

    def parse(self) -> bool:
        if len(self.buffer) < FRAME_HEAD.size:
            return False
        kind, number, size = FRAME_HEAD.unpack_from(self.buffer)
        end = FRAME_HEAD.size + size
        if len(self.buffer) <= end:
            return False
        payload = self.buffer[FRAME_HEAD.size:end]
        self.buffer = self.buffer[end + 1:]
        channel = self.channels[number]
        if kind == wire.METHOD:
            method, arguments = decode_method(payload)
            self.on_method(channel, method, arguments)
        elif kind == wire.HEADER:
            channel.content |= wire.header_in(payload)[1]
        elif kind == wire.BODY:
            # Every body fits into one frame, and none is empty.
            self.on_message(channel, channel.content, payload)
        return True

    def on_method(self, channel: Channel, method: wire.Kind, arguments: Table) -> None:
        fields = {"method": method.name} | arguments
        if method.content:
            channel.content = fields
        elif method.name in ("basic.ack", "basic.nack"):
            last = arguments["delivery_tag"]
            for number in [it for it in channel.unconfirmed if it <= last] if arguments["multiple"] else [last]:
                channel.unconfirmed.discard(number)
                self.recorder.note(f"confirm {channel.name}/{number}", method=method.name)
        elif method.name == "basic.cancel":
            self.recorder.note(f"consumer {arguments['consumer_tag']}", method=method.name)
        elif method.name == "connection.close":
            self.send(channel, "connection.close-ok")
            self.end(**arguments)
        elif method.name == "connection.close-ok":
            self.end(reason="requested")
        elif method.name == "channel.close":
            self.send(channel, "channel.close-ok")
            channel.is_open = False
            if channel.name == PROBE:
                channel.replies.append(fields)
            else:
                self.recorder.note(f"closed {channel.name}", **arguments)
        else:
            channel.replies.append(fields)

    def on_message(self, channel: Channel, fields: Table, body: bytes) -> None:
        if fields["method"] == "basic.return":
            self.recorder.note(f"return {channel.name}", body=body.rstrip(), **fields)
            return
        if fields["method"] == "basic.get-ok":
            source = f"get {channel.polled_queue}"
            channel.replies.append({"method": "basic.get-ok"})
        else:
            source = f"consumer {fields.pop('consumer_tag')}"
        self.recorder.deliver(source, fields.pop("delivery_tag"), body, **fields)

    # Steps

    async def run(self, step: Step) -> None:
        if step.client == self.name:
            await self.close(step.arguments["abruptly"])
            return
        channel = await self.channel(step.client)
        arguments = step.arguments
        reply: Table = {}
        match step.operation:
            case "publish":
                await self.publish(channel, arguments)
            case "settle":
                await self.settle(channel, arguments)
            case "consume":
                reply = await self.consume(channel, arguments)
            case "cancel":
                reply = await self.call(channel, "basic.cancel", consumer_tag=arguments["tag"])
            case "get":
                channel.polled_queue = arguments["queue"]
                reply = await self.call(channel, "basic.get", queue=arguments["queue"], no_ack=arguments["no_ack"])
            case "close":
                await self.call(channel, "channel.close", reply_code=200)
                channel.is_open = False
                self.recorder.note(f"closed {channel.name}", reason="requested")
            case "queue.declare":
                reply = await self.call(channel, "queue.declare", **arguments)
                if reply:
                    reply = counts(arguments["arguments"]["x-queue-type"], reply["message_count"], reply["consumer_count"])
            case method:
                reply = await self.call(channel, method, **arguments)
        if reply.get("method") == "confirm.select-ok":
            channel.published = channel.published or 0
        if reply:
            self.recorder.note("reply", **reply)

    async def close(self, abruptly: bool) -> None:
        if abruptly:
            self.end(reason="requested")
        else:
            await self.call(self.channels[0], "connection.close", reply_code=200)

    async def publish(self, channel: Channel, message: Table) -> None:
        """Sends a burst in one write, and waits for its confirms."""
        method = wire.method_out("basic.publish", {key: message[key] for key in ("exchange", "routing_key", "mandatory")})
        frames = []
        for body in bodies(message):
            header = wire.header_out(len(body), message["properties"])
            frames += [(wire.METHOD, method), (wire.HEADER, header), (wire.BODY, body)]
            if channel.published is not None:
                channel.published += 1
                channel.unconfirmed.add(channel.published)
        self.write(b"".join(wire.frame(kind, channel.number, payload) for kind, payload in frames))
        if channel.published is None:
            await self.flush(channel)
        await self.until(lambda: not channel.unconfirmed or not channel.is_open)

    async def consume(self, channel: Channel, consumer: Table) -> Table:
        # Avoids `quorum/global_prefetch`: the prefetch count applies to the next consumer only.
        await self.call(channel, "basic.qos", prefetch_count=consumer["prefetch"])
        arguments = {"x-stream-offset": consumer["offset"]} if "offset" in consumer else {"x-priority": consumer["priority"]}
        return await self.call(channel, "basic.consume", queue=consumer["queue"], consumer_tag=consumer["tag"], arguments=arguments,
                               no_ack=consumer.get("no_ack", False), exclusive=consumer.get("exclusive", False))

    async def settle(self, channel: Channel, settlement: Table) -> None:
        tag = 0 if settlement["all"] else self.recorder.handle(*settlement["delivery"])
        requeue = settlement["outcome"] == "requeue"
        if settlement["outcome"] == "ack":
            self.send(channel, "basic.ack", delivery_tag=tag, multiple=settlement["multiple"])
        elif settlement["nack"]:
            self.send(channel, "basic.nack", delivery_tag=tag, multiple=settlement["multiple"], requeue=requeue)
        else:
            self.send(channel, "basic.reject", delivery_tag=tag, requeue=requeue)
        if settlement["then"]:
            await self.call(channel, settlement["then"])
        else:
            await self.flush(channel)

    async def count(self, kinds: dict[str, str]) -> dict[str, Event]:
        """The counts of the queues with these names and types, or the codes of the errors."""
        found: dict[str, Event] = {}
        while missing := [name for name in kinds if name not in found]:
            channel = await self.channel(PROBE)
            self.write(b"".join(wire.frame(wire.METHOD, channel.number, passive_declaration(name)) for name in missing))
            for name in missing:
                reply = await self.reply(channel)
                if reply.get("method") != "queue.declare-ok":
                    # The broker discards the remaining requests.
                    found[name] = {"error": reply.get("reply_code")}
                    break
                found[name] = counts(kinds[name], reply["message_count"], reply["consumer_count"])
        return found
