"""The conventions of HTTP around the API: proxies, preflight requests, idle connections, fetched keys and lists of tags."""

import contextlib
import http.client
import http.server
import json
import os
import subprocess
import threading
import unittest

import pika
from tests.support import tokens
from tests.support.cluster import TIMEOUT, WARREN, Cluster, eventually, free_port, request

ORIGIN = "https://dashboard.example"
DIRECT = {name: value for name, value in os.environ.items() if not name.lower().endswith("_proxy")}


class Handler(http.server.BaseHTTPRequestHandler):
    """Serves a key set with an HMAC key. As a proxy, it records the requested tunnels and opens none."""

    def do_GET(self):
        self.send_response(200)
        self.end_headers()
        self.wfile.write(json.dumps({"keys": [{"kty": "oct", "k": tokens.encode(tokens.KEY)}]}).encode())

    def do_CONNECT(self):
        self.server.tunnels.append(self.path)
        self.send_error(403)

    def log_message(self, *_):
        pass


class Http(unittest.TestCase):
    @classmethod
    def setUpClass(cls):
        cls.server = cls.enterClassContext(http.server.ThreadingHTTPServer(("127.0.0.1", 0), Handler))
        threading.Thread(target=cls.server.serve_forever, daemon=True).start()
        cls.addClassCleanup(cls.server.shutdown)
        cls.url = f"http://127.0.0.1:{cls.server.server_port}"
        cls.metrics = free_port()
        settings = (f'http.cors-origins=["{ORIGIN}"]', f'oauth.jwks-url="{cls.url}/keys"', f'http.metrics-listen="127.0.0.1:{cls.metrics}"')
        [cls.node] = cls.enterClassContext(Cluster(*settings, nodes=1)).nodes

    def connect(self, port: int) -> http.client.HTTPConnection:
        return self.enterContext(contextlib.closing(http.client.HTTPConnection("127.0.0.1", port, timeout=TIMEOUT)))

    def test_a_proxy_gets_only_the_requests_that_its_variable_covers(self):
        def tunnels(node: str, **variables: str) -> list[str]:
            self.server.tunnels = []
            ended = subprocess.run([WARREN, "status", "--node", node], env=DIRECT | variables, capture_output=True, check=False)
            self.assertEqual(ended.returncode == 0, not self.server.tunnels, ended.stderr)
            return self.server.tunnels[:1]

        everything = dict.fromkeys(("HTTP_PROXY", "HTTPS_PROXY", "all_proxy"), self.url)
        for host in ("127.0.0.1", "localhost"):
            self.assertEqual(tunnels(f"http://{host}:{self.node.http_port}", **everything), [])
        # The proxy would resolve these names. A request to the wrong proxy, which is a closed port, is not recorded.
        closed = f"http://127.0.0.1:{free_port()}"
        self.assertEqual(tunnels("http://mq.invalid:1", http_proxy=self.url, HTTPS_PROXY=closed, ALL_PROXY=closed), ["mq.invalid:1"])
        self.assertEqual(tunnels("https://mq.invalid:2", http_proxy=closed, HTTPS_PROXY=self.url, no_proxy="q.invalid"), ["mq.invalid:2"])

    def test_a_preflight_allows_all_headers_but_those_of_the_page_and_of_proxies(self):
        connection = self.connect(self.node.http_port)
        connection.request("OPTIONS", "/api/overview", headers={
            "Origin": ORIGIN, "Access-Control-Request-Method": "GET",
            "Access-Control-Request-Headers": "authorization,Traceparent, X-Warren-Page,x-forwarded-for,*"})
        self.assertEqual(connection.getresponse().headers["Access-Control-Allow-Headers"], "authorization, traceparent")

    def test_idle_scrapers_lock_nobody_out(self):
        scrapers = [self.connect(self.metrics) for _ in range(20)]
        kept_alive = []
        for scraper in scrapers * 2:
            scraper.request("GET", "/metrics")
            self.assertIn(b"rabbitmq_", scraper.getresponse().read())
            kept_alive.append(scraper.sock is not None)
        # Later responses depend on how soon the node notices closed connections.
        self.assertTrue(kept_alive[0], "the first connection is kept alive")

    def test_a_fetched_key_set_supplies_no_hmac_keys(self):
        with self.assertRaises(pika.exceptions.AMQPConnectionError):
            self.node.connect(credentials=pika.PlainCredentials("", tokens.token("anyone")))
        eventually("explained", lambda: "only HMAC keys" in self.node.log())

    def test_tags_keep_their_order(self):
        def check(tags: list[str]) -> None:
            exported = next(user for user in self.node.get("/api/definitions")["users"] if user["name"] == "ops")
            with request(f"{self.node.http}/api/whoami", user="ops") as response:
                self.assertEqual([self.node.get("/api/users/ops")["tags"], exported["tags"], json.load(response)["tags"]], [tags] * 3)

        self.node.put("/api/users/ops", {"password": "ops", "tags": "policymaker,monitoring,custom"})
        check(["policymaker", "monitoring", "custom"])
        user = self.node.get("/api/users/ops") | {"tags": ["monitoring", "policymaker", "custom"]}
        self.node.put("/api/definitions", {"users": [user]}, "POST")
        check(user["tags"])
