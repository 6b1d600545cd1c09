"""Measures the nodes of a cluster, and the delay that a workload causes for other clients."""

import contextlib
import os
import pathlib
import signal
import threading
import time

import pika
from tests.benchmarks.many_queues import LED_HERE, PERSISTENT
from tests.support.cluster import CONNECTION_ERRORS, Cluster, Node

GB = 1 << 30
TICK = os.sysconf("SC_CLK_TCK")


class Watch:
    """Measures the resource usage of a cluster's nodes during a case."""

    def __init__(self, cluster: Cluster, limit: int):
        self.cluster = cluster
        self.limit = limit
        self.most = 0
        self.ticks: dict[str, int] = {}
        self.exceeded = threading.Event()
        self.ended = threading.Event()
        self.thread = threading.Thread(target=self.look, daemon=True)
        self.thread.start()

    def look(self) -> None:
        """Ends the nodes when one of them takes too much: the machine has other work."""
        while not self.ended.wait(0.2):
            for node in self.cluster.nodes:
                with contextlib.suppress(OSError, ValueError, IndexError):
                    self.most = max(self.most, node.rss())
            if self.most > self.limit:
                self.exceeded.set()
                for node in self.cluster.nodes:
                    with contextlib.suppress(OSError, ValueError):
                        os.kill(node.pid, signal.SIGKILL)
                return

    def processor(self) -> float:
        """Seconds of processor time of all nodes."""
        for node in self.cluster.nodes:
            with contextlib.suppress(OSError, ValueError):
                pid = (node.directory / "pid").read_text().strip()
                fields = pathlib.Path(f"/proc/{pid}/stat").read_text().rsplit(")", 1)[1].split()
                self.ticks[pid] = int(fields[11]) + int(fields[12])
        # Those of processes that have ended since count on.
        return sum(self.ticks.values()) / TICK

    def close(self) -> None:
        """Stops watching."""
        self.ended.set()
        self.thread.join()


class Bystander:
    """A client that publishes to a queue of its own, and times each confirm."""

    def __init__(self, node: Node, pause: float = 0):
        self.node = node
        self.pause = pause
        self.longest = 0.0
        self.ended = threading.Event()
        self.ready = threading.Event()
        self.thread = threading.Thread(target=self.publish, daemon=True)
        self.thread.start()
        self.ready.wait()
        self.longest = 0.0

    def publish(self) -> None:
        """One message after the other."""
        with contextlib.suppress(*CONNECTION_ERRORS):
            connection = pika.BlockingConnection(self.node.parameters(heartbeat=0))
            channel = connection.channel()
            channel.queue_declare("bystander", durable=True, arguments={"x-max-length": 10} | LED_HERE)
            channel.confirm_delivery()
            while not self.ended.wait(self.pause):
                begun = time.monotonic()
                channel.basic_publish("", "bystander", b"x", PERSISTENT)
                self.longest = max(self.longest, time.monotonic() - begun)
                self.ready.set()
            connection.close()
        self.ready.set()

    def end(self) -> float:
        """The longest wait for a confirm."""
        self.ended.set()
        self.thread.join()
        return self.longest
