"""Limits, malformed input, TLS, logins, alarms and commands, on single nodes."""

import gzip
import json
import pathlib
import random
import socket
import ssl
import subprocess
import tempfile
import time
import unittest

from tests.authentication.servers import Service, password
from tests.stream.harness import StreamCluster
from tests.stream.versus import consume
from tests.stream.wire import KEYS, OK, RESPONSE, Client, Closed, data, entry, sub_batch, u8, u16, u32, u64
from tests.support.certificates import Authority
from tests.support.cluster import WARREN, eventually
from tests.support.tokens import token, trust_tokens

UNKNOWN_FRAME = 13
FRAME_TOO_LARGE = 14
ACCESS_REFUSED = 16
PRECONDITION_FAILED = 17
MECHANISM_NOT_SUPPORTED = 7
AUTHENTICATION_FAILURE = 8
CANNOT_CHANGE_MECHANISM = 20
CANNOT_CHANGE_USERNAME = 21
NO_SUBSCRIPTION = 4
VHOST_REFUSED = 12
NO_PUBLISHER = 18
READ_ONLY = "rabbitmq.read:*/*"
READ_WRITE = "rabbitmq.read:*/* rabbitmq.write:*/*"


class Server(unittest.TestCase):
    @classmethod
    def setUpClass(cls):
        cls.files = pathlib.Path(cls.enterClassContext(tempfile.TemporaryDirectory()))
        cls.certificate = cls.files / "certificate.pem"
        key = cls.files / "key.pem"
        subprocess.run(["openssl", "req", "-x509", "-newkey", "ec", "-pkeyopt", "ec_paramgen_curve:P-256", "-nodes",
                        "-subj", "/CN=localhost", "-addext", "subjectAltName=DNS:localhost", "-keyout", key,
                        "-out", cls.certificate], check=True, capture_output=True)
        cls.authority = Authority(cls.files)
        cls.cluster = cls.enterClassContext(StreamCluster(
            f'tls.authorities="{cls.authority.certificate}"', "tls.client-certificates=optional",
            "tls.login-from=common-name", trust_tokens(cls.files),
            'stream.tls-listen="127.0.0.1:0"', 'stream.advertised-tls-host="secure.example"', "stream.advertised-tls-port=1",
            f'tls.certificate="{cls.certificate}"', f'tls.key="{key}"', 'amqp.max-message-size="1KiB"',
            'amqp.publish-budget="64KiB"', f'control.socket="{cls.files / "control.sock"}"', nodes=1))
        cls.node = cls.cluster.nodes[0]
        cls.broker = cls.cluster.broker()

    def tearDown(self):
        self.broker.close()

    def publisher(self, stream, **login):
        client = self.broker.connect(**login)
        self.assertEqual([client.code("create", stream, {}), client.code("declare_publisher", u8(0), "", stream)], [OK, OK])
        return client

    def test_malformed_input_is_answered_with_its_cause(self):
        huge_array = entry(u16(KEYS["metadata"]) + u16(1) + u32(1) + u32(2**31 - 1))
        short_publish = entry(u16(KEYS["publish"]) + u16(1) + u8(0) + u32(2**32 - 1) + u64(0) + u32(1000))
        for frame, code, cause in [(u32(2**31), FRAME_TOO_LARGE, "exceeds the maximum of 1048576"),
                                   (huge_array, UNKNOWN_FRAME, "array of 2147483647 items"),
                                   (short_publish, UNKNOWN_FRAME, "unexpected end of data at byte 21")]:
            client = self.broker.connect()
            client.socket.sendall(frame)
            close = client.receive("close")
            self.assertEqual(close.unpack("IH")[1], code)
            self.assertIn(cause, close.string())
            client.send("close", u32(1), u16(OK), key=RESPONSE)
            self.assertTrue(client.is_closed())

    def test_frames_before_the_login_are_small(self):
        client = self.broker.connect(log_in=False)
        client.socket.sendall(u32(100_000))
        self.assertEqual(client.receive("close").unpack("IH")[1], FRAME_TOO_LARGE)

    def test_random_commands_do_not_harm_the_node(self):
        self.publisher("s")
        generator = random.Random(1)
        parts = [u8(0), u8(1), u16(0), u16(1), u16(4), u32(0), u32(1), u64(2**64 - 1), u16(1) + b"s", entry(b"\x80")]
        for _ in range(150):
            client = self.broker.connect()
            client.code("declare_publisher", u8(0), "p", "s")
            name = generator.choice([name for name in KEYS if name != "delete"])
            client.send(name, *generator.choices(parts, k=generator.randrange(9)))
            client.socket.shutdown(socket.SHUT_WR)
            client.file.read()
            self.tearDown()
        self.assertNotIn("panicked", (self.node.directory / "log").read_text())
        self.assertEqual(self.broker.connect().metadata(["s"])["s"][0], OK)

    def test_only_the_oversized_message_of_a_frame_is_rejected(self):
        client = self.publisher("sizes")
        client.send("publish", u8(0), [u64(number) + entry(bytes(size)) for number, size in enumerate((1024, 1025, 1))])
        self.assertEqual(client.receive("publish_error").unpack("BIQH"), (0, 1, 1, PRECONDITION_FAILED))
        self.assertEqual(client.receive("confirm").unpack("BIQQ"), (0, 2, 0, 2))

    def test_a_publisher_continues_after_its_budget_was_exhausted(self):
        client = self.publisher("budget")
        confirmed = 0
        for _ in range(10):
            client.send("publish", u8(0), [u64(0) + entry(bytes(1000))] * 100)
        while confirmed < 1000:
            confirmed += client.receive("confirm").unpack("BI")[1]
        client.subscribe(0, "budget")
        self.assertEqual(len(client.read_until(999)), 1000)

    def test_an_unreadable_sub_batch_is_refused_and_the_rest_of_its_frame_is_stored(self):
        # The second message expands so much that it is checked on another thread.
        client = self.publisher("compressed")
        (small, large) = (data(b"small"), data(bytes(300_000)))
        unreadable = [bytes, lambda plain: gzip.compress(plain)[:-12], lambda plain: gzip.compress(plain[:-1]), lambda plain: gzip.compress(plain * 2)]
        entries = [entry(small), *(sub_batch([message], 1, compress) for message in (small, large) for compress in (gzip.compress, *unreadable)), entry(small)]
        client.send("publish", u8(0), [u64(number) + item for number, item in enumerate(entries)])
        refused = [client.receive("publish_error").unpack("BIQH")[2:] for _ in range(8)]
        self.assertEqual(refused, [(number, PRECONDITION_FAILED) for number in (2, 3, 4, 5, 7, 8, 9, 10)])
        self.assertEqual(client.receive("confirm").unpack("BI4Q")[2:], (0, 1, 6, 11))
        client.subscribe(0, "compressed")
        self.assertEqual([offset for offset, *_ in client.read_until(3)], [0, 1, 2, 3])

    def test_a_revoked_permission_ends_the_publisher(self):
        self.broker.add_user("revoked", ".*")
        client = self.publisher("revoked", user="revoked", password="revoked")
        self.broker.add_user("revoked", "^$")
        client.send("publish", u8(0), [u64(3) + entry(b"x")])
        self.assertEqual(client.receive("publish_error").unpack("BIQH"), (0, 1, 3, ACCESS_REFUSED))
        self.assertEqual(client.receive("metadata_update").unpack("H"), 6)

    def test_a_revoked_permission_ends_the_subscription(self):
        publisher = self.publisher("private")
        self.broker.add_user("former", ".*")
        client = self.broker.connect(user="former", password="former")
        self.assertEqual(client.subscribe(0, "private"), OK)
        publisher.publish(0, [(0, entry(b"before"))])
        client.receive("deliver")
        self.broker.add_user("former", "^$")
        publisher.publish(0, [(1, entry(b"after"))])
        self.assertEqual(client.receive("metadata_update").unpack("H"), 6)
        self.assertFalse(client.has("deliver"))

    def test_a_repeated_login_ends_the_idle_publishers_and_subscriptions_without_permission(self):
        self.broker.add_user("again", ".*")
        client = self.broker.connect(user="again", password="again")
        for number, name in enumerate(("again-kept", "again-lost")):
            for stream in (f"{name}-in", f"{name}-out"):
                client.code("create", stream, {})
            self.assertEqual([client.code("declare_publisher", u8(number), "", f"{name}-in"), client.subscribe(number, f"{name}-out")], [OK, OK])
        self.broker.add_user("again", "kept", password="new")
        self.assertEqual(client.authenticate("again", "new"), OK)
        self.assertEqual([client.code(command, u8(number)) for number in (0, 1) for command in ("delete_publisher", "unsubscribe")],
                         [OK, OK, NO_PUBLISHER, NO_SUBSCRIPTION])
        self.assertEqual([client.receive("metadata_update").rest[4:] for _ in range(2)], [b"again-lost-in", b"again-lost-out"])
        # The bearer of a token is another user, even with the same name.
        other = self.broker.connect(user="again", password="new")
        self.assertEqual(other.authenticate("", token("again", READ_WRITE)), CANNOT_CHANGE_USERNAME)
        self.broker.http("DELETE", "/api/permissions/%2F/again")
        self.assertEqual(client.authenticate("again", "new"), VHOST_REFUSED)
        self.assertTrue(client.is_closed())

    def test_the_connection_limit_of_a_user_applies(self):
        self.broker.add_user("few", ".*")
        self.broker.http("PUT", "/api/user-limits/few/max-connections", {"value": 1})
        self.broker.connect(user="few", password="few")
        second = self.broker.connect(log_in=False)
        second.authenticate("few", "few")
        second.tune()
        self.assertEqual(second.code("open", "/"), 12)

    def test_a_forced_close_has_no_close_frame_so_that_clients_reconnect(self):
        self.broker.add_user("forced", ".*")
        client = self.broker.connect(user="forced", password="forced")
        self.broker.http("DELETE", "/api/connections/username/forced")
        self.assertRaises(Closed, client.receive, "close")

    def test_tls_clients_get_the_tls_address(self):
        context = ssl.create_default_context(cafile=self.certificate)
        client = Client(self.node.listener("stream/ssl"), tls=context)
        self.addCleanup(client.close)
        self.assertEqual(client.advertised, {"advertised_host": "secure.example", "advertised_port": "1"})
        client.code("create", "secure", {})
        self.assertEqual(client.metadata(["secure"]), {"secure": [OK, 1, []]})
        client.code("declare_publisher", u8(0), "", "secure")
        client.publish(0, [(number, entry(bytes(1000))) for number in range(500)])
        client.subscribe(0, "secure")
        self.assertEqual(len(client.read_until(499)), 500)

    def test_a_certificate_logs_in_the_user_that_it_names(self):
        def log_in(user):
            context = ssl.create_default_context(cafile=self.certificate)
            if user:
                context.load_cert_chain(*self.authority.sign(user, f"/CN={user}"))
            client = Client(self.node.listener("stream/ssl"), tls=context, log_in=False)
            self.addCleanup(client.close)
            return client, ["EXTERNAL" in client.greet(), client.authenticate("guest", "guest", "EXTERNAL")]

        self.assertEqual(log_in(None)[1], [False, MECHANISM_NOT_SUPPORTED])
        self.assertEqual(log_in("unknown")[1], [True, AUTHENTICATION_FAILURE])
        self.broker.add_user("sensor", "^readings$")
        client, result = log_in("sensor")
        client.tune()
        self.assertEqual([*result, client.code("open", "/")], [True, OK, OK])
        self.assertEqual([client.code("create", name, {}) for name in ("readings", "other")], [OK, ACCESS_REFUSED])
        rows = self.node.get("/api/stream/connections")
        self.assertEqual([row["auth_mechanism"] for row in rows if row["user"] == "sensor"], ["EXTERNAL"])
        self.assertEqual(client.authenticate("sensor", "sensor"), CANNOT_CHANGE_MECHANISM)

    def test_a_new_token_replaces_the_permissions_and_the_expiry(self):
        self.publisher("tokens")
        client = self.broker.connect(user="", password=token("app", READ_ONLY))
        self.assertEqual(client.code("declare_publisher", u8(0), "", "tokens"), ACCESS_REFUSED)
        self.assertEqual(client.authenticate("", token("app", READ_WRITE)), OK)
        self.assertEqual(client.code("declare_publisher", u8(0), "", "tokens"), OK)
        client.publish(0, [(0, entry(b"x"))])
        self.assertEqual(client.authenticate("", token("app", READ_ONLY)), OK)
        client.send("publish", u8(0), [u64(1) + entry(b"x")])
        self.assertEqual(client.receive("metadata_update").unpack("H"), 6)
        self.assertEqual(client.receive("publish_error").unpack("BIQH"), (0, 1, 1, NO_PUBLISHER))
        # On a slow machine, this token has expired when it arrives, which closes the connection too.
        client.authenticate("", token("app", READ_ONLY, int(time.time()) + 2))
        eventually("closed", lambda: all(row["user"] != "app" for row in self.node.get("/api/stream/connections")))

    def test_an_invalid_new_token_closes_the_connection(self):
        for new, code in [(token("other", READ_ONLY), CANNOT_CHANGE_USERNAME),
                          (token("app", READ_ONLY, expires=1), AUTHENTICATION_FAILURE),
                          (token("app", "rabbitmq.read:elsewhere/*"), AUTHENTICATION_FAILURE)]:
            client = self.broker.connect(user="", password=token("app", READ_ONLY))
            self.assertEqual(client.authenticate("", new), code)
            self.assertTrue(client.is_closed())

    def test_the_api_and_the_metrics_show_a_consumer_that_lags(self):
        client = self.publisher("lag")
        client.publish(0, [(0, entry(data(b"a")))])
        client.subscribe(0, "lag", credit=1)
        client.chunk()
        client.publish(0, [(1, entry(data(b"b"))), (2, entry(data(b"c")))])
        eventually("lagging", lambda: [it["offset_lag"] for it in self.node.get("/api/stream/consumers")] == [2])
        eventually("counted", lambda: self.node.queue("lag")["consumers"] == 1)
        self.assertRegex(self.node.text("/metrics"), r'messages_confirmed_total\{[^}]*protocol="stream"[^}]*\} [1-9]')

    def test_rabbitmq_streams(self):
        program = self.files / "rabbitmq-streams"
        program.symlink_to(WARREN)

        def run(*words, status=0):
            environment = {"WARREN_CONTROL__SOCKET": str(self.files / "control.sock"), "SYS_PREFIX": str(self.files)}
            done = subprocess.run([program, "-s", *words], env=environment, check=False, capture_output=True, text=True)
            self.assertEqual(done.returncode, status, done.stderr)
            return done.stderr if status else done.stdout

        run("add_super_stream", "invoices", "--binding-keys", "eu,us", "--max-length-bytes", "20000000000")
        client = self.broker.connect()
        self.assertEqual(client.names("partitions", "invoices"), [OK, ["invoices-eu", "invoices-us"]])
        self.assertEqual(self.node.queue("invoices-us")["arguments"]["x-max-length-bytes"], 20_000_000_000)
        client.code("declare_publisher", u8(0), "p", "invoices-eu")
        client.publish(0, [(7, entry(b"x"))])
        client.subscribe(0, "invoices-eu", single_active_consumer="true", name="g")
        client.consumer_update()
        self.assertIn("invoices-eu\tp\t1\n", run("list_stream_publishers", "stream", "reference", "messages_confirmed"))
        self.assertIn("invoices-eu\tsingle_active\n", run("list_stream_consumers", "stream", "activity_status"))
        self.assertEqual(run("list_stream_consumer_groups"), "invoices-eu\tg\t1\n")
        self.assertEqual(run("list_stream_tracking", "invoices-eu"), "writer\tp\t7\n")
        self.assertIn(f":{client.socket.getsockname()[1]} -> ", run("list_stream_connections"))

        group = ("--stream", "invoices-eu", "--reference", "g")
        client.subscribe(1, "invoices-eu", single_active_consumer="true", name="g")
        self.assertEqual(run("list_stream_group_consumers", *group, "subscription_id", "state"),
                         "0\tactive (connected)\n1\twaiting (connected)\n")
        self.assertEqual(run("activate_stream_consumer", *group), "OK\n")
        self.assertIn("--reference is required", run("activate_stream_consumer", *group[:2], status=64))
        self.assertIn("no stored offset", run("reset_offset", *group, status=69))
        client.publish(0, [(8, entry(b"y")), (9, entry(b"z"))])
        client.send("store_offset", "g", "invoices-eu", u64(2))
        eventually("stored", lambda: "offset\tg\t2\n" in run("stream_status", "invoices-eu", "--tracking"))
        self.assertEqual([client.code("unsubscribe", u8(number)) for number in (1, 0)], [OK, OK])
        self.assertIn("does not exist", run("activate_stream_consumer", *group, status=69))
        run("reset_offset", *group)
        self.assertEqual(run("list_stream_tracking", "invoices-eu", "--offset"), "offset\tg\t0\n")
        [replica] = json.loads(run("stream_status", "invoices-eu", "--formatter", "json"))
        self.assertEqual([replica[key] for key in ("role", "first_offset", "committed_offset")], ["writer", 0, 2])
        run("delete_super_stream", "invoices")
        self.assertEqual(client.names("partitions", "invoices"), [2, []])


