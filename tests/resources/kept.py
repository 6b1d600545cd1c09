"""One message of a long queue stays unacknowledged, and every node must reclaim the space of all later ones. After the
leader is killed, that message is redelivered unchanged. The node restarts with an empty disk, and synchronizes without
copying the acknowledged messages.

    kept.py --messages 12000
"""

import argparse
import itertools
import os
import shutil
import time

from tests.support.cluster import TIMEOUT, Cluster, NotYet, eventually, in_sync

QUEUE = "kept"
SIZE = 20_000
# Compaction leaves up to 32 MiB at the end of the log, and as much in the part that it has scanned. Their segments may
# be only half full. The active segment adds 32 MiB, and the tables a few more.
LEFT = (2 * (32 + 32) + 32 + 4) << 20


def tables(node):
    """Bytes of the database's tables and of the segments: the write-ahead log is bounded anyway."""
    try:
        return sum(file.stat().st_size for pattern in ("*.sst", "*.seg") for file in node.directory.rglob(pattern))
    except FileNotFoundError as error:
        raise NotYet(str(error)) from error


def publish(node, messages):
    """Publishes one more message than `messages`, and returns the first. The bodies are incompressible."""
    first = os.urandom(SIZE)
    node.declare(QUEUE)
    node.publish("", QUEUE, itertools.chain([first], (os.urandom(SIZE) for _ in range(messages))))
    return first


def drain(node, messages):
    """Consumes and acknowledges `messages` messages."""
    with node.channel() as channel:
        channel.basic_qos(prefetch_count=500)
        for number, (method, _, _) in enumerate(channel.consume(QUEUE, inactivity_timeout=TIMEOUT), 1):
            assert method, f"only {number} of {messages} messages arrived"
            if number % 100 == 0 or number == messages:
                channel.basic_ack(method.delivery_tag, multiple=True)
            if number == messages:
                return


def run(cluster, messages):
    began = time.monotonic()
    first = publish(cluster.nodes[0], messages)
    leader = cluster.leader_of(QUEUE)
    others = cluster.others(leader)
    eventually("all there", lambda: others[0].queue(QUEUE)["ready"] == messages + 1)
    published = messages * SIZE
    assert published > LEFT, "too few messages to show that space is reclaimed"
    holder = others[0].connect()
    got, _, body = holder.channel().basic_get(QUEUE)
    assert got and body == first
    drain(others[1], messages)
    drained = time.monotonic()
    most = 3 * [0]

    def small():
        sizes = [tables(node) for node in cluster.nodes]
        most[:] = map(max, most, sizes)
        if any(size >= LEFT for size in sizes):
            raise NotYet(f"the tables have {sizes} bytes")
        return time.monotonic() > drained + 1

    eventually("given back", small)
    given_back = time.monotonic()
    left = eventually("measured", lambda: [tables(node) for node in cluster.nodes])

    leader.kill()
    holder.close()
    eventually("another leader", lambda: others[1].queue(QUEUE)["leader"] != leader.name)

    def again():
        with others[1].connect() as connection:
            got, _, body = connection.channel().basic_get(QUEUE)
            return got and (got.redelivered, body)

    redelivered, body = eventually("the one message again", again)
    assert redelivered and body == first, "the redelivered message differs"

    shutil.rmtree(next(leader.directory.rglob("db")).parent)
    cluster.run(leader)
    started = time.monotonic()
    eventually("in sync with an empty disk", in_sync(others[1], QUEUE, 3))
    synced = time.monotonic()
    assert again() == (True, first)
    assert eventually("measured", lambda: [tables(leader)])[0] < LEFT
    megabytes = [f"{size / 1e6:.0f}" for size in (published, *most, *left)]
    print(f"{megabytes[0]} MB published in {drained - began:.0f} s with their acks; tables of up to "
          f"{', '.join(megabytes[1:4])} MB, {given_back - drained:.1f} s later {', '.join(megabytes[4:])} MB; "
          f"an emptied node was in sync {synced - started:.1f} s after its start")


def main():
    parser = argparse.ArgumentParser(description=__doc__.splitlines()[0])
    parser.add_argument("--messages", type=int, default=15000)
    given = parser.parse_args()
    with Cluster() as cluster:
        run(cluster, given.messages)


if __name__ == "__main__":
    main()
