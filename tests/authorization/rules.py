"""The callers of the matrix, and the rules that decide which of them may do what."""

import itertools
import re
from collections.abc import Iterator
from typing import NamedTuple

TAGS = ("management", "policymaker", "monitoring", "administrator")

# Combinations of tags that grant the same rights share a role.
ROLES = ("untagged", "management", "policymaker", "monitoring", "policymaker+monitoring", "administrator")
NOBODY = frozenset()
ADMINISTRATOR = frozenset({"administrator"})
MONITORING = ADMINISTRATOR | {"monitoring", "policymaker+monitoring"}
POLICYMAKER = ADMINISTRATOR | {"policymaker", "policymaker+monitoring"}
MANAGEMENT = MONITORING | POLICYMAKER | {"management"}
USERS = MANAGEMENT | {"untagged"}
EVERYONE = USERS | {"anonymous"}

# Every name in a tenant starts with one of these. No caller has permissions in THEIRS.
OURS = "ours"
THEIRS = "theirs"
CALLER_PASSWORD = "caller-password"


class Caller(NamedTuple):
    """A user with a permissions entry in our vhost. The patterns of a restricted user match nothing."""

    tags: tuple[str, ...]
    restricted: bool = False
    anonymous: bool = False

    @property
    def name(self) -> str:
        if self.anonymous:
            return "anonymous"
        return "-".join(("restricted" if self.restricted else "caller", *self.tags))

    @property
    def role(self) -> str:
        if self.anonymous:
            return "anonymous"
        if "administrator" in self.tags:
            return "administrator"
        beyond_management = [tag for tag in self.tags if tag != "management"]
        return "+".join(beyond_management or self.tags) or "untagged"


COMBINATIONS = [tags for size in range(len(TAGS) + 1) for tags in itertools.combinations(TAGS, size)]
CALLERS = [Caller(tags, restricted) for restricted in (False, True) for tags in COMBINATIONS]


class Cell(NamedTuple):
    """One caller and one tenant of a case."""

    column: str
    caller: Caller
    tenant: str
    allowed: bool


class Rule(NamedTuple):
    """The roles that are allowed in each column. A case that names no vhost has only the first column."""

    own: frozenset[str]
    restricted: frozenset[str] | None = None
    foreign: frozenset[str] | None = None

    def cells(self, anonymous: bool) -> Iterator[Cell]:
        if anonymous:
            tenant = OURS if self.foreign is None else THEIRS
            yield Cell("anonymous", Caller((), anonymous=True), tenant, "anonymous" in self.own)
        for column, roles in self._asdict().items():
            for tags in COMBINATIONS if roles is not None else ():
                caller = Caller(tags, restricted=column == "restricted")
                yield Cell(column, caller, THEIRS if column == "foreign" else OURS, caller.role in roles)


def in_vhost(own: frozenset[str], foreign: frozenset[str]) -> Rule:
    """A rule for which the permission patterns do not matter."""
    return Rule(own, own, foreign)


# Two patterns with a literal prefix search large responses much faster than one with alternatives.
MARKERS = [re.compile(f"{tenant}-[a-z-]*[a-z]") for tenant in (OURS, THEIRS)]


def markers(text: str) -> set[str]:
    """The tenants' names and secrets in a text."""
    return {marker for pattern in MARKERS for marker in pattern.findall(text)}


def readers(marker: str, restricted: bool) -> frozenset[str]:
    """The roles that may see a name or secret in a response, whatever the request was."""
    tenant, kind = marker.split("-")[:2]
    if kind == "payload":
        return USERS if tenant == OURS and not restricted else NOBODY
    if kind == "hash":
        return ADMINISTRATOR
    if kind == "password":
        return POLICYMAKER if tenant == OURS else ADMINISTRATOR
    if tenant == OURS:
        return USERS
    return ADMINISTRATOR if kind == "setting" else MONITORING
