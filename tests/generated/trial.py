"""Runs one plan on a cluster: the load with the operator's steps, a calm phase, and a census of what remains."""

import dataclasses
import time
import urllib.parse
from collections.abc import Callable, Sequence
from random import Random

from tests.generated import settings, topology
from tests.generated.actions import Operator
from tests.generated.clients import PROTOCOLS, base
from tests.generated.cluster import PlannedCluster
from tests.generated.inspector import Failed, Inspector
from tests.generated.ledger import NEVER, Census, Ledger, Sighting, Tally
from tests.generated.oracle import accounting, counts, judge
from tests.generated.oracle.history import History, Violation
from tests.generated.oracle.journeys import Journeys
from tests.generated.oracle.waiting import MAX_WAIT_SECONDS
from tests.generated.plan import PROBES, Plan, Queue, Table, final_reader
from tests.generated.workers import ConsumingWorker, PublishingWorker, Worker
from tests.support.cluster import eventually

# A wait ends after this long without a new message. The oracle then decides whether the manual permits the standstill.
STANDSTILL_SECONDS = MAX_WAIT_SECONDS + 10
# The time for publishes after the last step.
TAIL_SECONDS = 1.5
# A stream's size limit "is checked every second", and the removal has to be committed.
RETENTION_SECONDS = 2
# Each explanation starts a process.
EXPLAINED_QUEUES = 6


