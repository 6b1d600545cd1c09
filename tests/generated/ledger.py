"""The record of a run, as its clients and its operator saw it. Times are seconds of the monotonic clock."""

import json
import math
from dataclasses import dataclass, field

from tests.generated.plan import Table

NEVER = math.inf


@dataclass
class Session:
    """One connection of a publisher or a consumer."""

    id: str
    client: str
    node: str
    opened: float
    # When the broker confirmed the subscription, or was ready for publishes.
    attached: float = NEVER
    ended: float = NEVER
    # `closed` in order, `dropped` by the client, or `broken` by the broker or the network.
    ending: str = ""
    error: str = ""
    # When it broke. That is after its end if it broke while the client was closing it.
    broke: float = NEVER
    # Its consumer was cancelled, and has then settled all messages that had reached it.
    is_drained: bool = False


@dataclass
class Message:
    id: str
    publisher: str
    # The session of its first transmission.
    session: str
    number: int
    sent: float
    size: int = 20
    answered: float = NEVER
    # One of unknown, confirmed, refused and aborted.
    outcome: str = "unknown"
    is_resent: bool = False
    # The bytes that count towards a queue's `max-length-bytes` besides the body, if its client knows them.
    overhead: int | None = None
    colour: str | None = None
    group: str | None = None
    # For deduplication and compaction.
    key: str | None = None
    priority: int | None = None
    ttl_ms: int | None = None
    delay_ms: int | None = None


@dataclass
class Delivery:
    message: str
    session: str
    time: float
    # None if the protocol has no such flag.
    redelivered: bool | None = False
    is_intact: bool = True
    # `ack`, `forward` and `reject` remove the message. `fail` (basic.reject, AMQP 1.0's delivery-failed), `nack`, `release` and
    # `decline` (AMQP 1.0's undeliverable-here) requeue it.
    verdict: str = ""
    # Taken before the verdict is sent.
    settled: float = NEVER
    # The outcome of the verdict's transaction: unknown, committed or refused. It is empty without one.
    commit: str = ""


@dataclass
class Operation:
    """A fault from its start until the cluster has recovered, a pause until its end, or a command."""

    action: str
    start: float
    end: float = NEVER
    # The nodes that could not serve their clients.
    nodes: list[str] = field(default_factory=list)
    queue: str = ""
    target: str = ""
    # The messages that a command named, or None for all.
    messages: list[str] | None = None
    policy: Table = field(default_factory=dict)
    succeeded: bool = False
    # The error of the clocks, in seconds.
    clock_error: float = 0.0
    # A pause is certain between these times, and a frozen process has run outside them.
    effective_from: float = NEVER
    effective_until: float = NEVER


@dataclass
class Sighting:
    """A browser saw that a message was ready."""

    queue: str
    message: str
    time: float


@dataclass
class Census:
    """The counts that a queue reported before the final reader emptied it, and its exits afterwards."""

    queue: str
    ready: int
    removed: dict[str, int] = field(default_factory=dict)
    # The dead letters that were still waiting for their target afterwards.
    deferred: int = 0


@dataclass
class Tally:
    """The counts that a stream has reported at some time after the last publish."""

    queue: str
    messages: int
    removed: dict[str, int]


@dataclass
class Peak:
    """A count that `warren queues` or its `explain` has reported by that time, and that is higher than the queue's earlier ones."""

    queue: str
    # One of ready, unacked and consumers.
    column: str
    count: int
    time: float


@dataclass
class Ledger:
    """Threads only append to the lists, and change the records that they have added."""

    sessions: list[Session] = field(default_factory=list)
    messages: list[Message] = field(default_factory=list)
    deliveries: list[Delivery] = field(default_factory=list)
    operations: list[Operation] = field(default_factory=list)
    sightings: list[Sighting] = field(default_factory=list)
    censuses: list[Census] = field(default_factory=list)
    tallies: list[Tally] = field(default_factory=list)
    peaks: list[Peak] = field(default_factory=list)
    # From then on there are no publishes, and consumers stay and acknowledge everything.
    calm_from: float = NEVER
    # When the consumers have caught up, and leave.
    calm_until: float = NEVER
    end: float = NEVER

    def to_json_lines(self) -> str:
        """One line for each record, so that a search for a message's ID shows its history."""
        lines = [json.dumps({"calm_from": self.calm_from, "calm_until": self.calm_until, "end": self.end})]
        for records in (self.operations, self.sessions, self.messages, self.deliveries, self.sightings, self.censuses, self.tallies,
                        self.peaks):
            lines += [json.dumps({"record": type(it).__name__} | vars(it)) for it in records]
        return "\n".join(lines) + "\n"

    @classmethod
    def from_json_lines(cls, text: str) -> "Ledger":
        first, *rows = map(json.loads, text.splitlines())
        ledger = cls(**first)
        lists = {Operation: ledger.operations, Session: ledger.sessions, Message: ledger.messages,
                 Delivery: ledger.deliveries, Sighting: ledger.sightings, Census: ledger.censuses, Tally: ledger.tallies,
                 Peak: ledger.peaks}
        kinds = {kind.__name__: kind for kind in lists}
        for row in rows:
            kind = kinds[row.pop("record")]
            lists[kind].append(kind(**row))
        return ledger
