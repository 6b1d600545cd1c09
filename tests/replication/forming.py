"""Cluster formation with different kinds of name resolution. Each node has its own loopback address and /etc/hosts."""

import argparse
import json
import random
import time

from tests.support.cluster import TIMEOUT, Cluster, Node, eventually, skipped
from tests.support.machines import enter

ADDRESSES = ["127.0.0.11", "127.0.0.12", "127.0.0.13"]


def configured(ports: int, names: list[str], seeds: list[str], expected: int | None) -> Cluster:
    """Three stopped nodes. `seeds` are host names."""
    cluster = Cluster(nodes=0)
    for name, address in zip(names, ADDRESSES, strict=True):
        lines = ["[node]", f'name = "{name}"', 'data = "data"', 'pid-file = "pid"']
        for port, section in enumerate(("amqp", "http", "peer", "membership"), ports):
            lines += [f"[{section}]", f'listen = "{address}:{port}"']
        lines += ["[cluster]", "seeds = " + json.dumps([f"{seed}:{ports + 3}" for seed in seeds])]
        cluster.add("\n".join([*lines, f"expected-size = {expected}" if expected else ""]))
    return cluster


def start(cluster: Cluster, node: Node, hosts: dict[str, list[str]]) -> None:
    """Runs a node that resolves each of these names to its addresses."""
    lines = [f"{address} {name}\n" for name, addresses in hosts.items() for address in addresses]
    (file := node.directory / "hosts").write_text("127.0.0.1 localhost\n" + "".join(lines))
    node.prefix = ["unshare", "--mount", "sh", "-c", 'mount --bind "$0" /etc/hosts && exec "$@"', str(file)]
    cluster.run(node)


def serving(cluster: Cluster) -> list[bool]:
    return [node.status("GET", "/health") == 200 for node in cluster.nodes]


def memberships(cluster: Cluster) -> set[tuple[str, ...]]:
    """The distinct lists of members that the nodes report."""
    return {tuple(sorted(member["name"] for member in node.get("/api/nodes")["nodes"])) for node in cluster.nodes}


def headless_service(ports: int, seed: int, expected: int | None) -> float:
    """The only seed resolves to all nodes, which start in any order, seconds apart."""
    rng = random.Random(seed)
    names = ["warren-0", "warren-1", "warren-2"]
    with configured(ports, names, ["warren"], expected) as cluster:
        for node in rng.sample(cluster.nodes, len(names)):
            start(cluster, node, {"warren": ADDRESSES})
            time.sleep(rng.choice([0, 0, 0.1, 0.5, 1, 3]))
        began = time.monotonic()
        eventually("serving", lambda: all(serving(cluster)))
        took = time.monotonic() - began
        found = memberships(cluster)
        assert found == {tuple(names)}, f"seed {seed}: {found}"
        return took


def own_names_are_loopback(ports: int) -> None:
    """Debian gives a machine's own name the address 127.0.1.1."""
    names = ["ops-1", "ops-2", "ops-3"]
    with configured(ports, names, names, 3) as cluster:
        for node in cluster.nodes:
            start(cluster, node, {other.name: ["127.0.1.1" if other is node else other.host] for other in cluster.nodes})
        eventually("serving", lambda: all(serving(cluster)))
        assert memberships(cluster) == {tuple(names)}


def duplicate_name(ports: int) -> None:
    """A node logs the address of another node with its name, and no cluster forms."""
    with configured(ports, ["twin", "twin", "other"], ["a"], 3) as cluster:
        for node in cluster.nodes:
            start(cluster, node, {"a": ADDRESSES[:1]})
        eventually("logged", lambda: any("node named `twin` is running at" in node.log() for node in cluster.nodes[:2]))
        # The third node may not be listening yet.
        assert not any(eventually("listening", lambda: serving(cluster)))


def main() -> None:
    parser = argparse.ArgumentParser(description=__doc__)
    parser.add_argument("--rounds", type=int, default=3, help="the number of random start orders")
    parser.add_argument("--seed", type=int, default=random.randrange(1 << 30))
    parser.add_argument("--ports", type=int, default=24000)
    args = parser.parse_args()
    if not enter():
        skipped("replication/forming.py", "this system has no network namespaces")
        return
    took = []
    for turn in range(args.rounds):
        # Without `expected-size`, the number of addresses determines the size.
        took.append(headless_service(args.ports, args.seed + turn, 3 if turn % 2 == 0 else None))
    print(f"one name for all nodes: {args.rounds} clusters formed, the slowest {max(took):.1f} s after the last start "
          f"(seed {args.seed}, {TIMEOUT:.0f} s allowed)")
    own_names_are_loopback(args.ports)
    duplicate_name(args.ports)
    print("own names at 127.0.1.1: one cluster; duplicate name: logged")


if __name__ == "__main__":
    main()
