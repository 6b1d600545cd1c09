"""The operator, who performs a plan's steps and checks the reports after each change."""

import contextlib
import os
import signal
import time
from collections.abc import Iterator

from tests.generated import clocks, impairments, topology
from tests.generated.clients import stream
from tests.generated.clients.base import name_in
from tests.generated.generator import IMPAIRMENTS
from tests.generated.inspector import UNAVAILABLE, Inspector, document
from tests.generated.ledger import Operation
from tests.generated.oracle.history import CLOCK_SECONDS, Violation
from tests.generated.plan import Step, Table
from tests.support.cluster import Node, freeze

# No disk has this much free space.
DISK_ALARM = {"WARREN_ALARMS__DISK_FREE_LIMIT": "1000000GB"}
# The number of messages that a command names.
CHOSEN_MESSAGES = 20
CLOSED_CONNECTIONS = 3
DECLARATIONS = 10
# Enough changes of the catalog that a node which misses them needs a snapshot, if those are frequent.
DECLARATIONS_DURING_FAULT = 40
STORED_OFFSETS = 20


@contextlib.contextmanager
def stopped(node: Node) -> Iterator[None]:
    pid = node.live_pid()
    freeze(pid)
    try:
        yield
    finally:
        os.kill(pid, signal.SIGCONT)


