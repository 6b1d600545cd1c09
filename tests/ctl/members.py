"""Nodes that share a host, for the tests of `join_cluster` and `reset`."""

import concurrent.futures
import json
import pathlib
import random
import secrets
import tempfile
import unittest
from collections.abc import Callable, Collection

import pika
from tests.ctl.fixtures import CompatibleNode, link_programs
from tests.ctl.script import Target
from tests.support.cluster import confirming, eventually

QUORUM = {"x-queue-type": "quorum"}


def together(*jobs: Callable[[], object]) -> None:
    with concurrent.futures.ThreadPoolExecutor(len(jobs)) as pool:
        for job in [pool.submit(job) for job in jobs]:
            job.result()


class Member(CompatibleNode):
    """A node in compatible mode. Its ports for peers are the defaults, on the loopback address `host`."""

    def __init__(self, case: unittest.TestCase, name: str, host: str, cookie: str, conf: str = ""):
        self.case = case
        self.name = f"{name}@{host}"
        work = pathlib.Path(case.enterContext(tempfile.TemporaryDirectory(prefix="warren-lifecycle-")))
        self.data = work / "data" / self.name
        self.conf = work / "rabbitmq.conf"
        self.conf.write_text(f"distribution.listener.interface = {host}\n{conf}\n")
        self.target = Target(work, link_programs(work / "bin"), {
            "HOME": str(work), "SYS_PREFIX": str(work), "RABBITMQ_NODENAME": self.name, "RABBITMQ_LOGS": "-",
            "RABBITMQ_MNESIA_BASE": f"{work}/data", "RABBITMQ_CONFIG_FILE": str(self.conf), "RABBITMQ_ERLANG_COOKIE": cookie,
            **{f"WARREN_{name}": "127.0.0.1:0" for name in ("AMQP__LISTEN", "HTTP__LISTEN", "HTTP__METRICS_LISTEN")}})

    def spawn(self) -> "Member":
        self.process = self.case.enterContext(self.server())
        return self

    def wait(self) -> "Member":
        self.ctl("wait", "--timeout", "60", f"{self.data}.pid")
        return self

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
        self.host = f"127.77.{random.randrange(256)}.{random.randrange(1, 255)}"
        self.cookie = secrets.token_hex(32)

    def start(self, *names: str) -> list[Member]:
        return [node.wait() for node in [Member(self, name, self.host, self.cookie).spawn() for name in names]]

    def start_listed(self, *names: str) -> list[Member]:
        """Starts nodes with peer discovery, one at a time."""
        conf = "\n".join(f"cluster_formation.classic_config.nodes.{name} = {name}@{self.host}" for name in names)
        return [Member(self, name, self.host, self.cookie, conf).spawn().wait() for name in names]
