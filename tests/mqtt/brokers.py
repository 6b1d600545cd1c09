"""The brokers under test, and a test's connections to them."""

import contextlib
import itertools
import os
import pathlib
import shutil
import socket
import subprocess
import tempfile

from tests.mqtt.client import Client
from tests.mqtt.packets import V5
from tests.stomp.wire import Stream, WebSocket
from tests.support.broker import BaseBroker
from tests.support.cluster import Cluster, eventually, free_port

LOGIN = ("guest", "guest")


class MqttCluster(Cluster):
    def __init__(self, *settings, nodes=3):
        super().__init__('mqtt.listen="127.0.0.1:0"', 'web-mqtt.listen="127.0.0.1:0"', *settings, nodes=nodes)

    def ports(self, listener="mqtt"):
        return self.listeners(listener)

    def management(self):
        """AMQP and HTTP access to the first node."""
        return BaseBroker([self.nodes[0].port], self.nodes[0].http_port)


class Mosquitto:
    """A private Mosquitto on loopback, with the user guest. `settings` are further lines of its configuration."""

    def __init__(self, *settings):
        self.settings = settings

    def __enter__(self):
        with contextlib.ExitStack() as stack:
            directory = pathlib.Path(stack.enter_context(tempfile.TemporaryDirectory()))
            self.listeners = {"mqtt": free_port(), "http/web-mqtt": free_port()}
            subprocess.run(["mosquitto_passwd", "-b", "-c", directory / "users", *LOGIN], check=True)
            (directory / "config").write_text(
                f"password_file {directory}/users\nlog_dest none\nmax_packet_size 1048576\n"
                + "user root\n" * (os.geteuid() == 0)
                + f"listener {self.listeners['mqtt']} 127.0.0.1\n"
                + f"listener {self.listeners['http/web-mqtt']} 127.0.0.1\nsocket_domain ipv4\nprotocol websockets\n"
                + "".join(f"{line}\n" for line in self.settings))
            program = shutil.which("mosquitto", path=os.environ["PATH"] + ":/usr/sbin") or "mosquitto"
            stack.callback(stack.enter_context(subprocess.Popen([program, "-c", directory / "config"])).terminate)
            for port in self.listeners.values():
                eventually("listening", lambda port=port: socket.create_connection(("127.0.0.1", port))).close()
            self.stack = stack.pop_all()
        return self

    def __exit__(self, *_):
        self.stack.close()

    def ports(self, listener="mqtt"):
        return [self.listeners[listener]]


class Scope(contextlib.ExitStack):
    """One test's connections, topics and client IDs. Successive connections go to successive nodes."""

    def __init__(self, name, version, ports, websocket_ports=()):
        super().__init__()
        self.name = name
        self.version = version
        self.is_v5 = version == V5
        self.topic = f"{name}/topic"
        self.ports = itertools.cycle(ports)
        self.websocket_ports = itertools.cycle(websocket_ports)
        self.numbers = itertools.count()

    def adopt(self, stream, version=None):
        return self.enter_context(contextlib.closing(Client(stream, version or self.version)))

    def open(self, version=None, port=None):
        return self.adopt(Stream(port or next(self.ports)), version)

    def websocket(self, subprotocols="mqtt"):
        return self.adopt(WebSocket(next(self.websocket_ports), Sec_WebSocket_Protocol=subprotocols))

    def login(self, client, name=None, **options):
        """Returns CONNACK. The client ID is the scope's name and `name`."""
        return client.login(f"{self.name}-{name or next(self.numbers)}", **{"login": LOGIN} | options)

    def connect(self, name=None, version=None, port=None, over=None, **options):
        client = over or self.open(version, port)
        connack = self.login(client, name, **options)
        assert connack.reason == 0, connack
        return client

    def session(self, name="session", present=None, **options):
        """Connects to a persistent session."""
        client = self.connect(name, **{"clean": False, "session_expiry": 600} | options)
        assert present in (None, client.connack.session_present), f"expected Session Present {present}: {client.connack}"
        return client

    def subscriber(self, options=1, **values):
        """A clean session with a subscription to the scope's topic."""
        return self.connect().subscribe(self.topic, options, **values)

    def assert_drained(self, *subscribers, topic=None, qos=1):
        """Asserts that the subscribers have no further messages: a new message must be their next."""
        self.connect().publish(topic or self.topic, b"last", qos)
        for subscriber in subscribers:
            same(subscriber.receive().payload, b"last")


def same(found, expected):
    assert found == expected, f"expected {expected!r:.500}, found {found!r:.500}"
