"""Where each message may have been, and the exits that each queue's settings permit for it (REPLICATION.md §5.9)."""

import bisect
import collections
import itertools
from collections.abc import Iterator, Sequence

from tests.generated.ledger import NEVER, Message
from tests.generated.oracle.history import REMOVING, History
from tests.generated.oracle.passage import Passage
from tests.generated.oracle.rules import Rules
from tests.generated.oracle.stays import Exit, Stay
from tests.generated.plan import Queue, final_reader

# An upper bound of the bytes that count besides the body in a stream, and in a queue if the publisher does not know them.
METADATA_BYTES = 600
# The cluster's time and the test's differ slightly.
CLOCK_SLACK = 0.05


def counted_bytes(queue: Queue, message: Message) -> int:
    """An upper bound of the size that counts towards `max-length-bytes`."""
    return message.size + (METADATA_BYTES if queue.type == "stream" or message.overhead is None else message.overhead)


class Crowd:
    """The other messages of a queue, which may push one out or replace it."""

    def __init__(self, queue: Queue, stays: list[Stay], has_markers: bool) -> None:
        stays = sorted(stays, key=lambda it: it.arrived_by)
        self.arrivals = [it.arrived_by for it in stays]
        self.bytes_before = [0, *itertools.accumulate(counted_bytes(queue, it.message) for it in stays)]
        has_priorities = queue.type == "quorum" and any(it.message.priority is not None for it in stays)
        self.is_ranked = has_priorities or "x-max-priority" in queue.arguments
        # The ledger has no count of a message's copies, or of the markers and aborted records of Kafka's transactions.
        self.has_extras = has_markers or any(it.repeats for it in stays)
        # A move never pushes a message out.
        self.pushes = any(it.ways != {"move"} for it in stays)
        self.by_key: dict[str | None, list[Stay]] = collections.defaultdict(list)
        for stay in stays:
            self.by_key[stay.message.key].append(stay)

    def may_exceed(self, rules: Rules, since: float) -> bool:
        """Whether the messages that may have arrived since that time exceed a length limit."""
        first = 0 if self.is_ranked else bisect.bisect_left(self.arrivals, since)
        too_many = len(self.arrivals) - first > rules.keys.get("max-length", NEVER)
        too_large = self.bytes_before[-1] - self.bytes_before[first] > rules.keys.get("max-length-bytes", NEVER)
        return too_many or too_large or self.has_extras

    def has_successor(self, message: Message) -> bool:
        """Whether another message with the same key may be newer."""
        return any(it.message is not message and it.arrived_by >= message.sent for it in self.by_key[message.key][-2:])


