"""Runs seeded random programs on Warren and on Kafka 4.1, and reports the differences that are not listed.

Without arguments, Warren is compared with the recording of Kafka.
"""

import argparse
import concurrent.futures
import contextlib
import dataclasses
import json
import lzma
import sys
import time
from collections.abc import Sequence

from tests.kafka.apache import ApacheKafka
from tests.kafka.differential import differences
from tests.kafka.differential.program import Program, Step, prefix_of
from tests.kafka.differential.side import Live, Recorded, Side
from tests.kafka.harness import KafkaCluster
from tests.support.commit import seed_of_the_commit
from tests.support.jars import JVM

RECORDING = differences.HERE / "recording.json.xz"
# The later ones reach rare differences.
RECORDED_SEEDS = (*range(1, 35), 1009, 2029, 2031, 2140, 2364, 2381, 5586, 105329871)
THREADS = 4
# Programs leave their topics behind, so the brokers are replaced after this many.
PROGRAMS_PER_BROKER = 100
# After this time, Warren may have compacted a topic's aborted records, which Kafka keeps in its active segment.
FIRST_COMPACTION_SECONDS = 15
KAFKA_SETTINGS = ("transaction.state.log.replication.factor=1", "transaction.state.log.min.isr=1",
                  "transaction.state.log.num.partitions=1")


def play(seed: int, broker: Live | Recorded) -> list[tuple[Step, dict]]:
    """The steps of a program with Kafka's responses."""
    side = Side(broker, seed)
    steps = Program(seed).steps()
    played = []
    with contextlib.suppress(StopIteration):
        step = next(steps)
        while True:
            played.append((step, side.run(step)))
            step = steps.send(played[-1][1])
    return played


def in_parallel(function, seeds) -> dict:
    with concurrent.futures.ThreadPoolExecutor(THREADS) as pool:
        return dict(zip(seeds, pool.map(function, seeds), strict=True))


def record(seeds) -> dict[int, dict]:
    """Runs the programs on a new Kafka. The results are the arguments of `Recorded`."""

    def record_one(seed: int) -> dict:
        with Live(kafka.bootstrap, seed, is_kafka=True) as broker:
            play(seed, broker)
            return {"started": broker.started, "frames": broker.frames}

    with ApacheKafka(*KAFKA_SETTINGS, nodes=1, options=[*JVM, "-Xmx512M"]) as kafka:
        return in_parallel(record_one, seeds)


def load() -> dict[int, dict]:
    return {int(seed): it for seed, it in json.loads(lzma.decompress(RECORDING.read_bytes())).items()}


@dataclasses.dataclass
class Outcome:
    """The result of one program. It ends at the first difference after which the brokers' states may differ."""

    compared: list[Step] = dataclasses.field(default_factory=list)
    matched: set[differences.Pattern] = dataclasses.field(default_factory=set)
    unlisted: list[str] = dataclasses.field(default_factory=list)


def check(cluster: KafkaCluster, seed: int, recorded: dict, is_verbose: bool) -> Outcome:
    outcome = Outcome()
    started = time.monotonic()
    cluster.put(f"/api/users/{prefix_of(seed)}u", {"password_hash": "", "tags": ""})
    with Live(cluster.bootstrap, seed, is_kafka=False) as broker:
        side = Side(broker, seed)
        for number, (step, expected) in enumerate(play(seed, Recorded(**recorded))):
            outcome.compared.append(step)
            found = side.run(step)
            diverges = False
            may_be_compacted = step.case.endswith("compacted topic") and time.monotonic() > started + FIRST_COMPACTION_SECONDS
            if is_verbose:
                print(f"seed {seed}, step {number}: {step}\n  Kafka:  {expected}\n  Warren: {found}")
            for difference in differences.compare(expected, found):
                if pattern := next((it for it in differences.PATTERNS if it.matches(step, difference)), None):
                    outcome.matched.add(pattern)
                    diverges |= pattern.diverges
                elif may_be_compacted and ("/records" in difference.field or "/aborted_transactions" in difference.field):
                    diverges = True
                else:
                    outcome.unlisted.append(f"seed {seed}, step {number}, {step.api} v{step.version} ({step.case}): "
                                            "{} is {:.200} in Kafka, {:.200} in Warren".format(*difference))
            if diverges or outcome.unlisted:
                break
    return outcome


def check_all(recording: dict[int, dict], is_verbose: bool = False) -> list[Outcome]:
    with KafkaCluster(nodes=1) as cluster:
        return list(in_parallel(lambda seed: check(cluster, seed, recording[seed], is_verbose), recording).values())


def compare(seeds: Sequence[int], is_verbose: bool) -> bool:
    """Prints the unlisted differences, and returns whether there are none."""
    requests = 0
    failures = 0
    for start in range(0, len(seeds), PROGRAMS_PER_BROKER):
        batch = seeds[start:start + PROGRAMS_PER_BROKER]
        recording = load() if set(batch) <= set(RECORDED_SEEDS) else record(batch)
        for seed, outcome in zip(batch, check_all({seed: recording[seed] for seed in batch}, is_verbose), strict=True):
            requests += len(outcome.compared)
            if outcome.unlisted:
                failures += 1
                print(*outcome.unlisted, f"Replay: make kafka-differential OPTIONS='--seeds {seed} --verbose'", sep="\n", flush=True)
    print(f"{len(seeds)} programs, {requests} requests, {failures} programs with unlisted differences")
    return not failures


def seed_range(text: str) -> range:
    first, _, last = text.partition("-")
    return range(int(first), int(last or first) + 1)


def main() -> None:
    parser = argparse.ArgumentParser(description=__doc__)
    parser.add_argument("--seeds", type=seed_range, default=RECORDED_SEEDS, metavar="FIRST[-LAST]",
                        help="the programs to compare; Kafka is started for those that are not recorded")
    parser.add_argument("--verbose", action="store_true", help="print every request with both responses")
    parser.add_argument("--record", action="store_true", help="only replace the recording")
    parser.add_argument("--document", action="store_true", help="only update the table of differences in the manual")
    parser.add_argument("--programs", type=int, help="compare this many programs, whose seeds follow the hash of the commit")
    options = parser.parse_args()
    if options.programs and options.seeds == RECORDED_SEEDS:
        first = seed_of_the_commit()
        options.seeds = range(first, first + options.programs)
    if options.record:
        RECORDING.write_bytes(lzma.compress(json.dumps(record(RECORDED_SEEDS)).encode()))
    elif options.document:
        differences.PAGE.write_text(differences.documented())
    else:
        sys.exit(0 if compare(options.seeds, options.verbose) else 1)


if __name__ == "__main__":
    main()
