"""Counts the instructions, system calls and allocations per message of a node in each role, under callgrind.

    instructions.py --beside OTHER_BUILD --only many --top 15

It measures $WARREN, which needs its symbols. docs/reference/PERFORMANCE.md describes the method.
"""

import argparse
import contextlib
import pathlib
import platform
import statistics
import subprocess
import sys
from collections.abc import Iterator

from tests.support.cluster import TIMEOUT, WARREN, Cluster, Node, eventually
from tests.versus import callgrind, recorded
from tests.versus.callgrind import INSTRUCTIONS, Profile
from tests.versus.placement import LOCAL_LEADER, Placement
from tests.versus.table import LOADS, option
from tests.versus.waves import Clients

ROLES = ("entry", "leader", "mirror")
# Callgrind slows a node, which must not count as a failure.
SETTINGS = ("node.threads=1", "scrub.enabled=false", "cluster.lease=60s", "cluster.latency-tolerance=10s", "amqp.handshake-timeout=2m",
            "cluster.outage-grace=5m", "replication.mirror-timeout=1m", "replication.disk-stall-timeout=2m", "replication.confirm-timeout=5m")
ATTEMPTS = 5
WARM_UP_MESSAGES = 240
# Only the membership thread runs this code.
GOSSIP = "chitchat::serialize::"

# The profile of each round, by load and role.
Results = dict[tuple[str, str], list[Profile]]


def sample(node: Node, placement: Placement, clients: Clients, messages: int, keep_as: pathlib.Path | None) -> Profile:
    """The counts per message in a round that no failover disturbs. Omits the membership thread, which handles no messages."""
    for _ in range(ATTEMPTS):
        placement.restore()
        clients.run(WARM_UP_MESSAGES)
        # The command `zero` keeps the counts of system calls, but a dump resets them.
        callgrind.discard(node.pid, node.directory)
        if not placement.is_intact():
            continue
        callgrind.control(node.pid, "zero")
        sent = clients.run(messages)
        # The check precedes the dump, whose stall may cause a failover but cannot change the counts.
        if not placement.has_failed():
            break
        print("repeating a round, because the node under callgrind was treated as failed", flush=True)
    else:
        raise RuntimeError("the machine is too busy for a node under callgrind")
    threads = callgrind.dump(node.pid, node.directory, keep_as)
    # Membership moves to another thread whenever it blocks.
    others = [it for it in threads if not any(count and GOSSIP in name for name, count in it.functions.items())]
    if len(others) == len(threads):
        raise RuntimeError("no thread runs the gossip: the binary may lack its symbols")
    return Profile(*({name: count / sent for name, count in counts.items()} for counts in callgrind.total(others)))


def supported_settings(program: str) -> list[str]:
    """Omits the settings that an earlier release lacks."""
    shown = {it: subprocess.run([program, "config", "show", "--set", it], check=False, capture_output=True, text=True) for it in SETTINGS}
    return [setting for setting, result in shown.items() if "unknown key" not in result.stderr]


@contextlib.contextmanager
def profiled_cluster(program: str, queues: list[str], simulates_caches: bool) -> Iterator[Cluster]:
    """A cluster whose last node runs under callgrind. With three slow nodes, the catalog would keep losing its leader."""
    with Cluster(*supported_settings(program), program=program) as cluster:
        first, _, node = cluster.nodes
        with first.channel() as channel:
            for queue in queues:
                channel.queue_declare(queue, durable=True, arguments=LOCAL_LEADER)
        node.stop()
        node.prefix = callgrind.prefix(node.directory, simulates_caches)
        # Tests enable the invariant checks, which users do not run, and whose number depends on the machine's speed.
        cluster.run(node, WARREN_CHECK_INVARIANTS="0", **callgrind.ENVIRONMENT)

        def is_ready() -> bool:
            if cluster.processes[0].poll() is not None:
                raise RuntimeError("the node exited under callgrind")
            return not node.get("/health")["alarms"]

        try:
            eventually("ready", is_ready, 5 * TIMEOUT)
            yield cluster
        finally:
            # `warren cluster down` does not stop a node under Valgrind.
            cluster.processes[0].kill()


