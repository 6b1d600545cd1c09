"""Runs the cells of a case and checks their outcomes, their responses and the state that they leave."""

import collections
import contextlib
import itertools
from collections.abc import Iterator

from tests.authorization.api import Endpoint, Reply, Request
from tests.authorization.fixtures import Tenants, password_hash
from tests.authorization.methods import Method
from tests.authorization.routes import Route
from tests.authorization.rules import OURS, THEIRS, Cell, markers, readers

Case = Route | Method
HASHES = {password_hash(f"{tenant}-password"): f"{tenant}-hash" for tenant in (OURS, THEIRS)}


class Matrix:
    """The results of all cells that have run."""

    def __init__(self, tenants: Tenants):
        self.tenants = tenants
        self.cells = 0
        # The latest snapshot.
        self.state: set[str] = set()
        # Case and form -> column -> role -> outcomes.
        self.outcomes: dict[tuple[str, str], dict[str, dict[str, set[str]]]] = {}
        # Case and problem -> the forms and cells that have it.
        self.failures: dict[tuple[str, str], list[tuple[str, Cell | None]]] = collections.defaultdict(list)

    def run(self, case: Case, endpoint: Endpoint, is_repetition: bool = False) -> None:
        """`is_repetition`: the case has already run in another response form."""
        self.tenants.catch_up(endpoint)
        case = case.in_form(endpoint.form) if case.is_http else case
        cells = list(case.rule.cells(anonymous=case.is_http and not case.per_caller))
        if is_repetition and case.changes:
            # Successful changes take most of the time. Every refusal is repeated, but only one success per tenant.
            first_success = {cell.tenant: cell for cell in reversed(cells) if cell.allowed}
            cells = [cell for cell in cells if not cell.allowed or cell in first_success.values()]
        if not case.changes or case.per_caller:
            self.run_cells(case, endpoint, cells)
            return
        refused = [cell for cell in cells if not cell.allowed]
        ours = [cell for cell in cells if cell.allowed and cell.tenant == OURS]
        theirs = [cell for cell in cells if cell.allowed and cell.tenant == THEIRS]
        for cell in {cell.tenant: cell for cell in cells}.values():
            self.prepare(case, endpoint, cell)
        with self.unchanged(case.name, endpoint):
            self.run_cells(case, endpoint, refused)
        if ours:
            with self.unchanged(case.name, endpoint, THEIRS, before=self.state):
                self.run_cells(case, endpoint, ours)
        self.run_cells(case, endpoint, theirs)

    def run_disruptive(self, cases: list[Route], endpoints: list[Endpoint]) -> None:
        """Runs all refused cells before the first allowed one, after which the state is no longer stable."""
        for case, endpoint in itertools.product(cases, endpoints):
            with self.unchanged(case.name, endpoint):
                self.run_cells(case, endpoint, [cell for cell in case.rule.cells(anonymous=True) if not cell.allowed])
        for case, endpoint in itertools.product(cases, endpoints):
            self.run_cells(case, endpoint, [cell for cell in case.rule.cells(anonymous=True) if cell.allowed])

    @contextlib.contextmanager
    def unchanged(self, name: str, endpoint: Endpoint, containing: str = "",
                  before: set[str] | None = None) -> Iterator[None]:
        """Fails if the block changes the state, or the part of it that mentions a tenant."""
        if not self.tenants.is_warren:
            yield
            return
        self.tenants.catch_up(endpoint)
        before = before or self.tenants.snapshot(endpoint)
        yield
        self.state = self.tenants.snapshot(endpoint)
        changed = sorted(line for line in before ^ self.state if containing in line)
        if changed:
            what = "their state" if containing else "the state although it was refused"
            self.failures[name, f"changed {what}: {changed[0][:200]}"].append((endpoint.form, None))

    def prepare(self, case: Case, endpoint: Endpoint, cell: Cell) -> None:
        tenant = self.tenants.by_name[cell.tenant]
        for need in case.needs:
            if isinstance(need, Request):
                endpoint.administer(tenant.fill(need))
            else:
                need(endpoint, tenant, cell.caller)

    def run_cells(self, case: Case, endpoint: Endpoint, cells: list[Cell]) -> None:
        used_up = set()
        for cell in cells:
            if case.per_caller or cell.tenant in used_up:
                self.prepare(case, endpoint, cell)
                used_up.discard(cell.tenant)
            reply = case.send(endpoint, self.tenants.by_name[cell.tenant], cell.caller)
            if case.consumes and reply.outcome == case.success:
                used_up.add(cell.tenant)
            self.cells += 1
            columns = self.outcomes.setdefault((case.name, endpoint.form), {})
            columns.setdefault(cell.column, {}).setdefault(cell.caller.role, set()).add(reply.outcome)
            for problem in self.problems(case, endpoint.form, cell, reply):
                self.failures[case.name, problem].append((endpoint.form, cell))
        # After a refusal that failed, the allowed cells still need their objects.
        for cell in {cell.tenant: cell for cell in cells if cell.tenant in used_up and not cell.allowed}.values():
            self.prepare(case, endpoint, cell)

    def problems(self, case: Case, form: str, cell: Cell, reply: Reply) -> Iterator[str]:
        tenant = self.tenants.by_name[cell.tenant]
        role = cell.caller.role
        expected = case.expected(cell, form)
        if reply.outcome != expected:
            yield f"expected {expected}, got {reply.outcome}"
        seen = markers(reply.text) | {marker for text, marker in HASHES.items() if text in reply.text}
        # An error message may repeat the names in the request.
        learned = seen and seen - markers(str(case.sent(tenant)))
        leaked = sorted(marker for marker in learned if role not in readers(marker, cell.caller.restricted)
                        and not (cell.allowed and is_revealed(marker, case)))
        if leaked:
            yield f"revealed {', '.join(leaked[:4])}" + (f" and {len(leaked) - 4} more" if len(leaked) > 4 else "")
        # Without this, a broker that shows nothing to anybody would pass.
        if cell.allowed and reply.outcome == expected:
            wanted = {tenant.fill(case.shows)} if case.shows else set()
            if case.lists:
                name, roles = case.lists
                wanted |= {one.fill(name) for one in self.tenants if one.name == OURS or role in roles}
            if wanted - seen:
                yield f"omitted {', '.join(sorted(wanted - seen))}"

    def report(self) -> list[str]:
        """One entry for each case and problem."""
        entries = []
        for (name, problem), places in self.failures.items():
            roles = collections.defaultdict(dict)
            for _, cell in places:
                if cell:
                    roles[cell.column][cell.caller.role] = None
            where = [", ".join(dict.fromkeys(form for form, _ in places))]
            where += [f"{column}: {', '.join(names)}" for column, names in roles.items()]
            entries.append(f"{name}: {problem}\n        {' | '.join(where)}")
        return entries

    def failed_cells(self) -> int:
        return len({(name, *place) for (name, _), places in self.failures.items() for place in places if place[1]})


def is_revealed(marker: str, case: Case) -> bool:
    kind = marker.split("-")[1]
    return (kind if kind in ("payload", "hash", "password", "setting") else "name") in case.reveals
