"""`rabbitmq-server` with RabbitMQ's files. Each node has its own hostname, /etc/hosts and network namespace."""

import json
import os
import pathlib
import secrets
import socket
import subprocess
import sys
import tempfile
import unittest
import urllib.request

import pika
from tests.support.cluster import PERSISTENT, TIMEOUT, WARREN, basic_login, confirming, eventually, skipped
from tests.support.machines import add_host, enter
from tests.support.processes import check_no_panic, is_gone, running

STARTED = "Server startup complete"
# As in RabbitMQ's image.
DEFAULTS = "loopback_users.guest = false\nlog.console = true\n"
HOSTS = 3


def address(number: int) -> str:
    return f"10.20.50.{number}"


def setUpModule():
    for number in range(1, HOSTS + 1):
        add_host(f"h{number}", address(number))


class Host:
    """A machine whose /etc/rabbitmq, /var/lib/rabbitmq and /var/log/rabbitmq are below `root`."""

    def __init__(self, test: unittest.TestCase, number: int, conf: str):
        self.test = test
        self.number = number
        self.process = None
        self.root = pathlib.Path(test.enterContext(tempfile.TemporaryDirectory()))
        self.write("etc/rabbitmq/conf.d/10-defaults.conf", DEFAULTS)
        self.write("etc/rabbitmq/rabbitmq.conf", conf.replace("ROOT", str(self.root)))
        (self.root / "rabbitmq-server").symlink_to(WARREN)

    def write(self, path: str, text: str) -> None:
        (self.root / path).parent.mkdir(parents=True, exist_ok=True)
        (self.root / path).write_text(text)

    def start(self, *arguments: str, name: str = "", **variables: str) -> None:
        name = name or f"mq{self.number}"
        # Like Debian, the machine resolves its own name to a loopback address.
        names = [f"127.0.1.1 {name}"] + [
            f"{address(n)} all" + (f" mq{n}" if n != self.number else "") for n in range(1, HOSTS + 1)]
        self.write("hosts", "\n".join(names) + "\n")
        inside = 'mount --bind "$SYS_PREFIX/hosts" /etc/hosts && echo "$0" >/proc/sys/kernel/hostname && exec "$@"'
        command = ["ip", "netns", "exec", f"h{self.number}", "unshare", "--mount", "--uts", "sh", "-c", inside, name,
                   self.root / "rabbitmq-server", *arguments]
        environment = {"PATH": os.environ["PATH"], "SYS_PREFIX": str(self.root), "RESOLV_MULTI": "on",
                       "WARREN_NODE__THREADS": "2", **variables}
        check_no_panic(self.root / "out")
        self.write("out", "")
        self.process = self.test.enterContext(running(command, self.root / "out", environment))

    def output(self) -> str:
        return (self.root / "out").read_text()

    def wait_for(self, text: str) -> None:
        eventually(f"logging {text}", lambda: text in self.output() or self.process.poll() is not None)
        self.test.assertIn(text, self.output())

    def restart(self, **options: str) -> None:
        if self.process:
            self.process.terminate()
            self.test.assertEqual(self.process.wait(TIMEOUT), 0)
        self.start(**options)
        self.wait_for(STARTED)

    def api(self, path: str, method: str = "GET", user: str = "guest"):
        request = urllib.request.Request(f"http://{address(self.number)}:15672/api/{path}", method=method)
        request.add_header("Accept", "application/json")
        request.add_header("Authorization", basic_login(user, user))
        with urllib.request.urlopen(request, timeout=TIMEOUT) as response:
            return json.loads(response.read() or "null")

    def connect(self, user: str = "guest", vhost: str = "/", port: int = 5672) -> pika.BlockingConnection:
        credentials = pika.PlainCredentials(user, user)
        return pika.BlockingConnection(pika.ConnectionParameters(address(self.number), port, vhost, credentials))


