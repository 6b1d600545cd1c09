"""A TCP proxy between loopback ports that delays responses and silences connections."""

import contextlib
import socket
import threading


class Proxy(contextlib.ExitStack):
    """New connections go to the port `target`. Responses wait while `responds` is clear."""

    def __init__(self, target: int):
        super().__init__()
        self.target = target
        self.responds = threading.Event()
        self.responds.set()
        # A connection goes silent at the first request that contains these bytes.
        self.silences = None
        self.listener = self.enter_context(socket.create_server(("127.0.0.1", 0)))
        self.callback(self.listener.shutdown, socket.SHUT_RDWR)
        self.port = self.listener.getsockname()[1]
        threading.Thread(target=self.accept, daemon=True).start()

    def accept(self) -> None:
        with contextlib.suppress(OSError):
            while True:
                client = self.enter_context(self.listener.accept()[0])
                server = self.enter_context(socket.create_connection(("127.0.0.1", self.target)))
                threading.Thread(target=self.copy, args=(client, server, True), daemon=True).start()
                threading.Thread(target=self.copy, args=(server, client, False), daemon=True).start()

    def copy(self, source: socket.socket, target: socket.socket, is_request: bool) -> None:
        with contextlib.suppress(OSError):
            target.setsockopt(socket.IPPROTO_TCP, socket.TCP_NODELAY, 1)
            while data := source.recv(65536):
                if not is_request:
                    self.responds.wait()
                elif self.silences and self.silences in data:
                    return
                target.sendall(data)
            target.shutdown(socket.SHUT_RDWR)
