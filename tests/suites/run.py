"""Runs suites of table.py. Make starts it, and passes its variables in the environment.

A single suite prints to the terminal. Of several, those of `make test-all` run side by side, and the others one after another.
"""

import dataclasses
import difflib
import functools
import os
import pathlib
import re
import shlex
import signal
import subprocess
import sys

from tests.suites import scheduler, table
from tests.suites.scheduler import ROOT, Job
from tests.suites.table import GROUPS, SUITES, Suite

# deploy/prerequisites.sh extracts tools into this directory.
TOOLS = pathlib.Path(os.environ.get("XDG_CACHE_HOME") or pathlib.Path.home() / ".cache") / "warren/bin"
MAX_JOBS = 64
# The deadline of each job in minutes, by the group that the command line names. Other runs may be given any TIME or SEEDS.
DEADLINES = {"test": 45, "test-all": 45, "slice": 60, "soak": 240}
DEFAULT_DEADLINE = 24 * 60
# The summaries of Rust's harness, Node.js and pytest after at least one test. With a filter, all three succeed without any.
RAN_A_TEST = re.compile(r"^(test result: ok\.|\S+ pass) [1-9]|^[1-9]\d* passed", re.MULTILINE)


class UsageError(Exception):
    """The command line or a variable is invalid."""


@dataclasses.dataclass
class Settings:
    """The choices that apply to all suites of a run."""

    warren: str
    filter: str = ""
    options: list[str] = dataclasses.field(default_factory=list)
    slots: int = 4
    is_dry_run: bool = False
    # In minutes; None for the default of the run.
    deadline: int | None = None
    # The binary of the profile `dist`, for benchmarks.
    dist_warren: str = ""
    is_slice: bool = False
    # Suites and groups to leave out.
    excepted: list[str] = dataclasses.field(default_factory=list)


def print_suites() -> None:
    # The reader may be `head`.
    signal.signal(signal.SIGPIPE, signal.SIG_DFL)
    for title, suites in table.SECTIONS.items():
        print(title, *(f"  {suite.name:25}{suite.purpose}" for suite in suites), "", sep="\n")
    print("Groups", *(f"  {name:25}{members}" for name, members in GROUPS.items() if name not in ("test", "test-all", "soak")), sep="\n")
    print("\nSlices of make soak", *(f"  {f'SLICE={number}':25}{' '.join(part)}" for number, part in enumerate(table.SLICES)), sep="\n")
    print(f"  {'Every slice':25}{' '.join(table.EVERY_SLICE)}")


def slice_number() -> int:
    """SLICE, or else the slice of the commit. It changes with the commit's date, so that a developer runs the same one as CI."""
    if given := os.environ.get("SLICE"):
        if not (given.isdecimal() and int(given) < len(table.SLICES)):
            raise UsageError(f"SLICE must be a number from 0 to {len(table.SLICES) - 1}")
        return int(given)
    committed = int(subprocess.check_output(["git", "log", "-1", "--format=%ct"], cwd=ROOT))
    return committed // 86_400 % len(table.SLICES)


def members_of(name: str) -> list[str]:
    return [*table.SLICES[slice_number()], *table.EVERY_SLICE] if name == "slice" else GROUPS.get(name, name).split()


def resolve(names: list[str]) -> list[Suite]:
    """The suites that these names of suites and groups stand for, each once."""
    members = dict.fromkeys(member for name in names for member in members_of(name))
    for name in members:
        if name not in SUITES:
            similar = " or ".join(difflib.get_close_matches(name, [*SUITES, *GROUPS]))
            raise UsageError(f"unknown suite {name}: {f'try {similar}, or ' * bool(similar)}see `make suites`")
    return [SUITES[name] for name in members]


@functools.cache
def python_path() -> str:
    return subprocess.run([ROOT / "tests/support/python.sh"], check=True, stdout=subprocess.PIPE, text=True).stdout.strip()


def install(suites: list[Suite]) -> None:
    """Installs the prerequisites of these suites, and sets $PYTHON if they need it."""
    needs = dict.fromkeys(need for suite in suites for need in suite.needs.split())
    if needs:
        subprocess.run([ROOT / "deploy/prerequisites.sh", *needs], check=True)
    if "python" in needs:
        os.environ["PYTHON"] = python_path()