class Backlog(unittest.TestCase):
    def test_the_first_consumer_reads_from_the_page_cache(self):
        # The kernel may evict pages at any time.
        self.assertTrue(any(self.share_read_from_disk() < 0.5 for _ in range(4)))

    def share_read_from_disk(self):
        with StreamCluster(nodes=1) as cluster:
            client = Client(cluster.listeners("stream")[0])
            self.assertEqual([client.code("create", "s", {}), client.code("declare_publisher", u8(0), "", "s")], [OK, OK])
            count = 64
            size = 500_000
            for number in range(count):
                client.send("publish", u8(0), [u64(number) + entry(data(bytes(size)))])
                client.receive("confirm")
            counters = pathlib.Path("/proc", (cluster.nodes[0].directory / "pid").read_text().strip(), "io")

            def read_from_disk():
                return int(dict(line.split(": ") for line in counters.read_text().splitlines())["read_bytes"])

            before = read_from_disk()
            consume(client, "s", count)
            client.close()
            return (read_from_disk() - before) / (count * size)


class Logins(unittest.TestCase):
    @classmethod
    def setUpClass(cls):
        cls.service = cls.enterClassContext(Service())
        urls = (f"auth-http.{name}-url='{cls.service.url}/{name}'" for name in ("user", "vhost", "resource"))
        settings = ('auth.backends=["internal", "http"]', 'auth.uncached-backends=["http"]', 'amqp.mechanisms=["PLAIN", "ANONYMOUS"]')
        cls.broker = cls.enterClassContext(StreamCluster(*settings, *urls, nodes=1)).broker()
        cls.addClassCleanup(cls.broker.close)

    def test_anonymous_logs_in_the_anonymous_user(self):
        client = self.broker.connect(log_in=False)
        client.greet()
        self.assertEqual(client.code("sasl_authenticate", "ANONYMOUS", u32(0)), OK)
        client.tune()
        self.assertEqual([client.code("open", "/"), client.code("create", "anonymous", {})], [OK, OK])

    def test_a_repeated_login_asks_the_backend_again(self):
        client = self.broker.connect(user="web", password=password("web"))
        for number, name in enumerate(("kept", "lost")):
            self.assertEqual([client.code("create", name, {}), client.subscribe(number, name)], [OK, OK])
        answer = self.service.answer
        self.service.answer = lambda request: (200, "deny") if request.get("name") == "lost" else answer(request)
        self.assertEqual(client.authenticate("web", password("web")), OK)
        self.assertEqual([client.code("unsubscribe", u8(number)) for number in (0, 1)], [OK, NO_SUBSCRIPTION])


class Alarm(unittest.TestCase):
    def test_an_alarm_blocks_publishers_but_not_consumers(self):
        with StreamCluster('alarms.disk-free-limit="1000000GiB"', nodes=1) as cluster:
            node = cluster.nodes[0]
            (publisher, reader) = (Client(cluster.listeners("stream")[0]) for _ in range(2))

            def states():
                return sorted(row["state"] for row in node.get("/api/stream/connections"))

            eventually("alarmed", lambda: states() == ["blocking", "blocking"])
            publisher.code("create", "s", {})
            publisher.code("declare_publisher", u8(0), "", "s")
            publisher.send("publish", u8(0), [u64(0) + entry(b"x")])
            eventually("blocked", lambda: states() == ["blocked", "blocking"])
            self.assertEqual([reader.subscribe(0, "s"), reader.has("deliver")], [OK, False])
        with self.assertRaises(Closed):
            publisher.receive("confirm")
        publisher.close()
        reader.close()
