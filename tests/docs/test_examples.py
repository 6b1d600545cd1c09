"""Runs the examples of README.md and docs/getting-started/modes.md against real clusters. WARREN names the binary.

The examples run as written, except that their ports are replaced with free ones.
"""

import contextlib
import json
import os
import random
import re
import signal
import socket
import subprocess
import sys
import tempfile
import time
import unittest
from pathlib import Path

from tests.docs.pages import ROOT, Page

WARREN = Path(os.environ["WARREN"]).resolve()
TIMEOUT = 120
# AMQP and HTTP ports of the examples' two clusters, of up to three nodes each.
PORTS = [first + node for first in (5672, 5772, 15672, 15772) for node in range(3)]
# The README needs `pika.Connection`, which the version in tests/requirements.txt lacks.
README_PIKA = "1.5.2"


def install_readme_pika():
    """Returns a directory with the README's pika. It is installed once, inside the tests' Python environment."""
    directory = Path(sys.prefix) / f"pika-{README_PIKA}"
    if not (directory / "pika").exists():
        pip = [sys.executable, "-m", "pip", "install", "--quiet", "--disable-pip-version-check"]
        subprocess.run([*pip, "--target", directory, f"pika=={README_PIKA}"], check=True)
    return directory


def free_ports():
    """Maps PORTS to consecutive free ports, below those that `warren cluster up` selects itself."""
    for first in random.sample(range(10_000, 15_000, len(PORTS)), 100):
        with contextlib.suppress(OSError), contextlib.ExitStack() as listeners:
            for port in range(first, first + len(PORTS)):
                listeners.enter_context(socket.create_server(("127.0.0.1", port)))
            return {port: first + index for index, port in enumerate(PORTS)}
    raise OSError("no free ports")


class Example(unittest.TestCase):
    """Provides an empty home directory to run in, and stops the clusters that an example leaves there."""

    def setUp(self):
        self.home = Path(self.enterContext(tempfile.TemporaryDirectory(prefix="warren-docs-")))
        self.addCleanup(self.stop_clusters)
        self.ports = free_ports()
        self.bin = self.home / ".cache/warren/target/quick"
        self.bin.mkdir(parents=True)
        (self.bin / "warren").symlink_to(WARREN)
        (self.home / "deploy").symlink_to(ROOT / "deploy")
        self.env = {"HOME": str(self.home), "PATH": os.defpath, "WARREN_NODE": self.localize("http://127.0.0.1:15672")}

    def stop_clusters(self):
        for data in self.home.glob("data/*"):
            subprocess.run([WARREN, "cluster", "down", "--data", data], check=False, capture_output=True)

    def localize(self, text):
        return re.sub(r"\b\d{4,5}\b", lambda number: str(self.ports.get(int(number[0]), number[0])), text)

    def run_program(self, *command):
        """Returns the output of a command, which must succeed."""
        with subprocess.Popen(
            command, cwd=self.home, env=self.env, text=True, start_new_session=True,
            stdin=subprocess.DEVNULL, stdout=subprocess.PIPE, stderr=subprocess.PIPE,
        ) as process:
            try:
                output, errors = process.communicate(timeout=TIMEOUT)
            except subprocess.TimeoutExpired:
                # Includes the script's children, such as a consumer that never receives its message.
                os.killpg(process.pid, signal.SIGKILL)
                output, errors = process.communicate()
                errors += f"timed out after {TIMEOUT} s"
        self.assertEqual(process.returncode, 0, f"\n{output}\n{errors}")
        return output

    def shell(self, script):
        return self.run_program("bash", "-euxo", "pipefail", "-c", self.localize(script))

    def warren(self, arguments):
        return json.loads(self.shell(f"{self.bin}/warren --json {arguments}"))

    def queue(self, name, node="http://127.0.0.1:15672"):
        (queue,) = self.warren(f"queues --name {name} --node {node}")
        return queue

    def eventually(self, what, condition):
        deadline = time.monotonic() + TIMEOUT
        while not condition():
            self.assertLess(time.monotonic(), deadline, f"timed out waiting until {what}")
            time.sleep(0.1)


