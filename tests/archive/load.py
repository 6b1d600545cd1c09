"""Large backlogs, which `warren bench` publishes, consumes and checks."""

import contextlib
import json
import subprocess
import time
from collections.abc import Callable, Iterator

from tests.support.cluster import TIMEOUT, WARREN, Node, await_count

MB = 1_000_000


def bench_command(node: Node, prefix: str, *options: object) -> list[str]:
    """The command that loads the queue `PREFIX-0`."""
    return [WARREN, "bench", "--json", "--uri", node.uri, "--queue-prefix", prefix, *map(str, options)]


@contextlib.contextmanager
def backlog(node: Node, prefix: str, count: int, size: int) -> Iterator[Callable[[], float]]:
    """Fills the existing queue `PREFIX-0` through a node that must stay up.

    Yields a function that drains the queue, checks that each message arrives once and in order, and returns the seconds.
    """
    queue = f"{prefix}-0"
    # The consumer starts after the last confirm, so only a pause keeps the backlog.
    node.warren("queues", "pause", queue)
    window = min(1000, max(1, 16 * MB // size))
    options = ["--predeclared", "--fill", count, "--size", size, "--window", window, "--prefetch", window, "--patience", "1h"]
    with subprocess.Popen(bench_command(node, prefix, *options), stdout=subprocess.PIPE) as bench:

        def messages() -> int:
            with contextlib.suppress(subprocess.TimeoutExpired):
                assert bench.wait(0.2) == 0, bench.stdout.read()
            return node.running_queue(queue)["messages"]

        def drain() -> float:
            began = time.monotonic()
            node.warren("queues", "resume", queue)
            await_count("consumed messages", lambda: count - messages(), count)
            seconds = time.monotonic() - began
            report = json.loads(bench.communicate(timeout=TIMEOUT)[0])
            expected = {"confirmed": count, "delivered": count, "lost": 0, "duplicated": 0, "out_of_order": 0, "foreign": 0}
            assert expected.items() <= report.items(), report
            return seconds

        try:
            await_count("published messages", messages, count)
            yield drain
        finally:
            bench.kill()
