"""Mirror mode with deploy/policy.toml as each node's policy file. For each policy, the test checks a queue's placement,
kills its leader under load, and accounts for every message.

    mirrored.py --messages 20000
"""

import argparse
import math
import pathlib
import sys
import tomllib
import urllib.parse

from tests.replication import failover
from tests.support.cluster import Cluster, eventually

POLICY = pathlib.Path(__file__).resolve().parents[2] / "deploy" / "policy.toml"
# The policy that is to win, by the queue's name.
QUEUES = {"orders": "default", "critical.orders": "critical"}


def explained(node, queue):
    """For `eventually`: the node's plan for a queue, once it has read the file."""
    path = "/api/policies/explain?vhost=%2F&queue=" + urllib.parse.quote(queue)
    return lambda: (lambda plan: plan if plan["policy"] == QUEUES[queue] else None)(node.get(path))


def main() -> int:
    parser = argparse.ArgumentParser(description=__doc__, formatter_class=argparse.RawDescriptionHelpFormatter)
    parser.add_argument("--messages", type=int, default=20_000)
    parser.add_argument("--gap", type=float, default=math.inf, help="fail after this many seconds without a confirm (for benchmarks)")
    given = parser.parse_args()
    policies = {policy["name"]: policy["mirror"] for policy in tomllib.loads(POLICY.read_text())["policy"]}
    assert set(QUEUES.values()) == set(policies), "a policy of the sample is not tested"
    options = argparse.Namespace(
        messages=given.messages, window=1000, gap=given.gap, kill_all=False, timeout=60.0)
    failures = []
    with Cluster(f'policy.file="{POLICY}"') as cluster:
        for queue, policy in QUEUES.items():
            for node in cluster.nodes:
                print(f"{queue}: {eventually('in force', explained(node, queue))['plan']}")
            failover.QUEUE = queue
            failures += failover.drill(cluster, options)
            row = cluster.nodes[0].queue(queue)
            everywhere = {row["leader"], *row["mirrors"]} == {node.name for node in cluster.nodes}
            if row["mode"] != "mirror" or not everywhere:
                failures.append(f"{queue} is not as {policy} says: {row}")
    return failover.report(failures)


if __name__ == "__main__":
    sys.exit(main())
