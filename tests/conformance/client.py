"""A client that sends exactly the frames that a case specifies, and reports the responses unchanged."""

import hashlib
import socket
import struct
import time

from tests.conformance import wire
from tests.conformance.wire import Typed

TIMEOUT = 20.0
# The maximum lifetime of a connection, so that no case can hang.
LONGEST = 180.0
# The time to wait for an event that must not occur.
QUIET = 0.4
# A slower pace lengthens no timeout beyond this.
MAX_TIMEOUT = 60.0


def paced(timeout: float, pace: int) -> float:
    """A timeout at a trial's pace."""
    return max(timeout, min(timeout * pace, MAX_TIMEOUT))


class Event:
    """A received method with its content, or the end of the connection (`eof`)."""

    def __init__(self, name: str, arguments: dict, properties: dict | None = None, body: bytes | None = None):
        self.name = name
        self.arguments = arguments
        self.properties = properties
        self.body = body

    def __getattr__(self, name):
        try:
            return self.arguments[name]
        except KeyError:
            raise AttributeError(f"{self.name} has no {name}") from None

    def plain(self):
        """The event as an observation."""
        shown = {"method": self.name} | {name: plain(value) for name, value in self.arguments.items()}
        if self.name in ("basic.ack", "basic.nack"):
            # The batching of confirms depends on timing.
            shown = {"method": self.name, "delivery_tag": self.delivery_tag}
        if self.properties is not None:
            shown |= {"properties": plain(self.properties), "body": body(self.body)}
        return shown


def plain(value):
    """An observation as a JSON value. Table values become "type value"."""
    match value:
        case _ if hasattr(value, "plain"):
            return plain(value.plain())
        case Typed(kind, inner) if isinstance(inner, dict | list) and kind != "D":
            return plain(inner)
        case Typed(kind, inner):
            return f"{kind} {inner}" if inner is not None else kind
        case dict():
            return {name: plain(one) for name, one in value.items()}
        case list() | tuple():
            return [plain(one) for one in value]
        case bytes():
            return body(value)
    return value


def body(data: bytes) -> str:
    """A body, or the summary of a long one."""
    return wire.text(data) if len(data) <= 200 else f"{len(data)} bytes, sha256 {hashlib.sha256(data).hexdigest()[:16]}"


class Connection:
    """One connection. A case either sends the handshake itself, or calls `open`."""

    def __init__(self, address: tuple[str, int], pace: int = 1):
        self.pace = pace
        self.socket = socket.create_connection(address, timeout=TIMEOUT)
        self.socket.setsockopt(socket.IPPROTO_TCP, socket.TCP_NODELAY, 1)
        self.buffer = bytearray()
        self.inboxes: dict[int, list[Event]] = {}
        self.partial: dict[int, list] = {}
        self.ended = False
        self.frame_max = 131072
        self.channels = 0
        self.heartbeats = 0
        self.over = time.monotonic() + LONGEST * pace

    def deadline(self, timeout: float) -> float:
        return time.monotonic() + paced(timeout, self.pace)

    # Sending

    def write(self, data: bytes) -> None:
        """Sends bytes unchanged. A closed connection is detected by the next read."""
        try:
            self.socket.settimeout(TIMEOUT)
            self.socket.sendall(data)
        except (BrokenPipeError, ConnectionResetError):
            pass

    def frame(self, kind: int, channel: int, payload: bytes, end: int = wire.END) -> None:
        self.write(wire.frame(kind, channel, payload, end))

    def send(self, name: str, channel: int = 0, **arguments) -> None:
        """Sends a method."""
        self.frame(wire.METHOD, channel, wire.method_out(name, arguments))

    # Receiving

    def read(self, size: int, deadline: float) -> bytes | None:
        """Reads a number of bytes. Returns none after a timeout, and fewer if the connection has closed."""
        while len(self.buffer) < size and not self.ended:
            left = deadline - time.monotonic()
            if left <= 0:
                return None
            self.socket.settimeout(left)
            try:
                data = self.socket.recv(1 << 20)
            except TimeoutError:
                return None
            except ConnectionError:
                data = b""
            self.buffer += data
            self.ended = not data
        data = bytes(self.buffer[:size])
        del self.buffer[:size]
        return data

    def pump(self, deadline: float) -> bool:
        """Reads one frame into the inboxes. Returns false after a timeout or at the end of the stream."""
        if time.monotonic() > self.over:
            raise TimeoutError("the case takes too long")
        if len(self.buffer) < 7:
            if self.ended:
                return False
            head = self.read(7, deadline)
            if head is None:
                return False
            if len(head) < 7:
                self.put(0, Event("eof", {"rest": head} if head else {}))
                return True
            self.buffer[:0] = head
        kind, channel, size = struct.unpack(">BHI", self.buffer[:7])
        if self.buffer[:4] == b"AMQP":
            self.put(0, Event("protocol-header", {"header": self.read(8, deadline).hex()}))
            return True
        whole = self.read(7 + size + 1, max(deadline, self.deadline(TIMEOUT)))
        if whole is None or len(whole) < size + 8 or whole[-1] != wire.END:
            raise ValueError(f"a broken frame of type {kind}, size {size}")
        self.took(kind, channel, whole[7:-1])
        return True

    def took(self, kind: int, channel: int, payload: bytes) -> None:
        """Handles a received frame."""
        if kind == wire.HEARTBEAT:
            self.heartbeats += 1
        elif kind == wire.METHOD:
            method, arguments = wire.method_in(payload)
            if method.content:
                self.partial[channel] = [Event(method.name, arguments, {}, b""), None, []]
            else:
                self.put(channel, Event(method.name, arguments))
        else:
            event, left, chunks = self.partial[channel]
            if kind == wire.HEADER:
                left, event.properties = wire.header_in(payload)
            else:
                left -= len(payload)
                chunks.append(payload)
            self.partial[channel][1] = left
            if left == 0:
                event.body = b"".join(chunks)
                del self.partial[channel]
                self.put(channel, event)

    def put(self, channel: int, event: Event) -> None:
        """Adds an event to its channel's inbox, and replies to a close."""
        if event.name == "channel.close":
            self.send("channel.close-ok", channel)
        elif event.name == "connection.close":
            self.send("connection.close-ok")
        self.inboxes.setdefault(channel, []).append(event)

    def next(self, channel: int = 0, timeout: float = TIMEOUT) -> Event | None:
        """The channel's next event, or the close of the connection."""
        return self.next_until(channel, self.deadline(timeout))

    def next_until(self, channel: int, deadline: float) -> Event | None:
        while True:
            if inbox := self.inboxes.get(channel):
                return inbox.pop(0)
            for end in self.inboxes.get(0, []):
                if end.name in ("connection.close", "eof"):
                    return end
            if not self.pump(deadline):
                return None

    def wait(self, *names: str, channel: int = 0, timeout: float = TIMEOUT) -> Event | None:
        """The next event with one of these names, or a close. Other events stay in the inbox."""
        deadline = self.deadline(timeout)
        seen = []
        try:
            while event := self.next_until(channel, deadline):
                if event.name in names or event.name in ("channel.close", "connection.close", "eof"):
                    return event
                seen.append(event)
            return None
        finally:
            self.inboxes[channel] = seen + self.inboxes.get(channel, [])

    # Complete exchanges

    def open(self, user="guest", password="guest", vhost="/", tune=None, properties=None, mechanism="PLAIN",
             response=None) -> Event:
        """Performs the handshake. Returns connection.open-ok, or the event that replaced it."""
        self.write(wire.PROTOCOL)
        event = self.next()
        if event is None or event.name != "connection.start":
            return event
        self.start = event
        if properties is None:
            properties = {"capabilities": dict.fromkeys((
                "publisher_confirms", "exchange_exchange_bindings", "basic.nack", "consumer_cancel_notify",
                "connection.blocked", "authentication_failure_close"), True)}
        self.send("connection.start-ok", client_properties=properties, mechanism=mechanism,
                  response=f"\0{user}\0{password}" if response is None else response, locale="en_US")
        event = self.next()
        if event is None or event.name != "connection.tune":
            return event
        self.tune = event
        tune = {"channel_max": event.channel_max, "frame_max": event.frame_max, "heartbeat": 0} | (tune or {})
        self.frame_max = tune["frame_max"] or event.frame_max
        self.send("connection.tune-ok", **tune)
        self.send("connection.open", virtual_host=vhost)
        return self.next()

    def channel(self) -> "Channel":
        """Opens a channel."""
        self.channels += 1
        channel = Channel(self, self.channels)
        channel.open()
        return channel

    def close(self) -> None:
        """Closes the connection with a handshake and a short timeout."""
        if not self.ended:
            self.send("connection.close", reply_code=200)
            self.wait("connection.close-ok", timeout=2)
        self.socket.close()

    def drop(self) -> None:
        """Closes the socket without a handshake."""
        self.socket.close()
        self.ended = True


