"""Reduces a program that differs to the steps that matter."""

from collections.abc import Awaitable, Callable, Iterator

from tests.differential.program import Program, Step

# Runs a candidate, and returns its steps up to the difference, or None if it does not have the original's difference.
Attempt = Callable[[Program], Awaitable[Program | None]]


async def shrink(program: Program, attempt: Attempt, max_attempts: int) -> Program:
    """Removes ever shorter runs of steps, and then simplifies the remaining ones."""
    attempts = 0

    async def adopt(steps: list[Step]) -> bool:
        nonlocal program, attempts
        attempts += 1
        shorter = await attempt(program.with_steps(steps)) if attempts <= max_attempts else None
        program = shorter or program
        return shorter is not None

    for size in (8, 3, 1):
        end = len(program.steps) - 1
        while end > 0:
            start = max(end - size, 0)
            removed = program.steps[start:end]
            # The guards rely on the targets of dead letters, and the short TTLs on their `expire` steps.
            kept = [step for step in removed if size > 1 and step.operation in ("queue.declare", "expire")]
            if kept != removed:
                await adopt(program.steps[:start] + kept + program.steps[end:])
            end = min(start, len(program.steps) - 1)
    for index in range(len(program.steps)):
        for simpler in simplifications(program.steps[index]) if index < len(program.steps) else ():
            if await adopt([*program.steps[:index], simpler, *program.steps[index + 1:]]):
                break
    return program


def simplifications(step: Step) -> Iterator[Step]:
    """Simpler variants of a publish, the simplest first."""
    if step.operation != "publish" or "properties" not in step.arguments:
        return
    properties = {key: value for key, value in step.arguments["properties"].items() if key in ("delivery_mode", "expiration")}
    for variant in (step.changed(count=1, properties=properties), step.changed(properties=properties)):
        if variant != step:
            yield variant
