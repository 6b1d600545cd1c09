"""Presents the scripts of `make test-all` to pytest. The runner starts the same commands directly."""

import os
import subprocess

import pytest
from tests.suites import scheduler, table

PREFIX = '"$PYTHON" tests/'
SCRIPTS = [pytest.param(suite, command, id=command.removeprefix(PREFIX).removesuffix(' "$@"'))
           for suite in table.ALL_TESTS for command in suite.commands if command.startswith(PREFIX)]


@pytest.mark.parametrize(("suite", "command"), SCRIPTS)
def test_script(suite, command):
    job = scheduler.Job(suite.name, suite.lane, ["bash", "-euc", command])
    with subprocess.Popen(job.supervised(), cwd=scheduler.ROOT, env=os.environ | suite.environment) as supervisor:
        try:
            assert supervisor.wait() == 0
        finally:
            # After a timeout, the supervisor also stops the script's nodes.
            supervisor.terminate()
