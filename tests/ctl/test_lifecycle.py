"""`stop_app`, `start_app`, `reset` and `join_cluster`, with nodes that share a host."""

import concurrent.futures
import json
import os
import pathlib
import random
import secrets
import signal
import subprocess
import tempfile
import unittest

import pika
from tests.ctl.fixtures import NodeTest, link_programs
from tests.ctl.script import Target
from tests.support.cluster import WARREN, confirming, eventually

QUORUM = {"x-queue-type": "quorum"}


class Member:
    """A node in compatible mode. Its ports for peers are the defaults, on the loopback address `host`."""

    def __init__(self, case: unittest.TestCase, name: str, host: str, cookie: str, conf: str = ""):
        self.case, self.name = case, f"{name}@{host}"
        work = pathlib.Path(case.enterContext(tempfile.TemporaryDirectory(prefix="warren-lifecycle-")))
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
        log = (self.target.work / "log").read_text()[-3000:]
        self.case.assertEqual(ended.returncode, status, f"{self.name}: {words}: {ended.stderr}\n{log}")
        return ended.stderr if status else ended.stdout

    def run(self, *commands: str) -> None:
        for command in commands:
            self.ctl(*command.split())

    def members(self) -> set[str]:
        return set(json.loads(self.ctl("cluster_status", "--formatter", "json"))["disk_nodes"])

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


def together(*jobs) -> None:
    with concurrent.futures.ThreadPoolExecutor(len(jobs)) as pool:
        for job in [pool.submit(job) for job in jobs]:
            job.result()


class Members(unittest.TestCase):
    def setUp(self):
        self.host, self.cookie = f"127.77.{random.randrange(256)}.{random.randrange(1, 255)}", secrets.token_hex(32)

    def start(self, *names: str) -> list[Member]:
        return [node.wait() for node in [Member(self, name, self.host, self.cookie).spawn() for name in names]]


class Joining(Members):
    def test_a_cluster_grows_restarts_and_shrinks_to_one_node(self):
        nodes = first, second, third = self.start("first", "second", "third")
        first.publish("early", b"kept", QUORUM)
        join = f"join_cluster {first.name}"
        together(lambda: second.run("stop_app", "reset", f"{join} --ram", "start_app"), lambda: third.run(join))
        self.assertEqual(first.members(), {node.name for node in nodes})
        first.await_replicas("early", 3)
        self.assertIn("already a member", third.ctl("join_cluster", second.name))

        for node in nodes:
            node.ctl("shutdown")
        # A script that repeats the join at every start, while the first node is still down.
        second.spawn().run("stop_app", join, "start_app")
        third.spawn().wait()
        first.spawn().wait()
        second.ctl("await_online_nodes", "3")

        first.await_replicas("early", 3)
        third.run("stop_app", "force_reset", f"join_cluster {second.name}", "start_app")
        first.await_replicas("early", 3)
        first.run("stop_app", "reset", "start_app")
        second.run("stop_app", "reset", "start_app")
        self.assertEqual([node.members() for node in nodes], [{node.name} for node in nodes])
        self.assertEqual(first.ctl("list_queues"), "")
        self.assertEqual(third.receive("early"), b"kept")

    def test_no_message_is_deleted_without_a_reset_that_the_cluster_allows(self):
        first, second = self.start("first", "second")
        elsewhere = Target(second.target.work, second.target.programs, second.target.environment | {"RABBITMQ_NODENAME": "cli@elsewhere"})
        for command, cookie, status in (("await_startup", self.cookie, 0), ("ping", self.cookie[::-1], 69), ("stop_app", self.cookie, 69)):
            ended = elsewhere.run(["rabbitmqctl", "-n", first.name, "--erlang-cookie", cookie, command])
            self.assertEqual(ended.returncode, status, ended.stderr)
        second.publish("events", b"one", {"x-queue-type": "stream"})
        self.assertIn("queue 'events'", second.ctl("join_cluster", first.name, status=69))
        second.ctl("stop_app")
        self.assertIn("queue 'events'", second.ctl("join_cluster", first.name, status=69))
        second.run("start_app", "delete_queue events")
        second.publish("done", b"consumed")
        second.receive("done")
        second.ctl("join_cluster", first.name)

        second.ctl("set_policy", "here", "^only", json.dumps({"ha-mode": "nodes", "ha-params": [second.name]}))
        second.publish("only", b"copy")
        second.ctl("stop_app")
        self.assertIn("last in-sync replica", second.ctl("reset", status=69))
        second.ctl("start_app")
        self.assertEqual(first.receive("only"), b"copy")

    def test_a_weak_cookie_is_refused_with_the_fix(self):
        node = Member(self, "weak", self.host, "secret-cookie").spawn().wait()
        self.assertIn("WARREN_CLUSTER__ALLOW_WEAK_SECRET", node.ctl("join_cluster", f"other@{self.host}", status=69))
        self.assertIn("join_cluster failed", (node.target.work / "log").read_text())


