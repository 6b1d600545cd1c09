"""The configuration keys, routes and commands that RabbitMQ 4.3 added.

They were read from the tag v4.3.5 of rabbitmq-server, and not compared with a running broker. Paths are relative to its `deps`.
"""

import json
import socket
import subprocess
import tomllib
import unittest

import pika
from tests.ctl.fixtures import NodeTest, link_programs
from tests.ctl.script import Target
from tests.support.cluster import WARREN, Cluster, eventually, request

# Each key is in a file */priv/schema/*.schema.
IGNORED = """
    management.credential_encryption_secret=encrypted:a metadata_store.khepri.snapshot_interval=9 log.user.level=info
    quorum_queue.compress_mem_tables=true quorum_queue.segment_max_size_bytes=9 quorum_queue.wal_max_entries=9
    stream.read_ahead_limit=4kiB stream.max_super_stream_partitions=1000 mqtt.max_connections=infinity
    amqp10_client.ssl_options=none management.http.hide_allow_header=false"""
WITHOUT_EFFECT = """
    amqp_client.ssl_options.cacertfile=/ca.pem amqp10_client.ssl_options.sni=none auth_oauth2.require_exp=false
    consumer_disconnected_timeout=9 http_dispatch.access_log_dir=/log log.user.file=user.log management.tcp.max_connections=9
    management.definitions.require_json_extension=true mqtt.max_connections=9 prometheus.tcp.max_connections=9
    stomp.max_frame_size_unauthenticated=9 stream.initial_frame_max=9 stream.max_connections=9 web_mqtt.hsts.policy=a
    stream.max_super_stream_partitions=9 stream.max_uncompressed_sub_entry_batch_size=9"""


class Keys(NodeTest):
    def show(self, *lines: str, advanced: str = "[].", status: int = 0) -> tuple[dict, str]:
        """The resulting options, and the messages."""
        self.configure("\n".join(lines), advanced)
        ended = subprocess.run([WARREN, "config", "show", "--rabbitmq"], env=self.target.environment, capture_output=True,
                               text=True, check=False)
        self.assertEqual(ended.returncode, status, ended.stderr)
        return tomllib.loads(ended.stdout), ended.stderr

    def test_limits_have_new_names(self):
        """release-notes/4.3.1.md, and the aliases in rabbit/priv/schema/rabbit.schema."""
        lines = ("max_connections = 7", "max_channels_per_connection = 8", "channel_max = 9")
        options, messages = self.show(*lines)
        self.assertEqual((options["amqp"]["max-connections"], options["amqp"]["channel-max"]), (7, 8))
        self.assertIn("channel_max: no effect: max_channels_per_connection takes precedence", messages)
        options, _ = self.show(*lines, advanced="[{rabbit, [{connection_max, 5}]}].")
        self.assertEqual(options["amqp"]["max-connections"], 5)

    def test_keys_without_an_option_do_not_stop_the_node(self):
        """Only the revocation lists of links are a security setting that Warren cannot replace."""
        for lines, is_warned in ((IGNORED.split(), False), (WITHOUT_EFFECT.split(), True)):
            messages = self.show(*lines)[1].splitlines()
            for key in (line.partition("=")[0] for line in lines):
                self.assertEqual(["no effect" in message for message in messages if key in message], [is_warned], key)
        self.assertIn("revocation lists", self.show("amqp_client.ssl_options.crl_check = true", status=1)[1])

    def test_origins_and_the_referrer_policy_take_effect(self):
        """check_origin in rabbitmq_web_stomp/src/rabbit_web_stomp_handler.erl, and rabbitmq_management.schema."""
        self.assertEqual(self.show("web_mqtt.allow_origins = none")[0]["web-mqtt"]["origins"], ["*"])
        self.configure("web_stomp.allow_origins.1 = https://shop.example\nmanagement.headers.referrer_policy = no-referrer")
        self.start(WARREN_WEB_STOMP__LISTEN="127.0.0.1:0")
        port = self.port("http/web-stomp")
        for origin, status in (("Origin: https://shop.example\r\n", b"101"), ("Origin: https://other.example\r\n", b"403"), ("", b"101")):
            with socket.create_connection(("127.0.0.1", port), 60) as connection, connection.makefile("rb") as response:
                connection.sendall(f"GET /ws HTTP/1.1\r\nHost: a\r\nConnection: Upgrade\r\nUpgrade: websocket\r\n{origin}"
                                   "Sec-WebSocket-Version: 13\r\nSec-WebSocket-Key: dGhlIHNhbXBsZSBub25jZQ==\r\n\r\n".encode())
                self.assertEqual(response.readline().split()[1], status, origin)
        with request(f"http://127.0.0.1:{self.port('http')}/api/overview") as response:
            self.assertEqual(response.headers["referrer-policy"], "no-referrer")


