"""`warren drill --node` against packaged nodes: every mode, a standby takeover, and the safety rules. `on_packages.sh` runs it."""

import json
import pathlib
import signal
import socket
import subprocess
import tempfile
import unittest

from tests.cli.test_removals import QUESTION, Terminal
from tests.drills.sites import AUTHORITIES, OPERATOR, Site, two_sites
from tests.packages.machines import run
from tests.support.cluster import TIMEOUT, WARREN, Cluster, eventually

SYSTEMD = ("--commands", str(pathlib.Path(__file__).resolve().parents[2] / "deploy" / "drill-commands" / "systemd.toml"))
LOAD = ("--rate", "50", "--before", "1s", "--after", "1s")
MIRROR = 'mode = "mirror"\nmirror = { replicas = 3, min-in-sync = 2 }'
PAIR = 'mode = "primary-backup"\nprimary-backup = { nodes = ["node-1", "node-2"], min-in-sync = 1, clients = "primary" }'
# Its fault lasts until the drill is interrupted.
ENDLESS = 'name = "endless"\nabout = "A fault without a repair."\n[[step]]\n{}\n[[step]]\ndo = "wait"\ntime = "1h"\n'


def policy(settings: str, apply_to: str = "queues") -> str:
    return f'[[policy]]\nname = "orders"\npattern = "^orders\\\\."\napply-to = "{apply_to}"\n{settings}\n'


def setUpModule():
    OnSites.here, OnSites.other = unittest.enterModuleContext(two_sites())
    OnSites.here.machines["node-1"].type(f"""apt-get install --yes amqp-tools
        amqp-declare-queue --url {OnSites.here.uris[0]} --durable --queue application
        amqp-publish --url {OnSites.here.uris[0]} --persistent --routing-key application --body kept""")


class OnSites(unittest.TestCase):
    """Drills of the site `here`. Each test must leave both sites healthy, with only the application's queue."""

    here: Site
    other: Site

    def setUp(self):
        self.commands = self.here.directory / "commands.log"
        self.commands.write_text("")
        self.other.apply("policy = []")
        self.apply(policy(MIRROR))

    def tearDown(self):
        self.await_health()
        self.assertEqual([(queue["name"], queue["ready"]) for queue in self.here.report("queues")], [("application", 1)])
        self.assertEqual(self.here.objects(), ["application"])
        self.assertEqual(set(self.other.objects()) - {"application"}, set())

    def apply(self, policies: str) -> None:
        self.here.apply(policies)
        self.await_health()

    def await_health(self) -> None:
        for site in (self.here, self.other):
            eventually(f"healthy: {site.name}", site.is_healthy)

    def command(self, *arguments, node: str | None = None) -> list:
        return [WARREN, "drill", *arguments, *LOAD, "--policy", "orders", "--node", node or self.here.urls[0]]

    def start(self, *arguments, node: str | None = None) -> subprocess.Popen:
        """Starts a drill without a terminal, in its own process group."""
        drill = self.enterContext(subprocess.Popen(
            self.command(*arguments, node=node), env=self.here.environment, text=True, start_new_session=True,
            stdin=subprocess.DEVNULL, stdout=subprocess.PIPE, stderr=subprocess.PIPE))
        self.addCleanup(drill.kill)
        return drill

    def finish(self, drill: subprocess.Popen, status: int) -> tuple[str, str]:
        output, progress = drill.communicate(timeout=5 * TIMEOUT)
        self.assertEqual(drill.returncode, status, progress + output)
        return output, progress

    def read_until(self, drill: subprocess.Popen, text: str) -> None:
        """Every wait of a drill has a timeout, so its output ends."""
        progress = ""
        for line in drill.stderr:
            if line.startswith(text):
                return
            progress += line
        self.fail(f"no line starts with {text!r}:\n{progress}")

    def start_endless(self, step: str, *arguments) -> subprocess.Popen:
        """Starts a drill that has no repair, and waits until its fault is in effect."""
        (file := self.here.directory / "endless.toml").write_text(ENDLESS.format(step))
        drill = self.start(file, *arguments, "--yes")
        self.read_until(drill, "wait ")
        return drill

    def interrupt(self, drill: subprocess.Popen) -> None:
        """Presses Ctrl-C, and again during the repair."""
        drill.send_signal(signal.SIGINT)
        self.read_until(drill, "undoing the drill's fault")
        drill.send_signal(signal.SIGINT)
        progress = self.finish(drill, 1)[1]
        self.assertTrue(progress.endswith("warren: interrupted\n"), progress)
        self.assertNotIn("cannot", progress)

    def passes(self, *arguments, node: str | None = None) -> list[dict]:
        """Runs drills that must deliver every confirmed message. Returns their reports."""
        output, _ = self.finish(self.start(*arguments, "--yes", "--json", node=node), 0)
        reports = [report for drill in json.loads(output) for report in drill["runs"]]
        self.assertTrue(reports)
        for report in reports:
            self.assertTrue(report["queue"].startswith("orders.drill-"), report)
            self.assertGreater(report["confirmed"], 0, report)
            self.assertGreaterEqual(report["delivered"], report["confirmed"], report)
            self.assertEqual(report["lost"], 0, report)
        return reports


