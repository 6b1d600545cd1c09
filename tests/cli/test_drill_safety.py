"""A drill of a cluster with applications: consent, the report on their queues, containment, repairs and proofs."""

import json
import pathlib
import signal
import subprocess
import unittest

import pika
from tests.cli.test_removals import QUESTION, Terminal
from tests.support.cluster import TIMEOUT, WARREN, Cluster, Node, NotYet, eventually

LOAD = ("--rate", "50", "--before", "200ms", "--after", "200ms")
PID = "$(cat {data}/$0/pid)"
START = "{warren} cluster up --detach --data {data}"
# The drill's queue has the same leader in each test, so tests can place the applications' queues there.
VICTIM = "node-1"
DRILL = 'mode = "mirror"\nmirror = { replicas = ["node-1", "node-2", "node-3"], leaders = "first" }\n'
PAIR = 'mode = "primary-backup"\nprimary-backup = { nodes = ["node-1", "node-2"], replication = "async", clients = "any" }'


def policy(name: str, settings: str, apply_to: str = "queues") -> str:
    return f'[[policy]]\nname = "{name}"\npattern = "^{name}"\napply-to = "{apply_to}"\n{settings}\n'


class OnCluster(unittest.TestCase):
    cluster: Cluster
    victim: Node
    node: Node

    @classmethod
    def setUpClass(cls) -> None:
        cls.cluster = cls.enterClassContext(Cluster(name="here"))
        cls.victim = cls.cluster.named(VICTIM)
        cls.node = cls.cluster.named("node-3")

    def setUp(self) -> None:
        self.cluster.up()
        for queue in self.node.get("/api/queues"):
            self.node.status("DELETE", f"/api/queues/%2F/{queue['name']}")
        self.node.apply(policy("drill", DRILL))

    def await_health(self) -> None:
        eventually("healthy", lambda: all(node.attempt("status", "--strict").returncode == 0 for node in self.cluster.nodes), interval=0.3)

    def commands(self, **scripts: str) -> tuple[str, pathlib.Path]:
        """The option for shell scripts in which $0 is the node's name."""
        file = self.cluster.data / "commands.toml"
        expanded = {key: script.format(data=self.cluster.data, warren=WARREN) for key, script in scripts.items()}
        file.write_text("".join(f"{key} = {json.dumps(['sh', '-c', script, '{node}'])}\n" for key, script in expanded.items()))
        return "--commands", file

    def plan(self, *steps: str) -> pathlib.Path:
        """A drill that takes these steps on the leader, without a pause."""
        file = self.cluster.data / "plan.toml"
        tables = "".join(f'[[step]]\ndo = "{step}"\nnodes = "leader"\n' for step in steps)
        file.write_text(f'name = "test"\nabout = "A test."\n{tables}[[step]]\ndo = "in-sync"\n')
        return file

    def crash(self) -> tuple[str | pathlib.Path, ...]:
        return self.plan("kill", "start"), *self.commands(kill=f"kill -KILL {PID}", start=START)

    def command(self, *arguments: str | pathlib.Path) -> list[str | pathlib.Path]:
        self.await_health()
        return [WARREN, "drill", *arguments, *LOAD, *(() if "--data" in arguments else ("--node", self.node.http))]

    def drill(self, status: int, *arguments: str | pathlib.Path) -> subprocess.CompletedProcess:
        done = subprocess.run(self.command(*arguments), check=False, text=True, stdin=subprocess.DEVNULL, capture_output=True, timeout=5 * TIMEOUT)
        self.assertEqual(done.returncode, status, done.stderr + done.stdout)
        return done

    def start(self, *arguments: str | pathlib.Path) -> subprocess.Popen:
        drill = self.enterContext(subprocess.Popen(self.command(*arguments), text=True, stdin=subprocess.DEVNULL,
                                                   stdout=subprocess.DEVNULL, stderr=subprocess.PIPE))
        self.addCleanup(drill.terminate)
        return drill

    def verdicts(self, done: subprocess.CompletedProcess) -> dict[str, str]:
        (report,) = json.loads(done.stdout)[0]["runs"]
        self.assertEqual(report["lost"], 0, report)
        return {finding["name"]: finding["verdict"] for finding in report["applications"]}


