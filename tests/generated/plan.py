"""The description of one run: its cluster, queues, routes, clients and the operator's steps."""

import dataclasses
import json
from dataclasses import dataclass, field
from typing import Any

Table = dict[str, Any]
# Mirrored queues that only check whether the cluster serves during a fault.
PROBES = ("probe-1", "probe-2", "probe-3")


@dataclass
class Machines:
    """The size and the options of the cluster."""

    nodes: int = 3
    threads: int = 1
    memory_mib: int = 1024
    # All nodes share one core.
    is_pinned: bool = False
    lease: str = "600ms"
    semantics: str = "rabbitmq-4.2"
    snapshot_interval: int = 5000
    # The seed of the delays that the nodes inject where their tasks race.
    delays: int | None = None
    is_simulated: bool = False
    # The plan can set each node's wall clock. Outside the simulator, that needs libfaketime.
    has_own_clocks: bool = False

    @property
    def names(self) -> list[str]:
        return [f"node-{number}" for number in range(1, self.nodes + 1)]


@dataclass
class Queue:
    """A queue or a stream. Its policies are tables of a policy file, without the name and the pattern."""

    name: str
    type: str = "classic"
    # One of durable, transient, exclusive, auto-delete, mqtt-session and mqtt-shared.
    lifetime: str = "durable"
    arguments: Table = field(default_factory=dict)
    policy: Table = field(default_factory=dict)
    operator_policy: Table = field(default_factory=dict)
    # The first level of the topics that an MQTT queue subscribes to.
    topic: str = ""

    @property
    def is_temporary(self) -> bool:
        """Whether the queue can end with its only consumer, which then declares it again."""
        return self.lifetime in ("transient", "exclusive", "auto-delete")


@dataclass
class Route:
    """An exchange and a key that lead to all `queues`."""

    # An exchange type, or one of default, amq.topic, alternate, alternate-policy, alternate-definition and chain.
    kind: str
    exchange: str
    key: str
    queues: list[str]


@dataclass
class Shovel:
    source: str
    target: str
    # Defined by the source's policy instead of a parameter.
    is_policy: bool = False
    # The parameter's `x-stream-offset`, if the source is a stream.
    offset: str | None = None


@dataclass
class Publisher:
    name: str
    protocol: str
    route: Route
    node: int = 0
    # One of confirm, transaction, resend (numbered publishes), qos1 and qos2.
    style: str = "confirm"
    # The messages that are sent before their confirms are awaited.
    batch: int = 1
    pause: float = 0.05
    max_messages: int = 1000
    sizes: list[int] = field(default_factory=lambda: [20])
    # The optional attributes that its messages may have; see `ledger.Message`.
    attributes: list[str] = field(default_factory=list)
    # The number of seconds after which it first connects to the next node.
    reconnect_after: float | None = None


@dataclass
class Consumer:
    name: str
    protocol: str
    queue: str
    node: int = 0
    # One of consume, no-ack, get and transaction.
    style: str = "consume"
    # The queue to which its transactions publish the messages with the verdict `forward`.
    forwards_to: str = ""
    prefetch: int = 10
    # The weights of its verdicts; see `ledger.Delivery`.
    verdicts: dict[str, int] = field(default_factory=lambda: {"ack": 1})
    # The messages that it collects before it settles them.
    batch: int = 1
    work_time: float = 0.0
    # It keeps this many messages of each session unsettled, until it leaves or the run calms down.
    hoards: int = 0
    # The value of the header `colour` that its selector accepts.
    colour: str | None = None
    priority: int | None = None
    starts_after: float = 0.0
    reconnect_after: float | None = None
    # It leaves with the protocol's handshake (`close`), without it (`drop`), or settles all messages after a `cancel`.
    leaves_by: str = "close"

    @property
    def is_selective(self) -> bool:
        """Whether a queue may have to keep some messages from it."""
        return bool(self.colour) or "decline" in self.verdicts


@dataclass
class Step:
    """An action of the operator. An action that is undone afterwards, such as a kill, can enclose another."""

    action: str
    delay: float = 0.0
    nodes: list[str] = field(default_factory=list)
    queue: str = ""
    target: str = ""
    policy: Table = field(default_factory=dict)
    duration: float = 0.0
    # The size of a delay, a pause or a clock's error.
    millis: int = 0
    during: "Step | None" = None
    # The same command for further queues. The reports are checked after the last one.
    more: "list[Step]" = field(default_factory=list)


@dataclass
class Plan:
    """Dead letters, shovels and moves lead only to later `queues`, and no route reaches a queue twice."""

    seed: int
    machines: Machines = field(default_factory=Machines)
    queues: list[Queue] = field(default_factory=list)
    idle_queues: int = 0
    # The queues are created by an import of definitions instead of declarations.
    imports_queues: bool = False
    routes: list[Route] = field(default_factory=list)
    shovels: list[Shovel] = field(default_factory=list)
    publishers: list[Publisher] = field(default_factory=list)
    consumers: list[Consumer] = field(default_factory=list)
    steps: list[Step] = field(default_factory=list)
    # The steps between counting the remaining messages and reading them. None of them may change a count.
    idle_steps: list[Step] = field(default_factory=list)

    def queue(self, name: str) -> Queue:
        return next(queue for queue in self.queues if queue.name == name)

    def to_json(self) -> str:
        """One line for each queue, client and step."""
        lines = []
        for name, value in dataclasses.asdict(self).items():
            if isinstance(value, list):
                items = ",".join(f"\n    {json.dumps(item)}" for item in value)
                lines.append(f'  "{name}": [{items}]')
            else:
                lines.append(f'  "{name}": {json.dumps(value)}')
        return "{\n" + ",\n".join(lines) + "\n}"


def final_reader(queue: Queue) -> Consumer:
    """The consumer that takes a queue's remaining messages at the end of a run."""
    return Consumer(f"final-{queue.name}", "amqp091", queue.name, prefetch=100)
