"""Cancellations, changed due times and retry delays survive a failover. `warren queues redrive` returns messages from a
parking queue.

    scheduled.py
"""

import sys
import time

import pika
from tests.support import amqp
from tests.support.cluster import CONNECTION_ERRORS, PERSISTENT, Cluster, confirming, eventually

EXCHANGE = "later"
ROOM = "x-delayed-message:" + EXCHANGE
HOUR = 3_600_000


def publish(channel, id: str, **headers) -> None:
    """Publishes to the exchange, and waits for the confirm."""
    properties = pika.BasicProperties(delivery_mode=2, message_id=id, headers={"x-" + name: value for name, value in headers.items()})
    channel.basic_publish(EXCHANGE, "k", id, properties, mandatory=True)


def take(channel, queue: str):
    """Gets the next message without acknowledging it."""
    method, _, body = amqp.get(channel, queue)
    return method.delivery_tag, body.decode()


def scheduled(node) -> list:
    """The IDs of the scheduled messages."""
    return [message["id"] for message in node.get(f"/api/exchanges/%2F/{EXCHANGE}/scheduled")["messages"]]


def waits(cluster) -> None:
    """Cancels and reschedules messages, and kills the leader of their delay queue."""
    leader = cluster.leader_of(ROOM)
    others = cluster.others(leader)
    channel = confirming(others[0].connect())
    for id, delay in (("cancelled", HOUR), ("kept", HOUR), ("postponed", HOUR), ("brought forward", 4 * HOUR)):
        publish(channel, id, delay=delay)
    publish(channel, "cancelled", scheduled="cancel")
    publish(channel, "postponed", scheduled="move", delay=3 * HOUR)
    publish(channel, "brought forward", scheduled="move", delay=2 * HOUR)
    publish(channel, "soon", delay=HOUR)
    publish(channel, "soon", scheduled="move", delay=2000)
    leader.kill()
    # The channel stays open, and the next leader knows the state of each message.
    for unknown in ("cancelled", "never there"):
        try:
            publish(channel, unknown, scheduled="cancel")
            raise AssertionError(f"'{unknown}' waits")
        except pika.exceptions.UnroutableError:
            pass
    assert take(channel, "due")[1] == "soon"
    eventually("listed", lambda: scheduled(others[1]) == ["kept", "brought forward", "postponed"])
    for id in ("kept", "brought forward"):
        publish(channel, id, scheduled="move", delay=1)
        assert take(channel, "due")[1] == id
    eventually("delivered", lambda: scheduled(others[1]) == ["postponed"])
    assert channel.basic_get("due")[0] is None
    others[0].warren("scheduled", "cancel", EXCHANGE, "postponed")
    assert scheduled(others[0]) == []
    channel.connection.close()
    cluster.run(leader)
    print("cancelled and moved messages are so for the next leader")


def rests(cluster) -> None:
    """Requeues a message with a retry delay of an hour, and kills the leader."""
    leader = cluster.leader_of("work")
    other = cluster.others(leader)[0]
    channel = confirming(other.connect())
    channel.basic_publish("", "work", b"again", PERSISTENT, mandatory=True)
    channel.basic_nack(take(channel, "work")[0], requeue=True)
    eventually("delayed", lambda: (row := other.queue("work"))["ready"] == 0 and row["unacked"] == 1)
    assert channel.basic_get("work")[0] is None, "it does not rest"
    leader.kill()
    # The delayed message is older, so it would come first if the next leader had ended its delay.
    channel.basic_publish("", "work", b"newer", PERSISTENT, mandatory=True)
    tag, body = take(channel, "work")
    assert body == "newer", body
    channel.basic_reject(tag, requeue=False)
    channel.connection.close()
    cluster.run(leader)
    print("the next leader keeps a retry delay")


def goes_back(cluster) -> None:
    """Redrives many dead letters through an arbitrary node."""
    count = 3_000
    channel = cluster.nodes[0].connect().channel()
    for number in range(count - 1):
        channel.basic_publish("", "work", str(number), PERSISTENT)
    tag = None
    for _ in range(count - 1):
        tag, _ = take(channel, "work")
    channel.basic_nack(tag, multiple=True, requeue=False)
    node = cluster.nodes[1]
    # One of them remains from the previous scenario.
    eventually("parked", lambda: node.queue("parked")["ready"] == count)
    began = time.monotonic()
    node.warren("queues", "redrive", "parked")
    rate = count / (time.monotonic() - began)
    eventually("back", lambda: node.queue("work")["ready"] == count and node.queue("parked")["ready"] == 0)
    again = node.attempt("queues", "redrive", "work", "--count", "2")
    assert again.returncode == 1 and "2 not moved: the queue in which it died is not known" in again.stdout, again
    channel.connection.close()
    print(f"dead letters are back in their queue, {rate:.0f} per second")


def main() -> int:
    with Cluster() as cluster:
        channel = cluster.nodes[0].connect().channel()
        channel.exchange_declare(EXCHANGE, "x-delayed-message", durable=True, arguments={"x-delayed-type": "direct"})
        channel.queue_declare("due", durable=True)
        channel.queue_bind("due", EXCHANGE, "k")
        channel.queue_declare("parked", durable=True)
        arguments = {"x-delayed-retry-type": "all", "x-delayed-retry-min": HOUR,
                     "x-dead-letter-exchange": "", "x-dead-letter-routing-key": "parked"}
        channel.queue_declare("work", durable=True, arguments=arguments)
        channel.connection.close()
        for test in (waits, rests, goes_back):
            try:
                test(cluster)
            except (AssertionError, TimeoutError, *CONNECTION_ERRORS) as error:
                print(f"FAILED: {test.__name__}: {error!r}")
                return 1
    print("passed")
    return 0


if __name__ == "__main__":
    sys.exit(main())
