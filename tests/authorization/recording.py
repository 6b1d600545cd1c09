"""The recording of RabbitMQ's outcomes, and its comparison with Warren's."""

import json
import pathlib
import tomllib

from tests.authorization.rules import ROLES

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


def differing(recorded: Row, found: Row) -> set[tuple[str, str, str, str]]:
    """The column, role, RabbitMQ's outcome and Warren's outcome of each cell in which they differ."""
    return {(column, role, theirs, ours) for column in found
            for role, theirs, ours in zip(("anonymous",) if column == "anonymous" else ROLES,
                                          recorded[column].split(), found[column].split(), strict=True)
            if theirs != ours}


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
        actual = differing(recorded[name], found)
        intended = {(column, role, cells["rabbitmq"], cells["warren"])
                    for entry in listed if name in entry["cases"] for cells in entry["cells"]
                    for column in cells["columns"] if column in found for role in cells["roles"]}
        for text, cells in (("unlisted difference", actual - intended), ("outdated difference", intended - actual)):
            if cells:
                details = "; ".join("{} {}: RabbitMQ {}, Warren {}".format(*cell) for cell in sorted(cells))
                problems.append(f"{name}: {text}\n        {details}")
    return problems
