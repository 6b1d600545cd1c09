"""Ansible's community.rabbitmq and Nagios's RabbitMQ checks against Warren."""

import json
import pathlib
import subprocess

import pika
from tests.ctl.fixtures import NodeTest

NAGIOS = pathlib.Path("/usr/bin")


class Ansible(NodeTest):
    def play(self, state: str) -> dict[str, bool]:
        """Whether each task that ran has changed something."""
        command = ["ansible-playbook", "--inventory", "localhost,", "--connection", "local", "--extra-vars",
                   f"state={state} ansible_python_interpreter=/usr/bin/python3", pathlib.Path(__file__).with_name("playbook.yml")]
        environment = self.target.environment | {"ANSIBLE_STDOUT_CALLBACK": "json", "ANSIBLE_PIPELINING": "1"}
        ended = subprocess.run(command, env=environment, input="", capture_output=True, text=True, check=False)
        self.assertEqual(ended.returncode, 0, ended.stdout[-3000:] + ended.stderr)
        results = {task["task"]["name"]: task["hosts"]["localhost"] for task in json.loads(ended.stdout)["plays"][0]["tasks"]}
        return {name: result["changed"] for name, result in results.items() if not result.get("skipped")}

    def test_each_module_changes_something_once(self):
        # The modules call the node `rabbit`.
        del self.target.environment["RABBITMQ_NODENAME"]
        self.start()
        for state, tasks in (("present", 9), ("absent", 8)):
            for is_changed in (True, False):
                changes = self.play(state)
                self.assertEqual(len(changes), tasks)
                self.assertEqual(changes, dict.fromkeys(changes, is_changed), state)
            self.ctl("authenticate_user", "alice", "secret", status=0 if state == "present" else 65)


class Nagios(NodeTest):
    def test_all_checks_pass_on_a_node_without_the_prefix_in_its_name(self):
        # The checks ask for `rabbit@` and the host's name.
        self.start(WARREN_NODE__NAME="localhost")
        with pika.BlockingConnection(pika.ConnectionParameters("127.0.0.1", self.port("amqp"))) as connection:
            connection.channel().queue_declare("orders", durable=True)
            shovel = {"src-uri": "amqp://", "src-queue": "orders", "dest-uri": "amqp://", "dest-queue": "copies"}
            self.ctl("set_parameter", "shovel", "copy", json.dumps(shovel))
            checks = sorted(NAGIOS.glob("check_rabbitmq_*"))
            self.assertIn(NAGIOS / "check_rabbitmq_server", checks)
            for check in checks:
                options = ["--queue", "orders"] if check.name.endswith("_queue") else []
                with self.subTest(check.name):
                    ended = subprocess.run([check, "--hostname", "localhost", "--port", str(self.port("http")), *options],
                                           capture_output=True, text=True, check=False)
                    self.assertEqual(ended.returncode, 0, ended.stdout + ended.stderr)
