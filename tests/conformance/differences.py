"""Finds the differences between Warren and the two recordings, and matches them with intended.toml."""

import json
import os
import pathlib
import tomllib
from collections.abc import Iterator
from fnmatch import fnmatchcase
from typing import NamedTuple

from tests.conformance.recordings import NEW, OLD
from tests.support.recordings import unequal

HERE = pathlib.Path(__file__).parent
DOCUMENT = HERE.parents[1] / "docs/reference/compatibility.md"
ABSENT = "(absent)"


class Difference(NamedTuple):
    """A value on which the three brokers do not all agree. `field` is the innermost key that holds it."""

    case: str
    observation: str
    field: str
    old: object
    new: object
    found: object

    @property
    def follows(self) -> str | None:
        """The version that Warren agrees with, if any."""
        return OLD if self.found == self.old else NEW if self.found == self.new else None

    def __str__(self) -> str:
        texts = [json.dumps(value, ensure_ascii=False) for value in (self.old, self.new, self.found)]
        start = 0 if max(map(len, texts)) < 200 else max(0, len(os.path.commonprefix(texts)) - 80)
        rows = list(zip((OLD, NEW, "Warren"), texts))
        if self.old == self.new:
            rows[:2] = [("RabbitMQ", texts[0])]
        lines = [f"      {broker:8}  {'…' if start else ''}{text[start:start + 600]}" for broker, text in rows]
        return "\n".join([f"    {self.observation}" + (f" ({self.field})" if self.field else ""), *lines])


def labelled(seen: list) -> dict:
    """Observations by label. Repeated labels are numbered."""
    by_label = {}
    for label, value in seen:
        again = sum(1 for known in by_label if known == label or known.startswith(f"{label} #"))
        by_label[f"{label} #{again + 1}" if again else label] = value
    return by_label


def find(case: str, old: list, new: list, found: list) -> list[Difference]:
    """All differences between three runs of a case. Warren may follow a different version in each field."""
    runs = [labelled(seen) for seen in (old, new, found)]
    return [Difference(case, label, path[-1] if path else "", *values)
            for label in runs[0] | runs[1] | runs[2]
            for path, values in unequal([run.get(label, ABSENT) for run in runs], "method", ABSENT, splits_lists=True)]


def patterns(entry: dict, key: str) -> list[str]:
    value = entry.get(key, "*")
    return [value] if isinstance(value, str) else value


class Intended:
    """The entries of intended.toml, and the differences that they have explained so far."""

    KEYS = ("case", "observation", "field")

    def __init__(self) -> None:
        listed = tomllib.loads((HERE / "intended.toml").read_text())
        self.own = listed["difference"]
        self.versions = listed["version"]
        self.entries = self.own + self.versions
        self.explained: list[list[Difference]] = [[] for _ in self.entries]

    def index(self, difference: Difference) -> int | None:
        """The position of the first entry that explains the difference."""
        for at, entry in enumerate(self.entries):
            if entry.get("follows") == difference.follows and all(
                    any(fnmatchcase(getattr(difference, key), pattern) for pattern in patterns(entry, key))
                    for key in self.KEYS):
                return at
        return None

    def unexplained(self, differences: list[Difference]) -> list[Difference]:
        return [difference for difference in differences if self.index(difference) is None]

    def count(self, differences: list[Difference]) -> None:
        """Credits each difference to the entry that explains it."""
        for difference in differences:
            if (at := self.index(difference)) is not None:
                self.explained[at].append(difference)

    def stale(self, skipped: set[str]) -> Iterator[str]:
        """Patterns that explained nothing. An entry is judged only if all of its cases ran."""
        for entry, explained in zip(self.entries, self.explained):
            if any(fnmatchcase(name, pattern) for name in skipped for pattern in patterns(entry, "case")):
                continue
            unused = [f"{key} {pattern!r}" for key in self.KEYS if key in entry for pattern in patterns(entry, key)
                      if not any(fnmatchcase(getattr(difference, key), pattern) for difference in explained)]
            if unused:
                yield f"{entry['case']}: {', '.join(unused)}"

    def summary(self) -> str:
        used = [entry.get("follows") for entry, explained in zip(self.entries, self.explained) if explained]
        return f"{used.count(OLD)} follow {OLD}, {used.count(NEW)} follow {NEW}, {used.count(None)} follow neither"

    def document(self) -> str:
        """docs/reference/compatibility.md with its generated tables up to date."""
        def cases(entry: dict) -> str:
            return ", ".join(f"`{pattern}`" for pattern in patterns(entry, "case"))

        tables = {
            "versions": ["| Test cases | Change from 3.10 to 4.2 | Warren follows | Reason |", "| --- | --- | --- | --- |",
                         *(f"| {cases(one)} | {one['change']} | {one['follows']} | {one['why']} |" for one in self.versions)],
            "intended": ["| Test cases | Warren's behaviour | Reason |", "| --- | --- | --- |",
                         *(f"| {cases(one)} | {one['instead']} | {one['why']} |" for one in self.own)],
        }
        text = DOCUMENT.read_text()
        for mark, rows in tables.items():
            before, rest = text.split(f"<!-- {mark}:", 1)
            head, rest = rest.split("\n", 1)
            text = f"{before}<!-- {mark}:{head}\n" + "\n".join(rows) + "\n<!-- end -->" + rest.split("<!-- end -->", 1)[1]
        return text