class Applications(OnCluster):
    def test_each_endangered_queue_is_named_and_needs_its_own_consent(self) -> None:
        self.node.apply(policy("drill", DRILL) + policy("async", PAIR)
                        + policy("single", 'mode = "mirror"\nmirror = { replicas = 1 }')
                        + policy("memory", 'mode = "mirror"\nmirror = { durability = "memory" }')
                        + policy("unclean", 'definition = { ha-mode = "all", ha-promote-on-failure = "always" }')
                        + policy("bounded", "limits = { max-length = 10 }"))
        channel = self.enterContext(self.node.channel())
        for name in ("async", "single", "memory", "unclean", "bounded", "safe", "no-ack"):
            channel.queue_declare(name, durable=True)
        channel.queue_declare("expiring", durable=True, arguments={"x-expires": 600_000})
        channel.queue_declare("transient")
        channel.queue_declare("exclusive", exclusive=True)
        channel.queue_declare("auto-delete", durable=True, auto_delete=True)
        channel.basic_consume("no-ack", print, auto_ack=True)
        for name, age in (("short-stream", "1h"), ("long-stream", "7D")):
            channel.queue_declare(name, durable=True, arguments={"x-queue-type": "stream", "x-max-age": age})
        for name, expiration in (("message-ttl", "600000"), ("long-message-ttl", "600000000")):
            channel.queue_declare(name, durable=True)
            channel.basic_publish("", name, b"", pika.BasicProperties(expiration=expiration))
            eventually("consumed", lambda name=name: channel.basic_get(name, auto_ack=True)[0])
        reasons = {
            "async": "asynchronous", "single": "no mirror", "memory": "only in memory", "unclean": "out-of-sync", "bounded": "its limits",
            "no-ack": "without acknowledgements", "expiring": "expire", "transient": "not durable", "exclusive": "its connection",
            "auto-delete": "its consumers", "short-stream": "its retention", "message-ttl": "its limits",
        }
        pid = self.victim.pid

        for target in (self.crash(), ("kill-leader", "--data", self.cluster.data)):
            lines = [line for line in self.drill(0, *target, "--dry-run").stdout.splitlines() if line.startswith("  queue '")]
            named = {line.split("'")[1]: line for line in lines}
            self.assertEqual(set(named), set(reasons))
            for name, reason in reasons.items():
                self.assertIn(reason, named[name])
        self.assertIn("needs --risk-queues for 12 queues", self.drill(2, *self.crash(), "--yes").stderr)
        self.assertIn("for 1 queue", self.drill(2, *self.crash(), "--yes", "--risk-queues", "^(?!async)").stderr)
        self.assertIn("for 11 queues", self.drill(2, "kill-leader", "--data", self.cluster.data, "--risk-queues", "^async$").stderr)
        for pattern in ("", "("):
            self.drill(2, *self.crash(), "--yes", "--risk-queues", pattern)
        self.assertNotIn("could harm", self.drill(0, "handover", "--dry-run").stdout)

        terminal = Terminal(self.command(*self.crash()))
        self.addCleanup(terminal.close)
        self.assertIn("queue 'async'", terminal.read())
        question = terminal.answer("y\n")
        self.assertTrue("could harm 12 queues" in question and question.endswith(QUESTION), question)
        terminal.answer("n\n")
        self.assertNotEqual(terminal.process.wait(TIMEOUT), 0)
        self.assertEqual(self.victim.live_pid(), pid)

    def test_a_queue_that_appears_after_the_consent_stops_the_drill(self) -> None:
        terminal = Terminal(self.command(*self.crash()))
        self.addCleanup(terminal.close)
        terminal.read()
        pid = self.victim.pid
        with self.node.channel() as channel:
            channel.queue_declare("late")
        self.assertIn("queue 'late'", terminal.answer("y\n"))
        self.assertEqual((terminal.process.wait(TIMEOUT), self.victim.live_pid()), (1, pid))

    def test_losses_fail_the_drill(self) -> None:
        self.node.apply(policy("drill", DRILL) + policy("single", 'mode = "mirror"\nmirror = { replicas = ["node-1"] }')
                        + policy("memory", 'mode = "mirror"\nmirror = { replicas = ["node-1"], durability = "memory" }'))
        with self.victim.channel(confirm=True) as channel:
            for name in ("memory", "single", "safe", "transient"):
                channel.queue_declare(name, durable=name != "transient")
                channel.basic_publish("", name, b"confirmed")
        self.enterContext(self.node.channel(heartbeat=0)).queue_declare("elsewhere", exclusive=True)
        eventually("counted", lambda: self.node.running_queue("transient")["ready"] == 1)
        done = self.drill(1, "kill-leader", *self.crash()[1:], "--yes", "--risk-queues", ".*", "--json")
        self.assertEqual(self.verdicts(done), {"memory": "unknown", "transient": "lost", "single": "no_loss", "elsewhere": "no_loss"})
        self.assertIn("unclean takeover from node-1", done.stdout)
        self.assertIn("it was unavailable during the fault of node-1", done.stderr)

    def test_a_local_cluster_reports_dropped_messages(self) -> None:
        self.node.declare("bounded", {"x-max-length": 1})
        self.node.declare("short", {"x-queue-type": "stream", "x-max-length-bytes": 50_000})
        drill = self.start("kill-leader", "--data", self.cluster.data, "--html", self.cluster.data / "report.html")
        for line in drill.stderr:
            if line.startswith("kill -9"):
                break
        self.node.publish("", "bounded", [b"1", b"2", b"3"], confirm=True)
        self.node.publish("", "short", [bytes(20_000)] * 40, confirm=True)
        drill.communicate(timeout=5 * TIMEOUT)
        self.assertEqual(drill.returncode, 1)
        report = (self.cluster.data / "report.html").read_text()
        self.assertIn("has lost messages: it dropped 2 messages (maxlen)", report)
        self.assertRegex(report, r"cannot count: its retention removed \d+ new messages")


