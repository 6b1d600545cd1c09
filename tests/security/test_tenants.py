"""Tenant isolation beyond single requests: links run with their owner's rights, publishers cannot reach other
queues through headers, and HTTP meets the limits of AMQP. `tests/authorization` checks each route and method."""

import contextlib
import http.client
import json
import socket
import unittest
import urllib.error
import urllib.request

import pika
from pika.exceptions import ChannelClosedByBroker
from tests.support import amqp
from tests.support.cluster import TIMEOUT, Cluster, basic_login, eventually

MAX_MESSAGE_SIZE = 10 * 1024


def shovel(source, queue, target, target_queue, **more):
    ends = {"src-uri": f"amqp:///{source}", "src-queue": queue, "dest-uri": f"amqp:///{target}", "dest-queue": target_queue}
    return {"value": ends | {"reconnect-delay": 0.1} | more}


class Tenants(unittest.TestCase):
    """The tests share one cluster. Each has the virtual hosts `own` and `other` to itself."""

    @classmethod
    def setUpClass(cls):
        settings = f"amqp.max-message-size={MAX_MESSAGE_SIZE}", "http.public-metrics=false"
        cls.cluster = cls.enterClassContext(Cluster(*settings))
        cls.node = cls.cluster.nodes[0]

    def setUp(self):
        self.own, self.other, self.user = (f"{self._testMethodName[5:45]}-{part}" for part in ("own", "other", "user"))
        for vhost in self.own, self.other:
            self.must("PUT", f"vhosts/{vhost}", {})
            self.addCleanup(self.must, "DELETE", f"vhosts/{vhost}")
        self.must("PUT", f"users/{self.user}", {"password": self.user, "tags": "policymaker"})
        self.permit(self.own)

    def ask(self, method, path, body=None, user="guest"):
        connection = http.client.HTTPConnection(self.node.http.removeprefix("http://"), timeout=60)
        self.addCleanup(connection.close)
        headers = {"Authorization": basic_login(user, user), "Content-Type": "application/json", "Connection": "close"}
        connection.request(method, f"/api/{path}", None if body is None else json.dumps(body), headers)
        response = connection.getresponse()
        return response.status, json.loads(response.read() or "null")

    def must(self, *request, **more):
        status, body = self.ask(*request, **more)
        self.assertLess(status, 300, (request, body))
        return body

    def refused(self, expected_status, reason, *request):
        status, body = self.ask(*request, user=self.user)
        self.assertEqual(status, expected_status, (request, body))
        self.assertIn(reason, json.dumps(body))

    def permit(self, vhost, configure=".*", write=".*", read=".*"):
        self.must("PUT", f"permissions/{vhost}/{self.user}", {"configure": configure, "write": write, "read": read})

    def channel(self, vhost, *queues, user="guest"):
        credentials = pika.PlainCredentials(user, user)
        channel = self.enterContext(self.node.channel(confirm=True, virtual_host=vhost, credentials=credentials))
        for queue in queues:
            channel.queue_declare(queue, durable=True)
        return channel

    def link(self, kind, condition):
        def look():
            return next((row for row in self.must("GET", f"{kind}/{self.own}") if condition(row)), None)

        return eventually(f"a link among the {kind} in the expected state", look)

    def audit_lines(self, part):
        return [line for line in self.node.log().splitlines() if "audit" in line and part in line]

    def test_links_need_their_creators_permissions(self):
        self.channel(self.own, "a", "b")
        path = f"parameters/shovel/{self.own}/s"
        foreign = f"access to vhost '{self.other}' refused"
        self.refused(400, foreign, "PUT", path, shovel(self.other, "a", self.own, "b"))
        self.refused(400, foreign, "PUT", path, shovel(self.own, "a", self.other, "b"))
        fallback = {"src-uri": [f"amqp:///{self.own}", f"amqp:///{self.other}"]}
        self.refused(400, foreign, "PUT", path, shovel(self.own, "a", self.own, "b", **fallback))
        upstream = {"uri": f"amqp:///{self.other}"}
        self.refused(400, foreign, "PUT", f"parameters/federation-upstream/{self.own}/u", {"value": upstream})
        overriding = {"value": [{"upstream": "u"} | upstream]}
        self.refused(400, foreign, "PUT", f"parameters/federation-upstream-set/{self.own}/all-of", overriding)
        as_guest = {"src-uri": f"amqp://127.0.0.1:{self.node.port}/{self.other}"}
        self.refused(400, "loopback-only user 'guest'", "PUT", path, shovel(self.own, "a", self.own, "b", **as_guest))
        forged = {"dest-publish-properties": {"user_id": "guest"}}
        self.refused(400, "impersonator", "PUT", path, shovel(self.own, "a", self.own, "b", **forged))
        self.permit(self.own, read="^b$")
        self.refused(400, "access to queue 'a'", "PUT", path, shovel(self.own, "a", self.own, "b"))
        self.permit(self.own, write="^b$")
        self.refused(400, "access to exchange 'amq.default'", "PUT", path, shovel(self.own, "a", self.own, "b"))
        self.assertEqual([row for row in self.must("GET", "parameters") if row["vhost"] == self.own], [])

    def test_a_shovel_follows_its_owners_permissions(self):
        source = self.channel(self.other, "from")
        target = self.channel(self.own, "to")
        self.permit(self.other)
        self.must("PUT", f"parameters/shovel/{self.own}/s", shovel(self.other, "from", self.own, "to"), user=self.user)
        source.basic_publish("", "from", b"1")
        eventually("the first message", lambda: amqp.ready(target, "to") == 1)
        self.assertEqual(self.link("shovels", lambda row: True)["owner"], self.user)
        # A revocation before the shovel's acknowledgement would requeue the first message.
        eventually("acknowledged", lambda: self.must("GET", f"queues/{self.other}/from").get("messages_removed") == {"acknowledged": 1})

        self.permit(self.other, read="^$")
        self.link("shovels", lambda row: "access to queue 'from'" in (row["last_error"] or ""))
        source.basic_publish("", "from", b"2")
        declared = source.queue_declare("from", passive=True).method
        self.assertEqual((declared.message_count, declared.consumer_count), (1, 0))

        # An export and import must not turn the stopped link into the operator's.
        exported = self.must("GET", f"definitions/{self.own}")
        self.must("DELETE", f"parameters/shovel/{self.own}/s")
        eventually("no shovel", lambda: self.must("GET", f"shovels/{self.own}") == [])
        self.must("POST", f"definitions/{self.own}", exported)
        self.link("shovels", lambda row: row["owner"] == self.user and "not permitted" in (row["last_error"] or ""))

        self.permit(self.other)
        eventually("the second message", lambda: amqp.ready(target, "to") == 2)
        self.must("DELETE", f"users/{self.user}")
        self.link("shovels", lambda row: "not permitted" in (row["last_error"] or ""))

    def test_an_imported_shovel_belongs_to_the_operator(self):
        source = self.channel(self.other, "from")
        target = self.channel(self.own, "to")
        parameter = {"component": "shovel", "name": "s"} | shovel(self.other, "from", self.own, "to")
        self.must("POST", f"definitions/{self.own}", {"parameters": [parameter]})
        source.basic_publish("", "from", b"x")
        eventually("the message", lambda: amqp.ready(target, "to") == 1)
        # Nodes and commands of earlier releases fail on an unknown field that is null.
        self.assertNotIn("owner", self.link("shovels", lambda row: True))

    def test_a_shovel_is_checked_for_each_exchange(self):
        source = self.channel(self.other, "from")
        target = self.channel(self.own, "victim")
        source.queue_bind("from", "amq.fanout")
        target.queue_bind("victim", "amq.fanout")
        self.permit(self.other)
        self.permit(self.own, write="^$")
        # Without a destination, each message keeps its own exchange.
        value = {"src-uri": f"amqp:///{self.other}", "src-queue": "from", "dest-uri": f"amqp:///{self.own}"}
        self.must("PUT", f"parameters/shovel/{self.own}/s", {"value": value}, user=self.user)
        source.basic_publish("amq.fanout", "", b"x")
        self.link("shovels", lambda row: "access to exchange 'amq.fanout'" in (row["last_error"] or ""))
        self.assertEqual(amqp.ready(target, "victim"), 0)

    def test_a_shovel_needs_the_topic_permission_for_its_binding(self):
        self.channel(self.own, "to")
        self.must("PUT", f"topic-permissions/{self.own}/{self.user}", {"exchange": "amq.topic", "write": ".*", "read": "^public"})
        path = f"parameters/shovel/{self.own}/s"
        value = {"src-uri": f"amqp:///{self.own}", "src-exchange": "amq.topic", "dest-uri": f"amqp:///{self.own}", "dest-queue": "to"}
        self.refused(400, "access to topic 'secret.#'", "PUT", path, {"value": value | {"src-exchange-key": "secret.#"}})
        self.must("PUT", path, {"value": value | {"src-exchange-key": "public.#"}}, user=self.user)
        self.link("shovels", lambda row: row["state"] == "running")
        self.must("PUT", f"topic-permissions/{self.own}/{self.user}", {"exchange": "amq.topic", "write": ".*", "read": "^$"})
        self.link("shovels", lambda row: "access to topic 'public.#'" in (row["last_error"] or ""))

    def test_a_shovel_with_an_invalid_owner_is_not_imported_as_the_operators(self):
        parameter = {"component": "shovel", "name": "s", "owner": 7} | shovel(self.other, "from", self.own, "to")
        status, body = self.ask("POST", f"definitions/{self.own}", {"parameters": [parameter]})
        self.assertEqual(status, 400)
        self.assertIn("invalid `owner`", json.dumps(body))
        self.assertEqual(self.must("GET", f"parameters/shovel/{self.own}"), [])

    def test_federation_has_the_rights_of_the_upstreams_owner(self):
        self.channel(self.other, "secret")
        self.channel(self.own, "secret")
        self.permit(self.other, read="^public$")
        upstream = {"value": {"uri": f"amqp:///{self.other}"}}
        self.must("PUT", f"parameters/federation-upstream/{self.own}/u", upstream, user=self.user)
        policy = {"pattern": "^secret$", "apply-to": "queues", "definition": {"federation-upstream": "u"}}
        self.must("PUT", f"policies/{self.own}/p", policy, user=self.user)
        self.link("federation-links", lambda row: "access to queue 'secret'" in (row["last_error"] or ""))

    def test_a_policymaker_cannot_lift_limits(self):
        self.must("PUT", f"vhost-limits/{self.own}/max-queues", {"value": 1})
        path = f"parameters/vhost-limits/{self.own}/limits"
        self.refused(401, "Not administrator user", "PUT", path, {"value": {"max-queues": 100}})
        self.refused(401, "Not administrator user", "DELETE", path)
        self.assertEqual(self.must("GET", f"vhost-limits/{self.own}")[0]["value"], {"max-queues": 1})

    def test_headers_do_not_cross_a_shovel(self):
        source = self.channel(self.own, "from")
        target = self.channel(self.other, "to", "victim")
        self.must("PUT", f"parameters/shovel/{self.own}/s", shovel(self.own, "from", self.other, "to"))
        headers = {"CC": ["victim"], "x-notify": "victim", "kept": 1}
        source.basic_publish("", "from", b"x", pika.BasicProperties(headers=headers))
        _, properties, _ = amqp.get(target, "to", auto_ack=True)
        self.assertEqual((properties.headers, amqp.ready(target, "victim")), ({"kept": 1}, 0))

    def test_cc_needs_topic_permissions(self):
        channel = self.channel(self.own, "victim")
        channel.queue_bind("victim", "amq.topic", "secret")
        topics = {"exchange": "amq.topic", "write": "^public", "read": ".*"}
        self.must("PUT", f"topic-permissions/{self.own}/{self.user}", topics)
        for header in "CC", "BCC":
            publisher = self.channel(self.own, user=self.user)
            publisher.basic_publish("amq.topic", "public.a", b"x", pika.BasicProperties(headers={header: ["public.b"]}))
            with self.assertRaisesRegex(ChannelClosedByBroker, "access to topic 'secret'"):
                publisher.basic_publish("amq.topic", "public.a", b"x", pika.BasicProperties(headers={header: ["secret"]}))
        self.assertEqual(amqp.ready(channel, "victim"), 0)

    def test_a_redrive_ignores_forged_deaths(self):
        channel = self.channel(self.own, "victim", "parked")
        parking = {"x-dead-letter-exchange": "", "x-dead-letter-routing-key": "parked"}
        channel.queue_declare("work", durable=True, arguments=parking)
        for queue in "work", "parked":
            channel.queue_bind(queue, "amq.direct", queue)
        self.permit(self.own, write="^amq.direct$")
        publisher = self.channel(self.own, user=self.user)
        forged = {"x-first-death-queue": "victim", "x-death": [{"queue": "victim", "reason": "rejected"}]}
        for queue in "work", "parked":
            publisher.basic_publish("amq.direct", queue, queue.encode(), pika.BasicProperties(headers=forged))
        method, properties, _ = channel.basic_get("work")
        self.assertEqual(properties.headers, forged)
        channel.basic_reject(method.delivery_tag, requeue=False)
        eventually("the dead letter", lambda: amqp.ready(channel, "parked") == 2)

        result = self.must("POST", f"queues/{self.own}/parked/redrive", {})
        self.assertEqual((result["moved"], sum(result["left"].values())), (1, 1))
        self.assertEqual([amqp.ready(channel, queue) for queue in ("victim", "work", "parked")], [0, 1, 1])

    def test_all_readers_see_the_same_message(self):
        channel = self.channel(self.own, "trace")
        channel.queue_declare("q", durable=True, arguments={"x-queue-type": "quorum"})
        channel.queue_bind("trace", "amq.rabbitmq.trace", "publish.#")
        self.must("PUT", f"vhosts/{self.own}", {"tracing": True})
        sequence = b"\xff" * 16 + (1).to_bytes(8, "big") * 2
        headers = {"BCC": ["hidden"], "x-warren-sequence": sequence, "kept": 1}
        self.channel(self.own).basic_publish("", "q", b"x", pika.BasicProperties(headers=headers))
        _, traced, _ = amqp.get(channel, "trace", auto_ack=True)
        self.assertEqual(traced.headers["properties"]["headers"], {"kept": 1})
        channel.basic_reject(channel.basic_get("q")[0].delivery_tag, requeue=True)
        self.assertEqual(amqp.ready(channel, "q"), 1)
        got = self.must("POST", f"queues/{self.own}/q/get", {"count": 1, "ackmode": "ack_requeue_false", "encoding": "auto"})
        self.assertEqual(got[0]["properties"]["headers"], {"kept": 1, "x-delivery-count": 1})

    def test_http_publishes_meet_limits_and_alarms(self):
        channel = self.channel(self.own, "q", "parked")
        path = f"exchanges/{self.own}/amq.default/publish"

        def message(size, **headers):
            return {"properties": {"headers": headers}, "routing_key": "q", "payload": "x" * size, "payload_encoding": "string"}

        self.must("POST", path, message(MAX_MESSAGE_SIZE))
        self.refused(400, f"larger than configured max size {MAX_MESSAGE_SIZE}", "POST", path, message(MAX_MESSAGE_SIZE + 1))
        self.refused(400, "properties size", "POST", path, message(1, large="x" * 200_000))

        last = self.cluster.nodes[-1]
        last.stop()
        self.cluster.run(last, WARREN_ALARMS__DISK_FREE_LIMIT="1000TiB")
        try:
            eventually("blocked", lambda: self.ask("POST", f"exchanges/{self.own}/amq.fanout/publish", message(1))[0] == 503)
            self.refused(503, "low on disk", "POST", path, message(1))
            self.refused(503, "low on disk", "POST", f"queues/{self.own}/q/redrive", {"to": "parked"})
        finally:
            last.stop()
            self.cluster.run(last)
        eventually("unblocked", lambda: self.ask("POST", f"exchanges/{self.own}/amq.fanout/publish", message(1))[0] == 200)
        eventually("all nodes serving", lambda: last.get("/health"))
        self.assertEqual((amqp.ready(channel, "q"), amqp.ready(channel, "parked")), (1, 0))

    def test_changes_are_audited_when_the_client_leaves(self):
        channel = self.channel(self.own)
        queues = []
        host, port = self.node.http.removeprefix("http://").split(":")

        def deleted():
            return len(queues) - len(self.must("GET", f"queues/{self.own}"))

        def delete_and_leave():
            batch = [f"q{len(queues) + number}" for number in range(20)]
            for queue in batch:
                channel.queue_declare(queue, durable=True)
            queues.extend(batch)
            for number, queue in enumerate(batch):
                with socket.create_connection((host, int(port))) as client:
                    head = f"DELETE /api/queues/{self.own}/{queue} HTTP/1.1\r\nHost: h\r\nAuthorization: {basic_login('guest', 'guest')}\r\n\r\n"
                    client.sendall(head.encode())
                    # Leaves at varying points of the request's life.
                    client.settimeout(0.0005 * (number + 1))
                    with contextlib.suppress(TimeoutError):
                        client.recv(1)
            return deleted()

        def all_audited():
            return deleted() == len(self.audit_lines(f"DELETE /api/queues/{self.own}/"))

        # A busy node may drop a whole batch: a request is cancelled if its client leaves before the change begins.
        eventually("a deleted queue", delete_and_leave)
        eventually("a line for each deleted queue", all_audited)

    def test_only_a_destructive_get_is_audited(self):
        self.channel(self.own, "q").basic_publish("", "q", b"x")
        path = f"queues/{self.own}/q/get"
        for mode, lines in ("ack_requeue_true", 0), ("ack_requeue_false", 1):
            self.assertEqual(len(self.must("POST", path, {"count": 1, "ackmode": mode, "encoding": "auto"})), 1)
            self.assertEqual(len(self.audit_lines(path)), lines)

    def test_metrics_can_require_the_monitoring_tag(self):
        for path in "/metrics", "/metrics/per-object", "/metrics/detailed?family=vhost_status":
            self.assertIn("rabbitmq_", self.node.text(path))
            for headers in {}, {"Authorization": basic_login(self.user, self.user)}:
                with self.assertRaisesRegex(urllib.error.HTTPError, "401"):
                    urllib.request.urlopen(urllib.request.Request(self.node.http + path, headers=headers), timeout=TIMEOUT)

    def test_the_overview_counts_only_own_virtual_hosts(self):
        for vhost, count in (self.own, 2), (self.other, 5):
            channel = self.channel(vhost, "q")
            for _ in range(count):
                channel.basic_publish("", "q", b"x")
        self.channel(self.own, user=self.user)

        def counted():
            overview = self.must("GET", "overview", user=self.user)
            totals = overview["object_totals"]
            counts = overview["queue_totals"]["messages"], totals["queues"], totals["connections"]
            # The overview omits the messages of a leader that responds too late.
            return counts[0] and counts

        self.assertEqual(eventually("counted", counted), (2, 1, 1))
