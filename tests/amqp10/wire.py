"""A minimal AMQP 1.0 client that exposes the frames, for tests that real clients cannot express."""

import contextlib
import socket
import struct
import types
from collections import namedtuple

TIMEOUT = 60
SASL_HEADER = b"AMQP\3\1\0\0"
AMQP_HEADER = b"AMQP\0\1\0\0"

Described = namedtuple("Described", "descriptor value")


class Symbol(str):
    pass


class Raw(bytes):
    """An encoded value."""


FIXED = {0x50: "B", 0x51: "b", 0x52: "B", 0x53: "B", 0x54: "b", 0x55: "b", 0x56: "?", 0x60: "H", 0x61: "h", 0x70: "I",
         0x71: "i", 0x72: "f", 0x80: "Q", 0x81: "q", 0x82: "d", 0x83: "q", 0x98: "16s"}
CONSTANTS = {0x40: None, 0x41: True, 0x42: False, 0x43: 0, 0x44: 0, 0x45: []}


def typed(code):
    return lambda value: Raw(struct.pack(f">B{FIXED[code]}", code, value))


ubyte, ushort, uint, int32, ulong, long, timestamp, uuid = map(typed, (0x50, 0x60, 0x70, 0x71, 0x80, 0x81, 0x83, 0x98))


def sized(code, contents):
    return struct.pack(">BI", code, len(contents)) + contents


def symbols(*names):
    return Raw(sized(0xF0, struct.pack(">IB", len(names), 0xB3) + b"".join(sized(0, name.encode())[1:] for name in names)))


def encode(value):
    match value:
        case Raw():
            return bytes(value)
        case None | bool():
            return {None: b"\x40", True: b"\x41", False: b"\x42"}[value]
        case int():
            return uint(value)
        case str():
            return sized(0xB3 if isinstance(value, Symbol) else 0xB1, value.encode())
        case bytes():
            return sized(0xB0, value)
        case Described(descriptor, inner):
            return b"\0" + encode(ulong(descriptor) if isinstance(descriptor, int) else Symbol(descriptor)) + encode(inner)
    items = [item for pair in value.items() for item in pair] if isinstance(value, dict) else value
    return sized(0xD1 if isinstance(value, dict) else 0xD0, struct.pack(">I", len(items)) + b"".join(map(encode, items)))


class Reader:
    def __init__(self, data):
        self.data = data
        self.position = 0

    def unpack(self, layout):
        (value,) = struct.unpack_from(">" + layout, self.data, self.position)
        self.position += struct.calcsize(">" + layout)
        return value

    def value(self, code=None):
        code = self.unpack("B") if code is None else code
        if code == 0:
            return Described(self.value(), self.value())
        if code in CONSTANTS:
            return CONSTANTS[code]
        if code in FIXED:
            return self.unpack(FIXED[code])
        width = "I" if code & 0x10 else "B"
        contents = self.unpack(f"{self.unpack(width)}s")
        if code & 0xE0 == 0xA0:
            return contents if code & 0xF == 0 else (Symbol if code & 0xF == 3 else str)(contents.decode())
        inner = Reader(contents)
        count = inner.unpack(width)
        element = inner.unpack("B") if code >= 0xE0 else None
        items = [inner.value(element) for _ in range(count)]
        return dict(zip(items[::2], items[1::2], strict=True)) if code & 0xEF == 0xC1 else items


COMPOSITES = {name: (code, fields.split()) for code, name, fields in [
    (0x10, "open", "container hostname max_frame channel_max idle_timeout out_locales in_locales offered desired properties"),
    (0x11, "begin", "remote_channel next_outgoing incoming_window outgoing_window handle_max"),
    (0x12, "attach", "name handle role snd_mode rcv_mode source target unsettled incomplete count max_size offered desired properties"),
    (0x13, "flow", "next_incoming incoming_window next_outgoing outgoing_window handle count credit available drain echo properties"),
    (0x14, "transfer", "handle id tag format settled more rcv_mode state resume aborted"),
    (0x15, "disposition", "role first last settled state"),
    (0x16, "detach", "handle closed error"),
    (0x17, "end", "error"),
    (0x18, "close", "error"),
    (0x1D, "error", "condition description info"),
    (0x24, "accepted", ""),
    (0x25, "rejected", "error"),
    (0x26, "released", ""),
    (0x27, "modified", "failed undeliverable annotations"),
    (0x28, "source", "address durable expiry timeout dynamic node_properties distribution filter default outcomes capabilities"),
    (0x29, "target", "address durable expiry timeout dynamic node_properties capabilities"),
    (0x30, "coordinator", "capabilities"),
    (0x31, "declare", "global_id"),
    (0x32, "discharge", "txn fail"),
    (0x33, "declared", "txn"),
    (0x34, "transactional", "txn outcome"),
    (0x40, "mechanisms", "offered"),
    (0x41, "init", "mechanism response"),
    (0x44, "outcome", "code"),
    (0x70, "header", "durable priority ttl first_acquirer delivery_count"),
    (0x73, "properties", "message_id user_id to subject reply_to correlation_id content_type content_encoding expiry created group_id"),
]}
NAMES = {code: name for name, (code, _) in COMPOSITES.items()}
SECTIONS = {0x71: "delivery_annotations", 0x72: "annotations", 0x74: "application", 0x75: "data", 0x76: "sequence", 0x77: "value", 0x78: "footer"}


