"""Where each message may have been, and the exits that each queue's settings permit for it (REPLICATION.md §5.9)."""

import bisect
import collections
import itertools
import math
from collections.abc import Iterator, Sequence
from typing import NamedTuple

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
# A Kafka transaction has at least one record, and adds one marker. The second is a margin for the notes of its begin and abort.
MARKERS_PER_RECORD = 2
# One operation can interrupt a transfer several times, for example when a node fails and when its queues return to it.
REPEATS_PER_OPERATION = 3
# An upper bound of the rate at which a shovel publishes a rejected message again.
RETRIES_PER_SECOND = 100
# The ledger of an interrupted run has no end.
MAX_RUN_SECONDS = 3600


def counted_bytes(queue: Queue, message: Message) -> int:
    """An upper bound of the size that counts towards `max-length-bytes`."""
    return message.size + (METADATA_BYTES if queue.type == "stream" or message.overhead is None else message.overhead)


class Load(NamedTuple):
    """Upper bounds of the records that one message adds to a queue."""

    sent: float
    arrived_by: float
    records: int
    bytes: int


def load_of(queue: Queue, stay: Stay) -> Load:
    # A further copy can arrive at any time.
    arrived_by = NEVER if stay.repeats else stay.arrived_by
    return Load(stay.message.sent, arrived_by, stay.max_copies, stay.max_copies * counted_bytes(queue, stay.message))


def hidden_load_of(queue: Queue, message: Message) -> Load:
    """The markers for a record of a Kafka transaction, and the record itself if it was aborted."""
    aborted = int(message.outcome == "aborted")
    size = MARKERS_PER_RECORD * METADATA_BYTES + aborted * counted_bytes(queue, message)
    return Load(message.sent, NEVER, MARKERS_PER_RECORD + aborted, size)


