"""Runs a job's command with a deadline. Usage: supervise.py SECONDS COMMAND...

It adopts the nodes that the job detaches, so their CPU time counts as the job's, and none outlives the job.
"""

import collections
import contextlib
import ctypes
import os
import pathlib
import signal
import subprocess
import sys
import time

PR_SET_PDEATHSIG = 1
PR_SET_CHILD_SUBREAPER = 36
# The exit status after the deadline, as with timeout(1).
TIMED_OUT = 124
# How long an interrupted job may take to print its diagnostics and stop its nodes.
GRACE_SECONDS = 60


def descendants() -> list[int]:
    """The live processes below this one, parents first."""
    children = collections.defaultdict(list)
    for path in pathlib.Path("/proc").glob("[0-9]*/stat"):
        with contextlib.suppress(OSError):
            state, parent, *_ = path.read_text(errors="replace").rpartition(") ")[2].split()
            if state != "Z":
                children[int(parent)].append(int(path.parent.name))
    found = children[os.getpid()]
    for pid in found:
        found.extend(children.pop(pid, []))
    return found


def command_line(pid: int) -> str:
    with contextlib.suppress(OSError):
        return " ".join(pathlib.Path(f"/proc/{pid}/cmdline").read_text(errors="replace").replace("\0", " ").split())[:160]
    return ""


def send(pid: int, number: signal.Signals) -> bool:
    """Returns whether the signal was sent. The process may have exited, or may run under sudo."""
    with contextlib.suppress(OSError):
        os.kill(pid, number)
        return True
    return False


def interrupt() -> None:
    """Acts like Ctrl-C, which spares detached nodes. Python tests then print a traceback and the nodes' logs."""
    for pid in descendants():
        print(f"{pid:>8} {command_line(pid)}", flush=True)
        with contextlib.suppress(OSError):
            if os.getsid(pid) == os.getsid(0):
                send(pid, signal.SIGINT)


def kill_descendants() -> None:
    """Kills what the job has left running, and collects its CPU time."""
    deadline = time.monotonic() + GRACE_SECONDS
    while [pid for pid in descendants() if send(pid, signal.SIGKILL)] and time.monotonic() < deadline:
        time.sleep(0.01)
    with contextlib.suppress(ChildProcessError):
        while os.waitpid(-1, os.WNOHANG)[0]:
            pass


def supervise(seconds: float, command: list[str]) -> int:
    """Returns the exit status of the command, as a shell reports it."""
    runner = os.getppid()
    ctypes.CDLL(None).prctl(PR_SET_CHILD_SUBREAPER, 1, 0, 0, 0)
    # The terminal sends Ctrl-C to the job too, which needs time to stop its nodes.
    signal.signal(signal.SIGINT, lambda *_: None)
    job = None
    is_late = False
    early_signals = []
    # This process must outlive the job, to kill its detached nodes.
    for ending in (signal.SIGTERM, signal.SIGHUP):
        signal.signal(ending, lambda number, _: send(job.pid, number) if job else early_signals.append(number))
    job = subprocess.Popen(command)
    for number in early_signals:
        send(job.pid, number)

    def on_alarm(*_: object) -> None:
        nonlocal is_late
        if is_late:
            send(job.pid, signal.SIGKILL)
            return
        is_late = True
        print(f"\nthe job has missed its deadline of {seconds:g} s; interrupting these processes:", flush=True)
        interrupt()
        signal.setitimer(signal.ITIMER_REAL, GRACE_SECONDS)

    signal.signal(signal.SIGALRM, on_alarm)
    signal.setitimer(signal.ITIMER_REAL, seconds)
    if os.getsid(0) == os.getpid():
        # Ctrl-C does not reach another session, so the job's deadline comes when the runner exits.
        ctypes.CDLL(None).prctl(PR_SET_PDEATHSIG, signal.SIGALRM, 0, 0, 0)
        if os.getppid() != runner and not is_late:
            on_alarm()
    while (ended := os.wait())[0] != job.pid:
        pass
    signal.setitimer(signal.ITIMER_REAL, 0)
    job.returncode = os.waitstatus_to_exitcode(ended[1])
    kill_descendants()
    if is_late:
        return TIMED_OUT
    if job.returncode < 0:
        print(f"\nkilled by signal {-job.returncode}")
    return job.returncode if job.returncode >= 0 else 128 - job.returncode


if __name__ == "__main__":
    sys.exit(supervise(float(sys.argv[1]), sys.argv[2:]))
