"""Changes policies under load: all replicas of a queue are replaced, and its mode changes from mirror to
primary-backup, to async, and back. No message may be lost or duplicated. The pause in confirms and deliveries is
printed for each change.

    reshape.py --rate 500 --gap 5
"""

import argparse
import itertools
import math
import time

from tests.support import amqp
from tests.support.cluster import Cluster, await_count, eventually

QUEUE = "reshaped"
WINDOW = 200

PLANS = [
    ("mirrored on node-1 and node-2", 'mode = "mirror"', 'mirror = { replicas = ["node-1", "node-2"] }',
     ["node-1", "node-2"]),
    ("all replicas replaced", 'mode = "mirror"', 'mirror = { replicas = ["node-3", "node-4"] }',
     ["node-3", "node-4"]),
    ("mirror to primary-backup", 'mode = "primary-backup"',
     'primary-backup = { nodes = ["node-4", "node-3"], clients = "any" }', ["node-4", "node-3"]),
    ("primary-backup to mirror", 'mode = "mirror"', 'mirror = { replicas = 3, min-in-sync = 2 }', None),
    ("mirror to async", 'mode = "primary-backup"',
     'primary-backup = { nodes = ["node-1", "node-2"], clients = "any", replication = "async" }', ["node-1", "node-2"]),
    ("async to sync", 'mode = "primary-backup"',
     'primary-backup = { nodes = ["node-1", "node-2"], clients = "any", min-in-sync = 2 }', ["node-1", "node-2"]),
]


class Publisher(amqp.PipelinedPublisher):
    """Publishes at a rate while `going`, with a bounded number of unconfirmed messages."""

    def __init__(self, node, rate):
        super().__init__(node, QUEUE)
        self.rate = rate
        self.going = True
        self.connection.ioloop.add_callback_threadsafe(self.tick)

    def tick(self):
        if self.going:
            self.send(min(max(1, self.rate // 100), WINDOW - (self.sent - len(self.confirmed))))
            self.connection.ioloop.call_later(0.01, self.tick)


class Consumer(amqp.Consumer):
    """Records the number and time of each delivery."""

    def __init__(self, node):
        super().__init__(node, QUEUE, prefetch=100)
        self.received = []
        self.times = []
        self.start()

    def handle(self, channel, method, _, body):
        channel.basic_ack(method.delivery_tag)
        self.received.append(int(body))
        self.times.append(time.monotonic())


def longest(times, begin, end):
    """The longest time without one of these."""
    moments = [begin, *(at for at in times if begin <= at <= end), end]
    return max(after - before for before, after in itertools.pairwise(moments))


def apply(node, mode, settings):
    node.apply(f'[[policy]]\nname = "reshape"\npattern = ".*"\n{mode}\n{settings}\n')


def settled(node, mode, nodes):
    """The queue is where it should be, led by the first, and the others count."""

    def look():
        row = node.queue(QUEUE)
        held = {row["leader"], *row["mirrors"]}
        counted = {*row["in_sync"], *row.get("trailing", {})}
        there = (held == set(nodes) if nodes else len(held) == 3) and counted == held
        led = "primary" not in mode or row["leader"] == nodes[0]
        asynchronous = bool(row.get("trailing"))
        return row if there and led and row["state"] == "running" and asynchronous == ("async" in mode) else None

    return look


def main():
    parser = argparse.ArgumentParser(description=__doc__.splitlines()[0])
    parser.add_argument("--rate", type=int, default=500)
    parser.add_argument("--gap", type=float, default=math.inf, help="fail after this many seconds without a confirm (for benchmarks)")
    given = parser.parse_args()
    with Cluster(nodes=4) as cluster:
        ask = cluster.nodes[2]
        _, mode, settings, nodes = PLANS[0]
        apply(ask, mode, settings)
        ask.declare(QUEUE)
        eventually("where it begins", settled(ask, mode, nodes))
        consumer = Consumer(cluster.nodes[3])
        publisher = Publisher(cluster.nodes[0], given.rate)
        await_count("delivered", lambda: len(consumer.received), given.rate)
        for what, mode, settings, nodes in PLANS[1:]:
            begin = time.monotonic()
            apply(ask, mode, settings)
            eventually(what, settled(ask, mode + settings, nodes))
            took = time.monotonic() - begin
            goal = publisher.sent + given.rate
            await_count(f"confirmed after '{what}'", lambda: len(publisher.confirmed), goal)
            await_count(f"delivered after '{what}'", lambda: len(consumer.received), goal)
            end = time.monotonic()
            confirms = longest(list(publisher.confirmed.values()), begin, end)
            deliveries = longest(consumer.times, begin, end)
            print(f"{what}: {took:.1f} s; at most {confirms * 1000:.0f} ms without a confirm, "
                  f"{deliveries * 1000:.0f} ms without a delivery")
            assert confirms < given.gap, f"{what}: {confirms:.1f} s without a confirm"
        publisher.going = False
        eventually("all confirmed", lambda: len(publisher.confirmed) == publisher.sent)
        eventually("all delivered", lambda: len(set(consumer.received)) == publisher.sent)
        assert len(consumer.received) == publisher.sent, "some were delivered twice"
        consumer.stop()
        print(f"{publisher.sent} messages, each confirmed and delivered once")
        publisher.stop()


if __name__ == "__main__":
    main()
