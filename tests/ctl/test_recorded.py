"""Compares the results of commands.txt with those that RabbitMQ's own commands had."""

import pathlib
import tomllib

from tests.ctl import record, script
from tests.ctl.fixtures import NodeTest


class Recorded(NodeTest):
    maxDiff = None

    def test_results_match_rabbitmq_except_for_the_intended_differences(self):
        self.start()
        self.target.environment["RABBITMQ_NODE_PORT"] = str(self.port("amqp"))
        results = script.run(self.target)
        expected, older = record.read("4.2"), record.read("3.10")
        self.assertEqual(list(results), list(expected), "commands.txt has changed: run make ctl-recording")

        intended = set()
        for difference in tomllib.loads(pathlib.Path(__file__).with_name("intended.toml").read_text())["difference"]:
            for command in difference["commands"]:
                recorded = expected[command]
                changes = {key: difference[key] for key in ("status", "output") if key in difference}
                expected[command] = older[command] if difference.get("like") == "3.10" else recorded | changes
                other = older[command] if difference.get("like") == "4.2" else recorded
                self.assertNotEqual(expected[command], other, f"{command} is listed, but does not differ")
                intended.add(command)
        for command, result in results.items():
            with self.subTest(command):
                self.assertEqual(result, expected[command])
                if result["status"] and command in older and command not in intended:
                    self.assertNotEqual(older[command]["status"], 0, "it succeeds with RabbitMQ 3.10")
