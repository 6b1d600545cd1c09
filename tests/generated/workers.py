"""The threads that act out the habits of a plan's publishers and consumers, and write the ledger."""

import abc
import contextlib
import itertools
import threading
import time
from collections.abc import Iterator
from random import Random

from tests.generated import settings
from tests.generated.clients import PROTOCOLS, base
from tests.generated.ledger import NEVER, Delivery, Ledger, Message, Session
from tests.generated.plan import Consumer, Plan, Publisher

Ports = dict[str, dict[str, int]]
Held = list[tuple[base.Incoming, Delivery]]
# How long a consumer waits for a delivery before it settles an incomplete batch.
IDLE_SECONDS = 0.1
# How long it waits if it has nothing to settle.
POLL_SECONDS = 0.5
RETRY_SECONDS = 0.3
MAX_RETRY_SECONDS = 2.0
# Each session lasts longer than the previous one by this factor. A constant rate of connections would prolong a run on a
# slow machine, and thereby add further connections.
SESSION_GROWTH = 1.3
# The values of each optional attribute of a message.
ATTRIBUTE_VALUES = {
    "colour": [None, *settings.COLOURS],
    "group": [None, *(f"g{number}" for number in range(6))],
    "key": [None] * 20 + [f"k{number}" for number in range(20)],
    "priority": [None, 0, 1, 4, 5, 9],
    "ttl_ms": [None] * 6 + [0, 30, 1500, settings.HOUR_MS],
    "delay_ms": [None, 10, 400, 2500],
}


class Worker(threading.Thread, abc.ABC):
    """A client that opens one session after another until it is stopped."""

    def __init__(self, plan: Plan, ledger: Ledger, ports: Ports, client: Publisher | Consumer) -> None:
        super().__init__(name=client.name, daemon=True)
        self.plan = plan
        self.ledger = ledger
        self.ports = ports
        self.random = Random(f"{plan.seed} {client.name}")
        self.stopping = threading.Event()
        self.nodes = itertools.islice(itertools.cycle(plan.machines.names), client.node, None)
        self.numbers = itertools.count()
        self.session: Session | None = None
        # Why the last attempt to connect has failed.
        self.error = ""
        self.session_seconds = client.reconnect_after or NEVER

    def run(self) -> None:
        pause = RETRY_SECONDS
        while not self.stopping.is_set():
            try:
                self.connect(next(self.nodes))
                self.session_seconds *= SESSION_GROWTH
            except Exception as error:
                self.error = repr(error)
                self.stopping.wait(pause)
                pause = min(pause * SESSION_GROWTH, MAX_RETRY_SECONDS)

    @contextlib.contextmanager
    def recorded(self, node: str, connection: base.Sender | base.Receiver) -> Iterator[Session]:
        """Records a session. Each library has its own exceptions, so any of them counts as its end by the broker."""
        self.session = session = Session(f"{self.name}/{next(self.numbers)}", self.name, node, time.monotonic())
        self.ledger.sessions.append(session)
        try:
            yield session
        except Exception as error:
            session.ending = "broken"
            session.error = repr(error)
            session.broke = time.monotonic()
            raise
        finally:
            session.ended = min(session.ended, time.monotonic())
            connection.drop()

    @abc.abstractmethod
    def connect(self, node: str) -> None:
        """Runs one session."""


class PublishingWorker(Worker):
    def __init__(self, plan: Plan, ledger: Ledger, ports: Ports, publisher: Publisher) -> None:
        super().__init__(plan, ledger, ports, publisher)
        self.publisher = publisher
        self.count = 0
        self.batch: list[Message] = []

    def draw_message(self, session: Session) -> Message:
        self.count += 1
        attributes = {name: self.random.choice(ATTRIBUTE_VALUES[name]) for name in self.publisher.attributes}
        message = Message(f"{self.name}-{self.count}", self.name, session.id, self.count, time.monotonic(),
                          self.random.choice(self.publisher.sizes), **attributes)
        self.ledger.messages.append(message)
        return message

    def next_batch(self, session: Session) -> list[Message]:
        unanswered = [it for it in self.batch if it.answered == NEVER]
        if self.publisher.style != "resend" or not unanswered:
            return [self.draw_message(session) for _ in range(self.publisher.batch)]
        for message in unanswered:
            message.is_resent = True
        return unanswered

    def connect(self, node: str) -> None:
        publisher = self.publisher
        sender = PROTOCOLS[publisher.protocol].Sender(self.ports[node], publisher)
        with self.recorded(node, sender) as session:
            session.attached = time.monotonic()
            while not self.stopping.is_set() and time.monotonic() < session.attached + self.session_seconds:
                self.batch = self.next_batch(session)
                if self.count >= publisher.max_messages:
                    self.stopping.set()
                sender.send(self.batch, commits=self.random.random() < 0.8)
                self.stopping.wait(publisher.pause)
            session.ending = "dropped"


