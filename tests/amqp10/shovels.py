"""Shovels with AMQP 1.0 ends between three nodes of Warren and another broker, which is Warren or Artemis."""

import contextlib
import unittest
import urllib.error

import pika
from tests.amqp10.harness import Broker
from tests.amqp10.wire import Client, Symbol, message
from tests.support.artemis import artemis
from tests.support.cluster import Cluster, eventually, in_sync

HERE = "amqp://"
BATCH = 100
MAX_MESSAGE_SIZE = 400_000


def numbered(number):
    """Like a JMS text message. Some need several frames."""
    return message(header={"durable": True}, annotations={"x-opt-kept": "yes"}, application={"number": number},
                   properties={"message_id": f"m{number}", "subject": "order", "reply_to": "answers"},
                   value="x" * (300_000 if number % BATCH == 7 else 10))


def end(side, uri, address):
    return {f"{side}-protocol": "amqp10", f"{side}-uri": uri, f"{side}-address": address}


class WithAnyBroker:
    """A subclass sets `port`, and implements `far_queue`."""

    @classmethod
    def setUpClass(cls):
        cls.cluster = cls.enterClassContext(Cluster())
        cls.broker = Broker.of(cls.cluster)

    def setUp(self):
        self.addCleanup(self.broker.close)
        self.uri = f"amqp://guest:guest@127.0.0.1:{self.port}"
        self.far = self.enterContext(contextlib.closing(Client(self.port)))

    def queue(self, name, **arguments):
        self.broker.http("PUT", f"/api/queues/%2F/{name}", {"durable": True, "arguments": arguments})
        return f"/queues/{name}"

    def shovel(self, name, *settings):
        value = {key: setting for part in settings for key, setting in part.items()}
        self.broker.http("PUT", f"/api/parameters/shovel/%2F/{name}", {"value": value})

    def status(self, name):
        return next((row for row in self.broker.http("GET", "/api/shovels") if row["name"] == name), {})

    def publish(self, sender, numbers):
        self.assertEqual(set(sender.publish(*map(numbered, numbers))), {"accepted"})

    def test_a_round_trip_loses_and_changes_nothing_when_the_shovels_node_is_killed(self):
        source = self.far_queue("orders")
        target = self.far_queue("copies")
        middle = self.queue("middle")
        sender = self.far.sender("/queues/orders")
        receiver = self.far.receiver("/queues/copies", 1 << 20)
        self.shovel("in", end("src", self.uri, source), end("dest", HERE, middle), {"src-prefetch-count": 10})
        self.shovel("out", end("src", HERE, middle), end("dest", self.uri, target), {"src-prefetch-count": 10})
        victim = self.cluster.named(eventually("in sync", in_sync(self.cluster.nodes[0], "middle", 3))["leader"])
        eventually("running", lambda: {(it.get("node"), it.get("state")) for it in map(self.status, ("in", "out"))}
                   == {(victim.name, "running")})
        row = self.status("in")
        self.assertEqual([row["src_protocol"], row["src_address"], row["dest_address"]], ["amqp10", source, middle])

        seen = set()

        def receive(count):
            while len(seen) < count:
                copy = receiver.receive()
                self.assertTrue(numbered(copy.application["number"]).endswith(copy.bare))
                self.assertEqual([copy.header.durable, copy.annotations["x-opt-kept"]], [True, "yes"])
                seen.add(copy.application["number"])
                self.far.settle("accepted", copy.id)

        self.publish(sender, range(BATCH))
        receive(BATCH // 10)
        self.publish(sender, range(BATCH, 3 * BATCH))
        victim.kill()
        self.publish(sender, range(3 * BATCH, 4 * BATCH))
        receive(4 * BATCH)
        self.cluster.run(victim)
        eventually("back", in_sync(victim, "middle", 3))
        eventually("acknowledged", lambda: victim.queue("middle")["messages"] == 0)

    def test_a_number_of_messages_is_converted_and_the_rest_stays(self):
        source = self.far_queue("counted")
        self.publish(self.far.sender("/queues/counted"), range(5))
        self.shovel("three", end("src", self.uri, source), {"src-delete-after": 3, "dest-uri": HERE, "dest-queue": "three"})
        eventually("done", lambda: all(it["name"] != "three" for it in self.broker.http("GET", "/api/parameters/shovel")))
        channel = self.broker.channel()
        copies = [channel.basic_get("three", auto_ack=True)[1] for _ in range(4)]
        self.assertEqual([it and (it.message_id, it.delivery_mode, it.headers["number"]) for it in copies],
                         [("m0", 2, 0), ("m1", 2, 1), ("m2", 2, 2), None])
        rest = self.far.receiver("/queues/counted", 5)
        self.assertEqual([rest.receive().application["number"] for _ in range(2)], [3, 4])

    def test_a_message_of_amqp_091_gets_the_shovels_fields(self):
        target = self.far_queue("marked")
        self.queue("plain")
        self.broker.channel().basic_publish("", "plain", b"body", pika.BasicProperties(message_id="m", headers={"a": "b"}))
        self.shovel("marks", {"src-uri": HERE, "src-queue": "plain"}, end("dest", self.uri, target), {
            "dest-add-forward-headers": True, "dest-properties": {"subject": "s"},
            "dest-application-properties": {"c": True}, "dest-message-annotations": {"x-opt-d": "e"}})
        eventually("moved", lambda: self.status("marks").get("moved") == 1)
        copy = self.far.receiver("/queues/marked", 1).receive()
        self.assertEqual([copy.data, copy.properties.message_id, copy.properties.subject, copy.application],
                         [b"body", "m", "s", {"a": "b", "c": True}])
        self.assertEqual([copy.annotations[Symbol(name)] for name in ("x-opt-d", "x-opt-shovel-name")], ["e", "marks"])


class WithArtemis(WithAnyBroker, unittest.TestCase):
    @classmethod
    def setUpClass(cls):
        super().setUpClass()
        cls.port = cls.enterClassContext(artemis())

    def far_queue(self, name):
        """Artemis creates the queue for the first link."""
        return name


class WithWarren(WithAnyBroker, unittest.TestCase):
    @classmethod
    def setUpClass(cls):
        super().setUpClass()
        cls.remote = Broker.of(cls.enterClassContext(Cluster(f"amqp.max-message-size={MAX_MESSAGE_SIZE}", nodes=1)))
        [cls.port] = cls.remote.ports

    def far_queue(self, name, **arguments):
        self.remote.http("PUT", f"/api/queues/%2F/{name}", {"durable": True, "arguments": arguments})
        return f"/queues/{name}"

    def test_rejected_messages_are_held_and_keep_their_order(self):
        target = self.far_queue("small", **{"x-max-length": 2, "x-overflow": "reject-publish"})
        self.publish(self.broker.connect().sender(self.queue("backlog")), range(6))
        self.shovel("held", end("src", HERE, "/queues/backlog"), end("dest", self.uri, target), {"src-prefetch-count": 1})
        eventually("blocked", lambda: "rejects messages" in self.status("held").get("why", ""))
        receiver = self.far.receiver(target, 6)
        for number in range(6):
            copy = receiver.receive()
            self.assertEqual(copy.application["number"], number)
            self.far.settle("accepted", copy.id)

    def test_messages_that_fill_the_prefetch_and_always_fail_block_no_others(self):
        sender = self.broker.connect().sender(self.queue("mixed"))
        too_large = message(bytes(MAX_MESSAGE_SIZE + 1))
        self.assertEqual(sender.publish(too_large, too_large, numbered(0)), ["accepted"] * 3)
        target = self.far_queue("passed")
        self.shovel("mixed", end("src", HERE, "/queues/mixed"), end("dest", self.uri, target), {"src-prefetch-count": 2})
        self.addCleanup(self.broker.http, "DELETE", "/api/parameters/shovel/%2F/mixed")
        self.assertEqual(self.far.receiver(target, 1).receive().application["number"], 0)
        eventually("kept at the source", lambda: self.cluster.nodes[0].queue("mixed")["messages"] == 2)

    def test_a_deleted_shovel_returns_its_held_messages_in_order(self):
        target = self.far_queue("tiny", **{"x-max-length": 1, "x-overflow": "reject-publish"})
        self.publish(self.far.sender(self.far_queue("returned")), range(4))
        self.shovel("deleted", end("src", self.uri, "/queues/returned"), end("dest", self.uri, target))
        eventually("blocked", lambda: "rejects messages" in self.status("deleted").get("why", ""))
        self.broker.http("DELETE", "/api/parameters/shovel/%2F/deleted")
        eventually("returned", lambda: self.remote.http("GET", "/api/queues/%2F/returned")["messages_ready"] == 3)
        receiver = self.far.receiver("/queues/returned", 4)
        copies = [receiver.receive() for _ in range(3)]
        # A released message has had no failed delivery, unlike one that a closed connection leaves behind.
        self.assertEqual([(it.application["number"], it.header.delivery_count or 0) for it in copies], [(1, 0), (2, 0), (3, 0)])

    def test_an_imported_shovel_reports_why_it_cannot_run(self):
        wrong_password = self.uri.replace(":guest@", ":wrong@")
        failures = {"missing": (self.uri, "amqp:not-found"), "password": (wrong_password, "login was refused")}
        self.broker.http("POST", "/api/definitions", {"parameters": [
            {"component": "shovel", "vhost": "/", "name": name,
             "value": end("src", uri, "/queues/missing") | {"dest-uri": HERE, "dest-queue": "unused", "reconnect-delay": 0}}
            for name, (uri, _) in failures.items()]})
        for name, (_, cause) in failures.items():
            self.assertIn(cause, eventually("failed", lambda name=name: self.status(name).get("last_error")))

    def test_a_shovel_has_only_the_rights_of_its_owner(self):
        self.remote.add_user("far", ".*")
        self.broker.add_user("owner", "^(amq.default|own)$")
        self.broker.http("PUT", "/api/users/owner", {"password": "owner", "tags": "policymaker"})
        uri = self.uri.replace("guest", "far")
        own = self.queue("own")
        secret = self.queue("secret")
        source = end("src", uri, self.far_queue("untrusted"))
        target = end("dest", HERE, own)

        def define(value):
            try:
                self.broker.http("PUT", "/api/parameters/shovel/%2F/owned", {"value": value}, user="owner")
            except urllib.error.HTTPError as error:
                with error:
                    return error.read().decode()

        self.assertIn("secret", define(end("src", HERE, secret) | end("dest", uri, "/queues/x")))
        self.assertIn("amq.topic", define(source | end("dest", HERE, "/exchanges/amq.topic/k")))
        self.assertIn("administrator", define(source | target | {"src-uri": f"amqp://127.0.0.1:{self.port}"}))
        self.assertIn("impersonator", define(source | target | {"dest-properties": {"user_id": "guest"}}))
        self.assertIsNone(define(source | target))
        forged = message(b"x", properties={"user_id": b"guest"}, annotations={"x-cc": ["secret"]})
        self.assertEqual(self.far.sender("/queues/untrusted").publish(forged), ["accepted"])
        copy = self.broker.connect().receiver(own, 1).receive()
        self.assertEqual([copy.properties.user_id, "x-cc" in copy.annotations], [None, False])
        self.broker.http("DELETE", "/api/permissions/%2F/owner")
        eventually("stopped", lambda: "not permitted" in (self.status("owned").get("last_error") or ""))
