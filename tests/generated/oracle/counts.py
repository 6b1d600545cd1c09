"""The counts that each queue reports at the end agree with the ledger; see "Removed messages" in docs/applications/queues.md."""

from collections.abc import Iterator

from tests.generated.ledger import NEVER, Census, Peak, Session, Tally
from tests.generated.oracle.history import History, Violation
from tests.generated.oracle.journeys import Journeys
from tests.generated.oracle.stays import Exit, Stay
from tests.generated.plan import Queue, final_reader


def counted_as(exit: Exit) -> str:
    """With a dead-letter exchange, a message leaves by a move."""
    return "moved" if exit.targets and exit.way != "shovel" else exit.reason


def can_grow(journeys: Journeys, queue: Queue) -> bool:
    """Whether messages can arrive after the last publish."""
    return not all(it.is_direct for it in journeys.stays[queue.name].values())


def can_shrink(journeys: Journeys, queue: Queue) -> bool:
    """Whether a queue without consumers can deliver fewer messages than it has reported."""
    history = journeys.history
    versions = history.rules(queue.name)
    if any(it.max_age is not None or (it.drops_head and can_grow(journeys, queue)) for it in versions):
        return True
    if queue.type == "stream":
        # The count of a stream includes compacted records and those of transactions that no reader gets.
        return any(it.get("cleanup-policy") for it in versions) or journeys.crowds[queue.name].max_extras > 0
    return queue.name in history.shovels or any(it.message.ttl_ms is not None for it in journeys.stays[queue.name].values())


def count_repeats(history: History, sessions: list[Session]) -> int:
    """The redeliveries to these sessions of what an earlier, broken one had received."""
    returned: set[str] = set()
    repeats = 0
    for session in sorted(sessions, key=lambda it: it.opened):
        deliveries = history.by_session.get(session.id, [])
        repeats += sum(it.redelivered and it.message in returned for it in deliveries)
        if session.ending == "broken":
            returned.update(it.message for it in deliveries)
    return repeats


def ready_counts(journeys: Journeys) -> Iterator[Violation]:
    """The final reader gets the messages that were reported as ready, and a queue without consumers has kept its length limit."""
    history = journeys.history
    for census in history.ledger.censuses:
        queue = history.plan.queue(census.queue)
        sessions = [it for it in history.readers[queue.name] if it.client == final_reader(queue).name]
        counts = [len(history.by_session.get(it.id, [])) for it in sessions]
        # Each session reads a stream from its start.
        read = max(counts, default=0) if queue.type == "stream" else sum(counts)
        versions = history.rules(queue.name)
        has_shrunk = census.ready > read and not can_shrink(journeys, queue)
        has_grown = census.ready < read - count_repeats(history, sessions) and not can_grow(journeys, queue)
        if (has_shrunk or has_grown) and not history.may_lose(queue.name, history.ledger.calm_from):
            yield Violation("count", f"{queue.name} reported {census.ready} ready messages, and then delivered {read}")
        if queue.type != "stream" and len(history.readers[queue.name]) == len(sessions) and queue.name not in history.shovels:
            extra = queue.type == "quorum" and any(it.rejects for it in versions)
            limit = max(it.keys.get("max-length", NEVER) for it in versions) + extra
            if census.ready > limit * max(it.keys.get("partitions", 1) for it in versions):
                yield Violation("length limit", f"{queue.name} had {census.ready} ready messages")


def max_count(journeys: Journeys, peak: Peak) -> float:
    """Statistics can be stale, so a count is bounded by all that has entered the queue, whatever has left it."""
    history = journeys.history
    queue = history.plan.queue(peak.queue)
    # Neither a shovel nor the subscription that creates an MQTT queue has a session.
    consumers = 1 + len(history.readers[queue.name]) + sum(it.queue == queue.name for it in history.plan.consumers)
    # After a failover, a consumer may be counted beside its predecessor.
    consumers *= 1 + len(history.ledger.operations)
    if peak.column == "consumers":
        return consumers * max(it.keys.get("partitions", 1) for it in history.rules(queue.name))
    entered = journeys.crowds[queue.name].max_entered(peak.time)
    if queue.type != "stream":
        return entered
    # A stream counts offsets, and an unclean leader skips some (REPLICATION.md §6.3).
    if history.may_lose(queue.name, 0):
        return NEVER
    return entered * consumers if peak.column == "unacked" else entered


