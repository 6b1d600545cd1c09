"""The terms in which a row states an operation, its permissions and its results."""

import dataclasses
import functools
from collections.abc import Callable
from typing import NamedTuple

OK = "ok"
# The request succeeds, but its response omits the object.
HIDDEN = "hidden"


class Refused(Exception):
    """Raised by an operation that fails. The argument is the protocol's error."""


def require(condition, error=HIDDEN) -> None:
    if not condition:
        raise Refused(error)


class Need(NamedTuple):
    """One of `verbs` on a name, in which `*` matches anything. With a key, this is a topic permission."""

    verbs: tuple[str, ...]
    name: str
    key: str | None = None
    # The result without this permission, if it is not the row's `refused`.
    error: object = None

    def __str__(self) -> str:
        return f"{' or '.join(self.verbs)} on {self.name}" + (f" for {self.key}" if self.key else "")


def needs(verb: str) -> Callable[..., list[Need]]:
    return lambda *names, **more: [Need(tuple(verb.split(" or ")), name, **more) for name in names]


configure, write, read, anything = map(needs, ("configure", "write", "read", "configure or write or read"))
# An entry in the vhost's permissions, even one that matches nothing.
ACCESS = [Need(("access",), "the vhost")]


def everything(name: str) -> list[Need]:
    return configure(name) + write(name) + read(name)


def topic(permission: Callable[..., list[Need]], exchange: str, key: str) -> list[Need]:
    """The permission for a topic exchange, and its topic permission for a key."""
    return permission(exchange) + permission(exchange, key=key)


@dataclasses.dataclass
class Row:
    """One use of an operation. `act` and the steps in `given` are functions of a `Tenant`."""

    # The operations that the row covers, separated by commas, and optionally a variant in parentheses.
    name: str
    needs: list[Need]
    act: Callable
    # The result of the same request in an empty vhost in which the user may do everything.
    foreign: object
    # The result when a permission is missing.
    refused: object
    # These steps run with all permissions, before the permissions under test are set.
    given: tuple[Callable, ...] = ()
    # The parts of `Tenant.state` that a success must change, and those that a refusal may change.
    changes: str = ""
    disturbs: str = ""
    # The result with the permissions.
    allowed: object = OK

    @property
    def operations(self) -> list[str]:
        return self.name.split(" (")[0].split(", ")


def once(step: Callable) -> Callable:
    """Runs a step once per tenant, so that `act` can continue with a connection or a link from `given`."""

    @functools.wraps(step)
    def remembered(tenant):
        if step not in tenant.results:
            tenant.results[step] = step(tenant)
        return tenant.results[step]

    return remembered
