"""Tests deploy/prerequisites.sh with a stand-in for apt-get."""

import os
import pathlib
import shutil
import subprocess
import tempfile
import unittest

from tests.suites.scheduler import ROOT

LOCKED = "E: Could not get lock /var/lib/apt/lists/lock. It is held by process 7 (apt-get)"
# The first call of each subcommand fails.
APT_GET = """#!/bin/bash
[[ -e $HOME/$2 ]] || { : >"$HOME/$2"; echo "$ERROR" >&2; exit 100; }
echo "$*" >>"$HOME/succeeded"
"""


class Locks(unittest.TestCase):
    def install(self, error: str, timeout: int) -> tuple[int, str, list[str]]:
        """Installs a package that is missing from a minimal PATH. Returns the status, the errors, and apt's successful calls."""
        home = pathlib.Path(self.enterContext(tempfile.TemporaryDirectory()))
        for name, text in {"apt-get": APT_GET, "sudo": '#!/bin/bash\nexec "$@"', "succeeded": ""}.items():
            (home / name).write_text(text)
            (home / name).chmod(0o755)
        for name in "grep", "sleep", "sort":
            (home / name).symlink_to(shutil.which(name))
        environment = os.environ | {"PATH": str(home), "HOME": str(home), "ERROR": error, "APT_LOCK_TIMEOUT": str(timeout)}
        ended = subprocess.run([ROOT / "deploy/prerequisites.sh", "deb"], env=environment, check=False, capture_output=True, text=True)
        return ended.returncode, ended.stderr, (home / "succeeded").read_text().splitlines()

    def test_update_and_install_wait_for_locks(self):
        status, errors, calls = self.install(LOCKED, 600)
        self.assertEqual((status, calls), (0, ["-qq update", "-qq install -y --no-install-recommends debhelper jq"]))
        self.assertEqual(errors.count("waiting up to 600 s for apt"), 2)

    def test_the_wait_has_a_deadline(self):
        status, errors, calls = self.install(LOCKED, 0)
        self.assertEqual((status, calls), (1, []))
        self.assertRegex(errors, "still locked.*process 7")

    def test_other_errors_are_not_retried(self):
        self.assertEqual(self.install("E: broken", 600), (1, "E: broken\n", []))
