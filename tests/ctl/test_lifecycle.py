"""`stop_app`, `start_app`, `reset`, `join_cluster` and `wait`. `joining.py` has the long sequences."""

import json
import os
import pathlib
import signal
import subprocess

from tests.ctl.fixtures import NodeTest
from tests.ctl.members import QUORUM, Member, Members, together
from tests.support.cluster import WARREN, eventually, response_to


class Joining(Members):
    def test_no_message_is_deleted_without_a_reset_that_the_cluster_allows(self):
        first, second = self.start("first", "second")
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
        first.run("stop_app", "reset", "start_app")
        self.assertEqual((first.members(), second.members()), ({first.name}, {second.name}))

    def test_a_deferred_dead_letter_of_a_transient_queue_prevents_joining(self):
        first, second = self.start("first", "second")
        with second.connect() as connection:
            channel = connection.channel()
            channel.queue_declare("target", durable=True, arguments={"x-max-length": 0, "x-overflow": "reject-publish"})
            expiring = {"x-message-ttl": 0, "x-dead-letter-exchange": "", "x-dead-letter-routing-key": "target"}
            channel.queue_declare("source", durable=False, arguments=expiring)
            channel.basic_publish("", "source", b"expired")

        def deferred():
            _, row = response_to(f"http://127.0.0.1:{second.port('http')}/api/queues/%2F/source")
            return json.loads(row).get("messages_deferred")

        eventually("deferred", deferred)
        self.assertIn("queue 'source'", second.ctl("join_cluster", first.name, status=69))
        # A refusal after the broker has stopped would come too late for a transient queue.
        self.assertEqual(deferred(), 1)

    def test_a_weak_cookie_is_refused_with_the_fix(self):
        node = Member(self, "weak", self.host, "secret-cookie").spawn().wait()
        self.assertIn("WARREN_CLUSTER__ALLOW_WEAK_SECRET", node.ctl("join_cluster", f"other@{self.host}", status=69))
        self.assertIn("join_cluster failed", (node.target.work / "log").read_text())
        self.assertIn("stays stopped", node.ctl("start_app", status=69))
        node.ctl("shutdown")
        node.spawn()
        eventually("answering", lambda: node.target.run(["rabbitmqctl", "ping"]).returncode == 0)
        self.assertIn("stays stopped", node.ctl("start_app", status=69))
        node.ctl("check_running", status=69)
        node.ctl("shutdown")
        node.target.environment["WARREN_CLUSTER__ALLOW_WEAK_SECRET"] = "true"
        node.spawn().wait().ctl("check_running")


class Discovery(Members):
    def test_listed_nodes_start_one_at_a_time(self):
        nodes = self.start_listed("a", "b", "c")
        nodes[2].ctl("enable_feature_flag", "all")
        self.assertEqual(nodes[0].members(), {node.name for node in nodes})

    def test_a_reset_majority_waits_for_the_remaining_member(self):
        nodes = first, second, third = self.start_listed("a", "b", "c")
        third.publish("orders", b"kept", QUORUM)
        third.await_replicas("orders", 3)
        for node in first, second:
            node.run("stop_app", "reset")
        third.ctl("stop_app")
        together(lambda: first.ctl("start_app"), lambda: second.ctl("start_app"))
        third.ctl("start_app")
        for node in first, second:
            node.await_cluster(nodes)
            node.await_log(f"may still exist on {third.name}")
        self.assertEqual(first.receive("orders"), b"kept")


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
        killed = self.start()
        pid_file = str(self.target.work / "pid1")
        killed.send_signal(signal.SIGKILL)
        killed.wait()
        self.assertIn("no running process", self.ctl("wait", "--timeout", "0", pid_file, status=75))
        pathlib.Path(pid_file).write_text(str(os.getpid()))
        self.ctl("wait", "--timeout", "1", pid_file, status=75)
        self.target.run(["rabbitmq-server", "-detached"]).check_returncode()
        self.addCleanup(self.ctl, "shutdown")
        self.ctl("ping")
        self.ctl("wait", pid_file)
