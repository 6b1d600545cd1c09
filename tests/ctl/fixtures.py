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
from tests.support.processes import check_no_panic

PROGRAMS = ("rabbitmq-server", "rabbitmqctl", "rabbitmq-diagnostics", "rabbitmq-plugins", "rabbitmq-queues",
            "rabbitmq-streams", "rabbitmq-upgrade")


def link_programs(directory: pathlib.Path) -> pathlib.Path:
    """Creates a directory in which the binary has each of RabbitMQ's names."""
    directory.mkdir()
    for name in PROGRAMS:
        (directory / name).symlink_to(WARREN)
    return directory


class NodeTest(unittest.TestCase):
    """A test with the files of one node in compatible mode. The node is configured like the recorded RabbitMQ."""

    def setUp(self):
        work = pathlib.Path(self.enterContext(tempfile.TemporaryDirectory(prefix="warren-ctl-")))
        self.addCleanup(check_no_panic, work / "log")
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
        with open(self.target.work / "log", "ab") as log:
            process = subprocess.Popen([self.target.programs / "rabbitmq-server"], stdout=log, stderr=log,
                                       env=self.target.environment | environment)
        self.addCleanup(process.wait)
        self.addCleanup(process.kill)
        return process

    def start(self, **environment: str) -> subprocess.Popen:
        """Starts the node, and waits until it serves clients."""
        process = self.spawn(**environment)
        self.ctl("wait", "--pid", str(process.pid))
        return process

    def log(self) -> str:
        with contextlib.suppress(FileNotFoundError):
            return (self.target.work / "log").read_text()
        return ""

    def ctl(self, *words: str, status: int = 0) -> str:
        """Runs rabbitmqctl and checks its exit status. Returns its output, or its error if it has to fail."""
        ended = self.target.run(["rabbitmqctl", "--silent", *words])
        self.assertEqual(ended.returncode, status, f"{words}: {ended.stderr}\n{self.log()[-2000:]}")
        return ended.stderr if status else ended.stdout

    def port(self, protocol: str) -> int:
        listeners = json.loads(self.ctl("listeners", "--formatter", "json"))["listeners"]
        return next(listener["port"] for listener in listeners if listener["protocol"] == protocol)

    def connect(self, vhost: str = "/") -> pika.BlockingConnection:
        return pika.BlockingConnection(pika.ConnectionParameters("127.0.0.1", self.port("amqp"), vhost))
