"""Loopback servers between a client and its database or broker."""

import contextlib
import re
import socket
import threading
from collections.abc import Callable


def in_background(task: Callable, *arguments) -> None:
    """Runs a task until it ends or one of its sockets closes."""

    def run() -> None:
        with contextlib.suppress(OSError):
            task(*arguments)

    threading.Thread(target=run, daemon=True).start()


def shut_down(*sockets: socket.socket) -> None:
    """Unlike `close` alone, this wakes the threads that read the sockets."""
    for it in sockets:
        with it, contextlib.suppress(OSError):
            it.shutdown(socket.SHUT_RDWR)


class Listener:
    """Calls `serve` in a thread for each client, until its `with` block ends."""

    def __init__(self, target: int):
        self.target = target
        self.sockets: list[socket.socket] = []
        self.listener = socket.create_server(("127.0.0.1", 0))
        self.port = self.listener.getsockname()[1]

    def serve(self, client: socket.socket) -> None:
        raise NotImplementedError

    def track(self, connection: socket.socket) -> socket.socket:
        connection.setsockopt(socket.IPPROTO_TCP, socket.TCP_NODELAY, 1)
        self.sockets.append(connection)
        return connection

    def connect(self) -> socket.socket:
        return self.track(socket.create_connection(("127.0.0.1", self.target)))

    def accept(self) -> None:
        while True:
            in_background(self.serve, self.track(self.listener.accept()[0]))

    def __enter__(self):
        in_background(self.accept)
        return self

    def __exit__(self, *_):
        shut_down(self.listener, *self.sockets)


class Link(Listener):
    """A TCP proxy. A silent connection discards all data, and neither end learns that the other has closed it."""

    def __init__(self, target: int):
        super().__init__(target)
        self.silent: set[socket.socket] = set()
        # The silent sockets whose data was discarded.
        self.affected: set[socket.socket] = set()
        # The first connection that carries this pattern goes silent, which resets the field.
        self.silence_at: re.Pattern[bytes] | None = None
        self.responses = threading.Event()
        self.responses.set()

    def silence_all(self) -> None:
        """Silences the open connections. New ones work."""
        self.silent.update(self.sockets)

    def redirect(self, target: int) -> None:
        """Closes the open connections, and leads new ones to another port."""
        self.target = target
        shut_down(*self.sockets)

    @contextlib.contextmanager
    def responses_delayed(self):
        self.responses.clear()
        try:
            yield
        finally:
            self.responses.set()

    def serve(self, client: socket.socket) -> None:
        try:
            server = self.connect()
        except OSError:
            shut_down(client)
            return
        in_background(self.forward, server, client, self.responses)
        self.forward(client, server)

    def forward(self, source: socket.socket, sink: socket.socket, gate: threading.Event | None = None) -> None:
        with contextlib.suppress(OSError):
            while data := source.recv(1 << 16):
                if gate:
                    gate.wait()
                if (pattern := self.silence_at) and pattern.search(data):
                    self.silent.update([source, sink])
                    self.silence_at = None
                if source in self.silent:
                    self.affected.add(source)
                else:
                    sink.sendall(data)
        if source not in self.silent:
            shut_down(source, sink)