class Journeys:
    """Follows all messages through the queues, in the plan's order."""

    def __init__(self, history: History) -> None:
        self.history = history
        self.stays: dict[str, dict[str, Stay]] = {queue.name: {} for queue in history.plan.queues}
        self.crowds: dict[str, Crowd] = {}
        self.passages: dict[str, Passage] = {}
        # Each new binding of these queues gets the recent history again.
        self.replayed = {name for route in history.plan.routes if route.kind == "x-recent-history"
                         for name in route.queues if history.plan.queue(name).is_temporary}
        for message in history.messages.values():
            if message.outcome != "aborted":
                for queue in history.publishers[message.publisher].route.queues:
                    self.arrive(queue, message, "delay" if message.delay_ms else "publish", repeats=False)
        for queue in history.plan.queues:
            has_markers = any(it.protocol == "kafka" and it.style == "transaction" and queue.name in it.route.queues
                              for it in history.plan.publishers)
            self.crowds[queue.name] = Crowd(queue, list(self.stays[queue.name].values()), has_markers)
            self.passages[queue.name] = Passage(history, queue, list(self.stays[queue.name].values()))
            for stay in self.stays[queue.name].values():
                self.leave(queue, stay)

    def arrive(self, queue: str, message: Message, way: str, repeats: bool) -> None:
        stay = self.stays[queue].setdefault(message.id, Stay(message, set()))
        stay.ways.add(way)
        # A queue that was declared again, or has lost its log, does not recognize a numbered publish.
        forgets = self.history.plan.queue(queue).is_temporary or self.history.may_lose(queue, message.sent)
        # A repeat across a raise of the number of partitions can reach another partition.
        is_raised = len({it.get("partitions") for it in self.history.rules(queue, message.sent)}) > 1
        forgets |= is_raised and (message.is_resent or self.history.has_fault(message.sent))
        stay.repeats |= repeats or queue in self.replayed or (forgets and (message.is_resent or way != "publish"))

    def leave(self, queue: Queue, stay: Stay) -> None:
        may_lose = self.history.may_lose(queue.name, stay.message.sent)
        stay.exits = list(self.stream_exits(queue, stay) if queue.type == "stream" else self.queue_exits(queue, stay))
        if may_lose:
            stay.exits.append(Exit("unclean takeover"))
        colour = self.history.rules(queue.name)[0].colour
        if colour not in (None, stay.message.colour) and stay.ways != {"move"}:
            stay.exits.append(Exit("not selected"))
        onward = [it for it in stay.exits if it.targets]
        for exit in onward:
            # A move does not hide its messages, so they can also leave in another way.
            forks = exit.way == "move" and len(onward) > 1
            for target in exit.targets:
                self.arrive(target, stay.message, exit.way, stay.repeats or exit.repeats or forks or may_lose)

    def shovel_repeats(self, source: str, since: float) -> bool:
        """A shovel delivers at least once after a failure, a move to another node, or its deletion."""
        causes = ("shovel delete", "queues rebalance", "node drain", "disconnect", "policy apply", "policy delete", "policy primary")
        can_time_out = any(self.history.ledger.end - since >= it.consumer_timeout for it in self.history.rules(source))
        # A stream's shovel stores its position every five seconds, and loses it when it is deleted.
        since = -NEVER if self.history.plan.queue(source).type == "stream" else since
        return can_time_out or any(it.end >= since and (it.nodes or it.action in causes) for it in self.history.ledger.operations)

    def stream_exits(self, queue: Queue, stay: Stay) -> Iterator[Exit]:
        history = self.history
        message = stay.message
        crowd = self.crowds[queue.name]
        copies = [history.shovels[queue.name]] if queue.name in history.shovels else []
        if copies:
            yield Exit("copied", copies, "shovel", self.shovel_repeats(queue.name, message.sent), is_copy=True)
        readers = {history.sessions[it.session].client for it in history.by_queue[queue.name].get(message.id, [])}
        if final_reader(queue).name in readers:
            yield Exit("retained", copies, "shovel")
        for rules in history.rules(queue.name, message.sent):
            if rules.max_age is not None and message.sent + rules.max_age - history.clock_gain(message.sent) <= history.ledger.end:
                yield Exit("expired")
            if rules.drops_head and crowd.pushes and crowd.may_exceed(rules, message.sent):
                yield Exit("maxlen")
            if rules.get("cleanup-policy") == "compact" and crowd.has_successor(message):
                yield Exit("obsolete")

    def queue_exits(self, queue: Queue, stay: Stay) -> Iterator[Exit]:
        history = self.history
        message = stay.message
        deliveries = history.by_queue[queue.name].get(message.id, [])
        verdicts = {it.verdict for it in deliveries if it.commit != "refused"}
        versions = history.rules(queue.name, message.sent)
        for move in history.operations(queue.name, "queues move", "queues redrive"):
            if (move.end >= message.sent or not move.succeeded) and (move.messages is None or message.id in move.messages):
                yield Exit("moved", [move.target], "move", repeats=not move.succeeded or history.has_fault(move.start, move.end))
        # A consumer that holds a deleted message may still settle it.
        if any(message.id in it.messages for it in history.operations(queue.name, "queues delete-messages") if it.messages):
            yield Exit("purged")
        if "ack" in verdicts:
            yield Exit("acknowledged")
        forwards = [it for it in deliveries if it.verdict == "forward"]
        if forwards:
            # A commit that fails can have published the message.
            repeats = len(forwards) > 1 or not history.is_certain(forwards[0])
            target = history.consumer(forwards[0].session).forwards_to
            yield Exit("acknowledged" if "forward" in verdicts else "copied", [target], "shovel", repeats, is_copy="forward" not in verdicts)
        if queue.is_temporary and self.may_be_deleted(queue, stay):
            yield Exit("deleted")
        for rules in versions:
            targets = history.dead_letter_targets(rules)
            if "reject" in verdicts:
                yield Exit("rejected", targets)
            is_retried = "shovel" in stay.ways or message.is_resent
            if rules.rejects and rules.get("overflow") == "reject-publish-dlx" and (is_retried or message.outcome != "confirmed"):
                yield Exit("maxlen", targets, repeats=is_retried, is_copy=True)
        if stay.repeats or not any(it.verdict in REMOVING and history.is_certain(it) for it in deliveries):
            yield from self.unobserved_exits(queue, stay)

    def unobserved_exits(self, queue: Queue, stay: Stay) -> Iterator[Exit]:
        """The exits that need no verdict of a client."""
        history = self.history
        message = stay.message
        crowd = self.crowds[queue.name]
        passage = self.passages[queue.name]
        for rules in history.rules(queue.name, message.sent):
            targets = history.dead_letter_targets(rules)
            if self.may_expire(stay, rules, targets, passage.overtaken_at(message)):
                yield Exit("expired", targets)
            if rules.drops_head and crowd.pushes and crowd.may_exceed(rules, message.sent) and not passage.had_room_for(message):
                yield Exit("maxlen", targets)
            if rules.delivery_limit is not None and self.max_returns(queue, message) > rules.delivery_limit:
                yield Exit("delivery_limit", targets)
            is_shared_key = message.key and (len(crowd.by_key[message.key]) > 1 or stay.repeats)
            if rules.get("message-deduplication") and is_shared_key and stay.ways & {"publish", "delay", "shovel"}:
                yield Exit("duplicate")
        if any(it.end >= message.sent or not it.succeeded for it in history.operations(queue.name, "queues purge")):
            yield Exit("purged")
        if queue.name in history.shovels:
            yield Exit("acknowledged", [history.shovels[queue.name]], "shovel", self.shovel_repeats(queue.name, message.sent))
        if self.may_miss_no_ack_consumer(queue, stay):
            yield Exit("acknowledged")

    def may_expire(self, stay: Stay, rules: Rules, targets: Sequence[str], overtaken_at: float) -> bool:
        """Whether a TTL ended before the message was overtaken, was seen as a dead letter, or else before the end of the run."""
        message = stay.message
        lifetimes = [] if rules.max_age is None else [rules.max_age]
        # A dead letter loses its own TTL.
        if message.ttl_ms is not None and stay.ways != {"dead-letter"}:
            lifetimes.append(message.ttl_ms / 1000)
        seen = [it.time for target in targets for it in self.history.by_queue[target].get(message.id, [])]
        left_by = min(overtaken_at, max(seen, default=self.history.ledger.end))
        return message.sent + min(lifetimes, default=NEVER) - CLOCK_SLACK - self.history.clock_gain(message.sent, left_by) <= left_by

    def max_returns(self, queue: Queue, message: Message) -> float:
        """An upper bound of the message's returns, or 0 if none of them can have removed it.

        Messages on their way to a failed node or a cancelled consumer count as delivered, but the latter are requeued above the limit.
        """
        history = self.history
        if queue.name in history.shovels and self.shovel_repeats(queue.name, message.sent):
            return NEVER
        deliveries = history.by_queue[queue.name].get(message.id, [])
        requeues = sum(it.verdict in ("fail", "nack") for it in deliveries)
        left_by = self.passages[queue.name].overtaken_at(message)
        ended = [it for it in history.readers[queue.name]
                 if it.opened <= left_by and history.horizon(it.ended) >= message.sent and it.ended < history.ledger.end]
        faults = sum(it.start <= left_by and it.end >= message.sent for it in history.faults)
        if not requeues and not faults and all(it.is_drained for it in ended):
            return 0
        return requeues + len(ended) + faults

    def may_miss_no_ack_consumer(self, queue: Queue, stay: Stay) -> bool:
        """Without acknowledgements, a message is removed when it is sent, and lost if the consumer leaves before it arrives."""
        history = self.history
        for session in history.readers[queue.name]:
            if history.consumer(session.id).style == "no-ack" and history.horizon(session.ended) >= stay.message.sent:
                has_waited = history.has_stayed(session) and stay.is_direct
                if not has_waited or history.has_fault(stay.message.sent, node=session.node):
                    return True
        return False

    def may_be_deleted(self, queue: Queue, stay: Stay) -> bool:
        """A temporary queue keeps a message only if one consumer stays from before its publish until the queue is empty.

        A fault is no excuse, because a node closes its connections if it has lost their queues.
        """
        history = self.history
        # The deletion does not wait for deferred dead letters.
        if not stay.is_direct or any(map(history.dead_letter_targets, history.rules(queue.name))):
            return True
        return not any(it.attached < stay.message.sent and history.has_stayed(it) for it in history.readers[queue.name])
