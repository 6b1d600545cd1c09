"""Three nodes with 512 MiB each survive heavy loads, a failover and a restart, and lose no confirmed message.

SCALE multiplies the numbers of queues and clients, SIZE is the size of a large message in bytes, and LIMIT is in MiB.
"""

import contextlib
import os
import socket
import unittest

from tests.memory import clients
from tests.memory.clients import PREFETCH
from tests.memory.limited import MIB, LimitedCluster
from tests.memory.loads import STREAM, Publishers, declare, drain, names, publish, shovel
from tests.support.cluster import Cluster

SCALE = float(os.environ.get("SCALE", "1"))
SIZE = int(os.environ.get("SIZE", "2000000"))
LIMIT = int(os.environ.get("LIMIT", "512")) * MIB


def scaled(count: int) -> int:
    return max(4, round(count * SCALE))


@contextlib.contextmanager
def failover(cluster: LimitedCluster, queues: list[str]):
    """Runs a block without the first queue's leader. That node then catches up, and all nodes are killed and restarted."""
    victim = cluster.named(cluster.nodes[0].queue(queues[0])["leader"])
    cluster.crash(victim)
    cluster.await_queues(queues)
    yield
    cluster.start(victim)
    cluster.await_queues(queues)
    cluster.restart_all()
    cluster.await_queues(queues)