class SingleNode(unittest.TestCase):
    def test_defaults_apply_and_messages_survive_a_new_hostname(self):
        host = Host(self, 1, "default_vhost = shop\ndefault_permissions.configure = ^a\ndefault_queue_type = quorum\n"
                             "listeners.tcp.1 = 5672\nlisteners.tcp.2 = 5673\ncluster_name = named\n"
                             "prometheus.return_per_object_metrics = true\n")
        variables = {"RABBITMQ_DEFAULT_USER": "app", "RABBITMQ_DEFAULT_PASS": "app", "RABBITMQ_ERLANG_COOKIE": "weak"}
        host.restart(name="first", **variables)
        with host.connect("app", "shop") as connection:
            channel = confirming(connection)
            channel.queue_declare("a", durable=True)
            channel.basic_publish("", "a", b"kept", PERSISTENT)
            self.assertRaises(pika.exceptions.ChannelClosedByBroker, channel.queue_declare, "b")
        self.assertEqual([vhost["name"] for vhost in host.api("vhosts", user="app")], ["shop"])
        self.assertEqual(host.api("queues/shop/a", user="app")["type"], "quorum")
        self.assertEqual(host.api("cluster-name", user="app"), {"name": "named"})
        with urllib.request.urlopen(f"http://{address(1)}:15692/metrics", timeout=TIMEOUT) as response:
            self.assertRegex(response.read().decode(), r'rabbitmq_queue_messages\{[^}]*queue="a"(.|\n)*\nwarren_')
        host.restart(name="second", **variables)
        with host.connect("app", "shop", 5673) as connection:
            self.assertEqual(connection.channel().basic_get("a")[2], b"kept")

    def test_its_ports_for_peers_reject_unauthenticated_local_connections(self):
        host = Host(self, 1, "")
        host.restart()
        sockets = subprocess.check_output(["ip", "netns", "exec", "h1", "ss", "-Hltn", "src", "127.0.0.1"], text=True)
        ports = [line.split()[3].rsplit(":")[-1] for line in sockets.splitlines()]
        self.assertEqual(len(ports), 2, sockets)
        # Without a secret, these ports answer the preface of HTTP/2 with a SETTINGS frame.
        probe = ("import socket, sys; s = socket.create_connection(('127.0.0.1', int(sys.argv[1])));"
                 r"s.sendall(b'PRI * HTTP/2.0\r\n\r\nSM\r\n\r\n'); sys.exit(0 if s.recv(9)[3:4] == b'\x04' else 1)")
        for port in ports:
            command = ["ip", "netns", "exec", "h1", sys.executable, "-c", probe, port]
            self.assertNotEqual(subprocess.run(command, capture_output=True, timeout=TIMEOUT, check=False).returncode, 0)

    def test_definitions_are_imported_at_every_start_unless_unchanged(self):
        conf = "load_definitions = ROOT/definitions\n"
        host = Host(self, 1, conf)
        admin = {"name": "admin", "password": "admin", "tags": "administrator"}
        host.write("definitions/1.json", json.dumps({"users": [admin]}))
        host.write("definitions/2.json", json.dumps({"vhosts": [{"name": "v"}]}))

        def vhosts_after_restart() -> list[str]:
            host.restart()
            names = [vhost["name"] for vhost in host.api("vhosts", user="admin")]
            for name in names:
                host.api(f"vhosts/{name}", "DELETE", "admin")
            return names

        self.assertEqual(vhosts_after_restart(), ["v"])
        self.assertEqual([user["name"] for user in host.api("users", user="admin")], ["admin"])
        host.write("etc/rabbitmq/conf.d/skip.conf", "definitions.skip_if_unchanged = true")
        self.assertEqual([vhosts_after_restart(), vhosts_after_restart()], [["v"], []])
        host.write("definitions/2.json", json.dumps({"vhosts": [{"name": "w"}]}))
        self.assertEqual(vhosts_after_restart(), ["w"])

    def test_a_detached_node_has_a_pid_file_and_a_log_file_and_notifies_systemd(self):
        host = Host(self, 1, "")
        host.write("etc/rabbitmq/conf.d/10-defaults.conf", "")
        systemd = self.enterContext(socket.socket(socket.AF_UNIX, socket.SOCK_DGRAM))
        systemd.bind(str(host.root / "notify"))
        systemd.settimeout(TIMEOUT)
        pid_file = host.root / "pid"
        host.start("-detached", RABBITMQ_PID_FILE=str(pid_file), NOTIFY_SOCKET=str(host.root / "notify"))
        self.assertEqual(host.process.wait(TIMEOUT), 0)
        pid = int(eventually("writing the pid file", pid_file.read_text))
        try:
            self.assertEqual(systemd.recv(64), b"READY=1")
            self.assertIn(STARTED, (host.root / "var/log/rabbitmq/rabbit@mq1.log").read_text())
            # Without the image's defaults, guest is restricted to loopback.
            self.assertRaises(pika.exceptions.ProbableAuthenticationError, host.connect)
        finally:
            os.kill(pid, 15)
            eventually("stopping", lambda: is_gone(pid))
        self.assertFalse(pid_file.exists())


class Discovery(unittest.TestCase):
    def first_of_three(self, conf: str) -> list[Host]:
        """Starts the last of three hosts, which must not form a cluster alone."""
        self.cookie = {"RABBITMQ_ERLANG_COOKIE": secrets.token_hex(32)}
        hosts = [Host(self, number, f"{conf}\ncluster_name = c{number}") for number in range(1, HOSTS + 1)]
        hosts[2].start(**self.cookie)
        hosts[2].wait_for("found 1 of")
        return hosts

    def publish(self, host: Host) -> None:
        host.wait_for(STARTED)
        with host.connect() as connection:
            channel = confirming(connection)
            channel.queue_declare("q", durable=True)
            channel.basic_publish("", "q", b"sent")

    def assert_one_cluster(self, hosts: list[Host]) -> None:
        for host in hosts:
            host.wait_for(STARTED)
        self.assertEqual(sum("forming the cluster" in host.output() for host in hosts), 1)
        names = [f"rabbit@mq{host.number}" for host in hosts]
        eventually("replicating to all nodes", lambda: sorted(hosts[0].api("queues/%2F/q")["in_sync"]) == names)
        with hosts[0].connect() as connection:
            self.assertEqual(connection.channel().basic_get("q")[2], b"sent")

    def test_a_majority_of_a_classic_list_forms_the_cluster(self):
        hosts = self.first_of_three(
            "\n".join(f"cluster_formation.classic_config.nodes.{n} = rabbit@mq{n}" for n in (1, 2, 3)))
        hosts[1].start(**self.cookie)
        self.publish(hosts[1])
        # The first seed arrives last.
        hosts[0].start(**self.cookie)
        self.assert_one_cluster(hosts)

    def test_all_addresses_of_a_dns_name_form_the_cluster(self):
        hosts = self.first_of_three(
            "cluster_formation.peer_discovery_backend = dns\ncluster_formation.dns.hostname = all")
        for host in hosts[:2]:
            host.start(**self.cookie)
        self.publish(hosts[1])
        self.assert_one_cluster(hosts)


if __name__ == "__main__":
    if not enter():
        skipped("migration/rabbitmq_server.py", "this system has no network namespaces")
        sys.exit()
    unittest.main()
