"""TLS to the broker: certificates of a test's own authority, made with openssl; logins by
certificate (EXTERNAL); a certificate renewed while the broker runs."""

import json
import pathlib
import socket
import ssl
import subprocess
import tempfile
import unittest
import urllib.error
import urllib.request

import pika
from pika.exceptions import AMQPConnectionError, ProbableAuthenticationError
from tests.support.certificates import Authority
from tests.support.cluster import TIMEOUT, WARREN, Cluster, confirming, eventually, free_port


class Secured(unittest.TestCase):
    """One node for all."""

    @classmethod
    def setUpClass(cls):
        cls.directory = pathlib.Path(cls.enterClassContext(tempfile.TemporaryDirectory(prefix="warren-tls-")))
        cls.authority = Authority(cls.directory)
        cls.port = free_port()
        settings = f"tls.listen=127.0.0.1:{cls.port}", *cls.authority.node_settings()
        cls.cluster = cls.enterClassContext(Cluster(*settings, nodes=1))
        cls.node = cls.cluster.nodes[0]

    def trusting(self, shown: tuple[str, str] | None = None) -> ssl.SSLContext:
        context = self.authority.client_context()
        if shown:
            context.load_cert_chain(*shown)
        return context

    def connect(self, context: ssl.SSLContext, **more) -> pika.BlockingConnection:
        options = pika.SSLOptions(context, "localhost")
        parameters = pika.ConnectionParameters("127.0.0.1", self.port, ssl_options=options, **more)
        return self.enterContext(pika.BlockingConnection(parameters))

    def serial(self) -> int:
        with socket.create_connection(("127.0.0.1", self.port)) as plain:
            with self.trusting().wrap_socket(plain, server_hostname="localhost") as secured:
                return int(secured.getpeercert()["serialNumber"], 16)

    def test_messages_of_all_sizes_go_both_ways(self):
        channel = confirming(self.connect(self.trusting()))
        channel.queue_declare("secured", durable=True)
        bodies = [bytes([size % 251]) * size for size in (0, 1, 16_384, 1_000_003, 5_000_000)]
        for body in bodies:
            channel.basic_publish("", "secured", body, mandatory=True)
        plain = self.enterContext(self.node.channel())
        self.assertEqual(plain.basic_get("secured", auto_ack=True)[2], bodies[0])
        found = [channel.basic_get("secured", auto_ack=True)[2] for _ in bodies[1:]]
        self.assertEqual(found, bodies[1:])

    def test_a_certificate_is_a_login(self):
        self.node.warren("user", "add", "shop", "unknown to it")
        self.node.warren("permissions", "set", "shop")
        shop = self.trusting(self.authority.sign("shop", "/O=Example/CN=shop"))
        external = pika.credentials.ExternalCredentials()
        channel = confirming(self.connect(shop, credentials=external))
        channel.queue_declare("shop", exclusive=True)
        channel.basic_publish("", "shop", b"", pika.BasicProperties(user_id="shop"), mandatory=True)
        # Of a user that there is not, or without a certificate.
        unknown_user = self.trusting(self.authority.sign("stranger", "/CN=stranger"))
        with self.assertRaises(ProbableAuthenticationError):
            self.connect(unknown_user, credentials=external)
        with self.assertRaises(AMQPConnectionError):
            self.connect(self.trusting(), credentials=external)

    def test_a_certificate_of_somebody_else_is_refused(self):
        other = pathlib.Path(self.enterContext(tempfile.TemporaryDirectory(prefix="warren-tls-")))
        with self.assertRaises(AMQPConnectionError):
            self.connect(self.trusting(Authority(other).sign("shop", "/CN=shop")))

    def test_a_plaintext_client_is_disconnected_and_others_are_served(self):
        with socket.create_connection(("127.0.0.1", self.port)) as plain:
            plain.sendall(b"AMQP\0\0\x09\x01")
            plain.settimeout(TIMEOUT)
            answer = plain.recv(1024)
            # A TLS alert, if anything.
            self.assertTrue(answer == b"" or answer[0] == 21, answer)
        self.assertTrue(self.connect(self.trusting()).is_open)

    def test_a_renewed_certificate_is_taken_and_open_connections_stay(self):
        before = self.serial()
        connection = self.connect(self.trusting())
        self.authority.sign("server", "/CN=localhost")
        eventually("renewed", lambda: self.serial() != before)
        self.assertTrue(connection.channel().is_open)
        # Invalid files are logged and ignored.
        (self.directory / "server.pem").write_text("nothing")
        eventually("logged", lambda: "cannot load the changed TLS files" in self.node.log())
        self.assertTrue(self.connect(self.trusting()).is_open)
        self.authority.sign("server", "/CN=localhost")

    def test_invalid_files_are_reported_at_startup(self):
        config = self.directory / "broken.toml"
        config.write_text('[tls]\nlisten = "127.0.0.1:0"\n')
        result = subprocess.run([WARREN, "config", "check", config], capture_output=True, text=True, check=False)
        self.assertIn("broken.toml", result.stdout + result.stderr)
        self.assertIn("tls.certificate: expected a file", result.stdout + result.stderr)
        config.write_text(f'[node]\ndata = "{self.directory}/none"\n[amqp]\nlisten = "127.0.0.1:0"\n'
                          '[peer]\nlisten = "127.0.0.1:0"\n[http]\nlisten = "127.0.0.1:0"\n'
                          '[tls]\nlisten = "127.0.0.1:0"\ncertificate = "missing.pem"\nkey = "missing.pem"\n')
        result = subprocess.run([WARREN, "server", "--config", config], capture_output=True, text=True, check=False,
                              timeout=60)
        self.assertNotEqual(result.returncode, 0)
        self.assertIn("missing.pem", result.stdout + result.stderr)