class InCluster(unittest.TestCase):
    @classmethod
    def setUpClass(cls):
        cls.cluster = cls.enterClassContext(Cluster('control.socket="control.sock"'))
        cls.node = cls.cluster.nodes[0]
        environment = {"WARREN_CONFIG": str(cls.node.directory / "config.toml"), "SYS_PREFIX": str(cls.node.directory)}
        cls.target = Target(cls.node.directory, link_programs(cls.cluster.data / "bin"), environment)

    def test_queues_are_listed_by_the_user_who_created_them(self):
        """rabbitmq_management/src/rabbit_mgmt_wm_user_queues.erl"""
        def created(user: str, query: str = "", asker: str = "guest") -> list[str]:
            with request(f"{self.node.http}/api/users/{user}/queues{query}", user=asker) as response:
                rows = json.load(response)
            return [row["name"] for row in (rows["items"] if query else rows)]

        self.node.put("/api/vhosts/other", {})
        for user, vhost in (("ann", "%2F"), ("ann", "other"), ("bob", "%2F")):
            self.node.put(f"/api/users/{user}", {"password": user, "tags": "management"})
            self.node.put(f"/api/permissions/{vhost}/{user}", {"configure": ".*", "write": ".*", "read": ".*"})
        with self.cluster.nodes[1].channel(credentials=pika.PlainCredentials("ann", "ann")) as channel:
            for name in ("kept", "replaced"):
                channel.queue_declare(name, durable=True)
        request(f"{self.node.http}/api/queues/other/by-http", "PUT", {"durable": True}, user="ann").close()
        with self.node.channel(credentials=pika.PlainCredentials("bob", "bob")) as channel:
            channel.queue_delete("replaced")
            for name in ("kept", "replaced"):
                channel.queue_declare(name, durable=True)
        self.assertEqual([created("ann"), created("bob"), created("nobody")], [["kept", "by-http"], ["replaced"], []])
        self.assertEqual(created("ann", asker="bob"), ["kept"])
        self.assertEqual(created("ann", "?page=2&page_size=1"), ["by-http"])
        self.node.stop()
        self.cluster.up()
        self.assertEqual(created("ann"), ["kept", "by-http"])

    def test_leadership_is_transferred(self):
        """rabbitmq_cli/lib/rabbitmq/cli/{queues,streams}/commands/transfer_leadership_command.ex"""
        def transfer(program: str, queue: str, to: str, status: int = 0) -> str:
            ended = self.target.run([f"rabbitmq-{program}", "transfer_leadership", queue, f"rabbit@{to}"])
            self.assertEqual(ended.returncode, status, ended.stderr)
            return ended.stdout + ended.stderr

        for program, kind in (("queues", "quorum"), ("streams", "stream")):
            self.node.declare(kind, {"x-queue-type": kind})
            self.node.publish("", kind, [b"kept"], confirm=True)
            for to in self.cluster.others(self.cluster.leader_of(kind)):
                self.cluster.leader_of(kind)
                self.assertRegex(transfer(program, kind, to.name), f"^Transferring leadership of {kind}.*\n{to.name}\n$")
                self.assertEqual(self.node.queue(kind)["leader"], to.name)
            eventually("complete", lambda kind=kind: self.node.queue(kind)["ready"] == 1)
        self.assertIn("already the leader", transfer("queues", "quorum", self.cluster.leader_of("quorum").name, 69))
        before = self.node.queue("stream")
        transfer("streams", "stream", before["leader"])
        self.assertEqual(self.node.queue("stream")["epoch"], before["epoch"])
        transfer("queues", "stream", self.node.name, 69)
        drained = self.cluster.others(leader := self.cluster.leader_of("quorum"))[0]
        self.node.put(f"/api/nodes/{drained.name}/drain", {})
        self.addCleanup(self.node.status, "DELETE", f"/api/nodes/{drained.name}/drain")
        self.assertIn("cannot lead", transfer("queues", "quorum", drained.name, 69))
        self.assertIs(self.cluster.leader_of("quorum"), leader)
