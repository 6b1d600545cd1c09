"""A panic in a supervised task or thread causes an incident and a restart. One in a connection closes only that connection."""

import contextlib
import pathlib
import re
import signal
import socket
import tempfile
import unittest

import confluent_kafka
from tests.archive import backlogs
from tests.mqtt import packets
from tests.support import amqp
from tests.support.certificates import Authority
from tests.support.cluster import (
    CONNECTION_ERRORS,
    TIMEOUT,
    Cluster,
    Node,
    NotYet,
    eventually,
    free_port,
    freeze,
    in_sync,
)
from tests.support.tokens import trust_tokens

ROOT = pathlib.Path(__file__).parents[2]
# The injection points within the tasks of libraries, and the names of those tasks.
WITHIN = {"gossip": "membership", "raft-core": "raft", "raft-state-machine": "raft"}


def names_in_source(functions: str) -> set[str]:
    """The names that the code of a node passes to these functions."""
    files = (file for directory in ("broker", "membership", "replication", "security") for file in (ROOT / directory).rglob("*.rs"))
    sources = (file.read_text() for file in files if "tests" not in str(file.relative_to(ROOT)))
    return {name for source in sources for name in re.findall(rf'\b(?:{functions})\(\s*"([^"]+)"', source)}


class PanicTest(unittest.TestCase):
    def create(self, *settings: str, nodes: int) -> None:
        self.cluster = self.enterContext(Cluster(*settings, nodes=nodes))
        self.cluster.expects_panic = True
        self.node = self.cluster.nodes[0]

    def file(self, task: str) -> pathlib.Path:
        return self.node.directory / f"panic-{task}"

    def start(self, failing: str | None = None) -> None:
        """Replaces the node's process with one that allows injection, and has no incidents and no earlier restarts."""
        self.node.kill()
        for file in (self.node.directory / "data/incidents.json", *self.node.directory.glob("panic-*")):
            file.unlink(missing_ok=True)
        if failing:
            self.file(failing).touch()
        self.seen = len(self.node.log())
        self.cluster.run(self.node, WARREN_INJECT_PANICS=str(self.node.directory))
        self.process = self.cluster.processes[-1]
        if not failing:
            self.await_log(": serving")

    def await_log(self, *texts: str) -> str:
        """Waits for these texts in this order, and returns the log from the previous match to the last of them."""
        pattern = re.compile(".*?".join(map(re.escape, ("", *texts))), re.DOTALL)

        def look() -> re.Match:
            log = self.node.log()
            if found := pattern.match(log, self.seen):
                return found
            raise NotYet(f"the exit status is {self.process.poll()}, and the log continues:\n{log[self.seen:]}")

        found = eventually(f"logged: {texts}", look)
        self.seen = found.end()
        return found[0]

    def await_restart(self, task: str) -> str:
        log = self.await_log(f"injected into `{task}`; restarting the node", "starting Warren", ": serving")
        self.assertEqual((self.process.poll(), self.node.pid), (None, self.process.pid))
        return log

    def incidents(self) -> list[dict]:
        return self.node.get("/api/incidents")["incidents"]

    def check(self, task: str, trigger=lambda _: None) -> None:
        """Injects a panic into the running node. `trigger` starts the task, or gives it work."""
        self.file(task).touch()
        with contextlib.suppress(*CONNECTION_ERRORS):
            trigger(self.node)
        self.check_outcome(task)

    def check_outcome(self, task: str) -> None:
        self.await_restart(task)
        [incident] = self.incidents()
        self.assertEqual((incident["kind"], incident["count"]), ("violated-invariant", 1))
        self.assertRegex(incident["text"], f"the task `{WITHIN.get(task, task)}` panicked at .*injected into `{task}`")
        self.node.put(f"/api/incidents/{incident['id']}", None, "DELETE")


def declare(node: Node) -> None:
    node.declare("")


def publish(node: Node) -> None:
    node.declare("large")
    node.publish("", "large", [bytes(10_000_000)], confirm=True)


def shovel(node: Node) -> None:
    value = {"src-uri": "amqp://", "src-queue": "from", "dest-uri": "amqp://", "dest-queue": "to"}
    node.put("/api/parameters/shovel/%2F/local", {"value": value})


def stage(node: Node) -> None:
    node.apply('[[policy]]\nname = "staged"\npattern = "^staged$"\nprepared = { exchange = "amq.direct", check-queue = "checks" }')
    node.declare("staged")


def fill_log(node: Node) -> None:
    eventually("rotated", lambda: not any(node.directory.glob("panic-*")) or shovel(node))


def connect_mqtt(node: Node) -> None:
    with socket.create_connection((node.host, node.listener("mqtt")), TIMEOUT) as client:
        client.sendall(packets.connect(packets.V5, "device"))
        client.recv(1)


def join_group(node: Node) -> None:
    node.declare("events", backlogs.STREAM)
    settings = {"bootstrap.servers": f"{node.host}:{node.listener('kafka')}", "group.id": "readers", "log_level": 0,
                "security.protocol": "SASL_PLAINTEXT", "sasl.mechanism": "PLAIN", "sasl.username": "guest", "sasl.password": "guest"}
    with confluent_kafka.Consumer(settings) as consumer:
        consumer.subscribe(["events"])
        eventually("injected", lambda: consumer.poll(0.1) is None and not any(node.directory.glob("panic-*")))


