"""Operations on MQTT's state: listings, deletions, metrics, backups and standby sites."""

import contextlib
import os
import re
import signal
import tempfile
import unittest
import urllib.error

from tests.mqtt.brokers import MqttCluster, Scope
from tests.mqtt.packets import V5, Kind
from tests.mqtt.test_state_stream import force_snapshot
from tests.support.cluster import LONG_LEASE, eventually, freeze, in_sync


def rows(node, command, *fields):
    return [tuple(row[field] for field in fields) for row in node.report("mqtt", *command.split())]


def will(topic, **options):
    return {"topic": topic, "payload": b"lost", "qos": 1} | options


class Operations(unittest.TestCase):
    @classmethod
    def setUpClass(cls):
        cls.cluster = cls.enterClassContext(MqttCluster(LONG_LEASE))
        cls.nodes = cls.cluster.nodes
        cls.api = cls.cluster.management()

    def setUp(self):
        self.t = self.enterContext(Scope("t", V5, self.cluster.ports()))

    def metric(self, name):
        texts = "".join(node.text("/metrics") for node in self.nodes)
        return sum(map(float, re.findall(rf"^warren_mqtt_{name}(?:{{.*}})? (\S+)", texts, re.MULTILINE)))

    def test_sessions_and_subscriptions_are_listed_and_deleted_on_any_node(self):
        watcher = self.t.connect("watcher").subscribe("wills", 0)
        device = self.t.session("device", will=will("wills")).subscribe("a/+").subscribe("b").subscribe("$share/g/c")
        queue = "mqtt-subscription-t-deviceqos1"
        node = self.nodes[2]
        self.assertIn(("t-device", "guest", "node-2", 600, "wills", queue),
                      rows(node, "sessions", "name", "user", "node", "session_expiry", "will_topic", "queue"))
        self.assertEqual(rows(node, "subscriptions t-watcher", "name", "qos", "queue"), [("wills", 0, None)])
        self.assertEqual(rows(node, "subscriptions t-device", "name", "queue"),
                         [("$share/g/c", "mqtt-shared-g/c"), ("a/+", queue), ("b", queue)])
        self.assertIn("t-device", node.attempt("mqtt", "sessions").stdout)

        node.report("mqtt", "delete-subscription", "t-device", "a/+")
        self.assertIn("no subscription", node.attempt("mqtt", "delete-subscription", "t-device", "a/+").stderr)
        watcher.publish("a/1", b"unwanted")
        self.t.assert_drained(device, topic="b")

        node.report("mqtt", "delete-session", "t-device")
        self.assertEqual([(it.kind, it.reason) for it in device.until_closed()], [(Kind.DISCONNECT, 0x98)])
        self.assertEqual(watcher.receive().payload, b"lost")
        self.assertIn("no MQTT session", node.attempt("mqtt", "delete-session", "t-device").stderr)
        eventually("without its queues", lambda: not node.queue(queue) and not node.queue("mqtt-shared-g/c"))
        self.t.session("device", present=False)

    def test_retained_messages_are_listed_and_deleted_within_the_permissions(self):
        publisher = self.t.connect()
        node = self.nodes[1]
        for topic, payload in ("site/1", b"on"), ("site/2", b"\xff"), ("private", b"secret"), ("$SYS/x", b"x"):
            publisher.publish(topic, payload, retain=True)
        self.assertEqual(rows(node, "retained site/+", "name", "payload_bytes"), [("site/1", 2), ("site/2", 1)])
        self.assertEqual(node.attempt("mqtt", "get", "site/1").stdout, "on\n")
        self.assertEqual(node.report("mqtt", "get", "site/2")["payload"], "/w==")
        eventually("counted once", lambda: self.metric("retained_messages") == 4)
        self.assertTrue(0 < self.metric("retained_bytes") < self.metric("retained_limit_bytes"))

        self.api.add_user("viewer", ".*")
        self.api.http("PUT", "/api/users/viewer", {"password": "viewer", "tags": "management"})
        self.api.http("PUT", "/api/topic-permissions/%2F/viewer", {"exchange": "amq.topic", "read": "^site", "write": "^site.1$"})
        viewer = ("--username", "viewer", "--password", "viewer")
        self.assertEqual([row["name"] for row in node.report("mqtt", "retained", *viewer)], ["site/1", "site/2"])
        self.assertEqual(node.report("mqtt", "sessions", *viewer), [])
        self.assertIn("refused", node.attempt("mqtt", "get", "private", *viewer).stderr)
        self.assertIn("may not write", node.attempt("mqtt", "delete-retained", "site/#", *viewer).stderr)
        self.assertIn("invalid topic filter", node.attempt("mqtt", "delete-retained", "site#").stderr)
        self.assertEqual(node.report("mqtt", "delete-retained", "#")["deleted"], 3)
        self.assertEqual(rows(self.nodes[2], "retained", "name"), [("$SYS/x",)])

    def test_a_will_needs_its_permission_when_it_is_due(self):
        self.api.add_user("sensor", ".*")
        watcher = self.t.connect().subscribe("last/#")
        sensors = [self.t.connect(name, login=("sensor", "sensor"), will=will("last/t-own")) for name in ("other", "own")]
        self.api.http("PUT", "/api/topic-permissions/%2F/sensor", {"exchange": "amq.topic", "read": "", "write": "^last.{client_id}$"})
        for sensor in sensors:
            sensor.close()
        eventually("dropped", lambda: self.metric("wills_dropped_total") == 1)
        self.assertEqual(watcher.receive().payload, b"lost")
        self.t.assert_drained(watcher, topic="last")

    def test_the_state_stream_cannot_be_read_or_written_through_its_exchange(self):
        self.t.connect()
        self.addCleanup(self.api.close)
        channel = self.api.channel()
        channel.queue_declare("tap", exclusive=True)
        channel.queue_bind("tap", "amq.mqtt.state")
        self.t.connect()
        self.assertEqual(channel.queue_declare("tap", passive=True).method.message_count, 0)
        with self.assertRaises(urllib.error.HTTPError):
            self.api.http("DELETE", "/api/queues/%2F/amq.mqtt.state")
        self.assertTrue(eventually("mirrored", in_sync(self.nodes[0], "amq.mqtt.state", 3)))


