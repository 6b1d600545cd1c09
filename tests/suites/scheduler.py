"""Runs jobs side by side, and prints each one's output when it ends. Jobs wait in lanes:

    first     quick checks, before all other jobs
    timed     jobs with timeouts, such as clusters of processes; each has a port range of its own
    cargo     jobs that need Cargo's lock, one at a time
    compute   simulations and other tests without a clock
    last      tests that need more than one session's share of the processors, when no other job runs
"""

import dataclasses
import json
import os
import pathlib
import re
import subprocess
import sys
import tempfile
import time
import tomllib
from collections.abc import Callable
from typing import IO

from tests.suites import supervise

ROOT = pathlib.Path(__file__).resolve().parents[2]
PORTS = range(20_000, 32_000)
# Directories of crates whose tests take long to compute and never wait.
COMPUTE_CRATES = {"tests/simulation", "replication", "membership/catalog", "broker/engine/queue", "broker/engine/shard",
                  "proto/amqp"}
# This binary runs up to eight unoptimized nodes in one process. Their heartbeats alone take half a core.
LAST_BINARY = "membership --test cluster"
# The summary omits passed jobs that are faster than this.
NOTABLE_SECONDS = 5
# This much of a failed job's output is repeated at the end.
FAILURE_LINES = 150
# The interval between reports on the jobs that are running.
PROGRESS_SECONDS = 60
# The lines with which a script, tests/conftest.py or Rust's harness reports a test that it has not run.
SKIPS = re.compile(r"SKIPPED: (.+)|^test (\S+ \.\.\. ignored.*)", re.MULTILINE)


@dataclasses.dataclass
class Job:
    """A command, and its result once it has ended."""

    name: str
    lane: str
    command: list[str]
    # The names of the jobs that must have passed first.
    after: tuple[str, ...] = ()
    directory: pathlib.Path = ROOT
    environment: dict[str, str] = dataclasses.field(default_factory=dict)
    # Derives further jobs from the output, and returns them with the output that is left to print.
    expand: Callable[[str], tuple[list["Job"], str]] | None = None
    # The job is interrupted, and fails, after this many seconds.
    deadline: float = 3600
    # Linux divides the processors among sessions, and each node has its own. In the runner's session, the clients of all
    # jobs and the compiler would together get the share of one node. A new session has no terminal for sudo's prompt.
    has_own_session: bool = False
    result: str = "not run"
    output: str = ""
    began: float = 0
    seconds: float = 0
    cpu_seconds: float = 0

    def supervised(self) -> list[str]:
        """The command, with the deadline."""
        return [sys.executable, supervise.__file__, str(self.deadline), *self.command]

    def skips(self) -> list[str]:
        """The tests that the job has not run, with the reasons."""
        return [script or rust.replace(" ... ignored,", ":") for script, rust in SKIPS.findall(self.output)]


def test_binaries(output: str, warren: str, arguments: list[str], excepted: set[str]) -> tuple[list[Job], str]:
    """One job for each test binary in Cargo's JSON messages, except for the named ones. It runs as `cargo test` would run it."""
    configured = tomllib.loads((ROOT / ".cargo/config.toml").read_text())["env"]
    environment = configured | dict(os.environ) | {"WARREN": warren, "WARREN_CHECK_INVARIANTS": "1"}
    lines = output.splitlines(keepends=True)
    messages = [json.loads(line) for line in lines if line.startswith('{"reason":')]
    binaries = [message for message in messages
                if message.get("executable") and message["profile"]["test"] and message["target"]["kind"] != ["bench"]]
    jobs = []
    # Integration tests take longest, so they start first.
    for binary in sorted(binaries, key=lambda binary: binary["target"]["kind"] != ["test"]):
        directory = pathlib.Path(binary["manifest_path"]).parent
        crate = os.path.relpath(directory, ROOT)
        [kind, *_] = binary["target"]["kind"]
        name = f"{crate} --lib" if kind == "lib" else f"{crate} --{kind} {binary['target']['name']}"
        if name in excepted:
            continue
        lane, after = ("compute", ()) if crate in COMPUTE_CRATES else ("timed", ("build",))
        lane = "last" if name == LAST_BINARY else lane
        jobs.append(Job(name, lane, [binary["executable"], *arguments], after, directory, environment, has_own_session=True))
    return jobs, "".join(line for line in lines if not line.startswith('{"reason":'))


