"""Measures the memory of idle connections and queues, and the failover and restart times with very many queues.

    footprint.py --queues 100000 --connections 2000
"""

import argparse
import itertools
import json
import os
import pathlib
import resource
import time

import pika
from tests.benchmarks.many_queues import LED_HERE, Work
from tests.support.cluster import Cluster, Node, eventually

# The allocator gives memory back to the system within half a minute.
REST = 32


def kib_each(nodes: list[Node], before: list[int], count: int) -> str:
    """Each node's memory growth per object, once it has settled."""
    time.sleep(REST)
    return ", ".join(f"{(node.rss() - was) / count / 1024:.1f}" for node, was in zip(nodes, before, strict=True))


def processors(nodes: list[Node]) -> str:
    """How many processors each node uses, over ten seconds."""

    def seconds(node: Node) -> float:
        stat = pathlib.Path(f"/proc/{int((node.directory / 'pid').read_text())}/stat").read_text()
        return sum(map(int, stat.rpartition(")")[2].split()[11:13])) / os.sysconf("SC_CLK_TCK")

    before = [seconds(node) for node in nodes]
    time.sleep(10)
    return ", ".join(f"{(seconds(node) - was) / 10:.2f}" for node, was in zip(nodes, before, strict=True))


def connections(count: int) -> None:
    """Each has a channel. Its messages are returned, so that no queue's memory is counted."""
    with Cluster(nodes=1) as cluster:
        node = cluster.nodes[0]
        pika.BlockingConnection(node.parameters()).close()
        time.sleep(REST)
        before = [node.rss()]
        channels = [pika.BlockingConnection(node.parameters(heartbeat=0)).channel() for _ in range(count)]
        print(f"an idle connection: {kib_each([node], before, count)} KiB")
        for channel in channels:
            for _ in range(20):
                channel.basic_publish("", "nowhere", bytes(10_000), mandatory=True)
            channel.basic_qos()
        print(f"one that has sent and got 200 kB: {kib_each([node], before, count)} KiB")
        node.kill()


def queues(count: int) -> None:
    """The first node leads half of them, and is killed."""
    with Cluster() as cluster:
        killed, other, third = cluster.nodes
        names = [f"many-{number}" for number in range(count)]
        before = [node.rss() for node in cluster.nodes]
        for node, share in ((killed, names[::2]), (other, names[1::4]), (third, names[3::4])):
            rows = [{"name": name, "durable": True, "auto_delete": False, "arguments": LED_HERE} for name in share]
            file = cluster.data / "queues.json"
            file.write_text(json.dumps({"queues": [row | {"vhost": "/"} for row in rows]}))
            node.warren("definitions", "import", str(file))
        print(f"an idle mirrored queue, on each node: {kib_each(cluster.nodes, before, count)} KiB")
        print(f"all of them, in processors: {processors(cluster.nodes)}")
        sample = names[::2][::-100]
        begun = time.monotonic()
        killed.kill()
        last = max(Work(other, sample).run(Work.publish)) - begun
        print(f"the leader of {count // 2} is killed: every hundredth of them has confirmed after {last:.1f} s")
        begun = time.monotonic()
        cluster.run(killed)
        for name in sample:
            eventually("in sync", lambda: len(other.get(f"/api/queues/%2F/{name}")["in_sync"]) == 3, 600)
        print(f"it is started again: these are in sync after {time.monotonic() - begun:.1f} s")
        Work(other, names).run(Work.publish)
        # pika's time for each consumer grows with the number that its connection has.
        channels = [pika.BlockingConnection(killed.parameters(heartbeat=0)).channel() for _ in range(100)]
        for channel, name in zip(itertools.cycle(channels), names):
            channel.basic_consume(name, lambda *_: None, auto_ack=True)
        print(f"one that was used, and has a consumer: {kib_each(cluster.nodes, before, count)} KiB")
        for node in cluster.nodes:
            node.kill()


def main() -> None:
    """Measures both."""
    parser = argparse.ArgumentParser(description=__doc__, formatter_class=argparse.RawDescriptionHelpFormatter)
    parser.add_argument("--queues", type=int, default=100_000)
    parser.add_argument("--connections", type=int, default=2000)
    given = parser.parse_args()
    most = resource.getrlimit(resource.RLIMIT_NOFILE)[1]
    resource.setrlimit(resource.RLIMIT_NOFILE, (most, most))
    if given.connections:
        connections(given.connections)
    if given.queues:
        queues(given.queues)


if __name__ == "__main__":
    main()
