"""The images under test, and a test case with a network and clients. Running this file builds the images."""

import base64
import contextlib
import functools
import json
import os
import pathlib
import socket
import subprocess
import sys
import tempfile
import unittest
import urllib.error
import urllib.request
from collections.abc import Collection, Iterator

import pika
from pika.adapters.blocking_connection import BlockingChannel
from tests.drop_in.engine.compose import Project
from tests.drop_in.engine.containers import TIMEOUT, Container, Network, Spec, eventually
from tests.drop_in.engine.images import Builder, Image
from tests.drop_in.engine.kubernetes import StatefulSet
from tests.drop_in.engine.outside import Outside

HERE = pathlib.Path(__file__).resolve().parent
REPOSITORY = HERE.parents[1]
WORK = pathlib.Path(os.environ["WORK"])
# The setups name RabbitMQ's image, and the tests provide another image under that name.
RABBITMQ = "rabbitmq:management"
IS_WARREN = (WORK / "program").exists()
WITHOUT_SYSTEMD = "apt-get purge --yes --auto-remove systemd systemd-sysv && sed -i /^systemd/d /etc/passwd /etc/shadow /etc/group /etc/gshadow"
GUEST = ("guest", "guest")
PORTS = {"kafka": 9092, "stream": 5552, "mqtt": 1883, "stomp": 61613, "web-mqtt": 15675, "web-stomp": 15674, "web-amqp": 15678}
TLS_PORTS = {"kafka": 9093, "stream": 5551, "mqtt": 8883, "stomp": 61614, "web-mqtt": 15676, "web-stomp": 15673, "web-amqp": 15677}
STARTED = "Server startup complete"
warren_only = unittest.skipUnless(IS_WARREN, "RabbitMQ 3.10 from Debian cannot run this")


@functools.cache
def builder() -> Builder:
    """A builder that knows the images by the names that setups use."""
    images = {"program": Image((WORK / "program",))}
    made = Builder(images, pathlib.Path(os.environ["LAYERS"]), WORK / "layers")
    # The base must be this machine's release, because the binary is linked against its libraries.
    debian = Image((pathlib.Path(os.environ["DEBIAN"]),))
    images["debian:bookworm-slim"] = made.run(debian, WITHOUT_SYSTEMD)
    if IS_WARREN:
        dockerfile = REPOSITORY / "deploy/container/Dockerfile"
        images |= {"warren": made.build(dockerfile, REPOSITORY), RABBITMQ: made.build(dockerfile, REPOSITORY, "rabbitmq")}
    else:
        images[RABBITMQ] = made.build(HERE / "rabbitmq.Dockerfile", REPOSITORY)
    return made