def start(job: Job, slot: int, slots: int, log: IO[str]) -> subprocess.Popen:
    """Starts a job in one of its lane's slots."""
    print(f"== {job.name} started", flush=True)
    environment = os.environ | job.environment
    if job.lane == "timed":
        # A cluster whose nodes are all down must not lose its ports to a cluster of another job.
        count = len(PORTS) // slots
        environment["WARREN_PORT_RANGE"] = f"{PORTS[slot * count]}-{PORTS[(slot + 1) * count - 1]}"
    return subprocess.Popen(job.supervised(), cwd=job.directory, env=environment, stdin=subprocess.DEVNULL, stdout=log, stderr=log,
                            start_new_session=job.has_own_session)


def last_line(log: IO[str]) -> str:
    """The last line of a running job's output, except for Cargo's JSON messages."""
    size = os.fstat(log.fileno()).st_size
    lines = os.pread(log.fileno(), 8192, max(size - 8192, 0)).decode(errors="replace").splitlines()
    return next((line.strip()[:100] for line in reversed(lines) if line.strip() and not line.endswith("}")), "")


def run(jobs: list[Job], timed_slots: int) -> None:
    """Runs every job whose prerequisites pass. Derived jobs are appended to `jobs`."""
    slots = {"first": 1, "timed": timed_slots, "cargo": 1, "compute": 2, "last": 1}
    free = {lane: list(range(count)) for lane, count in slots.items()}
    running = {}
    origin = time.monotonic()
    next_progress = origin + PROGRESS_SECONDS
    while True:
        passed = {job.name for job in jobs if job.result == "passed"}
        for job in sorted(jobs, key=lambda job: job.lane == "last"):
            has_room = not running if job.lane == "last" else free[job.lane]
            if job.result == "not run" and has_room and passed.issuperset(job.after):
                slot, log = free[job.lane].pop(), tempfile.TemporaryFile("a+", errors="replace")  # noqa: SIM115
                job.result = "running"
                job.began = time.monotonic() - origin
                process = start(job, slot, slots[job.lane], log)
                running[process.pid] = (job, process, slot, log)
        if not running:
            return
        if time.monotonic() >= next_progress:
            next_progress += PROGRESS_SECONDS
            print(f"== running after {time.monotonic() - origin:.0f} s:",
                  *(f"   {job.name}: {last_line(log)}" for job, _, _, log in running.values()), sep="\n", flush=True)
        pid, status, usage = os.wait4(-1, os.WNOHANG)
        # As a container's first process, this one also reaps orphans.
        if pid not in running:
            time.sleep(0.05)
            continue
        job, process, slot, log = running.pop(pid)
        process.returncode = os.waitstatus_to_exitcode(status)
        free[job.lane].append(slot)
        with log:
            log.seek(0)
            job.output = log.read()
        job.seconds = time.monotonic() - origin - job.began
        job.cpu_seconds = usage.ru_utime + usage.ru_stime
        job.result = "FAILED" if process.returncode else "passed"
        if job.expand:
            derived, job.output = job.expand(job.output)
            if not derived:
                job.result = "FAILED"
                job.output = job.output + "no jobs were derived from the output\n"
            elif job.result == "passed":
                jobs += [dataclasses.replace(binary, deadline=job.deadline) for binary in derived]
        print(f"== {job.name} {job.result} after {job.seconds:.0f} s, with {job.cpu_seconds:.0f} s of CPU time\n{job.output}", flush=True)


def report(jobs: list[Job]) -> bool:
    """Prints the summary, the failures and the skipped tests. Returns whether all jobs have passed."""
    listed = [job for job in jobs if job.result != "passed" or job.seconds >= NOTABLE_SECONDS]
    print("== summary, in seconds")
    print(f"{'job':44} {'result':7} {'start':>6} {'time':>6} {'CPU':>6}")
    for job in listed:
        print(f"{job.name:44} {job.result:7} {job.began:6.0f} {job.seconds:6.0f} {job.cpu_seconds:6.0f}")
    print(f"{len(jobs) - len(listed)} more passed in less than {NOTABLE_SECONDS} s each")
    print(f"CPU time of all jobs: {sum(job.cpu_seconds for job in jobs):.0f} s")
    for job in jobs:
        if job.result == "FAILED":
            print(f"== {job.name} FAILED; its output ends with:", *job.output.splitlines()[-FAILURE_LINES:], sep="\n")
    skips = [f"{job.name}: {skip}" for job in jobs for skip in job.skips()]
    if skips:
        print("== skipped:", *skips, sep="\n")
    failed = [job.name if job.result == "FAILED" else f"{job.name} (not run)" for job in jobs if job.result != "passed"]
    if failed:
        print("== FAILED:", ", ".join(failed))
    print(f"{len(jobs) - len(failed)} passed, {len(failed)} failed, {len(skips)} skipped", flush=True)
    return not failed
