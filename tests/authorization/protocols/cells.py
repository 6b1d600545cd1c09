"""The cells of a row. Each one runs in a new vhost, and checks the result of the operation and its effects."""

import itertools
from collections.abc import Callable, Iterator
from types import ModuleType
from typing import NamedTuple

from tests.authorization.protocols.row import OK, Need, Refused, Row
from tests.authorization.protocols.tenant import Tenant
from tests.support.cluster import NotYet, eventually


def name_of(protocol: ModuleType) -> str:
    return protocol.__name__.rpartition(".")[2]


class Cell(NamedTuple):
    """With neither `granted` nor `missing`, the request is sent in another vhost."""

    protocol: ModuleType
    row: Row
    expected: object
    granted: list[Need] | None = None
    missing: Need | None = None

    def __str__(self) -> str:
        column = ("with only " + (", ".join(map(str, self.granted)) or "access") if self.granted is not None
                  else f"without {self.missing}" if self.missing else "from another vhost")
        return f"{name_of(self.protocol)} {self.row.name} {column}"

    def state(self, tenant: Tenant) -> dict:
        return tenant.state() | (self.protocol.state(tenant) if hasattr(self.protocol, "state") else {})

    def check(self, new_tenant: Callable[[], Tenant]) -> None:
        with new_tenant() as tenant:
            tenant.populate()
            for step in self.row.given:
                step(tenant)
            before = self.state(tenant)
            caller = tenant
            if self.granted is not None:
                tenant.permit(self.granted)
            elif self.missing:
                tenant.permit([self.missing], is_excluded=True)
            else:
                caller = tenant.enter_context(new_tenant())
                caller.notes = tenant.notes
            try:
                self.row.act(caller)
                result = OK
            except Refused as refusal:
                (result,) = refusal.args
            assert result == self.expected, f"expected {self.expected!r}, found {result!r}"
            # The client's connections are still open, so their exclusive queues count as left behind.
            eventually("in the expected state", lambda: self.has_settled(before, self.state(tenant)))

    def has_settled(self, before: dict, after: dict) -> bool:
        changed = {part for part in before if before[part] != after[part]}
        if self.granted is not None and self.expected == OK:
            wrong = [f"no change of {part}" for part in self.row.changes.split() if part not in changed]
        else:
            wrong = [f"{part} lost {sorted(before[part] - after[part])} and gained {sorted(after[part] - before[part])}"
                     for part in sorted(changed - set(self.row.disturbs.split()))]
        if wrong:
            raise NotYet("; ".join(wrong))
        return True


def cells(protocol: ModuleType, row: Row) -> Iterator[Cell]:
    """Exactly the row's permissions, all permissions but one of the row's, and all permissions in another vhost."""
    for verbs in itertools.product(*(need.verbs for need in row.needs)):
        granted = [need._replace(verbs=(verb,)) for need, verb in zip(row.needs, verbs, strict=True)]
        yield Cell(protocol, row, row.allowed, granted=granted)
    for need in row.needs:
        yield Cell(protocol, row, need.error or row.refused, missing=need)
    yield Cell(protocol, row, row.foreign)
