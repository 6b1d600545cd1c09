"""Compares the cluster's reports with what the run knows; see docs/operations/monitoring.md and troubleshooting.md."""

from collections.abc import Iterator
from dataclasses import dataclass, field

from tests.generated.oracle.rules import Rules
from tests.generated.plan import Table

# A busy machine or a recent fault can cause these alarms.
TIMING_ALARMS = {"slow-disk", "slow-network", "unreachable", "no-lease", "cpu-starvation", "cut-off", "recovering"}
# No plan has the features that these causes of a backlog need.
IMPOSSIBLE_CAUSES = {"prepared", "link-buffer", "reserved-for-site", "standby"}
CONSUMER_CAUSES = {"slow-consumers", "uneven-prefetch", "stuck-consumer", "stuck-active-consumer", "blocked-connection",
                   "forced-prefetch", "no-credit", "no-matching-consumer", "busy-group"}
# "A cause appears once a message has waited for ten seconds."
CAUSE_SECONDS = 10


@dataclass
class Truth:
    """The state that the operator has brought about."""

    nodes: list[str]
    down: set[str] = field(default_factory=set)
    drained: set[str] = field(default_factory=set)
    paused: set[str] = field(default_factory=set)
    # The nodes that were started with an unreachable limit of free disk space.
    disk_alarms: set[str] = field(default_factory=set)
    wrong_clocks: set[str] = field(default_factory=set)
    # The alarms that may be raised besides those.
    excused_alarms: set[str] = field(default_factory=set)
    # The queues that must exist, and those of them that must survive the loss of one node.
    queues: set[str] = field(default_factory=set)
    redundant: set[str] = field(default_factory=set)
    # Asynchronous backups are never in the in-sync set.
    asynchronous: set[str] = field(default_factory=set)
    deleted: set[str] = field(default_factory=set)

    @property
    def has_majority(self) -> bool:
        return 2 * len(self.down) < len(self.nodes)


@dataclass
class Reports:
    """The reports of one running node, and the health checks of all."""

    # The JSON document of `warren status --strict`.
    status: Table
    strict_exit: int
    plain_exit: int
    # The JSON document of `warren queues`.
    queues: list[Table]
    # The HTTP status by node and path.
    health: dict[str, dict[str, int]]
    queues_exit: int = 0


def alarms_of(status: Table) -> dict[str, set[str]]:
    """The names of each node's alarms, without the details that may follow them."""
    return {node["name"]: {it.partition(":")[0] for it in node["alarms"]} for node in status.get("nodes", [])}


def false_alarms(truth: Truth, reports: Reports) -> Iterator[str]:
    """Alarms that need no time to become wrong, because their cause has never existed."""
    for node, alarms in alarms_of(reports.status).items():
        for alarm in alarms - TIMING_ALARMS - truth.excused_alarms - ({"disk"} if node in truth.disk_alarms else set()):
            yield f"{node} has the alarm {alarm} without a cause"


def health_errors(truth: Truth, reports: Reports) -> Iterator[str]:
    serving = 200 if truth.has_majority else 503
    expected = {"/health": serving, "/health/primary?vhost=%2F": serving, "/health/live": 200}
    if truth.has_majority:
        expected["/health/ready"] = 200
        expected["/api/health/checks/alarms"] = 503 if truth.disk_alarms else 200
        expected["/api/health/checks/reached-target-cluster-size"] = 503 if truth.down else 200
    for node, statuses in reports.health.items():
        for path, status in expected.items():
            if statuses[path] != status:
                yield f"{path} of {node} returns {statuses[path]} instead of {status}"


def node_errors(truth: Truth, reports: Reports) -> Iterator[str]:
    rows = {it["name"]: it for it in reports.status.get("nodes", [])}
    alarms = alarms_of(reports.status)
    if set(rows) != set(truth.nodes):
        yield f"status lists the nodes {sorted(rows)}"
    for name, row in rows.items():
        if row["alive"] == (name in truth.down):
            yield f"status shows {name} as {'up' if row['alive'] else 'down'}"
        if row["drained"] != (name in truth.drained):
            yield f"status shows drained = {row['drained']} for {name}"
        if name in truth.disk_alarms - truth.down and "disk" not in alarms[name]:
            yield f"status shows no disk alarm for {name}"
        if ("clock" in alarms[name]) != (name in truth.wrong_clocks):
            yield f"status shows the alarms {sorted(alarms[name])} for {name}, while {sorted(truth.wrong_clocks)} have a wrong clock"
        if lasting := alarms[name] & TIMING_ALARMS - truth.excused_alarms:
            yield f"{name} keeps the alarms {sorted(lasting)} without a cause"
    if truth.has_majority and reports.status.get("raft_leader") not in set(truth.nodes) - truth.down:
        yield f"status names {reports.status.get('raft_leader')} as the catalog's leader"


