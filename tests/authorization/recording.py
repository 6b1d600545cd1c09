"""The recording of RabbitMQ's outcomes, and its comparison with Warren's."""

import json
import pathlib
import tomllib

from tests.authorization.rules import ROLES
from tests.support import recordings

RECORDED = pathlib.Path(__file__).with_name("recorded.json")
DIFFERENCES = pathlib.Path(__file__).with_name("differences.toml")

# Column -> one outcome for each role, separated by spaces.
Row = dict[str, str]


def row(columns: dict[str, dict[str, set[str]]]) -> Row:
    """Tag combinations of one role that got different outcomes show as `401/ok`."""
    order = ("anonymous", *ROLES)
    return {column: " ".join("/".join(sorted(roles[role])) for role in order if role in roles)
            for column, roles in columns.items()}


def load() -> dict[str, Row]:
    return json.loads(RECORDED.read_text())["cases"]


def save(version: str, rows: dict[str, Row]) -> None:
    def line(name: str) -> str:
        return f"{json.dumps(name)}: {json.dumps(dict(sorted(rows[name].items())))}"

    lines = ",\n".join(map(line, rows))
    RECORDED.write_text(f'{{"rabbitmq": "{version}", "roles": "{" ".join(ROLES)}", "cases": {{\n{lines}\n}}}}\n')


def cells_of(name: str, outcomes: Row) -> dict[str, str]:
    """The outcome of each cell of a case, by label."""
    return {f"{name}: {column} {role}": outcome for column, text in outcomes.items()
            for role, outcome in zip(("anonymous",) if column == "anonymous" else ROLES, text.split(), strict=True)}


def compare(rows: dict[str, Row], complete: bool) -> list[str]:
    """Returns the differences that are not listed, and the listed ones that no longer exist."""
    recorded = load()
    listed = tomllib.loads(DIFFERENCES.read_text())["difference"]
    problems = [f"{name}: recorded, but there is no such case" for name in recorded if complete and name not in rows]
    problems += [f"{name}: in {DIFFERENCES.name}, but there is no such case"
                 for entry in listed for name in entry["cases"] if complete and name not in rows]
    for name, found in rows.items():
        if recorded.get(name, {}).keys() != found.keys():
            problems.append(f"{name}: not recorded; run `make authorization-recording`")
            continue
        theirs = cells_of(name, recorded[name])
        intended = [(f"{name}: {column} {role}", cells)
                    for entry in listed if name in entry["cases"] for cells in entry["cells"]
                    for column in cells["columns"] if column in found for role in cells["roles"]]
        problems += [f"{label}: {DIFFERENCES.name} misquotes RabbitMQ" for label, it in intended if it["rabbitmq"] != theirs.get(label)]
        problems += recordings.compare(theirs, cells_of(name, found), [(label, it["warren"]) for label, it in intended])
    return problems