def composite(kind, **given):
    code, fields = COMPOSITES[kind]
    assert set(given) <= set(fields), given
    return Described(code, [given.get(field) for field in fields])


class Fields(dict):
    """A decoded composite value. Null fields are omitted, and read as None."""

    def __init__(self, described):
        self.kind = NAMES[described.descriptor]
        pairs = zip(COMPOSITES[self.kind][1], described.value, strict=False)
        super().__init__((field, Fields(value) if isinstance(value, Described) else value) for field, value in pairs if value is not None)

    __getattr__ = dict.get


def symbolic(fields):
    return {Symbol(key): value for key, value in fields.items()}


def message(data=None, *, header=None, annotations=None, properties=None, application=None, **body):
    """Encodes the sections of a message. `body` may have `value` and `footer`."""
    sections = [header and composite("header", **header), annotations and Described(0x72, symbolic(annotations)),
                properties and composite("properties", **properties), application and Described(0x74, application),
                data is not None and Described(0x75, data)]
    sections += [Described(code, body[name]) for code, name in SECTIONS.items() if name in body]
    return b"".join(encode(section) for section in sections if section)


class Message(dict):
    """The sections of a delivery by name. `bare` has the encoded bare message and footer."""

    def __init__(self, transfers):
        reader = Reader(b"".join(transfer.payload for transfer in transfers))
        self.transfers = transfers
        self.id = transfers[0].id
        self.bare = None
        while (start := reader.position) < len(reader.data):
            section = reader.value()
            self.bare = self.bare or (reader.data[start:] if section.descriptor >= 0x73 else None)
            self.update({SECTIONS[section.descriptor]: section.value} if section.descriptor in SECTIONS else {NAMES[section.descriptor]: Fields(section)})

    __getattr__ = dict.get


class Closed(Exception):
    """The broker has closed an endpoint. The arguments are the performative and the error condition."""

    def __init__(self, frame):
        super().__init__(frame.kind, frame.error and frame.error.condition)
        self.description = frame.error and frame.error.description


class Client:
    """A connection with one session."""

    def __init__(self, port, user="guest", password=None, window=1 << 20, transport=None, mechanism="PLAIN", **options):
        self.socket = transport or socket.create_connection(("127.0.0.1", port), TIMEOUT)
        self.frames = []
        self.links = []
        self.window = window
        self.received = self.sent = self.deliveries = self.heartbeats = 0
        self.socket.sendall(SASL_HEADER)
        assert self.read(8) == SASL_HEADER
        self.mechanisms = self.receive("mechanisms").offered
        self.send("init", mechanism=Symbol(mechanism), response=f"\0{user}\0{password or user}".encode() if mechanism == "PLAIN" else b"")
        if code := self.receive("outcome").code:
            self.socket.close()
            raise PermissionError(code)
        self.socket.sendall(AMQP_HEADER)
        assert self.read(8) == AMQP_HEADER
        self.send("open", **{"container": "test"} | options)
        self.open = self.receive("open")
        self.send("begin", next_outgoing=0, incoming_window=window, outgoing_window=1 << 30)
        try:
            self.begin = self.receive("begin")
        except Closed:
            self.socket.close()
            raise

    def read(self, size):
        data = b""
        while len(data) < size:
            data += (part := self.socket.recv(size - len(data)))
            if not part:
                raise EOFError
        return data

    def send(self, kind, payload=b"", **fields):
        body = encode(composite(kind, **fields)) + payload
        self.socket.sendall(struct.pack(">IBBH", 8 + len(body), 2, kind == "init", 0) + body)

    def read_frame(self):
        size, offset, _, _ = struct.unpack(">IBBH", self.read(8))
        reader = Reader(self.read(size - 8)[offset * 4 - 8:])
        if not reader.data:
            self.heartbeats += 1
            return
        frame = Fields(reader.value())
        frame.payload = reader.data[reader.position:]
        frame.size = size
        self.received += frame.kind == "transfer"
        self.frames.append(frame)

    def receive(self, kind, handle=None, matches=lambda _: True):
        """Takes the first such frame. Raises Closed if its link, session or connection is closed first."""
        index = 0
        while True:
            while index == len(self.frames):
                self.read_frame()
            frame = self.frames[index]
            if frame.kind == kind and frame.handle in (handle, None) and matches(frame):
                return self.frames.pop(index)
            if frame.kind in ("end", "close") or frame.kind == "detach" and frame.handle == handle:
                raise Closed(frame)
            index += 1

    def flow(self, **fields):
        self.send("flow", next_incoming=self.received, incoming_window=self.window, next_outgoing=self.sent, outgoing_window=1 << 30, **fields)

    def sync(self):
        """Waits until the broker has processed the earlier frames."""
        self.flow(echo=True)
        self.receive("flow", matches=lambda flow: flow.handle is None)

    def sender(self, address, *, attach=None, **target):
        return Sender(self, role=False, count=0, source=composite("source"), target=composite("target", address=address, **target), **attach or {})

    def receiver(self, address, credit=0, *, attach=None, **source):
        link = Receiver(self, role=True, source=composite("source", address=address, **source), target=composite("target"), **attach or {})
        if credit:
            link.grant(credit)
        return link

    def settle(self, outcome, first, last=None, settled=True, **fields):
        self.send("disposition", role=True, first=first, last=last, settled=settled, state=composite(outcome, **fields))

    @contextlib.contextmanager
    def pipelined(self):
        """Sends the frames of the block in one write. The block must not wait for the broker."""
        connected = self.socket
        frames = []
        self.socket = types.SimpleNamespace(sendall=frames.append)
        try:
            yield
        finally:
            self.socket = connected
        connected.sendall(b"".join(frames))

    def request(self, method, path, body=None):
        """Sends a management request, and returns the status and the body of the response."""
        return self.response(self.send_request(method, path, body))

    def send_request(self, method, path, body=None):
        if "pair" not in vars(self):
            ends = {"source": composite("source", address="/management"), "target": composite("target", address="/management")}
            attach = {"name": "pair", "snd_mode": ubyte(1), "rcv_mode": ubyte(0), "properties": symbolic({"paired": True}), **ends}
            self.pair = Sender(self, role=False, count=0, **attach), Receiver(self, role=True, **attach)
        self.pair[1].grant(self.pair[0].count - self.pair[1].count + 1)
        request = {"message_id": ulong(self.deliveries), "to": path, "subject": method, "reply_to": "$me"}
        return self.pair[0].send(message(properties=request, value=body), settled=True)

    def response(self, sent):
        response = self.pair[1].receive()
        assert response.properties.correlation_id == sent
        return int(response.properties.subject), response.value

    def close(self):
        self.socket.close()


