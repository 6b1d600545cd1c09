"""The state of a running program, as far as the guards need it.

It predicts nothing: it follows the observations on which both brokers have agreed.
"""

import collections
import copy
import dataclasses
import math
import re

from tests.differential.comparison import Event, Observations, identity
from tests.differential.program import BODY_SIZE, Step, Table, connection_of

# A policy with one of these keys does not match a queue of that type. Only the keys that the generator uses are listed.
UNSUPPORTED_KEYS = {
    "classic": {"max-age", "stream-max-segment-size-bytes", "delivery-limit", "dead-letter-strategy", "max-in-memory-length"},
    "quorum": {"max-age", "stream-max-segment-size-bytes", "queue-mode"},
    "stream": set(),
}
# The share of its limits at which a quorum queue of RabbitMQ accepts publishes again.
RESUME_SHARE = 0.8
# An upper bound for the bytes that the bare message of AMQP 1.0 adds to its body. Both brokers count them towards a limit.
AMQP10_OVERHEAD = 64


@dataclasses.dataclass
class Queue:
    name: str
    kind: str
    # The arguments without the prefix `x-`.
    keys: Table
    # The connection of an exclusive queue.
    owner: str | None
    auto_delete: bool
    ready: int = 0
    # Whether the queue has been above its limit, and not yet back at `RESUME_SHARE`.
    was_full: bool = False
    # The order in which the messages were first delivered. In a quorum queue, that is their position.
    positions: dict[tuple[str, str], int] = dataclasses.field(default_factory=dict)
    # The positions of the requeued messages that may still be ready.
    returned: list[int] = dataclasses.field(default_factory=list)
    # By position: the number of the step that first delivered the message, and the stream of that observation.
    origins: dict[int, tuple[int, str]] = dataclasses.field(default_factory=dict)

    def is_ascending(self, positions: list[int]) -> bool:
        """Whether these messages are certainly in the queue's order. The order between the streams of one step is unknown."""
        # A held message can be from an earlier queue of the same name.
        origins = {self.origins[position] for position in positions if position in self.origins}
        return positions == sorted(positions) and len(origins) == len({step for step, _ in origins})


@dataclasses.dataclass
class Consumer:
    tag: str
    client: str
    # None for an MQTT subscription.
    queue: str | None
    # 0 means no limit.
    prefetch: int
    priority: int
    no_ack: bool
    exclusive: bool


@dataclasses.dataclass(frozen=True)
class Delivery:
    """An unacknowledged message."""

    # The stream of observations, and the delivery's number in it.
    source: str
    number: int
    client: str
    queue: str | None
    position: int
    # The number of `expire` steps before the delivery.
    period: int