class Containment(OnCluster):
    other: Node

    @classmethod
    def setUpClass(cls) -> None:
        super().setUpClass()
        (cls.other,) = cls.enterClassContext(Cluster(nodes=1, name="other")).nodes

    def setUp(self) -> None:
        super().setUp()
        self.other.apply("policy = []")
        for queue in self.other.get("/api/queues"):
            self.other.status("DELETE", f"/api/queues/%2F/{queue['name']}")
        for node in (self.node, self.other):
            with node.channel() as channel:
                channel.queue_declare("application", durable=True)
                channel.queue_bind("application", "amq.fanout")

    def tearDown(self) -> None:
        def is_clean(node: Node) -> bool:
            names = [queue["name"] for queue in node.get("/api/queues")]
            if names != ["application"]:
                raise NotYet(f"{node.name} has {names}")
            return True

        for node in (self.node, self.other):
            eventually("removed", lambda node=node: is_clean(node))
            with node.channel() as channel:
                self.assertEqual(channel.queue_purge("application").method.message_count, 0)

    def shovel(self, uri: str, keys: str = "") -> str:
        return policy("drill", f'mode = "remote"\nremote = {{ shovel = {{ dest-uri = "{uri}"{keys} }} }}')

    def linked(self, status: int, *arguments: str) -> str:
        return self.drill(status, "handover", "--policy", "drill", "--other-node", self.other.http, "--yes", *arguments).stderr

    def test_dead_letters_are_discarded(self) -> None:
        self.node.apply(policy("drill", DRILL + 'limits = { max-length = 5, dead-letter-exchange = "amq.fanout" }'))
        plan = self.cluster.data / "backlog.toml"
        plan.write_text('name = "backlog"\nabout = "A test."\nload.consume = "at-the-end"\nstep = [{ do = "in-sync" }]')
        for target in (("--yes",), ("--data", self.cluster.data)):
            self.assertIn("not delivered", self.drill(1, plan, *target).stdout)

    def test_a_shovel_must_lead_to_the_other_end_and_stop_there(self) -> None:
        self.node.apply(self.shovel(self.other.uri))
        self.linked(0)
        self.assertIn("would shovel the drill's messages", self.drill(1, "drain", "--data", self.cluster.data).stderr)
        # A shovel that is still starting would declare its destination after the cleanup.
        eventually("stopped", lambda: not any(node.get("/api/shovels") for node in self.cluster.nodes))
        for queue in self.other.get("/api/queues"):
            if queue["name"] != "application":
                self.assertEqual(queue["ready"], 0)
                self.other.status("DELETE", f"/api/queues/%2F/{queue['name']}")

        self.other.apply(self.shovel(self.node.uri, ', dest-queue = "application"'))
        self.assertIn("has a `dest-queue`", self.linked(1))

    def test_a_shovel_to_another_destination_gets_no_message(self) -> None:
        self.other.put("/api/vhosts/third", {})
        self.addCleanup(self.other.status, "DELETE", "/api/vhosts/third")
        self.other.put("/api/permissions/third/guest", {"configure": ".*", "write": ".*", "read": ".*"})
        self.node.apply(self.shovel(self.other.uri + "/third"))
        self.assertIn("the shovel has not declared", self.linked(1, "--patience", "8s"))
        self.assertEqual([queue["ready"] for queue in self.other.get("/api/queues/third")], [0])
        self.other.status("DELETE", "/api/vhosts/third")

    def test_a_federated_exchange_has_no_alternate_exchange_or_dead_letters(self) -> None:
        self.node.warren("federation", "add", "other", "--uri", self.other.uri)
        self.node.apply(policy("drill", 'mode = "remote"\nremote = { federation-upstream = "other" }', "exchanges"))
        self.other.apply(policy("drill", 'alternate-exchange = "amq.fanout"', "exchanges"))
        self.linked(0)
        self.other.apply(policy("federation: ", 'limits = { max-length = 1, dead-letter-exchange = "amq.fanout" }'))
        self.assertIn("from the link's buffer", self.linked(1))

    def test_the_firehose_is_refused(self) -> None:
        self.node.put("/api/vhosts/%2F", {"tracing": True})
        self.addCleanup(self.node.put, "/api/vhosts/%2F", {"tracing": False})
        for target in (("--yes",), ("--data", self.cluster.data)):
            self.assertIn("firehose", self.drill(1, "drain", *target).stderr)