def reported_counts(journeys: Journeys) -> Iterator[Violation]:
    """No report has more messages than can have entered the queue, or more consumers than can have subscribed."""
    ledger = journeys.history.ledger
    for peak in [*ledger.peaks, *(Peak(it.queue, "ready", it.ready, ledger.end) for it in ledger.censuses)]:
        if peak.count > (most := max_count(journeys, peak)):
            yield Violation("count", f"{peak.queue} reported {peak.column} = {peak.count}, but at most {most} were possible")


def idle_streams(journeys: Journeys) -> Iterator[Violation]:
    """A stream at its size limit removes messages only for new ones."""
    history = journeys.history
    latest: dict[str, Tally] = {}
    for tally in history.ledger.tallies:
        before = latest.get(tally.queue, tally)
        latest[tally.queue] = tally
        has_grown = tally.messages + sum(tally.removed.values()) != before.messages + sum(before.removed.values())
        removed = tally.removed.get("maxlen", 0) - before.removed.get("maxlen", 0)
        if removed > 0 and not has_grown and not history.may_lose(tally.queue, history.ledger.calm_from):
            yield Violation("retention", f"{tally.queue} removed {removed} messages for its size limit, although it had no new one")


def is_certainly_stored(journeys: Journeys, queue: Queue, stay: Stay) -> bool:
    is_confirmed = stay.arrived_by < NEVER and all(it.reason != "not selected" for it in stay.exits)
    return is_confirmed or stay.message.id in journeys.history.by_queue[queue.name]


def keeps_unroutable(history: History, queue: Queue) -> bool:
    """Whether the queue's final rules defer dead letters that have no route."""
    return queue.type == "quorum" and history.rules(queue.name)[-1].get("dead-letter-strategy") == "at-least-once"


def exit_counts_of(journeys: Journeys, queue: Queue, census: Census) -> Iterator[Violation]:
    stays = list(journeys.stays[queue.name].values())
    extras = journeys.crowds[queue.name].max_extras
    extras += sum(it.max_copies * journeys.max_repeats(queue, it, exit) for it in stays for exit in it.exits if exit.repeats and exit.is_copy)
    # A resent publish or dead letter is counted, but is no message of its own.
    removed = {reason: count for reason, count in census.removed.items() if reason != "repeated"}
    has_temporary_target = any(journeys.history.plan.queue(target).is_temporary
                               for stay in stays for exit in stay.exits for target in exit.targets)
    if has_temporary_target and census.deferred and keeps_unroutable(journeys.history, queue):
        # Their moves cannot end, because the target has been deleted.
        removed["moved"] = removed.get("moved", 0) + census.deferred
    for reason, count in removed.items():
        counted = "moved" if reason == "unroutable" and has_temporary_target else reason
        permitted = sum(any(counted_as(it) == counted for it in stay.exits) for stay in stays)
        if count > (permitted + extras if permitted else 0):
            yield Violation("exit count", f"{queue.name} counts {count} as {reason}, which is permitted for {permitted}")
    if queue.type == "stream":
        return
    stored = [it for it in stays if is_certainly_stored(journeys, queue, it)]
    for reason in {counted_as(exit) for stay in stored for exit in stay.exits}:
        required = sum({counted_as(it) for it in stay.exits} == {reason} for stay in stored)
        count = removed.get(reason, 0) + (removed.get("unroutable", 0) if reason == "moved" else 0)
        if count < required:
            yield Violation("exit count", f"{queue.name} counts {count} as {reason}, but {required} had no other exit")
    total = sum(removed.values())
    if total < len(stored) or total > len(stays) + extras:
        yield Violation("exit count", f"{queue.name} counts {removed}, but had between {len(stored)} and {len(stays) + extras} messages")


def exit_counts(journeys: Journeys) -> Iterator[Violation]:
    """Each message that has left is counted once, under a reason that was permitted for it."""
    history = journeys.history
    for census in history.ledger.censuses:
        if not history.may_lose(census.queue, 0):
            yield from exit_counts_of(journeys, history.plan.queue(census.queue), census)


CHECKS = (ready_counts, reported_counts, idle_streams, exit_counts)
