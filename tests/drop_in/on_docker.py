"""Both images and the Compose file on a real Docker engine. Every object has a unique name, and is removed afterwards."""

import json
import pathlib
import secrets
import shutil
import subprocess
import tempfile
import unittest

import pika
import yaml
from tests.support.cluster import WARREN, confirming, eventually

ROOT = pathlib.Path(__file__).resolve().parents[2]
PREFIX = f"warren-test-{secrets.token_hex(4)}"
IMAGES = {"warren": f"warren:{PREFIX}", "rabbitmq": f"warren-rabbitmq:{PREFIX}"}
BASE = "debian:bookworm-slim"
TIMEOUT = 900


def attempt(*words: str | pathlib.Path) -> subprocess.CompletedProcess:
    return subprocess.run(["docker", *words], stdin=subprocess.DEVNULL, capture_output=True, text=True, timeout=TIMEOUT, check=False)


def docker(*words: str | pathlib.Path) -> str:
    done = attempt(*words)
    assert done.returncode == 0, f"docker {words} exited with {done.returncode}:\n{done.stdout}{done.stderr}"
    return done.stdout.strip()


def setUpModule():
    if not shutil.which("docker"):
        raise unittest.SkipTest("the images on Docker: `docker` is not installed")
    for requirement in "info", "compose version", f"run --rm {BASE} true":
        if attempt(*requirement.split()).returncode:
            raise unittest.SkipTest(f"the images on Docker: `docker {requirement}` fails")
    unittest.addModuleCleanup(attempt, "image", "rm", *IMAGES.values())
    subprocess.run(["env", "ENGINE=docker", ROOT / "deploy/container/build.sh", WARREN, PREFIX], timeout=TIMEOUT, check=True)


def connect(container: str) -> pika.BlockingConnection:
    return pika.BlockingConnection(pika.URLParameters(f"amqp://{docker('port', container, '5672/tcp')}?connection_attempts=30"))


def publish(container: str) -> None:
    with connect(container) as connection:
        channel = confirming(connection)
        channel.queue_declare("orders", durable=True)
        channel.basic_publish("", "orders", b"kept", pika.BasicProperties(delivery_mode=2))


def receive(container: str) -> bytes:
    with connect(container) as connection:
        channel = connection.channel()
        return eventually("delivered", lambda: channel.basic_get("orders", auto_ack=True)[2])


class Docker(unittest.TestCase):
    def start(self, *arguments: str) -> str:
        container = docker("run", "--detach", "--publish", "127.0.0.1::5672", "--env", "WARREN_USERS__LOOPBACK_ONLY=[]",
                           "--health-interval", "1s", *arguments)
        self.addCleanup(docker, "rm", "--force", "--volumes", container)
        eventually("healthy", lambda: docker("inspect", "--format", "{{.State.Health.Status}}", container) == "healthy")
        return container

    def stop(self, container: str) -> None:
        docker("stop", "-t", "120", container)
        self.assertEqual(docker("wait", container), "0")

    def test_users_mounts_and_another_http_port(self):
        for user in "5672", "1234":
            for mount in "--tmpfs=/var/lib/warren", "--tmpfs=/var/lib/warren/data", "--volume=/var/lib/warren/data":
                with self.subTest(user=user, mount=mount):
                    self.stop(self.start("--read-only", "--user", user, mount, IMAGES["warren"], "server", "--set", "http.listen=[::]:8080"))

    def test_a_recreated_container_keeps_its_messages(self):
        for arguments in [IMAGES["warren"]], ["--health-cmd", "rabbitmq-diagnostics -q check_running", IMAGES["rabbitmq"]]:
            first = self.start(*arguments)
            publish(first)
            self.stop(first)
            self.assertEqual(receive(self.start("--volumes-from", first, *arguments)), b"kept")

    def test_the_compose_file_survives_a_kill_and_a_recreation(self):
        project = yaml.safe_load((ROOT / "deploy/container/compose.yaml").read_text())
        for service in project["services"].values():
            service.pop("build", None)
            service.update(image=IMAGES["warren"], ports=["127.0.0.1::5672"])
        file = pathlib.Path(self.enterContext(tempfile.TemporaryDirectory()), "compose.yaml")
        file.write_text(json.dumps(project))
        compose = ["compose", "--project-name", PREFIX, "--file", file]
        self.addCleanup(docker, *compose, "down", "--volumes", "--timeout", "1")

        def up(*options: str) -> list[str]:
            docker(*compose, "up", "--wait", *options)
            nodes = [docker(*compose, "ps", "--quiet", f"node-{number}") for number in (1, 2, 3)]
            for node in nodes:
                eventually("in the cluster", lambda: attempt("exec", node, "warren", "status", "--strict").returncode == 0)
            return nodes

        first = up()[0]
        publish(first)
        docker("kill", first)
        self.assertEqual(receive(up("--force-recreate")[2]), b"kept")
