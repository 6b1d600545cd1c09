"""Runs random programs on RabbitMQ 4.2 and on three Warren nodes, and fails if their clients see any difference.

run.sh starts RabbitMQ and passes its options on. For each program that differs, --out receives a replay file and a trace.
"""

import argparse
import asyncio
import contextlib
import pathlib
import sys
import tempfile

from tests.differential.examiner import Examiner
from tests.differential.faults import Faults
from tests.differential.generator import FEATURES, generate
from tests.differential.program import Program
from tests.differential.session import Broker
from tests.support.cluster import LONG_LEASE, Cluster
from tests.support.commit import seed_of_the_commit

# On a busy machine, a node would count as slow and hand over its queues, which marks their messages as redelivered.
WARREN_SETTINGS = [LONG_LEASE, "cluster.latency-tolerance=10s", "node.threads=1", 'policy.matching="rabbitmq"',
                   'stomp.listen="127.0.0.1:0"', 'mqtt.listen="127.0.0.1:0"']
# The run fails if RabbitMQ disagrees with itself in a larger share of the programs, because those prove nothing.
MAX_UNDEFINED_SHARE = 0.02


def parse_options() -> argparse.Namespace:
    parser = argparse.ArgumentParser(description=__doc__)
    parser.add_argument("--rabbitmq", required=True, type=int, nargs=4, metavar=("AMQP", "HTTP", "STOMP", "MQTT"), help="RabbitMQ's ports")
    parser.add_argument("--programs", type=int, default=100, help="the number of programs")
    parser.add_argument("--seed", type=int, help="the first seed; by default, derived from the hash of the commit")
    parser.add_argument("--replay", nargs="+", type=pathlib.Path, metavar="FILE", help="run these programs instead")
    parser.add_argument("--with", dest="forced", nargs="+", default=[], choices=FEATURES, metavar="FEATURE", help=", ".join(FEATURES))
    parser.add_argument("--without", dest="excluded", nargs="+", default=[], choices=FEATURES, metavar="FEATURE")
    parser.add_argument("--jobs", type=int, default=32, help="the number of programs that run at a time")
    parser.add_argument("--shrink", type=int, default=60, metavar="RUNS", help="the maximum runs to shrink each kind of difference")
    parser.add_argument("--max-failures", type=int, default=20, help="start no further program after this many differences")
    parser.add_argument("--against-itself", action="store_true", help="compare RabbitMQ with itself, to check the generator")
    parser.add_argument("--out", type=pathlib.Path, default=pathlib.Path(tempfile.gettempdir()) / "warren-differential")
    return parser.parse_args()


def load_programs(options: argparse.Namespace) -> list[Program]:
    if options.replay:
        return [Program.from_json(path.read_text()) for path in options.replay]
    first = seed_of_the_commit() if options.seed is None else options.seed
    seeds = range(first, first + options.programs)
    print(f"--seed {seeds.start} --programs {len(seeds)}", flush=True)
    return [generate(seed, options.forced, options.excluded) for seed in seeds]


async def examine_with_faults(examiner: Examiner, programs: list[Program], cluster: Cluster) -> bool:
    """Returns whether the faults have hit leaders."""
    faults = Faults(cluster, examiner.subject)
    examiner.inject = faults.inject
    async with asyncio.TaskGroup() as group:
        serving = group.create_task(faults.serve())
        await examiner.examine_all(programs)
        serving.cancel()
    for kind, count in faults.injected.items():
        print(f"{count} {kind}s hit the leaders of {faults.leaders_hit[kind]} queues")
    if faults.injected and not faults.leaders_hit.total():
        print("no fault has hit a leader, so the programs with faults prove nothing")
        return False
    return True


async def compare_brokers(options: argparse.Namespace, cluster: Cluster | None) -> bool:
    amqp, http, stomp, mqtt = options.rabbitmq
    reference = Broker({"amqp": [amqp], "amqp10": [amqp], "http": [http], "stomp": [stomp], "mqtt": [mqtt]})
    subject = reference
    if cluster:
        ports = [node.port for node in cluster.nodes]
        subject = Broker({"amqp": ports, "amqp10": ports, "http": [node.http_port for node in cluster.nodes],
                          "stomp": cluster.listeners("stomp"), "mqtt": cluster.listeners("mqtt")})
    programs = load_programs(options)
    examiner = Examiner(reference, subject, options)
    disturbed = [program for program in programs if cluster and program.has("fault")]
    # The programs with TTLs wait the longest, so they start first.
    undisturbed = sorted((program for program in programs if not (cluster and program.has("fault"))), key=lambda it: not it.has("expire"))
    await examiner.examine_all(undisturbed)
    have_faults_hit = not disturbed or await examine_with_faults(examiner, disturbed, cluster)
    verdicts = examiner.verdicts
    print(f"{examiner.steps.total()} steps ({', '.join(f'{count} {name}' for name, count in examiner.steps.most_common())})")
    print(f"{examiner.repetitions} runs were repeated because the machine was too busy")
    print(f"{verdicts.total()} programs with {examiner.deliveries} deliveries: {verdicts['equal']} equal, {verdicts['different']} different, "
          f"{verdicts['undefined']} undefined because RabbitMQ disagreed with itself")
    return have_faults_hit and not verdicts["different"] and verdicts["undefined"] <= MAX_UNDEFINED_SHARE * len(programs)


def main() -> int:
    options = parse_options()
    with contextlib.nullcontext() if options.against_itself else Cluster(*WARREN_SETTINGS) as cluster:
        has_passed = asyncio.run(compare_brokers(options, cluster))
    return 0 if has_passed else 1


if __name__ == "__main__":
    sys.exit(main())
