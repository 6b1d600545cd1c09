"""`warren bench` with AMQP 1.0, STOMP and MQTT."""

import itertools
import json
import subprocess
import unittest
import urllib.parse

from tests.amqp10.harness import Broker
from tests.support.cluster import LONG_LEASE, WARREN, Cluster, eventually

# The first load exceeds the credit of both links.
LOADS = [(3000, "--size 100 --window 5000 --prefetch 50"), (200, "--window 0 --no-ack"), (5, "--size 300000")]


class Bench(unittest.TestCase):
    def test_each_message_is_confirmed_and_delivered(self):
        with Cluster('stomp.listen="127.0.0.1:0"', nodes=1) as cluster:
            node = cluster.nodes[0]
            amqp = f"amqp://127.0.0.1:{node.port}"
            uris = {"amqp10": amqp, "stomp": f"stomp://127.0.0.1:{node.listener('stomp')}"}
            for (protocol, uri), (count, options) in itertools.product(uris.items(), LOADS):
                with self.subTest(protocol=protocol, options=options):
                    report = json.loads(subprocess.check_output([
                        WARREN, "bench", "--json", "--protocol", protocol, "--uri", uri, "--declare-uri", amqp, "--keep",
                        "--messages", str(count), *options.split()]))
                    self.assertEqual([report["confirmed"], report["delivered"], report["foreign"]], [count, count, 0])
                    eventually("acknowledged", lambda: node.queue("bench-0")["messages"] == 0)

    def test_mqtt_loads_a_fan_out_and_a_fleet_that_reconnects(self):
        with Cluster('mqtt.listen="127.0.0.1:0"', LONG_LEASE, nodes=1) as cluster:
            node = cluster.nodes[0]
            bench = [WARREN, "bench", "--protocol", "mqtt", "--uri", f"mqtt://127.0.0.1:{node.listener('mqtt')}"]
            run = lambda options: json.loads(subprocess.check_output([*bench, "--json", *options.split()]))
            for number, (count, options) in enumerate([*LOADS, (100, "--consumers 2")]):
                report = run(f"--queue-prefix load{number} --messages {count} {options}")
                self.assertEqual([report["confirmed"], report["delivered"], report["foreign"]], [count, count, 0], options)
            report = run("--fan-out 5 --window 10 --warm-up 100ms --duration 200ms")
            self.assertGreaterEqual(report["published"], 10)
            self.assertEqual([report["delivered"], report["dropped"]], [5 * report["published"], 0])
            eventually("closed", lambda: node.get("/api/connections") == [])
            with subprocess.Popen([*bench, "--idle", "5", "--duration", "1m"], stdout=subprocess.PIPE, text=True) as fleet:
                self.assertRegex(fleet.stdout.readline(), "^5 clients connected .* lost 0")
                name = node.get("/api/connections")[0]["name"]
                Broker.of(cluster).http("DELETE", f"/api/connections/{urllib.parse.quote(name)}")
                self.assertRegex(fleet.stdout.readline(), "^5 clients connected .* lost 1")
