"""The processes of nodes, as the operating system shows them."""

import contextlib
import itertools
import os
import pathlib
import signal
import subprocess
from collections.abc import Iterator, Mapping, Sequence


def spawn(command: Sequence[str | os.PathLike], log: pathlib.Path, environment: Mapping[str, str],
          new_session: bool = False) -> subprocess.Popen:
    """Starts a server, which appends its output to `log`."""
    with open(log, "ab") as file:
        return subprocess.Popen(command, stdin=subprocess.DEVNULL, stdout=file, stderr=file, env=environment, start_new_session=new_session)


@contextlib.contextmanager
def running(command: Sequence[str | os.PathLike], log: pathlib.Path, environment: Mapping[str, str],
            stop_with: signal.Signals = signal.SIGKILL) -> Iterator[subprocess.Popen]:
    """Runs a server that `Cluster` cannot manage, such as `rabbitmq-server`, during a block. Fails if it has panicked."""
    with spawn(command, log, environment) as process:
        try:
            yield process
        finally:
            process.send_signal(stop_with)
    check_no_panic(log)


def is_gone(pid: int) -> bool:
    """Whether a process has released its data directory and its ports."""
    try:
        # A dead process is a zombie until its parent reaps it. Its resources are released
        # only when its last thread has exited.
        state = pathlib.Path(f"/proc/{pid}/stat").read_text().rsplit(")", 1)[1].split()[0]
        return state == "Z" and len(os.listdir(f"/proc/{pid}/task")) <= 1
    except (FileNotFoundError, ProcessLookupError):
        return True


def check_no_panic(*logs: pathlib.Path) -> None:
    """Fails if one of these logs has a Rust panic. A node that has not started has no log."""
    for log in filter(pathlib.Path.exists, logs):
        lines = log.read_text(errors="replace").splitlines()
        if panic := list(itertools.dropwhile(lambda line: "panicked at" not in line, lines)):
            raise AssertionError("\n".join([f"{log} has a panic:", *panic[:20]]))


def cpu_seconds(pids: list[int]) -> float:
    """The CPU time that these processes have used."""
    fields = (pathlib.Path(f"/proc/{pid}/stat").read_text().rsplit(")", 1)[1].split() for pid in pids)
    return sum(int(it[11]) + int(it[12]) for it in fields) / os.sysconf("SC_CLK_TCK")


def resident_bytes(pids: list[int]) -> int:
    return sum(int(pathlib.Path(f"/proc/{pid}/statm").read_text().split()[1]) for pid in pids) * os.sysconf("SC_PAGESIZE")
