"""The native options of the backends: clusters, caching, outages, TLS, limits and links."""

import json
import pathlib
import re
import ssl
import subprocess
import tempfile
import unittest
import urllib.parse

import pika
from tests.authentication.client import Client, send
from tests.authentication.servers import GROUPS, MEMBERS, PEOPLE, READER, Directory, Service, password
from tests.support.certificates import Authority
from tests.support.cluster import WARREN, Cluster, Node, eventually, free_port
from tests.support.tokens import token, trust_tokens

USER_DN = f"auth-ldap.user-dn-pattern='uid=${{username}},{PEOPLE}'"
QUERIES = (
    f"auth-ldap.vhost-access={{ in-group = 'cn=${{vhost}}-users,{GROUPS}' }}",
    (f"auth-ldap.resource-access={{ or = [{{ in-group = 'cn=writers,{GROUPS}' }}, "
     "{ match = ['${name}', '^${username}-'] }] }"),
    f"auth-ldap.tags={{ management = true, policymaker = {{ in-group = 'cn=writers,{GROUPS}' }} }}",
)
AS_READER = (f"auth-ldap.other-bind='{READER}'", f"auth-ldap.other-password='{password('reader')}'")


def urls(service: Service) -> list[str]:
    return [f"auth-http.{name}-url='{service.url}/{name}'" for name in ("user", "vhost", "resource", "topic")]


def client(node: Node, user: str, secret: str | None = None) -> Client:
    return Client(node.port, node.http, user, secret)


def metric(node: Node, name: str, backend: str) -> int:
    pattern = f'^warren_auth_backend_{name}_total{{backend="{backend}"}} (\\d+)'
    return int(re.search(pattern, node.text("/metrics"), re.MULTILINE)[1])


def log(node: Node) -> str:
    return (node.directory / "log").read_text(errors="replace")


def shovel(name: str) -> dict:
    return {"value": {"src-uri": "amqp:///shop", "src-queue": f"{name}-from",
                      "dest-uri": "amqp:///shop", "dest-queue": f"{name}-to"}}