def environment_of(suite: Suite, settings: Settings) -> dict[str, str]:
    """The variables that a suite gets in addition to the runner's."""
    environment = {"WARREN_CHECK_INVARIANTS": "0" if suite in table.BENCHMARKS else "1"} | suite.environment
    if "build" in suite.after:
        environment["WARREN"] = settings.warren
    elif "dist-build" in suite.after:
        environment["WARREN"] = settings.dist_warren
    if suite not in table.ALL_TESTS:
        # A single long test may take as long as its job.
        environment["PYTEST_TIMEOUT"] = str(60 * (settings.deadline or DEFAULT_DEADLINE))
    given = {name: value for name in suite.in_slice if (value := os.environ.get(name))}
    return environment | (suite.in_slice if settings.is_slice else {}) | given


def applies_filter(suite: Suite, command: str) -> bool:
    """Whether a command selects its tests itself."""
    return "$FILTER" in command or suite is table.RUST_TESTS


def commands_of(suite: Suite, settings: Settings) -> list[str]:
    """The shell commands of a suite, without those that the filter excludes."""
    return [command for command in suite.commands if settings.filter in command or applies_filter(suite, command)]


def job_of(suite: Suite, commands: list[str], settings: Settings) -> Job:
    # Each command has a subshell, so that it cannot affect the next one.
    script = "\n".join(f'echo "-- $SECONDS s:" {shlex.quote(command)}\n({command})' for command in commands)
    job = Job(suite.name, suite.lane, ["bash", "-euo", "pipefail", "-c", script, suite.name, *settings.options], suite.after,
              environment=environment_of(suite, settings), deadline=60 * (settings.deadline or DEFAULT_DEADLINE))
    if suite is table.RUST_TESTS:
        arguments = [*filter(None, [settings.filter]), *settings.options]
        job.expand = lambda output: scheduler.test_binaries(output, settings.warren, arguments, {table.DATABASE_BINARY})
        # The compiler runs beside almost all other jobs, which leave it a third of the processors.
        job.deadline *= 1.5
    return job


def plan(selected: dict[str, list[str]], settings: Settings) -> list[Job]:
    """The jobs for the selected commands of each suite, after the jobs for the builds that they need."""
    needed = {name for suite in selected for name in SUITES[suite].after} | set(selected)
    if table.RUST_TESTS.name in selected:
        needed.add("build")
    builds = {suite.name: suite.commands for suite in table.BUILDS if suite.name in needed}
    jobs = [job_of(SUITES[name], commands, settings) for name, commands in (builds | selected).items()]
    for job in jobs:
        # The build would cause timeouts even in jobs that do not use the binary.
        if job.lane == "timed" and "build" in needed:
            job.after = job.after or ("build",)
        job.has_own_session = SUITES[job.name] in table.ALL_TESTS
    return jobs


def run_in_foreground(job: Job) -> bool:
    # On Ctrl-C, the job needs time to stop its nodes.
    previous = signal.signal(signal.SIGINT, lambda *_: None)
    status = subprocess.run(job.supervised(), cwd=ROOT, env=os.environ | job.environment, check=False).returncode
    signal.signal(signal.SIGINT, previous)
    if status:
        print(f"== FAILED: {job.name}", flush=True)
    return status == 0


def print_plan(selected: dict[str, list[str]], settings: Settings) -> None:
    for job in plan(selected, settings):
        suite = SUITES[job.name]
        facts = [f"lane {job.lane}", *(f"after {name}" for name in job.after), *(f"needs {need}" for need in suite.needs.split()),
                 *(f"{name}={value}" for name, value in job.environment.items())]
        commands = [command.replace('"$@"', shlex.join(settings.options)) for command in selected.get(job.name, suite.commands)]
        print(f"== {job.name}: {', '.join(facts)}", *commands, sep="\n")


def run_stages(selected: dict[str, list[str]], settings: Settings) -> bool:
    """Runs suites and the builds that they need. Returns whether all have passed."""
    may_be_empty = settings.filter and all(applies_filter(SUITES[name], command) for name in selected for command in selected[name])
    if len(selected) == 1 and table.RUST_TESTS.name not in selected and not settings.is_slice and not may_be_empty:
        jobs = plan(selected, settings)
        install([SUITES[job.name] for job in jobs])
        return all(map(run_in_foreground, jobs))
    ended: list[Job] = []
    for stage in stages(list(selected)):
        jobs = plan({name: selected[name] for name in stage}, settings)
        install([SUITES[job.name] for job in jobs])
        scheduler.run(jobs, settings.slots)
        ended += sorted(jobs, key=lambda job: job.began)
        # The quick checks run first so that their failure saves the time of all others.
        if any(job.lane == "first" and job.result != "passed" for job in jobs):
            break
    if may_be_empty and all(job.result == "passed" and not RAN_A_TEST.search(job.output) for job in ended):
        raise UsageError(f"no test that can run here matches FILTER={settings.filter}")
    planned = {job.name for job in ended}
    return scheduler.report(ended + [job_of(SUITES[name], [], settings) for name in selected if name not in planned])


