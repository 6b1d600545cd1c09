"""The rare branches of the product; see replication/types/src/rare.rs."""

import collections
import pathlib
import re

from tests.generated.manual import ROOT

# The environment variable with the file in which nodes record them.
VARIABLE = "WARREN_RARE_BRANCHES"
# A simulation of at least this many seeds must reach every rare branch.
SEEDS_FOR_ALL = 40


def declared() -> set[str]:
    sources = (path for directory in ("replication", "membership", "broker") for path in (ROOT / directory).rglob("*.rs"))
    return {name for path in sources for name in re.findall(r'rare::reached\("([a-z-]+)"\)', path.read_text())}


def overdue(counts: collections.Counter[str], simulated_seeds: int) -> set[str]:
    """The branches that a run of this size should have reached, and has not."""
    return declared() - set(counts) if simulated_seeds >= SEEDS_FOR_ALL else set()


def take_counts(file: pathlib.Path) -> collections.Counter[str]:
    """Counts the lines of a run's file, and deletes it."""
    counts = collections.Counter(file.read_text().splitlines() if file.exists() else [])
    file.unlink(missing_ok=True)
    return counts
