"""Compares Warren's results with those recorded from another broker."""

import json
from collections.abc import Callable, Iterable, Mapping

# The result for a label that one side lacks.
MISSING = "missing"


def compare(recorded: Mapping[str, object], observed: Mapping[str, object], intended: Iterable[tuple[str, object]] = (),
            is_selected: Callable[[str], bool] = lambda _: True) -> list[str]:
    """Describes each difference that is not intended, and each intended difference that does not exist.

    `intended` pairs a label with Warren's result. `is_selected` excludes the labels of cases that did not run.
    """
    problems, listed = [], {}
    for label, result in intended:
        if result == recorded.get(label, MISSING):
            problems.append(f"{label}\n  is listed as a difference, but equals the recording")
        if listed.setdefault(label, result) != result:
            problems.append(f"{label}\n  is listed with two results")
    expected = {**recorded, **listed}
    for label in filter(is_selected, {**expected, **observed}):
        if expected.get(label, MISSING) != observed.get(label, MISSING):
            wanted, found = (json.dumps(side.get(label, MISSING), sort_keys=True) for side in (expected, observed))
            problems.append(f"{label}\n  {'intended' if label in listed else 'recorded'} {wanted}\n  observed {found}")
    return problems