def measure_load(program: str, load: str, options: argparse.Namespace, keep: pathlib.Path | None) -> Results:
    """One node takes each role in turn."""
    arguments = LOADS[load].options.split()
    queues = [f"{load}-{number}" for number in range(option(arguments, "--queues", 1))]
    by_role: dict[str, list[Profile]] = {}
    with profiled_cluster(program, queues, options.cache_misses) as cluster:
        first, second, node = cluster.nodes
        # This order needs only one handover per queue.
        for role, entry, leader in (("entry", node, first), ("mirror", second, first), ("leader", second, node)):
            if role not in options.roles:
                continue
            placement = Placement(cluster, leader)
            placement.restore()
            with contextlib.closing(Clients(entry, queues, arguments)) as clients:
                # Instrumentation stays on, because each change makes callgrind translate all code again.
                callgrind.control(node.pid, "instrumentation", "on")
                keep_as = keep and keep / f"{load}-{role}"
                by_role[role] = [sample(node, placement, clients, options.messages, keep_as) for _ in range(options.rounds)]
    results = {(load, role): by_role[role] for role in ROLES if role in by_role}
    if len(by_role) == len(ROLES):
        results[load, "sum"] = [callgrind.total(list(roles)) for roles in zip(*results.values(), strict=True)]
    return results


def measure(program: str, options: argparse.Namespace, keep: pathlib.Path | None) -> Results:
    return {key: rounds for load in options.only for key, rounds in measure_load(program, load, options, keep).items()}


def print_table(title: str, results: Results, base: Results | None = None) -> None:
    """Prints the medians, half the range of the rounds, and the ratios to `base`."""
    names = list(next(iter(results.values()))[0].figures)
    print(f"\n{title}\n\n| Load | Node | {' | '.join(names)} |\n| --- | --- |{' --: |' * len(names)}")
    for key, rounds in results.items():
        cells = []
        for name in names:
            values = [it.figures[name] for it in rounds]
            median = statistics.median(values)
            cell = f"{median:,.{0 if median >= 100 else 2}f}"
            if len(values) > 1 and median:
                cell += f" ±{(max(values) - min(values)) / 2 / abs(median):.1%}"
            if base and (other := statistics.median(it.figures[name] for it in base[key])):
                cell += f" ({median / other:.3f}×)"
            cells.append(cell)
        print(f"| {' | '.join([*key, *cells])} |", flush=True)


def print_functions(results: Results, count: int) -> None:
    for (load, role), rounds in results.items():
        figures, functions = callgrind.total(rounds)
        print(f"\n{load}, {role}: instructions per message, without callees")
        for name, instructions in sorted(functions.items(), key=lambda it: -it[1])[:count]:
            print(f"{instructions / len(rounds):9,.0f} {instructions / figures[INSTRUCTIONS]:6.1%}  {name:.160}")


def medians(results: Results) -> recorded.Figures:
    return {" ".join(key): {name: statistics.median(it.figures[name] for it in rounds) for name in rounds[0].figures}
            for key, rounds in results.items()}


def main() -> None:
    parser = argparse.ArgumentParser(description=__doc__, formatter_class=argparse.RawDescriptionHelpFormatter)
    parser.add_argument("--beside", metavar="BINARY", help="also measure this build, and print the ratios to it")
    parser.add_argument("--only", nargs="+", choices=("many", "work"), default=("many", "work"), help="the loads")
    parser.add_argument("--roles", nargs="+", choices=ROLES, default=ROLES)
    parser.add_argument("--keep", type=pathlib.Path, metavar="DIR",
                        help="keep the last round's dumps as DIR/LOAD-ROLE.THREAD, and those of --beside in DIR/beside")
    parser.add_argument("--messages", type=int, default=1200, help="messages per round")
    parser.add_argument("--rounds", type=int, default=3)
    parser.add_argument("--cache-misses", action="store_true", help="also simulate the caches, which is slower")
    parser.add_argument("--top", type=int, metavar="N", help="list each node's N most expensive functions")
    parser.add_argument("--check", action="store_true", help=f"fail if a count clearly exceeds that in {recorded.FILE.name}")
    parser.add_argument("--record", action="store_true", help=f"write the counts to {recorded.FILE.name}")
    options = parser.parse_args()
    if options.check and platform.machine() != "x86_64":
        print("SKIPPED: instruction-counts: the recorded counts are those of x86-64")
        return
    if min(options.messages, options.rounds) < 1:
        parser.error("--messages and --rounds must be positive")
    if base := options.beside and measure(options.beside, options, options.keep and options.keep / "beside"):
        print_table(options.beside, base)
    results = measure(WARREN, options, options.keep)
    print_table(WARREN, results, base)
    if options.top:
        print_functions(results, options.top)
    if options.record:
        recorded.save(medians(results))
    if options.check and (found := list(recorded.regressions(recorded.load(), medians(results)))):
        sys.exit("\n".join([*found, "If that is intended, record the new counts: make instruction-counts OPTIONS=--record"]))


if __name__ == "__main__":
    main()
