"""Runs programs, and decides what a difference means.

A program is `different` if RabbitMQ repeats its own observations in two slower runs, whether or not Warren repeats the difference.
Otherwise it is `undefined`: the generator has missed a race.
"""

import argparse
import asyncio
import collections
import dataclasses

from tests.differential import lockstep
from tests.differential.comparison import FAILURE, is_catalog_outage
from tests.differential.lockstep import Inject, Outcome, Pace, TooSlow
from tests.differential.program import Program
from tests.differential.session import Broker
from tests.differential.shrinking import shrink

# The pace at which RabbitMQ must agree with itself.
SLOW = Pace(quiet=0.15, short_ttl=10)
SHRINKING = Pace(quiet=0.02, patience=1.5)
MAX_RUNS = 4
# Further differences are only saved.
MAX_PRINTED_TRACES = 3


class Examiner:
    """Counts the verdicts, and saves each program that is not `equal`. `options` are those of run.py."""

    def __init__(self, reference: Broker, subject: Broker, options: argparse.Namespace, patience: float = Pace.patience) -> None:
        self.reference = reference
        self.subject = subject
        self.options = options
        self.pace = Pace(patience=patience)
        self.inject: Inject | None = None
        self.verdicts: collections.Counter[str] = collections.Counter()
        self.steps: collections.Counter[str] = collections.Counter()
        self.deliveries = 0
        self.repetitions = 0
        self.shrunk: set[str | None] = set()

    async def run(self, program: Program, pace: Pace, subject: Broker | None = None) -> Outcome:
        """Runs a program, and repeats it if the machine was too busy for its TTLs or for Warren's catalog."""
        outcome = None
        for _ in range(MAX_RUNS):
            try:
                outcome = await lockstep.run(program, self.reference, subject or self.subject, pace, None if subject else self.inject)
            except TooSlow:
                reason = f"its TTL of {pace.short_ttl} s was too short"
                pace = dataclasses.replace(pace, short_ttl=3 * pace.short_ttl)
            else:
                if not any(map(is_catalog_outage, outcome.differences)):
                    return outcome
                reason = "Warren's catalog had no leader"
            self.repetitions += 1
            print(f"repeating program {program.name}, because {reason}", flush=True)
        if outcome is None:
            raise TimeoutError(f"the machine is too slow for the TTLs of program {program.name}")
        return outcome

    async def examine(self, program: Program) -> None:
        outcome = await self.run(program, self.pace)
        for _, step, seen in outcome.trace:
            self.steps[step.operation] += 1
            self.deliveries += sum("body" in event for events in seen.values() for event in events)
        if not outcome.differences:
            self.verdicts["equal"] += 1
            if self.options.replay:
                print(outcome.describe())
            return
        program = executed_part(program, outcome)
        if outcome.differences[0].stream == FAILURE or await self.is_reference_stable(program, outcome):
            verdict = "different"
            if outcome.signature() not in self.shrunk:
                self.shrunk.add(outcome.signature())
                program, outcome = await self.reduce(program, outcome)
        else:
            verdict = "undefined"
        self.verdicts[verdict] += 1
        path = self.options.out / f"{verdict}-{program.name}.json"
        path.parent.mkdir(parents=True, exist_ok=True)
        path.write_text(program.to_json())
        path.with_suffix(".txt").write_text(outcome.describe() + "\n")
        print(f"{verdict}: {path} ({outcome.signature()})", flush=True)
        if verdict == "different" and self.verdicts[verdict] <= MAX_PRINTED_TRACES:
            print(outcome.describe(), flush=True)

    async def is_reference_stable(self, program: Program, outcome: Outcome) -> bool:
        """Whether RabbitMQ repeats its observations in two further, slower runs. Otherwise the program's outcome is undefined."""
        again = await self.run(program, SLOW, subject=self.reference)
        return not again.differences and outcome.is_prefix_of(again)

    async def reduce(self, program: Program, outcome: Outcome) -> tuple[Program, Outcome]:
        """The shortest program that was found to have the same difference."""
        shortest = outcome

        async def attempt(candidate: Program) -> Program | None:
            nonlocal shortest
            found = await self.run(candidate, self.pace if self.inject else SHRINKING)
            if found.signature() != outcome.signature():
                return None
            shortest = found
            return executed_part(candidate, found)

        return await shrink(program, attempt, self.options.shrink), shortest

    async def examine_all(self, programs: list[Program]) -> None:
        remaining = iter(programs)

        async def work() -> None:
            for program in remaining:
                if self.verdicts["different"] >= self.options.max_failures:
                    return
                await self.examine(program)
                if self.verdicts.total() % 100 == 0:
                    print(f"{self.verdicts.total()} programs: {dict(self.verdicts)}", flush=True)

        async with asyncio.TaskGroup() as group:
            for _ in range(self.options.jobs):
                group.create_task(work())


def executed_part(program: Program, outcome: Outcome) -> Program:
    """The program without the steps that were skipped or not reached. It keeps a last `expire`, which marks short TTLs."""
    steps = [program.steps[index] for index, _, _ in outcome.trace]
    later = program.steps[outcome.trace[-1][0] + 1:]
    return program.with_steps(steps + [step for step in later if step.operation == "expire"][:1])
