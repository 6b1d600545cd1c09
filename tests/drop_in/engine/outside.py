"""A machine outside the containers' network. TCP proxies replace published ports and load balancers."""

import concurrent.futures
import contextlib
import ctypes
import socket
import threading

from .containers import Network
from .filesystem import run

CLONE_NEWNET = 0x40000000


class Outside:
    """It has only a loopback interface, and resolves only the names in its own file `hosts`."""

    def __init__(self, network: Network):
        self.host = network.add_host()
        self.hosts = network.directory / "outside-hosts"
        self.listeners = []
        run(*self.host.enter, "ip", "link", "set", "eth0", "down")
        self.hosts.write_text("127.0.0.1 localhost\n")

    def add_name(self, name: str) -> str:
        """Gives a name its own address, and returns that address."""
        known = self.hosts.read_text()
        address = f"127.0.1.{len(known.splitlines())}"
        self.hosts.write_text(f"{known}{address} {name}\n")
        return address

    def publish(self, address: tuple[str, int], target: tuple[str, int]) -> None:
        """Forwards connections to an address of this machine into the containers' network."""

        def listen() -> socket.socket:
            # This moves only the calling thread. The socket stays in the namespace that created it.
            with self.host.namespaces[0].open() as namespace:
                assert ctypes.CDLL(None).setns(namespace.fileno(), CLONE_NEWNET) == 0
            return socket.create_server(address)

        with concurrent.futures.ThreadPoolExecutor(1) as thread:
            self.listeners.append(thread.submit(listen).result())
        threading.Thread(target=forward, args=(self.listeners[-1], target), daemon=True).start()

    def close(self) -> None:
        for listener in self.listeners:
            listener.shutdown(socket.SHUT_RDWR)
            listener.close()


def forward(listener: socket.socket, target: tuple[str, int]) -> None:
    with contextlib.suppress(OSError):
        while True:
            threading.Thread(target=relay, args=(listener.accept()[0], target), daemon=True).start()


def relay(client: socket.socket, target: tuple[str, int]) -> None:
    with contextlib.suppress(OSError), client, socket.create_connection(target) as server:
        requests = threading.Thread(target=copy, args=(client, server), daemon=True)
        requests.start()
        copy(server, client)
        requests.join()


def copy(source: socket.socket, sink: socket.socket) -> None:
    with contextlib.suppress(OSError):
        while data := source.recv(65536):
            sink.sendall(data)
    with contextlib.suppress(OSError):
        sink.shutdown(socket.SHUT_WR)
