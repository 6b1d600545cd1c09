"""Measures one broker's rows of starvation.sh. The publisher is on node 1, which leads the queue at first, and the consumer on node 2.

Without --uris, it starts a cluster of $WARREN.
"""

import argparse
import os
import random
import signal
import time

from tests.support.cluster import TIMEOUT, Cluster, eventually
from tests.support.traffic import Traffic

# The seconds for which a node runs between two pauses.
RUN = 0.4
QUORUM = {"x-queue-type": "quorum", "x-queue-leader-locator": "client-local"}


def schedule(nodes: int, mean_pause: float, seconds: float, seed: int) -> list[tuple[float, int, signal.Signals]]:
    """The time, node and signal of each change, in order. All brokers get the same schedule."""
    generator = random.Random(seed)
    changes = []
    for node in range(nodes):
        stopped = 0.0
        while stopped < seconds:
            resumed = min(stopped + generator.uniform(mean_pause / 2, mean_pause * 3 / 2), seconds)
            changes += [(stopped, node, signal.SIGSTOP), (resumed, node, signal.SIGCONT)]
            stopped = resumed + RUN
    return sorted(changes)


def measure(uris: list[str], pids: list[int], mean_pause: float, options: argparse.Namespace) -> None:
    """Prints one row."""
    traffic = Traffic(f"starved-{mean_pause}", QUORUM, *uris, pause=0.05)
    eventually("delivering", lambda: len(traffic.deliveries) >= 40)
    begin = time.monotonic()
    end = begin + options.seconds
    try:
        for offset, node, change in schedule(len(pids), mean_pause, options.seconds, options.seed):
            time.sleep(max(0, begin + offset - time.monotonic()))
            os.kill(pids[node], change)
    finally:
        for pid in pids:
            os.kill(pid, signal.SIGCONT)
    time.sleep(max(0, end - time.monotonic()))
    undelivered = traffic.finish(TIMEOUT)
    confirms, deliveries = (sum(begin < it < end for it in times) for times in (traffic.confirms, traffic.deliveries.values()))
    gap = traffic.longest_gap(begin, end)
    notes = traffic.errors() + ([f"{len(undelivered)} never arrived"] if undelivered else [])
    print(f"{options.name:<14}{mean_pause:>10.1f} s{confirms:>12}{deliveries:>12}{gap:>12.1f} s", *notes, sep="  ", flush=True)
    assert gap >= mean_pause / 4, "the pauses had no effect"


def main() -> None:
    """Runs it."""
    parser = argparse.ArgumentParser(description=__doc__)
    parser.add_argument("--name", default="Warren")
    parser.add_argument("--uris", nargs=2, help="of nodes 1 and 2")
    parser.add_argument("--pids", nargs=3, type=int, help="of all nodes")
    parser.add_argument("--pauses", nargs="+", type=float, default=[0.8, 1.6], help="the mean pause of each row, in seconds")
    parser.add_argument("--seconds", type=float, default=40, help="the duration of each row")
    parser.add_argument("--seed", type=int, default=1)
    options = parser.parse_args()
    if options.uris:
        for pause in options.pauses:
            measure(options.uris, options.pids, pause, options)
        return
    print(f"\na quorum queue for {options.seconds:.0f} s, while each of three nodes runs for {RUN} s between pauses")
    print(f"{'broker':<14}{'mean pause':>12}{'confirms':>12}{'deliveries':>12}{'longest gap':>14}", flush=True)
    for pause in options.pauses:
        # A cluster that has adapted to the previous row would have an advantage.
        with Cluster() as cluster:
            measure([node.uri for node in cluster.nodes[:2]], [node.live_pid() for node in cluster.nodes], pause, options)


if __name__ == "__main__":
    main()
