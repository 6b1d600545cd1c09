"""A cluster whose nodes listen for the stream protocol."""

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

__all__ = ["WARREN", "Broker", "StreamCluster", "eventually"]


class StreamCluster(Cluster):
    """The system chooses the stream ports, so a node has another one after a restart."""

    def __init__(self, *settings, nodes=3):
        super().__init__(None, nodes, None, 'stream.listen="127.0.0.1:0"', *settings)

    @staticmethod
    def stream_port(node, protocol="stream"):
        def look():
            own = (it for it in node.get("/api/overview")["listeners"] if it["node"] == node.name)
            return next((it["port"] for it in own if it["protocol"] == protocol), None)

        return eventually(f"listening on {node.name}", look)

    def stream_ports(self):
        return [self.stream_port(node) for node in self.nodes]

    def broker(self):
        return Broker(self.stream_ports(), self.nodes[0].port, int(self.nodes[0].http.rsplit(":", 1)[1]))

    def leader(self, stream):
        """The node that leads a stream, once all three replicas are in sync."""
        return self.named(eventually("in sync", in_sync(self.nodes[0], stream, 3))["leader"])


class Broker:
    """A broker's ports. Successive stream connections go to successive nodes."""

    eventually = staticmethod(eventually)

    def __init__(self, stream_ports, amqp_port, http_port):
        self.stream_ports, self.amqp_port, self.http_port = itertools.cycle(stream_ports), amqp_port, http_port
        self.connections = []

    def connect(self, **options):
        self.connections.append(Client(next(self.stream_ports), **options))
        return self.connections[-1]

    def channel(self):
        self.connections.append(pika.BlockingConnection(pika.ConnectionParameters("127.0.0.1", self.amqp_port)))
        channel = self.connections[-1].channel()
        channel.confirm_delivery()
        return channel

    def consume(self, stream, is_last):
        """Reads a stream over AMQP 0-9-1, with a prefetch of 2."""
        channel, received = self.channel(), []
        channel.basic_qos(prefetch_count=2)
        for delivery in channel.consume(stream, arguments={"x-stream-offset": "first"}, inactivity_timeout=60):
            received.append(delivery)
            channel.basic_ack(delivery[0].delivery_tag)
            if is_last(delivery[2]):
                return received

    def http(self, method, path, body=None):
        headers = {"Authorization": "Basic " + base64.b64encode(b"guest:guest").decode(), "Content-Type": "application/json"}
        url, body = f"http://127.0.0.1:{self.http_port}{path}", body and json.dumps(body).encode()
        with urllib.request.urlopen(urllib.request.Request(url, body, headers, method=method), timeout=60) as response:
            return json.loads(response.read() or "null")

    def add_user(self, name, pattern):
        self.http("PUT", f"/api/users/{name}", {"password": name, "tags": ""})
        self.http("PUT", f"/api/permissions/%2F/{name}", dict.fromkeys(("configure", "write", "read"), pattern))

    def close(self):
        while self.connections:
            with contextlib.suppress(pika.exceptions.AMQPError):
                self.connections.pop().close()
