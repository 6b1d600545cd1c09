"""Tests the runner of the suites with stand-ins, since a mistake in it could hide any failure."""

import contextlib
import dataclasses
import functools
import io
import json
import os
import pathlib
import re
import signal
import subprocess
import sys
import tempfile
import tomllib
import unittest
from unittest import mock

from tests.suites import run, scheduler, table
from tests.support.cluster import eventually
from tests.support.processes import is_gone


def shell(name: str, script: str, *after: str, lane: str = "timed") -> scheduler.Job:
    return scheduler.Job(name, lane, ["bash", "-c", script], after)


def outcome(jobs: list[scheduler.Job], slots: int = 2) -> tuple[bool, str]:
    with contextlib.redirect_stdout(io.StringIO()) as output:
        scheduler.run(jobs, slots)
        return scheduler.report(jobs), output.getvalue()


class Scheduler(unittest.TestCase):
    def setUp(self):
        self.directory = pathlib.Path(self.enterContext(tempfile.TemporaryDirectory()))

    def test_a_failure_is_repeated_last_and_stops_only_its_dependents(self):
        jobs = [shell("bad", "echo the cause; exit 3"), shell("dependent", "true", "bad"), shell("good", "echo fine")]
        passed, output = outcome(jobs, slots=1)
        self.assertFalse(passed)
        self.assertEqual([job.result for job in jobs], ["FAILED", "not run", "passed"])
        self.assertTrue(output.endswith("the cause\n== FAILED: bad, dependent (not run)\n1 passed, 2 failed, 0 skipped\n"), output)

    def test_a_killed_job_fails(self):
        self.assertFalse(outcome([shell("killed", "kill -9 $$")])[0])

    def test_a_job_fails_at_its_deadline_even_if_it_exits_cleanly(self):
        flag = self.directory / "flag"
        job = shell("late", f"trap 'exit 0' INT; touch {flag}; sleep 600")
        # On a busy machine, the deadline may come before the trap.
        while not flag.exists():
            job.result = "not run"
            job.deadline = 1
            passed, output = outcome([job])
        self.assertFalse(passed)
        self.assertIn("missed its deadline of 1 s", output)

    def test_a_detached_process_does_not_outlive_its_job(self):
        job = shell("careless", "setsid sleep 600 & echo $!")
        self.assertTrue(outcome([job])[0])
        self.assertFalse(pathlib.Path(f"/proc/{int(job.output)}").exists())

    def test_a_detached_process_does_not_outlive_a_terminated_job(self):
        job = shell("terminated", "setsid sleep 600 & echo $!; sleep 600")
        for number in (signal.SIGTERM, signal.SIGHUP):
            with subprocess.Popen(job.supervised(), stdout=subprocess.PIPE, process_group=0) as supervisor:
                detached = int(supervisor.stdout.readline())
                eventually("detached", lambda pid=detached: os.getsid(pid) == pid)
                os.killpg(supervisor.pid, number)
                self.assertEqual(supervisor.wait(), 128 + number)
            self.assertTrue(is_gone(detached))

    def test_a_job_in_its_own_session_ends_with_the_runner(self):
        file = self.directory / "pid"
        script = f"echo $$ > {file}; while sleep 0.1; do :; done"
        job = f"scheduler.Job('a', 'timed', ['bash', '-c', {script!r}], has_own_session=True)"
        program = f"from tests.suites import scheduler; scheduler.run([{job}], 1)"
        with subprocess.Popen([sys.executable, "-c", program], cwd=scheduler.ROOT, stdout=subprocess.DEVNULL) as runner:
            self.addCleanup(runner.kill)
            pid = int(eventually("started", lambda: file.exists() and file.read_text()))
            session = os.getsid(pid)
            runner.kill()
        eventually("ended", lambda: is_gone(pid))
        self.assertNotEqual(session, os.getsid(0))

    def test_skipped_tests_are_counted_and_named(self):
        (self.directory / "cases.py").write_text(
            "import unittest\nclass Case(unittest.TestCase):\n    def test_it(self): self.skipTest('no root')\n")
        unit = f"cd {self.directory} && PYTHONPATH={scheduler.ROOT} {sys.executable} -m pytest -p tests.conftest cases.py"
        jobs = [shell("a", "echo 'SKIPPED: images: no namespaces'"), shell("b", "echo 'test slow ... ignored, takes hours'"), shell("c", unit)]
        passed, output = outcome(jobs)
        self.assertTrue(passed)
        self.assertEqual(output.splitlines()[-5:], ["== skipped:", "a: images: no namespaces", "b: slow: takes hours",
                                                    "c: cases.py::Case::test_it: no root", "3 passed, 0 failed, 3 skipped"])

    def test_a_python_test_has_a_timeout(self):
        (self.directory / "cases.py").write_text("import time\ndef test_it(): time.sleep(600)\n")
        job = shell("slow", f"PYTEST_TIMEOUT=1 {sys.executable} -m pytest -c pytest.ini {self.directory}/cases.py")
        self.assertFalse(outcome([job])[0])
        self.assertIn("Timeout", job.output)

    def test_a_waiting_job_holds_no_slot(self):
        flag = self.directory / "flag"
        compiler = shell("compiler", f"timeout 60 bash -c 'until [[ -e {flag} ]]; do sleep 0.01; done'", lane="cargo")
        self.assertTrue(outcome([compiler, shell("first", "true", "compiler"), shell("second", f"touch {flag}")], 1)[0])

    def test_the_last_lane_waits_for_all_other_jobs(self):
        flag = self.directory / "flag"
        jobs = [shell("last", f"test -e {flag}", lane="last"), shell("a", "true"), shell("b", f"touch {flag}", "a")]
        self.assertTrue(outcome(jobs)[0])

    def test_timed_jobs_have_their_own_ports(self):
        jobs = [shell(name, "echo $WARREN_PORT_RANGE") for name in "ab"]
        self.assertTrue(outcome(jobs)[0])
        self.assertEqual({job.output for job in jobs}, {"20000-25999\n", "26000-31999\n"})

    def test_each_test_binary_runs_in_its_crate_with_cargos_environment(self):
        binary = self.directory / "binary"
        binary.write_text('#!/bin/sh\necho "$(pwd -P) $WARREN $WARREN_CHECK_INVARIANTS ${PROPTEST_RNG_SEED:+seeded} $*"; exit 101\n')
        binary.chmod(0o755)
        message = {"reason": "compiler-artifact", "manifest_path": str(scheduler.ROOT / "client/Cargo.toml"),
                   "target": {"kind": ["lib"]}, "executable": str(binary)}
        messages = "\n".join(json.dumps(message | {"profile": {"test": test}}) for test in (True, False))
        for output, expected in [(messages, [f"{scheduler.ROOT}/client path 1 seeded pattern\n"]), ("", [])]:
            _, compiler = run.plan({"rust-tests": []}, run.Settings("path", "pattern"))
            compiler.command = ["echo", output]
            jobs = [shell("build", "true"), compiler]
            self.assertFalse(outcome(jobs)[0])
            self.assertEqual([job.output for job in jobs[2:]], expected)


