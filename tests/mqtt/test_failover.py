"""Paho on three nodes while the leader of a session's queue is killed under load."""

import itertools
import unittest

from paho.mqtt import client as paho
from paho.mqtt.packettypes import PacketTypes
from paho.mqtt.properties import Properties
from tests.mqtt.brokers import LOGIN, MqttCluster
from tests.support.cluster import eventually, in_sync

# The number of unacknowledged messages per publisher, and of acknowledgements before and after the kill.
WINDOW = 10
PHASE = 40


class Device:
    """A persistent session. Paho reconnects and resends by itself; each attempt uses the next of the ports."""

    def __init__(self, name, ports, protocol, qos, transport="tcp"):
        self.name = name
        self.ports = itertools.cycle(ports)
        self.qos = qos
        self.numbers = itertools.count()
        self.sent = []
        self.acknowledged = 0
        self.received = []
        self.sessions = []
        self.errors = []
        self.is_subscribed = False
        is_v5 = protocol == paho.MQTTv5
        properties = Properties(PacketTypes.CONNECT)
        properties.SessionExpiryInterval = 600
        self.paho = paho.Client(paho.CallbackAPIVersion.VERSION2, name, None if is_v5 else False, protocol=protocol, transport=transport)
        self.paho.username_pw_set(*LOGIN)
        self.paho.ws_set_options("/ws")
        self.paho.reconnect_delay_set(0.2, 1)
        self.paho.will_set("wills", name, 1)
        self.paho.on_connect, self.paho.on_publish = self.on_connect, self.on_publish
        self.paho.on_subscribe = lambda *_: setattr(self, "is_subscribed", True)
        self.paho.on_message = lambda _client, _data, message: self.received.append(message.payload.decode())
        self.paho.on_disconnect = self.paho.on_connect_fail = lambda *_: self.move()
        self.options = {"keepalive": 600} | ({"clean_start": False, "properties": properties} if is_v5 else {})
        self.move()
        self.paho.loop_start()

    def move(self):
        if self.ports:
            self.paho.connect_async("127.0.0.1", next(self.ports), **self.options)

    def on_connect(self, _client, _data, flags, reason, _properties):
        if not reason.is_failure:
            self.sessions.append(flags.session_present)
            if not flags.session_present:
                self.paho.subscribe([("data/#", 2), ("wills", 1)])

    def on_publish(self, _client, _data, _id, reason, _properties):
        self.acknowledged += 1
        self.errors += [reason] * reason.is_failure

    def fill_window(self):
        """Returns the number of acknowledged messages."""
        while len(self.sent) - self.acknowledged < WINDOW:
            self.sent.append(f"{self.name}-{next(self.numbers)}")
            self.paho.publish(f"data/{self.name}", self.sent[-1], self.qos)
        return self.acknowledged

    def stop(self):
        self.ports = None
        self.paho.disconnect()
        self.paho.loop_stop()


class Failover(unittest.TestCase):
    def test_sessions_continue_on_another_node_and_wills_are_published(self):
        cluster = self.enterContext(MqttCluster())
        tcp = cluster.ports()
        web = cluster.ports("http/web-mqtt")
        # The first node dies, with two of the clients' connections.
        devices = [Device("exact", tcp[:2], paho.MQTTv5, 2), Device("web", web[::2], paho.MQTTv311, 1, "websockets"),
                   Device("staying", tcp[2:], paho.MQTTv311, 2)]
        for device in devices:
            self.addCleanup(device.stop)
            eventually("subscribed", lambda: device.is_subscribed)
            eventually("in sync", in_sync(cluster.nodes[0], f"mqtt-subscription-{device.name}qos1", 3))

        def progress():
            goals = {device: len(device.sent) + PHASE for device in devices}
            eventually("acknowledged", lambda: min(device.fill_window() - goals[device] for device in devices) >= 0)

        progress()
        cluster.nodes[0].kill()
        progress()
        expected = {"exact", "web"}.union(*(device.sent for device in devices))
        for device in devices:
            eventually("acknowledged", lambda: device.acknowledged == len(device.sent))
            eventually("received", lambda: expected <= set(device.received))
            self.assertEqual((device.errors, device.sessions[0], all(device.sessions[1:])), ([], False, True))
        for receiver, sender in itertools.product(devices, (devices[0], devices[2])):
            self.assertEqual([it for it in receiver.received if it.startswith(f"{sender.name}-")], sender.sent)
        self.assertEqual([len(device.sessions) > 1 for device in devices[:2]], [True, True])
