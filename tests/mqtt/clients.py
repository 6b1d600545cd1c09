"""MQTT.js in Chromium, HiveMQ's client and Mosquitto's tools, while the node that they use is killed, and Mosquitto's bridge."""

import collections
import json
import pathlib
import subprocess
import tempfile
import unittest

from tests.mqtt.brokers import Mosquitto, MqttCluster, Scope
from tests.mqtt.client import RETAIN_AS_PUBLISHED
from tests.mqtt.packets import V5
from tests.support.cluster import LONG_LEASE, eventually, in_sync
from tests.support.jars import JVM, download

HERE = pathlib.Path(__file__).parent
QUEUE = "mqtt-subscription-deviceqos1"


class Clients(unittest.TestCase):
    def setUp(self):
        self.cluster = self.enterContext(MqttCluster())

    def start(self, *command):
        process = self.enterContext(subprocess.Popen(map(str, command), stdin=subprocess.PIPE, stdout=subprocess.PIPE, text=True))
        self.addCleanup(process.terminate)
        return process

    def kill_first_node(self):
        eventually("in sync", in_sync(self.cluster.nodes[0], QUEUE, 3))
        self.cluster.nodes[0].kill()

    def survive(self, *command):
        """The client sends even numbers at QoS 1 and odd numbers at QoS 2 to itself."""
        client = self.start(*command)
        self.assertEqual(client.stdout.readline(), "loaded\n")
        self.kill_first_node()
        result = json.loads(client.communicate("killed\n")[0])
        counts = collections.Counter(result["received"])
        self.assertEqual((result["errors"], set(counts)), ([], set(range(result["sent"]))))
        self.assertEqual([number for number, count in counts.items() if number % 2 and count > 1], [])
        self.assertEqual((result["sessions"][0], set(result["sessions"][1:]), client.returncode), (False, {True}, 0))

    def browser(self, level):
        subprocess.run(["npm", "ci", "--silent", "--ignore-scripts", "--no-audit", "--no-fund"], cwd=HERE / "browser", check=True)
        self.survive("node", HERE / "browser/run.js", level, *self.cluster.ports("http/web-mqtt"))

    def test_mqtt_js_with_version_3(self):
        self.browser(4)

    def test_mqtt_js_with_version_5(self):
        self.browser(5)

    def test_hivemq(self):
        jars = download(HERE / "hivemq/pom.xml")
        classes = self.enterContext(tempfile.TemporaryDirectory())
        subprocess.run(["javac", *(f"-J{flag}" for flag in JVM), "-proc:none", "-cp", jars, "-d", classes, HERE / "hivemq/Device.java"], check=True)
        self.survive("java", *JVM, "-cp", f"{classes}:{jars}", "Device", *self.cluster.ports())

    def test_mosquitto_tools(self):
        first, second, third = self.cluster.ports()

        def start(tool, port, arguments):
            return self.start(f"mosquitto_{tool}", "-h", "127.0.0.1", "-p", port, *arguments.split())

        def run(tool, port, arguments, lines=""):
            process = start(tool, port, arguments)
            output, _ = process.communicate(lines, 120)
            self.assertEqual(process.returncode, 0)
            return output.splitlines()

        session = "-V 5 -i device -c -x 600 -q 2 -t data/# -F %t:%q:%p"
        run("sub", first, f"{session} -E")
        for version in ("31", "311", "5"):
            run("pub", second, f"-V {version} -u guest -P guest -q 2 -t data/{version} -l", "1\n2\n")
        run("pub", first, "-q 1 -r -t state/a.b -m on")
        doomed = start("sub", first, "-t state/# -F %p --will-topic data/will --will-qos 1 --will-payload gone")
        self.assertEqual(doomed.stdout.readline(), "on\n")
        self.kill_first_node()
        expected = [f"data/{version}:2:{number}" for version in ("31", "311", "5") for number in (1, 2)]
        self.assertEqual(sorted(run("sub", third, f"{session} -C 7")), sorted([*expected, "data/will:1:gone"]))
        self.assertEqual(run("sub", second, "-V 31 -t +/a.b -F %t:%r:%p -C 1"), ["state/a.b:1:on"])

        responder = "-V 5 -i responder -c -x 600 -q 1 -t requests -F %R:%D:%p"
        run("sub", third, f"{responder} -E")
        requester = start("rr", second, "-q 1 -t requests -e replies/1 -m question -D publish correlation-data 7")
        self.assertEqual(run("sub", third, f"{responder} -C 1"), ["replies/1:7:question"])
        run("pub", third, "-V 5 -q 1 -t replies/1 -m answer")
        self.assertEqual(requester.communicate(timeout=120)[0], "answer\n")


class Bridge(unittest.TestCase):
    def setUp(self):
        self.cluster = self.enterContext(MqttCluster(LONG_LEASE))

    def test_mosquitto_bridges_in_both_directions(self):
        for version in "mqttv31", "mqttv311", "mqttv50":
            with self.subTest(version), Scope(version, V5, self.cluster.ports()[1:]) as centre:
                state = centre.connect().subscribe(f"$SYS/broker/connection/{version}/state")
                settings = ("connection centre", f"address 127.0.0.1:{self.cluster.ports()[0]}", f"remote_clientid {version}",
                            f"bridge_protocol_version {version}", f"topic {version}/# both 2")
                with Mosquitto(*settings) as mosquitto, Scope(version, V5, mosquitto.ports()) as edge:
                    self.assertEqual(state.payloads(1), [b"1"])
                    eventually("subscribed", lambda version=version: self.cluster.nodes[0].report("mqtt", "subscriptions", version))
                    subscribers = [side.subscriber(2 | RETAIN_AS_PUBLISHED) for side in (centre, edge)]
                    # An echo would arrive in place of a later message.
                    for number, (side, qos) in enumerate((side, qos) for qos in (0, 1, 2, 0) for side in (centre, edge)):
                        side.connect().publish(side.topic, b"%d" % number, qos, retain=qos == 1)
                        for message in (subscriber.receive() for subscriber in subscribers):
                            self.assertEqual((message.payload, message.qos, message.retain), (b"%d" % number, qos, qos == 1))
                self.assertEqual(state.payloads(1), [b"0"])
