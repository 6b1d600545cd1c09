"""A minimal MQTT client. It checks each packet of the server against the rules that hold on every connection."""

import contextlib
import itertools

from tests.mqtt import packets
from tests.mqtt.packets import V5, Kind
from tests.stomp.wire import Closed

# The bits of a subscription's options, besides the QoS.
NO_LOCAL = 4
RETAIN_AS_PUBLISHED = 8
RETAINED_IF_NEW = 16
RETAINED_NEVER = 32


class Disconnected(AssertionError):
    """The server has ended the connection instead of replying. Only a fault justifies that."""


class Client:
    """Keyword arguments that a method does not name are properties or arguments of the functions in `packets`."""

    def __init__(self, stream, version):
        self.stream = stream
        self.version = version
        self.buffer = b""
        self.inbox = []
        self.ids = itertools.cycle(range(1, 1 << 16))
        self.requested = {}
        self.connack = None
        self.has_ended = False
        self.aliases = {}
        self.in_flight = set()

    def write(self, *data):
        self.stream.write(b"".join(data))

    def login(self, client_id, **options):
        self.requested = options
        self.write(packets.connect(self.version, client_id, **options))
        return self.read()

    def read(self):
        """The next packet on the wire."""
        while not (size := packets.size_of(self.buffer)):
            self.buffer += self.stream.read()
        data = self.buffer[:size]
        self.buffer = self.buffer[size:]
        packet = packets.decode(self.version, data)
        self.check(packet)
        return packet

    def check(self, packet):
        limit = self.requested.get
        assert not self.has_ended, f"{packet} follows the last packet"
        assert (packet.kind == Kind.CONNACK) == (self.connack is None), f"exactly the first packet must be CONNACK: {packet}"
        assert packet.size <= limit("maximum_packet_size", packet.size), f"{packet} has {packet.size} bytes"
        self.connack = self.connack or packet
        self.has_ended = packet.kind == Kind.DISCONNECT or self.connack.reason != 0
        assert "authentication_method" not in packet.properties, packet
        assert limit("request_response_information") or "response_information" not in packet.properties, packet
        if limit("request_problem_information") == 0 and packet.kind not in (Kind.PUBLISH, Kind.CONNACK, Kind.DISCONNECT):
            assert not packet.properties, packet
        if (alias := packet.get("topic_alias")) is not None:
            assert 0 < alias <= limit("topic_alias_maximum", 0), packet
            self.aliases[alias] = packet.topic = packet.topic or self.aliases[alias]
        if packet.qos:
            assert packet.id not in self.in_flight, f"the identifier of {packet} is in use"
            self.in_flight.add(packet.id)
            assert len(self.in_flight) <= limit("receive_maximum", 65535), f"{packet} exceeds the Receive Maximum"

    def expect(self, kind, id=0):
        """The next packet that is not a message. It must have this type and identifier."""
        while (packet := self.read()).kind == Kind.PUBLISH:
            self.inbox.append(packet)
        if packet.kind == Kind.DISCONNECT != kind:
            raise Disconnected(f"expected {kind.name} {id}, found {packet}")
        assert (packet.kind, packet.id) == (kind, id), f"expected {kind.name} {id}, found {packet}"
        return packet

    def ack(self, kind, id, reason=0):
        if kind in (Kind.PUBACK, Kind.PUBCOMP) or reason >= 0x80:
            self.in_flight.discard(id)
        self.write(packets.ack(kind, id, reason))

    def ping(self):
        self.write(packets.packet(Kind.PINGREQ))
        self.expect(Kind.PINGRESP)

    def send(self, topic, payload=b"", qos=0, id=None, **options):
        """Sends only the PUBLISH, and returns its identifier."""
        id = id or next(self.ids)
        self.write(packets.publish(self.version, topic, payload, qos, id=id, **options))
        return id

    def try_publish(self, topic, payload=b"", qos=1, **options):
        """Completes a publish, and returns its reason code."""
        id = self.send(topic, payload, qos, **options)
        reason = qos and self.expect(Kind.PUBACK if qos == 1 else Kind.PUBREC, id).reason
        if qos == 2 and reason < 0x80:
            self.release(id)
        return reason

    def publish(self, topic, payload=b"", qos=1, **options):
        reason = self.try_publish(topic, payload, qos, **options)
        assert reason < 0x80, f"the publish failed with {reason:#x}"

    def release(self, id):
        self.ack(Kind.PUBREL, id)
        return self.expect(Kind.PUBCOMP, id).reason

    def try_subscribe(self, filters, **values):
        self.write(packets.subscribe(self.version, filters, id := next(self.ids), **values))
        return self.expect(Kind.SUBACK, id).reasons

    def subscribe(self, text, options=1, **values):
        reasons = self.try_subscribe({text: options}, **values)
        assert reasons == [options & 3], f"{text} was answered with {reasons}"
        return self

    def unsubscribe(self, *filters):
        self.write(packets.unsubscribe(self.version, filters, id := next(self.ids)))
        return self.expect(Kind.UNSUBACK, id).reasons

    def next(self):
        """The next message, which remains unacknowledged."""
        packet = self.inbox.pop(0) if self.inbox else self.read()
        assert packet.kind == Kind.PUBLISH, f"expected a message, found {packet}"
        return packet

    def settle(self, message):
        if message.qos == 2:
            self.ack(Kind.PUBREC, message.id)
            self.expect(Kind.PUBREL, message.id)
        if message.qos:
            self.ack(Kind.PUBACK if message.qos == 1 else Kind.PUBCOMP, message.id)
        return message

    def receive(self):
        return self.settle(self.next())

    def take(self, count):
        return [self.receive() for _ in range(count)]

    def payloads(self, count):
        return [message.payload for message in self.take(count)]

    def until_closed(self):
        found = []
        with contextlib.suppress(Closed):
            while True:
                found.append(self.read())
        return found

    def disconnect(self, reason=0, **values):
        """Sends DISCONNECT, and returns the packets that arrive before the server closes the connection."""
        body = bytes([reason]) + packets.properties(V5, values) if reason or values else b""
        self.write(packets.packet(Kind.DISCONNECT, body))
        return self.until_closed()

    def close(self):
        self.stream.close()
