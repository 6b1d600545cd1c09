"""Weak cluster secrets, and the removal of a secret from a running cluster."""

import pathlib
import secrets
import subprocess
import threading
import unittest

from tests.support.cluster import PERSISTENT, WARREN, Cluster, await_count, eventually, in_background

RELOADED = "reloaded the cluster secret"


class Secrets(unittest.TestCase):
    def setUp(self):
        self.cluster = self.enterContext(Cluster())
        self.file: pathlib.Path = self.cluster.data / "secret"
        self.old = self.file.read_text().strip()
        self.new = secrets.token_hex(32)

    def write(self, nodes, *lines: str) -> None:
        """Replaces the shared file, and waits until these nodes have read it."""
        before = [node.log().count(RELOADED) for node in nodes]
        (temporary := self.file.with_name("next")).write_text("\n".join(lines))
        temporary.chmod(0o600)
        temporary.replace(self.file)
        eventually("reloaded", lambda: all(node.log().count(RELOADED) > count for node, count in zip(nodes, before)))

    def test_rotation_disturbs_no_client_and_disconnects_a_node_with_the_removed_secret(self):
        first, second, outdated = self.cluster.nodes
        (outdated.directory / "secret").write_text(f"{self.old}\n{self.new}\n")
        outdated.stop()
        self.cluster.run(outdated, WARREN_CLUSTER__SECRET_FILE=str(outdated.directory / "secret"))
        eventually("serving", lambda: outdated.status("GET", "/health") == 200)
        first.declare("orders", {"x-queue-type": "quorum"})
        self.cluster.leader_of("orders")
        confirmed = []
        stop = threading.Event()
        self.addCleanup(stop.set)

        def publish(node) -> None:
            with node.channel(confirm=True) as channel:
                while not stop.wait(0.02):
                    channel.basic_publish("", "orders", b"order", PERSISTENT)
                    confirmed.append(node)

        def peers_of_outdated() -> set[str]:
            """The local and remote addresses of its established TCP connections."""
            process = pathlib.Path(f"/proc/{outdated.pid}")
            own = {str(file.readlink()) for file in (process / "fd").iterdir()}
            rows = map(str.split, (process / "net/tcp").read_text().splitlines()[1:])
            return {f"{row[1]}-{row[2]}" for row in rows if row[3] == "01" and f"socket:[{row[9]}]" in own}

        publishers = [in_background(lambda node=node: publish(node)) for node in (first, second)]
        self.write([first, second], self.old, self.new)
        self.write([first, second], self.new, self.old)
        self.assertNotIn("removed cluster secret", first.log() + second.log())
        opened = eventually("connected", peers_of_outdated)
        self.write([first, second], self.new)
        eventually("disconnected", lambda: not opened & peers_of_outdated())
        await_count("confirms", lambda: len(confirmed), len(confirmed) + 20)
        stop.set()
        for publisher in publishers:
            publisher.result()
        eventually("complete", lambda: first.queue("orders")["ready"] == len(confirmed))
        outdated.kill()

    def test_a_weak_secret_keeps_working_and_is_reported(self):
        node = self.cluster.nodes[0]

        def doctor() -> str:
            return subprocess.run([WARREN, "doctor", "--config", node.directory / "config.toml"], capture_output=True, text=True, check=False).stdout

        self.assertNotIn("easy to guess", node.log() + doctor())
        self.write([node], self.old, "production1!" * 3)
        self.assertIn("easy to guess", node.log())
        self.assertIn("easy to guess", doctor())
