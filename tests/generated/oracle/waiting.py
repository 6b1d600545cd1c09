"""No message waits beside a consumer that has room for it."""

import bisect
from collections.abc import Iterator

from tests.generated.ledger import NEVER, Delivery, Session
from tests.generated.oracle.history import History, Violation
from tests.generated.oracle.journeys import Journeys
from tests.generated.oracle.stays import Stay
from tests.generated.plan import Queue

# The longest wait that a busy machine, a retry delay or the backoff of a dead letter explains.
MAX_WAIT_SECONDS = 20.0
# A client that reads nothing for this long has nothing to read.
READING_SECONDS = 5.0
Interval = tuple[float, float]


def without(interval: Interval, excluded: list[Interval]) -> Iterator[Interval]:
    """The parts of an interval that remain, if they are long enough to matter."""
    start, end = interval
    for first, last in [*sorted(excluded), (end, end)]:
        if min(first, end) - start >= MAX_WAIT_SECONDS:
            yield start, min(first, end)
        start = max(start, last)


def holding(history: History, deliveries: list[Delivery]) -> list[Interval]:
    return [(it.time, min(it.settled, history.sessions[it.session].ended)) for it in deliveries]


def idle_times(history: History, queue: Queue, session: Session) -> Iterator[Interval]:
    """The long intervals in which the consumer held nothing, and nothing entitled the queue to pass it over."""
    rivals = [session]
    if queue.arguments.get("x-single-active-consumer") or any(it.has_groups for it in history.rules(queue.name)):
        # Another consumer, or a message that no consumer accepts, can block this one.
        rivals = history.readers[queue.name]
        if any(history.consumer(it.id).is_selective for it in rivals):
            return
    excluded = [(it.start, it.end) for it in history.faults + history.operations(queue.name, "queues pause")]
    # A retry delay ends late if the clocks were ahead at its start.
    excluded += [(it.start, it.end + it.clock_error) for it in history.ledger.operations if it.clock_error]
    for rival in rivals:
        excluded += holding(history, history.by_session.get(rival.id, []))
    if session.attached < session.ended:
        yield from without((session.attached, min(session.ended, history.ledger.end)), excluded)


def sent_after(history: History, delivery: Delivery) -> float:
    """The earliest time at which the queue can have sent a delivery. A busy client reads up to a prefetch of messages late."""
    deliveries = history.by_session[delivery.session]
    last = first = bisect.bisect_left(deliveries, delivery.time, key=lambda it: it.time)
    prefetch = history.consumer(delivery.session).prefetch
    while first > 0 and last - first < prefetch - 1 and deliveries[first].time - deliveries[first - 1].time < READING_SECONDS:
        first -= 1
    return deliveries[first].time


def ready_times(history: History, queue: Queue, stay: Stay, session: Session, seen: float) -> Iterator[Interval]:
    """The intervals in which the message was certainly available. Each ends with a delivery, which proves that it had not left."""
    deliveries = history.by_queue[queue.name].get(stay.message.id, [])
    since = min(stay.arrived_by, seen)
    if queue.type == "stream":
        own = [it.time for it in deliveries if it.session == session.id]
        yield since, min(own) if own else max((it.time for it in deliveries), default=-NEVER)
        return
    for delivery in deliveries:
        if delivery.time - since >= MAX_WAIT_SECONDS:
            yield since, sent_after(history, delivery)
        since = min(delivery.settled, history.sessions[delivery.session].ended)


def waits(journeys: Journeys) -> Iterator[Violation]:
    history = journeys.history
    sightings = {(it.queue, it.message): it.time for it in reversed(history.ledger.sightings)}
    for queue in history.plan.queues:
        # A link holds the messages that its destination rejects (links.md), and they block their groups.
        destinations = [it.target for it in history.plan.shovels if it.source == queue.name]
        if any(it.rejects for destination in destinations for it in history.rules(destination)):
            continue
        versions = history.rules(queue.name)
        # A dead letter blocks its group until its target has it.
        targets = {target for rules in versions for target in history.dead_letter_targets(rules)}
        can_block = any(it.has_groups for it in versions) and any(it.rejects for target in targets for it in history.rules(target))
        for session in history.readers[queue.name]:
            colour = history.consumer(session.id).colour
            declined = {it.message for it in history.by_session.get(session.id, []) if it.verdict == "decline"}
            for idle_from, idle_until in idle_times(history, queue, session):
                for name, stay in journeys.stays[queue.name].items():
                    is_wanted = colour in (None, stay.message.colour) and name not in declined
                    if not is_wanted or stay.repeats or (can_block and stay.message.group):
                        continue
                    intervals = ready_times(history, queue, stay, session, sightings.get((queue.name, name), NEVER))
                    seconds = max((min(end, idle_until) - max(start, idle_from) for start, end in intervals), default=0)
                    if seconds >= MAX_WAIT_SECONDS:
                        yield Violation("waiting", f"{name} waited {seconds:.0f} s in {queue.name} beside the idle {session.id}")


CHECKS = (waits,)
