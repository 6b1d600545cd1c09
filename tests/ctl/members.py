"""Nodes that share a host, for the tests of `join_cluster` and `reset`."""

import concurrent.futures
import json
import pathlib
import random
import secrets
import subprocess
import tempfile
import unittest
from collections.abc import Callable, Collection

import pika
from tests.ctl.fixtures import link_programs
from tests.ctl.script import Target
from tests.support.cluster import confirming, eventually
from tests.support.processes import check_no_panic

QUORUM = {"x-queue-type": "quorum"}


def together(*jobs: Callable[[], object]) -> None:
    with concurrent.futures.ThreadPoolExecutor(len(jobs)) as pool:
        for job in [pool.submit(job) for job in jobs]:
            job.result()


class Member:
    """A node in compatible mode. Its ports for peers are the defaults, on the loopback address `host`."""

    def __init__(self, case: unittest.TestCase, name: str, host: str, cookie: str, conf: str = ""):
        self.case, self.name = case, f"{name}@{host}"
        work = pathlib.Path(case.enterContext(tempfile.TemporaryDirectory(prefix="warren-lifecycle-")))
        case.addCleanup(check_no_panic, work / "log")
        self.data, self.conf = work / "data" / self.name, work / "rabbitmq.conf"
        self.conf.write_text(f"distribution.listener.interface = {host}\n{conf}\n")
        self.target = Target(work, link_programs(work / "bin"), {
            "HOME": str(work), "SYS_PREFIX": str(work), "RABBITMQ_NODENAME": self.name, "RABBITMQ_LOGS": "-",
            "RABBITMQ_MNESIA_BASE": f"{work}/data", "RABBITMQ_CONFIG_FILE": str(self.conf), "RABBITMQ_ERLANG_COOKIE": cookie,
            **{f"WARREN_{name}": "127.0.0.1:0" for name in ("AMQP__LISTEN", "HTTP__LISTEN", "HTTP__METRICS_LISTEN")}})

    def spawn(self) -> "Member":
        with open(self.target.work / "log", "ab") as log:
            self.process = subprocess.Popen([self.target.programs / "rabbitmq-server"], stdout=log, stderr=log,
                                            env=self.target.environment)
        self.case.addCleanup(self.process.wait)
        self.case.addCleanup(self.process.kill)
        return self

    def wait(self) -> "Member":
        self.ctl("wait", "--timeout", "60", f"{self.data}.pid")
        return self

    def ctl(self, *words: str, status: int = 0) -> str:
        """Returns the command's output, or its error if it has to fail."""
        ended = self.target.run(["rabbitmqctl", "--silent", *words])
        self.case.assertEqual(ended.returncode, status, f"{self.name}: {words}: {ended.stderr}\n{self.log()[-3000:]}")
        return ended.stderr if status else ended.stdout

    def log(self) -> str:
        return (self.target.work / "log").read_text()

    def run(self, *commands: str) -> None:
        for command in commands:
            self.ctl(*command.split())

    def members(self) -> set[str]:
        return set(json.loads(self.ctl("cluster_status", "--formatter", "json"))["disk_nodes"])

    def await_cluster(self, nodes: Collection["Member"]) -> None:
        self.ctl("await_online_nodes", str(len(nodes)))
        self.case.assertEqual(self.members(), {node.name for node in nodes})

    def await_log(self, text: str) -> None:
        eventually(f"{self.name} logs {text}", lambda: text in self.log())

    def connect(self) -> pika.BlockingConnection:
        listeners = json.loads(self.ctl("listeners", "--formatter", "json"))["listeners"]
        port = next(listener["port"] for listener in listeners if listener["protocol"] == "amqp")
        return pika.BlockingConnection(pika.ConnectionParameters("127.0.0.1", port))

    def publish(self, queue: str, body: bytes, arguments: dict | None = None) -> None:
        with self.connect() as connection:
            channel = confirming(connection)
            channel.queue_declare(queue, durable=True, arguments=arguments)
            channel.basic_publish("", queue, body, pika.BasicProperties(delivery_mode=2))

    def receive(self, queue: str) -> bytes:
        with self.connect() as connection:
            channel = connection.channel()
            return eventually("delivered", lambda: channel.basic_get(queue, auto_ack=True)[2])

    def await_replicas(self, queue: str, count: int) -> None:
        def voters() -> int:
            rows = json.loads(self.ctl("quorum_status", queue, "--formatter", "json"))
            return sum(row["Membership"] == "voter" for row in rows)

        eventually(f"{queue} has {count} replicas", lambda: voters() == count)


class Members(unittest.TestCase):
    def setUp(self):
        self.host, self.cookie = f"127.77.{random.randrange(256)}.{random.randrange(1, 255)}", secrets.token_hex(32)

    def start(self, *names: str) -> list[Member]:
        return [node.wait() for node in [Member(self, name, self.host, self.cookie).spawn() for name in names]]

    def start_listed(self, *names: str) -> list[Member]:
        """Starts nodes with peer discovery, one at a time."""
        conf = "\n".join(f"cluster_formation.classic_config.nodes.{name} = {name}@{self.host}" for name in names)
        return [Member(self, name, self.host, self.cookie, conf).spawn().wait() for name in names]
