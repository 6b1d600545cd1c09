"""The nodes of a plan."""

import contextlib
import os
import pathlib
import shutil
import socket
from collections.abc import Callable

from tests.generated import clocks, simulation
from tests.generated.plan import Machines
from tests.memory.limited import MIB, LimitedCluster
from tests.support.cluster import Node, free_port

LISTENERS = ("mqtt", "kafka", "stream", "stomp")


class PlannedCluster(LimitedCluster):
    """Nodes with the plan's limits, whose listeners keep their ports across restarts."""

    def __init__(self, machines: Machines) -> None:
        settings = (f'topology.semantics="{machines.semantics}"', f"cluster.snapshot-interval={machines.snapshot_interval}")
        super().__init__(*settings, nodes=machines.nodes, limit=machines.memory_mib * MIB)
        # The kernel would reclaim a group's memory in real time.
        self.uses_groups &= not machines.is_simulated
        self.machines = machines
        self.claims: list[socket.socket] = []
        free: set[int] = set()
        while len(free) < len(LISTENERS) * machines.nodes:
            # A simulation has its own network.
            free.add(free_port() if machines.is_simulated else self.claim_port())
        self.ports = {node.name: {"amqp": node.port} | {name: free.pop() for name in LISTENERS} for node in self.nodes}
        # Further options for the next start of each node.
        self.overrides: dict[str, dict[str, str]] = {}

    def claim_port(self) -> int:
        """A free port that no concurrent run takes, even while its node is down. The claim is the name of an abstract socket."""
        claim = socket.socket(socket.AF_UNIX)
        self.claims.append(claim)
        while True:
            port = free_port()
            with contextlib.suppress(OSError):
                claim.bind(f"\0warren-generated-{port}")
                return port

    def run(self, node: Node, **environment: str) -> None:
        environment |= {f"WARREN_{name.upper()}__LISTEN": f"127.0.0.1:{self.ports[node.name][name]}" for name in LISTENERS}
        environment |= {"WARREN_NODE__THREADS": str(self.machines.threads), "WARREN_CLUSTER__LEASE": self.machines.lease}
        environment[simulation.MACHINE_VARIABLE] = node.name
        environment |= clocks.environment(node, self.machines)
        if self.machines.delays is not None:
            environment["WARREN_INJECT_DELAYS"] = str(self.machines.delays * self.machines.nodes + self.nodes.index(node))
        pinning = ["taskset", "--cpu-list", str(min(os.sched_getaffinity(0)))]
        if self.machines.is_pinned and not self.machines.is_simulated and node.prefix[-len(pinning):] != pinning:
            node.prefix = [*node.prefix, *pinning]
        super().run(node, **environment | self.overrides.get(node.name, {}))

    def shut_down(self, node: Node) -> int:
        """Stops a node in order, and returns its exit status."""
        process = self.running.pop(node)
        node.stop()
        return process.wait()

    def step(self, what: str, work: Callable[[], object]) -> object:
        """Runs the function on the caller's thread, without the report of the memory tests."""
        self.check()
        return work()

    def save_logs(self, directory: pathlib.Path) -> None:
        for node in self.nodes:
            shutil.copy(node.directory / "log", directory / f"{node.name}.log")
