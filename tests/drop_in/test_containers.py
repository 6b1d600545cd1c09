"""Both images with the options of `docker run`: users, volumes, ports, signals and changing networks."""

import os
import pathlib
import secrets

from tests.drop_in.engine.containers import SUBNET, Container, Host, Mount, Spec, eventually
from tests.drop_in.engine.filesystem import run
from tests.drop_in.support import RABBITMQ, STARTED, Case, builder, publish, receive, warren_only

OPEN = {"WARREN_USERS__LOOPBACK_ONLY": "[]"}


@warren_only
class Volumes(Case):
    def volume(self, name: str, target: str) -> Mount:
        return Mount(self.network.directory / name, target, is_volume=True)

    def test_any_user_can_use_a_volume_on_either_directory(self):
        for user in "5672", "1234":
            for target in "/var/lib/warren", "/var/lib/warren/data":
                node = self.start("warren", user=user, read_only=True, mounts=[self.volume(f"{user}-{os.path.basename(target)}", target)])
                node.wait_until_healthy()
                self.assertRegex(node.try_exec("warren", "doctor").stdout, "ok +data: .* not accessible to other users")
                node.stop()

    def test_the_refusal_of_another_users_directory_names_both_users(self):
        (directory := self.network.directory / "mounted").mkdir()
        node = self.start("warren", mounts=[Mount(directory, "/var/lib/warren")])
        self.assertEqual(node.wait(), 1)
        self.assertRegex(node.log(), "belongs to UID 0.*chown -R 5672 /var/lib/warren/data")

    def test_a_configured_directory_applies_unless_the_data_is_in_the_default_one(self):
        configured = {"environment": OPEN | {"WARREN_CONFIG": "/etc/warren.toml"}, "files": {"/etc/warren.toml": 'node.data = "/tmp/data"'}}
        disk = [self.volume("disk", "/tmp")]
        default = [self.volume("default", "/var/lib/warren")]
        for first, mounts in (configured, disk), ({"environment": OPEN}, default):
            node = self.start("warren", mounts=mounts, **first)
            publish(node, "orders", b"kept")
            node.stop()
            node = self.start("warren", mounts=mounts, **configured)
            self.assertEqual(receive(node, "orders"), b"kept")
            self.assertEqual("has no effect" in node.log(), mounts is default)

    def test_nodes_that_share_a_volume_keep_their_own_directories(self):
        spec = Spec(builder().images[RABBITMQ], {"RABBITMQ_ERLANG_COOKIE": secrets.token_hex(32)}, [self.volume("shared", "/var/lib/rabbitmq")])

        def start(hostname: str) -> Container:
            node = Container(self.network.add_host(hostname), spec)
            node.wait_for_log(STARTED)
            self.assertNotIn("continuing as", node.log())
            return node

        first = start("first")
        successor = Container(self.network.add_host(), spec)
        self.assertEqual(successor.wait(), 1)
        self.assertIn("in use by another process", successor.log())
        second = start("second")
        second.exec("rabbitmqctl", "join_cluster", "rabbit@first")
        self.wait_for_cluster([first, second])
        for node in first, second:
            node.kill()
        run("rm", "--recursive", self.network.directory / "shared/mnesia/rabbit@first")
        start("third")


