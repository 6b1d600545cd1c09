"""The faults that only the simulator in tests/virtual-time can inject. These functions work only below it."""

import ctypes
import json
import os
from typing import Any

# A system call that only the simulator has.
SET_FAULT = 1000
# The environment variable that assigns a process to a machine.
MACHINE_VARIABLE = "SIMULATED_MACHINE"


def set_fault(fault: dict[str, Any]) -> int:
    text = json.dumps(fault).encode()
    effects = ctypes.CDLL(None, use_errno=True).syscall(SET_FAULT, text, len(text))
    if effects < 0:
        raise OSError(ctypes.get_errno(), f"the simulator has refused {fault}: {os.strerror(ctypes.get_errno())}")
    return effects


def set_machine(name: str, **faults: int) -> int:
    """Replaces a machine's faults, and returns how often the previous ones have delayed something."""
    return set_fault({"machine": {"name": name, "faults": faults}})


def set_path(source: str, target: str, **faults: int) -> int:
    """Replaces the faults of one direction, and returns how many packets the previous ones have dropped or delayed."""
    return set_fault({"path": {"from": source, "to": target, "faults": faults}})
