"""Lets pytest run the tests with or without Make. Without Make, they use the binary of `make build`."""

import os
import pathlib
import sys
import unittest
from collections.abc import Iterator

import pytest

ROOT = pathlib.Path(__file__).resolve().parents[1]
CACHE = pathlib.Path(os.environ.get("XDG_CACHE_HOME") or pathlib.Path.home() / ".cache") / "warren"

# The fixtures read these variables when they are imported.
os.environ.setdefault("CARGO_TARGET_DIR", str(CACHE / "target"))
os.environ.setdefault("WARREN", os.environ["CARGO_TARGET_DIR"] + "/quick/warren")
os.environ.setdefault("WARREN_CHECK_INVARIANTS", "1")
os.environ.setdefault("PYTHON", sys.executable)
os.environ.setdefault("PYTHONPATH", str(ROOT))


def pytest_addoption(parser: pytest.Parser) -> None:
    parser.addoption("--allow-empty", action="store_true", help="succeed even if no test is selected")


def pytest_itemcollected(item: pytest.Item) -> None:
    """Lets `-k` also match a part of the dotted name, such as `Crash.test_resends`."""
    item.extra_keyword_matches.add(item.nodeid.replace(".py::", ".").replace("::", ".").replace("/", "."))


def pytest_sessionfinish(session: pytest.Session, exitstatus: int) -> None:
    if exitstatus == pytest.ExitCode.NO_TESTS_COLLECTED and session.config.getoption("allow_empty"):
        session.exitstatus = pytest.ExitCode.OK


def pytest_terminal_summary(terminalreporter: pytest.TerminalReporter) -> None:
    """Prints the lines from which the runner's summary names everything that was skipped."""
    for report in terminalreporter.getreports("skipped"):
        _, _, reason = report.longrepr
        terminalreporter.write_line(f"SKIPPED: {report.nodeid}: {reason.removeprefix('Skipped: ')}")
    for report in terminalreporter.getreports("passed"):
        for line in report.capstdout.splitlines():
            if line.startswith("SKIPPED: "):
                terminalreporter.write_line(line)


@pytest.fixture(scope="module", autouse=True)
def module_cleanups() -> Iterator[None]:
    """Pytest does not run the cleanups that `unittest.enterModuleContext` registers."""
    yield
    unittest.doModuleCleanups()