class Supervision(PanicTest):
    def setUp(self):
        self.create(nodes=1)

    def test_restarts_keep_messages_and_are_limited(self):
        self.start()
        self.node.declare("orders")
        self.node.publish("", "orders", ["1", "2"], confirm=True)
        self.check("group-stage", publish)
        self.check("gossip", declare)
        self.check("link", shovel)

        with self.node.channel() as channel:
            self.file("metrics").touch()
            self.await_log("injected into `metrics`; the node continues without it")
            self.node.warren("incidents", "acknowledge", "--all")
            self.assertIn("runs without `metrics`", eventually("reported again", self.incidents)[0]["text"])
            self.assertEqual(amqp.ready(channel, "orders"), 2)

        self.file("shard").touch()
        self.await_restart("shard")
        with self.node.channel() as channel:
            self.assertEqual(amqp.numbers(amqp.take(channel, "orders", 2)), [1, 2])

    def test_a_panic_in_a_connection_closes_only_that_connection(self):
        self.file("connection").touch()
        self.node.declare("orders")
        self.assertTrue(self.file("connection").exists(), "injection needs the variable")

        self.start()
        with self.node.channel(confirm=True) as channel:
            self.file("connection").touch()
            self.assertRaises(CONNECTION_ERRORS, self.node.connect)
            self.await_log("injected into `connection`")
            channel.basic_publish("", "orders", b"1")
        self.node.declare("orders")
        self.assertEqual(self.incidents(), [])


# The tasks that start on demand. The index is imported only for the first group.
TRIGGERS = {"kafka-index": join_group, "kafka-group": join_group, "link": shovel, "prepared-coordinator": stage,
            "mqtt-follower": connect_mqtt, "mqtt-sweeper": connect_mqtt, "stream-port": connect_mqtt,
            "log-gzip": fill_log, "group-stage": publish, "raft-core": declare, "raft-state-machine": declare}
# The tasks that end early if they have no work. Like threads, they get their panic when they start.
AT_START = {"http-starting", "readiness", "cluster-secret", "group-sync"}
# The tasks that need other nodes, and some whose failure concerns them.
IN_CLUSTER = {"peer-dialer", "peer-receiver", "path-probe", "controller", "lease", "shard"}


class EveryTask(PanicTest):
    def test_each_name_in_the_source(self):
        files = pathlib.Path(self.enterContext(tempfile.TemporaryDirectory()))
        certificate, key = Authority(files).sign("server", "/CN=localhost")
        (files / "policy.toml").touch()
        (files / "bucket").mkdir()
        self.create(f"kafka.listen=127.0.0.1:{free_port()}", "mqtt.listen=127.0.0.1:0", trust_tokens(files),
                    f"metrics.tls-listen=127.0.0.1:{free_port()}", f"metrics.certificate={certificate}", f"metrics.key={key}",
                    f"policy.file={files}/policy.toml", f"control.socket={files}/control", f"archive.url=file://{files}/bucket",
                    "archive.interval=1s", f"archive.object-size={backlogs.OBJECT_SIZE}",
                    f"log.file={files}/log", "log.console=stderr", "log.rotate-size=1KiB", "log.rotate-compress=true", nodes=1)
        tasks = names_in_source("spawn|supervised|until_failure|Worker::start|injection::point") - {"connection"}
        at_start = AT_START | names_in_source("spawn_thread") - tasks - set(TRIGGERS) - {"log-writer"}  # A log in a file has no thread.
        supervisor = (ROOT / "broker/node/src/supervisor.rs").read_text()
        dispensable = set(re.findall(r'"(.+?)"', supervisor.partition("const DISPENSABLE")[2].partition("];")[0]))
        self.assertEqual((dispensable | AT_START | IN_CLUSTER | set(TRIGGERS)) - tasks - names_in_source("spawn_thread"), set())

        self.start()
        backlogs.offload(self.node, "backlog")
        triggers = {"bucket-reader": lambda node: backlogs.consume(node, "backlog")} | TRIGGERS
        for task in [*triggers, *sorted((tasks | at_start) - set(triggers) - IN_CLUSTER)]:
            with self.subTest(task):
                if task in at_start:
                    self.start(failing=task)
                    self.check_outcome(task)
                else:
                    self.start()
                    self.check(task, triggers.get(task, lambda _: None))

    def test_the_node_returns_to_its_cluster(self):
        self.create(nodes=3)
        other = self.cluster.nodes[1]
        self.node.declare("orders")
        for number, task in enumerate(sorted(IN_CLUSTER)):
            with self.subTest(task):
                self.start()
                eventually("in sync", in_sync(other, "orders", 3))
                other.publish("", "orders", [str(number)], confirm=True)
                self.check(task)
                eventually("in sync", in_sync(other, "orders", 3))
        with self.node.channel() as channel:
            self.assertEqual(amqp.numbers(amqp.take(channel, "orders", len(IN_CLUSTER))), list(range(len(IN_CLUSTER))))

    def test_repeated_restarts_are_delayed(self):
        self.create(nodes=1)
        self.start()
        delays = []
        for _ in range(7):
            self.file("shard").touch()
            delays.append("delaying the start" in self.await_restart("shard"))
        self.assertEqual((delays[:3], delays[-1]), ([False] * 3, True))

    def test_a_stopping_node_does_not_restart(self):
        self.create(nodes=3)
        self.start()
        self.node.declare("orders", {"x-queue-leader-locator": "client-local"})
        self.cluster.leader_of("orders")
        # The queue's handover changes the catalog. The freeze keeps other changes from preceding the signal.
        freeze(self.process.pid)
        self.file("raft-state-machine").touch()
        self.process.terminate()
        self.process.send_signal(signal.SIGCONT)
        self.assertEqual(self.process.wait(TIMEOUT), -signal.SIGABRT)
        self.assertIn("injected into `raft-state-machine`; exiting", (self.node.directory / "data/incidents.json").read_text())
