"""Connections to the nodes of a broker."""

import base64
import contextlib
import itertools
import json
import pathlib
import sys
import urllib.request

sys.path.append(str(pathlib.Path(__file__).parent.parent / "pika"))

import pika
from cluster import WARREN, Cluster, eventually, in_sync
from wire import Client

__all__ = ["WARREN", "Broker", "Cluster", "eventually", "in_sync", "listener_port", "websocket_port"]


def websocket_port(node):
    return listener_port(node, "http/web-amqp")


def listener_port(node, protocol):
    def look():
        own = (it for it in node.get("/api/overview")["listeners"] if it["node"] == node.name)
        return next((it["port"] for it in own if it["protocol"] == protocol), None)

    return eventually(f"listening on {node.name}", look)


class Broker:
    """Successive connections go to successive nodes."""

    eventually = staticmethod(eventually)

    def __init__(self, ports, url):
        self.ports, self.url, self.connections = ports, url, []
        self.next_ports = itertools.cycle(ports)

    @classmethod
    def of(cls, cluster):
        return cls([node.port for node in cluster.nodes], cluster.nodes[0].http)

    def connect(self, port=None, **options):
        self.connections.append(Client(port or next(self.next_ports), **options))
        return self.connections[-1]

    def channel(self):
        self.connections.append(pika.BlockingConnection(pika.ConnectionParameters("127.0.0.1", next(self.next_ports))))
        channel = self.connections[-1].channel()
        channel.confirm_delivery()
        return channel

    def close(self):
        while self.connections:
            with contextlib.suppress(pika.exceptions.AMQPError):
                self.connections.pop().close()

    def http(self, method, path, body=None, user="guest"):
        headers = {"Authorization": "Basic " + base64.b64encode(f"{user}:{user}".encode()).decode(), "Content-Type": "application/json"}
        request = urllib.request.Request(self.url + path, None if body is None else json.dumps(body).encode(), headers, method=method)
        with urllib.request.urlopen(request, timeout=60) as response:
            return json.loads(response.read() or "null")

    def add_user(self, name, pattern):
        self.http("PUT", f"/api/users/{name}", {"password": name, "tags": ""})
        self.http("PUT", f"/api/permissions/%2F/{name}", dict.fromkeys(("configure", "write", "read"), pattern))