class Crowd:
    """The other messages of a queue, which may push one out or replace it."""

    def __init__(self, queue: Queue, stays: list[Stay], transacted: list[Message]) -> None:
        """`transacted` has the records that Kafka's transactions have sent to the queue."""
        stays = sorted(stays, key=lambda it: it.arrived_by)
        loads = [load_of(queue, it) for it in stays] + [hidden_load_of(queue, it) for it in transacted]
        self.loads = sorted(loads, key=lambda it: it.arrived_by)
        self.records_before = [0, *itertools.accumulate(it.records for it in self.loads)]
        self.bytes_before = [0, *itertools.accumulate(it.bytes for it in self.loads)]
        has_priorities = queue.type == "quorum" and any(it.message.priority is not None for it in stays)
        self.is_ranked = has_priorities or "x-max-priority" in queue.arguments
        # The ledger has no exact count of further copies, or of the markers of Kafka's transactions.
        self.max_extras = self.records_before[-1] - len(stays)
        # A move never pushes a message out.
        self.pushes = bool(transacted) or any(it.ways != {"move"} for it in stays)
        self.by_key: dict[str | None, list[Stay]] = collections.defaultdict(list)
        for stay in stays:
            self.by_key[stay.message.key].append(stay)

    def may_exceed(self, rules: Rules, since: float) -> bool:
        """Whether the messages that may have arrived since that time exceed a length limit."""
        first = 0 if self.is_ranked else bisect.bisect_left(self.loads, since, key=lambda it: it.arrived_by)
        too_many = self.records_before[-1] - self.records_before[first] > rules.keys.get("max-length", NEVER)
        too_large = self.bytes_before[-1] - self.bytes_before[first] > rules.keys.get("max-length-bytes", NEVER)
        return too_many or too_large

    def max_entered(self, time: float) -> int:
        """An upper bound of the records that have entered the queue by that time."""
        return sum(it.records for it in self.loads if it.sent <= time)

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
        self.session_counts = collections.Counter(it.client for it in history.sessions.values())
        for message in history.messages.values():
            if message.outcome != "aborted":
                for queue in history.publishers[message.publisher].route.queues:
                    self.arrive(queue, message, "delay" if message.delay_ms else "publish", repeats=False, copies=1)
        for queue in history.plan.queues:
            producers = {it.name for it in history.plan.publishers
                         if it.protocol == "kafka" and it.style == "transaction" and queue.name in it.route.queues}
            transacted = [it for it in history.messages.values() if it.publisher in producers]
            self.crowds[queue.name] = Crowd(queue, list(self.stays[queue.name].values()), transacted)
            self.passages[queue.name] = Passage(history, queue, list(self.stays[queue.name].values()))
            for stay in self.stays[queue.name].values():
                self.leave(queue, stay)

    def arrive(self, queue: str, message: Message, way: str, repeats: bool, copies: int) -> None:
        stay = self.stays[queue].setdefault(message.id, Stay(message, set()))
        stay.ways.add(way)
        # A queue that was declared again, or has lost its log, does not recognize a numbered publish.
        forgets = self.history.plan.queue(queue).is_temporary or self.history.may_lose(queue, message.sent)
        # A repeat across a raise of the number of partitions can reach another partition.
        is_raised = len({it.get("partitions") for it in self.history.rules(queue, message.sent)}) > 1
        forgets |= is_raised and (message.is_resent or self.history.has_fault(message.sent))
        arrives_again = queue in self.replayed or (forgets and (message.is_resent or way != "publish"))
        stay.repeats |= repeats or arrives_again
        stay.offered += copies * (1 + self.max_arrivals_again(queue, message)) if arrives_again else copies

    def max_arrivals_again(self, queue: str, message: Message) -> int:
        """Each further arrival needs a fault, a new declaration, or a new session of the publisher."""
        history = self.history
        # A message can arrive twice while its binding is created.
        declarations = 2 * len(history.readers[queue]) if history.plan.queue(queue).is_temporary else 0
        resends = self.session_counts[message.publisher] if message.is_resent else 0
        return 1 + declarations + resends + REPEATS_PER_OPERATION * len(history.faults)

    def max_repeats(self, queue: Queue, stay: Stay, exit: Exit) -> int:
        """An upper bound of the times that one copy takes a repeating exit again."""
        history = self.history
        message = stay.message
        seconds = min(history.ledger.end - message.sent, MAX_RUN_SECONDS)
        repeats = 1 + REPEATS_PER_OPERATION * len(history.ledger.operations) + len(history.by_queue[queue.name].get(message.id, []))
        if exit.way == "shovel":
            repeats += math.ceil(seconds / min(it.consumer_timeout for it in history.rules(queue.name)))
        elif exit.is_copy:
            # `reject-publish-dlx` makes a dead letter of each attempt.
            repeats += self.session_counts[message.publisher] + math.ceil(seconds * RETRIES_PER_SECOND) * ("shovel" in stay.ways)
            if queue.name in self.replayed:
                repeats += self.max_arrivals_again(queue.name, message)
        return repeats

    def leave(self, queue: Queue, stay: Stay) -> None:
        may_lose = self.history.may_lose(queue.name, stay.message.sent)
        stay.exits = list(self.stream_exits(queue, stay) if queue.type == "stream" else self.queue_exits(queue, stay))
        if queue.is_temporary and self.may_be_deleted(queue, stay):
            stay.exits.append(Exit("deleted"))
        if may_lose:
            stay.exits.append(Exit("unclean takeover"))
        colour = self.history.rules(queue.name)[0].colour
        if colour not in (None, stay.message.colour) and stay.ways != {"move"}:
            stay.exits.append(Exit("not selected"))
        onward = [it for it in stay.exits if it.targets]
        # One copy takes only one of the exits of a kind, whichever rules applied.
        arrivals: dict[tuple[str, str, bool], tuple[bool, int]] = {}
        for exit in onward:
            # A move does not hide its messages, so they can also leave in another way.
            forks = exit.way == "move" and len(onward) > 1
            takes = 1 + self.max_repeats(queue, stay, exit) if exit.repeats or may_lose else 1
            for target in exit.targets:
                repeats, most = arrivals.get((target, exit.way, exit.is_copy), (False, 1))
                arrivals[target, exit.way, exit.is_copy] = (repeats or exit.repeats or forks, max(most, takes))
        for (target, way, _), (repeats, takes) in arrivals.items():
            self.arrive(target, stay.message, way, repeats or stay.repeats or may_lose, stay.max_copies * takes)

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
            if rules.get("cleanup-policy") == "compact" and self.may_have_key(stay) and crowd.has_successor(message):
                yield Exit("obsolete")

    def may_have_key(self, stay: Stay) -> bool:
        """Without a key of its own, a message has its routing key, unless its exchange is the default one."""
        route = self.history.publishers[stay.message.publisher].route
        return stay.message.key is not None or not stay.is_direct or route.exchange != ""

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
        for rules in versions:
            targets = history.dead_letter_targets(rules)
            if "reject" in verdicts:
                yield Exit("rejected", targets)
            is_retried = "shovel" in stay.ways or message.is_resent or queue.name in self.replayed
            if rules.rejects and rules.get("overflow") == "reject-publish-dlx" and (is_retried or message.outcome != "confirmed"):
                yield Exit("maxlen", targets, repeats=is_retried, is_copy=True)
        if stay.repeats or not any(it.verdict in REMOVING and history.is_certain(it) for it in deliveries):
            yield from self.unobserved_exits(queue, stay)
        elif queue.name in history.shovels:
            # A shovel that fails after its publish leaves the message to another consumer.
            is_redelivered = any(it.redelivered is not False for it in deliveries)
            if is_redelivered and self.shovel_repeats(queue.name, message.sent):
                yield Exit("copied", [history.shovels[queue.name]], "shovel", repeats=True, is_copy=True)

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
        # A purge that has failed can take effect until the cluster has recovered.
        purges = history.operations(queue.name, "queues purge")
        if any((it.end if it.succeeded else history.horizon(it.end)) >= message.sent for it in purges):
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
        """A temporary queue keeps a message only if one consumer stays from before its arrival until the queue is empty.

        A fault is no excuse, because a node closes its connections if it has lost their queues.
        """
        history = self.history
        message = stay.message
        # The deletion does not wait for deferred dead letters.
        if any(it.targets and not it.is_copy for it in stay.exits):
            return True
        # A deferred dead letter blocks its group.
        versions = history.rules(queue.name)
        targets = {target for rules in versions for target in history.dead_letter_targets(rules)}
        if message.group and any(it.has_groups for it in versions) and any(map(history.may_refuse, targets)):
            return True
        staying = [it for it in history.readers[queue.name] if history.has_stayed(it)]
        if stay.is_direct and any(it.attached < message.sent for it in staying):
            return False
        # A dead letter or a delayed message can arrive after the consumer has left, so only a delivery proves the contrary.
        deliveries = history.by_queue[queue.name].get(message.id, [])
        return not any(it.time < history.ledger.calm_from and history.sessions[it.session] in staying for it in deliveries)