class Discovery(Members):
    def test_listed_nodes_start_one_at_a_time(self):
        names = ("a", "b", "c")
        conf = "\n".join(f"cluster_formation.classic_config.nodes.{name} = {name}@{self.host}" for name in names)
        nodes = [Member(self, name, self.host, self.cookie, conf).spawn().wait() for name in names]
        nodes[2].ctl("enable_feature_flag", "all")
        self.assertEqual(nodes[0].members(), {node.name for node in nodes})


class Stopped(NodeTest):
    def test_the_process_keeps_its_data_and_reloads_its_configuration(self):
        conf = self.target.work / "rabbitmq.conf"
        conf.write_text("")
        node = self.start(RABBITMQ_CONFIG_FILE=str(conf))
        self.ctl("add_user", "alice", "secret")
        self.assertIn("to be stopped", self.ctl("reset", status=64))
        conf.write_text("heartbeat = often")
        self.ctl("stop_app")
        self.ctl("stop_app")
        self.ctl("ping")
        self.ctl("check_running", status=69)
        self.assertIn("rabbitmqctl start_app", self.ctl("list_users", status=64))
        other = subprocess.run([WARREN, "recover", "--rabbitmq"], env=self.target.environment, capture_output=True, text=True, check=False)
        self.assertIn("in use by another process", other.stderr)

        self.assertIn("heartbeat", self.ctl("start_app", status=69))
        conf.write_text("cluster_name = reloaded")
        self.ctl("start_app")
        self.assertIn("alice", self.ctl("list_users"))
        self.assertIn("reloaded", self.ctl("cluster_status"))
        self.ctl("stop_app")
        node.terminate()
        self.assertEqual((node.wait(60), (self.target.work / "pid1").exists()), (0, False))

    def test_a_start_completes_an_interrupted_reset_and_keeps_foreign_files(self):
        data = self.target.work / "data/versus1@localhost"
        for marker in ("reset.leaving", "reset.erasing"):
            self.start()
            self.assertNotIn("alice", self.ctl("list_users"))
            self.ctl("add_user", "alice", "secret")
            self.ctl("shutdown")
            (data / "notes.txt").write_text("mine")
            (data / marker).write_text("{}")
        (data / "db/CURRENT").unlink()
        self.start()
        self.assertNotIn("alice", self.ctl("list_users"))
        self.assertEqual((data / "notes.txt").read_text(), "mine")

    def test_wait_ignores_a_stale_pid_file(self):
        killed, pid_file = self.start(), str(self.target.work / "pid1")
        killed.send_signal(signal.SIGKILL)
        killed.wait()
        self.assertIn("no running process", self.ctl("wait", "--timeout", "0", pid_file, status=75))
        pathlib.Path(pid_file).write_text(str(os.getpid()))
        self.ctl("wait", "--timeout", "1", pid_file, status=75)
        self.target.run(["rabbitmq-server", "-detached"]).check_returncode()
        self.addCleanup(self.ctl, "shutdown")
        self.ctl("ping")
        self.ctl("wait", pid_file)
