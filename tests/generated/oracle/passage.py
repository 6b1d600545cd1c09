"""What the deliveries of a queue prove about the messages that it has never delivered."""

import bisect
import collections
from collections.abc import Hashable

from tests.generated.ledger import NEVER, Delivery, Message, Session
from tests.generated.oracle.history import REMOVING, History
from tests.generated.oracle.stays import Stay
from tests.generated.plan import Queue

# "A consumer's room is its unused prefetch or credit, up to 2,000 messages."
MAX_ROOM = 2000


def lane_in(history: History, queue: Queue, message: Message) -> Hashable | None:
    """Messages with the same lane leave the queue in the order of their arrival. None means that no order is promised."""
    versions = history.rules(queue.name)
    if message.is_resent or history.may_lose(queue.name, message.sent):
        return None
    if any(it.is_partitioned for it in versions) and not (message.group and all(it.has_groups for it in versions)):
        return None
    is_ranked = queue.type == "quorum" or "x-max-priority" in queue.arguments
    return (message.session, message.priority if is_ranked else None, message.group if any(it.has_groups for it in versions) else None)


class Passage:
    """A message has left its queue by the time that a later one of its lane is delivered, unless it was on its way to a consumer."""

    def __init__(self, history: History, queue: Queue, stays: list[Stay]) -> None:
        self.history = history
        self.queue = queue
        self.overtaken: dict[str, float] = {}
        lanes: dict[Hashable, list[Message]] = collections.defaultdict(list)
        if queue.type != "stream" and queue.name not in history.shovels:
            for stay in stays:
                if stay.is_direct and not stay.repeats and (lane := lane_in(history, queue, stay.message)):
                    lanes[lane].append(stay.message)
        for messages in lanes.values():
            self.find_overtaken(sorted(messages, key=lambda it: -it.number))
        self.has_copies = any(it.repeats for it in stays)
        self.entries = sorted(it.message.sent for it in stays)
        self.departures = sorted(self.left_by(it.message) for it in stays)

    def find_overtaken(self, newest_first: list[Message]) -> None:
        history = self.history
        successor: Delivery | None = None
        for message in newest_first:
            deliveries = history.by_queue[self.queue.name].get(message.id)
            if not deliveries:
                if successor and self.would_have_arrived(message, successor):
                    self.overtaken[message.id] = successor.time
            elif not history.consumer(deliveries[0].session).colour and (not successor or deliveries[0].time < successor.time):
                successor = deliveries[0]

    def would_have_arrived(self, message: Message, successor: Delivery) -> bool:
        """Whether a client would have read the message if the queue had sent it before its successor."""
        history = self.history
        if history.has_fault(message.sent, successor.time):
            return False
        # A run does not wait for consumers that a selector may have blocked.
        is_selective = any(history.consumer(it.id).colour for it in history.readers[self.queue.name])
        may_block = is_selective and any(it.has_groups or it.get("single-active-consumer") for it in history.rules(self.queue.name))
        return all(it.id == successor.session or (history.has_stayed(it) and not may_block) or history.horizon(it.ended) < message.sent
                   for it in history.readers[self.queue.name] if it.opened <= successor.time)

    def overtaken_at(self, message: Message) -> float:
        """When it had certainly left without a delivery."""
        return self.overtaken.get(message.id, NEVER)

    def left_by(self, message: Message) -> float:
        deliveries = self.history.by_queue[self.queue.name].get(message.id)
        if deliveries and deliveries[-1].verdict in REMOVING and deliveries[-1].commit in ("", "committed"):
            return self.history.horizon(deliveries[-1].settled)
        return self.overtaken_at(message)

    def room_of(self, session: Session, start: float, end: float) -> int:
        """The number of messages of any kind that the session certainly accepted throughout the interval."""
        consumer = self.history.consumer(session.id)
        # AMQP 1.0 has no reply to the first credit.
        has_room_from = self.history.horizon(session.attached) if consumer.protocol == "amqp10" else session.attached
        is_present = has_room_from < start and session.ended > end and not self.history.is_disturbed(session, start, end)
        if not is_present or consumer.is_selective or consumer.style == "get" or consumer.protocol not in ("amqp091", "amqp10", "stomp"):
            return 0
        return min(consumer.prefetch, MAX_ROOM)

    def had_room_for(self, message: Message) -> bool:
        """Whether one consumer had room for all messages for as long as this one was in the queue. Length limits then drop nothing."""
        end = self.overtaken_at(message)
        versions = self.history.rules(self.queue.name)
        if end == NEVER or self.has_copies or any(it.has_groups or it.is_partitioned or it.get("single-active-consumer") for it in versions):
            return False
        most = bisect.bisect_right(self.entries, end) - bisect.bisect_left(self.departures, message.sent)
        return any(self.room_of(it, message.sent, end) >= most for it in self.history.readers[self.queue.name])
