"""Controls a process that runs under callgrind, and reads its profiles."""

import collections
import pathlib
import shutil
import subprocess
import sys
from typing import NamedTuple

INSTRUCTIONS = "Instructions"
ALLOCATIONS = "Allocations"
SYSTEM_CALLS = "System calls"
# The events that each figure sums.
EVENTS = {INSTRUCTIONS: ("Ir",), SYSTEM_CALLS: ("sysCount",),
          "L1 misses": ("I1mr", "D1mr", "D1mw"), "Last-level misses": ("ILmr", "DLmr", "DLmw")}
# Rust allocates with jemalloc, and RocksDB with the C library.
ALLOCATORS = {prefix + name for prefix in ("_rjem_", "")
              for name in ("malloc", "calloc", "realloc", "mallocx", "rallocx", "posix_memalign", "aligned_alloc", "memalign")}
# Valgrind has no vDSO, so these functions make system calls only here. Without inlining, rustix reads the clock in `syscall2`.
CLOCK_READERS = ("clock_gettime", "rustix::backend::arch::asm::syscall2")
# Fixed sizes make the misses independent of the processor.
CACHES = ["--cache-sim=yes", "--I1=32768,8,64", "--D1=32768,8,64", "--LL=8388608,16,64"]
# Callgrind counts `rep movsb` and `rep stosb` once per byte, so the C library must copy with vector instructions instead.
ENVIRONMENT = {"GLIBC_TUNABLES": "glibc.cpu.x86_rep_movsb_threshold=0x7fffffff:glibc.cpu.x86_rep_stosb_threshold=0x7fffffff"}


class Profile(NamedTuple):
    """The counts by figure, and the instructions of each function without its callees."""

    figures: dict[str, float]
    functions: dict[str, float]


def prefix(directory: pathlib.Path, simulates_caches: bool) -> list[str]:
    """The command that runs a program with instrumentation off. Its dumps go to `directory`."""
    return [sys.executable, str(pathlib.Path(__file__).with_name("without_auxv.py")),
            "valgrind", "--tool=callgrind", "--instr-atstart=no", "--collect-systime=yes", "--fair-sched=yes", "--separate-recs=1",
            "--separate-threads=yes", "--compress-strings=no", f"--callgrind-out-file={directory}/callgrind",
            *(CACHES if simulates_caches else [])]


def control(pid: int, *command: str) -> None:
    """Runs a monitor command. A node wakes often enough to poll for it, so it needs no ptrace."""
    subprocess.run(["vgdb", f"--pid={pid}", "--max-invoke-ms=0", *command], check=True, capture_output=True, timeout=120)


def total(profiles: list[Profile]) -> Profile:
    result = Profile(collections.defaultdict(float), collections.defaultdict(float))
    for profile in profiles:
        for sums, counts in zip(result, profile, strict=True):
            for name, count in counts.items():
                sums[name] += count
    return result


def discard(pid: int, directory: pathlib.Path) -> None:
    """Resets all counts. This stalls the process as long as a dump does."""
    control(pid, "dump")
    for file in directory.glob("callgrind.*"):
        file.unlink()


def dump(pid: int, directory: pathlib.Path, keep_as: pathlib.Path | None) -> list[Profile]:
    """The profile of each thread since the command `zero`. The raw dumps are copied to `keep_as`.THREAD, and replace earlier ones."""
    control(pid, "dump")
    files = list(directory.glob("callgrind.*"))
    if keep_as:
        keep_as.parent.mkdir(parents=True, exist_ok=True)
        for earlier in keep_as.parent.glob(f"{keep_as.name}.[0-9]*"):
            earlier.unlink()
        for file in files:
            shutil.copy(file, f"{keep_as}.{file.name.rpartition('-')[2]}")
    return [take(file) for file in files]


def take(file: pathlib.Path) -> Profile:
    """Reads and deletes a dump."""
    lines = iter(file.read_text(errors="replace").splitlines())
    file.unlink()
    functions: dict[str, float] = collections.defaultdict(float)
    header: dict[str, list[str]] = {}
    caller = ""
    callee = ""
    allocations = 0
    clock_reads = 0
    for line in lines:
        key, _, value = line.partition("=")
        if key == "fn":
            caller = value
        elif key == "cfn":
            callee = value
        elif key == "calls":
            if callee in ALLOCATORS and caller not in ALLOCATORS:
                allocations += int(value.split()[0])
            next(lines)  # The callee's cost.
        elif line.startswith(("events:", "totals:")):
            name, *fields = line.split()
            header[name] = fields
        elif line and line[0] in "0123456789+-*":
            costs = dict(zip(header["events:"], line.split()[1:], strict=False))
            functions[caller] += int(costs.get("Ir", 0))
            if "sysCount" in costs and any(name in caller for name in CLOCK_READERS):
                clock_reads += int(costs["sysCount"])
    # Callgrind omits trailing zeros.
    totals = dict.fromkeys(header["events:"], 0) | dict(zip(header["events:"], map(int, header["totals:"]), strict=False))
    if sum(functions.values()) != totals["Ir"]:
        raise ValueError("the costs of the functions do not add up to callgrind's total")
    figures = {name: float(sum(totals[it] for it in events)) for name, events in EVENTS.items() if events[0] in totals}
    figures[SYSTEM_CALLS] -= clock_reads
    return Profile(figures | {ALLOCATIONS: allocations}, functions)