@warren_only
class Processes(Case):
    def test_the_health_check_follows_the_http_port(self):
        for options in ({"command": ["server", "--set", "http.listen=127.0.0.1:8080"]},
                        {"entrypoint": ["sh", "-c", "cd /etc && WARREN_CONFIG=warren.toml warren server; exit"],
                         "files": {"/etc/warren.toml": 'http.listen = "[::]:8080"'}}):
            self.start("warren", **options).wait_until_healthy()

    def test_doctor_reports_credentials_that_came_too_late(self):
        node = self.start("warren")
        node.wait_until_healthy()
        report = node.try_exec("env", "WARREN_USERS__DEFAULT_USER=app", "warren", "doctor").stdout
        self.assertIn("rejects the login of WARREN_USERS__DEFAULT_USER", report)

    def test_a_node_stops_while_it_reads_its_configuration(self):
        os.mkfifo(pipe := self.network.directory / "pipe")
        node = self.start("warren", mounts=[Mount(pipe, "/etc/warren.toml")], environment={"WARREN_CONFIG": "/etc/warren.toml"})
        # This returns when the node has opened the other end.
        with pipe.open("w"):
            node.stop()

    def test_orphans_are_reaped(self):
        node = self.start(command=["--hostname", "localhost"])
        node.wait_for_log(STARTED)
        for command in "ping", "stop_app":
            node.exec("rabbitmqctl", command)
            orphan = node.exec("sh", "-c", "sleep 0.2 & echo $!").strip()
            eventually("the orphan is gone", lambda: not pathlib.Path(f"/proc/{node.pid()}/root/proc/{orphan}").exists())

    def test_the_compatible_image_has_the_plugin_directory_and_both_versions_of_rabbitmqadmin(self):
        node = self.start()
        node.wait_for_log(STARTED)
        node.exec("sh", "-c", 'touch "$RABBITMQ_HOME/plugins/a.ez" && test -f /plugins/a.ez -a -f /opt/rabbitmq/plugins/a.ez')
        node.exec("rabbitmqadmin", "declare", "queue", "name=one")
        node.exec("rabbitmqadmin", "declare", "queue", "--name", "two")
        self.assertEqual(node.exec("rabbitmqadmin", "-f", "bash", "list", "queues").split(), ["one", "two"])


@warren_only
class Networks(Case):
    def setUp(self):
        self.secret = secrets.token_hex(32)

    def member(self, host: Host, **options) -> Container:
        environment = OPEN | {"WARREN_NODE__NAME": host.hostname, "WARREN_CLUSTER__SECRET": self.secret,
                              "WARREN_CLUSTER__SEEDS": '["a:7200", "b:7200", "c:7200"]'}
        for section, port in ("PEER", 7100), ("MEMBERSHIP", 7200), ("HTTP", 15672):
            environment |= {f"WARREN_{section}__LISTEN": f"[::]:{port}", f"WARREN_{section}__ADVERTISE": f"{host.hostname}:{port}"}
        return Container(host, Spec(builder().images["warren"], environment, **options))

    def test_running_nodes_exchange_their_addresses(self):
        nodes = [self.member(self.network.add_host(name)) for name in "abc"]
        self.wait_for_cluster(nodes)
        publish(nodes[0], "orders", b"kept")
        for node, address in zip(nodes, [nodes[1].address, nodes[0].address]):
            run(*node.host.enter, "sh", "-ec", f"ip addr flush dev eth0; ip addr add {address}/24 dev eth0")
            node.address = address
            node.host.addresses = [address]
        self.network.publish_names()
        for enter in [], nodes[2].host.enter:
            run(*enter, "ip", "neigh", "flush", "to", f"{SUBNET}.0/24")
        for node in nodes[:2]:
            eventually("restarted", lambda: node.log().count(": serving") == 2)
        self.wait_for_cluster(nodes)
        self.assertEqual(receive(nodes[1], "orders"), b"kept")
        self.assertNotIn("restarting", nodes[2].log())

    def test_a_node_resolves_its_name_to_a_network_without_its_peers(self):
        host = self.network.add_host("a")
        run(*host.enter, "sh", "-ec", "ip link add name front up type bridge; ip addr add 192.168.3.2/24 dev front")
        (names := self.network.directory / "names").write_text("192.168.3.2 a\n")
        nodes = [self.member(host, mounts=[Mount(names, "/etc/hosts")])]
        nodes[0].wait_until_healthy()
        nodes += [self.member(self.network.add_host(name)) for name in "bc"]
        with names.open("a") as file:
            file.writelines(f"{node.address} {node.host.hostname}\n" for node in nodes[1:])
        nodes[0].wait_for_log(f"has changed from 192.168.3.2 to {host.address}")
        eventually("serving", lambda: ": serving" in nodes[0].log().partition("has changed")[2])
        self.wait_for_cluster(nodes)
        self.pass_message(nodes[0], nodes[2])
        self.assertEqual(nodes[0].log().count("restarting the node"), 1)