class Modes(OnSites):
    def other_node(self) -> tuple[str, str]:
        return "--other-node", self.other.urls[0]

    def survives_the_leaders_death(self, *arguments) -> None:
        (report,) = self.passes("kill-leader", *SYSTEMD, *arguments)
        self.assertTrue(report["is_linked"])
        self.assertGreater(report["epoch_after"], report["epoch_before"])

    def share(self, scope: str) -> None:
        sites = ", ".join(f'{{ name = "{site.name}", uri = {json.dumps(site.uris)} }}' for site in (self.here, self.other))
        shared = policy(f'mode = "multi-active"\nmulti-active = {{ scope = "{scope}", sites = [{sites}] }}', f"{scope}s")
        self.other.apply(shared)
        self.apply(shared)

    def federate(self, apply_to: str) -> None:
        self.here.warren("federation", "add", "paris", *(f"--uri={uri}" for uri in self.other.uris))
        self.apply(policy('mode = "remote"\nremote = { federation-upstream-set = "all" }', apply_to))

    def test_mirror_with_the_api_alone(self):
        for report in self.passes("handover", "drain"):
            self.assertNotEqual(report["leader"], report["roles"]["leader"])
        self.assertEqual(self.commands.read_text(), "")

    def test_mirror_with_the_sample_commands(self):
        reports = self.passes("kill-leader", "stop-leader", "freeze-leader", "partition-leader", *SYSTEMD)
        # Each drill runs a fault and its repair, on the leader's machine only.
        leaders = [self.here.machines[report["roles"]["leader"]].address for report in reports for _ in range(2)]
        self.assertEqual([line.split()[0] for line in self.commands.read_text().splitlines()], leaders)
        for report in reports:
            self.assertGreater(report["epoch_after"], report["epoch_before"], report)

    def test_mirror_with_a_supervisor_that_restarts_nodes(self):
        (file := self.here.directory / "commands.toml").write_text('kill = ["ssh", "-o", "BatchMode=yes", "{host}", "systemctl kill -s KILL warren"]')
        self.passes("kill-leader", "--commands", file)
        self.assertEqual(len(self.commands.read_text().splitlines()), 1)

    def test_mirror_through_a_load_balancer(self):
        config = "defaults\n mode tcp\n timeout connect 1s\n timeout client 1m\n timeout server 1m\n retries 3\n option redispatch 1\n"
        for port in (5671, 15672):
            config += f"listen port-{port}\n bind {OPERATOR}:{port}\n"
            config += "".join(f" server {name} {machine.address}:{port}\n" for name, machine in self.here.machines.items())
        (file := self.here.directory / "haproxy.cfg").write_text(config)
        self.addCleanup(self.enterContext(subprocess.Popen(["/usr/sbin/haproxy", "-db", "-f", file])).terminate)
        eventually("listening", lambda: socket.create_connection((OPERATOR, 15672))).close()
        self.passes("kill-leader", "partition-leader", *SYSTEMD, "--uri", f"amqps://{OPERATOR}", node=f"https://{OPERATOR}:15672")

    def test_primary_backup(self):
        self.apply(policy(PAIR))
        switchover, kill = self.passes("switchover", "kill-leader", *SYSTEMD)
        self.assertEqual([each["observed"] for each in switchover["evidence"]], ["node-2 leads the queue", "node-1 leads the queue"])
        self.assertEqual((kill["roles"]["leader"], kill["leader"]), ("node-1", "node-2"))

    def test_ctrl_c_undoes_a_switchover(self):
        self.apply(policy(PAIR))
        self.interrupt(self.start_endless('do = "switchover"\nto = "mirror"'))
        self.await_health()
        self.assertEqual(self.passes("switchover")[0]["roles"]["leader"], "node-1")

    def test_remote_shovel(self):
        self.apply(policy(f'mode = "remote"\nremote = {{ shovel = {{ dest-uri = {json.dumps(self.other.uris)} }} }}'))
        self.assertIn("--other-node", self.finish(self.start("handover", "--yes"), 1)[1])
        self.survives_the_leaders_death(*self.other_node())
        self.passes("handover", "--other-uri", self.other.uris[0])

    def test_remote_federated_queue(self):
        self.federate("queues")
        self.survives_the_leaders_death(*self.other_node())

    def test_remote_federated_exchange(self):
        self.federate("exchanges")
        self.survives_the_leaders_death(*self.other_node())

    def test_multi_active_queue(self):
        self.share("queue")
        self.survives_the_leaders_death(*self.other_node())

    def test_multi_active_exchange(self):
        self.share("exchange")
        self.survives_the_leaders_death(*self.other_node())

    def test_ctrl_c_cleans_up_at_both_sites(self):
        self.share("exchange")
        self.interrupt(self.start_endless('do = "drain"\nnodes = "leader"', *self.other_node()))


