"""The recorded observations of RabbitMQ 3.10 and 4.2.

The file for 4.2 stores "same" for a case whose observations equal those of 3.10.
"""

import json
import pathlib
from dataclasses import dataclass

from tests.conformance.trial import CASES

OLD = "3.10"
NEW = "4.2"
SAME = "same"


@dataclass
class Recording:
    """The exact version of one RabbitMQ, and its observations by case."""

    release: str
    cases: dict[str, list]


def path(version: str) -> pathlib.Path:
    return pathlib.Path(__file__).with_name(f"recorded-{version}.json")


def is_recorded_for(name: str, version: str) -> bool:
    """Whether that version of RabbitMQ is an oracle for the case."""
    return CASES[name].expected is None and (version == NEW or not CASES[name].recent)


def load() -> dict[str, Recording]:
    """Both recordings by version, with every case spelled out."""
    old, new = (json.loads(path(version).read_text()) for version in (OLD, NEW))
    cases = {name: old["cases"][name] if seen == SAME else seen for name, seen in new["cases"].items()}
    return {OLD: Recording(old["rabbitmq"], old["cases"]), NEW: Recording(new["rabbitmq"], cases)}


def save(recordings: dict[str, Recording]) -> None:
    """Writes both files with one observation per line, and drops cases that no longer exist."""
    for version, recording in recordings.items():
        entries = []
        for name in CASES:
            if name not in recording.cases or not is_recorded_for(name, version):
                continue
            seen = recording.cases[name]
            if version == NEW and is_recorded_for(name, OLD) and seen == recordings[OLD].cases.get(name):
                text = json.dumps(SAME)
            else:
                text = "[\n" + ",\n".join(f"  {json.dumps(one, ensure_ascii=False)}" for one in seen) + "]"
            entries.append(f" {json.dumps(name)}: {text}")
        path(version).write_text(f'{{"rabbitmq": "{recording.release}", "cases": {{\n' + ",\n".join(entries) + "\n}}\n")