class Readme(Example):
    def make_cluster(self):
        """Runs the recipe of `make cluster` without its build step, and waits until the nodes serve."""
        dry_run = ["make", "--dry-run", "--no-print-directory", "cluster", f"WARREN={WARREN}"]
        command = subprocess.check_output(dry_run, cwd=ROOT, text=True).splitlines()[-1]
        command += self.localize(" --amqp-port 5672 --http-port 15672")
        process = self.enterContext(
            subprocess.Popen(["bash", "-c", command], cwd=self.home, env=self.env, stdout=subprocess.PIPE, text=True)
        )
        self.addCleanup(process.communicate)
        self.addCleanup(process.send_signal, signal.SIGINT)
        # The command has its own timeout, and prints the addresses only when all nodes serve.
        self.assertTrue(any("amqp://" in line for line in process.stdout), "the cluster did not start")

    def test_quick_start(self):
        page = Page(ROOT / "README.md")
        make, failover = page.code("Quick start", "sh")
        (first_message,) = page.code("Quick start", "python")
        self.assertEqual([line.split("#")[0].strip() for line in make.splitlines()], ["make cluster", "make test"])
        self.make_cluster()

        self.env["PYTHONPATH"] = str(install_readme_pika())
        self.assertEqual(self.run_program(sys.executable, "-W", "error", "-c", self.localize(first_message)), "hello\n")

        def pids():
            return {file.read_text() for file in self.home.glob("data/cluster/node-*/pid")}

        before = pids()
        self.assertIn("orders", self.shell(failover))
        self.assertEqual(len(pids() - before), 1, "the drill restarts one node of this cluster")
        self.eventually("all replicas are in sync", lambda: len(self.queue("orders")["in_sync"]) == 3)


class Modes(Example):
    page = Page(ROOT / "docs/getting-started/modes.md")

    @contextlib.contextmanager
    def example(self, heading):
        """Saves a section's policy and runs its commands, yields to the assertions, then runs its cleanup."""
        self.env["PATH"] = f"{self.bin}:{os.defpath}"
        (policy,) = self.page.code(heading, "toml")
        commands, cleanup = self.page.code(heading, "sh")
        file = re.search(rf"^## {heading}$.*?Save as `(.*?)`", self.page.prose, re.MULTILINE | re.DOTALL)[1]
        (self.home / file).write_text(self.localize(policy))
        self.assertRegex(self.shell(commands), r"(?m)^hello$", "the consumer prints the message")
        yield
        self.shell(cleanup)
        for port in self.ports.values():
            socket.create_server(("127.0.0.1", port)).close()

    def test_every_example_has_a_test(self):
        headings = {block.heading for block in self.page.blocks}
        self.assertEqual(headings, {"Mirror", "Primary-backup", "Remote", "Multi-active"})

    def test_mirror(self):
        with self.example("Mirror"):
            self.assertIn("Policy 'everywhere'", self.shell("warren policy explain orders"))
            self.eventually("all replicas are in sync", lambda: len(self.queue("orders")["in_sync"]) == 3)

    def test_primary_backup(self):
        with self.example("Primary-backup"):
            self.eventually("node-2 leads", lambda: self.queue("orders")["leader"] == "node-2")
            self.assertEqual(self.queue("orders")["mirrors"], ["node-1"])
            connect = "amqp-declare-queue --url amqp://127.0.0.1:5672 --durable --queue orders 2>&1 || true"
            self.eventually("the former primary rejects clients", lambda: "error 320" in self.shell(connect))

    def test_remote(self):
        with self.example("Remote"):
            (shovel,) = self.warren("shovel status")
            self.assertEqual(shovel["state"], "running")
            self.eventually("the message has left the source", lambda: self.is_empty("archive.orders"))

    def test_multi_active(self):
        with self.example("Multi-active"):
            self.eventually("the message has left Berlin", lambda: self.is_empty("jobs"))
            self.shell("amqp-publish --url amqp://127.0.0.1:5772 --persistent --routing-key jobs --body reply")
            self.assertEqual(self.shell("amqp-consume --url amqp://127.0.0.1:5672 --queue jobs --count 1 cat"), "reply")

    def is_empty(self, name):
        queue = self.queue(name)
        return queue["ready"] == queue["unacked"] == 0
