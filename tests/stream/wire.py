"""A minimal client of the stream protocol that exposes every frame, and a decoder of AMQP 1.0 values."""

import collections
import socket
import struct
import zlib

NAMES = [
    "declare_publisher", "publish", "confirm", "publish_error", "query_sequence", "delete_publisher", "subscribe",
    "deliver", "credit", "store_offset", "query_offset", "unsubscribe", "create", "delete", "metadata",
    "metadata_update", "peer_properties", "sasl_handshake", "sasl_authenticate", "tune", "open", "close", "heartbeat",
    "route", "partitions", "consumer_update", "exchange_versions", "stream_stats", "create_super_stream",
    "delete_super_stream", "resolve_offset",
]
KEYS = {name: key for key, name in enumerate(NAMES, 1)}
RESPONSE = 0x8000
OK = 1
FIRST, LAST, NEXT = (struct.pack(">H", kind) for kind in (1, 2, 3))
TIMEOUT = 60


def u8(number):
    return struct.pack(">B", number)


def u16(number):
    return struct.pack(">H", number)


def u32(number):
    return struct.pack(">I", number)


def u64(number):
    return struct.pack(">Q", number)


def offset(number):
    return u16(4) + u64(number)


def timestamp(milliseconds):
    return u16(5) + u64(milliseconds)


def encode(field):
    """Bytes as they are; strings, lists and dictionaries in the protocol's encoding."""
    if isinstance(field, str):
        return u16(len(field.encode())) + field.encode()
    if isinstance(field, dict):
        return u32(len(field)) + b"".join(encode(key) + encode(value) for key, value in field.items())
    if isinstance(field, list):
        return u32(len(field)) + b"".join(map(encode, field))
    return field


def data(body):
    """An AMQP 1.0 message that consists of one data section."""
    return b"\0\x53\x75\xb0" + u32(len(body)) + body


def entry(message):
    return u32(len(message)) + message


def sub_batch(messages, codec=0, compress=bytes):
    plain = b"".join(map(entry, messages))
    return u8(0x80 | codec << 4) + u16(len(messages)) + u32(len(plain)) + entry(compress(plain))


class Reader:
    def __init__(self, payload):
        self.rest = payload

    def take(self, size):
        taken = self.rest[:size]
        self.rest = self.rest[size:]
        assert len(taken) == size, "truncated"
        return taken

    def unpack(self, layout):
        values = struct.unpack(">" + layout, self.take(struct.calcsize(">" + layout)))
        return values if len(values) > 1 else values[0]

    def string(self):
        return self.take(self.unpack("H")).decode()

    def array(self, item):
        return [item() for _ in range(self.unpack("I"))]

    def properties(self):
        return dict(self.array(lambda: (self.string(), self.string())))


class Closed(Exception):
    """The server has closed the socket."""


