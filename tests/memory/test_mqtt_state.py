"""MQTT's sessions, subscriptions and retained messages stay within a node's memory under the default limits, which exceed it."""

import contextlib
import unittest

from tests.memory.limited import MIB, LimitedCluster
from tests.mqtt.client import Client
from tests.mqtt.packets import V5
from tests.stomp.wire import Stream
from tests.support.cluster import in_background

LIMIT = 256 * MIB
FIRST_ERROR = 0x80
QUOTA_EXCEEDED = 0x97
PAYLOAD = bytes(60_000)
ATTEMPTS = 2 * LIMIT // len(PAYLOAD)
# Three eighths of the budget.
RETAINED_LIMIT = 0.15 * LIMIT


def deep(number, levels=200):
    """A topic that shares no level with another."""
    return f"{number}" + "/x" * levels


class MqttState(unittest.TestCase):
    def setUp(self):
        self.cluster = self.enterContext(LimitedCluster("mqtt.listen=127.0.0.1:0", nodes=1, limit=LIMIT))
        self.node = self.cluster.nodes[0]
        self.node.put("/api/vhosts/other", {})
        self.node.put("/api/permissions/other/guest", dict.fromkeys(("configure", "write", "read"), ".*"))

    @contextlib.contextmanager
    def connect(self, client_id, vhost="/", **options):
        stream = Stream(self.node.listener("mqtt"))
        with contextlib.closing(stream):
            client = Client(stream, V5)
            client.login(client_id, login=(f"{vhost}:guest", "guest"), **options)
            yield client

    def count_accepted(self, attempt):
        """Repeats an attempt until it fails for the quota."""
        for number in range(ATTEMPTS):
            if (reason := attempt(number)) >= FIRST_ERROR:
                self.assertEqual(reason, QUOTA_EXCEEDED)
                return number
        self.fail("no attempt was refused")

    def assert_no_alarm_after_restart(self):
        self.cluster.restart_all()
        with self.connect("publisher") as client:
            self.cluster.step("publish", lambda: client.publish("topic"))
        status = self.node.get(f"/api/nodes/{self.node.name}")
        self.assertLess(status["mem_used"], status["mem_limit"])

    def test_concurrent_publishers_cannot_outrun_the_limit(self):
        def fill(name):
            with self.connect(name) as client:
                return self.count_accepted(lambda number: client.try_publish(f"{name}/{number}", bytes(MIB), retain=True))

        publishers = [in_background(lambda nth=nth: fill(f"device-{nth}")) for nth in range(12)]
        accepted = self.cluster.step("retain", lambda: sum(it.result() for it in publishers))
        self.assertLessEqual(accepted * MIB, 1.1 * RETAINED_LIMIT)

    def test_deep_topics_are_refused_before_the_alarm(self):
        def fill():
            with self.connect("deep") as client:
                return self.count_accepted(lambda number: client.try_publish(deep(number), b"1", retain=True))

        self.cluster.step("retain", fill)
        self.assert_no_alarm_after_restart()

    def test_subscriptions_of_all_connections_share_the_limit(self):
        filters = {deep(number): 0 for number in range(1000)}
        another = {deep(len(filters)): 0}
        with self.connect("second") as second:
            with self.connect("first") as first:
                reasons = self.cluster.step("subscribe", lambda: first.try_subscribe(filters))
                self.assertEqual(set(reasons), {0, QUOTA_EXCEEDED})
                self.assertEqual(second.try_subscribe(another), [QUOTA_EXCEEDED])
            self.cluster.until("room again", lambda: second.try_subscribe(another) == [0])

    def test_stored_subscriptions_are_refused_while_the_node_can_still_start(self):
        def subscribe(number):
            with self.connect(f"device-{number}", clean=False, session_expiry=3600) as client:
                return max(client.try_subscribe({deep(100 * number + nth, 100): 1 for nth in range(100)}))

        self.assertGreater(self.cluster.step("subscribe", lambda: self.count_accepted(subscribe)), 5)
        self.assertIn("accepts new definitions only up to", self.node.log())
        self.cluster.restart_all()
        with self.connect("device-0", clean=False, session_expiry=3600) as client:
            self.assertTrue(client.connack.session_present)

    def test_retained_messages_of_all_virtual_hosts_share_one_limit(self):
        def fill():
            with self.connect("first") as client:
                return self.count_accepted(lambda number: client.try_publish(f"topic/{number}", PAYLOAD, retain=True))

        self.assertGreater(self.cluster.step("retain", fill) * len(PAYLOAD), LIMIT // 8)
        self.cluster.restart_all()
        with self.connect("first") as first, self.connect("second", "other") as second:
            self.assertEqual(second.try_publish("topic", PAYLOAD, retain=True), QUOTA_EXCEEDED)
            for number in range(10):
                first.publish(f"topic/{number}", retain=True)
            self.cluster.until("room again", lambda: second.try_publish("topic", PAYLOAD, retain=True) < FIRST_ERROR)

    def test_wills_are_refused_before_they_exhaust_the_memory(self):
        def leave_will(number):
            will = {"topic": "status", "payload": PAYLOAD, "will_delay": 3600}
            with self.connect(f"device-{number}", clean=False, session_expiry=3600, will=will) as client:
                return client.connack.reason

        accepted = self.cluster.step("connect", lambda: self.count_accepted(leave_will))
        self.assertGreater(accepted * len(PAYLOAD), LIMIT // 8)
        self.cluster.restart_all()
        self.assertEqual(leave_will(0), 0, "a known client needs no more room")
