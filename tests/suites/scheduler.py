"""Runs jobs side by side, and prints each one's output when it ends. Jobs wait in lanes:

    release   the build of the warren binary
    timed     jobs with timeouts, such as clusters of processes; each has a port range of its own
    cargo     jobs that need Cargo's lock on the development profile, one at a time
    compute   simulations and other tests without a clock

The last two lanes run at the lowest priority, so they use only the CPU time that the others leave.
"""

import dataclasses
import json
import os
import pathlib
import subprocess
import tempfile
import time
import tomllib
from collections.abc import Callable

ROOT = pathlib.Path(__file__).resolve().parents[2]
PORTS = range(20_000, 32_000)
# Directories of crates whose tests take long to compute and never wait.
COMPUTE_CRATES = {"tests/simulation", "replication", "membership/catalog", "broker/engine/queue", "broker/engine/shard",
                  "proto/amqp"}
# The summary omits passed jobs that are faster than this.
NOTABLE_SECONDS = 5
# This much of a failed job's output is repeated at the end.
FAILURE_LINES = 150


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
    result: str = "not run"
    output: str = ""
    began: float = 0
    seconds: float = 0
    cpu_seconds: float = 0


def test_binaries(output: str, warren: str, arguments: list[str]) -> tuple[list[Job], str]:
    """One job for each test binary in Cargo's JSON messages, run as `cargo test` would run it."""
    configured = tomllib.loads((ROOT / ".cargo/config.toml").read_text())["env"]
    environment = configured | dict(os.environ) | {"WARREN": warren}
    lines = output.splitlines(keepends=True)
    messages = [json.loads(line) for line in lines if line.startswith('{"reason":')]
    binaries = [message for message in messages if message.get("executable") and message["profile"]["test"]]
    jobs = []
    # Integration tests take longest, so they start first.
    for binary in sorted(binaries, key=lambda binary: binary["target"]["kind"] != ["test"]):
        directory = pathlib.Path(binary["manifest_path"]).parent
        crate, [kind, *_] = os.path.relpath(directory, ROOT), binary["target"]["kind"]
        name = f"{crate} --lib" if kind == "lib" else f"{crate} --{kind} {binary['target']['name']}"
        lane, after = ("compute", ()) if crate in COMPUTE_CRATES else ("timed", ("build",))
        jobs.append(Job(name, lane, [binary["executable"], *arguments], after, directory, environment))
    return jobs, "".join(line for line in lines if not line.startswith('{"reason":'))


def start(job: Job, slot: int, slots: int, log) -> subprocess.Popen:
    """Starts a job in one of its lane's slots."""
    print(f"== {job.name} started", flush=True)
    environment = os.environ | job.environment
    if job.lane == "timed":
        # A cluster whose nodes are all down must not lose its ports to a cluster of another job.
        count = len(PORTS) // slots
        environment["WARREN_PORT_RANGE"] = f"{PORTS[slot * count]}-{PORTS[(slot + 1) * count - 1]}"
    nice = ["nice", "-n", "19" if job.lane in ("cargo", "compute") else "0"]
    return subprocess.Popen([*nice, *job.command], cwd=job.directory, env=environment, stdin=subprocess.DEVNULL,
                            stdout=log, stderr=log)


def run(jobs: list[Job], timed_slots: int) -> None:
    """Runs every job whose prerequisites pass. Derived jobs are appended to `jobs`."""
    slots = {"release": 1, "timed": timed_slots, "cargo": 1, "compute": 2}
    free = {lane: list(range(count)) for lane, count in slots.items()}
    running, origin = {}, time.monotonic()
    while True:
        passed = {job.name for job in jobs if job.result == "passed"}
        for job in jobs:
            if job.result == "not run" and free[job.lane] and passed.issuperset(job.after):
                slot, log = free[job.lane].pop(), tempfile.TemporaryFile("a+", errors="replace")  # noqa: SIM115
                job.result, job.began = "running", time.monotonic() - origin
                process = start(job, slot, slots[job.lane], log)
                running[process.pid] = (job, process, slot, log)
        if not running:
            return
        pid, status, usage = os.wait4(-1, 0)
        if pid not in running:
            # As a container's first process, this one also reaps orphans.
            continue
        job, process, slot, log = running.pop(pid)
        process.returncode = os.waitstatus_to_exitcode(status)
        free[job.lane].append(slot)
        with log:
            log.seek(0)
            job.output = log.read()
        job.seconds, job.cpu_seconds = time.monotonic() - origin - job.began, usage.ru_utime + usage.ru_stime
        job.result = "FAILED" if process.returncode else "passed"
        if job.expand:
            derived, job.output = job.expand(job.output)
            if not derived:
                job.result, job.output = "FAILED", job.output + "no jobs were derived from the output\n"
            elif job.result == "passed":
                jobs += derived
        if process.returncode < 0:
            job.output += f"\nkilled by signal {-process.returncode}\n"
        print(f"== {job.name} {job.result}\n{job.output}", flush=True)


def report(jobs: list[Job]) -> bool:
    """Prints the summary, and then the failures. Returns whether all jobs have passed."""
    listed = [job for job in jobs if job.result != "passed" or job.seconds >= NOTABLE_SECONDS]
    print("== summary, in seconds; CPU time excludes detached nodes")
    print(f"{'job':44} {'result':7} {'start':>6} {'time':>6} {'CPU':>6}")
    for job in sorted(listed, key=lambda job: job.began):
        print(f"{job.name:44} {job.result:7} {job.began:6.0f} {job.seconds:6.0f} {job.cpu_seconds:6.0f}")
    print(f"{len(jobs) - len(listed)} more passed in less than {NOTABLE_SECONDS} s each")
    failed = [job for job in jobs if job.result == "FAILED"]
    for job in failed:
        print(f"== {job.name} FAILED; its output ends with:", *job.output.splitlines()[-FAILURE_LINES:], sep="\n")
    if failed:
        print("== FAILED:", ", ".join(job.name for job in failed))
    return all(job.result == "passed" for job in jobs)