class Races(unittest.TestCase):
    def test_a_subscription_during_the_commit_of_a_retained_message_receives_it(self):
        with MqttCluster(LONG_LEASE) as cluster, Scope("t", V5, cluster.ports()) as t:
            clients = [t.connect().subscribe("other") for _ in cluster.nodes]
            for attempt in range(18):
                publisher = t.connect()
                subscriber = clients[(attempt + 1) % 3]
                # The publisher's connection caches that the topic has no subscriber. A large message takes long to commit.
                publisher.publish(topic := f"race/{attempt}")
                id = publisher.send(topic, bytes(4_000_000), 1, retain=True)
                subscriber.subscribe(topic)
                publisher.expect(Kind.PUBACK, id)
                publisher.publish(topic, retain=True)
                self.assertTrue(subscriber.receive().payload, "only the deletion has arrived")
                while subscriber.receive().payload:
                    pass


class Freeze(unittest.TestCase):
    def test_a_frozen_node_cannot_overwrite_the_retained_message_of_a_reconnected_client(self):
        with MqttCluster(LONG_LEASE) as cluster, Scope("t", V5, cluster.ports()) as t:
            t.connect()
            leader = eventually("mirrored", in_sync(cluster.nodes[0], "amq.mqtt.state", 3))["leader"]
            frozen, other = (node for node in cluster.nodes if node.name != leader)
            old = t.connect("device", port=frozen.listener("mqtt"), will=will("status", retain=True))
            port = other.listener("mqtt")
            pid = frozen.pid
            with contextlib.ExitStack() as thaw:
                freeze(pid)
                thaw.callback(os.kill, pid, signal.SIGCONT)
                old.send("status", b"stale", 1, retain=True)
                new = t.connect("device", port=port)
                self.assertEqual(other.report("mqtt", "get", "status")["payload"], "lost")
                new.publish("status", b"online", retain=True)
            old.until_closed()
            # The records of this connection follow all that the node has sent before.
            eventually("serving", lambda: frozen.text("/health"))
            t.connect(port=frozen.listener("mqtt"))
            self.assertEqual(other.report("mqtt", "get", "status")["payload"], "online")


class Copies(unittest.TestCase):
    """A standby site and a restored cluster serve what the original served."""

    def fill(self, node, t):
        t.session("offline").subscribe("news").subscribe("wills/#").disconnect()
        t.connect("online", will=will("wills/online", retain=True))
        t.connect("polite", will=will("wills/polite")).disconnect()
        publisher = t.connect()
        for topic, payload in ("kept", b"old"), ("kept", b"new"), ("deleted", b"old"), ("deleted", b""):
            publisher.publish(topic, payload, retain=True)
            if topic == "deleted" and payload:
                force_snapshot(node, t)
        publisher.publish("news", b"queued")

    def check(self, cluster):
        node = cluster.nodes[0]
        eventually("published", lambda: [row["name"] for row in node.get("/api/mqtt/retained")] == ["kept", "wills/online"])
        with Scope("t", V5, cluster.ports()) as t:
            offline = t.session("offline", present=True)
            self.assertEqual([it.topic for it in offline.take(2)], ["news", "wills/online"])
            t.assert_drained(offline, topic="news")
            self.assertEqual(t.connect().subscribe("kept").receive().payload, b"new")

    def test_sessions_wills_and_retained_messages_survive_a_takeover_and_a_restore(self):
        backup = self.enterContext(tempfile.TemporaryDirectory()) + "/backup"
        with (MqttCluster("cluster.name=active", LONG_LEASE, nodes=1) as active,
              MqttCluster("cluster.name=standby", LONG_LEASE, nodes=1) as standby,
              Scope("t", V5, active.ports()) as t):
            standby.nodes[0].report("standby", "follow", active.nodes[0].http)
            self.fill(active.nodes[0], t)
            active.nodes[0].report("backup", backup)
            self.assertIn("standby", standby.nodes[0].attempt("mqtt", "delete-retained", "#").stderr)
            eventually("copying", lambda: standby.nodes[0].queue("amq.mqtt.state"))
            standby.nodes[0].report("standby", "take-over")
            self.check(standby)
        with MqttCluster(LONG_LEASE, nodes=1) as restored:
            restored.nodes[0].report("restore", backup)
            self.check(restored)
