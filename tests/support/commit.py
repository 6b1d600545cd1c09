"""Facts about the commit under test."""

import subprocess

# The digits of the hash that form a seed. Several commits can have the same time.
SEED_DIGITS = 7


def seed_of_the_commit() -> int:
    """A seed that is new for each commit, and that a developer can repeat. It is 0 outside a repository."""
    log = subprocess.run(["git", "log", "-1", "--format=%H"], check=False, capture_output=True, text=True)
    return int(log.stdout[:SEED_DIGITS] or "0", 16)
