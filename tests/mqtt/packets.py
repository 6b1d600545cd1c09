"""An MQTT codec that is independent of Warren's. It encodes anything, valid or not, and decodes only valid server packets."""

import dataclasses
import enum

V3 = 4
V5 = 5
Kind = enum.IntEnum("Kind", "CONNECT CONNACK PUBLISH PUBACK PUBREC PUBREL PUBCOMP SUBSCRIBE SUBACK UNSUBSCRIBE UNSUBACK "
                            "PINGREQ PINGRESP DISCONNECT AUTH")
ACKS = (Kind.PUBACK, Kind.PUBREC, Kind.PUBREL, Kind.PUBCOMP)
# Each property's identifier and type. A number is the size of an integer.
PROPERTIES = {
    "payload_format": (0x01, 1), "message_expiry": (0x02, 4), "content_type": (0x03, "string"),
    "response_topic": (0x08, "string"), "correlation_data": (0x09, "binary"), "subscription_id": (0x0B, "varint"),
    "session_expiry": (0x11, 4), "assigned_client_id": (0x12, "string"), "server_keep_alive": (0x13, 2),
    "authentication_method": (0x15, "string"), "authentication_data": (0x16, "binary"), "request_problem_information": (0x17, 1),
    "will_delay": (0x18, 4), "request_response_information": (0x19, 1), "response_information": (0x1A, "string"),
    "server_reference": (0x1C, "string"), "reason_string": (0x1F, "string"), "receive_maximum": (0x21, 2),
    "topic_alias_maximum": (0x22, 2), "topic_alias": (0x23, 2), "maximum_qos": (0x24, 1), "retain_available": (0x25, 1),
    "user": (0x26, "pair"), "maximum_packet_size": (0x27, 4), "wildcards_available": (0x28, 1),
    "subscription_ids_available": (0x29, 1), "shared_available": (0x2A, 1),
}
NAMES = {identifier: name for name, (identifier, _) in PROPERTIES.items()}
# The identifiers that a server may send in each packet, besides user properties. The default is the reason string.
ALLOWED = {Kind.CONNACK: bytes.fromhex("11 12 13 15 16 1a 1c 1f 21 22 24 25 27 28 29 2a"),
           Kind.PUBLISH: bytes.fromhex("01 02 03 08 09 0b 23"), Kind.DISCONNECT: bytes.fromhex("1c 1f")}
REASONS = {key: bytes.fromhex(codes) for key, codes in {
    (V3, Kind.CONNACK): "00 01 02 03 04 05",
    (V3, Kind.SUBACK): "00 01 02 80",
    (V5, Kind.CONNACK): "00 80 81 82 83 84 85 86 87 88 89 8a 8c 90 95 97 99 9a 9b 9c 9d 9f",
    (V5, Kind.PUBACK): "00 10 80 83 87 90 91 97 99",
    (V5, Kind.PUBREC): "00 10 80 83 87 90 91 97 99",
    (V5, Kind.PUBREL): "00 92",
    (V5, Kind.PUBCOMP): "00 92",
    (V5, Kind.SUBACK): "00 01 02 80 83 87 8f 91 97 9e a1 a2",
    (V5, Kind.UNSUBACK): "00 11 80 83 87 8f 91",
    (V5, Kind.DISCONNECT): "00 80 81 82 83 87 89 8b 8d 8e 8f 90 93 94 95 96 97 98 99 9a 9b 9c 9d 9e 9f a0 a1 a2",
}.items()}


def varint(number):
    return bytes([number]) if number < 128 else bytes([number & 127 | 128]) + varint(number >> 7)


def string(text):
    data = text.encode() if isinstance(text, str) else text
    return len(data).to_bytes(2) + data


def properties(version, values):
    """A list of values repeats the property."""
    encoders = {"string": string, "binary": string, "varint": varint, "pair": lambda pair: string(pair[0]) + string(pair[1])}
    encoded = b""
    for name, given in values.items():
        identifier, form = PROPERTIES[name]
        for value in given if isinstance(given, list) else [given]:
            encoded += bytes([identifier]) + (encoders[form](value) if form in encoders else value.to_bytes(form))
    return varint(len(encoded)) + encoded if version == V5 else b""


def packet(kind, body=b"", flags=None):
    usual = 2 if kind in (Kind.PUBREL, Kind.SUBSCRIBE, Kind.UNSUBSCRIBE) else 0
    return bytes([kind << 4 | (usual if flags is None else flags)]) + varint(len(body)) + body


def connect(version, client_id, clean=True, keep_alive=0, will=None, login=(), name="MQTT", toggle=0, **values):
    """`will` has a topic, a payload, and optionally `qos`, `retain` and properties. `toggle` inverts connect flags."""
    flags = clean << 1 | (0, 0x80, 0xC0)[len(login)]
    payload = string(client_id)
    if will:
        will = dict(will)
        flags |= 4 | will.pop("qos", 0) << 3 | will.pop("retain", False) << 5
        message = string(will.pop("topic")) + string(will.pop("payload"))
        payload += properties(version, will) + message
    head = string(name) + bytes([version, flags ^ toggle]) + keep_alive.to_bytes(2) + properties(version, values)
    return packet(Kind.CONNECT, head + payload + b"".join(map(string, login)))


