"""Compares Warren's results with those recorded from another broker."""

import json
from collections.abc import Callable, Iterable, Iterator, Mapping

# The result for a label that one side lacks.
MISSING = "missing"


def unequal(values: list, tag: str, absent: str, splits_lists: bool, path: tuple = ()) -> Iterator[tuple[tuple, list]]:
    """The innermost values on which several brokers differ, with their keys, for suites that list differences by pattern.

    Dictionaries are compared by key if they agree on the key `tag`. `absent` stands for a missing value.
    """
    first = values[0]
    if all(value == first for value in values):
        return
    if all(isinstance(value, dict) and value.get(tag) == first.get(tag) for value in values):
        for key in dict.fromkeys(key for value in values for key in value):
            yield from unequal([value.get(key, absent) for value in values], tag, absent, splits_lists, (*path, key))
    elif splits_lists and all(isinstance(value, list) and len(value) == len(first) for value in values):
        for items in zip(*values):
            yield from unequal(list(items), tag, absent, splits_lists, path)
    else:
        yield path, values


def compare(recorded: Mapping[str, object], observed: Mapping[str, object], intended: Iterable[tuple[str, object]] = (),
            is_selected: Callable[[str], bool] = lambda _: True) -> list[str]:
    """Describes each difference that is not intended, and each intended difference that does not exist.

    `intended` pairs a label with Warren's result. `is_selected` excludes the labels of cases that did not run.
    """
    problems = []
    listed = {}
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
