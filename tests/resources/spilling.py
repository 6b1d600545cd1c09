"""Nodes that restart with too little memory for their backlog move its state to disk, fail over, and drain it in order.
The memory alarm blocks neither the decisions of prepared messages nor the cancellation of scheduled ones.

    spilling.py [FEATURE...] [--messages N] [--compare]
"""

import argparse
import contextlib
import re

from tests.benchmarks import backlogs
from tests.benchmarks.bulk import Bulk
from tests.benchmarks.meters import GB, Watch
from tests.support.cluster import Cluster, Node, eventually, in_sync

TOO_LITTLE = {"WARREN_ALARMS__MEMORY_HIGH_WATERMARK": "1MiB"}


def spilled(node: Node) -> int:
    """The bytes of state that the node has on disk."""
    return int(float(re.findall(r"^warren_memory_spilled_bytes\S* (\S+)$", node.text("/metrics"), re.MULTILINE)[0]))


def leader(cluster: Cluster, asked: Node) -> Node:
    """The leader of the backlog, once it has all mirrors."""
    return cluster.named(eventually("in sync", in_sync(asked, "backlog", 3), 600)["leader"])


def run(backlog: backlogs.Backlog, size: int, environment: dict[str, str]) -> str:
    """Checks one backlog on nodes that restart with this environment, and returns its cost."""
    with Cluster() as cluster:
        backlog.fill(cluster.nodes[0], size)
        cluster.kill_all()
        cluster.run_all(**environment)
        with contextlib.closing(Watch(cluster, 4 * GB)) as watch:
            backlogs.first_delivery(backlog, cluster.nodes[0], 0, 0)
            (first := leader(cluster, cluster.nodes[0])).kill()
            other = cluster.others(first)[0]
            backlogs.first_delivery(backlog, other, 1, 0)
            cluster.run(first, **environment)
            node = leader(cluster, other)
            on_disk = eventually("spilling", lambda: spilled(node)) if environment else spilled(node)
            before = watch.processor()
            backlog.check(backlog.drain(node, size), size)
            cpu = watch.processor() - before
            eventually("freeing the file", lambda: not any(map(spilled, cluster.nodes)))
            return f"{on_disk >> 10} KiB on disk, peak memory {watch.most >> 20} MiB, drain CPU {cpu:.2f} s"


def end_backlogs_that_cannot_be_consumed() -> None:
    """Commits and cancels messages during a memory alarm, which must still block other publishes with those headers."""
    prepared = backlogs.Prepared()
    size = 1_000
    with Cluster(nodes=1) as cluster:
        prepared.fill(node := cluster.nodes[0], size)
        with Bulk(node) as client:
            backlogs.Delayed().publish_timed(client, 0, lambda _: 0)
            client.publish("later", "backlog", range(2), lambda n: {"message_id": str(n), "headers": {"x-delay": backlogs.HOUR}})
        node.kill()
        cluster.run(node, **TOO_LITTLE)
        eventually("alarmed", lambda: node.get("/api/nodes")["nodes"][0]["alarms"] and node.queue("staging")["messages"] == size)
        with Bulk(node) as client:
            client.publish("later", "backlog", range(1), lambda _: {"message_id": "0", "headers": {"x-scheduled": "cancel"}})
        node.warren("scheduled", "cancel", "later", "1")
        prepared.commit(node, range(2))
        prepared.check(sorted(prepared.drain(node, size)), size)
        with Bulk(node) as client, contextlib.suppress(TimeoutError):
            client.socket.settimeout(1)
            client.publish("", "backlog", range(1), lambda _: {"message_id": "0", "headers": {"x-prepared": "commit"}})
            raise RuntimeError("a publish to an ordinary queue has passed the alarm")


def main() -> None:
    """Runs the features that the command line names."""
    parser = argparse.ArgumentParser(description=__doc__)
    parser.add_argument("features", nargs="*", default=["priority-ttl", "1000-groups"])
    parser.add_argument("--messages", type=int, default=100_000)
    parser.add_argument("--compare", action="store_true", help="also run with enough memory")
    options = parser.parse_args()
    end_backlogs_that_cannot_be_consumed()
    for name in options.features:
        for environment in [TOO_LITTLE, {}][: 1 + options.compare]:
            print(f"{name}: {run(backlogs.FEATURES[name], options.messages, environment)}", flush=True)


if __name__ == "__main__":
    main()