class State:
    def __init__(self) -> None:
        self.queues: dict[str, Queue] = {}
        # The exchanges that certainly accept a publish.
        self.exchanges = {"", "amq.topic"}
        # The bodies of the policies, by route and name.
        self.policies: dict[tuple[str, str], Table] = {}
        self.consumers: dict[str, Consumer] = {}
        self.held: list[Delivery] = []
        self.delivered: collections.Counter[str] = collections.Counter()
        self.clients: set[str] = set()
        # The channels in transaction mode, and whether they have uncommitted publishes.
        self.transactions: dict[str, bool] = {}
        self.largest_body = BODY_SIZE
        self.period = 0
        self.steps = 0

    def policy_of(self, queue: Queue, route: str) -> Table:
        """The definition of the policy that applies by RabbitMQ's rules."""
        matching = [body for (its_route, _), body in self.policies.items()
                    if its_route == route
                    and re.search(body["pattern"], queue.name)
                    and body["apply-to"] in ("all", "queues", f"{queue.kind}_queues")
                    and UNSUPPORTED_KEYS[queue.kind].isdisjoint(body["definition"])]
        return max(matching, key=lambda body: body["priority"])["definition"] if matching else {}

    def with_policy(self, step: Step) -> "State":
        """The state in which a `policy` step has succeeded, and has not yet affected any message."""
        changed = copy.copy(self)
        policies = self.policies | {(step.arguments["route"], step.arguments["name"]): step.arguments["body"]}
        changed.policies = {key: body for key, body in policies.items() if body}
        return changed

    def values(self, queue: Queue, key: str) -> list:
        """The values of a key in the operator policy, the policy and the arguments, in this order."""
        sources = (self.policy_of(queue, "operator-policies"), self.policy_of(queue, "policies"), queue.keys)
        return [source[key] for source in sources if key in source]

    def overflow(self, queue: Queue) -> str:
        if queue.kind == "classic" and "overflow" in queue.keys:
            return queue.keys["overflow"]
        return next(iter(self.values(queue, "overflow")), "drop-head")

    def capacity(self, queue: Queue, share: float = 1) -> float:
        """The number of messages that certainly fit into a share of the queue's limits."""
        lengths = [int(limit * share) for limit in self.values(queue, "max-length")]
        lengths += [int(limit * share) // self.largest_body for limit in self.values(queue, "max-length-bytes")]
        return min(lengths, default=math.inf)

    def consumers_of(self, queue: str | None) -> list[Consumer]:
        return [consumer for consumer in self.consumers.values() if consumer.queue == queue]

    def room(self, consumer: Consumer) -> float:
        """The number of further messages that a consumer takes."""
        source = f"consumer {consumer.tag}"
        if not consumer.prefetch:
            return math.inf
        if consumer.client == "amqp10":
            return consumer.prefetch - self.delivered[source]
        return consumer.prefetch - sum(delivery.source == source for delivery in self.held)

    def covered_by(self, step: Step) -> list[Delivery]:
        """The deliveries that a `settle` step settles, after the guards have selected one."""
        on_channel = [delivery for delivery in self.held if delivery.client == step.client]
        if step.arguments["all"]:
            return on_channel
        index = [[delivery.source, delivery.number] for delivery in on_channel].index(step.arguments["delivery"])
        return on_channel[:index + 1] if step.arguments["multiple"] else [on_channel[index]]

    def advance(self, step: Step, seen: Observations) -> None:
        """Applies a step that has run, and its observations."""
        self.steps += 1
        self.clients |= {step.client, connection_of(step.client)}
        closed = [stream.split()[1] for stream in seen if stream.startswith("closed ")]
        if not any(belongs_to(step.client, client) for client in closed):
            self.apply(step, seen)
        for client in closed:
            self.forget(client)
        for stream, events in seen.items():
            if stream.startswith(("consumer ", "get ")):
                for event in events:
                    self.receive(step, stream, event)
        for queue in list(self.queues.values()):
            for count in seen.get(f"queue {queue.name}", []):
                self.update(queue, count)

    def apply(self, step: Step, seen: Observations) -> None:
        """Applies a step that has not closed its channel."""
        arguments = step.arguments
        match step.operation:
            case "queue.declare":
                keys = {key.removeprefix("x-"): value for key, value in arguments["arguments"].items()}
                owner = connection_of(step.client) if arguments.get("exclusive") else None
                queue = Queue(arguments["queue"], keys["queue-type"], keys, owner, arguments.get("auto_delete", False))
                self.queues.setdefault(queue.name, queue)
            case "exchange.declare" if not arguments.get("auto_delete") and not arguments.get("internal"):
                self.exchanges.add(arguments["exchange"])
            case "exchange.delete":
                self.exchanges.discard(arguments["exchange"])
            case "policy" if seen["reply"][0]["status"] < 300:
                self.policies = self.with_policy(step).policies
            case "consume":
                self.consumers[arguments["tag"]] = Consumer(
                    arguments["tag"], step.client, arguments.get("queue"), arguments["prefetch"], arguments.get("priority", 0),
                    arguments.get("no_ack", False), arguments.get("exclusive", False))
            case "cancel":
                del self.consumers[arguments["tag"]]
            case "publish":
                overhead = AMQP10_OVERHEAD if step.client == "amqp10" else 0
                self.largest_body = max(self.largest_body, arguments.get("size", BODY_SIZE) + overhead)
                if step.client in self.transactions:
                    self.transactions[step.client] = True
            case "tx.select":
                self.transactions.setdefault(step.client, False)
            case "tx.commit" | "tx.rollback":
                self.transactions[step.client] = False
            case "settle" if arguments["then"] != "tx.rollback":
                self.release(self.covered_by(step), arguments["outcome"] == "requeue")
            case "basic.recover":
                self.release([delivery for delivery in self.held if delivery.client == step.client], is_requeued=True)
            case "expire":
                self.period += 1

    def release(self, deliveries: list[Delivery], is_requeued: bool) -> None:
        for delivery in deliveries:
            self.held.remove(delivery)
            if is_requeued and delivery.queue in self.queues:
                self.queues[delivery.queue].returned.append(delivery.position)

    def forget(self, closed: str) -> None:
        """Applies the end of a channel or connection."""
        self.release([delivery for delivery in self.held if belongs_to(delivery.client, closed)], is_requeued=True)
        self.consumers = {tag: consumer for tag, consumer in self.consumers.items() if not belongs_to(consumer.client, closed)}
        self.transactions = {client: it for client, it in self.transactions.items() if not belongs_to(client, closed)}
        self.clients = {client for client in self.clients if not belongs_to(client, closed)}

    def receive(self, step: Step, source: str, event: Event) -> None:
        kind, name = source.split()
        if "body" not in event:
            if kind == "consumer":
                self.consumers.pop(name, None)
            return
        number = self.delivered[source]
        self.delivered[source] += 1
        if kind == "get":
            client = step.client
            queue_name = name
            no_ack = step.arguments.get("no_ack", True)
        elif name in self.consumers:
            client = self.consumers[name].client
            queue_name = self.consumers[name].queue
            no_ack = self.consumers[name].no_ack
        else:
            return
        position = 0
        if queue := self.queues.get(queue_name):
            # A dead letter that comes back to its queue has another position.
            position = queue.positions.setdefault(identity(event), len(queue.positions))
            queue.origins.setdefault(position, (self.steps, source))
            queue.returned = [other for other in queue.returned if other > position]
        if not no_ack:
            self.held.append(Delivery(source, number, client, queue_name, position, self.period))

    def update(self, queue: Queue, count: Event) -> None:
        if count.get("error") == 404:
            del self.queues[queue.name]
            return
        queue.ready = count.get("ready", 0)
        if not queue.ready:
            queue.returned.clear()
        if queue.ready > self.capacity(queue):
            queue.was_full = True
        elif queue.ready <= self.capacity(queue, RESUME_SHARE):
            queue.was_full = False


def belongs_to(client: str, closed: str) -> bool:
    """Whether a client ends with a channel or connection."""
    return closed in (client, connection_of(client))
