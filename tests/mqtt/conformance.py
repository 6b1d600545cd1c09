"""Runs the conformance cases against three nodes of Warren, or against Mosquitto as a check on the cases."""

import argparse
import pathlib
import sys
import tomllib
import traceback
from concurrent.futures import ThreadPoolExecutor

from tests.mqtt import cases
from tests.mqtt.brokers import Mosquitto, MqttCluster, Scope
from tests.mqtt.cases import connections, delivery, resends, retained, sessions, subscriptions  # noqa: F401
from tests.mqtt.packets import V3, V5
from tests.support.cluster import LONG_LEASE

STATEMENTS = tomllib.loads(pathlib.Path(__file__).with_name("statements.toml").read_text())


def expand(text):
    for word in text.split():
        section, numbers = word.split("-")
        first, _, last = numbers.partition("..")
        yield from (f"{section}-{number}" for number in range(int(first), int(last or first) + 1))


def report_coverage():
    for label, version in (("v3", V3), ("v5", V5)):
        known = set(expand(STATEMENTS[label]["all"]))
        excused = set(expand(" ".join(STATEMENTS[label]["without-case"].values())))
        covered = {statement for case in cases.CASES.values() if case.version == version for statement in case.statements}
        if wrong := (covered | excused) ^ known | covered & excused:
            sys.exit(f"{label}: these statements are unknown, or need either a case or a reason: {sorted(wrong)}")
        print(f"{label}: cases cover {len(covered)} of {len(known)} statements; statements.toml explains the others")


def failure(case, ports, websocket_ports):
    try:
        with Scope(f"case{list(cases.CASES).index(case.name)}", case.version, ports, websocket_ports) as scope:
            case.run(scope)
    except Exception as error:
        lines = [f"{pathlib.Path(it.filename).name}:{it.lineno}" for it in traceback.extract_tb(error.__traceback__)[1:]]
        return f"{type(error).__name__}: {error}\n    at {' '.join(lines)} ({scope.name})"
    return None


def main():
    parser = argparse.ArgumentParser(description=__doc__)
    parser.add_argument("names", nargs="*", help="run only the cases whose names contain one of these")
    parser.add_argument("--mosquitto", action="store_true")
    parser.add_argument("--nodes", type=int, default=3)
    options = parser.parse_args()
    report_coverage()
    chosen = [case for case in cases.CASES.values() if any(name in case.name for name in options.names or [""])]
    deviations = STATEMENTS["mosquitto"] if options.mosquitto else {}
    with Mosquitto() if options.mosquitto else MqttCluster(LONG_LEASE, nodes=options.nodes) as broker, ThreadPoolExecutor(8) as pool:
        ports = broker.ports(), broker.ports("http/web-mqtt")
        failed = known = 0
        for case, error in zip(chosen, pool.map(lambda case: failure(case, *ports), chosen)):
            deviation = deviations.get(case.name) or deviations.get(case.run.__name__)
            known += bool(error and deviation)
            if bool(error) != bool(deviation):
                failed += 1
                print(f"FAILED {case.name}: {error or 'it passes, but is listed as a deviation'}", flush=True)
    result = "FAILED" if failed or not chosen else "ok"
    print(f"test result: {result}. {len(chosen) - failed - known} passed; {failed} failed; {known} known deviations")
    return result != "ok"


if __name__ == "__main__":
    sys.exit(main())
