"""The authorization matrix of Kafka, the stream protocol, MQTT, STOMP and AMQP 1.0.

Each protocol's module has `ROWS`, and `operations`, which asks the product for the operations that need a row.
"""

import concurrent.futures
import contextlib
import signal
import sys
import traceback

from tests.authorization.api import Endpoint, Request
from tests.authorization.protocols import amqp10, kafka, mqtt, stomp, stream
from tests.authorization.protocols.cells import Cell, cells, name_of
from tests.authorization.protocols.tenant import EVERYTHING, PASSWORD, USER, Tenant
from tests.support.cluster import Cluster, eventually

PROTOCOLS = (kafka, stream, mqtt, stomp, amqp10)
LISTENERS = ("kafka", "stream", "mqtt", "stomp")
# On a busy machine, the node would lose the default lease and close its MQTT connections.
SETTINGS = ("cluster.lease=30s", *(f'{name}.listen="127.0.0.1:0"' for name in LISTENERS))
# Cells share no vhost, and mostly wait.
THREADS = 4


class Matrix:
    def __init__(self, cluster: Cluster):
        def ports() -> dict[str, int] | None:
            found = {it["protocol"]: it["port"] for it in cluster.nodes[0].get("/api/overview")["listeners"]}
            return found if set(LISTENERS) <= set(found) else None

        self.ports = eventually("listening", ports)
        with self.api() as api:
            api.administer(Request("PUT", f"users/{USER}", {"password": PASSWORD, "tags": ""}))
            # Permissions in one vhost must not count in another.
            api.administer(Request("PUT", f"permissions/%2F/{USER}", EVERYTHING))

    @contextlib.contextmanager
    def api(self):
        endpoint = Endpoint("rabbitmq", self.ports["http"], self.ports["amqp"])
        with contextlib.closing(endpoint.http):
            yield endpoint

    def uncovered(self, protocol) -> list[str]:
        with self.api() as api, Tenant(api, self.ports) as tenant:
            offered = protocol.operations(tenant)
        covered = {operation for row in protocol.ROWS for operation in row.operations}
        return [f"{name_of(protocol)} {name}: {'has no row' if name in offered else 'is not an operation'}"
                for name in sorted(offered ^ covered)]

    def problem(self, cell: Cell) -> str | None:
        try:
            with self.api() as api:
                cell.check(lambda: Tenant(api, self.ports))
        except (AssertionError, TimeoutError) as error:
            return f"{cell}: {str(error) or traceback.format_exc()}"
        except Exception:
            return f"{cell}: {traceback.format_exc()}"


def main(words: list[str]) -> None:
    # The node is detached, so it must also be stopped when this process is terminated.
    signal.signal(signal.SIGTERM, lambda *_: sys.exit(143))
    rows = [(protocol, row) for protocol in PROTOCOLS for row in protocol.ROWS
            if not words or any(word in f"{name_of(protocol)} {row.name}" for word in words)]
    if not rows:
        sys.exit(f"no row has any of these in its name: {', '.join(words)}")
    chosen = [cell for protocol, row in rows for cell in cells(protocol, row)]
    with Cluster(*SETTINGS, nodes=1) as cluster, concurrent.futures.ThreadPoolExecutor(THREADS) as pool:
        matrix = Matrix(cluster)
        problems = [problem for protocol in PROTOCOLS for problem in matrix.uncovered(protocol)]
        problems += filter(None, pool.map(matrix.problem, chosen))
    for problem in problems:
        print(f"FAILED  {problem}")
    print(f"{len(rows)} rows, {len(chosen)} cells: {len(problems)} problems")
    sys.exit(bool(problems))


if __name__ == "__main__":
    main(sys.argv[1:])