class Rechecked(unittest.TestCase):
    """Two nodes without a cache. The first LDAP server is down, and the catalog comes last."""

    @classmethod
    def setUpClass(cls):
        work = pathlib.Path(cls.enterClassContext(tempfile.TemporaryDirectory()))
        cls.directory = cls.enterClassContext(Directory(work))
        cls.cluster = cls.enterClassContext(Cluster(
            "auth.backends=['ldap', 'internal']", "auth.cache-ttl='0s'", "auth.recheck-interval='1s'",
            f"auth-ldap.servers=['ldap://127.0.0.1:{free_port()}', '{cls.directory.url}']",
            USER_DN, *QUERIES, *AS_READER,
            "users.loopback-only=['guest', 'carol']", "http.trusted-proxies=['127.0.0.1']", trust_tokens(work), nodes=2))
        cls.first, cls.second = cls.cluster.nodes
        cls.guest = client(cls.first, "guest")
        for vhost in ("shop", "other"):
            cls.guest.put(f"vhosts/{vhost}")

    def test_names_are_not_syntax(self):
        def declares(user: str, queue: str) -> int:
            return client(self.first, user).attempt(lambda channel: channel.queue_declare(queue, exclusive=True))

        self.assertEqual([declares("d,e", "d,e-q"), declares(".*", ".*-q"), declares(".*", "bob-q")], [200, 200, 403])

    def test_an_empty_password_does_not_bind(self):
        self.assertEqual(client(self.first, "alice", "").opens(), "login refused")

    def test_tokens_need_their_backend_in_the_chain(self):
        self.assertEqual(client(self.first, "alice", token("alice")).opens(), "login refused")

    def test_server_named_queues_and_pipelined_publishes(self):
        with client(self.second, "alice").connect() as connection:
            channel = connection.channel()
            queue = channel.queue_declare("", exclusive=True).method.queue
            channel.queue_bind(queue, "amq.fanout")
            bodies = [str(number).encode() for number in range(20)]
            for number, body in enumerate(bodies):
                channel.basic_publish("amq.fanout" if number % 3 else "", queue, body)
            deliveries = channel.consume(queue, auto_ack=True, inactivity_timeout=60)
            self.assertEqual([next(deliveries)[2] for _ in bodies], bodies)

    def test_a_session_of_the_page_works_on_all_nodes(self):
        page = {"x-warren-page": "1"}
        form = urllib.parse.urlencode({"username": "bob", "password": password("bob")})
        status, headers, _ = send("POST", f"{self.first.http}/api/login", page, form)
        self.assertEqual(status, 200)
        page["Cookie"] = headers["Set-Cookie"].split(";")[0]

        def get(path: str):
            return json.loads(send("GET", f"{self.second.http}/api/{path}", page)[2])

        self.assertEqual(get("whoami"),
                         {"name": "bob", "tags": ["management", "policymaker"], "is_internal_user": False})
        self.assertEqual([vhost["name"] for vhost in get("vhosts")], ["shop"])
        with client(self.first, "bob").connect():
            eventually("listed", lambda: [row["user"] for row in get("connections")] == ["bob"])
        self.assertEqual(send("DELETE", f"{self.first.http}/api/login", page)[0], 204)
        self.assertEqual(send("GET", f"{self.second.http}/api/whoami", page)[0], 401)

    def test_the_api_checks_queue_permissions(self):
        bob = client(self.second, "bob")
        other = client(self.second, "d,e")
        get = {"count": 1, "ackmode": "ack_requeue_false", "encoding": "auto"}
        message = {"routing_key": "k", "payload": "x", "payload_encoding": "string", "properties": {}}
        requests = [
            ("PUT", "queues/shop/api", {"durable": True}), ("PUT", "exchanges/shop/api", {"type": "direct"}),
            ("POST", "bindings/shop/e/api/q/api", {"routing_key": "k"}),
            ("POST", "exchanges/shop/api/publish", message),
            ("POST", "queues/shop/api/get", get), ("POST", "queues/shop/api/redrive", {}),
            ("GET", "queues/shop/api/groups", None), ("DELETE", "queues/shop/api/contents", None),
            ("DELETE", "bindings/shop/e/api/q/api/k", None), ("DELETE", "exchanges/shop/api", None),
            ("DELETE", "queues/shop/api", None), ("GET", "aliveness-test/shop", None),
        ]
        for request in requests:
            self.assertIn(other.request(*request)[0], (400, 401), request)
            self.assertLess(bob.request(*request)[0], 300, request)
        self.assertEqual(bob.request("GET", "queues/other")[0], 401)

    def test_loopback_only_users_in_any_spelling(self):
        def status(user: str, address: str) -> int:
            form = urllib.parse.urlencode({"username": user, "password": password(user.lower().strip())})
            return send("POST", f"{self.first.http}/api/login", {"X-Forwarded-For": address}, form)[0]

        self.assertEqual([status(user, "192.0.2.1") for user in ("Bob", "carol", "CAROL ")], [200, 401, 401])
        self.assertEqual(status("CAROL ", "127.0.0.1"), 200)

    def test_wrong_passwords_are_throttled_before_they_reach_the_directory(self):
        def status(user: str, secret: str) -> int:
            form = urllib.parse.urlencode({"username": user, "password": secret})
            return send("POST", f"{self.second.http}/api/login", {"X-Forwarded-For": "192.0.2.2"}, form)[0]

        self.assertEqual({status("bob", password("bob")) for _ in range(12)}, {200})
        guesses = (status("BOB" if number % 2 else "bob", f"guess {number}") for number in range(19))
        self.assertIn(429, guesses)
        self.assertEqual(status("bob", password("bob")), 200)

    def test_a_catalog_user_with_the_same_name_lends_only_its_limits(self):
        self.guest.put("users/.*", {"password": "local", "tags": "administrator"})
        self.guest.put("user-limits/.*/max-connections", {"value": 0})
        user = client(self.first, ".*")
        self.assertEqual(user.request("GET", "whoami")[1]["tags"], ["management"])
        self.assertEqual(user.opens(), "vhost refused")
        self.guest.request("DELETE", "user-limits/.*/max-connections")
        with user.connect() as connection:
            self.guest.request("DELETE", "users/.*")
            connection.channel().queue_declare(".*-survives", exclusive=True)

    def test_revocation_reaches_publishers_and_links(self):
        bob = client(self.first, "bob")
        bob.put("parameters/shovel/shop/moves", shovel("moves"))
        self.addCleanup(self.guest.request, "DELETE", "parameters/shovel/shop/moves")

        def link() -> str:
            return json.dumps(self.guest.request("GET", "shovels/shop")[1])

        eventually("running", lambda: '"running"' in link())
        with bob.connect() as connection:
            channel = connection.channel()
            channel.confirm_delivery()
            channel.basic_publish("", "moves-from", b"x")
            eventually("moved", lambda: channel.basic_get("moves-to", auto_ack=True)[2])
            self.directory.replace(MEMBERS | {"writers": ["alice"]})
            try:
                with self.assertRaisesRegex(pika.exceptions.ChannelClosedByBroker, "403"):
                    eventually("refused", lambda: channel.basic_publish("", "nowhere", b"x"))
                eventually("stopped", lambda: "'moves-from' in vhost 'shop' refused for user 'bob'\"" in link())
            finally:
                self.directory.replace(MEMBERS)
            connection.channel().queue_declare("moves-to", durable=True)
        eventually("running again", lambda: '"running"' in link())

    def test_revocation_ends_an_idle_consumer(self):
        with client(self.first, "bob").connect() as connection:
            channel = connection.channel()
            channel.queue_declare("watched", durable=True)
            channel.basic_consume("watched", lambda *_: None)
            self.directory.replace(MEMBERS | {"writers": ["alice"]})
            try:
                eventually("ended", lambda: connection.process_data_events(0.1) or channel.is_closed)
            finally:
                self.directory.replace(MEMBERS)

    def test_an_outage_refuses_directory_users_only(self):
        failures = metric(self.first, "failures", "ldap")
        with client(self.first, "alice").connect() as connection, self.directory.frozen():
            with self.assertRaisesRegex(pika.exceptions.ConnectionClosedByBroker, "541.*backend is unavailable"):
                connection.channel().queue_declare("during")
            self.assertEqual(client(self.first, "alice").opens(), "unavailable")
            self.assertEqual(client(self.first, "alice").request("GET", "whoami")[0], 503)
            self.assertEqual(self.guest.opens("/"), "ok")
        self.assertGreater(metric(self.first, "failures", "ldap"), failures)
        self.assertIn("authentication backend failed", log(self.first))
        eventually("recovered", lambda: client(self.first, "alice").opens() == "ok")


