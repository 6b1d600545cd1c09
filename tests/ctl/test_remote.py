"""Commands for nodes on other machines, through the control port."""

import json
import pathlib
import socket
import ssl
import tempfile

from tests.ctl.members import Member, Members
from tests.ctl.script import Target
from tests.support.cluster import TIMEOUT, eventually


class Remote(Members):
    def setUp(self):
        super().setUp()
        self.home = pathlib.Path(self.enterContext(tempfile.TemporaryDirectory(prefix="warren-remote-")))

    def remote(self, node: Member, *words: str, status: int = 0, program: str = "rabbitmqctl", **environment: str) -> str:
        """Runs a command on a machine that has neither the node's files nor its configuration."""
        machine = Target(self.home, node.target.programs, {"HOME": str(self.home), "SYS_PREFIX": str(self.home)} | environment)
        ended = machine.run([program, "--silent", "--node", node.name, *words])
        self.assertEqual(ended.returncode, status, f"{words}: {ended.stderr}")
        return ended.stderr if status else ended.stdout

    def test_commands_reach_the_named_node_of_a_host(self):
        first, second = self.start("first", "second")
        (self.home / ".erlang.cookie").write_text(self.cookie)
        for node in (first, second):
            self.assertEqual(self.remote(node, "eval", "node()."), f"'{node.name}'\n")
        self.remote(first, "add_user", "alice", "secret")
        self.assertNotIn("alice", second.ctl("list_users"))
        for command in ("stop_app", "reset", f"join_cluster {first.name}", "start_app", "await_startup", "node_health_check"):
            self.remote(second, *command.split())
        self.assertIn("alice", second.ctl("list_users"))
        status = json.loads(self.remote(first, "cluster_status", "--formatter", "json"))
        self.assertEqual(set(status["running_nodes"]), {first.name, second.name})

        self.assertIn("must run on that node's machine", self.remote(first, "log_tail", status=70))
        self.assertIn("enabled_plugins", self.remote(first, "enable", "rabbitmq_mqtt", program="rabbitmq-plugins", status=70))
        self.remote(second, "shutdown")
        self.assertEqual(second.process.wait(TIMEOUT), 0)
        self.assertIn(f"belongs to node {first.name}", self.remote(second, "ping", status=69))
        # The two nodes have no majority now. The command can also time out on its status request, before it proposes the removal.
        forget = ("-t", "1", "forget_cluster_node", second.name)
        eventually("proposed", lambda: "may still take effect" in self.remote(first, *forget, status=75))

    def test_only_callers_with_the_cookie_are_served(self):
        node = Member(self, "guarded", self.host, self.cookie, "distribution.listener.port_range.min = 25700").spawn().wait()
        self.assertIn("RABBITMQ_DIST_PORT", self.remote(node, "--erlang-cookie", self.cookie, "ping", status=69))
        self.remote(node, "--erlang-cookie", self.cookie, "ping", RABBITMQ_DIST_PORT="25700")
        self.assertIn("--erlang-cookie", self.remote(node, "stop", status=69))
        self.assertIn("same cookie", self.remote(node, "--erlang-cookie", self.cookie[::-1], "stop", status=69, RABBITMQ_DIST_PORT="25700"))

        anonymous = ssl.SSLContext(ssl.PROTOCOL_TLS_CLIENT)
        anonymous.check_hostname = False
        anonymous.verify_mode = ssl.CERT_NONE
        for wrap in (lambda plain: plain, anonymous.wrap_socket):
            with socket.create_connection((self.host, 25700), TIMEOUT) as plain, wrap(plain) as connection:
                try:
                    connection.sendall(b"POST /control/stop HTTP/1.1\r\nhost: node\r\n\r\n")
                    self.assertEqual(connection.recv(100), b"")
                except (ConnectionError, ssl.SSLError):
                    pass
        node.ctl("check_running")

    def test_a_node_with_a_weak_cookie_has_no_port(self):
        node = Member(self, "weak", self.host, "secret-cookie").spawn().wait()
        self.assertIn("nothing listens", self.remote(node, "--erlang-cookie", "secret-cookie", "ping", status=69))
