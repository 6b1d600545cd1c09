"""Nodes for the tests of the commands."""

import contextlib
import json
import os
import pathlib
import subprocess
import tempfile
import unittest

import pika
from tests.ctl.script import Target
from tests.support.cluster import WARREN
from tests.support.processes import running

PROGRAMS = ("rabbitmq-server", "rabbitmqctl", "rabbitmq-diagnostics", "rabbitmq-plugins", "rabbitmq-queues",
            "rabbitmq-streams", "rabbitmq-upgrade")


def link_programs(directory: pathlib.Path) -> pathlib.Path:
    """Creates a directory in which the binary has each of RabbitMQ's names."""
    directory.mkdir()
    for name in PROGRAMS:
        (directory / name).symlink_to(WARREN)
    return directory


class CompatibleNode:
    """A node that runs as `rabbitmq-server`."""

    target: Target

    def server(self, **environment: str) -> contextlib.AbstractContextManager[subprocess.Popen]:
        return running([self.target.programs / "rabbitmq-server"], self.target.work / "log", self.target.environment | environment)

    def log(self) -> str:
        with contextlib.suppress(FileNotFoundError):
            return (self.target.work / "log").read_text()
        return ""

    def ctl(self, *words: str, status: int = 0) -> str:
        """Runs rabbitmqctl and checks its exit status. Returns its output, or its error if it has to fail."""
        ended = self.target.run(["rabbitmqctl", "--silent", *words])
        name = self.target.environment.get("RABBITMQ_NODENAME")
        assert ended.returncode == status, f"{name}: {words} exited with {ended.returncode}: {ended.stderr}\n{self.log()[-3000:]}"
        return ended.stderr if status else ended.stdout

    def port(self, protocol: str) -> int:
        listeners = json.loads(self.ctl("listeners", "--formatter", "json"))["listeners"]
        return next(listener["port"] for listener in listeners if listener["protocol"] == protocol)

    def connect(self, vhost: str = "/") -> pika.BlockingConnection:
        return pika.BlockingConnection(pika.ConnectionParameters("127.0.0.1", self.port("amqp"), vhost))


class NodeTest(CompatibleNode, unittest.TestCase):
    """A test with the files of one node in compatible mode. The node is configured like the recorded RabbitMQ."""

    def setUp(self):
        work = pathlib.Path(self.enterContext(tempfile.TemporaryDirectory(prefix="warren-ctl-")))
        (work / "plugins").write_text("[rabbitmq_federation,rabbitmq_shovel].\n")
        listeners = ("AMQP__LISTEN", "HTTP__LISTEN", "HTTP__METRICS_LISTEN", "PEER__LISTEN", "MEMBERSHIP__LISTEN")
        self.target = Target(work, link_programs(work / "bin"), {
            "PATH": f"{work}/bin:{os.environ['PATH']}", "HOME": str(work), "SYS_PREFIX": str(work), "LANG": "C.UTF-8",
            "RABBITMQ_NODENAME": "versus1@localhost", "RABBITMQ_MNESIA_BASE": f"{work}/data", "RABBITMQ_LOGS": "-",
            "RABBITMQ_PID_FILE": f"{work}/pid1", "RABBITMQ_ENABLED_PLUGINS_FILE": f"{work}/plugins",
            **{f"WARREN_{name}": "127.0.0.1:0" for name in listeners}})

    def configure(self, conf: str, advanced: str = "[]."):
        directory = self.target.work / "etc/rabbitmq"
        directory.mkdir(parents=True, exist_ok=True)
        (directory / "rabbitmq.conf").write_text(conf)
        (directory / "advanced.config").write_text(advanced)

    def spawn(self, **environment: str) -> subprocess.Popen:
        """Starts the node's process, which ends with the test."""
        return self.enterContext(self.server(**environment))

    def start(self, **environment: str) -> subprocess.Popen:
        """Starts the node, and waits until it serves clients."""
        process = self.spawn(**environment)
        self.ctl("wait", "--pid", str(process.pid))
        return process
