"""Judges a ledger by the promises of the manual. It has no access to the cluster, and knows nothing of the engine."""

from tests.generated.ledger import Ledger
from tests.generated.oracle import accounting, counts, deliveries, order, waiting
from tests.generated.oracle.history import History, Violation
from tests.generated.oracle.journeys import Journeys
from tests.generated.plan import Plan

CHECKS = (*accounting.CHECKS, *deliveries.CHECKS, *order.CHECKS, *waiting.CHECKS, *counts.CHECKS)


def judge(plan: Plan, ledger: Ledger) -> list[Violation]:
    """All broken promises of a finished run."""
    journeys = Journeys(History(plan, ledger))
    return [violation for check in CHECKS for violation in check(journeys)]
