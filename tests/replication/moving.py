"""Kills nodes while the broker forwards messages: dead letters along a chain of queues with three different leaders,
and delayed messages to their destination.

    moving.py --messages 10000
    moving.py --messages 10000 --data data/cluster
"""

import argparse
import collections
import time

import pika
from tests.support import amqp
from tests.support.cluster import PERSISTENT, Cluster, await_count, eventually, in_sync

ROOM = "x-delayed-message:later"


def channel(node) -> pika.adapters.blocking_connection.BlockingChannel:
    """A channel on a new connection, as soon as the node accepts one."""

    def connect():
        try:
            return node.connect(heartbeat=30)
        except pika.exceptions.AMQPConnectionError:
            return None

    return eventually(f"connected to {node.name}", connect).channel()


def declare(node, queue: str, **arguments) -> None:
    """Declares a mirrored queue that this node leads, and waits for its mirrors."""
    arguments = {name.replace("_", "-"): value for name, value in arguments.items()}
    arguments["x-queue-leader-locator"] = "client-local"
    with channel(node).connection as connection:
        connection.channel().queue_declare(queue, durable=True, arguments=arguments)
    eventually(f"{queue} in sync", in_sync(node, queue, 3))
    leader = node.queue(queue)["leader"]
    assert leader == node.name, f"{queue} is led by {leader}"


class Drain(amqp.Consumer):
    """Acknowledges or rejects a queue's messages. `came` has the times and properties of each body's deliveries."""

    def __init__(self, node, queue: str, reject: bool = False):
        super().__init__(node, queue, prefetch=500, reconnects=True, heartbeat=30)
        self.reject = reject
        self.came: dict[str, list] = collections.defaultdict(list)
        self.start()

    def handle(self, source, method, properties, body):
        self.came[body.decode()].append((time.time(), properties))
        if self.reject:
            source.basic_reject(method.delivery_tag, requeue=False)
        else:
            source.basic_ack(method.delivery_tag)


def publish(node, exchange: str, key: str, messages) -> None:
    """Publishes (text, properties) and waits until all are confirmed."""
    target = channel(node)
    target.confirm_delivery()
    for text, properties in messages:
        target.basic_publish(exchange, key, text.encode(), properties)
    target.connection.close()


def chain_of_the_dead(cluster: Cluster, messages: int) -> None:
    """Messages are rejected in the first queue, expire in the second and stay in the third. The first queue's leader is
    killed while they are in flight."""
    one, two, three = cluster.nodes
    declare(three, "third")
    declare(two, "second", x_dead_letter_exchange="", x_dead_letter_routing_key="third", x_message_ttl=20)
    declare(one, "first", x_dead_letter_exchange="", x_dead_letter_routing_key="second")
    publish(two, "", "first", ((f"{number:06}", PERSISTENT) for number in range(messages)))

    last = Drain(three, "third")
    rejects = Drain(two, "first", reject=True)
    eventually("a third of them rejected", lambda: len(rejects.came) > messages / 3)
    killed = time.monotonic()
    one.kill()
    eventually("all of them in the third queue", lambda: len(last.came) == messages)
    took = time.monotonic() - killed
    rejects.stop()
    last.stop()
    doubled = [text for text, times in last.came.items() if len(times) > 1]
    assert not doubled, f"{len(doubled)} dead letters arrived twice"
    eventually("the new leader continues the counters",
               lambda: two.get("/api/queues/%2F/first").get("message_stats", {}).get("publish") == messages)
    for text, times in last.came.items():
        _, properties = times[0]
        deaths = [(death["queue"], death["reason"], death["count"]) for death in properties.headers["x-death"]]
        assert deaths == [("second", "expired", 1), ("first", "rejected", 1)], f"{text}: {deaths}"
        assert properties.headers["x-first-death-queue"] == "first"
    print(f"dead letters: {messages} went through two queues, none lost, none twice; "
          f"the last {took:.1f} s after the leader was killed")
    cluster.run(one)
    eventually("first in sync again", in_sync(two, "first", 3))


