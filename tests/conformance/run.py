"""Compares a cluster of $WARREN with the recordings of RabbitMQ, or records a running RabbitMQ."""

import argparse
import concurrent.futures
import contextlib
import fnmatch
import importlib
import json
import os
import pathlib
import sys
import time

from tests.conformance import client, differences, recordings
from tests.conformance.differences import DOCUMENT, Intended
from tests.conformance.recordings import NEW, OLD, Recording
from tests.conformance.trial import CASES, Broker, observe
from tests.support.cluster import WARREN, Cluster

CONCURRENCY = 8
# On a busy machine a response can miss its deadline, or a message can expire before the case has taken it.
SLOWER_PACES = (4, 16)


def load_cases() -> None:
    for path in sorted(pathlib.Path(__file__).with_name("cases").glob("*.py")):
        importlib.import_module(f"tests.conformance.cases.{path.stem}")


def run(broker: Broker, names: list[str]) -> dict[str, list]:
    """The observations of the cases. Those that must run alone come last."""
    together = [name for name in names if not CASES[name].alone]
    with concurrent.futures.ThreadPoolExecutor(CONCURRENCY) as pool:
        seen = dict(zip(together, pool.map(lambda name: observe(broker, CASES[name]), together)))
    for name in names:
        if CASES[name].alone:
            seen[name] = observe(broker, CASES[name])
    return {name: seen[name] for name in names}


def is_broken(seen: list) -> bool:
    return any(label == "broken" for label, _ in seen)


def reproducible(broker: Broker, names: list[str]) -> dict[str, list]:
    """The observations of the cases that gave the same result twice in a row."""
    first = run(broker, names)
    second = run(broker, names)
    stable = {}
    for name in names:
        previous = first[name]
        last = second[name]
        for _ in range(4):
            if previous == last and not is_broken(last):
                break
            labels = dict.fromkeys(one.observation for one in differences.find(name, previous, previous, last))
            print(f"  repeating {name} alone: {', '.join(labels) or 'broken'}")
            previous = last
            last = observe(broker, CASES[name])
        if is_broken(last):
            print(f"BROKEN  {name}: {last[-1][1]}")
        elif previous != last:
            print(f"NOT REPRODUCIBLE  {name}")
        else:
            stable[name] = last
    return stable


def record(broker: Broker, names: list[str], version: str) -> bool:
    """Renews the cases in one recording. Returns whether all of them could be recorded."""
    peer = client.Connection(broker.addresses[0])
    peer.open()
    release = peer.start.server_properties["version"].value
    peer.close()
    if not release.startswith(f"{version}."):
        print(f"expected RabbitMQ {version}, found {release}")
        return False
    names = [name for name in names if recordings.is_recorded_for(name, version)]
    seen = reproducible(broker, names)
    recorded = recordings.load()
    recorded[version] = Recording(release, recorded[version].cases | seen)
    recordings.save(recorded)
    print(f"recorded {len(seen)} of {len(names)} cases from RabbitMQ {release}")
    return len(seen) == len(names)


def oracles(name: str, recorded: dict[str, Recording]) -> list[list | None]:
    """The observations of 3.10 and 4.2. If a case has only one oracle, that oracle stands for both."""
    case = CASES[name]
    if case.expected is not None:
        return [list(case.expected.items())] * 2
    return [recorded[NEW if case.recent else OLD].cases.get(name), recorded[NEW].cases.get(name)]


def compare(broker: Broker, names: list[str]) -> bool:
    """Runs the cases. Returns whether the differences found are exactly those in intended.toml."""
    recorded = recordings.load()
    intended = Intended()
    missing = [name for name in names if None in oracles(name, recorded)]
    if missing:
        print(f"NOT RECORDED  {', '.join(missing)} (run make conformance)")
    names = [name for name in names if name not in missing]
    failed = []
    for name, seen in run(broker, names).items():
        found = differences.find(name, *oracles(name, recorded), seen)
        for pace in SLOWER_PACES:
            if not intended.unexplained(found):
                break
            print(f"  repeating {name} alone, with timers that are {pace} times as long")
            found = differences.find(name, *oracles(name, recorded), observe(broker, CASES[name], pace))
        intended.count(found)
        if unexplained := intended.unexplained(found):
            failed.append(name)
            broken = [one for one in unexplained if one.observation == "broken"]
            print(f"DIFFERS  {name}", *dict.fromkeys(map(str, broken or unexplained)), sep="\n")
    stale = list(intended.stale(set(CASES) - set(names)))
    for entry in stale:
        print(f"NO LONGER DIFFERS, but is listed in intended.toml: {entry}")
    outdated = DOCUMENT.read_text() != intended.document()
    if outdated:
        print("docs/reference/compatibility.md is out of date: run make conformance-recorded OPTIONS=--document")
    print(f"{len(names)} cases compared with RabbitMQ {recorded[OLD].release} and {recorded[NEW].release}: "
          f"{len(failed)} failed. Listed differences: {intended.summary()}")
    return not (missing or failed or stale or outdated)


def start_warren(stack: contextlib.ExitStack) -> Broker:
    """Starts three nodes with the definitions that the cases expect."""
    cluster = stack.enter_context(Cluster())
    os.environ["WARREN_NODE"] = cluster.nodes[0].http
    cluster.nodes[0].warren("definitions", "import", str(pathlib.Path(__file__).with_name("definitions.json")))
    apis = [(node.host, node.http_port) for node in cluster.nodes]
    return Broker("warren", [(node.host, node.port) for node in cluster.nodes], WARREN, apis, cluster)


def main(stack: contextlib.ExitStack) -> int:
    parser = argparse.ArgumentParser(description=__doc__)
    parser.add_argument("--rabbitmq", nargs=3, metavar=("AMQP_PORT", "HTTP_PORT", "RABBITMQCTL"), help="use this broker")
    action = parser.add_mutually_exclusive_group()
    action.add_argument("--record", choices=[OLD, NEW], help="renew the recording of this version")
    action.add_argument("--show", action="store_true", help="print the observations")
    action.add_argument("--document", action="store_true", help="regenerate the tables in docs/reference/compatibility.md")
    parser.add_argument("cases", nargs="*", default=["*"], help="patterns: theme/case")
    options = parser.parse_args()
    if options.document:
        DOCUMENT.write_text(Intended().document())
        return 0

    load_cases()
    names = [name for name in CASES if any(fnmatch.fnmatchcase(name, pattern) for pattern in options.cases)]
    if not names:
        parser.error(f"no case matches {' '.join(options.cases)}")
    if options.rabbitmq:
        amqp, http, command = options.rabbitmq
        broker = Broker("rabbitmq", [("127.0.0.1", int(amqp))], command, [("127.0.0.1", int(http))])
    elif options.record:
        parser.error("--record needs --rabbitmq")
    else:
        broker = start_warren(stack)
    if options.show:
        for name, seen in run(broker, names).items():
            print(name)
            for label, value in seen:
                print(f"    {label}: {json.dumps(value, ensure_ascii=False)}")
        return 0
    started = time.monotonic()
    passed = record(broker, names, options.record) if options.record else compare(broker, names)
    print(f"finished in {time.monotonic() - started:.0f} s")
    return 0 if passed else 1


if __name__ == "__main__":
    with contextlib.ExitStack() as resources:
        # Exiting inside the block makes the cluster print its logs.
        if status := main(resources):
            sys.exit(status)
