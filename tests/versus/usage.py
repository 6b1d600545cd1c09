"""Measures a broker's CPU use while a load runs, without the declaration and deletion of its queues."""

import collections
import contextlib
import pathlib
import subprocess
import time
from typing import NamedTuple

INTERVAL = 0.2
# The load's first second is its warm-up.
WARM_UP_SAMPLES = round(1 / INTERVAL)


class Usage(NamedTuple):
    """The cores that all threads and the busiest one keep busy, and the context switches per second."""

    cores: float
    busiest: float
    switches: float


class Sample(NamedTuple):
    """The scheduler's counters at one moment."""

    time: float
    nanoseconds_by_thread: collections.Counter[str]
    switches: int


def sample(pids: list[int]) -> Sample:
    """Reads the counters of the current threads of these processes."""
    nanoseconds: collections.Counter[str] = collections.Counter()
    switches = 0
    for thread in (thread for pid in pids for thread in pathlib.Path(f"/proc/{pid}/task").iterdir()):
        with contextlib.suppress(FileNotFoundError, ProcessLookupError):
            nanoseconds[thread.name], _, slices = map(int, (thread / "schedstat").read_text().split())
            switches += slices
    return Sample(time.monotonic(), nanoseconds, switches)


def sockets(pid: int) -> int:
    """The number of a process's open sockets; 0 if it closes one meanwhile."""
    try:
        return sum(file.readlink().name.startswith("socket:") for file in pathlib.Path(f"/proc/{pid}/fd").iterdir())
    except OSError:
        return 0


def under_load(pids: list[int], generator: subprocess.Popen, clients: int) -> Usage:
    """The usage of the processes `pids` while all clients of the load generator are connected. Waits for its exit."""
    samples = []
    while generator.poll() is None:
        current = sample(pids)
        if sockets(generator.pid) >= clients:
            samples.append(current)
        time.sleep(INTERVAL)
    if len(samples) < WARM_UP_SAMPLES + 2:
        raise RuntimeError("the load ended before its CPU use could be measured")
    first = samples[WARM_UP_SAMPLES]
    last = samples[-1]
    seconds = last.time - first.time
    used = last.nanoseconds_by_thread - first.nanoseconds_by_thread
    return Usage(used.total() / 1e9 / seconds, max(used.values()) / 1e9 / seconds, (last.switches - first.switches) / seconds)