def exit_errors(truth: Truth, reports: Reports) -> Iterator[str]:
    has_alarm = any(alarms_of(reports.status).values())
    is_degraded = bool(truth.down or truth.disk_alarms or has_alarm)
    # Without a majority, a command may also report the cluster as unavailable.
    unavailable = set() if truth.has_majority else {3}
    if reports.strict_exit not in {int(is_degraded)} | unavailable:
        yield f"status --strict exits with {reports.strict_exit}: {reports.status.get('problems')}"
    if reports.plain_exit not in {0} | unavailable:
        yield f"status exits with {reports.plain_exit}"
    if reports.queues_exit not in {0} | unavailable:
        yield f"queues exits with {reports.queues_exit}"


def queue_errors(truth: Truth, reports: Reports) -> Iterator[str]:
    rows = {it["name"]: it for it in reports.queues}
    if truth.has_majority and (wrong := truth.queues - set(rows) | truth.deleted & set(rows)):
        yield f"the list of queues is wrong about {sorted(wrong)}"
    for name, row in rows.items():
        if bool(row.get("paused")) != (name in truth.paused):
            yield f"{name} is shown with paused = {row.get('paused')}"
        for part in row.get("partitions") or [row]:
            state = f"{name} is {part['state']} on {part['leader']} with {part['in_sync']} in sync ({part['why']})"
            if part["state"] == "running":
                is_wrong = not truth.has_majority or part["leader"] in truth.down
                is_wrong |= not truth.down and name not in truth.asynchronous and not set(part["mirrors"]) <= set(part["in_sync"])
            else:
                is_wrong = not truth.down or (truth.has_majority and len(truth.down) == 1 and name in truth.redundant)
            if is_wrong:
                yield state


def disagreements(truth: Truth, reports: Reports) -> list[str]:
    """The reports that are not true. They may lag, so only lasting disagreements are failures."""
    checks = (false_alarms, health_errors, node_errors, exit_errors, queue_errors)
    return [error for check in checks for error in check(truth, reports)]


@dataclass
class Backlog:
    """What the run knows about a queue while all nodes are up."""

    # All rules that have applied to it.
    rules: list[Rules]
    is_paused: bool = False
    has_had_consumers: bool = False


def explanation_errors(backlog: Backlog, explanation: Table) -> Iterator[str]:
    """`warren queues explain` names a cause that exists, and finds the two that the run can be sure of."""
    if not explanation.get("explanation"):
        yield f"explain gives no explanation: {explanation}"
        return
    cause = explanation["cause"]
    needs = {
        "paused": backlog.is_paused,
        "unavailable": False,
        "retry-delay": any(it.has_retry_delay for it in backlog.rules),
        "blocked-group": any(it.has_groups for it in backlog.rules),
        "busy-group": any(it.has_groups for it in backlog.rules),
        "new-partition": any(it.is_partitioned for it in backlog.rules),
        "stuck-active-consumer": any(it.get("single-active-consumer") for it in backlog.rules),
        "blocked-dead-letters": any(it.get("dead-letter-exchange") is not None for it in backlog.rules),
    }
    if cause in IMPOSSIBLE_CAUSES or not needs.get(cause, True) or (cause in CONSUMER_CAUSES and not backlog.has_had_consumers):
        yield f"explain names the cause {cause}, which does not exist: {explanation['explanation']}"
    age = explanation["backlog"]["oldest_message_age"] or 0
    if backlog.is_paused and cause != "paused":
        yield f"explain names the cause {cause} for a paused queue"
    elif cause is None and explanation["ready"] and age > CAUSE_SECONDS + 1 and not backlog.has_had_consumers:
        yield f"explain names no cause, although a message has waited {age} s without a consumer"