class Standby(OnSites):
    def test_takeover(self):
        takeover = ("standby-takeover", "--other-node", self.other.urls[0], "--risk-queues", "^application$")
        self.assertIn("is not the standby", self.finish(self.start(*takeover, "--yes"), 1)[1])
        self.other.warren("standby", "follow", *self.here.urls, "--their-authorities", AUTHORITIES, "--discard")
        self.addCleanup(self.other.warren, "standby", "detach")
        eventually("following", lambda: self.finish_quietly(*takeover, "--dry-run") == 0)
        self.assertIn("queue 'application'", self.finish(self.start(*takeover[:3], "--yes"), 2)[1])
        (report,) = self.passes(*takeover)
        self.assertEqual([(each["name"], each["verdict"]) for each in report["applications"]], [("application", "no_loss")])
        self.assertEqual([each["observed"] for each in report["evidence"]],
                         ["this site is standby, and the other one is active", "this site is active, and the other one is standby"])

        eventually("following", lambda: self.finish_quietly(*takeover, "--dry-run") == 0)
        self.interrupt(self.start_endless('do = "take-over"', *takeover[1:]))
        self.assertEqual(self.here.report("standby", "status")["role"], "active")
        eventually("removed from the standby", lambda: self.other.objects() == ["application"])

    def finish_quietly(self, *arguments) -> int:
        drill = self.start(*arguments)
        drill.communicate(timeout=TIMEOUT)
        return drill.returncode


