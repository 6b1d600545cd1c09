"""The observations of the drill's clients, and the guarantees that they must satisfy."""

import collections
import dataclasses
from typing import NamedTuple


class Message(NamedTuple):
    """A publisher's numbered message, or a device's will."""

    sender: str
    number: int
    qos: int


@dataclasses.dataclass
class History:
    # The messages that were sent, or registered as wills.
    sent: set = dataclasses.field(default_factory=set)
    # The acknowledged messages, and the wills of connections that ended without DISCONNECT.
    due: set = dataclasses.field(default_factory=set)
    # The wills of connections that ended with DISCONNECT.
    discarded: set = dataclasses.field(default_factory=set)
    # The messages of each subscriber in order of arrival. Members of a shared subscription have one list.
    received: dict = dataclasses.field(default_factory=lambda: collections.defaultdict(list))
    # For each new subscription: the highest number that was acknowledged or delivered before, and the retained number.
    retained: list = dataclasses.field(default_factory=list)
    # Violations that a client recognizes without the other clients' histories.
    defects: list = dataclasses.field(default_factory=list)


def check(history):
    """Returns the cases of each kind of violation. The subscribers `shared` and `direct` have weaker guarantees."""
    found = collections.defaultdict(list)
    for name, messages in history.received.items():
        counts = collections.Counter(messages)
        latest = {}
        for message, count in counts.items():
            checks = {
                "a message was never sent": message not in history.sent,
                "a discarded will was published": message in history.discarded,
                "a QoS 2 message was duplicated": count > 1 and message.qos == 2 and name != "shared",
                "a publisher's order changed": message.number < latest.get(message.sender, 0) and name not in ("shared", "direct"),
            }
            latest[message.sender] = message.number
            for kind in filter(checks.get, checks):
                found[kind].append((name, message))
        for message in sorted(history.due - counts.keys()) if name != "direct" else ():
            found["a will is missing" if message.sender.startswith("device") else "a message was lost"].append((name, message))
    if stale := [(floor, number) for floor, number in history.retained if number < floor]:
        found["a retained value was stale"] = stale
    if history.defects:
        found["the server violated the protocol"] = history.defects
    return dict(found)