class Negated(unittest.TestCase):
    def test_only_a_known_answer_is_negated(self):
        """Each virtual host excludes the users of one query. bob is in `staff` through `team`, and carol is not."""
        queries = {
            "spelled": "in-group-nested = 'CN=Staff, OU=groups, DC=example, DC=com'",
            "alias": "equals = [{ dn = '${user_dn}', attribute = 'surname' }, 'bob']",
            "missing": f"in-group-nested = 'cn=missing,{GROUPS}'",
            "outside": f"in-group-nested = '{READER}'",
            "entry": f"equals = [{{ dn = 'cn=missing,{GROUPS}', attribute = 'cn' }}, '${{username}}']",
        }
        cases = ", ".join(f"{{ vhost = '{name}', then = {{ not = {{ {query} }} }} }}" for name, query in queries.items())
        with tempfile.TemporaryDirectory() as work, Directory(pathlib.Path(work)) as directory, Cluster(
                "auth.backends=['internal', 'ldap']", f"auth-ldap.servers=['{directory.url}']", USER_DN,
                f"auth-ldap.group-lookup-base='{GROUPS}'", f"auth-ldap.vhost-access={{ for = [{cases}] }}", nodes=1) as cluster:
            for vhost in queries:
                client(cluster.nodes[0], "guest").put(f"vhosts/{vhost}")
            admitted = {user: [vhost for vhost in queries if client(cluster.nodes[0], user).opens(vhost) == "ok"]
                        for user in ("bob", "carol")}
        self.assertEqual(admitted, {"bob": [], "carol": ["spelled", "alias"]})


