"""Alarms, limits, permissions, and the exclusive queues of failed nodes, tested with pika against real processes."""

import threading
import unittest

import pika
from pika.exceptions import AMQPError, ChannelClosedByBroker, ConnectionClosedByBroker
from tests.support.cluster import TIMEOUT, Cluster, confirming, eventually

EVERYTHING = "1000TiB"


class Guards(unittest.TestCase):
    """One cluster for all."""

    @classmethod
    def setUpClass(cls):
        cls.cluster = cls.enterClassContext(Cluster())
        cls.one, cls.two, cls.three = cls.cluster.nodes

    def connect(self, node, **more) -> pika.BlockingConnection:
        return self.enterContext(node.connect(**more))

    def restart(self, node, **environment):
        node.kill()
        eventually("missed", lambda: not self.one.get("/api/nodes")["nodes"][2]["alive"])
        self.cluster.run(node, **environment)
        eventually("serving", lambda: node.get("/health"))

    def test_an_alarm_of_one_node_holds_back_publishers_of_all_and_lifts_by_itself(self):
        consumed = confirming(self.connect(self.one))
        consumed.queue_declare("held-back", durable=True)
        consumed.basic_publish("", "held-back", b"before")
        publisher = self.connect(self.one, blocked_connection_timeout=120)
        notifications = []
        publisher.add_on_connection_blocked_callback(lambda _, method: notifications.append(method.method.reason))
        publisher.add_on_connection_unblocked_callback(lambda _, method: notifications.append("unblocked"))
        self.restart(self.three, WARREN_ALARMS__DISK_FREE_LIMIT=EVERYTHING)
        eventually("alarmed", lambda: self.one.get("/health")["alarms"] == ["node-3: disk"])
        channel = confirming(publisher)
        # Unlike the callbacks above, this one runs while a publish waits for its confirm.
        blocked = threading.Event()
        publisher._impl.add_on_connection_blocked_callback(lambda *_: blocked.set())

        def clear_alarm():
            blocked.wait(TIMEOUT)
            self.restart(self.three)

        thread = threading.Timer(1, clear_alarm)
        # The first publish makes it a publishing connection, which is notified and blocked.
        channel.connection.process_data_events()
        thread.start()
        for _ in range(3):
            # Blocks until the alarm is over: the confirm cannot come before.
            channel.basic_publish("", "held-back", b"while")
        thread.join()
        eventually("unblocked", lambda: publisher.process_data_events(0.1) or notifications[-1:] == ["unblocked"])
        self.assertEqual(notifications, ["low on disk", "unblocked"])
        # A consumer had its message all the while.
        method, _, body = consumed.basic_get("held-back", auto_ack=True)
        self.assertEqual((method.redelivered, body), (False, b"before"))

    def test_limits_are_of_the_whole_cluster(self):
        self.one.warren("vhost", "add", "small")
        self.one.warren("permissions", "set", "guest", "--vhost", "small")
        self.one.warren("vhost", "limit", "set", "small", '{"max-connections": 1, "max-queues": 1}')
        first = self.connect(self.one, virtual_host="small")

        def refused():
            try:
                self.two.connect(virtual_host="small").close()
            except AMQPError as error:
                return "connection limit (1) is reached" in repr(error)
            return False

        eventually("refused on another node", refused)
        channel = first.channel()
        channel.queue_declare("one")
        with self.assertRaises(ChannelClosedByBroker) as caught:
            channel.queue_declare("two")
        text = "PRECONDITION_FAILED - cannot declare queue 'two': queue limit in vhost 'small' (1) is reached"
        self.assertEqual((caught.exception.reply_code, caught.exception.reply_text), (406, text))
        self.one.warren("vhost", "limit", "clear", "small")
        eventually("let in", lambda: not refused())

    def test_exchanges_and_bindings_are_limited_across_nodes(self):
        self.one.warren("vhost", "add", "narrow")
        self.one.warren("permissions", "set", "guest", "--vhost", "narrow")
        self.one.warren("vhost", "limit", "set", "narrow", '{"max-exchanges": 1, "max-bindings": 1}')
        for node in (self.one, self.two):
            connection = self.connect(node, virtual_host="narrow")
            channel = connection.channel()
            channel.exchange_declare("x")
            channel.queue_declare("q", durable=True)
            channel.queue_bind("q", "x", "a")
            with self.assertRaisesRegex(ChannelClosedByBroker, r"exchange limit in vhost 'narrow' \(1\) is reached"):
                channel.exchange_declare("y")
            with self.assertRaisesRegex(ChannelClosedByBroker, r"binding limit \(1\) is reached"):
                connection.channel().queue_bind("q", "amq.direct", "b")

    def test_a_changed_permission_applies_immediately_and_a_deleted_user_is_disconnected(self):
        self.one.warren("user", "add", "bob", "bob")
        self.one.warren("permissions", "set", "bob")
        connection = self.connect(self.two, credentials=pika.PlainCredentials("bob", "bob"))
        channel = confirming(connection)
        channel.basic_publish("amq.topic", "bob.x", b"")
        self.one.warren("permissions", "set-topic", "bob", "amq.topic", r"^{username}\.", ".*")
        channel.basic_publish("amq.topic", "bob.x", b"")
        with self.assertRaises(ChannelClosedByBroker) as caught:
            channel.basic_publish("amq.topic", "eve.x", b"")
        text = "ACCESS_REFUSED - access to topic 'eve.x' in exchange 'amq.topic' in vhost '/' refused for user 'bob'"
        self.assertEqual(caught.exception.reply_text, text)
        self.one.warren("user", "delete", "bob")
        with self.assertRaises(ConnectionClosedByBroker) as gone:
            eventually("closed", lambda: connection.process_data_events(0.1))
        self.assertEqual(gone.exception.reply_text, "CONNECTION_FORCED - user 'bob' is deleted")

    def test_a_revoked_consumer_ends_before_its_next_delivery(self):
        self.one.warren("user", "add", "eve", "eve")
        owner = confirming(self.connect(self.one))
        for kind, auto_ack in ("classic", False), ("classic", True), ("stream", False):
            queue = f"revoked-{kind}-{auto_ack}"
            owner.queue_declare(queue, durable=True, arguments={"x-queue-type": kind})
            self.one.warren("permissions", "set", "eve")
            channel = self.connect(self.two, credentials=pika.PlainCredentials("eve", "eve")).channel()
            channel.basic_qos(prefetch_count=10)
            deliveries = channel.consume(queue, auto_ack=auto_ack, inactivity_timeout=0.1)
            self.assertIsNone(next(deliveries)[2])
            self.one.warren("permissions", "set", "eve", ".*", ".*", "^other$")
            owner.basic_publish("", queue, b"secret")
            with self.assertRaisesRegex(ChannelClosedByBroker, f"access to queue '{queue}'"):
                eventually("closed", lambda deliveries=deliveries: self.assertIsNone(next(deliveries)[2]))
            if kind == "classic":
                self.assertEqual(eventually("returned", lambda queue=queue: owner.basic_get(queue, True)[2]), b"secret")

    def test_queues_go_with_the_connections_of_a_node_that_dies(self):
        channel = self.connect(self.one).channel()
        channel.queue_declare("goes-with-its-consumer", durable=True, auto_delete=True)
        doomed = self.three.connect()
        theirs = doomed.channel()
        exclusive = theirs.queue_declare("", exclusive=True).method.queue
        theirs.queue_declare("goes-with-its-connection", exclusive=True)
        theirs.basic_consume("goes-with-its-consumer", lambda *_: None)
        self.restart(self.three)

        def gone(name):
            probe = self.connect(self.one).channel()
            try:
                probe.queue_declare(name, passive=True)
            except ChannelClosedByBroker as error:
                return error.reply_code == 404
            return False

        with self.cluster.described_on_failure():
            for name in (exclusive, "goes-with-its-connection", "goes-with-its-consumer"):
                eventually(f"{name} gone", lambda name=name: gone(name))
