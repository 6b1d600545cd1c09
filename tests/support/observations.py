"""Runs a protocol's conformance cases, and records their observations or compares them with RabbitMQ's.

A case is a generator of (label, observation) pairs. Its directory holds the recording, and `intended.toml`, which lists
Warren's differences from it.
"""

import argparse
import json
import pathlib
import tomllib

from tests.support import recordings

RECORDING = "rabbitmq-4.2.json"


def observe(cases, broker):
    observations = {}
    for case in cases:
        try:
            for label, observation in case.run(broker):
                observations[f"{case.name}: {label}"] = json.loads(json.dumps(observation, default=repr))
        except Exception as error:  # The failure is an observation, so that the other cases still run.
            observations[f"{case.name}: failed"] = f"{error!r} {getattr(error, 'description', '')}"
        broker.close()
    return observations


def compare(observations, directory, names):
    """Prints the differences that are not intended, and returns whether there are any."""
    recorded = json.loads((directory / RECORDING).read_text())
    listed = tomllib.loads((directory / "intended.toml").read_text())["difference"]
    intended = [(label, json.loads(text)) for entry in listed for label, text in entry["warren"].items()]
    problems = recordings.compare(recorded, observations, intended, lambda label: not names or label.split(":")[0] in names)
    print(*problems, f"{len(observations)} observations, {len(problems)} problems", sep="\n")
    return bool(problems)


def main(script, cases, start_cluster, broker_of, broker_at):
    """Runs a conformance script's command line, and returns whether it has failed.

    `broker_of` takes the started cluster, and `broker_at` the ports that follow `--record`.
    """
    parser = argparse.ArgumentParser()
    parser.add_argument("--record", nargs="+", type=int, metavar="PORT")
    parser.add_argument("cases", nargs="*")
    arguments = parser.parse_args()
    directory = pathlib.Path(script).parent
    if unknown := set(arguments.cases) - set(cases):
        parser.error(f"unknown cases: {', '.join(sorted(unknown))}")
    if arguments.record:
        observations = observe(cases.values(), broker_at(*arguments.record)).items()
        lines = (f"{json.dumps(label)}: {json.dumps(value, sort_keys=True)}" for label, value in observations)
        (directory / RECORDING).write_text("{\n" + ",\n".join(lines) + "\n}\n")
        return False
    selected = [case for case in cases.values() if not arguments.cases or case.name in arguments.cases]
    with start_cluster() as cluster:
        return compare(observe(selected, broker_of(cluster)), directory, arguments.cases)
