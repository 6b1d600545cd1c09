"""A virtual host of Warren or RabbitMQ as one end of a link."""

import json
import urllib.parse

import pika
from tests.support import amqp
from tests.support.cluster import PERSISTENT, confirming, eventually, request


class Vhost:
    """Creates the virtual host unless it exists. `node` needs the attributes `host`, `port` and `http`."""

    def __init__(self, node, name: str):
        self.node = node
        self.name = name
        self.path = urllib.parse.quote(name, safe="")
        request(f"{node.http}/api/vhosts/{self.path}", "PUT", {}).close()
        self.put("permissions", "guest", {"configure": ".*", "write": ".*", "read": ".*"})
        self.connection = None

    def uri(self, port: int | None = None) -> str:
        return f"amqp://guest:guest@{self.node.host}:{port or self.node.port}/{self.path}"

    def connect(self, **more) -> pika.BlockingConnection:
        return pika.BlockingConnection(pika.ConnectionParameters(self.node.host, self.node.port, self.name, **more))

    def channel(self, **_):
        """A new channel in confirm mode, on a connection that only one thread may use."""
        if self.connection is None or not self.connection.is_open:
            self.connection = self.connect(heartbeat=0)
        return confirming(self.connection)

    def get(self, kind: str):
        with request(f"{self.node.http}/api/{kind}/{self.path}") as response:
            return json.load(response)

    def put(self, kind: str, name: str, body, method: str = "PUT") -> None:
        request(f"{self.node.http}/api/{kind}/{self.path}/{urllib.parse.quote(name, safe='')}", method, body).close()

    def delete(self, kind: str, name: str) -> None:
        self.put(kind, name, None, "DELETE")

    def set_upstream(self, name: str, uri: str, **settings) -> None:
        self.put("parameters/federation-upstream", name, {"value": {"uri": uri, "reconnect-delay": 1, **settings}})

    def federate(self, pattern: str) -> None:
        self.put("policies", "federated", {"pattern": pattern, "definition": {"federation-upstream-set": "all"}})

    def set_shovel(self, name: str, settings: dict) -> None:
        own = f"amqp:///{self.path}"
        self.put("parameters/shovel", name, {"value": {"src-uri": own, "dest-uri": own, "reconnect-delay": 1} | settings})

    def await_links(self, count: int, kind: str = "federation-links") -> None:
        def states() -> list[str]:
            return [link.get("state") or link["status"] for link in self.get(kind)]

        eventually(f"{count} {kind} running in {self.name}", lambda: sum(it in ("running", "idle") for it in states()) == count)

    def subscribe(self, exchange: str, key: str = "#") -> None:
        """Declares a topic exchange, and binds the queue `inbox` to it."""
        with self.channel() as channel:
            channel.exchange_declare(exchange, "topic", durable=True)
            channel.queue_declare("inbox", durable=True)
            channel.queue_bind("inbox", exchange, key)

    def publish(self, exchange: str, key: str, bodies, properties=PERSISTENT) -> None:
        with self.channel() as channel:
            for body in bodies:
                channel.basic_publish(exchange, key, str(body), properties)

    def take(self, queue: str, count: int) -> list[tuple]:
        with self.channel() as channel:
            return amqp.take(channel, queue, count, prefetch=1)

    def bodies(self, queue: str, count: int) -> list[str]:
        return [body.decode() for *_, body in self.take(queue, count)]

    def link_objects(self, kind: str) -> dict[str, dict]:
        """The `queues` or `exchanges` that links have declared here, by name."""
        return {it["name"]: it for it in self.get(kind) if it["name"].startswith("federation: ")}