def rejected_at_once(cluster: Cluster, messages: int) -> None:
    """One basic.nack rejects a whole queue. The messages are dead-lettered in batches, so memory does not grow with the
    backlog."""
    one, two, three = cluster.nodes
    size = 4_000
    declare(three, "bin")
    declare(one, "full", x_dead_letter_exchange="", x_dead_letter_routing_key="bin")
    publish(two, "", "full", ((f"{number:06}" + "." * size, PERSISTENT) for number in range(messages)))
    client = channel(two)
    for held, (method, _, _) in enumerate(client.consume("full"), start=1):
        if held == messages:
            break
    before = {node.name: node.rss() for node in cluster.nodes}
    most = dict(before)

    def arrived():
        for node in cluster.nodes:
            most[node.name] = max(most[node.name], node.rss())
        return two.queue("bin")["ready"] == messages

    started = time.monotonic()
    client.basic_nack(method.delivery_tag, multiple=True, requeue=False)
    client.connection.process_data_events()
    eventually("all of them in the other queue", arrived)
    took = time.monotonic() - started
    drain = Drain(two, "bin")
    await_count("delivered", lambda: len(drain.came), messages)
    drain.stop()
    assert all(len(times) == 1 for times in drain.came.values()), "messages were duplicated without a fault"
    grown = max(most[name] - before[name] for name in before)
    print(f"rejected at once: {messages} of {size} bytes moved on in {took:.1f} s, each once; "
          f"no node grew by more than {grown >> 20} MiB")
    assert grown < 128 << 20, f"a node grew by {grown >> 20} MiB"
    client.connection.close()


def delayed(cluster: Cluster, messages: int) -> None:
    """The delay queue's leader is killed, and then all nodes. Each message must arrive, and not before it is due."""
    _one, two, three = cluster.nodes
    declare(two, "now")
    topology = channel(three)
    topology.exchange_declare("later", "x-delayed-message", durable=True, arguments={"x-delayed-type": "direct"})
    topology.queue_bind("now", "later", "k")
    topology.connection.close()
    eventually("the waiting room in sync", in_sync(two, ROOM, 3))

    due: dict[str, float] = {}
    sink = Drain(two, "now")

    def some(start: int):
        for number in range(start, start + messages):
            text = f"{number:06}"
            delay = 2000 + (number * 7919) % 58000
            due[text] = time.time() + delay / 1000
            yield text, pika.BasicProperties(delivery_mode=2, headers={"x-delay": delay})

    def last_due() -> int:
        found = eventually("listed", lambda: two.get("/api/exchanges/%2F/later/scheduled")["messages"])
        return found[0]["due"]

    publish(three, "later", "k", [("last", pika.BasicProperties(delivery_mode=2, message_id="last", headers={"x-delay": 3_600_000}))])
    scheduled = last_due()
    publish(three, "later", "k", some(0))
    leader = cluster.named(two.queue(ROOM)["leader"])
    leader.kill()
    cluster.run(leader)
    eventually("all nodes in the waiting room again", in_sync(cluster.others(leader)[0], ROOM, 3))
    half = len(due) / 2
    await_count("delivered", lambda: len(sink.came), int(half) + 1)
    cluster.kill_all()
    waiting = len(due) - len(sink.came)
    cluster.run_all()
    eventually("the waiting room running", in_sync(two, ROOM, 3))
    await_count("delivered", lambda: len(sink.came), len(due))
    sink.stop()
    assert sink.came.keys() == due.keys()
    assert last_due() == scheduled, "a restart has changed a due time"
    two.warren("scheduled", "cancel", "later", "last")
    for text, times in sink.came.items():
        early = due[text] - times[0][0]
        assert early < 0.05, f"{text} arrived {early:.3f} s too early"
        assert times[0][1].headers["x-delay"] < 0, f"{text}: {times[0][1].headers}"
    doubled = sum(len(times) - 1 for times in sink.came.values())
    assert waiting, "nothing was waiting when the nodes were killed"
    print(f"delayed: {len(due)} came when due, none lost, none early, {doubled} twice; "
          f"{waiting} of them after all nodes were killed")


def main() -> None:
    arguments = argparse.ArgumentParser(description=__doc__)
    arguments.add_argument("--messages", type=int, default=10_000)
    arguments.add_argument("--data", help="the directory of a cluster that runs already")
    arguments.add_argument("--only", choices=["dead", "rejected", "delayed"])
    chosen = arguments.parse_args()
    with Cluster(data=chosen.data) as cluster:
        if chosen.only in (None, "dead"):
            chain_of_the_dead(cluster, chosen.messages)
        if chosen.only in (None, "rejected"):
            rejected_at_once(cluster, 10_000)
        if chosen.only in (None, "delayed"):
            delayed(cluster, max(chosen.messages // 20, 100))


if __name__ == "__main__":
    main()
