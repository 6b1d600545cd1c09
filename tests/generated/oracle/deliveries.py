"""When a message may be delivered, and delivered again."""

import collections
import itertools
from collections.abc import Iterator

from tests.generated.ledger import NEVER, Delivery, Operation
from tests.generated.oracle.history import REMOVING, History, Violation
from tests.generated.oracle.journeys import CLOCK_SLACK, Journeys
from tests.generated.oracle.stays import Stay
from tests.generated.plan import Queue

# An `x-cache-ttl` of at least this length outlasts a run.
LONG_CACHE_MS = 600_000
# A message with a TTL of 0 may still go to a consumer that arrives with it.
EXPIRY_SLACK = 1.0


def single_copies(journeys: Journeys) -> Iterator[tuple[Queue, list[Delivery]]]:
    """The deliveries of each message of which a queue, other than a stream, can have had only one copy."""
    history = journeys.history
    for queue in history.plan.queues:
        for name, deliveries in history.by_queue[queue.name].items():
            stay = journeys.stays[queue.name].get(name)
            if queue.type != "stream" and stay and not stay.repeats and not history.may_lose(queue.name, stay.message.sent):
                yield queue, deliveries


def is_held(history: History, delivery: Delivery, time: float) -> bool:
    """Whether the consumer certainly still had the message at that time."""
    session = history.sessions[delivery.session]
    return min(delivery.settled, session.ended) > time and not history.is_disturbed(session, session.opened, time)


def may_be_read_late(history: History, delivery: Delivery, successor: Delivery) -> bool:
    """Whether the delivery may have waited in its client while the broker took it back and made the other, which was read first."""
    session = history.sessions[delivery.session]
    if successor.redelivered is False or session.opened > successor.time:
        return False
    if not delivery.redelivered and history.is_disturbed(session, session.opened, delivery.time):
        return True
    # A marked delivery could also be a real duplicate, so it must have had the time to leave its queue before the fault.
    message = history.messages.get(delivery.message)
    possible_from = max(session.opened, message.sent if message else NEVER)
    if any(possible_from < it.start < successor.time and session.node in it.nodes for it in history.faults):
        return True
    return session.ending != "closed" and history.may_be_dismissed(session, successor.time)


def duplicates(journeys: Journeys) -> Iterator[Violation]:
    """Guarantees 4 and 6, and "Dead letters" in docs/applications/queues.md: a message returns only after a requeue, and is marked."""
    history = journeys.history
    for queue, deliveries in single_copies(journeys):
        name = deliveries[0].message
        for earlier, later in itertools.pairwise(deliveries):
            where = f"{name} from {queue.name} to {earlier.session}, and again to {later.session}"
            if may_be_read_late(history, later, earlier):
                continue
            if earlier.verdict in REMOVING and history.is_certain(earlier):
                yield Violation("duplicate", f"{where} after its {earlier.verdict}")
            elif is_held(history, earlier, later.time):
                yield Violation("duplicate", f"{where} while it was unacknowledged")
        # A client can read its deliveries late, so any one of them may have been the first.
        if sum(it.redelivered is False for it in deliveries) > 1:
            verdicts = [it.verdict for it in deliveries]
            yield Violation("unmarked", f"{queue.name} delivered {name} more than once without `redelivered`; verdicts: {verdicts}")


def declines(journeys: Journeys) -> Iterator[Violation]:
    """A link does not receive a message again that it has declined, even after a failover; see docs/applications/amqp10.md."""
    history = journeys.history
    for queue, deliveries in single_copies(journeys):
        declining = set()
        for delivery in deliveries:
            session = history.sessions[delivery.session]
            if session.id in declining and not history.is_disturbed(session, session.opened, delivery.time):
                yield Violation("declined", f"{queue.name} delivered {delivery.message} to {session.id}, which had declined it")
            if delivery.verdict == "decline":
                declining.add(session.id)


def duplicate_keys(journeys: Journeys) -> Iterator[Violation]:
    """A deduplicating queue stores no publish whose key it knows."""
    history = journeys.history
    for queue in history.plan.queues:
        arguments = queue.arguments
        remembers = arguments.get("x-cache-ttl", 0) >= LONG_CACHE_MS and "x-cache-size" not in arguments
        if not remembers or queue.is_temporary or history.may_lose(queue.name, 0):
            continue
        is_partitioned = any(it.is_partitioned for it in history.rules(queue.name))
        stays = [it for name, it in journeys.stays[queue.name].items() if name in history.by_queue[queue.name] and it.is_direct]
        keys = collections.Counter((it.message.key, it.message.group if is_partitioned else None) for it in stays if it.message.key)
        for (key, _), count in keys.items():
            if count > 1:
                yield Violation("deduplication", f"{queue.name} delivered {count} messages with the key {key}")


def retries(journeys: Journeys) -> Iterator[Violation]:
    """Delivery limits and retry delays; see docs/applications/queues.md and scheduled.md."""
    history = journeys.history
    for queue, deliveries in single_copies(journeys):
        versions = history.rules(queue.name)
        is_recent = queue.type == "quorum" and history.plan.machines.semantics == "rabbitmq-4.3"
        counted = ("fail",) if is_recent else ("fail", "nack")
        limits = [it.delivery_limit for it in versions]
        is_delayed = all(it.get("delayed-retry-type") in (None, "all") for it in versions)
        delay = min(it.keys.get("delayed-retry-min", 0) for it in versions) / 1000 if is_delayed else 0
        returns = 0
        for earlier, later in itertools.pairwise(deliveries):
            if not history.is_certain(earlier):
                continue
            returns += earlier.verdict in counted
            if None not in limits and earlier.verdict in counted and returns > max(limits):
                yield Violation("delivery limit", f"{queue.name} delivered {later.message} after {returns} returns")
            slack = CLOCK_SLACK + history.clock_gain(earlier.settled, later.time)
            if earlier.verdict in ("fail", "nack") and earlier.settled <= later.time < earlier.settled + delay - slack:
                yield Violation("early", f"{queue.name} delivered {later.message} {later.time - earlier.settled:.3f} s after its requeue")