class Channel:
    """One channel of a connection."""

    def __init__(self, connection: Connection, number: int):
        self.connection = connection
        self.number = number

    def open(self) -> Event:
        return self.call("channel.open")

    def send(self, name: str, **arguments) -> None:
        """Sends a method without waiting."""
        self.connection.send(name, self.number, **arguments)

    def call(self, name: str, timeout: float = TIMEOUT, **arguments) -> Event | None:
        """Sends a method, and returns its reply or a close."""
        self.send(name, **arguments)
        answers = [f"{name}-ok"] + ["basic.get-empty"] * (name == "basic.get")
        return self.connection.wait(*answers, channel=self.number, timeout=timeout)

    def publish(self, exchange: str, routing_key: str, body=b"", mandatory=False, immediate=False, **properties):
        """Publishes a message. Further keyword arguments are its properties."""
        body = wire.as_bytes(body)
        room = self.connection.frame_max - 8
        out = [wire.frame(wire.METHOD, self.number, wire.method_out("basic.publish", {
            "exchange": exchange, "routing_key": routing_key, "mandatory": mandatory, "immediate": immediate}))]
        out.append(wire.frame(wire.HEADER, self.number, wire.header_out(len(body), properties)))
        for start in range(0, len(body), room):
            out.append(wire.frame(wire.BODY, self.number, body[start : start + room]))
        self.connection.write(b"".join(out))

    def hold(self, queue: str, count: int) -> None:
        """Gets this many messages, and leaves them unacknowledged."""
        for _ in range(count):
            self.call("basic.get", queue=queue)

    def next(self, timeout: float = TIMEOUT) -> Event | None:
        """The next event."""
        return self.connection.next(self.number, timeout)

    def wait(self, *names: str, timeout: float = TIMEOUT) -> Event | None:
        return self.connection.wait(*names, channel=self.number, timeout=timeout)

    def take(self, count: int, timeout: float = TIMEOUT) -> list[Event]:
        """The next events, or fewer after a timeout."""
        deadline = self.connection.deadline(timeout)
        events = []
        while len(events) < count and (event := self.connection.next_until(self.number, deadline)):
            events.append(event)
            if event.name in ("channel.close", "connection.close", "eof"):
                break
        return events

    def quiet(self, timeout: float = QUIET) -> list[Event]:
        """The events of a period in which none is expected."""
        return self.take(1000, timeout)
