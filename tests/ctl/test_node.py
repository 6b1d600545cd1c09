"""The control socket and the health checks of a single node."""

import json
import os
import secrets
import socket
import stat
import subprocess
import unittest
import urllib.error
import urllib.request

from tests.ctl.fixtures import NodeTest
from tests.support.cluster import WARREN, eventually, retry_with_longer_timers

NOBODY = 65534


class Socket(NodeTest):
    def test_it_is_private_survives_a_second_node_and_is_replaced_after_a_crash(self):
        umask = os.umask(0)
        self.addCleanup(os.umask, umask)
        first = self.start()
        path = self.target.work / "data/versus1@localhost.sock"
        self.assertEqual(stat.S_IMODE(path.stat().st_mode), 0o600)

        second = self.spawn(RABBITMQ_MNESIA_DIR=f"{self.target.work}/other", RABBITMQ_PID_FILE=f"{self.target.work}/pid2")
        self.assertNotEqual(second.wait(60), 0)
        self.assertIn("another running node uses this socket", self.log())
        self.assertEqual(json.loads(self.ctl("status", "--formatter", "json"))["pid"], first.pid)

        first.kill()
        first.wait()
        self.assertTrue(path.exists())
        self.assertIn("The node is not running", self.ctl("ping", status=69))
        third = self.start()
        self.ctl("stop")
        self.assertEqual((third.poll(), path.exists()), (0, False), self.log()[-2000:])

    def test_a_path_may_be_longer_than_a_socket_address(self):
        self.target.environment |= {"RABBITMQ_NODENAME": "rabbit@" + "n" * 110,
                                    "RABBITMQ_MNESIA_BASE": f"{self.target.work}/{'d' * 120}"}
        self.start()
        self.ctl("check_running")

    @unittest.skipUnless(os.geteuid() == 0, "only root can act as another user")
    def test_another_user_is_rejected_whatever_the_mode_of_the_file(self):
        self.start()
        self.target.work.chmod(0o755)
        (self.target.work / "data").chmod(0o755)
        # The binary may be in a directory that only its owner can enter.
        program = self.enterContext(open(WARREN, "rb")).fileno()

        def run() -> subprocess.CompletedProcess:
            return subprocess.run(["rabbitmqctl", "add_user", "eve", "secret"], env=self.target.environment,
                                  executable=f"/proc/self/fd/{program}", pass_fds=[program], user=NOBODY,
                                  capture_output=True, text=True, check=False)

        self.assertIn("Only root or the node's system user", run().stderr)
        (self.target.work / "data/versus1@localhost.sock").chmod(0o666)
        self.assertEqual(run().returncode, 69)
        self.assertNotIn("eve", self.ctl("list_users"))

    def test_the_http_port_has_no_operator(self):
        self.start()
        for method, path, status in (("GET", "/api/users", 400), ("GET", "/api/local/clients", 400),
                                     ("GET", "/control/status", 404), ("POST", "/control/stop", 404),
                                     ("POST", "/control/lifecycle", 404)):
            request = urllib.request.Request(f"http://127.0.0.1:{self.port('http')}{path}", method=method,
                                             headers={"Authorization": "Warren-Operator"})
            with self.subTest(path), self.assertRaises(urllib.error.HTTPError) as refused:
                urllib.request.urlopen(request, timeout=60)
            self.assertEqual(refused.exception.code, status)
            refused.exception.close()


class Checks(NodeTest):
    def test_a_node_that_awaits_its_peers_is_healthy_but_takes_no_changes(self):
        # The port is reserved, but refuses connections.
        absent_peer = self.enterContext(socket.socket())
        absent_peer.bind(("127.0.0.1", 0))
        node = self.spawn(WARREN_CLUSTER__EXPECTED_SIZE="3", RABBITMQ_ERLANG_COOKIE=secrets.token_hex(32),
                          WARREN_CLUSTER__SEEDS=f'["127.0.0.1:{absent_peer.getsockname()[1]}"]')
        eventually("healthy", lambda: self.target.run(["rabbitmq-diagnostics", "check_running"]).returncode == 0)
        self.assertIn("is booting", self.ctl("is_booting"))
        for command in ("ping", "status", "listeners", "check_port_connectivity", "check_local_alarms"):
            self.ctl(command)
        for command in ("check_virtual_hosts", "list_users"):
            # The timeout also limits each request, and a late response results in status 75.
            retry_with_longer_timers(lambda pace, command=command: self.ctl(command, "--timeout", str(pace), status=64))
        self.ctl("await_startup", "--timeout", "1", status=75)
        self.ctl("shutdown")
        self.assertEqual(node.poll(), 0)

    def test_an_alarm_fails_the_alarm_checks(self):
        self.start(WARREN_ALARMS__DISK_FREE_LIMIT="1000000GiB")
        eventually("alarmed", lambda: "Free disk space alarm on node versus1@localhost" in self.ctl("alarms"))
        self.ctl("check_alarms", status=69)
        self.ctl("check_local_alarms", status=69)
        self.ctl("check_running")


class Commands(NodeTest):
    def test_an_export_warns_about_what_rabbitmq_cannot_import(self):
        self.start()
        self.ctl("set_policy", "mirrored", ".*", '{"ha-mode": "all"}')
        exported = self.target.run(["rabbitmqctl", "export_definitions", "-"])
        self.assertIn("policies", json.loads(exported.stdout))
        self.assertRegex(exported.stderr, "Warning: .*policy 'mirrored'")

    def test_plugins_are_enabled_without_a_node_or_a_configuration_directory(self):
        del self.target.environment["RABBITMQ_ENABLED_PLUGINS_FILE"]
        self.target.run(["rabbitmq-plugins", "enable", "rabbitmq_management"]).check_returncode()
        self.assertEqual((self.target.work / "etc/rabbitmq/enabled_plugins").read_text(), "[rabbitmq_management].\n")

    def test_a_change_is_made_even_if_nobody_reads_the_output(self):
        self.start()
        reader, writer = os.pipe()
        os.close(reader)
        subprocess.run(["rabbitmqctl", "add_vhost", "unread"], env=self.target.environment, stdout=writer, check=True)
        os.close(writer)
        self.assertIn("unread", self.ctl("list_vhosts"))

    def test_an_empty_name_does_not_address_another_object(self):
        self.start()
        self.ctl("set_topic_permissions", "guest", "amq.topic", "a", "b")
        self.ctl("clear_topic_permissions", "guest", "")
        self.assertIn("amq.topic", self.ctl("list_topic_permissions"))
        self.ctl("delete_queue", "", status=64)
