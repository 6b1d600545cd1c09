"""Tests the runner of the suites with stand-ins, since a mistake in it could hide any failure."""

import contextlib
import io
import json
import os
import pathlib
import subprocess
import tempfile
import unittest

import run


def shell(name: str, script: str, *after: str, lane: str = "timed") -> run.Job:
    return run.Job(name, lane, ["bash", "-c", script], after)


def outcome(jobs: list[run.Job], slots: int = 2) -> tuple[bool, str]:
    with contextlib.redirect_stdout(io.StringIO()) as output:
        run.run(jobs, slots)
        return run.report(jobs), output.getvalue()


class Runner(unittest.TestCase):
    def setUp(self):
        self.directory = pathlib.Path(self.enterContext(tempfile.TemporaryDirectory()))

    def test_a_failure_is_repeated_last_and_stops_only_its_dependents(self):
        jobs = [shell("bad", "echo the cause; exit 3"), shell("dependent", "true", "bad"), shell("good", "echo fine")]
        passed, output = outcome(jobs, slots=1)
        self.assertFalse(passed)
        self.assertEqual([job.result for job in jobs], ["FAILED", "not run", "passed"])
        self.assertTrue(output.endswith("the cause\n== FAILED: bad\n"), output)

    def test_a_killed_job_fails(self):
        self.assertFalse(outcome([shell("killed", "kill -9 $$")])[0])

    def test_a_waiting_job_holds_no_slot(self):
        flag = self.directory / "flag"
        compiler = shell("compiler", f"timeout 60 bash -c 'until [[ -e {flag} ]]; do sleep 0.01; done'", lane="cargo")
        self.assertTrue(outcome([compiler, shell("first", "true", "compiler"), shell("second", f"touch {flag}")], 1)[0])

    def test_lanes_have_their_own_ports_and_priority(self):
        jobs = [shell(name, "echo $WARREN_PORT_RANGE") for name in "ab"] + [shell("c", "nice", lane="compute")]
        self.assertTrue(outcome(jobs)[0])
        self.assertEqual({job.output for job in jobs}, {"20000-25999\n", "26000-31999\n", "19\n"})

    def test_each_test_binary_runs_in_its_crate_with_cargos_environment(self):
        binary = self.directory / "binary"
        binary.write_text('#!/bin/sh\necho "$(pwd -P) $WARREN ${PROPTEST_RNG_SEED:+seeded}"; exit 101\n')
        binary.chmod(0o755)
        message = {"reason": "compiler-artifact", "manifest_path": str(run.ROOT / "client/Cargo.toml"),
                   "target": {"kind": ["lib"]}, "executable": str(binary)}
        messages = "\n".join(json.dumps(message | {"profile": {"test": test}}) for test in (True, False))
        for output, expected in [(messages, [f"{run.ROOT}/client path seeded\n"]), ("", [])]:
            _, compiler = run.plan(["rust"], "path")
            compiler.command = ["echo", output]
            jobs = [shell("build", "true"), compiler]
            self.assertFalse(outcome(jobs)[0])
            self.assertEqual([job.output for job in jobs[2:]], expected)

    def test_rustdoc_is_skipped_only_without_doctests(self):
        (self.directory / "rustdoc").symlink_to("/bin/false")
        environment = os.environ | {"PATH": f"{self.directory}:{os.environ['PATH']}"}
        doctests = ["/// ```", "    //! - ~~~rust", "///     run();", '#[doc = include_str!("a.md")]', "/** text */"]
        for source in ["/// Only `text`.", *doctests]:
            (self.directory / "module.rs").write_text(source + "\n")
            command = [run.ROOT / "tests/suites/rustdoc.sh", "--test", self.directory / "lib.rs"]
            self.assertEqual(subprocess.run(command, env=environment, check=False).returncode, source in doctests, source)
