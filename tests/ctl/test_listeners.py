"""Plugins and suspended listeners open and close ports while the node runs."""

import json
import secrets
import socket
import subprocess

import pika
from tests.ctl.fixtures import NodeTest
from tests.ctl.script import Target
from tests.mqtt import packets
from tests.stream import wire
from tests.support.certificates import Authority
from tests.support.cluster import eventually, free_port


def is_open(port: int) -> bool:
    with socket.socket() as probe:
        return probe.connect_ex(("127.0.0.1", port)) == 0


class Listeners(NodeTest):
    def plugins(self, *words: str, status: int = 0, target: Target | None = None) -> subprocess.CompletedProcess:
        ended = (target or self.target).run(["rabbitmq-plugins", *words])
        self.assertEqual(ended.returncode, status, f"{words}: {ended.stderr}\n{self.log()[-2000:]}")
        return ended

    def configure(self, text: str) -> None:
        (self.target.work / "rabbitmq.conf").write_text(text)
        self.target.environment["RABBITMQ_CONFIG_FILE"] = f"{self.target.work}/rabbitmq.conf"

    def protocols(self) -> set[str]:
        return {listener["protocol"] for listener in json.loads(self.ctl("listeners", "--formatter", "json"))["listeners"]}

    def mqtt(self, port: int) -> socket.socket:
        client = self.enterContext(socket.create_connection(("127.0.0.1", port), 60))
        client.sendall(packets.connect(packets.V5, "device"))
        connack = client.recv(1024)
        self.assertEqual((connack[0], connack[3]), (0x20, 0))
        return client

    def test_plugins_open_and_close_their_ports(self):
        authority = Authority(self.target.work)
        certificate, key = authority.sign("server", "/CN=localhost")
        names = ("mqtt", "mqtt/ssl", "http/web-mqtt", "stomp", "http/web-stomp", "stream", "stream/ssl", "http/web-amqp")
        ports = dict(zip(names, sorted({free_port() for _ in range(30)}), strict=False))
        lines = [f"ssl_options.certfile = {certificate}", f"ssl_options.keyfile = {key}"]
        for name, port in ports.items():
            if name.startswith("http/"):
                prefix = name.removeprefix("http/").replace("-", "_")
                lines += [f"{prefix}.tcp.ip = 127.0.0.1", f"{prefix}.tcp.port = {port}"]
            else:
                lines += [f"{name.removesuffix('/ssl')}.listeners.{'ssl' if '/' in name else 'tcp'}.1 = 127.0.0.1:{port}"]
        self.configure("\n".join(lines))
        node = self.start()
        file = self.target.work / "plugins"

        def assert_open(*expected: str) -> None:
            self.assertEqual({name for name, port in ports.items() if is_open(port)}, set(expected))
            self.assertEqual(self.protocols() & set(names), set(expected))

        before = file.read_text()
        with socket.create_server(("127.0.0.1", ports["stream/ssl"])):
            refused = self.plugins("enable", "rabbitmq_mqtt", "rabbitmq_stream", status=70)
        self.assertIn(f"cannot listen on 127.0.0.1:{ports['stream/ssl']}", refused.stderr)
        self.assertEqual(file.read_text(), before)
        assert_open()

        self.plugins("enable", "rabbitmq_web_mqtt", "rabbitmq_web_stomp", "rabbitmq_stream_management", "rabbitmq_web_amqp")
        assert_open(*names)
        self.assertIn("mqtt/ssl", self.ctl("certificates"))
        stream = wire.Client(ports["stream/ssl"], tls=authority.client_context())
        self.addCleanup(stream.close)
        device = self.mqtt(ports["mqtt"])
        self.assertEqual(self.ctl("list_mqtt_connections", "client_id"), "device\n")

        self.plugins("disable", "rabbitmq_mqtt")
        disconnect = device.recv(1024)
        self.assertEqual((disconnect[0], disconnect[2]), (0xE0, 0x8B), "DISCONNECT: the server is shutting down")
        assert_open(*(name for name in names if "mqtt" not in name))
        self.assertEqual(stream.metadata([]), {})

        self.plugins("set", "rabbitmq_mqtt")
        self.mqtt(ports["mqtt"]).close()
        self.plugins("enable", "--offline", "rabbitmq_stomp")
        self.plugins("is_enabled", "rabbitmq_stomp", status=69)
        assert_open("mqtt", "mqtt/ssl")
        self.ctl("stop")
        self.assertEqual(node.wait(60), 0)
        self.start()
        assert_open("mqtt", "mqtt/ssl", "stomp")

    def test_suspended_listeners_keep_their_connections(self):
        mqtt = free_port()
        self.configure(f"mqtt.listeners.tcp.1 = 127.0.0.1:{mqtt}")
        self.start()
        amqp = self.port("amqp")
        connection = self.enterContext(pika.BlockingConnection(pika.ConnectionParameters("127.0.0.1", amqp)))
        for _ in range(2):
            self.ctl("suspend_listeners")
        self.plugins("enable", "rabbitmq_mqtt")
        self.assertEqual([is_open(port) for port in (amqp, mqtt, self.port("http"))], [False, False, True])
        self.ctl("check_port_connectivity", status=69)
        connection.channel().queue_declare("declared while suspended")
        with socket.create_server(("127.0.0.1", mqtt)):
            self.assertIn("cannot listen", self.ctl("resume_listeners", status=69))
        self.assertFalse(is_open(amqp))
        for _ in range(2):
            self.ctl("resume_listeners")
        self.mqtt(mqtt).close()
        pika.BlockingConnection(pika.ConnectionParameters("127.0.0.1", amqp)).close()

    def test_other_nodes_learn_the_addresses(self):
        self.configure("stream.listeners.tcp.1 = 127.0.0.1:$(STREAM_PORT)\nstream.advertised_host = 127.0.0.1")
        work = self.target.work
        free = iter({free_port() for _ in range(30)})
        gossip, peer, stream = ([next(free), next(free)] for _ in range(3))
        self.target.environment |= {"RABBITMQ_ERLANG_COOKIE": secrets.token_hex(32),
                                    "WARREN_CLUSTER__SEEDS": json.dumps([f"127.0.0.1:{port}" for port in gossip])}
        first, second = (Target(work, self.target.programs, self.target.environment | {
            "RABBITMQ_NODENAME": f"node{n}@localhost", "RABBITMQ_PID_FILE": f"{work}/pid{n}", "STREAM_PORT": str(stream[n]),
            "RABBITMQ_ENABLED_PLUGINS_FILE": f"{work}/plugins{n}",
            **{f"WARREN_{section}__{option}": f"127.0.0.1:{ports[n]}"
               for section, ports in (("MEMBERSHIP", gossip), ("PEER", peer)) for option in ("LISTEN", "ADVERTISE")},
        }) for n in range(2))
        self.target = first
        self.spawn()
        eventually("listening", lambda: first.run(["rabbitmqctl", "ping"]).returncode == 0)
        # The first node still waits for the second.
        self.plugins("enable", "rabbitmq_stream")
        self.spawn(**second.environment)
        for target in (first, second):
            target.run(["rabbitmqctl", "await_startup"]).check_returncode()
        client = wire.Client(stream[0])
        self.addCleanup(client.close)
        self.assertEqual(client.code("create", "s", {}), wire.OK)

        def await_advertised(*expected: int) -> None:
            def is_advertised() -> bool:
                _, leader, replicas = client.metadata(["s"])["s"]
                return {leader, *replicas} - {None} == set(expected)
            eventually(f"advertising {expected}", is_advertised)

        self.plugins("enable", "rabbitmq_stream", target=second)
        await_advertised(*stream)
        second.run(["rabbitmqctl", "suspend_listeners"]).check_returncode()
        await_advertised(stream[0])
        second.run(["rabbitmqctl", "resume_listeners"]).check_returncode()
        await_advertised(*stream)
        self.plugins("disable", "rabbitmq_stream", target=second)
        await_advertised(stream[0])
