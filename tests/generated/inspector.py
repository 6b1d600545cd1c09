"""Collects the cluster's reports, and has the oracle compare them with the truth."""

import collections
import dataclasses
import http.client
import json
import os
import subprocess
import time
from collections.abc import Callable
from typing import Any

from tests.generated.cluster import PlannedCluster
from tests.generated.generator import CLOCK_FAULTS
from tests.generated.ledger import Ledger, Peak
from tests.generated.oracle import reports
from tests.generated.oracle.history import History, Violation
from tests.generated.plan import Plan, Queue, Table
from tests.support.cluster import Node, response_to

# The longest time for which a report may lag behind the truth.
LAG_SECONDS = 75
# A node gets its roles back within 20 seconds of a fault, and other alarms end with their cause.
RECOVERY_SECONDS = 45
MAX_POLL_SECONDS = 2
HEALTH_PATHS = ("/health", "/health/primary?vhost=%2F", "/health/ready", "/health/live", "/api/health/checks/alarms",
                "/api/health/checks/reached-target-cluster-size")
# The exit status of a command whose node or cluster is unavailable.
UNAVAILABLE = 3
MESSAGE_COLUMNS = ("ready", "unacked")


class Failed(Exception):
    """The run cannot continue, because the cluster has not reached the expected state."""


def document(result: subprocess.CompletedProcess, default: Any) -> Any:
    return json.loads(result.stdout) if result.stdout.strip() else default


def health_status(node: Node, path: str) -> int:
    """The HTTP status, or 0 without a response."""
    try:
        return response_to(node.http + path, timeout=20)[0]
    except (OSError, http.client.HTTPException):
        return 0


class Inspector:
    def __init__(self, plan: Plan, ledger: Ledger, cluster: PlannedCluster) -> None:
        self.plan = plan
        self.ledger = ledger
        self.cluster = cluster
        self.truth = reports.Truth(plan.machines.names)
        self.violations: list[Violation] = []
        self.turn = 0
        self.highest: collections.Counter[tuple[str, str]] = collections.Counter()

    def live_nodes(self) -> list[Node]:
        return [node for node in self.cluster.nodes if node.name not in self.truth.down]

    def any_node(self) -> Node:
        """The running nodes take turns, because each must report on the whole cluster."""
        self.turn += 1
        nodes = self.live_nodes()
        return nodes[self.turn % len(nodes)]

    def command(self, *arguments: str, statuses: tuple[int, ...] = (0,), node: Node | None = None) -> subprocess.CompletedProcess:
        """Runs a command, and checks its exit status. During a fault, a command may also fail."""
        result = (node or self.any_node()).attempt(*arguments, "--json")
        if result.returncode not in (*statuses, *((1, UNAVAILABLE) if self.truth.down else ())):
            text = f"warren {' '.join(arguments)} exited with {result.returncode}: {result.stdout[:500]} {result.stderr[:500]}"
            self.violations.append(Violation("exit status", text))
        return result

    def record_peaks(self, queue: str, row: Table, columns: tuple[str, ...]) -> None:
        """The oracle judges counts at the end, when it knows where each message can have been."""
        for column in columns:
            count = row.get(column) or 0
            if count > self.highest[queue, column]:
                self.highest[queue, column] = count
                self.ledger.peaks.append(Peak(queue, column, count, time.monotonic()))

    def history(self) -> History:
        """The operations and sessions so far, without the costly index of messages."""
        return History(self.plan, Ledger(sessions=self.ledger.sessions, operations=self.ledger.operations))

    def update_truth(self) -> None:
        """Derives the alarms that have a cause, and the queues that must survive the loss of a node."""
        history = self.history()
        self.truth.asynchronous = {queue.name for queue in self.plan.queues if any(it.is_async for it in history.rules(queue.name))}
        excused = set()
        is_busy = not self.plan.machines.is_simulated and os.getloadavg()[0] > len(os.sched_getaffinity(0))
        if history.has_fault(time.monotonic() - RECOVERY_SECONDS) or is_busy:
            excused |= reports.TIMING_ALARMS
        if any(it.action == "disk alarm" and it.end > time.monotonic() for it in history.faults):
            # The health check of alarms must pass before this fault counts as ended.
            excused.add("disk")
        if any(it.action in CLOCK_FAULTS and it.end > time.monotonic() - RECOVERY_SECONDS for it in self.ledger.operations):
            excused.add("clock")
        if self.truth.asynchronous:
            excused.add("max-lag")
        if any(history.may_lose(queue.name, 0) for queue in self.plan.queues) or any(len(it.nodes) > 1 for it in history.faults):
            excused.add("incidents")
        self.truth.excused_alarms = excused
        self.truth.redundant = {name for name in self.truth.queues if name.startswith(("idle-", "probe-"))}
        for queue in self.plan.queues:
            if not queue.is_temporary and not any(it.has_mode for it in history.rules(queue.name)):
                self.truth.redundant.add(queue.name)

    def collect(self) -> reports.Reports:
        node = self.any_node()
        strict = node.attempt("status", "--strict", "--json")
        health = {it.name: {path: health_status(it, path) for path in HEALTH_PATHS} for it in self.live_nodes()}
        listing = node.attempt("queues", "--json")
        rows = document(listing, [])
        planned = {it.name for it in self.plan.queues}
        for row in rows:
            if row["name"] in planned:
                self.record_peaks(row["name"], row, (*MESSAGE_COLUMNS, "consumers"))
        return reports.Reports(document(strict, {}), strict.returncode, node.attempt("status").returncode, rows, health, listing.returncode)

    def await_truth(self, when: str, remedy: Callable[[], None] = lambda: None) -> None:
        """Waits until all reports agree with the truth. `remedy` does what the manual asks of an operator meanwhile."""
        deadline = time.monotonic() + LAG_SECONDS
        pause = 0.4
        while True:
            self.cluster.check()
            self.update_truth()
            # On a busy machine, one collection can outlast the deadline, although its first reports are from before.
            is_last = time.monotonic() > deadline
            found = self.collect()
            self.violations += [Violation("alarm", f"{when}: {it}") for it in reports.false_alarms(self.truth, found)]
            errors = reports.disagreements(self.truth, found)
            if not errors:
                return
            if is_last or any(it.rule == "alarm" for it in self.violations):
                self.violations += [Violation("report", f"{when}: {it}") for it in errors]
                print(json.dumps(dataclasses.asdict(found)))
                raise Failed(f"the reports are wrong {when}")
            remedy()
            # Commands cost more than the cluster's own work, so they become rarer while a recovery takes its time.
            time.sleep(pause)
            pause = min(2 * pause, MAX_POLL_SECONDS)

    def explain(self, queue: Queue) -> None:
        """Checks `warren queues explain` while all nodes are up."""
        history = self.history()
        deadline = time.monotonic() + LAG_SECONDS
        while True:
            has_had_consumers = queue.name in history.shovels or any(it.queue == queue.name for it in self.plan.consumers)
            backlog = reports.Backlog(history.rules(queue.name), queue.name in self.truth.paused, has_had_consumers)
            is_last = time.monotonic() > deadline
            explanation = document(self.command("queues", "explain", queue.name), {})
            self.record_peaks(queue.name, explanation, MESSAGE_COLUMNS)
            errors = list(reports.explanation_errors(backlog, explanation))
            # A handover makes a queue unavailable for a moment.
            if not errors or explanation.get("cause") != "unavailable" or is_last:
                self.violations += [Violation("explain", f"{queue.name}: {it}") for it in errors]
                return
            time.sleep(0.4)
