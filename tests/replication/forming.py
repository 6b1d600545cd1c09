"""Who forms a cluster, and what a node says that cannot: nodes on machines that know
names in different ways, each with an /etc/hosts of its own, in a network of their own."""

import argparse
import json
import pathlib
import random
import shutil
import subprocess
import tempfile
import time

from tests.support.cluster import PATIENCE, WARREN, eventually, response_to, skipped
from tests.support.machines import enter
from tests.support.processes import check_no_panic


class Machine:
    """One node on a loopback address of its own, with its own /etc/hosts."""

    def __init__(self, folder: pathlib.Path, number: int, ports: int, name: str):
        self.folder, self.address, self.ports = folder / str(number), f"127.0.0.{10 + number}", ports
        self.name, self.process = name, None
        self.folder.mkdir()

    def start(self, hosts: dict[str, list[str]], seeds: list[str], expected: int | None) -> None:
        """Runs the node with these names and seeds."""
        lines = [f"{address} {name}" for name, addresses in hosts.items() for address in addresses]
        (self.folder / "hosts").write_text("127.0.0.1 localhost\n" + "\n".join(lines) + "\n")
        size = f"expected-size = {expected}\n" if expected else ""
        (self.folder / "config.toml").write_text(
            f'[node]\nname = "{self.name}"\ndata = "data"\n'
            f'[amqp]\nlisten = "{self.address}:{self.ports}"\n'
            f'[http]\nlisten = "{self.address}:{self.ports + 1}"\n'
            f'[peer]\nlisten = "{self.address}:{self.ports + 2}"\n'
            f'[membership]\nlisten = "{self.address}:{self.ports + 3}"\n'
            f"[cluster]\nseeds = {json.dumps(seeds)}\n{size}")
        inside = 'mount --bind "$0/hosts" /etc/hosts && exec "$1" server --config "$0/config.toml"'
        with open(self.folder / "log", "ab") as log:
            self.process = subprocess.Popen(["unshare", "--mount", "bash", "-c", inside, self.folder, WARREN],
                                            stdin=subprocess.DEVNULL, stdout=log, stderr=log)

    def get(self, path: str):
        """The status and body of an answer."""
        return response_to(f"http://{self.address}:{self.ports + 1}{path}")

    def serves(self) -> bool:
        """Whether it takes clients."""
        return self.get("/health")[0] == 200

    def log(self) -> str:
        """What it has said."""
        return (self.folder / "log").read_text(errors="replace")


class Machines:
    """Some of them; `with` stops them."""

    def __init__(self, ports: int, *names: str):
        self.folder = pathlib.Path(tempfile.mkdtemp(prefix="warren-forming-"))
        self.all = [Machine(self.folder, number + 1, ports, name) for number, name in enumerate(names)]

    def __enter__(self) -> list[Machine]:
        return self.all

    def __exit__(self, kind, *_):
        running = [machine for machine in self.all if machine.process]
        for machine in running:
            if kind is not None:
                print(f"--- {machine.name}", *machine.log().splitlines()[-15:], sep="\n")
            machine.process.kill()
        for machine in running:
            machine.process.wait()
        try:
            check_no_panic(*self.folder.glob("*/log"))
        finally:
            shutil.rmtree(self.folder, ignore_errors=True)


def clusters(machines: list[Machine]) -> set[tuple[str, ...]]:
    """Who is with whom, as each node tells."""
    together = set()
    for machine in machines:
        nodes = json.loads(machine.get("/api/nodes")[1])["nodes"]
        together.add(tuple(sorted(node["name"] for node in nodes)))
    return together


def one_name_for_all(ports: int, seed: int, expected: int | None) -> float:
    """A headless service: the only seed is a name with the addresses of all nodes, which
    start in any order, seconds apart."""
    chance = random.Random(seed)
    with Machines(ports, "warren-0", "warren-1", "warren-2") as machines:
        hosts = {"warren": [machine.address for machine in machines]}
        order = chance.sample(machines, len(machines))
        for machine in order:
            machine.start(hosts, [f"warren:{ports + 3}"], expected)
            time.sleep(chance.choice([0, 0, 0.1, 0.5, 1, 3]))
        began = time.monotonic()
        eventually("serving", lambda: all(machine.serves() for machine in machines))
        took = time.monotonic() - began
        found = clusters(machines)
        assert found == {("warren-0", "warren-1", "warren-2")}, f"seed {seed}: {found}"
        return took


def own_names_are_loopback(ports: int) -> None:
    """Debian gives a machine's own name the address 127.0.1.1."""
    names = ["ops-1", "ops-2", "ops-3"]
    with Machines(ports, *names) as machines:
        for own in machines:
            hosts = {other.name: ["127.0.1.1" if other is own else other.address] for other in machines}
            own.start(hosts, [f"{name}:{ports + 3}" for name in names], 3)
        eventually("serving", lambda: all(machine.serves() for machine in machines))
        assert clusters(machines) == {tuple(names)}


def one_name_twice(ports: int) -> None:
    """Two nodes of one name say so, and who they mean."""
    with Machines(ports, "twin", "twin", "other") as machines:
        hosts = {"a": [machines[0].address]}
        for machine in machines:
            machine.start(hosts, [f"a:{ports + 3}"], 3)
        eventually("told", lambda: any("node named `twin` is running at" in machine.log() for machine in machines[:2]))
        # The third node may not be listening yet.
        assert not any(eventually("listening", lambda: [machine.serves() for machine in machines]))


def main() -> None:
    """Runs them all."""
    parser = argparse.ArgumentParser(description=__doc__)
    parser.add_argument("--rounds", type=int, default=3, help="how often the cases of chance are run")
    parser.add_argument("--seed", type=int, default=random.randrange(1 << 30))
    parser.add_argument("--ports", type=int, default=24000)
    args = parser.parse_args()
    if not enter():
        skipped("replication/forming.py", "this system has no network namespaces")
        return
    took = []
    for turn in range(args.rounds):
        # Without a number of nodes, the name says how many there are.
        took.append(one_name_for_all(args.ports, args.seed + turn, 3 if turn % 2 == 0 else None))
    print(f"one name for all nodes: {args.rounds} clusters formed, the slowest {max(took):.1f} s after the last start "
          f"(seed {args.seed}, {PATIENCE:.0f} s allowed)")
    own_names_are_loopback(args.ports)
    one_name_twice(args.ports)
    print("own names at 127.0.1.1: one cluster; one name twice: told")


if __name__ == "__main__":
    main()
