"""Runs a protocol's conformance cases, and records their observations or compares them with RabbitMQ's.

A case is a generator of (label, observation) pairs. Its directory holds the recording, and `intended.toml`, which lists
Warren's differences from it.
"""

import argparse
import json
import pathlib
import tomllib

RECORDING = "rabbitmq-4.2.json"


def observe(cases, broker):
    observations = {}
    for case in cases:
        try:
            for label, observation in case(broker):
                observations[f"{case.__name__}: {label}"] = json.loads(json.dumps(observation, default=repr))
        except Exception as error:  # The failure is an observation, so that the other cases still run.
            observations[f"{case.__name__}: failed"] = f"{error!r} {getattr(error, 'description', '')}"
        broker.close()
    return observations


def compare(observations, directory, names):
    """Prints the differences that are not intended, and returns whether there are any."""
    expected = json.loads((directory / RECORDING).read_text())
    for difference in tomllib.loads((directory / "intended.toml").read_text())["difference"]:
        for label, observation in difference["warren"].items():
            assert expected.get(label, "missing") != json.loads(observation), f"{label} is no difference"
            expected[label] = json.loads(observation)
    labels = [label for label in expected | observations if not names or label.split(":")[0] in names]
    differences = [label for label in labels if observations.get(label, "missing") != expected.get(label, "missing")]
    for label in differences:
        pair = (json.dumps(side.get(label), sort_keys=True) for side in (expected, observations))
        print("{}\n  expected {}\n  observed {}".format(label, *pair))
    print(f"{len(labels) - len(differences)} of {len(labels)} observations are as expected")
    return bool(differences)


def main(script, cases, start_cluster, broker_of, broker_at):
    """Runs a conformance script's command line, and returns whether it has failed.

    `broker_of` takes the started cluster, and `broker_at` the ports that follow `--record`.
    """
    parser = argparse.ArgumentParser()
    parser.add_argument("--record", nargs="+", type=int, metavar="PORT")
    parser.add_argument("cases", nargs="*")
    arguments, directory = parser.parse_args(), pathlib.Path(script).parent
    if unknown := set(arguments.cases) - {case.__name__ for case in cases}:
        parser.error(f"unknown cases: {', '.join(sorted(unknown))}")
    if arguments.record:
        observations = observe(cases, broker_at(*arguments.record)).items()
        lines = (f"{json.dumps(label)}: {json.dumps(value, sort_keys=True)}" for label, value in observations)
        (directory / RECORDING).write_text("{\n" + ",\n".join(lines) + "\n}\n")
        return False
    selected = [case for case in cases if not arguments.cases or case.__name__ in arguments.cases]
    with start_cluster() as cluster:
        return compare(observe(selected, broker_of(cluster)), directory, arguments.cases)
