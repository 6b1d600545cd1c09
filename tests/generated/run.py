"""Runs seeded random workloads on real clusters, and fails for any broken promise of the manual or any false report."""

import argparse
import collections
import contextlib
import io
import logging
import pathlib
import shlex
import shutil
import subprocess
import sys
import tempfile
import time
import traceback

from tests.generated.cluster import PlannedCluster
from tests.generated.generator import generate
from tests.generated.ledger import Ledger
from tests.generated.oracle import judge
from tests.generated.oracle.history import Violation
from tests.generated.plan import Plan
from tests.generated.trial import Trial

# The number of violations of each rule that are printed.
EXAMPLES = 3
QUEUE_COLUMNS = "name,state,why,leader,mirrors,in_sync,messages_ready,messages_unacknowledged,messages_deferred,messages_removed"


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


def run_seed(seed: int, out: pathlib.Path) -> bool:
    """Prints the result of one seed, and returns whether it has passed."""
    started = time.monotonic()
    plan = generate(seed)
    ledger = Ledger()
    directory = out / str(seed)
    violations = run_plan(plan, ledger, directory)
    confirmed = sum(it.outcome == "confirmed" for it in ledger.messages)
    print(f"{'FAILED' if violations else 'passed'} seed {seed} in {time.monotonic() - started:.0f} s: {plan.machines.nodes} nodes, "
          f"{len(plan.queues)} queues, {len(ledger.operations)} operations, {confirmed} of {len(ledger.messages)} messages confirmed, "
          f"{len(ledger.deliveries)} deliveries", flush=True)
    if violations:
        replay = f"make soak-generated SEEDS=1 OPTIONS={shlex.quote(f'--seed {seed}')}"
        print(describe(violations), f"Plan, ledger and logs: {directory}", f"Replay: {replay}", sep="\n", flush=True)
    return not violations


def seed_of_the_commit() -> int:
    """A seed that is new for each commit, and that a developer can repeat."""
    log = subprocess.run(["git", "log", "-1", "--format=%ct"], check=False, capture_output=True, text=True)
    return int(log.stdout or 0)


def parse_options() -> argparse.Namespace:
    parser = argparse.ArgumentParser(description=__doc__)
    parser.add_argument("--seeds", type=int, default=10, help="the number of seeds")
    parser.add_argument("--seed", type=int, help="the first seed; by default, the time of the commit")
    parser.add_argument("--minutes", type=float, default=float("inf"), help="start no further seed after this time")
    parser.add_argument("--plan", action="store_true", help="print the first seed's plan instead of running it")
    parser.add_argument("--judge", action="store_true", help="judge the first seed's saved ledger instead of running it")
    parser.add_argument("--out", type=pathlib.Path, default=pathlib.Path(tempfile.gettempdir()) / "warren-generated")
    return parser.parse_args()


def main() -> int:
    options = parse_options()
    first = seed_of_the_commit() if options.seed is None else options.seed
    if options.plan:
        print(generate(first).to_json())
        return 0
    if options.judge:
        violations = judge(generate(first), Ledger.from_json_lines((options.out / str(first) / "ledger.jsonl").read_text()))
        print(describe(violations) or "no violation")
        return 1 if violations else 0
    # The ledger has the errors that the libraries would log.
    logging.disable(logging.CRITICAL)
    deadline = time.monotonic() + 60 * options.minutes
    results = []
    for seed in range(first, first + options.seeds):
        if time.monotonic() < deadline:
            results.append(run_seed(seed, options.out))
    print(f"{len(results)} seeds: {results.count(False)} failed")
    return 0 if all(results) else 1


if __name__ == "__main__":
    sys.exit(main())
