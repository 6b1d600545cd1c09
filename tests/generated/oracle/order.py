"""The order of deliveries: per publisher, of dead letters, within groups, and in streams."""

import collections
import itertools
from collections.abc import Hashable, Iterator

from tests.generated.ledger import Delivery, Message, Session
from tests.generated.oracle.deliveries import is_held
from tests.generated.oracle.history import REMOVING, History, Violation
from tests.generated.oracle.journeys import Journeys
from tests.generated.oracle.passage import lane_in
from tests.generated.oracle.stays import Stay
from tests.generated.plan import Queue, final_reader


def death_lane(journeys: Journeys, message: Message, target: str) -> Hashable | None:
    """Dead letters arrive in the order of their deaths. That is the order of their publishes if they died in the same way."""
    history = journeys.history
    sources = [(name, stays[message.id]) for name, stays in journeys.stays.items()
               if message.id in stays and any(target in it.targets for it in stays[message.id].exits)]
    if len(sources) != 1:
        return None
    source, stay = sources[0]
    lane = lane_in(history, history.plan.queue(source), message)
    if lane is None or not stay.is_direct or message.outcome != "confirmed":
        return None
    deliveries = history.by_queue[source].get(message.id, [])
    if len(deliveries) == 1 and deliveries[0].verdict == "reject" and deliveries[0].redelivered is False:
        # A consumer that hoards messages settles them after newer ones.
        is_in_order = history.is_certain(deliveries[0]) and not history.consumer(deliveries[0].session).hoards
        return (lane, deliveries[0].session) if is_in_order else None
    is_untouched = all(it.queue != source for it in history.plan.consumers) and source not in history.shovels
    reasons = {it.reason for it in stay.exits if target in it.targets}
    # A postdated message expires late, and later ones on time (REPLICATION.md §6.12).
    if "expired" in reasons and history.clock_gain(message.sent, message.answered):
        return None
    return (lane, *reasons) if is_untouched and message.ttl_ms is None and len(reasons) == 1 else None


def lane_of(journeys: Journeys, queue: Queue, stay: Stay) -> Hashable | None:
    lane = None if stay.repeats else lane_in(journeys.history, queue, stay.message)
    if lane is None or stay.is_direct:
        return lane
    death = death_lane(journeys, stay.message, queue.name) if stay.ways == {"dead-letter"} else None
    # A group is not the same header in every protocol, so a dead letter's partition is unknown.
    has_groups = any(it.has_groups for it in journeys.history.rules(queue.name))
    return None if death is None or has_groups else (lane, death)


def may_have_stranded(history: History, rival: Session, delivery: Delivery) -> bool:
    """Whether the message may have been on its way to a rival whose node failed. It then counts as requeued, but is not marked
    if that node returns and proves that the message never arrived."""
    message = history.messages.get(delivery.message)
    return message is not None and any(
        rival.node in fault.nodes and rival.opened <= fault.end and rival.ended >= fault.start
        and fault.start <= delivery.time and fault.end >= message.sent
        for fault in history.faults)


def first_deliveries(history: History, queue: Queue, session: Session) -> list[Delivery]:
    """The session's deliveries of messages that cannot have been requeued."""
    deliveries = history.by_session.get(session.id, [])
    if queue.type == "stream":
        return deliveries
    # A failover marks messages that no consumer has received. They keep their order if no other consumer can have held them.
    has_company = any(it is not session and it.opened <= session.ended for it in history.readers[queue.name])
    is_alone = not has_company and queue.name not in history.shovels and not history.is_disturbed(session, session.opened, session.ended)
    first = [it for it in deliveries if history.by_queue[queue.name][it.message][0] is it and (is_alone or it.redelivered is False)]
    rivals = [it for it in history.readers[queue.name] if it is not session]
    return [it for it in first if not any(may_have_stranded(history, rival, it) for rival in rivals)]


def publish_order(journeys: Journeys) -> Iterator[Violation]:
    """Guarantee 5, and the order of dead letters."""
    history = journeys.history
    for queue in history.plan.queues:
        for session in history.readers[queue.name]:
            latest: dict[Hashable, Message] = {}
            for delivery in first_deliveries(history, queue, session):
                stay = journeys.stays[queue.name].get(delivery.message)
                lane = stay and lane_of(journeys, queue, stay)
                if lane is None:
                    continue
                if lane in latest and latest[lane].number > stay.message.number:
                    rule = "order" if stay.is_direct else "dead-letter order"
                    yield Violation(rule, f"{queue.name} delivered {delivery.message} to {session.id} after {latest[lane].id}")
                latest[lane] = stay.message


