"""The AMQP 0-9-1 and HTTP access that the tests of all protocols share. The broker may be Warren or RabbitMQ."""

import contextlib
import itertools
import json

import pika
from tests.support.cluster import confirming, eventually, request


class BaseBroker:
    """A broker's ports on 127.0.0.1, and the open connections of a test. Subclasses add their protocol's client."""

    eventually = staticmethod(eventually)

    def __init__(self, amqp_ports: list[int], http_port: int):
        self.amqp_ports = itertools.cycle(amqp_ports)
        self.http_port = http_port
        self.connections = []

    def keep(self, connection):
        """Registers a connection for `close`."""
        self.connections.append(connection)
        return connection

    def channel(self):
        """A channel in confirm mode, on a new connection to the next AMQP port."""
        return confirming(self.keep(pika.BlockingConnection(pika.ConnectionParameters("127.0.0.1", next(self.amqp_ports)))))

    def http(self, method: str, path: str, body=None, user: str = "guest"):
        with request(f"http://127.0.0.1:{self.http_port}{path}", method, body, user) as response:
            return json.loads(response.read() or "null")

    def add_user(self, name: str, pattern: str, password: str | None = None) -> None:
        self.http("PUT", f"/api/users/{name}", {"password": password or name, "tags": ""})
        self.http("PUT", f"/api/permissions/%2F/{name}", dict.fromkeys(("configure", "write", "read"), pattern))

    def close(self) -> None:
        while self.connections:
            with contextlib.suppress(pika.exceptions.AMQPError):
                self.connections.pop().close()
