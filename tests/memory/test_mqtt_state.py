"""MQTT's sessions and retained messages stay within a node's memory under the default limits, which exceed it."""

import contextlib
import unittest

from tests.memory.limited import MIB, LimitedCluster
from tests.mqtt.client import Client
from tests.mqtt.packets import V5
from tests.stomp.wire import Stream

LIMIT = 256 * MIB
FIRST_ERROR = 0x80
QUOTA_EXCEEDED = 0x97
PAYLOAD = bytes(60_000)
ATTEMPTS = 2 * LIMIT // len(PAYLOAD)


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
