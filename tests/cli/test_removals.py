"""Commands that remove something ask on a terminal, and name what they removed."""

import contextlib
import json
import os
import pty
import select
import subprocess
import unittest

from tests.mqtt.brokers import Scope
from tests.mqtt.packets import V5
from tests.support.cluster import TIMEOUT, WARREN, Cluster, eventually

QUESTION = "Continue? [y/N] "
EVERYTHING = {"configure": ".*", "write": ".*", "read": ".*"}


class Terminal:
    """A command on a pseudo-terminal."""

    def __init__(self, command, **options):
        self.master, slave = pty.openpty()
        self.process = subprocess.Popen(command, **{"stdin": slave, "stdout": slave, "stderr": slave, "start_new_session": True, **options})
        os.close(slave)

    def read(self):
        """The output up to the next question, or up to the end."""
        text = b""
        # Linux reports the end as an error.
        with contextlib.suppress(OSError):
            while not text.endswith(QUESTION.encode()):
                assert select.select([self.master], [], [], TIMEOUT)[0], f"no more output after {text}"
                text += os.read(self.master, 4096)
        return text.decode()

    def answer(self, text):
        os.write(self.master, text.encode())
        return self.read()

    def close(self):
        self.process.kill()
        self.process.wait()
        os.close(self.master)


