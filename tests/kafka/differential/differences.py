"""Compares two responses, and finds their differences in the list of the intended ones."""

import dataclasses
import fnmatch
import json
import pathlib
import tomllib
from collections.abc import Iterator
from typing import NamedTuple

from tests.kafka.differential.program import Step
from tests.support.recordings import unequal

HERE = pathlib.Path(__file__).parent
PAGE = HERE.parents[2] / "docs/reference/kafka-differences.md"
MARKER = "<!-- Generated from tests/kafka/differential/differences.toml by `make kafka-differential OPTIONS=--document` -->\n"


class Difference(NamedTuple):
    """The values are JSON, but strings have no quotes, and a missing item is `absent`."""

    field: str
    kafka: str
    warren: str


def compare(kafka: dict, warren: dict) -> Iterator[Difference]:
    for path, values in unequal([kafka, warren], "error_code", "absent", splits_lists=False):
        if all(isinstance(it, dict) for it in values):
            path = (*path, "error_code")
            values = [it.get("error_code", "absent") for it in values]
        texts = (it if isinstance(it, str) else json.dumps(it, default=bytes.hex) for it in values)
        yield Difference("".join(f"/{key}" for key in path), *texts)


@dataclasses.dataclass(frozen=True)
class Pattern:
    """See differences.toml."""

    request: str
    field: str
    kafka: str = "*"
    warren: str = "*"
    case: str = "*"
    diverges: bool = False

    def matches(self, step: Step, difference: Difference) -> bool:
        pairs = zip((step.api, step.case, *difference), (self.request, self.case, self.field, self.kafka, self.warren), strict=True)
        return all(any(fnmatch.fnmatchcase(value, it) for it in patterns.split("|")) for value, patterns in pairs)


LISTED = tomllib.loads((HERE / "differences.toml").read_text())["difference"]
PATTERNS = [Pattern(**pattern) for difference in LISTED for pattern in difference["matches"]]


def documented() -> str:
    """The manual's page with a current table."""
    columns = ("subject", "kafka", "warren", "reason")
    rows = [[name.capitalize() for name in columns], ["---"] * len(columns), *([it[name] for name in columns] for it in LISTED)]
    return PAGE.read_text().partition(MARKER)[0] + MARKER + "".join(f"| {' | '.join(row)} |\n" for row in rows)