def priority_order(journeys: Journeys) -> Iterator[Violation]:
    """A classic queue delivers strictly by priority. Only the final reader is sure to begin after all direct publishes."""
    history = journeys.history
    for queue in history.plan.queues:
        highest = queue.arguments.get("x-max-priority")
        if not highest or any(it.has_groups or it.is_partitioned for it in history.rules(queue.name)):
            continue
        for session in history.readers[queue.name]:
            if session.client != final_reader(queue).name:
                continue
            stays = [journeys.stays[queue.name].get(it.message) for it in history.by_session.get(session.id, [])]
            messages = [it.message for it in stays if it and it.arrived_by < session.opened and it.message.priority is not None]
            for earlier, later in itertools.pairwise(messages):
                if min(earlier.priority, highest) < min(later.priority, highest):
                    yield Violation("priority", f"{queue.name} delivered {earlier.id} before {later.id}, whose priority is higher")


def may_have_left(history: History, held: Delivery, time: float) -> bool:
    """Whether the late settle of an earlier holder may have removed the message by that time (guarantee 4)."""
    deliveries = history.by_queue[history.consumer(held.session).queue][held.message]
    removals = [it for it in deliveries if it.time < held.time and it.verdict in REMOVING and it.settled < time]
    return any(not history.is_certain(it) for it in removals)


def group_order(journeys: Journeys) -> Iterator[Violation]:
    """A message is delivered only when all earlier messages of its group have left; see docs/applications/message-groups.md."""
    history = journeys.history
    for queue in history.plan.queues:
        if not all(it.has_groups for it in history.rules(queue.name)) or history.may_lose(queue.name, 0):
            continue
        groups: dict[Hashable, list[Delivery]] = collections.defaultdict(list)
        for name, deliveries in history.by_queue[queue.name].items():
            stay = journeys.stays[queue.name].get(name)
            if stay and stay.is_direct and stay.message.group and not stay.message.is_resent and not stay.repeats:
                # Other deliveries can be read after the broker has moved on.
                groups[stay.message.session, stay.message.group] += [it for it in deliveries if is_held(history, it, it.time)]
        removals = history.operations(queue.name, "queues move", "queues redrive", "queues delete-messages")
        for deliveries in groups.values():
            for earlier, later in itertools.pairwise(sorted(deliveries, key=lambda it: it.time)):
                if earlier.message == later.message or any(it.start <= later.time for it in removals):
                    continue
                if history.messages[earlier.message].number > history.messages[later.message].number:
                    yield Violation("group", f"{queue.name} delivered {later.message} after {earlier.message} of the same group")
                elif is_held(history, earlier, later.time) and not may_have_left(history, earlier, later.time):
                    yield Violation("group", f"{queue.name} delivered {later.message} while {earlier.session} held {earlier.message}")


def stream_logs(journeys: Journeys) -> Iterator[Violation]:
    """A stream stores a message once, and all readers see the same log without gaps."""
    history = journeys.history
    for queue in history.plan.queues:
        sessions = history.readers[queue.name]
        finals = [it for it in sessions if it.client == final_reader(queue).name]
        if queue.type != "stream" or not finals or history.may_lose(queue.name, 0):
            continue
        once = {name for name, stay in journeys.stays[queue.name].items() if not stay.repeats}
        reads = {it.id: [each.message for each in history.by_session.get(it.id, []) if each.message in once] for it in sessions}
        log = reads[finals[-1].id]
        retained = set(log)
        # Each replica compacts on its own, so a reader may miss a message that the final reader gets.
        superseded = {name for name, stay in journeys.stays[queue.name].items() if any(it.reason == "obsolete" for it in stay.exits)}
        for session, read in reads.items():
            if repeated := [name for name, count in collections.Counter(read).items() if count > 1]:
                yield Violation("duplicate", f"{session} read {repeated[0]} twice from {queue.name}")
                continue
            colour = history.consumer(session).colour
            compacted = superseded.difference(read)
            expected = (name for name in log if name not in compacted and colour in (None, history.messages[name].colour))
            for wanted, found in zip(expected, (name for name in read if name in retained), strict=False):
                if wanted != found:
                    yield Violation("stream", f"{session} read {found} from {queue.name} where the log has {wanted}")
                    break


CHECKS = (publish_order, priority_order, group_order, stream_logs)