class Client:
    """Frames other than the awaited one are kept by key."""

    def __init__(self, port, user="guest", password="guest", vhost="/", heartbeat=0, log_in=True, tls=None, host="127.0.0.1"):
        self.socket = socket.create_connection((host, port), TIMEOUT)
        self.socket.setsockopt(socket.IPPROTO_TCP, socket.TCP_NODELAY, 1)
        if tls:
            self.socket = tls.wrap_socket(self.socket, server_hostname="localhost")
        self.file = self.socket.makefile("rb")
        self.inbox = collections.defaultdict(collections.deque)
        self.correlation = 0
        if log_in:
            self.greet()
            assert self.authenticate(user, password) == OK
            self.tune(heartbeat)
            code, reader = self.request("open", vhost)
            assert code == OK
            self.advertised = reader.properties()

    def close(self):
        self.file.close()
        self.socket.close()

    def greet(self):
        self.server = self.request("peer_properties", {"product": "wire.py"})[1].properties()
        reader = self.request("sasl_handshake")[1]
        return reader.array(reader.string)

    def authenticate(self, user, password, mechanism="PLAIN"):
        return self.code("sasl_authenticate", mechanism, entry(f"\0{user}\0{password}".encode()))

    def tune(self, heartbeat=0):
        proposed = self.receive("tune").unpack("II")
        self.send("tune", u32(proposed[0]), u32(heartbeat), key=RESPONSE)
        return proposed

    def send(self, name, *fields, version=1, key=0):
        self.socket.sendall(entry(u16(KEYS[name] | key) + u16(version) + b"".join(map(encode, fields))))

    def receive(self, name, key=0):
        waiting = self.inbox[KEYS[name] | key]
        while not waiting:
            try:
                size = self.file.read(4)
            except ConnectionResetError as error:
                raise Closed from error
            if len(size) < 4:
                raise Closed
            reader = Reader(self.file.read(int.from_bytes(size)))
            found, reader.version = reader.unpack("HH")
            self.inbox[found].append(reader)
        return waiting.popleft()

    def has(self, name):
        """Whether such a frame has arrived by the time a further request is answered."""
        self.metadata([])
        return bool(self.inbox[KEYS[name]])

    def is_closed(self):
        """Waits for the end of the connection."""
        try:
            self.receive("open")
        except Closed:
            return True

    def call(self, name, *fields):
        self.correlation += 1
        self.send(name, u32(self.correlation), *fields)
        reader = self.receive(name, RESPONSE)
        assert reader.unpack("I") == self.correlation
        return reader

    def request(self, name, *fields):
        reader = self.call(name, *fields)
        return reader.unpack("H"), reader

    def code(self, name, *fields):
        return self.request(name, *fields)[0]

    def number(self, name, *fields):
        code, reader = self.request(name, *fields)
        return [code, reader.unpack("Q")]

    def names(self, name, *fields):
        code, reader = self.request(name, *fields)
        return [code, reader.array(reader.string)]

    def metadata(self, streams):
        """For each stream: the code, the leader's port, and the replicas' ports."""
        reader = self.call("metadata", streams)
        brokers = reader.array(lambda: (reader.unpack("H"), reader.string(), reader.unpack("I")))
        ports = {reference: port for reference, _, port in brokers}

        def stream():
            name = reader.string()
            (code, leader) = reader.unpack("HH")
            return name, [code, ports.get(leader), reader.array(lambda: ports[reader.unpack("H")])]

        return dict(reader.array(stream))

    def publish(self, publisher, entries, filters=None):
        """Publishes (publishing ID, entry) pairs in one frame, and returns the confirmed IDs."""
        values = map(encode, filters) if filters else [b""] * len(entries)
        items = [u64(number) + value + item for (number, item), value in zip(entries, values, strict=True)]
        self.send("publish", u8(publisher), items, version=2 if filters else 1)
        confirmed = []
        while len(confirmed) < len(entries):
            reader = self.receive("confirm")
            assert reader.unpack("B") == publisher
            confirmed += reader.array(lambda reader=reader: reader.unpack("Q"))
        return sorted(confirmed)

    def subscribe(self, subscription, stream, start=FIRST, credit=1000, **properties):
        properties = {name.replace("_", "-"): value for name, value in properties.items()}
        return self.code("subscribe", u8(subscription), stream, start, u16(credit), properties)

    def chunk(self):
        """The next chunk as (offset, message or sub-batch header, bytes) triples."""
        reader = self.receive("deliver")
        self.subscription = reader.unpack("B")
        self.committed = reader.unpack("Q") if reader.version == 2 else None
        magic, kind, entries, messages, self.time, _, first, crc, size, _, _ = reader.unpack("BBHIqQQIIII")
        assert (magic, kind, crc) == (0x50, 0, zlib.crc32(reader.rest[:size]))
        found = []
        position = first
        for _ in range(entries):
            header = list(reader.unpack("BHI")) if reader.rest[0] & 0x80 else None
            found.append((position, header, reader.take(reader.unpack("I"))))
            position += header[1] if header else 1
        assert position == first + messages
        return found

    def read_until(self, last):
        """The entries up to the one that contains the offset `last`."""
        found = []
        while not found or found[-1][0] + (found[-1][1] or [0, 1])[1] <= last:
            found += self.chunk()
        return found

    def consumer_update(self, start=NEXT, answer=True):
        """Waits for an update of a single active consumer; returns the subscription and whether it is active."""
        self.update, subscription, active = self.receive("consumer_update").unpack("IBB")
        if answer:
            self.answer_update(start)
        return [subscription, bool(active)]

    def answer_update(self, start):
        self.send("consumer_update", u32(self.update), u16(OK), start, key=RESPONSE)


FIXED = {0x50: "ubyte B", 0x51: "byte b", 0x52: "uint B", 0x53: "ulong B", 0x54: "int b", 0x55: "long b",
         0x60: "ushort H", 0x61: "short h", 0x70: "uint I", 0x71: "int i", 0x72: "float f", 0x80: "ulong Q",
         0x81: "long q", 0x82: "double d", 0x83: "timestamp q"}
CONSTANT = {0x40: None, 0x41: True, 0x42: False, 0x43: "uint 0", 0x44: "ulong 0", 0x45: []}


def amqp10_value(reader):
    """A value with its type, independent of the chosen encoding."""
    code = reader.unpack("B")
    if code in CONSTANT:
        return CONSTANT[code]
    if code == 0x56:
        return reader.unpack("?")
    if code in FIXED:
        name, layout = FIXED[code].split()
        return f"{name} {reader.unpack(layout)}"
    if code == 0x98:
        return "uuid " + reader.take(16).hex()
    width = "I" if code & 0x10 else "B"
    contents = Reader(reader.take(reader.unpack(width)))
    if code & 0xE0 == 0xA0:
        return {0: "binary ", 1: "string ", 3: "symbol "}[code & 3] + contents.rest.decode(errors="backslashreplace")
    items = [amqp10_value(contents) for _ in range(contents.unpack(width))]
    return dict(zip(items[::2], items[1::2], strict=True)) if code & 1 else items


def amqp10_sections(message):
    """The non-empty sections by their descriptor."""
    reader = Reader(message)
    sections = {}
    while reader.rest:
        descriptor = reader.take(3)[2]
        value = amqp10_value(reader)
        while isinstance(value, list) and value and value[-1] is None:
            value.pop()
        if value:
            sections[hex(descriptor)] = value
    return sections
