"""A minimal STOMP client over TCP or WebSocket that sends and reports frames exactly as they are."""

import contextlib
import itertools
import os
import socket
import struct
from typing import NamedTuple

TIMEOUT = float(os.environ.get("SOCKET_TIMEOUT", "60"))
TEXT = 1
BINARY = 2
CLOSE = 8
PING = 9
PONG = 10


class Closed(Exception):
    """The broker has closed the connection."""


class Frame(NamedTuple):
    """Header names and values keep their escapes."""

    command: str
    headers: dict
    body: bytes


class Stream:
    """A TCP connection, optionally with TLS."""

    def __init__(self, port, tls=None, host="127.0.0.1", timeout=TIMEOUT):
        self.socket = socket.create_connection((host, port), timeout)
        self.socket.setsockopt(socket.IPPROTO_TCP, socket.TCP_NODELAY, 1)
        if tls:
            self.socket = tls.wrap_socket(self.socket, server_hostname="localhost")

    def write(self, data):
        self.socket.sendall(data)

    def read(self):
        with contextlib.suppress(ConnectionResetError):
            if data := self.socket.recv(1 << 16):
                return data
        raise Closed

    def close(self):
        self.socket.close()


class WebSocket(Stream):
    """A WebSocket connection. `status` and `response` hold the result of the upgrade, and `messages` what has arrived."""

    def __init__(self, port, tls=None, path="/ws", **headers):
        super().__init__(port, tls)
        usual = {"Host": "localhost", "Upgrade": "websocket", "Connection": "Upgrade", "Sec-WebSocket-Version": "13",
                 "Sec-WebSocket-Key": "AAECAwQFBgcICQoLDA0ODw=="}
        lines = (f"{name.replace('_', '-')}: {value}\r\n" for name, value in (usual | headers).items())
        self.socket.sendall(f"GET {path} HTTP/1.1\r\n{''.join(lines)}\r\n".encode())
        self.file = self.socket.makefile("rb")
        self.response = {}
        self.messages = []
        self.status = int(self.file.readline().split()[1])
        while line := self.file.readline().decode().strip():
            name, value = line.split(":", 1)
            self.response[name.lower()] = value.strip()

    def write(self, data, opcode=BINARY, final=True):
        size = bytes([0x80 | len(data)]) if len(data) < 126 else struct.pack(">BH" if len(data) < 1 << 16 else ">BQ", 0xFE + (len(data) >> 16 > 0), len(data))
        masked = bytes(byte ^ key for byte, key in zip(data, itertools.cycle(b"mask")))
        self.socket.sendall(bytes([final << 7 | opcode]) + size + b"mask" + masked)

    def message(self):
        try:
            first, size = self.file.read(2)
        except (ValueError, ConnectionResetError):
            raise Closed from None
        size = size if size < 126 else int.from_bytes(self.file.read(2 if size == 126 else 8))
        self.messages.append((first & 15, self.file.read(size)))
        return self.messages[-1]

    def read(self):
        opcode, payload = self.message()
        if opcode == CLOSE:
            raise Closed
        return payload if opcode in (TEXT, BINARY) else b""

    def close(self):
        self.file.close()
        super().close()


def encode(command, headers=(), body=b""):
    lines = "".join(f"{name}:{value}\n" for name, value in dict(headers).items() if value is not None)
    return f"{command}\n{lines}\n".encode() + body + b"\0"


class Client:
    """Keyword arguments are headers, with underscores for hyphens."""

    def __init__(self, stream):
        self.stream = stream
        self.buffer = b""
        self.heartbeats = 0
        self.receipts = itertools.count()
        self.inbox = []

    def write(self, command, body=b"", **headers):
        self.stream.write(encode(command, {name.replace("_", "-"): value for name, value in headers.items()}, body))

    def login(self, command="CONNECT", **headers):
        self.write(command, **{"accept_version": "1.2", "login": "guest", "passcode": "guest"} | headers)
        return self.read()

    def fill(self, is_enough):
        while not is_enough():
            self.buffer += self.stream.read()

    def read(self):
        """The next frame on the wire."""
        self.fill(lambda: b"\n\n" in self.buffer.lstrip(b"\n"))
        stripped = self.buffer.lstrip(b"\n")
        self.heartbeats += len(self.buffer) - len(stripped)
        head, self.buffer = stripped.split(b"\n\n", 1)
        command, *lines = head.decode(errors="backslashreplace").split("\n")
        headers = dict(line.split(":", 1) for line in reversed(lines))
        size = int(headers.get("content-length", 0))
        self.fill(lambda: self.buffer.find(b"\0", size) >= 0)
        end = self.buffer.find(b"\0", size)
        body = self.buffer[:end]
        self.buffer = self.buffer[end + 1:]
        return Frame(command, headers, body)

    def next(self):
        """The next frame, including those that `call` has skipped."""
        return self.inbox.pop(0) if self.inbox else self.read()

    def call(self, command, body=b"", **headers):
        """Sends a frame with a receipt, and returns the first frame that is not a message."""
        self.write(command, body, receipt=next(self.receipts), **headers)
        while (frame := self.read()).command == "MESSAGE":
            self.inbox.append(frame)
        return frame

    def ok(self, command, body=b"", **headers):
        frame = self.call(command, body, **headers)
        assert frame.command == "RECEIPT", frame

    def send(self, destination, body=b"", **headers):
        self.ok("SEND", body, destination=destination, **headers)

    def subscribe(self, destination, **headers):
        self.ok("SUBSCRIBE", destination=destination, **{"id": "s"} | headers)

    def take(self, count):
        return [self.next() for _ in range(count)]

    def until_closed(self):
        frames = []
        with contextlib.suppress(Closed):
            while True:
                frames.append(self.next())
        return frames

    def close(self):
        self.stream.close()