class Selection(unittest.TestCase):
    def setUp(self):
        self.log = pathlib.Path(self.enterContext(tempfile.TemporaryDirectory())) / "log"
        self.log.touch()
        note = lambda text: f'echo {text} "$@" >>{self.log}'
        suites = [table.Suite("build", "", "", [f"echo built >>{self.log}"], after=(), lane="cargo"),
                  table.Suite("good", "", "", [note("one $WARREN"), note("two $SIZE")], {"SIZE": "3"}, in_slice={"SIZE": "1"}),
                  table.Suite("bad", "", "", ["false && true", note("three")], after=())]
        self.enterContext(mock.patch.dict(table.SUITES, {suite.name: suite for suite in suites}))
        self.enterContext(mock.patch.object(table, "BUILDS", suites[:1]))
        self.enterContext(contextlib.redirect_stdout(io.StringIO()))
        self.enterContext(mock.patch.object(subprocess, "run", functools.partial(subprocess.run, stdout=subprocess.DEVNULL)))

    def outcome(self, *names: str, **settings) -> tuple[bool, list[str]]:
        return run.run(list(names), run.Settings("binary", **settings)), self.log.read_text().splitlines()

    def test_commands_run_after_the_build_with_their_environment(self):
        self.assertEqual(self.outcome("good"), (True, ["built", "one binary", "two 3"]))

    def test_a_failed_command_stops_its_suite_and_fails_the_run(self):
        self.assertEqual(self.outcome("bad", "good"), (False, ["built", "one binary", "two 3"]))

    def test_a_failed_quick_check_names_the_suites_that_did_not_run(self):
        table.SUITES["bad"] = dataclasses.replace(table.SUITES["bad"], lane="first")
        self.assertEqual(self.outcome("bad", "good"), (False, []))
        self.assertIn("== FAILED: bad, good (not run)", sys.stdout.getvalue())

    def test_ctrl_c_fails_the_run_without_a_traceback(self):
        program = """
from tests.suites import run, table
table.SUITES["slow"] = table.Suite("slow", "", "", [f"kill -INT {run.os.getpid()}; while sleep 0.1; do :; done"], after=())
table.SUITES["fast"] = table.Suite("fast", "", "", ["true"], after=())
table.ALL_TESTS += [table.SUITES["slow"], table.SUITES["fast"]]
# A job in the background inherits an ignored SIGINT.
run.signal.signal(run.signal.SIGINT, run.signal.default_int_handler)
raise SystemExit(run.main(["slow", "fast"]))
"""
        ended = subprocess.run([sys.executable, "-c", program], cwd=scheduler.ROOT, env={"PATH": os.defpath, "WARREN": "binary"},
                               stderr=subprocess.PIPE, text=True, check=False)
        self.assertEqual((ended.returncode, ended.stderr), (130, "interrupted; the running jobs are stopping\n"))

    def test_only_1_selects_a_dry_run(self):
        def is_dry_run(value: str) -> bool:
            with mock.patch.dict(os.environ, WARREN="binary", DRY_RUN=value):
                return run.read_settings().is_dry_run

        self.assertEqual([is_dry_run(value) for value in ("", "0", "1")], [False, False, True])
        self.assertRaisesRegex(run.UsageError, "DRY_RUN", is_dry_run, "no")

    def test_a_slice_runs_its_suites_shortened(self):
        self.enterContext(mock.patch.object(table, "SLICES", [("bad",), ("good",)]))
        self.enterContext(mock.patch.object(table, "EVERY_SLICE", ()))
        self.enterContext(mock.patch.dict(os.environ, SLICE="1"))
        self.assertEqual(self.outcome("slice"), (True, ["built", "one binary", "two 1"]))
        self.assertIn("2 passed, 0 failed, 0 skipped", sys.stdout.getvalue())

    def test_some_suites_are_part_of_every_slice(self):
        for number in range(len(table.SLICES)):
            with mock.patch.dict(os.environ, SLICE=str(number)):
                self.assertIn("soak-generated", run.members_of("slice"))

    def test_the_callers_size_replaces_that_of_the_suite_and_the_slice(self):
        self.enterContext(mock.patch.dict(os.environ, SIZE="7"))
        self.assertEqual([self.outcome("good", is_slice=is_slice)[1][-1] for is_slice in (False, True)], ["two 7"] * 2)

    def test_a_dry_run_shows_the_options(self):
        self.assertEqual(self.outcome("good", options=["--name", "a b"], is_dry_run=True), (True, []))
        self.assertIn("echo two $SIZE --name 'a b'", sys.stdout.getvalue())

    def test_the_date_of_the_commit_selects_the_slice(self):
        self.enterContext(mock.patch.dict(os.environ, SLICE=""))
        days = range(len(table.SLICES))
        with mock.patch.object(subprocess, "check_output", side_effect=[str(day * 86_400 + 5) for day in days]):
            self.assertEqual([run.slice_number() for _ in days], list(days))

    def test_the_filter_selects_the_command_that_gets_the_options(self):
        self.assertEqual(self.outcome("good", filter="echo two", options=["--fast"]), (True, ["built", "two 3 --fast"]))

    def test_the_filter_selects_cases_of_pytest(self):
        commands = [table.pytest("docs/test_links.py"), table.pytest("suites/test_run.py::Table")]
        table.SUITES["good"] = dataclasses.replace(table.SUITES["good"], commands=commands)
        with mock.patch.dict(os.environ, FILTER="names_are_unique"):
            self.assertTrue(self.outcome("good", filter="names_are_unique")[0])
        self.assertRegex(sys.stdout.getvalue(), r"(?m)^1 passed, \d+ deselected")

    def test_excepted_suites_do_not_run(self):
        self.assertEqual(self.outcome("bad", "good", excepted=["bad"]), (True, ["built", "one binary", "two 3"]))
        self.assertRaisesRegex(run.UsageError, "EXCEPT", self.outcome, "good", excepted=["good"])

    def test_an_empty_selection_is_an_error(self):
        self.assertRaisesRegex(run.UsageError, "try kafka", self.outcome, "kafak")
        self.assertRaisesRegex(run.UsageError, "matches", self.outcome, "good", filter="no such command")

    def test_a_command_that_applies_the_filter_itself_must_run_a_test(self):
        table.SUITES["good"] = dataclasses.replace(table.SUITES["good"], commands=['echo "$SUMMARY" "${FILTER:+$FILTER}"'])
        for summary in ("test result: ok. {} passed; 0 failed", "{} passed in 1s", "\N{INFORMATION SOURCE} pass {}"):
            with mock.patch.dict(os.environ, SUMMARY=summary.format(10)):
                self.assertTrue(self.outcome("good", filter="name")[0])
            with mock.patch.dict(os.environ, SUMMARY=summary.format(0)):
                self.assertRaisesRegex(run.UsageError, "matches", self.outcome, "good", filter="name")