class ConsumingWorker(Worker):
    def __init__(self, plan: Plan, ledger: Ledger, ports: Ports, consumer: Consumer) -> None:
        super().__init__(plan, ledger, ports, consumer)
        self.consumer = consumer
        self.queue = plan.queue(consumer.queue)
        if self.queue.is_temporary:
            # The queue lives on the node that declared it.
            self.nodes = itertools.repeat(next(self.nodes))
        self.last_progress = -NEVER
        # The messages that it has received since it began to acknowledge all of them.
        self.finished: set[str] = set()
        self.received = 0
        self.has_declined = False
        # The messages that the publishers have recorded, by ID.
        self.messages: dict[str, Message] = {}

    @property
    def is_calm(self) -> bool:
        return time.monotonic() >= self.ledger.calm_from

    @property
    def is_attached(self) -> bool:
        """Whether it has a session that it will keep."""
        return bool(self.session and self.session.attached < self.session.ended == NEVER) and not self.has_declined

    def run(self) -> None:
        start = time.monotonic() + self.consumer.starts_after
        while time.monotonic() < start and not self.is_calm and not self.stopping.wait(IDLE_SECONDS):
            pass
        super().run()

    def record(self, session: Session, incoming: base.Incoming) -> Delivery:
        self.received += 1
        name = base.name_in(incoming.body)
        # Duplicates may never end: a target with `reject-publish-dlx` dead-letters each retry of a blocked shovel.
        if name not in self.finished:
            self.last_progress = time.monotonic()
        if self.is_calm:
            self.finished.add(name)
        self.messages |= {it.id: it for it in self.ledger.messages[len(self.messages):]}
        is_intact = name in self.messages and incoming.body == base.body_of(name, self.messages[name].size)
        delivery = Delivery(name, session.id, incoming.arrived, incoming.redelivered, is_intact)
        if self.consumer.style == "no-ack":
            delivery.verdict = "ack"
            delivery.settled = delivery.time
        self.ledger.deliveries.append(delivery)
        return delivery

    def settle(self, receiver: base.Receiver, held: Held) -> None:
        is_transaction = self.consumer.style == "transaction"
        weights = {"ack": 1} if self.is_calm else self.consumer.verdicts
        if not self.is_calm:
            time.sleep(self.consumer.work_time)
        for incoming, delivery in held:
            delivery.commit = "unknown" if is_transaction else ""
            delivery.settled = time.monotonic()
            delivery.verdict = self.random.choices(list(weights), list(weights.values()))[0]
            self.has_declined |= delivery.verdict == "decline"
            if delivery.verdict == "forward":
                receiver.forward(self.messages[delivery.message])
            receiver.settle(incoming, delivery.verdict)
        if is_transaction:
            self.commit(receiver, [delivery for _, delivery in held])
        held.clear()

    def commit(self, receiver: base.Receiver, deliveries: list[Delivery]) -> None:
        is_committed = receiver.commit()
        for delivery in deliveries:
            delivery.commit = "committed" if is_committed else "refused"
        if not is_committed:
            raise base.Broken("the commit was refused")

    def stays(self, session: Session) -> bool:
        if self.stopping.is_set():
            return False
        if self.is_calm:
            # Only a new link gets the declined messages again.
            return not self.has_declined
        return time.monotonic() < session.attached + self.session_seconds

    def consume(self, receiver: base.Receiver, session: Session) -> Held:
        """Returns the unsettled messages when it is time to leave."""
        held: Held = []
        hoard: Held = []
        self.has_declined = False
        while self.stays(session):
            incoming = receiver.receive(IDLE_SECONDS if held else min(POLL_SECONDS, self.session_seconds))
            if incoming:
                delivery = self.record(session, incoming)
                if not delivery.verdict:
                    (hoard if len(hoard) < self.consumer.hoards else held).append((incoming, delivery))
            if self.is_calm:
                held[:0] = hoard
                hoard.clear()
            if held and (not incoming or len(held) >= self.consumer.batch):
                self.settle(receiver, held)
        return hoard + held

    def drain(self, receiver: base.Receiver, session: Session, held: Held) -> None:
        """Cancels the consumer, and settles all messages that have reached it."""
        receiver.cancel()
        while incoming := receiver.receive(0):
            held.append((incoming, self.record(session, incoming)))
        self.settle(receiver, held)

    def connect(self, node: str) -> None:
        receiver = PROTOCOLS[self.consumer.protocol].Receiver(self.ports[node], self.plan, self.consumer)
        with self.recorded(node, receiver) as session:
            receiver.attach()
            session.attached = time.monotonic()
            held = self.consume(receiver, session)
            if self.consumer.leaves_by == "drop" and not self.is_calm:
                session.ending = "dropped"
                return
            if self.consumer.style == "no-ack":
                if receiver.cancels_to_flush:
                    session.ended = time.monotonic()
                receiver.flush()
                while incoming := receiver.receive(0):
                    self.record(session, incoming)
            # The broker may give the unsettled messages to others from here on.
            session.ended = min(session.ended, time.monotonic())
            if self.consumer.leaves_by == "cancel":
                self.drain(receiver, session, held)
            receiver.close()
            session.is_drained = self.consumer.leaves_by == "cancel"
            session.ending = "closed"
