"""No confirmed message is lost, none appears where it cannot be, and publishes are refused only for a reason."""

from collections.abc import Iterator

from tests.generated.ledger import NEVER, Session
from tests.generated.oracle.history import History, Violation
from tests.generated.oracle.journeys import CLOCK_SLACK, Journeys

# The default of `replication.confirm-timeout`.
CONFIRM_TIMEOUT_SECONDS = 30


def is_accounted_for(journeys: Journeys, queue: str, message: str) -> bool:
    """Whether the message has a permitted exit, and is accounted for in all queues to which that exit leads."""
    exits = journeys.stays[queue][message].exits
    return any(all(is_accounted_for(journeys, target, message) for target in it.targets) for it in exits if not it.is_copy)


def losses(journeys: Journeys) -> Iterator[Violation]:
    """Guarantee 1 of REPLICATION.md. A message that was delivered from a queue was also stored there."""
    history = journeys.history
    for queue, stays in journeys.stays.items():
        for name, stay in stays.items():
            is_confirmed = stay.message.outcome == "confirmed" and stay.ways & {"publish", "delay"}
            if (is_confirmed or name in history.by_queue[queue]) and not is_accounted_for(journeys, queue, name):
                exits = sorted({f"{it.reason} to {', '.join(it.targets)}" for it in stay.exits})
                yield Violation("lost", f"{name} is missing from {queue}; exits that lead nowhere: {exits}")


def strays(journeys: Journeys) -> Iterator[Violation]:
    """A queue delivers only intact messages that a route or a permitted exit has brought, and that the selectors accept."""
    history = journeys.history
    for queue, delivered in history.by_queue.items():
        stored_colour = history.rules(queue)[0].colour
        for name, deliveries in delivered.items():
            stay = journeys.stays[queue].get(name)
            if not stay:
                yield Violation("stray", f"{queue} delivered {name}, which no route or permitted exit leads to it")
                continue
            message = stay.message
            if not all(it.is_intact for it in deliveries):
                yield Violation("damaged", f"{queue} delivered {name} with another body")
            wanted = {history.consumer(it.session).colour for it in deliveries} | {stored_colour if stay.is_direct else None}
            if wanted - {None, message.colour}:
                yield Violation("selector", f"{queue} delivered {name} ({message.colour}) despite a selector")
            slack = CLOCK_SLACK + history.clock_gain(message.sent, deliveries[0].time)
            if message.delay_ms and deliveries[0].time < message.sent + message.delay_ms / 1000 - slack:
                yield Violation("early", f"{queue} delivered {name} before its delay of {message.delay_ms} ms had passed")


def refusals(journeys: Journeys) -> Iterator[Violation]:
    """Without a fault, only a full `reject-publish` queue refuses a publish, and it never delivers that message.

    With `reject-publish-dlx`, the message becomes a dead letter.
    """
    history = journeys.history
    for message in history.messages.values():
        if message.outcome != "refused" or history.has_fault(message.sent, message.answered):
            continue
        queues = history.publishers[message.publisher].route.queues
        if any(history.plan.queue(it).is_temporary for it in queues):
            continue
        full = {queue for queue in queues for rules in history.rules(queue, message.sent)
                if rules.rejects and journeys.crowds[queue].may_exceed(rules, 0)}
        if not full:
            yield Violation("refused", f"{message.id} was refused although none of {queues} can have been full")
        elif all(message.id in history.by_queue[it] for it in full):
            yield Violation("refused", f"{message.id} was refused, and delivered by {sorted(full)}")
        elif len(queues) == 1 and not message.is_resent and not history.may_lose(queues[0], message.sent):
            copies = [it for it in journeys.stays[queues[0]][message.id].exits if it.is_copy]
            must_forward = all(it.get("overflow") == "reject-publish-dlx" for it in history.rules(queues[0], message.sent))
            if must_forward and not any(all(is_accounted_for(journeys, target, message.id) for target in it.targets) for it in copies):
                yield Violation("lost", f"{message.id} was refused by {queues[0]}, but not dead-lettered")


def may_end_consumer(history: History, session: Session, broke: float) -> bool:
    consumer = history.consumer(session.id)
    # A get fails without a lease, and MQTT, Kafka and the stream protocol report that by closing.
    survives_freezes = consumer.protocol in ("amqp091", "amqp10", "stomp") and consumer.style != "get"
    has_fault = history.has_outage if survives_freezes else history.has_fault
    if has_fault(session.opened, broke, session.node):
        return True
    if consumer.forwards_to and (history.may_refuse(consumer.forwards_to) or history.has_fault(session.opened, broke)):
        return True
    return history.may_time_out(session, broke)


def may_have_timed_out(history: History, queue: str, session: Session, broke: float) -> bool:
    """Whether a publish can have waited in vain for a queue whose settings give it too few replicas to survive a fault."""
    sent = broke - CONFIRM_TIMEOUT_SECONDS
    return sent >= session.opened and history.has_fault(sent, broke) and any(it.has_mode for it in history.rules(queue))


def may_end_publisher(history: History, session: Session, broke: float) -> bool:
    publisher = history.publishers[session.client]
    if history.has_fault(session.opened, broke, session.node):
        return True
    # Transactions, STOMP and MQTT report a full or unavailable queue by closing, and AMQP 1.0 a deleted one.
    has_nacks = publisher.protocol == "amqp091" and publisher.style != "transaction"
    return not has_nacks and any(history.may_refuse(it) or may_have_timed_out(history, it, session, broke) for it in publisher.route.queues)


def unanswered(journeys: Journeys) -> Iterator[Violation]:
    """Guarantee 7: clients of surviving nodes keep their connections and consumers, and each publish is answered."""
    history = journeys.history
    for session in history.sessions.values():
        if session.ending != "broken" or session.attached > session.ended:
            continue
        broke = session.ended if session.broke == NEVER else session.broke
        if history.may_be_disconnected(session, broke):
            continue
        publisher = history.publishers.get(session.client)
        if (may_end_publisher if publisher else may_end_consumer)(history, session, broke):
            continue
        protocol = (publisher or history.consumers[session.client]).protocol
        # These protocols report an unavailable queue or a missing lease by closing; see docs/reference/temporary-errors.md.
        if protocol not in ("amqp091", "amqp10", "stomp") and history.has_fault(session.opened, session.ended):
            continue
        yield Violation("disconnected", f"{session.id} ({protocol}) on {session.node} ended with {session.error}")


CHECKS = (losses, strays, refusals, unanswered)
