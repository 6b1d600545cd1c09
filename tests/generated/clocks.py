"""Sets the wall clocks of a plan's nodes, in the simulator or with libfaketime."""

import email.utils
import glob
import time

from tests.generated import simulation
from tests.generated.plan import Machines
from tests.support.cluster import Node, eventually, request

# The file in a node's directory with the error of its clock.
FILE = "clock"
# libfaketime reads the file again after this time.
CACHE_SECONDS = 1
# An HTTP date has whole seconds, and a busy node responds late.
TOLERANCE_SECONDS = 3


def environment(node: Node, machines: Machines) -> dict[str, str]:
    """The variables that give a starting node its own clock."""
    if machines.is_simulated or not machines.has_own_clocks:
        return {}
    if not (node.directory / FILE).exists():
        write(node, 0)
    (library,) = glob.glob("/usr/lib/*/faketime/libfaketimeMT.so.1")
    return {"LD_PRELOAD": library, "FAKETIME_TIMESTAMP_FILE": str(node.directory / FILE), "FAKETIME_CACHE_DURATION": str(CACHE_SECONDS),
            "FAKETIME_DONT_FAKE_MONOTONIC": "1"}


def write(node: Node, error_ms: int) -> None:
    # A running node must never read an empty file.
    new = node.directory / f"{FILE}.new"
    new.write_text(f"{error_ms // 1000:+}")
    new.rename(node.directory / FILE)


def set_error(nodes: list[Node], machines: Machines, error_ms: int) -> None:
    for node in nodes:
        if machines.is_simulated:
            simulation.set_machine(node.name, clock_error_ms=error_ms)
        else:
            write(node, error_ms)
    time.sleep(CACHE_SECONDS)


def await_advance(nodes: list[Node], error_ms: int) -> None:
    """Proves that the clocks are ahead. The header `Date` cannot prove their return, because it never goes back."""

    def is_ahead(node: Node) -> bool:
        with request(node.http + "/health/live") as response:
            date = email.utils.parsedate_to_datetime(response.headers["Date"])
        return date.timestamp() > time.time() + error_ms / 1000 - TOLERANCE_SECONDS

    eventually(f"ahead by {error_ms} ms: the clocks", lambda: all(map(is_ahead, nodes)), interval=0.2)