class OpenSslDefaults(unittest.TestCase):
    """An RSA key with a password and certificates without extensions, as older OpenSSL tutorials create them."""

    def test_both_listeners_serve_them_and_report_their_expiry(self):
        directory = pathlib.Path(self.enterContext(tempfile.TemporaryDirectory(prefix="warren-tls-")))
        authority = Authority(directory)
        authority.openssl("genrsa", "-traditional", "-aes128", "-passout", "pass:sesame", "-out", "key.pem", "2048")
        authority.openssl("req", "-new", "-key", "key.pem", "-passin", "pass:sesame", "-subj", "/CN=guest", "-out", "csr")
        authority.openssl("x509", "-req", "-in", "csr", "-CA", "authority.pem", "-CAkey", "authority-key.pem",
                          "-CAcreateserial", "-days", "30", "-out", "own.pem")
        (directory / "password").write_text("sesame\n")
        amqps = free_port()
        https = free_port()
        options = (f"certificate={directory}/own.pem", f"key={directory}/key.pem", f"key-password-file={directory}/password",
                   f"authorities={authority.certificate}", "client-certificates=required")
        cluster = self.enterContext(Cluster(
            f"tls.listen=127.0.0.1:{amqps}", "tls.login-from=common-name",
            f"http.tls-listen=127.0.0.1:{https}", 'http.versions=["tlsv1.2"]',
            *(f"{section}.{option}" for section in ("tls", "http") for option in options), nodes=1,
        ))
        context = ssl.SSLContext(ssl.PROTOCOL_TLS_CLIENT)
        context.check_hostname = False
        context.load_verify_locations(authority.certificate)
        health = f"https://127.0.0.1:{https}/health"
        with self.assertRaises(OSError, msg="without a client certificate"):
            urllib.request.urlopen(health, context=context, timeout=TIMEOUT)
        context.load_cert_chain(directory / "own.pem", directory / "key.pem", "sesame")
        urllib.request.urlopen(health, context=context, timeout=TIMEOUT).close()
        with socket.create_connection(("127.0.0.1", https)) as plain, context.wrap_socket(plain) as secured:
            self.assertEqual(secured.version(), "TLSv1.2")
        pika.BlockingConnection(pika.ConnectionParameters(
            "127.0.0.1", amqps, credentials=pika.credentials.ExternalCredentials(), ssl_options=pika.SSLOptions(context),
        )).close()

        # Only the CA expires within a week. The node still uses it, whatever its file contains now.
        authority.certificate.write_text("broken")
        node = cluster.nodes[0]
        with self.assertRaises(urllib.error.HTTPError) as failure:
            node.get("/api/health/checks/certificate-expiration/1/weeks")
        with failure.exception as response:
            expired = json.load(response)["expired"]
        found = [(row["port"], len(row["certfile_expires_on"]), len(row["cacertfile_expires_on"])) for row in expired]
        self.assertEqual(found, [(amqps, 0, 1), (https, 0, 1)])
        self.assertEqual(node.text("/metrics").count("warren_certificate_expiry_timestamp_seconds{"), 4)
