"""A cluster behind HAProxy, with deploy/haproxy.cfg. Under deploy/primary-backup.toml, a client with a single address
loses no confirmed message when the primary is cut off from its cluster but not from HAProxy, or when the next primary
is killed. Under deploy/policy.toml, clients are spread over all nodes.

    haproxy.py --messages 500
"""

import argparse
import contextlib
import os
import pathlib
import re
import shutil
import subprocess
import tempfile
import time

import pika
from tests.support import machines
from tests.support.cluster import CONNECTION_ERRORS, TIMEOUT, Cluster, Node, eventually, free_port, in_sync, skipped

DEPLOY = pathlib.Path(__file__).resolve().parents[2] / "deploy"
QUEUE = "behind-haproxy"
PROGRAM = shutil.which("haproxy", path=f"{os.environ['PATH']}:/usr/sbin")


@contextlib.contextmanager
def proxy(sample: str, *clusters: Cluster):
    """HAProxy by a file of deploy/, with the addresses of these clusters' nodes; gives
    the port that clients connect to."""
    nodes = {5672 + 100 * nth + node: it for nth, cluster in enumerate(clusters) for node, it in enumerate(cluster.nodes)}

    def server(found: re.Match) -> str:
        node: Node = nodes[int(found[1])]
        return f"{node.host}:{node.port} check port {node.http.rsplit(':', 1)[1]}"

    front = free_port()
    text = re.sub(r"127\.0\.0\.1:(\d+) check port \d+", server, (DEPLOY / sample).read_text())
    with tempfile.NamedTemporaryFile("w", suffix=".cfg") as file:
        file.write(text.replace("bind 127.0.0.1:5670", f"bind 127.0.0.1:{front}"))
        file.flush()
        process = subprocess.Popen([PROGRAM, "-db", "-f", file.name], stdout=subprocess.DEVNULL, stderr=subprocess.STDOUT)
        try:
            yield front
        finally:
            process.terminate()
            process.wait()


class Client:
    """Publishes with confirms through HAProxy, and reconnects after errors."""

    def __init__(self, port: int):
        self.parameters = pika.ConnectionParameters("127.0.0.1", port, heartbeat=60, blocked_connection_timeout=60)
        self.connection = None
        self.confirmed: set[int] = set()
        self.next = self.broken = 0

    def channel(self):
        if self.connection is None:
            self.connection = pika.BlockingConnection(self.parameters)
            self.opened = self.connection.channel()
            self.opened.queue_declare(QUEUE, durable=True)
            self.opened.confirm_delivery()
        return self.opened

    def publish(self, count: int) -> float:
        """Publishes messages, and returns the highest confirm latency."""
        longest = 0.0
        for number in range(self.next, self.next + count):
            began = time.monotonic()
            while True:
                try:
                    properties = pika.BasicProperties(delivery_mode=2)
                    self.channel().basic_publish("", QUEUE, b"%d" % number, properties, mandatory=True)
                    break
                except CONNECTION_ERRORS:
                    self.connection = None
                    self.broken += 1
                    if time.monotonic() > began + 60:
                        raise
                    time.sleep(0.1)
            self.confirmed.add(number)
            longest = max(longest, time.monotonic() - began)
        self.next += count
        return longest


def lose_primaries(cluster: Cluster, port: int, messages: int) -> None:
    one, two, third = cluster.nodes
    client = Client(port)
    client.publish(messages)
    eventually("in sync", in_sync(third, QUEUE, 2))
    if isinstance(cluster, machines.Machines):
        cluster.cut(one)
        # It is whole again only after a confirm, however long that takes.
        gap = client.publish(messages)
        leader = third.queue(QUEUE)["leader"]
        assert leader == two.name, leader
        cluster.heal()
        print(f"primary cut off from its cluster: {gap:.1f} s until the client had a confirm from the next")
        eventually("in sync again", in_sync(third, QUEUE, 2))
    primary = cluster.named(third.queue(QUEUE)["leader"])
    primary.kill()
    gap = client.publish(messages)
    leader = third.queue(QUEUE)["leader"]
    assert leader == (one if primary is two else two).name, leader
    print(f"primary killed: {gap:.1f} s until the client had a confirm from the next")
    got = set()
    for method, _, body in client.channel().consume(QUEUE, inactivity_timeout=TIMEOUT):
        assert method is not None, f"{len(client.confirmed - got)} confirmed messages are missing"
        client.channel().basic_ack(method.delivery_tag)
        got.add(int(body))
        if client.confirmed <= got:
            break
    print(f"{len(got)} messages through HAProxy, none lost; the client was broken off {client.broken} times")
    client.connection.close()
    cluster.run(primary)


def spread(cluster: Cluster, port: int) -> None:
    """As many clients as there are nodes: each has one."""
    cluster.nodes[2].warren("policy", "apply", str(DEPLOY / "policy.toml"))

    def each_has_one() -> bool:
        with contextlib.ExitStack() as opened:
            for _ in cluster.nodes:
                parameters = pika.ConnectionParameters("127.0.0.1", port)
                try:
                    opened.enter_context(pika.BlockingConnection(parameters))
                except pika.exceptions.AMQPError as error:
                    raise OSError(error) from error
            return all("warren_connections 1" in node.text("/metrics").splitlines() for node in cluster.nodes)

    eventually("clients at every node", each_has_one)
    print("mirrored queues: the clients are spread over all nodes")


def main():
    parser = argparse.ArgumentParser(description=__doc__.splitlines()[0])
    parser.add_argument("--messages", type=int, default=500)
    given = parser.parse_args()
    policy = DEPLOY / "primary-backup.toml"
    if machines.enter():
        cluster = machines.Machines(policy.read_text())
    else:
        skipped("the partition in replication/haproxy.py", "this system has no network namespaces")
        cluster = Cluster(f'policy.file="{policy}"')
    with cluster, proxy("haproxy.cfg", cluster) as port:
        lose_primaries(cluster, port, given.messages)
        spread(cluster, port)


if __name__ == "__main__":
    main()
