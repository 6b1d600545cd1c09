"""The registry behind the `@case` decorator of each protocol's conformance suite."""

import dataclasses
import functools
from collections.abc import Callable, Iterator
from typing import Self


@dataclasses.dataclass(frozen=True)
class Case:
    """A scenario. A suite's subclass adds the options that its `@case` accepts."""

    name: str
    run: Callable

    @classmethod
    def of(cls, function: Callable) -> Iterator[Self]:
        """The cases that a decorated function defines."""
        yield cls(function.__name__, function)


class Cases(dict[str, Case]):
    """A suite's cases by name, in the order of their definition."""

    def __init__(self, kind: type[Case] = Case) -> None:
        super().__init__()
        self.kind = kind

    def register(self, function: Callable | None = None, **options: object) -> Callable:
        """A decorator, with or without options."""
        if function is None:
            return functools.partial(self.register, **options)
        for case in self.kind.of(function, **options):
            assert case.name not in self, f"two cases are named {case.name}"
            self[case.name] = case
        return function
