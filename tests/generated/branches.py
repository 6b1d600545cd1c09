"""The rare branches of the product; see replication/src/rare.rs."""

import collections
import pathlib
import re

from tests.generated.manual import ROOT

# The environment variable with the file in which nodes record them.
VARIABLE = "WARREN_RARE_BRANCHES"


def declared() -> set[str]:
    sources = (path for directory in ("replication", "membership", "broker") for path in (ROOT / directory).rglob("*.rs"))
    return {name for path in sources for name in re.findall(r'rare::reached\("([a-z-]+)"\)', path.read_text())}


def take_counts(file: pathlib.Path) -> collections.Counter[str]:
    """Counts the lines of a run's file, and deletes it."""
    counts = collections.Counter(file.read_text().splitlines() if file.exists() else [])
    file.unlink(missing_ok=True)
    return counts