def expiries(journeys: Journeys) -> Iterator[Violation]:
    """A message expires on time. A client can read late, so only a session that began after the expiry proves the contrary."""
    history = journeys.history
    for queue, deliveries in single_copies(journeys):
        stay = journeys.stays[queue.name][deliveries[0].message]
        message = stay.message
        lifetime = max(NEVER if it.max_age is None else it.max_age for it in history.rules(queue.name, message.sent))
        if message.ttl_ms is not None:
            lifetime = min(lifetime, message.ttl_ms / 1000)
        # MQTT resends a message even if it has expired.
        opened = history.sessions[deliveries[-1].session].opened
        if not queue.topic and opened > stay.arrived_by + lifetime + EXPIRY_SLACK + history.clock_lag(opened):
            yield Violation("expired", f"{queue.name} delivered {message.id} to {deliveries[-1].session} after its TTL of {lifetime} s")


def pauses(journeys: Journeys) -> Iterator[Violation]:
    """A paused queue delivers nothing. Only messages that were published during the pause cannot have been on their way."""
    history = journeys.history
    for queue, delivered in history.by_queue.items():
        for pause in history.operations(queue, "queues pause"):
            for name, deliveries in delivered.items():
                message = history.messages.get(name)
                if message and message.sent > pause.effective_from and deliveries[0].time < pause.effective_until:
                    yield Violation("paused", f"{queue} delivered {name} to {deliveries[0].session} during a pause")


def was_removed(history: History, stay: Stay, command: Operation) -> bool:
    """Whether a successful command has certainly removed the only copy of a message, and no consumer can have held it."""
    message = stay.message
    if command.action == "queues purge":
        # A message may be waiting for the target of an earlier move.
        is_affected = stay.arrived_by < command.start and not message.is_resent and all(it.way != "move" for it in stay.exits)
    else:
        is_affected = message.id in (command.messages or [])
    # The broker may send a message to a consumer that has just left, and take it back after the command.
    return is_affected and all(it.opened > command.end or history.horizon(it.ended) < message.sent for it in history.readers[command.queue])


def removals(journeys: Journeys) -> Iterator[Violation]:
    """A queue does not deliver the ready messages that an operator has purged, deleted or moved."""
    history = journeys.history
    for queue, deliveries in single_copies(journeys):
        # The ledger has no sessions of a shovel, or of the subscription that creates an MQTT queue.
        if queue.name in history.shovels or queue.topic:
            continue
        stay = journeys.stays[queue.name][deliveries[0].message]
        for command in history.operations(queue.name, "queues purge", "queues delete-messages", "queues move"):
            if command.succeeded and deliveries[-1].time > command.end and was_removed(history, stay, command):
                yield Violation("removed", f"{queue.name} delivered {stay.message.id} to {deliveries[-1].session} after `{command.action}`")


def prefetches(journeys: Journeys) -> Iterator[Violation]:
    """A consumer holds no more than its prefetch or credit, also after a failover. Partitions may exceed it."""
    history = journeys.history
    for name, deliveries in history.by_session.items():
        consumer = history.consumer(name)
        session = history.sessions[name]
        if consumer.protocol not in ("amqp091", "amqp10", "stomp") or consumer.style not in ("consume", "transaction"):
            continue
        if any(it.is_partitioned for it in history.rules(consumer.queue)) or history.may_lose(consumer.queue, session.opened):
            continue
        # A message that an operator removes no longer uses the prefetch of the consumer that holds it.
        commands = history.operations(consumer.queue, "queues move", "queues redrive", "queues delete-messages")
        counted = [it for it in deliveries
                   if not any(each.start <= it.settled and (each.messages is None or it.message in each.messages) for each in commands)]
        changes = sorted([(it.time, 1) for it in counted] + [(it.settled, -1) for it in counted])
        held = max(itertools.accumulate(change for _, change in changes), default=0)
        if held > consumer.prefetch and not history.has_fault(session.opened, session.ended, session.node):
            yield Violation("prefetch", f"{name} held {held} messages of {consumer.queue} with a prefetch of {consumer.prefetch}")


def single_active_consumers(journeys: Journeys) -> Iterator[Violation]:
    """The active consumer keeps its place until it leaves, or a higher priority replaces it in a quorum queue."""
    history = journeys.history
    for queue in history.plan.queues:
        if not queue.arguments.get("x-single-active-consumer") or history.may_lose(queue.name, 0):
            continue
        sessions = [it for it in history.readers[queue.name] if history.by_session.get(it.id)]
        if queue.type == "quorum" and any(history.consumer(it.id).priority for it in history.readers[queue.name]):
            continue
        for active, other in itertools.permutations(sessions, 2):
            first = history.by_session[active.id][0].time
            intruding = [it for it in history.by_session[other.id] if first < it.time < min(active.ended, other.ended)]
            if intruding and not any(history.is_disturbed(it, it.opened, intruding[0].time) for it in (active, other)):
                yield Violation("single active", f"{queue.name} delivered {intruding[0].message} to {other.id} beside {active.id}")


CHECKS = (duplicates, declines, duplicate_keys, retries, expiries, pauses, removals, prefetches, single_active_consumers)
