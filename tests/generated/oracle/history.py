"""Indexes of a ledger, and what a client can know for certain despite faults."""

import collections
from typing import NamedTuple

from tests.generated.ledger import NEVER, Delivery, Ledger, Operation, Session
from tests.generated.oracle.rules import Rules
from tests.generated.plan import Consumer, Plan, Queue, final_reader

# A client gets no reply to an acknowledgement, and an old policy ends on each leader separately. Both count as done after this time.
COMMIT_SECONDS = 3.0
# The nodes compare their clocks at least this often (REPLICATION.md §6.12).
CLOCK_SECONDS = 5.0
REMOVING = ("ack", "forward", "reject")
# A silent node keeps the temporary queues of its clients for 15 seconds (REPLICATION.md §6.13), including its return.
BRIEF_FREEZE_SECONDS = 11.0


class Violation(NamedTuple):
    rule: str
    text: str


class History:
    """A view of the ledger at one moment."""

    def __init__(self, plan: Plan, ledger: Ledger) -> None:
        self.plan = plan
        self.ledger = ledger
        # Clients may still be running, and a record refers only to older ones.
        deliveries = sorted(ledger.deliveries, key=lambda it: it.time)
        self.messages = {it.id: it for it in list(ledger.messages)}
        self.sessions = {it.id: it for it in list(ledger.sessions)}
        self.publishers = {it.name: it for it in plan.publishers}
        self.consumers = {it.name: it for it in [*plan.consumers, *map(final_reader, plan.queues)]}
        self.faults = [it for it in ledger.operations if it.nodes]
        self.shovels = {it.source: it.target for it in plan.shovels}
        self.readers: dict[str, list[Session]] = collections.defaultdict(list)
        for session in self.sessions.values():
            if session.client in self.consumers:
                self.readers[self.consumers[session.client].queue].append(session)
        self.by_session: dict[str, list[Delivery]] = collections.defaultdict(list)
        self.by_queue: dict[str, dict[str, list[Delivery]]] = {queue.name: {} for queue in plan.queues}
        for delivery in deliveries:
            self.by_session[delivery.session].append(delivery)
            self.by_queue[self.consumer(delivery.session).queue].setdefault(delivery.message, []).append(delivery)
        self.versions = {queue.name: self.versions_of(queue) for queue in plan.queues}

    def consumer(self, session: str) -> Consumer:
        return self.consumers[self.sessions[session].client]

    def operations(self, queue: str, *actions: str) -> list[Operation]:
        return [it for it in self.ledger.operations if it.queue == queue and it.action in actions]

    def versions_of(self, queue: Queue) -> list[tuple[Rules, float]]:
        """The queue's rules, each with the time from which it certainly no longer applies."""
        changes = self.operations(queue.name, "policy apply", "policy delete")
        versions = []
        for index, policy in enumerate([queue.policy, *(it.policy for it in changes)]):
            replaced = next((self.horizon(it.end) for it in changes[index:] if it.succeeded), NEVER)
            versions.append((Rules.of(queue, policy), replaced))
        return versions

    def rules(self, queue: str, since: float = -NEVER) -> list[Rules]:
        """All rules that may have applied since that time."""
        return [rules for rules, replaced in self.versions[queue] if replaced > since]

    def has_fault(self, start: float, end: float = NEVER, node: str = "") -> bool:
        """Whether any node, or the given one, was faulty at some time in the interval."""
        return any(it.start <= end and it.end >= start and (not node or node in it.nodes) for it in self.faults)

    def has_outage(self, start: float, end: float, node: str) -> bool:
        """Whether a fault in the interval can have closed the node's AMQP and STOMP connections."""
        faults = [it for it in self.faults if it.start <= end and it.end >= start and node in it.nodes]
        return not all(it.action == "freeze" and it.effective_until - it.effective_from < BRIEF_FREEZE_SECONDS for it in faults)

    def clock_gain(self, start: float, end: float = NEVER) -> float:
        """The seconds by which a deadline that was set at `start` can pass early, because all clocks were ahead (REPLICATION.md §6.12)."""
        return max((it.clock_error for it in self.ledger.operations if it.start <= end and it.end + CLOCK_SECONDS >= start), default=0)

    def clock_lag(self, time: float) -> float:
        """The seconds by which a deadline can pass late, because the clocks were corrected before that time."""
        return self.clock_gain(-NEVER, time)

    def horizon(self, time: float) -> float:
        """When a request of that time has been committed. A fault can delay that until the cluster has recovered."""
        horizon = time + COMMIT_SECONDS
        for fault in self.faults:
            if fault.start <= horizon and fault.end >= time:
                horizon = max(horizon, fault.end + COMMIT_SECONDS)
        return horizon

    def may_lose(self, queue: str, since: float) -> bool:
        """Whether an unclean takeover may have undone what happened since that time."""
        # A non-durable queue that a policy replicates has a memory plan (REPLICATION.md §5.7).
        is_transient = self.plan.queue(queue).lifetime == "transient"
        is_lossy = any(it.allows_unclean_takeover or (is_transient and it.replicates_transient_queues) for it in self.rules(queue))
        return is_lossy and self.has_fault(since)

    def may_refuse(self, queue: str) -> bool:
        """Whether the queue can be full or missing."""
        return self.plan.queue(queue).is_temporary or any(it.rejects for it in self.rules(queue))

    def may_time_out(self, session: Session, time: float) -> bool:
        """Whether a consumer timeout may have ended the session by then."""
        return any(session.opened + it.consumer_timeout <= time for it in self.rules(self.consumer(session.id).queue, session.opened))

    def may_be_disconnected(self, session: Session, time: float) -> bool:
        """Whether an operator may have closed the session's connection by then."""
        disconnects = (it for it in self.ledger.operations if it.action == "disconnect" and it.target == session.node)
        return session.ending != "closed" and any(it.start <= time and it.end >= session.opened for it in disconnects)

    def may_be_dismissed(self, session: Session, time: float) -> bool:
        """Whether the broker may have ended a consumer's session by then. A client reads the notice after its waiting deliveries."""
        return self.may_time_out(session, time) or self.may_be_disconnected(session, time)

    def has_stayed(self, session: Session) -> bool:
        """Whether the session has ended in order, once the queue had nothing left for it."""
        return session.ending == "closed" and session.ended >= self.ledger.calm_until

    def is_disturbed(self, session: Session, start: float, end: float) -> bool:
        """Whether the broker may have taken the session's messages back without its knowledge."""
        is_broken = session.ending == "broken" and session.ended <= self.horizon(end)
        return is_broken or self.has_fault(start, end, session.node) or self.may_be_dismissed(session, end)

    def is_certain(self, delivery: Delivery) -> bool:
        """Whether the delivery's verdict must have taken effect."""
        if not delivery.verdict or delivery.commit in ("unknown", "refused"):
            return False
        session = self.sessions[delivery.session]
        horizon = self.horizon(delivery.settled)
        if (session.ending != "closed" and session.ended <= horizon) or self.may_be_dismissed(session, horizon):
            return False
        # The delivery may have waited in the client since before a fault.
        is_faulty = self.has_fault(delivery.time - COMMIT_SECONDS, horizon, session.node)
        return not is_faulty and not self.may_lose(self.consumer(session.id).queue, delivery.time)

    def dead_letter_targets(self, rules: Rules) -> list[str]:
        address = (rules.get("dead-letter-exchange"), rules.get("dead-letter-routing-key"))
        return next((route.queues for route in self.plan.routes if (route.exchange, route.key) == address), [])
