"""The faults of a simulated plan that leave all nodes running; see REPLICATION.md §6.13 and §6.14."""

import contextlib
import itertools
import time
from collections.abc import Iterator

from tests.generated import simulation
from tests.generated.clients import amqp091, base
from tests.generated.inspector import Failed
from tests.generated.ledger import Message
from tests.generated.plan import PROBES, Publisher, Route, Step
from tests.support.cluster import Node

# A fault of a minority must stop no mirrored queue for longer than this.
SERVICE_SECONDS = 30


def paths_of(step: Step, nodes: list[str]) -> list[tuple[str, str]]:
    """The directions that a fault of the network applies to."""
    if step.action == "cut link":
        return list(itertools.permutations(step.nodes))
    (node,) = step.nodes
    sent = [(node, other) for other in nodes if other != node]
    received = [(other, node) for other in nodes if other != node]
    return {"drop sent": sent, "drop received": received}.get(step.action, sent + received)


@contextlib.contextmanager
def injected(step: Step, nodes: list[str]) -> Iterator[None]:
    """Applies the step's fault during a block, and proves that it has had an effect."""
    machine_faults = {"freeze": {"is_frozen": True}, "slow disk": {"sync_ms": step.millis},
                      "starve": {"run_ms": 50, "pause_ms": step.millis}}.get(step.action)
    path_faults = {"delay_ms": step.millis} if step.action == "slow network" else {"is_cut": True}
    machines = step.nodes if machine_faults else []
    paths = [] if machine_faults else paths_of(step, nodes)
    started = time.monotonic()
    for machine in machines:
        simulation.set_machine(machine, **machine_faults)
    for path in paths:
        simulation.set_path(*path, **path_faults)
    try:
        yield
    finally:
        effects = sum(map(simulation.set_machine, machines)) + sum(itertools.starmap(simulation.set_path, paths))
    # A short fault may meet no packet and no write.
    if not effects and time.monotonic() - started > 5:
        raise Failed(f"{step.action} of {step.nodes} has had no effect")


def await_service(node: Node, when: str) -> None:
    """Each probe queue must confirm a publish through this healthy node."""
    deadline = time.monotonic() + SERVICE_SECONDS
    for queue in PROBES:
        sender = amqp091.Sender({"amqp": node.port}, Publisher("probe", "amqp091", Route("default", "", queue, [queue])))
        message = Message("probe", "probe", "", 0, time.monotonic())
        try:
            sender.send([message], commits=True)
        except base.Broken as error:
            raise Failed(f"{when}, a publish to {queue} through {node.name} has failed: {error}") from None
        finally:
            sender.drop()
        if message.outcome != "confirmed" or message.answered > deadline:
            waited = message.answered - message.sent
            raise Failed(f"{when}, a publish to {queue} through {node.name} was {message.outcome} after {waited:.0f} s")
