"""The checks of reports accept true ones, and reject each kind of false one."""

import unittest
from typing import Any

from tests.generated.inspector import HEALTH_PATHS
from tests.generated.oracle import reports
from tests.generated.oracle.rules import Rules
from tests.generated.plan import Queue

NODES = ["a", "b", "c"]


class ClusterReports(unittest.TestCase):
    def setUp(self) -> None:
        self.truth = reports.Truth(NODES, queues={"q"}, redundant={"q"})
        self.nodes = {name: {"name": name, "alive": True, "drained": False, "alarms": []} for name in NODES}
        self.queue = {"name": "q", "state": "running", "why": "", "leader": "a", "mirrors": ["b", "c"], "in_sync": NODES}
        self.health = dict.fromkeys(HEALTH_PATHS, 200)
        self.reports = reports.Reports({"nodes": list(self.nodes.values()), "raft_leader": "a"}, 0, 0, [self.queue], {"a": self.health})
        self.expect()

    def expect(self, *words: str) -> None:
        """There is one disagreement for each of these texts."""
        errors = reports.disagreements(self.truth, self.reports)
        self.assertEqual(len(errors), len(words), errors)
        for word in words:
            self.assertTrue(any(word in it for it in errors), errors)

    def lose(self, *names: str) -> None:
        """The nodes go down, and `status` says so."""
        self.truth.down = set(names)
        for name in names:
            self.nodes[name]["alive"] = False
        self.reports.strict_exit = 1
        self.health["/api/health/checks/reached-target-cluster-size"] = 503

    def test_a_node_that_is_down_must_be_reported(self) -> None:
        self.truth.down = {"c"}
        self.expect("shows c as up", "--strict exits with 0", "reached-target-cluster-size")
        self.lose("c")
        self.expect()

    def test_a_healthy_cluster_must_not_look_degraded(self) -> None:
        self.lose("c")
        self.truth.down = set()
        self.expect("shows c as down", "--strict exits with 1", "reached-target-cluster-size")

    def test_plain_status_succeeds_while_a_node_is_down(self) -> None:
        self.lose("c")
        self.reports.plain_exit = 1
        self.expect("status exits with 1")

    def test_the_list_of_queues_succeeds(self) -> None:
        self.reports.queues_exit = 1
        self.expect("queues exits with 1")

    def test_nothing_is_healthy_without_a_majority(self) -> None:
        self.lose("b", "c")
        self.expect("/health of a", "/health/primary", "q is running")
        self.health |= {"/health": 503, "/health/primary?vhost=%2F": 503}
        self.queue["state"] = "down"
        self.expect()

    def test_a_dead_node_leads_nothing(self) -> None:
        self.lose("a")
        self.expect("catalog's leader", "q is running on a")

    def test_only_a_queue_without_redundancy_may_be_down_with_one_node(self) -> None:
        self.lose("c")
        self.queue["state"] = "down"
        self.expect("q is down")
        self.truth.redundant = set()
        self.expect()

    def test_all_mirrors_return_to_sync(self) -> None:
        self.queue["in_sync"] = ["a", "b"]
        self.expect("in sync")

    def test_an_alarm_needs_a_cause(self) -> None:
        self.reports.strict_exit = 1
        for alarm in ("memory", "slow-disk"):
            self.nodes["b"]["alarms"] = [alarm]
            self.truth.excused_alarms = set()
            self.expect("without a cause")
            self.truth.excused_alarms = {alarm}
            self.expect()

    def test_a_cause_needs_its_alarm(self) -> None:
        self.truth.disk_alarms = {"b"}
        self.expect("no disk alarm", "checks/alarms", "--strict exits with 0")
        self.nodes["b"]["alarms"] = ["disk"]
        self.health["/api/health/checks/alarms"] = 503
        self.reports.strict_exit = 1
        self.expect()

    def test_pauses_drains_and_deletions_are_shown(self) -> None:
        self.truth.paused = {"q"}
        self.truth.drained = {"b"}
        self.truth.deleted = {"q"}
        self.expect("paused", "drained", "list of queues")


class Explanations(unittest.TestCase):
    def errors(self, cause: str | None, age: float = 0, arguments: dict | None = None, **backlog: Any) -> list[str]:
        known = reports.Backlog([Rules.of(Queue("q", arguments=arguments or {}), {})], **backlog)
        explanation = {"cause": cause, "explanation": "A sentence.", "ready": 1, "backlog": {"oldest_message_age": age}}
        return list(reports.explanation_errors(known, explanation))

    def test_a_cause_must_exist(self) -> None:
        for cause in ("paused", "stuck-consumer", "blocked-group", "standby"):
            self.assertTrue(self.errors(cause), cause)
        self.assertFalse(self.errors("paused", is_paused=True))
        self.assertFalse(self.errors("stuck-consumer", has_had_consumers=True))
        self.assertFalse(self.errors("blocked-group", arguments={"x-message-groups": True}))

    def test_an_explanation_is_required(self) -> None:
        self.assertTrue(list(reports.explanation_errors(reports.Backlog([]), {})))

    def test_a_certain_cause_must_be_named(self) -> None:
        self.assertTrue(self.errors(None, is_paused=True))
        self.assertTrue(self.errors(None, age=20))
        self.assertFalse(self.errors(None, age=5))
        self.assertFalse(self.errors("no-consumer", age=20))