class Safety(OnSites):
    def drill_queue(self) -> dict | None:
        return next((queue for queue in self.here.report("queues") if queue["name"].startswith("orders.drill-")), None)

    def refuses(self, reason: str, *arguments) -> None:
        self.assertIn(reason, self.finish(self.start(*arguments, "--yes"), 1)[1])
        self.assertEqual(self.commands.read_text(), "")

    def test_a_message_that_is_removed_behind_its_back_fails_the_drill(self):
        drill = self.start("watch", "--watch-time", "15s", "--patience", "20s", "--yes", "--json")
        self.read_until(drill, "watch for")
        name = self.drill_queue()["name"]
        self.here.warren("queues", "pause", name)
        waiting = eventually("waiting", lambda: [each for each in self.here.report("queues", "browse", name)["messages"] if each["state"] == "ready"])
        self.here.warren("queues", "delete-messages", name, str(waiting[-1]["id"]))
        self.here.warren("queues", "resume", name)
        (report,) = json.loads(self.finish(drill, 1)[0])[0]["runs"]
        self.assertEqual((report["lost"], report["failures"]), (1, ["1 confirmed message not delivered"]))

    def test_watch_reports_the_operators_fault(self):
        drill = self.start("watch", "--watch-time", "20s", "--yes", "--json")
        self.read_until(drill, "watch for")
        leader = self.drill_queue()["leader"]
        cable = self.here.machines[leader].name
        run("ip", "link", "set", cable, "down")
        try:
            self.read_until(drill, f"  {leader} is down")
        finally:
            run("ip", "link", "set", cable, "up")
        (report,) = json.loads(self.finish(drill, 0)[0])[0]["runs"]
        self.assertIn(f"{leader} is down", report["evidence"][0]["observed"])

    def test_ctrl_c_undoes_the_fault(self):
        faults = {"stop": 'nodes = "leader"', "freeze": 'nodes = "leader"', "drain": 'nodes = "leader"', "cut": 'from = "leader"\nto = "all"'}
        for fault, target in faults.items():
            with self.subTest(fault):
                self.interrupt(self.start_endless(f'do = "{fault}"\n{target}', *SYSTEMD))
                self.assertEqual([(node["alive"], node["drained"]) for node in self.here.report("status")["nodes"]], [(True, False)] * 3)
                self.tearDown()

    def test_a_degraded_cluster_is_refused(self):
        machine = self.here.machines["node-3"]
        machine.type("systemctl stop warren")
        try:
            eventually("degraded", lambda: not self.here.is_healthy())
            self.refuses("the cluster is degraded: node-3 is down", "kill-leader", *SYSTEMD)
        finally:
            machine.type("systemctl start warren")

    def test_more_faults_than_the_cluster_tolerates_are_refused(self):
        self.refuses("the catalog needs a majority", "kill-two", *SYSTEMD)
        self.apply(policy('mode = "mirror"\nmirror = { replicas = 3, min-in-sync = 3 }'))
        self.refuses("needs 3 of its 3 replicas", "kill-leader", *SYSTEMD)

    def test_nothing_runs_without_confirmation(self):
        self.assertIn("needs --yes", self.finish(self.start("kill-leader", *SYSTEMD), 2)[1])
        self.assertIn("systemctl kill", self.finish(self.start("kill-leader", *SYSTEMD, "--dry-run"), 0)[0])
        terminal = Terminal(self.command("kill-leader", *SYSTEMD), env=self.here.environment | {"WARREN_YES": "true"})
        self.addCleanup(terminal.close)
        plan = terminal.read()
        self.assertTrue(plan.endswith(QUESTION), plan)
        self.assertIn("systemctl kill", plan)
        self.assertIsNone(self.drill_queue())
        terminal.answer("\n")
        self.assertNotEqual(terminal.process.wait(TIMEOUT), 0)
        self.assertEqual(self.commands.read_text(), "")

    def test_a_confirmed_drill_runs(self):
        terminal = Terminal(self.command("handover"), env=self.here.environment)
        self.addCleanup(terminal.close)
        terminal.read()
        self.assertIn("passed", terminal.answer("y\n"))
        self.assertEqual(terminal.process.wait(TIMEOUT), 0)

    def test_max_gap_sets_the_exit_status(self):
        self.passes("handover", "--max-gap", "60s")
        self.assertIn("the limit is 1 ms", self.finish(self.start("handover", "--max-gap", "1ms", "--yes"), 1)[0])

    def test_no_shell_reads_a_command(self):
        file = self.here.directory / "commands.toml"
        received = self.here.directory / "received"
        argument = "$(echo {node}); {node} *"
        file.write_text("kill = " + json.dumps(["sh", "-c", 'printf %s "$1" >"$0"; echo no route >&2; exit 3', str(received), argument]))
        self.assertIn("no route", self.finish(self.start("kill-leader", "--commands", file, "--yes"), 1)[1])
        self.assertIn(received.read_text(), [argument.replace("{node}", node) for node in self.here.machines])

    def test_a_host_with_shell_syntax_is_refused(self):
        (file := self.here.directory / "commands.toml").write_text(pathlib.Path(SYSTEMD[1]).read_text() + 'node-2 = "broker; true"\n')
        self.refuses("cannot stand for {host}", "kill-leader", "--commands", file)

    def test_a_node_name_that_looks_like_an_option_is_refused(self):
        directory = pathlib.Path(self.enterContext(tempfile.TemporaryDirectory()))
        (directory / "commands.toml").write_text('kill = ["echo", "{node}"]')
        with Cluster('node.name="--all"', nodes=1) as cluster:
            done = cluster.nodes[0].attempt("drill", "kill-leader", "--commands", directory / "commands.toml", "--yes")
        self.assertEqual(done.returncode, 1)
        self.assertIn('"--all" cannot stand for {node}', done.stderr)
