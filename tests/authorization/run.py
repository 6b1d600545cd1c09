"""The authorization matrix: every HTTP route and AMQP method, for every combination of tags, in the caller's own
vhost and in a foreign one."""

import argparse
import signal
import sys
import urllib.parse

from tests.authorization import devices, methods, recording, routes
from tests.authorization.api import Endpoint
from tests.authorization.fixtures import Tenants
from tests.authorization.matrix import Case, Matrix
from tests.support.cluster import Cluster, eventually

SHARED = [*routes.SHARED, *methods.METHODS, *routes.LAST_SHARED]
DISRUPTIVE = [*routes.LAST_SHARED, *routes.LAST_WARREN_ONLY]
CASES = [*routes.SHARED, *routes.WARREN_ONLY, *methods.METHODS, *DISRUPTIVE]


def uncovered_routes(endpoint: Endpoint) -> list[str]:
    """The operations in the node's OpenAPI document that no case reaches."""
    paths = endpoint.get("openapi.json")["paths"]
    operations = {f"{method.upper()} {path}" for path, described in paths.items() for method in described}
    for request in (case.request for case in CASES if case.is_http):
        fitting = [path for path in paths if routes.matches(path, request.target)]
        # Like the router, prefer a literal segment to a variable one.
        path = min(fitting, key=lambda path: [part.startswith("{") for part in path.split("/")], default=None)
        operations.discard(f"{request.method} {path}")
    return sorted(operations)


def run(cases: list[Case], endpoints: list[Endpoint], is_warren: bool) -> Matrix:
    matrix = Matrix(Tenants(endpoints, is_warren))
    # Reads come first, while the tenants are exactly as they were created.
    for endpoint in endpoints:
        with matrix.unchanged("GET requests", endpoint):
            for case in cases:
                if not case.changes:
                    matrix.run(case, endpoint)
    for case in cases:
        if case.changes and case not in DISRUPTIVE:
            # AMQP has only one response form.
            for endpoint in endpoints if case.is_http else endpoints[:1]:
                matrix.run(case, endpoint, is_repetition=endpoint is not endpoints[0])
    matrix.run_disruptive([case for case in cases if case in DISRUPTIVE], endpoints)
    return matrix


def rows(matrix: Matrix, form: str) -> dict[str, recording.Row]:
    return {case.name: recording.row(matrix.outcomes[case.name, form])
            for case in SHARED if (case.name, form) in matrix.outcomes}


def record(http_port: int, amqp_port: int, words: list[str]) -> None:
    endpoint = Endpoint("rabbitmq", http_port, amqp_port)
    version = eventually("serving HTTP", lambda: endpoint.get("overview"))["rabbitmq_version"]
    cases = [case for case in SHARED if not words or any(word in case.name for word in words)]
    matrix = run(cases, [endpoint], is_warren=False)
    found = recording.load() | rows(matrix, endpoint.form)
    recording.save(version, {case.name: found[case.name] for case in SHARED if case.name in found})
    print(f"recorded {matrix.cells} cells of RabbitMQ {version}")


def endpoints_of(cluster: Cluster) -> list[Endpoint]:
    """One node for each response form. The dialect is a setting of the node, so the last node is restarted."""
    cluster.nodes[2].stop()
    cluster.run(cluster.nodes[2], WARREN_HTTP__DIALECT=routes.OLD_DIALECT)
    for node in cluster.nodes:
        eventually(f"serving on {node.name}", lambda: node.text("/health"))
    forms = {"rabbitmq": "*/*", routes.OWN_FORM: "application/vnd.warren+json", routes.OLD_DIALECT: "*/*"}
    return [Endpoint(form, urllib.parse.urlsplit(node.http).port, node.port, accept)
            for node, (form, accept) in zip(cluster.nodes, forms.items(), strict=True)]


def check(words: list[str]) -> bool:
    cases = [case for case in CASES if not words or any(word in case.name for word in words)]
    if not cases:
        sys.exit(f"no case has any of these in its name: {', '.join(words)}")
    with Cluster(devices.LISTENER) as cluster:
        endpoints = endpoints_of(cluster)
        problems = [f"{name}: has no case" for name in uncovered_routes(endpoints[0]) + methods.uncovered()]
        matrix = run(cases, endpoints, is_warren=True)
    problems += matrix.report() + recording.compare(rows(matrix, endpoints[0].form), complete=not words)
    for problem in problems:
        print(f"FAILED  {problem}")
    print(f"{len(cases)} cases, {matrix.cells} cells: {matrix.failed_cells()} cells failed, {len(problems)} problems")
    return not problems


def main() -> None:
    parser = argparse.ArgumentParser(description=__doc__)
    parser.add_argument("--record", nargs=2, type=int, metavar=("HTTP_PORT", "AMQP_PORT"),
                        help="record the outcomes of a new RabbitMQ node on this machine")
    parser.add_argument("words", nargs="*", help="run only the cases whose name contains one of these")
    arguments = parser.parse_args()
    # The nodes are detached, so they must also be stopped when this process is terminated.
    signal.signal(signal.SIGTERM, lambda *_: sys.exit(143))
    if arguments.record:
        record(*arguments.record, arguments.words)
    elif not check(arguments.words):
        sys.exit(1)


if __name__ == "__main__":
    main()