class Reconfigured(unittest.TestCase):
    def test_a_session_of_an_internal_user_ends_with_the_internal_backend(self):
        with Service() as service, Cluster("auth.backends=['http', 'internal']", *urls(service), nodes=1) as cluster:
            node = cluster.nodes[0]
            page = {"x-warren-page": "1"}
            _, headers, _ = send("POST", f"{node.http}/api/login", page, "username=guest&password=guest")
            page["Cookie"] = headers["Set-Cookie"].split(";")[0]
            for backends, expected in (('["internal", "http"]', 200), ('["http"]', 401)):
                node.stop()
                cluster.run(node, WARREN_AUTH__BACKENDS=backends)
                eventually("serving", lambda: client(node, "web").opens("/") == "ok")
                self.assertEqual(send("GET", f"{node.http}/api/whoami", page)[0], expected, backends)


class Cached(unittest.TestCase):
    """One node that logs everything. Both backends need TLS and a client certificate."""

    @classmethod
    def setUpClass(cls):
        cls.work = pathlib.Path(cls.enterClassContext(tempfile.TemporaryDirectory()))
        cls.authority = Authority(cls.work)
        cls.server = cls.authority.sign("server", "/CN=localhost")
        cls.identity = cls.authority.sign("web", "/CN=web-cert")
        cls.directory = cls.enterClassContext(Directory(cls.work, cls.server, cls.authority.certificate))
        tls = ssl.create_default_context(ssl.Purpose.CLIENT_AUTH, cafile=cls.authority.certificate)
        tls.load_cert_chain(*cls.server)
        tls.verify_mode = ssl.CERT_REQUIRED
        cls.service = cls.enterClassContext(Service(tls))
        cls.tls_port = free_port()
        trusted = cls.authority.certificate
        cls.node = cls.enterClassContext(Cluster(
            "auth.backends=['internal', 'ldap', 'http', { authn = 'oauth', authz = 'internal' }, 'oauth']",
            trust_tokens(cls.work), "auth.cache-ttl='1h'", "auth.recheck-interval='1h'",
            f"auth-ldap.servers=['{cls.directory.url}']", "auth-ldap.starttls=true", f"auth-ldap.authorities={trusted}",
            "auth-ldap.timeout='1m'",
            f"auth-ldap.certificate={cls.identity[0]}", f"auth-ldap.key={cls.identity[1]}",
            USER_DN, *QUERIES, *urls(cls.service), "auth-http.method=get", f"auth-http.authorities={trusted}",
            f"auth-http.certificate={cls.identity[0]}", f"auth-http.key={cls.identity[1]}", "auth-http.timeout='1m'",
            f"tls.listen=127.0.0.1:{cls.tls_port}", f"tls.certificate={cls.server[0]}", f"tls.key={cls.server[1]}",
            f"tls.authorities={trusted}", "tls.client-certificates=optional", "tls.login-from=common-name",
            "log.level=trace", nodes=1)).nodes[0]
        client(cls.node, "guest").put("vhosts/shop")

    def test_messages_and_reconnects_cause_no_requests(self):
        def publish(channel):
            for _ in range(50):
                channel.basic_publish("amq.topic", "key", b"x")

        self.service.requests.clear()
        hits = metric(self.node, "cache_hits", "http")
        published = self.published()
        self.assertEqual([client(self.node, "web-1").attempt(publish) for _ in range(2)], [200, 200])
        self.assertEqual([request["path"] for request in self.service.requests],
                         ["/user", "/vhost", "/resource", "/topic"])
        self.assertEqual(metric(self.node, "cache_hits", "http"), hits + 4)
        eventually("counted once", lambda: self.published() == published + 100)
        self.assertEqual(client(self.node, "web-1", "wrong").opens(), "login refused")

    def published(self) -> int:
        return int(re.search(r"warren_client_messages_published_total (\d+)", self.node.text("/metrics"))[1])

    def test_each_key_of_a_cc_header_is_checked(self):
        def publish(*keys: str) -> int:
            properties = pika.BasicProperties(headers={"CC": list(keys)})
            return client(self.node, "web-2").attempt(
                lambda channel: channel.basic_publish("amq.topic", "a", b"", properties))

        self.assertEqual([publish("b", "c"), publish("b", "forbidden")], [200, 403])

    def test_invalid_responses_refuse_and_are_not_cached(self):
        for self.service.fixed in [(500, "allow"), (302, "allow"), (200, "allowed"), (200, "allow " + "x" * 5000)]:
            self.assertEqual(client(self.node, "web-3").opens(), "unavailable", self.service.fixed[0])
        self.service.fixed = None
        self.assertEqual(client(self.node, "web-3").opens(), "ok")

    def test_a_certificate_logs_in_without_a_password(self):
        context = ssl.create_default_context(cafile=self.authority.certificate)
        context.load_cert_chain(*self.identity)
        pika.BlockingConnection(pika.ConnectionParameters(
            "127.0.0.1", self.tls_port, "shop", pika.credentials.ExternalCredentials(),
            ssl_options=pika.SSLOptions(context, "localhost"), stack_timeout=60)).close()
        self.assertIn({"method": "GET", "path": "/user", "username": "web-cert"}, self.service.requests)

    def test_the_catalog_authorizes_the_token_users_that_it_knows(self):
        def declares(user: str) -> int:
            return client(self.node, "", token(user)).attempt(lambda channel: channel.exchange_declare("by-token"))

        guest = client(self.node, "guest")
        guest.put("users/limited", {"password": "unused", "tags": ""})
        guest.put("permissions/shop/limited", {"configure": "^$", "write": "", "read": ""})
        self.assertEqual([declares("limited"), declares("unknown")], [403, 200])

    def test_a_link_cannot_bind_as_its_owner(self):
        status, error = client(self.node, "bob").request("PUT", "parameters/shovel/shop/s", shovel("s"))
        self.assertEqual(status, 400)
        self.assertIn("auth-ldap.other-bind", error["reason"])

    def test_passwords_are_not_logged_or_shown(self):
        self.assertEqual([client(self.node, user).opens() for user in ("alice", "web-4")], ["ok", "ok"])
        self.assertNotIn("s3cret", log(self.node))
        options = [part for option in AS_READER for part in ("--set", option.replace("'", ""))]
        shown = subprocess.check_output(
            [WARREN, "config", "show", "--config", self.node.directory / "config.toml", *options])
        self.assertIn(READER.encode(), shown)
        self.assertNotIn(b"s3cret", shown)

    def test_a_directory_that_demands_tls_is_unavailable_without_it(self):
        settings = ("auth.backends=['internal', 'ldap']", f"auth-ldap.servers=['{self.directory.url}']", USER_DN)
        with Cluster(*settings, nodes=1) as cluster:
            node = cluster.nodes[0]
            self.assertEqual(client(node, "alice").opens("/"), "unavailable")
            eventually("logged", lambda: "the bind failed with result code 13" in log(node))

    def test_servers_are_verified(self):
        """The certificate is for 127.0.0.1, but its authority is not trusted. The second node does not verify."""
        directory = self.enterContext(Directory(self.work, self.server))
        (self.work / "other").mkdir()
        untrusted = Authority(self.work / "other").certificate
        settings = (f"auth-ldap.servers=['ldaps://127.0.0.1:{directory.tls_port}']",
                    "auth-ldap.dn-lookup-attribute=mail",
                    f"auth-ldap.dn-lookup-base='{PEOPLE}'", "auth-ldap.user-dn-pattern='user0@example.com'",
                    USER_DN.replace("-dn-", "-bind-"),
                    "auth.backends=['internal', 'ldap', 'http']", *urls(self.service),
                    f"auth-ldap.authorities={untrusted}", f"auth-http.authorities={untrusted}",
                    f"auth-http.certificate={self.identity[0]}", f"auth-http.key={self.identity[1]}")
        for verify, expected in (("true", "unavailable"), ("false", "ok")):
            options = (f"auth-ldap.verify={verify}", f"auth-http.verify={verify}")
            with Cluster(*settings, *options, nodes=1) as cluster:
                for user in ("alice", "web"):
                    self.assertEqual(client(cluster.nodes[0], user).opens("/"), expected, user)