class Operator:
    def __init__(self, inspector: Inspector) -> None:
        self.inspector = inspector
        self.plan = inspector.plan
        self.ledger = inspector.ledger
        self.cluster = inspector.cluster
        self.truth = inspector.truth
        self.command = inspector.command
        self.enclosing = {"kill": self.outage, "kill majority": self.outage, "kill all": self.outage, "stop": self.outage,
                          "freeze": self.frozen, "disk alarm": self.disk_alarm, "queues pause": self.paused, "node drain": self.drained}
        self.enclosing |= dict.fromkeys(IMPAIRMENTS, self.impaired) | {"wrong clock": self.wrong_clock, "wrong clocks": self.wrong_clocks}
        self.commands = {"queues purge": self.purge, "queues move": self.move, "queues delete-messages": self.move,
                         "queues redrive": self.redrive, "queues rebalance": self.rebalance, "queues verify": self.verify,
                         "policy apply": self.change_policy, "policy delete": self.change_policy, "policy primary": self.switch_primary,
                         "disconnect": self.disconnect, "shovel delete": self.replace_shovel, "declare": self.declare,
                         "invalid policies": self.try_invalid_policies, "store offsets": self.store_offsets}
        # The policy that each queue has, or None if a failed command has left that open.
        self.policies: dict[str, Table | None] = {queue.name: queue.policy for queue in self.plan.queues}

    def perform(self, step: Step) -> None:
        time.sleep(step.delay)
        if step.action in self.enclosing:
            with self.enclosing[step.action](step):
                if step.during:
                    self.perform(step.during)
                time.sleep(step.duration)
        elif self.inspector.live_nodes():
            for each in (step, *step.more):
                with self.recorded(each) as operation:
                    self.commands[step.action](each, operation)
            if not self.truth.down:
                self.await_truth(f"after {step.action} {step.queue}")

    @contextlib.contextmanager
    def recorded(self, step: Step, nodes: list[str] | None = None) -> Iterator[Operation]:
        operation = Operation(step.action, time.monotonic(), nodes=nodes or [], queue=step.queue, target=step.target, policy=step.policy)
        self.ledger.operations.append(operation)
        yield operation
        operation.end = time.monotonic()

    def await_truth(self, when: str) -> None:
        if self.inspector.live_nodes():
            self.inspector.await_truth(when, self.apply_remedies)

    def apply_remedies(self) -> None:
        """Does what a queue's policy leaves to the operator. Any other queue must recover without help."""
        if self.truth.down:
            return
        history = self.inspector.history()
        node = self.inspector.any_node()
        for queue in self.plan.queues:
            if any(it.synchronizes_manually for it in history.rules(queue.name)):
                node.attempt("queues", "sync", queue.name)
            if history.may_lose(queue.name, 0):
                node.attempt("queues", "acknowledge", queue.name)
        if "incidents" in self.truth.excused_alarms:
            for incident in document(node.attempt("incidents", "list", "--json"), {}).get("incidents", []):
                if incident["kind"] == "suspected-loss":
                    node.attempt("incidents", "acknowledge", incident["id"])

    @contextlib.contextmanager
    def fault(self, step: Step) -> Iterator[list[Node]]:
        """Records a fault until the reports show that the cluster has recovered. Without a majority, no node can serve."""
        is_minority = 2 * len(step.nodes) < self.plan.machines.nodes or step.action == "cut link"
        with self.recorded(step, step.nodes if is_minority else self.plan.machines.names):
            self.truth.down = set(step.nodes)
            yield [self.cluster.named(it) for it in step.nodes]
            self.truth.down = set()
            self.await_truth(f"after {step.action} of {step.nodes}")

    def shut_down(self, node: Node) -> None:
        if status := self.cluster.shut_down(node):
            self.inspector.violations.append(Violation("exit status", f"{node.name} exited with {status} after SIGTERM"))

    @contextlib.contextmanager
    def outage(self, step: Step) -> Iterator[None]:
        with self.fault(step) as nodes:
            if step.action == "stop":
                self.shut_down(nodes[0])
            else:
                self.cluster.crash(*nodes)
            if (status := nodes[0].attempt("status").returncode) != UNAVAILABLE:
                self.inspector.violations.append(Violation("exit status", f"status exited with {status} for a node that is down"))
            # Some faults are too short for the others to notice.
            if step.duration:
                self.await_truth(f"during {step.action} of {step.nodes}")
            yield
            self.cluster.start(*nodes)

    @contextlib.contextmanager
    def frozen(self, step: Step) -> Iterator[None]:
        machines = self.plan.machines
        with self.fault(step) as (node,):
            operation = self.ledger.operations[-1]
            operation.effective_from = time.monotonic()
            with impairments.injected(step, machines.names) if machines.is_simulated else stopped(node):
                if step.duration:
                    self.await_truth(f"during the freeze of {node.name}")
                yield
            operation.effective_until = time.monotonic()

    @contextlib.contextmanager
    def impaired(self, step: Step) -> Iterator[None]:
        """The other nodes must serve meanwhile. Only for an isolated node is it certain what they report."""
        when = f"during {step.action} of {step.nodes}"
        with self.fault(step), impairments.injected(step, self.plan.machines.names):
            if step.action == "isolate" and step.duration > 1:
                self.await_truth(when)
            yield
            if step.duration:
                impairments.await_service(self.inspector.any_node(), when)

    @contextlib.contextmanager
    def wrong_clock(self, step: Step) -> Iterator[None]:
        """The node uses the majority's time, so this excuses nothing. Its alarm proves the fault."""
        with self.clock_error(step):
            self.truth.wrong_clocks = set(step.nodes)
            self.await_truth(f"during the wrong clock of {step.nodes}")
            yield
        self.truth.wrong_clocks = set()
        self.await_truth(f"after the wrong clock of {step.nodes}")

    @contextlib.contextmanager
    def wrong_clocks(self, step: Step) -> Iterator[None]:
        """The cluster's time follows the clocks ahead, and back again."""
        with self.clock_error(step) as operation:
            operation.clock_error = step.millis / 1000
            clocks.await_advance(self.cluster.nodes, step.millis)
            yield
        # The first node to be corrected still finds the others ahead. It keeps their time until its next comparison, which
        # no report announces and which the next step could prevent.
        time.sleep(CLOCK_SECONDS + clocks.CACHE_SECONDS)
        self.await_truth("after the error of all clocks")

    @contextlib.contextmanager
    def clock_error(self, step: Step) -> Iterator[Operation]:
        nodes = [self.cluster.named(it) for it in step.nodes]
        with self.recorded(step) as operation:
            clocks.set_error(nodes, self.plan.machines, step.millis)
            yield operation
            clocks.set_error(nodes, self.plan.machines, 0)

    @contextlib.contextmanager
    def disk_alarm(self, step: Step) -> Iterator[None]:
        """Restarts a node with a limit that raises the alarm, and then without it."""
        with self.fault(step) as (node,):
            self.shut_down(node)
            self.cluster.overrides[node.name] = DISK_ALARM
            self.cluster.start(node)
            self.truth.down = set()
            self.truth.disk_alarms = {node.name}
            self.await_truth(f"during the disk alarm of {node.name}")
            self.truth.down = {node.name}
            self.truth.disk_alarms = set()
            self.shut_down(node)
            yield
            del self.cluster.overrides[node.name]
            self.cluster.start(node)

    @contextlib.contextmanager
    def paused(self, step: Step) -> Iterator[None]:
        with self.recorded(step) as operation:
            self.command("queues", "pause", step.queue)
            operation.effective_from = time.monotonic()
            self.truth.paused.add(step.queue)
            self.await_truth(f"during the pause of {step.queue}")
            self.inspector.explain(self.plan.queue(step.queue))
            yield
            operation.effective_until = time.monotonic()
            self.command("queues", "resume", step.queue)
            self.truth.paused.remove(step.queue)
        self.await_truth(f"after the pause of {step.queue}")

    @contextlib.contextmanager
    def drained(self, step: Step) -> Iterator[None]:
        (name,) = step.nodes
        with self.recorded(step):
            # Another node may not have applied the last handover yet.
            node = self.inspector.any_node()
            # The command fails if a queue has no replica elsewhere.
            result = self.command("node", "drain", name, "--timeout", "10s", statuses=(0, 1), node=node)
            rows = document(self.command("queues", node=node), [])
            led = [row["name"] for row in rows for part in row.get("partitions") or [row]
                   if part["leader"] == name and part["mirrors"] and row["name"] in self.truth.redundant]
            if result.returncode == 0 and led:
                self.inspector.violations.append(Violation("exit status", f"node drain exited with 0 while {name} leads {led}"))
            self.truth.drained.add(name)
            self.await_truth(f"during the drain of {name}")
            yield
            self.command("node", "undrain", name)
            self.truth.drained.remove(name)
            self.await_truth(f"after the drain of {name}")

    def purge(self, step: Step, operation: Operation) -> None:
        operation.succeeded = self.command("queues", "purge", step.queue).returncode == 0

    def move(self, step: Step, operation: Operation) -> None:
        """Moves or deletes the oldest messages. That fails for one that a consumer has settled meanwhile, or for a full target."""
        page = document(self.command("queues", "browse", step.queue, "--count", str(CHOSEN_MESSAGES), "--truncate", "40"), {})
        messages = page.get("messages", [])
        operation.messages = [name_in(it["payload"].encode()) for it in messages]
        if messages:
            target = ("--to", step.target) if step.target else ()
            result = self.command(*step.action.split(), *target, step.queue, *(it["id"] for it in messages), statuses=(0, 1))
            operation.succeeded = result.returncode == 0

    def redrive(self, step: Step, operation: Operation) -> None:
        result = self.command("queues", "redrive", step.queue, "--to", step.target, statuses=(0, 1))
        operation.succeeded = result.returncode == 0
        if operation.succeeded and document(result, {}).get("left"):
            self.inspector.violations.append(Violation("exit status", f"redrive exited with 0, and reported {result.stdout}"))

    def rebalance(self, _step: Step, _operation: Operation) -> None:
        # The moves continue after a timeout.
        self.command("queues", "rebalance", "--timeout", "5s", statuses=(0, 1))

    def verify(self, _step: Step, _operation: Operation) -> None:
        self.command("queues", "verify")

    def declare(self, _step: Step, operation: Operation) -> None:
        """Declares exchanges, each of which the next node must find immediately. During a fault, a request may fail."""
        for number in range(DECLARATIONS_DURING_FAULT if self.truth.down else DECLARATIONS):
            path = f"/api/exchanges/%2F/extra-{operation.start}-{number}"
            statuses = (self.inspector.any_node().status("PUT", path, {"type": "fanout"}), self.inspector.any_node().status("GET", path))
            if statuses != (201, 200):
                if not self.truth.down:
                    self.inspector.violations.append(Violation("declaration", f"PUT and GET of {path} returned {statuses}"))
                return

    def try_invalid_policies(self, step: Step, _operation: Operation) -> None:
        for key, value in step.policy.items():
            status = self.inspector.any_node().status("PUT", "/api/policies/%2F/invalid", {"pattern": "^$", "definition": {key: value}})
            # Without a majority, a node cannot even check the login.
            if status != 400 and not (status == 503 and self.truth.down):
                self.inspector.violations.append(Violation("invalid policy", f"a policy with {key} = {value} got the status {status}"))

    def store_offsets(self, step: Step, operation: Operation) -> None:
        # During a fault, the stream may be unavailable for as long as this step lasts.
        if not self.truth.down:
            names = [f"reader-{operation.start}-{number}" for number in range(STORED_OFFSETS)]
            stream.store_offsets(self.cluster.ports[self.inspector.any_node().name], step.queue, names)

    def change_policy(self, step: Step, operation: Operation) -> None:
        name = topology.policy_name(self.plan.queue(step.queue))
        if step.policy:
            file = self.cluster.data / "change.toml"
            file.write_text(topology.policy_text(name, step.queue, step.policy))
            result = self.command("policy", "apply", "--merge", str(file))
        else:
            before = self.policies[step.queue]
            result = self.command("policy", "delete", name, statuses=(0, 1) if before is None else (0,) if before else (1,))
        operation.succeeded = result.returncode == 0
        self.policies[step.queue] = step.policy if operation.succeeded else None

    def switch_primary(self, step: Step, _operation: Operation) -> None:
        queue = self.plan.queue(step.queue)
        is_unchanged = self.policies[step.queue] == queue.policy and not self.truth.drained
        backup = queue.policy["primary-backup"]["nodes"][-1]
        self.command("policy", "primary", topology.policy_name(queue), backup, statuses=(0,) if is_unchanged else (0, 1))

    def disconnect(self, step: Step, operation: Operation) -> None:
        (operation.target,) = step.nodes
        connections = document(self.command("list", "connections"), [])
        for connection in [it for it in connections if it["node"] == operation.target][:CLOSED_CONNECTIONS]:
            # The client may have left meanwhile.
            self.command("disconnect", connection["name"], statuses=(0, 1))

    def replace_shovel(self, step: Step, _operation: Operation) -> None:
        # During a fault, the shovel might not be created again.
        if not self.truth.down:
            self.command("shovel", "delete", step.queue)
            self.add_shovel(step.queue)

    def add_shovel(self, source: str) -> None:
        self.command("parameters", "set", "shovel", source, topology.shovel_parameter(self.plan, source))