class Faults(OnCluster):
    def test_a_crash_and_a_shutdown_are_proven(self) -> None:
        plan = self.plan("kill", "start", "stop", "start")
        progress = self.drill(0, plan, *self.commands(kill=f"kill -KILL {PID}", stop=f"kill -TERM {PID}", start=f"sleep 1; {START}"), "--yes").stderr
        self.assertRegex(progress, "(?s)had ended without a shutdown.*had completed an orderly shutdown")

    def test_a_kill_that_lets_the_node_hand_its_queues_over_fails(self) -> None:
        script = f"pid={PID}; kill -TERM $pid; while grep -q crashed {{data}}/$0/data/exit.json; do :; done; sleep 0.02; kill -KILL $pid; true"
        progress = self.drill(1, self.plan("kill", "start"), *self.commands(kill=script, start=START), "--yes").stderr
        self.assertRegex(progress, "did not prove that fault: .* an orderly shutdown")

    def test_a_stop_that_is_a_crash_fails(self) -> None:
        progress = self.drill(1, self.plan("stop", "start"), *self.commands(stop=f"kill -KILL {PID}", start=START), "--yes").stderr
        self.assertIn("did not prove that fault: the process had ended without a shutdown", progress)

    def test_a_freeze_that_is_a_restart_fails(self) -> None:
        progress = self.drill(1, self.plan("freeze", "thaw"), *self.commands(freeze=f"kill -KILL {PID}", thaw=START), "--yes").stderr
        self.assertIn("'freeze node-1' did not prove that fault", progress)

    def test_a_failed_command_is_repaired_before_the_drill_waits_for_its_clients(self) -> None:
        # The first attempt of the repair fails too.
        thaw = f"test -e {{data}}/tried && kill -CONT {PID} || ! touch {{data}}/tried"
        commands = self.commands(freeze=f"kill -STOP {PID}; exit 255", thaw=thaw)
        progress = self.drill(1, "freeze-leader", *commands, "--yes", "--patience", "1h").stderr
        self.assertIn("resume node-1: the cluster reports it up", progress)

    def test_ctrl_c_ends_a_hanging_command_and_repairs(self) -> None:
        commands = self.commands(freeze=f"kill -STOP {PID}; touch {{data}}/frozen; sleep 3600", thaw=f"kill -CONT {PID}")
        drill = self.start("freeze-leader", *commands, "--yes")
        eventually("frozen", (self.cluster.data / "frozen").exists)
        drill.send_signal(signal.SIGINT)
        progress = drill.communicate(timeout=TIMEOUT)[1]
        self.assertIn("resume node-1: the cluster reports it up", progress)
        self.assertNotIn("within 30 s", progress)