class Trial:
    def __init__(self, plan: Plan, ledger: Ledger, cluster: PlannedCluster) -> None:
        self.plan = plan
        self.ledger = ledger
        self.cluster = cluster
        self.random = Random(plan.seed)
        self.inspector = Inspector(plan, ledger, cluster)
        self.operator = Operator(self.inspector)
        self.lasting = [queue for queue in plan.queues if not queue.is_temporary]
        self.publishers = [PublishingWorker(plan, ledger, cluster.ports, it) for it in plan.publishers]
        self.consumers = [ConsumingWorker(plan, ledger, cluster.ports, it) for it in plan.consumers]
        self.final_readers = [ConsumingWorker(plan, ledger, cluster.ports, final_reader(it)) for it in self.lasting]

    def run(self) -> list[Violation]:
        try:
            self.set_up()
            self.load()
            self.calm_down()
            self.take_census()
        except Failed as error:
            return [*self.inspector.violations, Violation("stuck", str(error))]
        finally:
            for worker in [*self.publishers, *self.consumers, *self.final_readers]:
                worker.stopping.set()
        return self.inspector.violations + judge(self.plan, self.ledger)

    def set_up(self) -> None:
        file = self.cluster.data / "plan.toml"
        file.write_text(topology.policy_file(self.plan))
        self.inspector.await_truth("at the start")
        if self.inspector.command("policy", "apply", str(file)).returncode:
            raise Failed("the policies were refused")
        topology.declare(self.plan, self.inspector.any_node())
        for consumer in self.plan.consumers:
            if self.plan.queue(consumer.queue).topic:
                # The first subscription creates the queue.
                receiver = PROTOCOLS[consumer.protocol].Receiver(self.cluster.ports["node-1"], self.plan, consumer)
                receiver.attach()
                receiver.close()
        for shovel in self.plan.shovels:
            if not shovel.is_policy:
                self.operator.add_shovel(shovel.source)
        # A shovel that begins at the next message of a stream would skip those before its start.
        eventually("running: the shovels", self.are_shovels_running)
        idle = {f"idle-{number}" for number in range(self.plan.idle_queues)}
        self.inspector.truth.queues = {it.name for it in self.lasting} | idle | set(PROBES)
        self.operator.await_truth("after the declarations")

    def are_shovels_running(self) -> bool:
        states = [it["state"] for it in self.inspector.any_node().get("/api/shovels")]
        return len(states) >= sum(not it.is_policy for it in self.plan.shovels) and set(states) <= {"running"}

    def load(self) -> None:
        for worker in [*self.consumers, *self.publishers]:
            worker.start()
        for step in self.plan.steps:
            self.operator.perform(step)
        time.sleep(TAIL_SECONDS)
        self.explain_queues()
        self.stop(self.publishers)
        # A link to a temporary queue is refused until its consumer has declared it.
        silent = [it for it in self.publishers if not it.count and not self.plan.queue(it.publisher.route.queues[0]).is_temporary]
        if errors := [f"{it.name}: {it.error}" for it in silent]:
            raise Failed(f"these publishers could never connect: {errors}")

    def explain_queues(self) -> None:
        for queue in self.random.sample(self.lasting, min(EXPLAINED_QUEUES, len(self.lasting))):
            self.inspector.explain(queue)

    def stop(self, workers: Sequence[Worker]) -> None:
        for worker in workers:
            worker.stopping.set()
        for worker in workers:
            worker.join(2 * base.TIMEOUT)
            if worker.is_alive():
                raise Failed(f"{worker.name} is blocked")

    def await_attached(self, workers: list[ConsumingWorker]) -> None:
        try:
            eventually("attached", lambda: all(it.is_attached for it in workers), base.TIMEOUT)
        except TimeoutError:
            raise Failed(f"consumers cannot attach: {[(it.name, it.error) for it in workers if not it.is_attached]}") from None

    def await_progress(self, is_done: Callable[[], bool], workers: list[ConsumingWorker]) -> bool:
        """Waits for a condition for as long as these consumers receive new messages, and returns whether it holds."""
        started = time.monotonic()
        while not is_done():
            self.cluster.check()
            if time.monotonic() > max([started, *(it.last_progress for it in workers)]) + STANDSTILL_SECONDS:
                return False
            time.sleep(0.3)
        return True

    def row(self, queue: Queue) -> Table:
        """The queue's description, once its leader responds."""

        def look() -> Table | None:
            row = self.inspector.any_node().get(topology.queue_path(queue.name))
            return row if row["state"] == "running" else None

        return eventually(f"running: {queue.name}", look)

    def browse(self, queue: Queue, colour: str | None) -> list[Table]:
        """The oldest matching message, which is recorded if it is ready."""
        query = urllib.parse.urlencode({"count": 1, "truncate": 40} | ({"selector": settings.selector(colour)} if colour else {}))
        path = f"{topology.queue_path(queue.name)}/messages?{query}"
        page = eventually(f"browsed: {queue.name}", lambda: self.inspector.any_node().get(path))
        for message in page["messages"]:
            if message["state"] == "ready":
                self.ledger.sightings.append(Sighting(queue.name, base.name_in(message["payload"].encode()), time.monotonic()))
        return page["messages"]

    def has_caught_up(self, worker: ConsumingWorker, history: History) -> bool:
        """Whether the queue has nothing left that it must give to this consumer."""
        queue = worker.queue
        colour = worker.consumer.colour
        rules = history.rules(queue.name)
        if queue.type == "stream":
            removes = any(it.max_age or it.drops_head or it.get("cleanup-policy") for it in rules) or history.may_lose(queue.name, 0)
            read = {it.message for it in history.by_session.get(worker.session.id, [])}
            routed = [it for it in history.messages.values() if queue.name in history.publishers[it.publisher].route.queues]
            return removes or all(it.id in read for it in routed if it.outcome == "confirmed" and colour in (None, it.colour))
        has_selectors = any(it.colour for it in self.plan.consumers if it.queue == queue.name)
        if has_selectors and any(it.has_groups or it.get("single-active-consumer") for it in rules):
            return True
        if queue.is_temporary:
            return not self.row(queue)["messages"]
        return not self.browse(queue, colour)

    def calm_down(self) -> None:
        """Consumers acknowledge everything, until no message is left for them."""
        self.ledger.calm_from = time.monotonic()
        self.await_attached(self.consumers)

        def is_done() -> bool:
            history = History(self.plan, self.ledger)
            # Each queue is examined, because the oracle needs its sightings.
            behind = [it for it in self.consumers if not self.has_caught_up(it, history)]
            return not behind

        has_caught_up = self.await_progress(is_done, self.consumers)
        for queue in self.plan.queues:
            # No final reader can prove that a temporary queue's messages were available.
            if not has_caught_up and queue.is_temporary and (row := self.row(queue))["messages_ready"] and not row["messages_deferred"]:
                self.inspector.violations.append(Violation("waiting", f"{queue.name} keeps ready messages beside its idle consumer"))
        self.ledger.calm_until = time.monotonic()
        self.stop(self.consumers)
        self.inspector.truth.deleted = {it.name for it in self.plan.queues if it.lifetime in ("exclusive", "auto-delete")}
        self.operator.await_truth("after the consumers have left")

    def await_retention(self, since: float) -> None:
        """Streams apply their limits periodically, and a check that removes nothing cannot be observed."""
        if any(it.type == "stream" for it in self.lasting):
            time.sleep(max(0, since + RETENTION_SECONDS - time.monotonic()))

    def tally_streams(self) -> list[Tally]:
        rows = {queue.name: self.row(queue) for queue in self.lasting if queue.type == "stream"}
        return [Tally(name, row["messages"], row.get("messages_removed", {})) for name, row in rows.items()]

    def tally_idle_streams(self) -> list[Tally]:
        """Leaves out the streams that still change. Their limits may have yet to remove messages for the latest arrivals."""
        earlier = self.tally_streams()
        self.await_retention(time.monotonic())
        return [it for it in self.tally_streams() if it in earlier]

    def perform_idle_steps(self) -> None:
        self.ledger.tallies += self.tally_idle_streams()
        for step in self.plan.idle_steps:
            self.operator.perform(step)
        self.await_retention(self.ledger.operations[-1].end)
        self.ledger.tallies += self.tally_streams()

    def take_census(self) -> None:
        """Records the counts, empties the queues, and records their exits."""
        shovelled = {it.source for it in self.plan.shovels}
        for queue in self.lasting:
            if queue.name not in shovelled and not self.await_progress(lambda: not self.row(queue)["messages_unacknowledged"], []):
                self.inspector.violations.append(Violation("count", f"{queue.name} has unacknowledged messages, but no consumer"))
        self.await_retention(self.ledger.calm_from)
        censuses = [Census(queue.name, self.row(queue)["messages_ready"]) for queue in self.lasting]
        self.explain_queues()
        if self.plan.idle_steps:
            self.perform_idle_steps()
        for worker in self.final_readers:
            worker.start()
        self.await_attached(self.final_readers)
        self.await_shovels()
        self.await_empty()
        self.await_stream_readers(censuses)
        for queue, census in zip(self.lasting, censuses, strict=True):
            row = self.row(queue)
            census.removed = row.get("messages_removed", {})
            census.deferred = row["messages_deferred"]
            if queue.type != "stream" and row["messages"]:
                self.inspector.violations.append(Violation("count", f"{queue.name} reports {row['messages']} messages, and delivers none"))
        self.ledger.censuses = censuses
        self.ledger.end = time.monotonic()
        self.stop(self.final_readers)
        self.operator.await_truth("at the end")
        self.inspector.command("queues", "verify")

    def await_shovels(self) -> None:
        """Waits for as long as the shovels move messages that they hold.

        A target is empty at times while its shovel waits to resend refused messages. If the source is a stream, no count shows them.
        """

        def total(field: str) -> int:
            return sum(it.get(field) or 0 for it in self.inspector.any_node().get("/api/shovels"))

        moved = total("moved")
        while not self.await_progress(lambda: not total("unconfirmed"), []):
            before = moved
            moved = total("moved")
            if moved <= before:
                return

    def await_empty(self) -> None:
        """Dead letters can trickle into a full target that no final reader empties, which is progress too."""
        deferred = NEVER
        while not self.await_progress(self.is_empty, self.final_readers):
            before = deferred
            deferred = sum(self.row(queue)["messages_deferred"] for queue in self.lasting)
            if not 0 < deferred < before:
                return

    def await_stream_readers(self, censuses: list[Census]) -> None:
        """A stream's limits can excuse the loss of every message, so `is_empty` may not have waited for its reader."""
        journeys = Journeys(History(self.plan, dataclasses.replace(self.ledger, end=time.monotonic())))
        for worker, census in zip(self.final_readers, censuses, strict=True):
            if worker.queue.type == "stream" and not counts.can_shrink(journeys, worker.queue):
                self.await_progress(lambda worker=worker, census=census: worker.received >= census.ready, [worker])

    def is_empty(self) -> bool:
        """Whether the queues and the delayed exchanges are empty, and the shovels and readers of streams have caught up."""
        before = len(self.ledger.deliveries)
        node = self.inspector.any_node()
        for route in self.plan.routes:
            if route.kind == "x-delayed-message" and node.get(f"/api/exchanges/%2F/{route.exchange}/scheduled")["messages"]:
                return False
        for queue in self.lasting:
            row = self.row(queue)
            if queue.type != "stream" and (row["messages"] or row["messages_deferred"]):
                return False
        journeys = Journeys(History(self.plan, dataclasses.replace(self.ledger, end=time.monotonic())))
        return before == len(self.ledger.deliveries) and not any(accounting.losses(journeys))