class Table(unittest.TestCase):
    def test_names_are_unique_and_groups_resolve(self):
        self.assertEqual(len({*table.SUITES, *table.GROUPS}), sum(map(len, table.SECTIONS.values())) + len(table.GROUPS))
        self.assertTrue(run.resolve(list(table.GROUPS)))

    def test_a_directory_is_not_a_target(self):
        done = subprocess.run(["make", "tests"], cwd=scheduler.ROOT, capture_output=True, text=True, check=False)
        self.assertEqual(done.returncode, 2)
        self.assertIn("unknown suite tests: try test", done.stderr)

    def test_make_test_all_runs_every_test_module(self):
        commands = [command for suite in table.ALL_TESTS for command in suite.commands if table.PYTEST in command]
        patterns = [word for command in commands for word in command.split() if word.endswith(".py")]
        modules = {path for pattern in patterns for path in scheduler.ROOT.glob(pattern)}
        paths = {path for path in scheduler.ROOT.glob("tests/*/test_*.py") if path.parent.name != "drop_in"}
        self.assertEqual(paths - modules, set())

    def test_every_named_file_exists(self):
        commands = " ".join(command for suite in table.SUITES.values() for command in suite.commands)
        patterns = re.findall(r"\btests/[\w/*-]+\.(?:py|sh)", commands)
        self.assertEqual([pattern for pattern in patterns if not any(scheduler.ROOT.glob(pattern))], [])

    def test_make_test_needs_no_jvm_browser_or_server(self):
        needs = {need for suite in table.TEST for need in suite.needs.split()}
        self.assertEqual(needs, {"build", "python", "rust", "manual", "proton"})

    def test_a_crate_without_a_test_binary_has_no_tests(self):
        for manifest in scheduler.ROOT.glob("[!.]*/**/Cargo.toml"):
            crate = tomllib.loads(manifest.read_text())
            library = crate.get("lib", {})
            has_library = "path" in library or (manifest.parent / "src/lib.rs").exists()
            targets = [library] if has_library else crate.get("bin", [])
            if any(target.get("test") is False for target in targets):
                for source in manifest.parent.glob("src/**/*.rs"):
                    self.assertNotRegex(source.read_text(), r"#\[(tokio::)?test", source)

    def test_each_long_suite_is_in_one_slice(self):
        self.assertCountEqual([name for part in [*table.SLICES, table.EVERY_SLICE] for name in part], [suite.name for suite in table.SOAK])

    def test_contributing_assigns_each_long_suite_to_a_directory(self):
        section = (scheduler.ROOT / "CONTRIBUTING.md").read_text().partition("### Run the long tests")[2].partition("\n#")[0]
        self.assertEqual({suite.name for suite in table.SOAK} - set(re.findall(r"`([\w-]+)`", section)), set())
