"""Compares the counts per message with those in recorded.json, to find changes that make a message more expensive."""

import json
import pathlib
from collections.abc import Iterator

from tests.versus.callgrind import ALLOCATIONS, INSTRUCTIONS, SYSTEM_CALLS

FILE = pathlib.Path(__file__).with_suffix(".json")
# How far a figure may exceed its record. A slower machine has more ticks per message, and compilers differ.
TOLERANCE = {INSTRUCTIONS: 0.10, ALLOCATIONS: 0.10, SYSTEM_CALLS: 0.15}
# Smaller increases never count, because periodic work is a large part of a small figure.
SLACK = {INSTRUCTIONS: 4_000, ALLOCATIONS: 2, SYSTEM_CALLS: 0.75}

# The counts per message, by the names of load and role, and then by figure.
Figures = dict[str, dict[str, float]]


def load() -> Figures:
    return json.loads(FILE.read_text())


def save(measured: Figures) -> None:
    rounded = {row: {name: round(figures[name], 2) for name in TOLERANCE} for row, figures in measured.items()}
    FILE.write_text(json.dumps(rounded, indent=2) + "\n")


def regressions(recorded: Figures, measured: Figures) -> Iterator[str]:
    """Describes each recorded figure that was exceeded or not measured."""
    for row, figures in recorded.items():
        if row not in measured:
            yield f"{row}: not measured"
            continue
        for name, record in figures.items():
            count = measured[row][name]
            if count > record + max(record * TOLERANCE[name], SLACK[name]):
                yield f"{row}: {name.lower()} per message have risen from {record:,.2f} to {count:,.2f}"