def publish(version, topic, payload=b"", qos=0, retain=False, dup=False, id=1, **values):
    body = string(topic) + (id.to_bytes(2) if qos else b"") + properties(version, values) + payload
    return packet(Kind.PUBLISH, body, dup << 3 | qos << 1 | retain)


def ack(kind, id, reason=0):
    return packet(kind, id.to_bytes(2) + (bytes([reason]) if reason else b""))


def subscribe(version, filters, id=1, flags=None, **values):
    """`filters` maps each topic filter to its options byte."""
    body = b"".join(string(text) + bytes([options]) for text, options in filters.items())
    return packet(Kind.SUBSCRIBE, id.to_bytes(2) + properties(version, values) + body, flags)


def unsubscribe(version, filters, id=1, flags=None):
    return packet(Kind.UNSUBSCRIBE, id.to_bytes(2) + properties(version, {}) + b"".join(map(string, filters)), flags)


@dataclasses.dataclass
class Packet:
    """A server's packet. `properties` maps each name to the list of its values."""

    kind: Kind
    size: int
    id: int = 0
    reason: int = 0
    reasons: list = dataclasses.field(default_factory=list)
    properties: dict = dataclasses.field(default_factory=dict)
    session_present: bool = False
    dup: bool = False
    qos: int = 0
    retain: bool = False
    topic: str = ""
    payload: bytes = b""

    def get(self, name, default=None):
        return self.properties.get(name, [default])[0]

    def __repr__(self):
        return f"{self.kind.name}({', '.join(f'{name}={value!r:.80}' for name, value in list(vars(self).items())[2:] if value)})"


class Reader:
    def __init__(self, data):
        self.data = data

    def take(self, size):
        assert len(self.data) >= size, "the packet is truncated"
        taken = self.data[:size]
        self.data = self.data[size:]
        return taken

    def integer(self, size):
        return int.from_bytes(self.take(size))

    def varint(self):
        digits = [self.integer(1)]
        while digits[-1] & 128:
            digits.append(self.integer(1))
        assert len(digits) <= 4 and (digits[-1] or len(digits) == 1), f"invalid variable byte integer {digits}"
        return sum((digit & 127) << 7 * index for index, digit in enumerate(digits))

    def binary(self):
        return self.take(self.integer(2))

    def string(self):
        text = self.binary().decode()
        assert "\0" not in text, text
        return text

    def pair(self):
        return self.string(), self.string()

    def properties(self, kind):
        block = Reader(self.take(self.varint()))
        found = {}
        while block.data:
            name = NAMES[identifier := block.integer(1)]
            assert name == "user" or identifier in ALLOWED.get(kind, b"\x1f"), f"{name} in {kind.name}"
            assert name in ("user", "subscription_id") or name not in found, f"{name} is repeated"
            form = PROPERTIES[name][1]
            found.setdefault(name, []).append(block.integer(form) if isinstance(form, int) else getattr(block, form)())
        return found


def size_of(data):
    """The size of the first packet, or None if it is incomplete."""
    if all(byte & 128 for byte in data[1:5]):
        return None
    header = Reader(data[1:5])
    size = header.varint() + min(len(data), 5) - len(header.data)
    return size if size <= len(data) else None


def decode(version, data):
    """Decodes one complete packet, and asserts that a server may send it."""
    kind = Kind(data[0] >> 4)
    flags = data[0] & 15
    body = Reader(data[1:])
    body.varint()
    it = Packet(kind, len(data))
    assert kind == Kind.PUBLISH or flags == 2 * (kind == Kind.PUBREL), f"{kind.name} has the flags {flags}"
    if kind == Kind.PUBLISH:
        it.dup = bool(flags & 8)
        it.qos = flags >> 1 & 3
        it.retain = bool(flags & 1)
        it.topic = body.string()
        assert it.qos < 3 and (it.qos or not it.dup) and not set(it.topic) & set("+#"), it
    if it.qos or kind in (*ACKS, Kind.SUBACK, Kind.UNSUBACK):
        it.id = body.integer(2)
        assert it.id, it
    if kind == Kind.CONNACK:
        it.session_present, it.reason = body.take(2)
        assert it.session_present <= (it.reason == 0), it
    elif version == V5 and kind in (*ACKS, Kind.DISCONNECT) and body.data:
        it.reason = body.integer(1)
    else:
        assert kind in (*ACKS, Kind.PUBLISH, Kind.SUBACK, Kind.UNSUBACK, Kind.PINGRESP) or (version, kind) in REASONS, it
    if version == V5 and kind != Kind.PINGRESP and (body.data or kind not in (*ACKS, Kind.DISCONNECT)):
        it.properties = body.properties(kind)
    if kind == Kind.PUBLISH:
        it.payload = body.take(len(body.data))
    elif kind == Kind.SUBACK or (version, kind) == (V5, Kind.UNSUBACK):
        it.reasons = list(body.take(len(body.data)))
    assert not body.data, f"{body.data} follows {it}"
    assert set(it.reasons or [it.reason]) <= set(REASONS.get((version, kind), b"\0")), it
    return it
