"""stomp.js in Chromium, directly and through Spring's broker relay, while the queue's leader is killed under load."""

import json
import pathlib
import subprocess
import tempfile
import unittest

from tests.stomp.harness import StompCluster
from tests.support.jars import JVM, download

HERE = pathlib.Path(__file__).parent


class Browser(unittest.TestCase):
    @classmethod
    def setUpClass(cls):
        subprocess.run(["npm", "ci", "--silent", "--ignore-scripts", "--no-audit", "--no-fund"], cwd=HERE / "browser", check=True)

    def setUp(self):
        self.cluster = self.enterContext(StompCluster())
        self.leader, self.survivors = self.cluster.declare("orders")

    def start(self, *command):
        process = self.enterContext(subprocess.Popen(command, stdin=subprocess.PIPE, stdout=subprocess.PIPE, text=True))
        self.addCleanup(process.terminate)
        return process

    def survive(self, echo, *workers):
        """Runs one worker per list of WebSocket ports. The browser fails unless every confirmed message arrives."""
        urls = (",".join(f"ws://127.0.0.1:{port}/ws" for port in ports) for ports in workers)
        browser = self.start("node", HERE / "browser/run.js", echo, *urls)
        self.assertEqual(browser.stdout.readline(), "loaded\n")
        self.leader.kill()
        output, _ = browser.communicate("killed\n")
        self.assertEqual(browser.returncode, 0)
        return json.loads(output)

    def test_stomp_js(self):
        first, second, third = (node.listener("http/web-stomp") for node in (self.leader, *self.survivors))
        moving, staying = self.survive("/topic/echo", [first, second], [third])
        self.assertGreater(moving["connects"], 1)
        self.assertEqual([staying["connects"], staying["errors"], moving["errors"]], [1, [], []])

    def test_spring_relay(self):
        jars = download(HERE / "spring/pom.xml")
        classes = self.enterContext(tempfile.TemporaryDirectory())
        subprocess.run(["javac", *(f"-J{flag}" for flag in JVM), "-proc:none", "-parameters", "-cp", jars, "-d", classes,
                        HERE / "spring/Relay.java"], check=True)
        ports = (str(node.listener("stomp")) for node in (self.leader, *self.survivors))
        relay = int(self.start("java", *JVM, "-cp", f"{classes}:{jars}", "Relay", *ports).stdout.readline())
        for worker in self.survive("/app/echo", [relay], [relay]):
            self.assertGreater(worker["connects"], 1)
            for error in worker["errors"]:
                self.assertRegex(error, "^(Connection to broker closed|Broker not available|Transport failure|Failed to connect|failed to forward)",
                                 "only Spring itself may report an error")