class Link:
    def __init__(self, client, wait=True, **attach):
        self.client = client
        self.handle = len(client.links)
        self.count = 0
        client.links.append(self)
        client.send("attach", handle=self.handle, **{"name": f"link-{self.handle}"} | attach)
        if wait:
            self.await_attach()

    def await_attach(self):
        self.attach = self.client.receive("attach", self.handle)
        if self.attach.get("target" if self.attach.role else "source") is None:
            self.closed()

    def closed(self):
        """Raises Closed when the broker has closed the link, its session or its connection."""
        self.client.receive(None, self.handle)

    def detach(self):
        self.client.send("detach", handle=self.handle, closed=True)
        return self.client.receive("detach", self.handle)


class Sender(Link):
    limit = 0

    def await_credit(self, matches=lambda credit: credit > 0):
        flow = self.client.receive("flow", self.handle, lambda flow: flow.handle is not None and matches(flow.count + flow.credit - self.count))
        self.limit = flow.count + flow.credit

    def transfer(self, payload, **fields):
        self.client.send("transfer", payload, handle=self.handle, **fields)
        self.client.sent += 1

    def send(self, payload, part=100_000, **fields):
        """Sends a message in frames with `part` bytes, and returns its delivery ID."""
        while self.limit <= self.count:
            self.await_credit()
        number = self.client.deliveries
        self.count += 1
        self.client.deliveries += 1
        for start in range(0, max(len(payload), 1), part):
            first = {"id": number, "tag": b"%d" % number, "format": 0} if start == 0 else {}
            self.transfer(payload[start:start + part], **{"more": start + part < len(payload)} | first | fields)
        return number

    def outcome(self, number):
        covers = lambda frame: frame.role and frame.first <= number <= (frame.last or frame.first)
        frame = self.client.receive("disposition", self.handle, covers)
        if (frame.last or frame.first) > frame.first:
            self.client.frames.insert(0, frame)
        return [frame.state.kind, frame.state.error.condition] if frame.state.error else frame.state.kind

    def publish(self, *payloads, **options):
        """Sends messages, and returns their outcomes."""
        return [self.outcome(number) for number in [self.send(payload, **options) for payload in payloads]]


class Receiver(Link):
    def grant(self, credit, **fields):
        self.client.flow(handle=self.handle, count=self.count, credit=credit, **fields)

    def receive(self):
        transfers = [self.client.receive("transfer", self.handle)]
        while transfers[-1].more:
            transfers.append(self.client.receive("transfer", self.handle))
        self.count += 1
        return Message(transfers)

    def drain(self, credit=1000):
        """Returns the messages that are available now. `credit` must exceed their number."""
        limit = self.count + credit
        self.grant(credit, drain=True)
        self.client.receive("flow", self.handle, lambda flow: flow.count == limit)
        count = sum(frame.kind == "transfer" and frame.handle == self.handle and not frame.more for frame in self.client.frames)
        messages = [self.receive() for _ in range(count)]
        self.count = limit
        return messages
