"""Facts about the commit under test."""

import subprocess


def seed_of_the_commit() -> int:
    """A seed that is new for each commit, and that a developer can repeat. It is 0 outside a repository."""
    log = subprocess.run(["git", "log", "-1", "--format=%ct"], check=False, capture_output=True, text=True)
    return int(log.stdout or 0)