def stages(names: list[str]) -> list[list[str]]:
    """Divides suites into stages that run one after another."""
    first = [name for name in names if SUITES[name].lane == "first"]
    together = [suite.name for suite in table.ALL_TESTS if suite.name in names and suite.name not in first]
    others = [name for name in names if name not in first + together]
    return [stage for stage in (*([name] for name in first), together, *([name] for name in others)) if stage]


def run(names: list[str], settings: Settings) -> bool:
    """Runs suites and groups. Returns whether all have passed."""
    if settings.deadline is None:
        settings = dataclasses.replace(settings, deadline=max(DEADLINES.get(name, DEFAULT_DEADLINE) for name in names))
    if "slice" in names:
        settings = dataclasses.replace(settings, is_slice=True)
        print(f"== slice {slice_number()} of make soak: {' '.join(members_of('slice'))}", flush=True)
    excepted = resolve(settings.excepted)
    suites = [suite for suite in resolve(names) if suite not in excepted]
    if not suites:
        raise UsageError("EXCEPT leaves no suite to run")
    selected = {suite.name: commands for suite in suites if (commands := commands_of(suite, settings))}
    if not selected:
        raise UsageError(f"no test or command matches FILTER={settings.filter}")
    if settings.options and not any('"$@"' in "".join(commands) or name == table.RUST_TESTS.name for name, commands in selected.items()):
        raise UsageError(f"the commands of {', '.join(selected)} take no OPTIONS")
    if settings.is_dry_run:
        for stage in stages(list(selected)):
            print_plan({name: selected[name] for name in stage}, settings)
        return True
    if {"test-all", "slice"} & set(names):
        # Clippy's incremental state only costs time and space in a run that checks everything once.
        os.environ["CARGO_INCREMENTAL"] = "0"
    return run_stages(selected, settings)


def read_settings() -> Settings:
    """Reads Make's variables. Only the suites that run after the build get WARREN back."""
    jobs = os.environ.get("JOBS") or str(min(len(os.sched_getaffinity(0)) + 1, 4))
    if not (jobs.isdecimal() and 1 <= int(jobs) <= MAX_JOBS):
        raise UsageError(f"JOBS must be a number from 1 to {MAX_JOBS}")
    if "WARREN" not in os.environ:
        raise UsageError("run the suites with Make, for example `make test SUITE=kafka`")
    try:
        options = shlex.split(os.environ.get("OPTIONS", ""))
    except ValueError as error:
        raise UsageError(f"invalid OPTIONS: {error}") from error
    deadline = os.environ.get("DEADLINE")
    if deadline and not (deadline.isdecimal() and 1 <= int(deadline) <= 7 * DEFAULT_DEADLINE):
        raise UsageError(f"DEADLINE must be a number of minutes from 1 to {7 * DEFAULT_DEADLINE}")
    dry_run = os.environ.get("DRY_RUN") or "0"
    if dry_run not in ("0", "1"):
        raise UsageError("DRY_RUN must be 0 or 1")
    return Settings(os.environ.pop("WARREN"), os.environ.get("FILTER", ""), options, int(jobs), dry_run == "1",
                    int(deadline) if deadline else None, os.environ.pop("DIST_WARREN", ""),
                    excepted=os.environ.pop("EXCEPT", "").split())


def main(arguments: list[str]) -> int:
    if arguments == ["--list"]:
        print_suites()
        return 0
    os.environ |= {"PYTHONPATH": str(ROOT), "PATH": f"{os.environ['PATH']}:{TOOLS}"}
    try:
        return 0 if run(arguments, read_settings()) else 1
    except (UsageError, subprocess.CalledProcessError) as error:
        print(error, file=sys.stderr)
        return 2
    except KeyboardInterrupt:
        print("interrupted; the running jobs are stopping", file=sys.stderr)
        return 128 + signal.SIGINT


if __name__ == "__main__":
    sys.exit(main(sys.argv[1:]))