class Case(unittest.TestCase):
    """Prints the containers' logs, which pytest shows if the test has failed."""

    def run(self, result):
        with tempfile.TemporaryDirectory(dir=WORK) as directory:
            self.network = Network(pathlib.Path(directory))
            try:
                super().run(result)
                for container in self.network.containers:
                    print(f"--- the log of {container.host.hostname}", *container.log().splitlines()[-30:], sep="\n", flush=True)
            finally:
                self.network.close()

    def compose(self, setup: str | pathlib.Path, *overrides: str) -> Project:
        """A directory in `setups`, or a path. `overrides` names further Compose files in it."""
        return Project(HERE / "setups" / setup / "compose.yaml", builder(), self.network, overrides)

    def apply(self, manifest: str) -> StatefulSet:
        return StatefulSet(manifest, builder().images, self.network)

    def start(self, image: str = RABBITMQ, **options) -> Container:
        """`docker run --detach`."""
        return Container(self.network.add_host(), Spec(builder().images[image], **options))

    def outside(self, deployment: Project | StatefulSet) -> Outside:
        """A machine that reaches only the published ports."""
        outside = Outside(self.network)
        self.addCleanup(outside.close)
        deployment.expose(outside)
        return outside

    def run_clients(self, host: str, ports: dict[str, int], login: tuple[str, str] = GUEST, outside: Outside | None = None,
                    authority: pathlib.Path | None = None) -> list[str]:
        """Runs `clients.py` on another host of the network, or outside. Returns the Kafka brokers that it was directed to."""
        machine, hosts = (outside.host, outside.hosts) if outside else (self.network.add_host(), self.network.directory / "hosts")
        with_hosts = ["unshare", "--mount", "sh", "-c", 'mount --bind "$0" /etc/hosts && exec "$@"', hosts]
        options = json.dumps({"host": host, "ports": ports, "login": login, "authority": authority and str(authority)})
        done = subprocess.run([*machine.enter, *with_hosts, sys.executable, "-Bm", "tests.drop_in.clients", options],
                              capture_output=True, text=True, timeout=TIMEOUT, check=False)
        self.assertEqual(done.returncode, 0, done.stderr)
        return json.loads(done.stdout)

    def wait_for_cluster(self, nodes: Collection[Container], login: tuple[str, str] = GUEST) -> None:
        """Waits until each node reports that all of them are running. A node that waits for its peers is already healthy."""

        def is_complete(node: Container) -> bool:
            try:
                if IS_WARREN:
                    get(node, 15672, "/health")
                return [other["running"] for other in api(node, "nodes", login)] == [True] * len(nodes)
            except urllib.error.HTTPError as error:
                error.close()
                return False

        for node in nodes:
            eventually(f"{node.host.hostname} is in the cluster", lambda: is_complete(node))

    def pass_message(self, sender: Container, receiver: Container | None = None, **options) -> None:
        """Publishes with a confirm through one container, and receives through another."""
        publish(sender, "greetings", b"hello", **options)
        self.assertEqual(receive(receiver or sender, "greetings", **options), b"hello")


def connect(container: Container, login: tuple[str, str] = GUEST, **options) -> pika.BlockingConnection:
    """Connects from another host. Some health checks pass before the listener is open, so a refused connection is retried."""
    defaults = {"credentials": pika.PlainCredentials(*login), "socket_timeout": TIMEOUT, "stack_timeout": TIMEOUT}
    parameters = pika.ConnectionParameters(container.address, **defaults | options)
    eventually(f"port {parameters.port} is open", lambda: is_open(container, parameters.port))
    return pika.BlockingConnection(parameters)


def is_open(container: Container, port: int) -> bool:
    container.check_running()
    with socket.socket(socket.AF_INET6 if ":" in container.address else socket.AF_INET) as probe:
        return probe.connect_ex((container.address, port)) == 0


@contextlib.contextmanager
def channel(container: Container, **options) -> Iterator[BlockingChannel]:
    """A channel with publisher confirms."""
    with connect(container, **options) as connection:
        opened = connection.channel()
        opened.confirm_delivery()
        yield opened


def publish(container: Container, queue: str, body: bytes, **options) -> None:
    with channel(container, **options) as opened:
        opened.queue_declare(queue, durable=True)
        opened.basic_publish("", queue, body, pika.BasicProperties(delivery_mode=2), mandatory=True)


def receive(container: Container, queue: str, **options) -> bytes:
    with channel(container, **options) as opened:
        return eventually(f"{queue} has a message", lambda: opened.basic_get(queue, auto_ack=True)[2])


def get(container: Container, port: int, path: str, login: tuple[str, str] = GUEST) -> str:
    """The body of an HTTP response."""
    eventually(f"port {port} is open", lambda: is_open(container, port))
    # Warren answers urllib's default user agent in the format of its first release.
    headers = {"User-Agent": "drop-in", "Authorization": f"Basic {base64.b64encode(':'.join(login).encode()).decode()}"}
    host = f"[{container.address}]" if ":" in container.address else container.address
    request = urllib.request.Request(f"http://{host}:{port}{path}", headers=headers)
    with urllib.request.build_opener(urllib.request.ProxyHandler({})).open(request, timeout=TIMEOUT) as response:
        return response.read().decode()


def api(container: Container, path: str, login: tuple[str, str] = GUEST, port: int = 15672):
    """A resource of the management API."""
    return json.loads(get(container, port, f"/api/{path}", login))


if __name__ == "__main__":
    builder()
