"""Observations, and their comparison. The functions here name the values that are not compared exactly."""

import re
from collections.abc import Iterable, Iterator
from http import HTTPStatus
from typing import Any, NamedTuple

from tests.conformance.wire import Typed

# The fields of a reply, a message or a count. Nested values have paths such as `headers.x-death.0.reason`.
Event = dict[str, Any]
# The events of one step by stream, such as `reply`, `confirm 3`, `consumer c7` or `queue q0`. Only the order in a stream is defined.
Observations = dict[str, list[Event]]
# The stream of missing replies and refused connections. They are differences even if both brokers have them.
FAILURE = "failure"
INTERNAL_ERROR = 541
MQTT_SERVER_BUSY = 0x89
DEATH_FIELD = re.compile(r"\w+\.(x-last-death-queue|(x-death|x-opt-deaths)\.\d+\.count)")


class Difference(NamedTuple):
    """A stream whose events differ."""

    stream: str
    reference: list[Event]
    subject: list[Event]

    def fields(self) -> list[str]:
        """The fields that differ, or `events` if their number does."""
        if len(self.reference) != len(self.subject):
            return ["events"]
        pairs = zip(self.reference, self.subject, strict=True)
        fields = {field for ours, theirs in pairs for field in ours | theirs if ours.get(field) != theirs.get(field)}
        return ["body"] if "body" in fields else sorted(fields)

    def signature(self) -> str:
        """The same text for differences that look alike."""
        return f"{self.stream.split()[0]}: {' '.join(self.fields()[:3])}"

    def describe(self) -> str:
        fields = self.fields()
        sides = (self.reference, self.subject)
        shown = None
        if fields not in (["events"], ["body"]):
            sides = zip(*[(ours, theirs) for ours, theirs in zip(*sides, strict=True) if ours != theirs], strict=True)
            shown = fields
        reference, subject = (summary(events, shown) for events in sides)
        return f"{self.stream}\n  reference: {reference}\n  subject:   {subject}"


def summary(events: Iterable[Event], fields: list[str] | None = None) -> str:
    """Events on one line. A message shows its body, `*` if it is redelivered, and the given fields."""
    words = []
    for event in events:
        if "body" in event:
            details = {field: event.get(field) for field in fields or []}
            words.append(f"{event['body']}{'*' if event.get('redelivered') else ''}{details or ''}")
        else:
            words.append(" ".join(f"{field}={value}" for field, value in event.items()))
    return ", ".join(words) or "nothing"


def flatten(value: Any, path: str = "") -> Iterator[tuple[str, Any]]:
    """The leaves of a decoded value. A value in an AMQP 0-9-1 table keeps its type."""
    if isinstance(value, Typed):
        yield from flatten(value.value if value.type in "FA" else f"{value.type} {value.value}", path)
    elif isinstance(value, dict | list | tuple):
        for key, inner in value.items() if isinstance(value, dict) else enumerate(value):
            yield from flatten(inner, f"{path}.{key}" if path else str(key))
    else:
        yield path, value.decode(errors="backslashreplace") if isinstance(value, bytes) else value


def normalize(fields: dict[str, Any]) -> Event:
    """The comparable form of an event."""
    event = dict(flatten(fields))
    for field in event:
        if "death" in field and field.endswith("time"):
            event[field] = "a time"
    # Warren keeps the reply texts of RabbitMQ 3.10, so the code and the failed method are compared. An internal error needs its text.
    if event.get("reply_code") != INTERNAL_ERROR:
        event.pop("reply_text", None)
    # RabbitMQ converts the former `expiration` of a dead letter for AMQP 1.0 consumers, although it no longer applies.
    if "annotations.x-first-death-queue" in event:
        event.pop("header.ttl", None)
    return event


def identity(message: Event) -> tuple[str, str]:
    """The body of a message and its deaths, in the same form for all protocols. Each death makes it another message."""
    values = [str(value).split()[-1] for field, value in message.items() if DEATH_FIELD.fullmatch(field)]
    # STOMP has no counts, so a count of 1 is omitted.
    return message["body"], " ".join(sorted(value for value in values if value != "1"))


def normalize_first_delivery(message: Event) -> None:
    """A quorum queue of RabbitMQ reports the failed deliveries of a dead letter's former quorum queue, but only at the first delivery."""
    if not any("x-first-death-queue" in field for field in message):
        return
    message.pop("annotations.x-delivery-count", None)
    if message.pop("headers.x-delivery-count", None):
        message["redelivered"] = False


def counts(kind: str, ready: int, consumers: int) -> Event:
    """The comparable part of `queue.declare-ok`.

    RabbitMQ updates a stream's counts every few seconds. The consumers of its quorum queues include each unsettled `basic.get`.
    """
    return {"classic": {"ready": ready, "consumers": consumers}, "quorum": {"ready": ready}, "stream": {}}[kind]


def compare(reference: Observations, subject: Observations, after_fault: bool = False) -> list[Difference]:
    """The streams that differ, with the counts of the queues last. `after_fault` means that the subject may have changed leaders."""
    differences = []
    for stream in sorted(reference.keys() | subject.keys(), key=lambda name: (name != FAILURE, name.startswith("queue"), name)):
        ours = reference.get(stream, [])
        theirs = subject.get(stream, [])
        if after_fault and len(ours) == len(theirs):
            theirs = [without_failover_flag(*pair) for pair in zip(ours, theirs, strict=True)]
        if ours != theirs or stream == FAILURE:
            differences.append(Difference(stream, ours, theirs))
    return differences


def is_catalog_outage(difference: Difference) -> bool:
    """Whether Warren has refused a step because its catalog did not respond, as during an election on an overloaded machine."""
    return any("the catalog cannot be written" in event.get("reply_text", "")
               or event.get("status") == HTTPStatus.SERVICE_UNAVAILABLE
               or event.get("reason") == MQTT_SERVER_BUSY
               for event in difference.subject)


def without_failover_flag(reference: Event, subject: Event) -> Event:
    """A new leader may set `redelivered` on a message that was never delivered, but must not clear it."""
    if reference.get("redelivered") is False and subject.get("redelivered") is True:
        return subject | {"redelivered": False}
    return subject