class Removals(unittest.TestCase):
    @classmethod
    def setUpClass(cls):
        cls.cluster = cls.enterClassContext(Cluster("mqtt.listen=127.0.0.1:0", 'policy.file="policies.toml"', nodes=1))
        (cls.node,) = cls.cluster.nodes

    def terminal(self, *arguments, **options):
        terminal = Terminal([WARREN, *arguments, "--node", self.node.http], **options)
        self.addCleanup(terminal.close)
        return terminal

    def ask(self, *arguments):
        """Runs a command up to its question. Returns the terminal and the question."""
        terminal = self.terminal(*arguments)
        question = terminal.read()
        self.assertTrue(question.endswith(QUESTION), question)
        return terminal, question

    def finish(self, terminal, answer="y\n", status=0):
        output = terminal.answer(answer)
        self.assertNotIn(QUESTION, output)
        self.assertEqual(terminal.process.wait(TIMEOUT), status, output)
        return output

    def exists(self, path):
        return self.node.status("GET", path) == 200

    def policy_file(self, name):
        (file := self.cluster.data / f"{name}.toml").write_text(f'[[policy]]\nname = "{name}"\npattern = "^{name}$"\npartitions = 2\n')
        return file

    def put_policy(self, name, kind="policies"):
        self.node.put(f"/api/{kind}/%2F/{name}", {"pattern": "^none$", "apply-to": "queues", "definition": {"max-length": 1}})

    def policies(self):
        return sorted(policy["name"] for policy in self.node.report("policy", "list")["policies"])

    def mqtt(self, client_id):
        return self.enterContext(Scope("t", V5, [self.node.listener("mqtt")])).connect(client_id)

    def test_every_command_asks_and_names_what_it_removes(self):
        put = self.node.put
        warren = self.node.warren
        put("/api/vhosts/v", {})
        put("/api/users/amy", {"password": "secret", "tags": "monitoring"})
        put("/api/permissions/v/guest", EVERYTHING)
        for vhost in ("v", "%2F"):
            put(f"/api/permissions/{vhost}/amy", EVERYTHING)
        put("/api/queues/v/inside", {"durable": True})
        self.node.declare("full")
        self.node.publish("", "full", ["a", "b"], confirm=True)
        self.put_policy("single")
        warren("permissions", "set-topic", "amy", "amq.topic", "a", "b")
        warren("user", "limit", "set", "amy", '{"max-channels": 5}')
        warren("super-streams", "create", "parts", "--partitions", "1")
        warren("groups", "reset", "readers", "--topic", "parts", "--to", "earliest")
        warren("shovel", "add", "mover", "--src-queue", "from", "--dest-queue", "to")
        warren("federation", "add", "far", "--uri", self.node.uri)
        self.mqtt("device").subscribe("a/+")
        for command, name in [
            ("queues purge full", "queue 'full' in vhost '/' (2 messages)"),
            ("queues delete full", "queue 'full' in vhost '/' (0 messages)"),
            ("policy delete single", "single"),
            ("groups delete readers", "stream 'parts-0'"),
            ("super-streams delete parts", "stream 'parts-0'"),
            ("shovel delete mover", "mover"),
            ("federation delete far", "far"),
            ("mqtt delete-session t-device", "'a/+'"),
            ("user tags amy management", "tag 'monitoring'"),
            ("user limit delete amy", "max-channels = 5"),
            ("permissions delete-topic amy", "exchange 'amq.topic'"),
            ("permissions delete amy", "amy"),
            ("user delete amy", "permissions of user 'amy' in vhost 'v'"),
            ("vhost delete v", "queue 'inside'"),
        ]:
            with self.subTest(command):
                self.assertIn("nothing was changed", self.finish(self.ask(*command.split())[0], "\n", status=1))
                terminal, question = self.ask(*command.split())
                self.assertIn(name, question)
                self.assertIn(name, self.finish(terminal))
        for command in ["node delete node-9 --force", "node decommission node-1", "scheduled cancel later 1",
                        f"standby follow {self.node.http} --discard", f"bench --queue-prefix orders --uri {self.node.uri}"]:
            with self.subTest(command):
                terminal = Terminal([WARREN, *command.split()], env=os.environ | {"WARREN_NODE": self.node.http})
                self.addCleanup(terminal.close)
                self.assertTrue(terminal.read().endswith(QUESTION))
                self.assertIn("nothing was changed", self.finish(terminal, "\x04", status=1))

    def test_scripts_are_not_asked(self):
        for arguments, options in [
            (["--yes"], {}),
            ([], {"env": os.environ | {"WARREN_YES": "1"}}),
            ([], {"stdin": subprocess.DEVNULL}),
            ([], {"stdout": subprocess.DEVNULL}),
        ]:
            self.node.declare("scripted")
            self.finish(self.terminal("queues", "delete", "scripted", *arguments, **options), "")
            self.assertFalse(self.exists("/api/queues/%2F/scripted"))
        self.node.declare("scripted")
        self.assertEqual(self.node.report("queues", "delete", "scripted"), {
            "done": True, "says": ["scripted and its messages are deleted"], "removed": ["queue 'scripted' in vhost '/' (0 messages)"]})

    def test_a_virtual_host_before_the_subcommand_selects_the_queue(self):
        self.node.put("/api/vhosts/other", {})
        self.node.put("/api/permissions/other/guest", EVERYTHING)
        paths = [f"/api/queues/{vhost}/twin" for vhost in ("%2F", "other")]
        for path in paths:
            self.node.put(path, {"durable": True})
        self.node.warren("queues", "--vhost", "other", "delete", "twin")
        self.assertEqual([self.exists(path) for path in paths], [True, False])

    def test_a_queue_that_is_no_longer_empty_needs_another_answer(self):
        self.node.declare("filling")
        terminal, _ = self.ask("queues", "delete", "filling")
        self.node.publish("", "filling", ["a"], confirm=True)
        self.assertIn("(1 message)", terminal.answer("y\n"))
        self.finish(terminal, "n\n", status=1)
        self.assertTrue(self.exists("/api/queues/%2F/filling"))

    def test_deferred_dead_letters_count_for_a_deletion_but_not_for_a_purge(self):
        self.node.put("/api/vhosts/deferring", {})
        for name, arguments in {
            "target": {"x-max-length": 0, "x-overflow": "reject-publish"},
            "source": {"x-message-ttl": 0, "x-dead-letter-exchange": "", "x-dead-letter-routing-key": "target"},
        }.items():
            self.node.put(f"/api/queues/deferring/{name}", {"durable": True, "arguments": arguments})
        message = {"routing_key": "source", "properties": {}, "payload": "a", "payload_encoding": "string"}
        self.node.put("/api/exchanges/deferring/amq.default/publish", message, "POST")
        eventually("deferred", lambda: self.node.get("/api/queues/deferring/source")["messages_deferred"] == 1)
        for command, count in [
            ("queues purge source --vhost deferring", "0 messages"),
            ("queues delete source --vhost deferring", "1 message"),
            ("vhost delete deferring", "1 message"),
        ]:
            with self.subTest(command):
                terminal, question = self.ask(*command.split())
                self.assertIn(f"queue 'source' in vhost 'deferring' ({count})", question)
                self.finish(terminal, "n\n", status=1)
        self.assertIn("(1 message)", self.finish(self.ask("queues", "delete", "source", "--vhost", "deferring")[0]))

    def test_a_policy_file_removes_only_confirmed_policies(self):
        self.node.apply("policy = []")
        file = self.policy_file("orders")
        self.put_policy("first")
        self.put_policy("orders", "operator-policies")
        self.finish(self.terminal("policy", "apply", "--merge", file), "")
        self.assertEqual(self.policies(), ["first", "orders", "orders"])
        self.assertEqual(self.node.report("policy", "diff", "--merge", file)["removed"], [])

        terminal, question = self.ask("policy", "apply", file)
        self.assertIn("orders in vhost / (operator policy)", question)
        self.put_policy("second")
        self.assertIn("policy second", terminal.answer("y\n"))
        self.assertEqual(len(self.policies()), 4)
        self.assertIn("removed policy second", self.finish(terminal))
        self.assertEqual(self.policies(), ["orders"])

        stale = {"file": "p", "text": "policy = []", "revision": self.node.report("policy", "list")["revision"] - 1}
        self.assertEqual(self.node.status("POST", "/api/policies", stale), 409)
        self.assertEqual(self.node.report("policy", "apply", self.policy_file("other"))["removed"], ["orders in vhost /"])

    def test_a_node_logs_the_policies_that_its_file_removes(self):
        self.put_policy("unlisted")
        # A node does not apply the first version that it reads over existing policies.
        (file := self.node.directory / "policies.toml").write_text("policy = []")
        eventually("read", (self.node.directory / "data/policy-file.seen").exists)
        self.policy_file("listed").rename(file)
        eventually("logged", lambda: any("removed a policy" in line and "unlisted" in line for line in self.node.log().splitlines()))

    def test_an_import_asks_only_if_it_overwrites(self):
        file = self.cluster.data / "users.json"
        file.write_text('{"users": [{"name": "bob", "password_hash": "", "tags": "management"}]}')
        self.finish(self.terminal("definitions", "import", file), "")
        self.finish(self.terminal("definitions", "import", file), "")
        file.write_text(file.read_text().replace("management", "monitoring"))
        terminal, question = self.ask("definitions", "import", file)
        self.assertIn("user 'bob'", question)
        self.assertIn("overwrote user 'bob'", self.finish(terminal))

    def test_a_backup_asks_only_if_it_replaces_something(self):
        for path in (self.cluster.data / "backup", self.cluster.data / "backup.tar"):
            self.assertNotIn("overwrote", self.finish(self.terminal("backup", path), ""))
            manifest = path / "backup.json" if path.is_dir() else path
            before = manifest.read_bytes()
            self.finish(self.ask("backup", path)[0], "n\n", status=1)
            self.assertEqual(manifest.read_bytes(), before)
            terminal, question = self.ask("backup", path)
            self.assertIn(f"the backup in {path}", question)
            self.assertIn(f"overwrote the backup in {path}", self.finish(terminal))
        path.write_text("no backup")
        self.assertEqual(self.node.report("backup", path)["removed"], [f"the file {path}"])

    def test_a_migration_asks_only_if_it_overwrites(self):
        file = self.cluster.data / "rabbitmq.json"
        policies = self.cluster.data / "migrated.toml"
        command = ["migrate", file, "--policy-file", policies]

        def export(number: int) -> None:
            file.write_text(json.dumps({
                "users": [{"name": "carl", "password_hash": "", "tags": "", "limits": {"max-channels": number}}],
                "permissions": [{"user": "carl", "vhost": "/", **EVERYTHING, "read": f"^{number}"},
                                {"user": "guest", "vhost": "moved", **EVERYTHING, "read": "^restricted"}],
                "vhosts": [{"name": "moved"}],
                "parameters": [{"component": "vhost-limits", "vhost": "moved", "name": "limits", "value": {"max-queues": 10 + number}}],
                "global_parameters": [{"name": "region", "value": number}],
                "policies": [{"vhost": "/", "name": "short", "pattern": "^short", "definition": {"max-length": number}}]}))

        export(1)
        for _ in range(2):
            self.assertNotIn("overwrote", self.finish(self.terminal(*command), ""))
        export(2)
        self.finish(self.ask(*command)[0], "n\n", status=1)
        terminal, question = self.ask(*command)
        output = self.finish(terminal)
        for name in ("permissions of user 'carl' in vhost '/'", "limits of user 'carl'", "limits of vhost 'moved'",
                     "global parameter 'region'", f"the file {policies}"):
            self.assertIn(name, question)
            self.assertIn(f"overwrote {name}", output)
        export(3)
        self.assertEqual(len(self.node.report(*command)["removed"]), 5)

    def test_retained_messages_and_the_list_of_connections(self):
        client = self.mqtt("sensor")
        client.publish("site/a", b"1", retain=True)
        self.assertRegex(self.node.warren("list", "connections"), r"MQTT 5-0 .* t-sensor")
        terminal, _ = self.ask("mqtt", "delete-retained", "site/#")
        client.publish("site/b", b"2", retain=True)
        self.assertIn("'site/b'", terminal.answer("y\n"))
        self.assertIn("deleted 2 retained messages", self.finish(terminal))
