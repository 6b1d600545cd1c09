"""Runs seeded random workloads on real nodes, and fails for any broken promise of the manual or any false report."""

import argparse
import collections
import concurrent.futures
import contextlib
import io
import json
import logging
import os
import pathlib
import shlex
import shutil
import subprocess
import sys
import tempfile
import time
import traceback
from typing import NamedTuple

from tests.generated import branches
from tests.generated.cluster import PlannedCluster
from tests.generated.generator import generate
from tests.generated.ledger import Ledger
from tests.generated.oracle import judge
from tests.generated.oracle.history import Violation
from tests.generated.plan import Plan
from tests.generated.trial import Trial
from tests.support.commit import seed_of_the_commit

# The number of violations of each rule that are printed.
EXAMPLES = 3
QUEUE_COLUMNS = "name,state,why,leader,mirrors,in_sync,messages_ready,messages_unacknowledged,messages_deferred,messages_removed"


class Result(NamedTuple):
    has_passed: bool
    # The time that has passed for the nodes.
    seconds: float
    branches: collections.Counter[str]


def run_plan(plan: Plan, ledger: Ledger, directory: pathlib.Path) -> list[Violation]:
    """Runs the plan, and keeps its evidence in the directory if it fails."""
    shutil.rmtree(directory, ignore_errors=True)
    directory.mkdir(parents=True)
    violations = []
    output = io.StringIO()
    try:
        with contextlib.redirect_stdout(output), PlannedCluster(plan.machines) as cluster:
            try:
                violations += Trial(plan, ledger, cluster).run()
            finally:
                cluster.save_logs(directory)
                reports = cluster.describe("/health", "/api/nodes", f"/api/queues?columns={QUEUE_COLUMNS}", "/api/shovels")
                (directory / "reports.txt").write_text(reports)
    except Exception:
        violations.append(Violation("error", traceback.format_exc()))
    if not violations:
        shutil.rmtree(directory)
        return []
    (directory / "plan.json").write_text(plan.to_json())
    (directory / "ledger.jsonl").write_text(ledger.to_json_lines())
    (directory / "violations.txt").write_text("".join(f"{it.rule}: {it.text}\n" for it in violations) + output.getvalue())
    return violations


def describe(violations: list[Violation]) -> str:
    by_rule = collections.defaultdict(list)
    for violation in violations:
        by_rule[violation.rule].append(violation.text)
    return "\n".join(f"  {rule} ({len(texts)}): {text}" for rule, texts in by_rule.items() for text in texts[:EXAMPLES])


def run_here(plan: Plan, out: pathlib.Path) -> bool:
    """Runs a plan with the clients in this process, prints its result, and returns whether it has passed."""
    # The ledger has the errors that the libraries would log.
    logging.disable(logging.CRITICAL)
    started = time.monotonic()
    ledger = Ledger()
    directory = out / str(plan.seed)
    violations = run_plan(plan, ledger, directory)
    confirmed = sum(it.outcome == "confirmed" for it in ledger.messages)
    print(f"{'FAILED' if violations else 'passed'} seed {plan.seed} in {time.monotonic() - started:.0f} s: {plan.machines.nodes} nodes, "
          f"{len(plan.queues)} queues, {len(ledger.operations)} operations, {confirmed} of {len(ledger.messages)} messages confirmed, "
          f"{len(ledger.deliveries)} deliveries")
    if violations:
        print(describe(violations), f"Plan, ledger and logs: {directory}", sep="\n")
    return not violations


def run_seed(seed: int, options: argparse.Namespace) -> Result:
    """Runs a seed in a process of its own, and prints its result."""
    record = options.out / f"{seed}.branches"
    summary = options.out / f"{seed}.json"
    command = [sys.executable, __file__, "--child", "--seed", str(seed), "--out", str(options.out)]
    if options.simulator:
        command = [options.simulator, "--seed", str(seed), "--summary", str(summary), "--", *command, "--simulator", options.simulator]
    started = time.monotonic()
    process = subprocess.run(command, env=os.environ | {branches.VARIABLE: str(record)}, check=False, text=True,
                             stdin=subprocess.DEVNULL, stdout=subprocess.PIPE, stderr=subprocess.STDOUT)
    seconds = time.monotonic() - started
    lines = process.stdout.splitlines()
    if summary.exists():
        simulated = json.loads(summary.read_text())
        summary.unlink()
        lines.append(f"  {simulated['turns']} turns with the digest {simulated['digest']}, in {seconds:.0f} s of real time")
        seconds = simulated["seconds"]
    if process.returncode:
        suite = "node-simulation" if options.simulator else "soak-generated"
        lines.append(f"Replay: make {suite} SEEDS=1 OPTIONS={shlex.quote(f'--seed {seed}')}")
    print("\n".join(lines), flush=True)
    return Result(process.returncode == 0, seconds, branches.take_counts(record))


def run_seeds(seeds: range, options: argparse.Namespace) -> bool:
    """Returns whether all seeds have passed, and have reached the branches that they must."""
    options.out.mkdir(parents=True, exist_ok=True)
    started = time.monotonic()

    def run_if_in_time(seed: int) -> Result | None:
        return run_seed(seed, options) if time.monotonic() < started + 60 * options.minutes else None

    with concurrent.futures.ThreadPoolExecutor(options.jobs) as pool:
        results = [it for it in pool.map(run_if_in_time, seeds) if it]
    counts = sum((it.branches for it in results), collections.Counter())
    print("Rare branches:", *(f"{counts[name]:>9}  {name}" for name in sorted(branches.declared())), sep="\n")
    unreached = branches.overdue(counts, simulated_seeds=len(results) if options.simulator else 0)
    if unreached:
        print(f"FAILED: no seed has reached {', '.join(sorted(unreached))}")
    failed = sum(not it.has_passed for it in results)
    print(f"{len(results)} seeds: {failed} failed. They took {sum(it.seconds for it in results) / 60:.0f} minutes for the nodes, "
          f"and {(time.monotonic() - started) / 60:.0f} here")
    return not failed and not unreached


def parse_options() -> argparse.Namespace:
    parser = argparse.ArgumentParser(description=__doc__)
    parser.add_argument("--seeds", type=int, default=10, help="the number of seeds")
    parser.add_argument("--seed", type=int, help="the first seed; by default, derived from the hash of the commit")
    parser.add_argument("--minutes", type=float, default=float("inf"), help="start no further seed after this time")
    parser.add_argument("--jobs", type=int, default=1, help="the number of seeds that run at the same time")
    parser.add_argument("--simulator", help="run in virtual time, below this program from tests/virtual-time")
    parser.add_argument("--plan", action="store_true", help="print the first seed's plan instead of running it")
    parser.add_argument("--judge", action="store_true", help="judge the first seed's saved ledger instead of running it")
    parser.add_argument("--out", type=pathlib.Path, default=pathlib.Path(tempfile.gettempdir()) / "warren-generated")
    parser.add_argument("--child", action="store_true", help=argparse.SUPPRESS)
    return parser.parse_args()


def main() -> int:
    options = parse_options()
    first = seed_of_the_commit() if options.seed is None else options.seed
    plan = generate(first, is_simulated=bool(options.simulator))
    if options.plan:
        print(plan.to_json())
        return 0
    if options.judge:
        violations = judge(plan, Ledger.from_json_lines((options.out / str(first) / "ledger.jsonl").read_text()))
        print(describe(violations) or "no violation")
        return 1 if violations else 0
    has_passed = run_here(plan, options.out) if options.child else run_seeds(range(first, first + options.seeds), options)
    return 0 if has_passed else 1


if __name__ == "__main__":
    sys.exit(main())
