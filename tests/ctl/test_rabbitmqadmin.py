"""The compatible image's rabbitmqadmin. The suite `drop-in` runs it together with version 1."""

import contextlib
import io
import json
import shlex
import unittest

from tests.ctl.fixtures import NodeTest

from deploy.container.rabbitmq import rabbitmqadmin


class Versions(unittest.TestCase):
    def test_the_syntax_selects_the_version(self):
        for line in ("declare queue name=q --vhost=v", "--user a --pass queues list queues", "-f tsv -q list queues name", "export all.json",
                     "publish routing_key=q payload=--name", "get queue=q", "--version"):
            self.assertTrue(rabbitmqadmin.is_version_1(line.split()), line)
        for line in ("declare queue --name q", "-u list queues list", "--non-interactive list queues", "get messages -q orders",
                     "publish message -k q", "delete permissions --user a", "import definitions --file=all.json"):
            self.assertFalse(rabbitmqadmin.is_version_1(line.split()), line)


class Version2(NodeTest):
    def setUp(self):
        super().setUp()
        self.start()
        self.config = self.target.work / "admin.toml"
        self.config.write_text(f'[default]\nhostname = "127.0.0.1"\nport = {self.port("http")}\nvirtual_host = "a/b"')
        self.admin("vhosts declare --name a/b")

    def admin(self, line: str, status: int = 0) -> str:
        with contextlib.redirect_stdout(output := io.StringIO()), contextlib.redirect_stderr(output):
            ended = rabbitmqadmin.main(["--config", str(self.config), "--non-interactive", *shlex.split(line)])
        self.assertEqual(ended, status, f"{line}: {output.getvalue()}")
        return output.getvalue()

    def test_objects_are_declared_listed_and_deleted(self):
        policy = """--pattern ^x --apply-to queues --definition '{"max-length": 5}'"""
        objects = [("queues", "--name orders", "--type quorum --durable true", "quorum"), ("streams", "--name log", "--expiration 7D", "7D"),
                   ("exchanges", "--name events", "--type topic", "events"), ("users", "--name app", "--password p --tags monitoring", "monitoring"),
                   ("permissions", "--user app", "--configure ^mine --read '' --write ''", "^mine"),
                   ("bindings", "--source events --destination-type queue --destination orders --routing-key 'new.#'", "", "new.#"),
                   ("policies", "--name short", policy, "short"), ("operator_policies", "--name cap", policy, "cap"),
                   ("parameters", "--component federation-upstream --name up", """--value '{"uri": "amqp://"}'""", "amqp://"),
                   ("global_parameters", "--name answer", "--value 42", "answer"), ("vhost_limits", "--name max-queues", "--value 77", "77"),
                   ("user_limits", "--user app --name max-channels", "--value 88", "88")]
        for group, key, options, shown in objects:
            self.admin(f"{group} declare {key} {options}")
            self.assertIn(shown, self.admin(f"{group} list"))
        self.ctl("authenticate_user", "app", "p")
        self.admin("publish message -e events -k new.order -m first")
        self.admin("publish message --routing-key orders --payload second")
        self.assertRegex(self.admin("get messages -q orders --count 2"), "(?s)first.*second")
        self.admin(f"definitions export --file {self.target.work}/all.json")
        for group, key, _, shown in reversed(objects):
            self.admin(f"{group} delete {key}")
            self.assertNotIn(shown, self.admin(f"{group} list"))
        self.admin("delete queue --name orders", status=65)
        self.admin("delete queue --name orders --idempotently")
        self.admin(f"definitions import --file {self.target.work}/all.json")
        self.assertEqual(self.admin("queues list --columns name").split(), ["log", "orders"])
        self.assertEqual(self.admin("queues list --vhost /"), "")

    def test_links_checks_and_commands_without_required_options(self):
        self.admin("-V / shovels declare_amqp091 --name s --source-uri amqp:// --destination-uri amqp:// --source-queue a --destination-queue b")
        self.admin("federation declare_upstream_for_exchanges --name u --uri amqp:// --ttl 9000")
        values = {it["name"]: it["value"] for it in json.loads(self.admin("definitions export"))["parameters"]}
        self.assertEqual((values["s"]["dest-queue"], values["u"]["expires"]), ("b", 9000))
        self.admin(f"health_check port_listener --port {self.port('amqp')}")
        self.admin("health_check protocol_listener --protocol mqtt", status=69)
        self.admin("--password wrong queues list", status=65)
        for command in rabbitmqadmin.COMMANDS:
            if "!" not in command.options and "import" not in command.names:
                self.admin(command.names.split(",")[0])
