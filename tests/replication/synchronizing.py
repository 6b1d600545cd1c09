"""Manual synchronization. After a node has lost its disk, its new replica waits until `warren queues sync` runs on any
node, all older messages are consumed, or the replica is needed. A node that only restarted resumes from its log.

    synchronizing.py --messages 500
"""

import argparse
import shutil
import time

from tests.support import amqp
from tests.support.cluster import Cluster, eventually, in_sync

OURS = "ours"
THEIRS = "theirs"
POLICY = """
[[policy]]
name = "ours"
pattern = "^ours$"
mode = "mirror"
mirror = { replicas = 3, min-in-sync = 2, synchronization = "manual" }

[[policy]]
name = "theirs"
pattern = "^theirs$"
definition = { ha-mode = "all", ha-sync-mode = "manual" }
"""


def act(node, queue, action):
    """Sends the request of RabbitMQ's management API, and returns the status."""
    return node.status("POST", f"/api/queues/%2F/{queue}/actions", {"action": action})


def publish(node, queue, first, count):
    node.declare(queue)
    node.publish("", queue, map(str, range(first, first + count)), confirm=True)


def take(node, queue, count):
    with node.channel() as channel:
        return amqp.numbers(amqp.take(channel, queue, count))


def wipe(cluster, node):
    """The node gets an empty disk."""
    node.kill()
    shutil.rmtree(node.directory / "data")
    cluster.run(node)


def waits(node, queue, mirror):
    """The mirror is waiting for a manual synchronization."""

    def look():
        row = node.queue(queue)
        return row if row and row.get("lagging", {}).get(mirror.name, {}).get("state") == "unsynchronised" else None

    return look


def run(cluster, messages):
    nodes = cluster.nodes
    nodes[0].apply(POLICY)
    for queue in OURS, THEIRS:
        publish(nodes[0], queue, 0, messages)
        eventually("in sync from the start", in_sync(nodes[0], queue, 3))
    # A mirror of both.
    led = {nodes[0].queue(queue)["leader"] for queue in (OURS, THEIRS)}
    third = next(node for node in nodes if node.name not in led)
    others = cluster.others(third)

    wipe(cluster, third)
    for queue in OURS, THEIRS:
        row = eventually("a new copy that waits", waits(others[0], queue, third))
        assert "`warren queues sync`" in row["why"], row["why"]
    # The queue is available on every node while the replica keeps waiting.
    publish(eventually("a node that is back", lambda: third.queue(OURS)) and third, OURS, messages, messages)
    assert take(others[1], OURS, messages // 2) == list(range(messages // 2))
    time.sleep(2)
    for queue in OURS, THEIRS:
        row = waits(others[0], queue, third)()
        assert row and row["state"] == "running" and len(row["in_sync"]) == 2, others[0].queue(queue)
    print(f"{third.name} has an empty disk: its copies wait, and the queues serve")

    assert act(third, OURS, "sink") == 400 and act(third, "nothing", "sync") == 404
    assert act(others[0], OURS, "cancel_sync") == 204
    third.warren("queues", "sync", OURS, "--wait", "60s")
    # `lagging` comes from the leader, and `in_sync` from this node's catalog, which may be behind.
    assert third.name not in others[0].queue(OURS).get("lagging", {}), "the command has returned too early"
    eventually("in sync", in_sync(others[0], OURS, 3))
    assert waits(others[0], THEIRS, third)(), "the word was about one queue"
    assert take(others[0], THEIRS, messages) == list(range(messages))
    publish(third, THEIRS, messages, messages)
    eventually("in sync when nothing old is left", in_sync(others[0], THEIRS, 3))
    print(f"{OURS} is in sync by a word at {third.name}, {THEIRS} since all that was older is consumed")

    # The other nodes may fail one at a time, as far as the minimum allows.
    # A restarted node resumes from its log.
    for other in others:
        other.kill()
        publish(third, OURS, 10 * messages, 1)
        cluster.run(other)
        eventually("in sync again", in_sync(third, OURS, 3))
        eventually("in sync again", in_sync(third, THEIRS, 3))
    print("each of the others was killed: what was missed needed no word")

    # Below the minimum, replicas synchronize automatically.
    wipe(cluster, third)
    eventually("a new copy that waits", waits(others[0], OURS, third))
    leader = cluster.named(others[0].queue(OURS)["leader"])
    leader.kill()
    publish(third, OURS, 10 * messages, 1)
    cluster.run(leader)
    eventually("in sync", in_sync(third, OURS, 3))
    print("a copy that is needed needed no word")
    left = sorted(set(take(third, OURS, messages + messages // 2 + 3)))
    assert left == list(range(messages // 2, 2 * messages)) + [10 * messages], "some are lost"
    assert take(leader, THEIRS, messages) == list(range(messages, 2 * messages))

    # Draining a node synchronizes the queues for which it has the only copy.
    publish(third, THEIRS, 0, messages)
    leader = cluster.named(third.queue(THEIRS)["leader"])
    for other in cluster.others(leader):
        wipe(cluster, other)
        eventually("a new copy that waits", waits(leader, THEIRS, other))
        eventually("a node that is back", lambda: other.queue(THEIRS))
        act(leader, OURS, "sync")
        eventually("in sync", in_sync(leader, OURS, 3))
    assert leader.queue(THEIRS)["in_sync"] == [leader.name]
    leader.warren("node", "drain", leader.name)
    row = leader.queue(THEIRS)
    assert row["leader"] != leader.name, row
    assert take(leader, THEIRS, messages) == list(range(messages))
    print(f"{leader.name} is drained: another node has everything")


def main():
    parser = argparse.ArgumentParser(description=__doc__.splitlines()[0])
    parser.add_argument("--messages", type=int, default=500)
    given = parser.parse_args()
    with Cluster() as cluster:
        run(cluster, given.messages)


if __name__ == "__main__":
    main()
