"""Runs seeded random programs on Mosquitto and on three Warren nodes, and fails for any difference that is not documented."""

import argparse
import asyncio
import collections
import pathlib
import shlex
import sys
import tempfile
from concurrent.futures import ThreadPoolExecutor

from tests.differential.program import Program
from tests.differential.shrinking import shrink
from tests.mqtt.brokers import Mosquitto, MqttCluster
from tests.mqtt.differential import differences
from tests.mqtt.differential.generator import FEATURES, generate
from tests.mqtt.differential.lockstep import Brokers, Lockstep, Outcome
from tests.support.cluster import LONG_LEASE
from tests.support.commit import seed_of_the_commit

# On a busy machine, a node would count as slow and hand over its queues, which marks their messages as possibly sent.
WARREN_SETTINGS = (LONG_LEASE, "cluster.latency-tolerance=10s")
# Most attempts to shrink a missing packet wait for the timeout. The result is confirmed with the full one.
SHRINKING_TIMEOUT = 1.0
MAX_WARNINGS = 40


def minimize(brokers: Brokers, program: Program, outcome: Outcome, max_attempts: int) -> tuple[Program, Outcome]:
    """The shortest program found that has the same kind of difference, and its outcome."""

    def has_same_kind(other: Outcome) -> bool:
        return other.difference is not None and other.difference.kind == outcome.difference.kind

    async def attempt(candidate: Program) -> Program | None:
        result = Lockstep(brokers._replace(timeout=min(brokers.timeout, SHRINKING_TIMEOUT))).run(candidate)
        return candidate.with_steps(result.steps) if has_same_kind(result) else None

    original = program.with_steps(outcome.steps)
    shortest = asyncio.run(shrink(original, attempt, max_attempts))
    confirmation = outcome if shortest == original else Lockstep(brokers).run(shortest)
    return (shortest, confirmation) if has_same_kind(confirmation) else (original, outcome)


def report(program: Program, outcome: Outcome, directory: pathlib.Path) -> str:
    """Saves the program, and describes its run."""
    directory.mkdir(parents=True, exist_ok=True)
    path = directory / f"{program.name}.json"
    path.write_text(program.to_json())
    command = f"make mqtt-differential OPTIONS={shlex.quote(f'--replay {path}')}"
    return "\n".join([f"--- {program.name}", *outcome.trace, f"FAILED {program.name}: {outcome.difference}", f"Replay: {command}"])


def run_all(brokers: Brokers, programs: list[Program], jobs: int, max_failures: int) -> list[tuple[Program, Outcome]]:
    results = []

    def run(program: Program) -> None:
        if sum(outcome.difference is not None for _, outcome in results) < max_failures:
            results.append((program, Lockstep(brokers).run(program)))

    with ThreadPoolExecutor(jobs) as pool:
        list(pool.map(run, programs))
    return results


def membership_warnings(cluster: MqttCluster) -> list[str]:
    """The nodes' first warnings about their health. A starved cluster times out where Mosquitto only waits."""
    lines = [f"{node.name}: {line}" for node in cluster.nodes for line in node.log().splitlines() if " WARN warren_membership" in line]
    return sorted(lines, key=lambda it: it.partition(": ")[2])[:MAX_WARNINGS]


def parse_options() -> argparse.Namespace:
    parser = argparse.ArgumentParser(description=__doc__)
    parser.add_argument("--programs", type=int, default=100, help="the number of programs")
    parser.add_argument("--seed", type=int, help="the first seed; by default, derived from the hash of the commit")
    parser.add_argument("--replay", nargs="+", type=pathlib.Path, metavar="FILE", help="run these programs instead")
    parser.add_argument("--without", nargs="+", default=[], choices=FEATURES, metavar="FEATURE", help=", ".join(FEATURES))
    parser.add_argument("--jobs", type=int, default=16, help="the number of programs that run at a time")
    parser.add_argument("--timeout", type=float, default=30, help="the seconds after which a packet counts as missing")
    parser.add_argument("--shrink", type=int, default=60, metavar="RUNS", help="the maximum runs to shrink a program")
    parser.add_argument("--max-shrunk", type=int, default=8, help="the number of failed programs to shrink")
    parser.add_argument("--max-failures", type=int, default=20, help="start no further program after this many differences")
    parser.add_argument("--out", type=pathlib.Path, default=pathlib.Path(tempfile.gettempdir()) / "warren-mqtt-differential")
    return parser.parse_args()


def load_programs(options: argparse.Namespace) -> list[Program]:
    if options.replay:
        return [Program.from_json(path.read_text()) for path in options.replay]
    first = seed_of_the_commit() if options.seed is None else options.seed
    seeds = range(first, first + options.programs)
    print(f"--seed {seeds.start} --programs {len(seeds)}", flush=True)
    return [generate(seed, options.without) for seed in seeds]


def main() -> int:
    options = parse_options()
    programs = load_programs(options)
    with Mosquitto(*differences.mosquitto_settings()) as mosquitto, MqttCluster(*WARREN_SETTINGS) as cluster:
        brokers = Brokers(mosquitto.ports(), cluster.ports(), options.timeout)
        results = run_all(brokers, programs, options.jobs, options.max_failures)
        failed = [(program, outcome) for program, outcome in results if outcome.difference]
        with ThreadPoolExecutor(options.jobs) as pool:
            shrunk = pool.map(lambda it: minimize(brokers, *it, options.shrink), failed[:options.max_shrunk])
            for program, outcome in [*shrunk, *failed[options.max_shrunk:]]:
                print(report(program, outcome, options.out), flush=True)
        if failed:
            print(*membership_warnings(cluster), sep="\n")
    steps = collections.Counter(step.operation for _, outcome in results for step in outcome.steps)
    print(f"{steps.total()} steps ({', '.join(f'{count} {name}' for name, count in steps.most_common())})")
    print(f"{len(results)} programs with {sum(it.deliveries for _, it in results)} deliveries: {len(failed)} differ")
    return 1 if failed else 0


if __name__ == "__main__":
    sys.exit(main())
