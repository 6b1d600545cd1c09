"""The tables of the manual's reference pages. The product's own tests keep them equal to its schemas."""

import functools
import pathlib
import re
from dataclasses import dataclass

ROOT = pathlib.Path(__file__).parents[2]
QUEUE_TYPES = ("classic", "quorum", "stream")


@dataclass(frozen=True)
class Treatment:
    """A cell of the table "Keys by queue type"."""

    applies: bool
    # Under RabbitMQ's rule, a policy with this key skips the queue.
    is_lacking: bool
    refuses_argument: bool
    # One of lower, higher, argument and policy. It is empty if the key and an argument cannot conflict.
    winner: str


@dataclass(frozen=True)
class Key:
    """A row of that table."""

    is_only_argument: bool
    by_type: dict[str, Treatment]
    # One of lower, higher, operator and policy. It is empty if operator policies refuse the key.
    operator_winner: str
    # The numbers next to the range of valid values, if it has bounds.
    invalid_numbers: list[int]


@functools.cache
def policy_tables() -> dict[str, dict[str, list[str]]]:
    """The cells of each key, by section of the policy reference."""
    text = (ROOT / "docs/reference/policy-keys.md").read_text()
    tables = {}
    for section in text.split("\n## ")[1:]:
        title, _, body = section.partition("\n")
        rows = re.findall(r"(?m)^\| `([^`]+)` \|(.*)\|$", body)
        tables[title] = {key: [cell.strip() for cell in cells.split("|")] for key, cells in rows}
    return tables


def winner_in(cell: str) -> str:
    found = re.search(r"(\w+) wins", cell)
    return found[1] if found else ""


def numbers_beside(values: str) -> list[int]:
    bounds = re.fullmatch(r"(?:at least )?(\d+)(?: to (\d+))?", values.replace("a non-negative number", "at least 0"))
    if not bounds:
        return []
    return [int(bounds[1]) - 1, *([int(bounds[2]) + 1] if bounds[2] else [])]


@functools.cache
def keys() -> dict[str, Key]:
    """The effect and the precedence of each key."""
    found = {}
    for name, (values, *cells, operator) in policy_tables()["Keys by queue type"].items():
        treatments = [Treatment(it.startswith("Applies"), "†" in it, "refused" in it.lower(), winner_in(it)) for it in cells]
        by_type = dict(zip(QUEUE_TYPES, treatments, strict=True))
        found[name] = Key(values == "Only an argument", by_type, winner_in(operator), numbers_beside(values))
    return found


def commands() -> list[str]:
    """All commands and subcommands, such as `queues` and `queues purge`."""
    return re.findall(r"(?m)^#+ warren (.+)$", (ROOT / "docs/reference/commands.md").read_text())