class Matrix(unittest.TestCase):
    def setUp(self):
        print(f"\n{self.id()}", flush=True)

    def test_backlogs(self):
        queues = names("backlog", scaled(5000))
        size = SIZE // 40
        with LimitedCluster(limit=LIMIT) as cluster:
            declare(cluster, queues)
            publish(cluster, "", queues, range(3), size)
            with failover(cluster, queues):
                publish(cluster, "", queues, [3], size)
            drain(cluster, queues, range(4), size)

    def test_fan_out(self):
        queues = names("copy", scaled(1000))
        size = SIZE // 2
        with LimitedCluster(limit=LIMIT) as cluster:
            declare(cluster, queues)
            publish(cluster, "amq.fanout", [""], [0], size)
            with failover(cluster, queues):
                publish(cluster, "amq.fanout", [""], [1], size)
            drain(cluster, queues, range(2), size)

    def test_dead_letters(self):
        queues = names("source", scaled(200))
        with LimitedCluster(limit=LIMIT) as cluster:
            declare(cluster, ["dead"])
            declare(cluster, queues, {"x-dead-letter-exchange": "", "x-dead-letter-routing-key": "dead"})
            count = self.fill(cluster, queues)
            cluster.nodes[0].put("/api/policies/%2F/evict", {"pattern": "^source", "definition": {"max-length": 0}})
            self.await_length(cluster, "dead", count // 4)
            with failover(cluster, ["dead", *queues]):
                self.await_length(cluster, "dead", count)
            drain(cluster, ["dead"], range(count), SIZE)

    def test_shovels(self):
        """All shovels but one have a full destination at first."""
        queues = names("source", scaled(200))
        with LimitedCluster(limit=LIMIT) as cluster:
            node = cluster.nodes[0]
            node.put("/api/policies/%2F/full", {"pattern": "^full", "definition": {"max-length": 1, "overflow": "reject-publish"}})
            declare(cluster, ["full", "healthy", "open", *queues])
            count = self.fill(cluster, queues)
            publish(cluster, "", ["healthy"], range(2), SIZE)
            for queue in queues:
                shovel(cluster, queue, "full")
            self.await_length(cluster, "full", 1)
            shovel(cluster, "healthy", "open")
            drain(cluster, ["open"], range(2), SIZE)
            node.put("/api/policies/%2F/full", None, "DELETE")
            with failover(cluster, ["full", *queues]):
                self.await_length(cluster, "full", count)
            drain(cluster, ["full"], range(count), SIZE)

    def test_blocked_broker(self):
        """Shovels lead to a broker that has stopped reading because of an alarm."""
        queues = names("source", scaled(100))
        size = 3 * SIZE
        with LimitedCluster(nodes=1, limit=LIMIT) as cluster, Cluster("alarms.memory-high-watermark=1MiB", nodes=1) as other:
            remote = other.nodes[0]
            declare(cluster, ["healthy", "open", *queues])
            publish(cluster, "", ["healthy", *queues], range(2), size)
            for queue in queues:
                remote.declare(queue)
                shovel(cluster, queue, queue, options={"dest-uri": remote.uri})
            cluster.until("blocked", lambda: "low on memory" in cluster.nodes[0].text("/api/shovels"))
            shovel(cluster, "healthy", "open")
            drain(cluster, ["open"], range(2), size)
            remote.kill()
            other.run(remote, WARREN_ALARMS__MEMORY_HIGH_WATERMARK="40%")
            cluster.until("the destination serves", lambda: remote.status("GET", "/health") == 200)
            with clients.Amqp091(remote.port) as client:
                cluster.step("receive at the destination", lambda: client.drain(queues, range(2), size))

    def test_clients_amqp091(self):
        self.crowd(clients.Amqp091)

    def test_clients_amqp10(self):
        self.crowd(clients.Amqp10)

    def test_clients_kafka(self):
        self.crowd(clients.Kafka)

    def test_clients_mqtt(self):
        self.crowd(clients.Mqtt)

    def test_clients_stomp(self):
        self.crowd(clients.Stomp)

    def test_clients_stream(self):
        self.crowd(clients.Stream)

    def fill(self, cluster: LimitedCluster, queues: list[str]) -> int:
        """Gives each queue two messages with numbers of their own, and returns the total."""
        with clients.Amqp091(cluster.nodes[0].port) as client:
            cluster.step("fill", lambda: [client.publish(queue, number, SIZE) for number, queue in enumerate(queues * 2)])
        return 2 * len(queues)

    def await_length(self, cluster: LimitedCluster, queue: str, count: int) -> None:
        cluster.until(f"{count} in {queue}", lambda: next(iter(cluster.running)).queue(queue)["messages"] >= count, interval=0.5)

    def crowd(self, protocol: type[clients.Client]) -> None:
        """Publishers and stalled consumers use one node. Half of the consumers read a stream, so each has a backlog."""
        count = scaled(500)
        with LimitedCluster(*protocol.settings, limit=LIMIT) as cluster, contextlib.ExitStack() as stack:
            declare(cluster, ["work", "healthy"], STREAM if protocol.is_log else {}, "amq.topic")
            declare(cluster, ["log"], STREAM)
            # Where the protocol allows it, clients avoid the leader, so that they stay connected during the failover.
            entry = cluster.others(cluster.leader_of("work"))[0]

            def find_port(queue: str) -> int:
                node = cluster.named(entry.running_queue(queue)["leader"]) if protocol.is_log else entry
                return node.listener(protocol.listener)

            def stall() -> None:
                for number in range(count):
                    queue = "log" if number % 2 else "work"
                    client = stack.enter_context(protocol(ports[queue]))
                    client.socket.setsockopt(socket.SOL_SOCKET, socket.SO_RCVBUF, 65536)
                    client.subscribe(queue, queue == "log", number // 2)

            def consume(numbers: range) -> None:
                with protocol(ports["healthy"]) as client:
                    client.subscribe("healthy", False, 0)
                    client.await_messages(numbers)

            ports = {queue: find_port(queue) for queue in ("work", "healthy", "log")}
            # An MQTT session gets only the messages that follow its first subscription.
            consume(range(0))
            publish(cluster, "amq.topic", ["healthy.0"], range(PREFETCH), SIZE)
            publish(cluster, "", ["log"], range(PREFETCH), SIZE)
            cluster.step(f"stall {count} consumers", stall)
            publishers = cluster.step("connect publishers", lambda: Publishers(protocol, lambda: ports["work"], "work", count, SIZE))
            stack.enter_context(publishers)
            cluster.until("a quarter confirmed", lambda: publishers.have_confirms(count // 4))
            cluster.step("a healthy consumer drains", lambda: consume(range(PREFETCH)))
            with failover(cluster, ["work", "log"]):
                ports["work"] = find_port("work")
                cluster.until("all confirmed", lambda: publishers.have_confirms(count))
            drain(cluster, ["work"], range(count), SIZE, is_stream=protocol.is_log)
