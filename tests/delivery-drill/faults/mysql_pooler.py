"""A transaction-mode pooler for the MySQL protocol, because Debian packages none.

Each transaction runs in the server session that has been idle longest, after a reset. The pooler restores the client's
`SET` statements and prepared statements; all other session state is lost. All clients must use the same driver, and an
account without a password.
"""

import itertools
import queue
import re
import socket

from network import Listener

# Commands.
QUIT = 0x01
QUERY = 0x03
PREPARE = 0x16
EXECUTE = 0x17
CLOSE = 0x19
RESET_CONNECTION = 0x1F
# The first byte of a response.
OK = 0x00
EOF = 0xFE
ERROR = 0xFF
# Status flags.
IN_TRANSACTION = 0x01
MORE_RESULTS = 0x08

SETTING = re.compile(rb"(?i)\s*set (?!statement|transaction)[^=]*")
NEXT_TRANSACTION = re.compile(rb"(?i)\s*set transaction")


class Wire:
    """A connection that carries packets of less than 16 MiB."""

    def __init__(self, connection: socket.socket):
        self.connection = connection
        self.status = 0

    def exactly(self, length: int) -> bytes:
        data = self.connection.recv(length, socket.MSG_WAITALL) if length else b""
        if len(data) < length:
            raise ConnectionResetError
        return data

    def read(self) -> bytes:
        return self.exactly(int.from_bytes(self.exactly(4)[:3], "little"))

    def write(self, packets: list[bytes], sequence: int) -> None:
        numbered = enumerate(packets, sequence)
        self.connection.sendall(b"".join(len(it).to_bytes(3, "little") + bytes([n % 256]) + it for n, it in numbered))

    def read_until_eof(self) -> list[bytes]:
        packets = [self.read()]
        while packets[-1][0] not in (EOF, ERROR):
            packets.append(self.read())
        return packets

    def call(self, command: bytes) -> list[bytes]:
        """Runs a command on a server, and returns the response."""
        self.write([command], 0)
        packets = []
        while True:
            packets.append(first := self.read())
            if first[0] == ERROR:
                return packets
            if command[0] == PREPARE:
                for definitions in first[7:9], first[5:7]:
                    packets += self.read_until_eof() if any(definitions) else []
                return packets
            if first[0] == OK:
                self.status = skip_integer(skip_integer(first[1:]))[0]
            else:
                packets += self.read_until_eof() + self.read_until_eof()
                if packets[-1][0] == ERROR:
                    return packets
                self.status = packets[-1][3]
            if not self.status & MORE_RESULTS:
                return packets


def skip_integer(data: bytes) -> bytes:
    return data[{0xFC: 3, 0xFD: 4, 0xFE: 9}.get(data[0], 1):]


def without_extensions(greeting: bytes) -> bytes:
    """Clears CLIENT_DEPRECATE_EOF and MariaDB's own capabilities, which change the format of results."""
    changed = bytearray(greeting)
    fields = greeting.index(0) + 1
    changed[fields + 19] &= ~1
    changed[fields + 27:fields + 31] = bytes(4)
    return bytes(changed)


class MySqlPooler(Listener):
    """Each client's login adds a session to the pool."""

    def __init__(self, target: int):
        super().__init__(target)
        self.idle: queue.SimpleQueue[Wire] = queue.SimpleQueue()
        self.served = 0

    def transactions(self) -> int:
        return self.served

    def log_in(self, client: Wire) -> None:
        server = Wire(self.connect())
        client.write([without_extensions(server.read())], 0)
        for sequence in itertools.count(1, 2):
            server.write([client.read()], sequence)
            client.write([response := server.read()], sequence + 1)
            if response[0] == OK:
                self.idle.put(server)
                return

    def serve(self, client: socket.socket) -> None:
        with client:
            wire = Wire(client)
            self.log_in(wire)
            self.run_commands(wire)

    def run_commands(self, client: Wire) -> None:
        settings: dict[bytes, bytes] = {}
        statements: list[bytes] = []
        server = None
        try:
            while (command := client.read())[0] != QUIT:
                if command[0] == CLOSE:
                    continue
                if not server:
                    server = self.idle.get()
                    for setting in settings.values():
                        server.call(setting)
                if command[0] == EXECUTE:
                    prepared = server.call(statements[int.from_bytes(command[1:5], "little") - 1])[0]
                    command = command[:1] + prepared[1:5] + command[5:]
                response = server.call(command)
                if response[0][0] == OK and command[0] == PREPARE:
                    statements.append(command)
                    response[0] = bytes([OK]) + len(statements).to_bytes(4, "little") + response[0][5:]
                elif response[0][0] == OK and command[0] == QUERY and (name := SETTING.match(command, 1)):
                    settings[name[0]] = command
                client.write(response, 1)
                if not server.status & IN_TRANSACTION and not NEXT_TRANSACTION.match(command, 1):
                    self.release(server)
                    server = None
        finally:
            if server:
                self.release(server)

    def release(self, server: Wire) -> None:
        server.call(bytes([RESET_CONNECTION]))
        self.served += 1
        self.idle.put(server)
