"""Compares the results of commands.txt with those that RabbitMQ's own commands had."""

import pathlib
import tomllib

from tests.ctl import record, script
from tests.ctl.fixtures import NodeTest
from tests.support import recordings


class Recorded(NodeTest):
    maxDiff = None

    def test_results_match_rabbitmq_except_for_the_intended_differences(self):
        self.start()
        self.target.environment["RABBITMQ_NODE_PORT"] = str(self.port("amqp"))
        results = script.run(self.target)
        recorded = record.read("4.2")
        older = record.read("3.10")
        self.assertEqual(list(results), list(recorded), "commands.txt has changed: run make ctl-recording")

        intended = []
        listed = set()
        for difference in tomllib.loads(pathlib.Path(__file__).with_name("intended.toml").read_text())["difference"]:
            for command in difference["commands"]:
                listed.add(command)
                if difference.get("like") == "4.2":
                    self.assertNotEqual(recorded[command], older[command], f"{command} is listed, but does not differ")
                else:
                    changes = {key: difference[key] for key in ("status", "output") if key in difference}
                    intended.append((command, older[command] if difference.get("like") == "3.10" else recorded[command] | changes))
        problems = recordings.compare(recorded, results, intended)
        problems += [f"{command} succeeds with RabbitMQ 3.10" for command, result in results.items()
                     if result["status"] and command in older and command not in listed and not older[command]["status"]]
        if problems:
            self.fail("\n".join(problems))
