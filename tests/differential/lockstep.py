"""Runs a program on two brokers, one step at a time, until their observations differ."""

import asyncio
import dataclasses
import json
import time
from collections.abc import Awaitable, Callable

from tests.differential import guards
from tests.differential.comparison import FAILURE, Difference, Observations, compare, summary
from tests.differential.connection import Recorder
from tests.differential.program import OTHER_PROTOCOLS, Program, Step, connection_of, with_ttl
from tests.differential.session import Broker, Session
from tests.differential.state import State

# These steps move no messages, so they need no counts.
PASSIVE = {"exchange.declare", "exchange.delete", "exchange.bind", "exchange.unbind", "queue.bind", "queue.unbind", "confirm.select",
           "tx.select", "fault"}
# The brokers reply to these steps before they have taken effect everywhere, and the effect may be invisible.
ASYNCHRONOUS = {"policy", "close"}
# These steps can add a message to a queue.
ENQUEUING = {"publish", "tx.commit", "settle", "basic.recover", "close"}
# The longest time between two comparisons, in seconds.
MAX_PAUSE = 1
# If less of the short TTL remains than these seconds, a difference makes the run too slow.
MIN_PATIENCE = 5

# Starts a fault of the given kind in the subject, and returns when it has begun.
Inject = Callable[[str], Awaitable[None]]


@dataclasses.dataclass(frozen=True)
class Pace:
    """The times of a run, in seconds."""

    # How long both brokers must be quiet after a step.
    quiet: float = 0.03
    # How long they may disagree after a step.
    patience: float = 20
    short_ttl: float = 5

    @property
    def short_ttl_ms(self) -> int:
        return int(self.short_ttl * 1000)


class TooSlow(Exception):
    """A message may have expired before the `expire` step that waits for it."""


@dataclasses.dataclass
class Outcome:
    """The result of one run."""

    # The steps that ran, as the guards admitted them, with their indexes in the program and the reference's observations.
    trace: list[tuple[int, Step, Observations]] = dataclasses.field(default_factory=list)
    # The differences after the last step of the trace.
    differences: list[Difference] = dataclasses.field(default_factory=list)

    def signature(self) -> str | None:
        return self.differences[0].signature() if self.differences else None

    def is_prefix_of(self, other: "Outcome") -> bool:
        """Whether the reference has made the same observations in another run."""
        return all(ours[2] == theirs[2] for ours, theirs in zip(self.trace, other.trace, strict=False))

    def describe(self) -> str:
        lines = []
        for _, step, seen in self.trace:
            lines.append(f"{step.operation} {step.client} {json.dumps(step.arguments)}")
            if seen:
                lines.append("    " + "; ".join(f"{stream}: {summary(events)}" for stream, events in sorted(seen.items())))
        return "\n".join([*lines, *(f"DIFFERENT {difference.describe()}" for difference in self.differences)])


async def run(program: Program, reference: Broker, subject: Broker, pace: Pace, inject: Inject | None = None) -> Outcome:
    """Runs a program. Without `inject`, its faults are skipped. Raises `TooSlow`."""
    sessions = [Session(broker, await broker.take_vhost(), program.first_node, Recorder(pace.short_ttl_ms)) for broker in (reference, subject)]
    try:
        return await Lockstep(program, sessions, pace, inject).run()
    finally:
        # A virtual host that cannot be emptied is not used again.
        await asyncio.gather(*(session.clean_up() for session in sessions), return_exceptions=True)
        for session in sessions:
            session.disconnect()


class Lockstep:
    """One run of a program. `sessions` are those of the reference and the subject."""

    def __init__(self, program: Program, sessions: list[Session], pace: Pace, inject: Inject | None) -> None:
        self.program = program
        self.sessions = sessions
        self.pace = pace
        self.inject = inject
        self.state = State()
        # The time of the first step since the last `expire` that may have queued a message with a short TTL.
        self.period_start: float | None = None

    async def run(self) -> Outcome:
        outcome = Outcome()
        has_short_ttl = self.program.has("expire")
        for index, planned in enumerate(self.program.steps):
            step = guards.admit(planned._replace(arguments=with_ttl(planned.arguments, self.pace.short_ttl_ms)), self.state)
            if step is None:
                continue
            if step.operation == "expire":
                await asyncio.sleep(0 if self.period_start is None else self.pace.short_ttl + self.pace.quiet)
                self.period_start = None
            elif step.operation == "fault" and self.inject:
                await self.inject(step.arguments["kind"])
            elif has_short_ttl and self.period_start is None and step.operation in ENQUEUING:
                self.period_start = time.monotonic()
            outcome.differences = await self.run_step(step)
            seen, _ = [session.take_observations() for session in self.sessions]
            outcome.trace.append((index, step, seen))
            if outcome.differences:
                break
            self.state.advance(step, seen)
        return outcome

    async def on_both(self, action: Callable[[Session], Awaitable[None]]) -> None:
        """Runs an action on both brokers. A missing reply is an observation."""

        async def attempt(session: Session) -> None:
            try:
                await action(session)
            except OSError as error:
                session.recorder.note(FAILURE, error=repr(error))

        await asyncio.gather(*map(attempt, self.sessions))

    async def run_step(self, step: Step) -> list[Difference]:
        """Runs a step, and waits until the brokers agree and are quiet. Returns the differences that outlast the patience."""
        await self.on_both(lambda session: session.run(step))
        queues = {} if step.operation in PASSIVE else self.queues_to_count(step)
        pause = self.pace.quiet * (10 if step.operation in ASYNCHRONOUS else 1)
        deadline = time.monotonic() + self.patience()
        previous = None
        while True:
            await self.on_both(lambda session: session.count(queues))
            observations = [session.recorder.seen for session in self.sessions]
            differences = compare(*observations, after_fault=self.inject is not None)
            # Counts are replaced, and events are appended.
            current = [{stream: (len(events), events[-1]) for stream, events in seen.items()} for seen in observations]
            if self.period_start is not None and time.monotonic() > self.period_start + self.pace.short_ttl:
                raise TooSlow
            if not differences and current == previous:
                return []
            if differences and time.monotonic() > deadline:
                return differences
            previous = current
            await asyncio.sleep(pause)
            if differences:
                pause = min(2 * pause, MAX_PAUSE)

    def patience(self) -> float:
        """The seconds for which the brokers may disagree. A difference must be reported before the short TTL changes the queues."""
        if self.period_start is None:
            return self.pace.patience
        remaining = self.period_start + self.pace.short_ttl - time.monotonic()
        return min(self.pace.patience, max(remaining / 2, MIN_PATIENCE))

    def queues_to_count(self, step: Step) -> dict[str, dict[str, str]]:
        """The names and types of the queues by connection. A count through the step's node follows the step's own requests."""
        own = OTHER_PROTOCOLS.get(step.client) or connection_of(step.client)
        queues: dict[str, dict[str, str]] = {}
        for queue in self.state.queues.values():
            if queue.kind != "stream":
                queues.setdefault(queue.owner or own, {})[queue.name] = queue.kind
        return queues
