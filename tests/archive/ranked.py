"""A large backlog with a TTL, priorities and message groups."""

import contextlib
import itertools
import time
from collections.abc import Callable, Iterator

import pika
from tests.archive import backlogs
from tests.archive.load import MB
from tests.support.cluster import TIMEOUT, Node

ARGUMENTS = {"x-message-ttl": 86_400_000, "x-max-priority": 9, "x-message-groups": True}
# The groups take turns, and the first of them have a high priority.
GROUPS = 2_000
URGENT_GROUPS = 500
PREFETCH = 100


def is_urgent(number: int) -> bool:
    return number % GROUPS < URGENT_GROUPS


def fill(node: Node, queue: str, count: int, size: int) -> None:
    """Publishes numbered messages. Transactions confirm them in batches."""
    with node.channel(heartbeat=0) as channel:
        channel.tx_select()
        for number in range(count):
            headers = {"x-group-id": f"customer-{number % GROUPS}"}
            properties = pika.BasicProperties(delivery_mode=2, priority=9 if is_urgent(number) else 1, headers=headers)
            channel.basic_publish("", queue, backlogs.body(number, size), properties)
            if number % max(1, 2 * MB // size) == 0:
                channel.tx_commit()
        channel.tx_commit()


def peek(node: Node, queue: str, size: int) -> None:
    """Receives the first message, and returns it to the queue."""
    with node.channel() as channel:
        assert channel.basic_get(queue)[2] == backlogs.body(0, size)


def drain(node: Node, queue: str, count: int, size: int) -> float:
    """Checks that each message arrives once, by priority and in the order of its group. Returns the seconds."""
    began = time.monotonic()
    expected = list(range(GROUPS))
    with node.channel(heartbeat=0) as channel:
        channel.basic_qos(prefetch_count=PREFETCH)
        deliveries = channel.consume(queue, inactivity_timeout=TIMEOUT)
        urgent = sum(map(is_urgent, range(count)))
        for received, (method, _, content) in enumerate(itertools.islice(deliveries, count)):
            assert method, f"only {received} of {count} messages have arrived"
            [number] = backlogs.numbers([content], size)
            assert number == expected[number % GROUPS], f"message {number} has arrived instead of {expected[number % GROUPS]}"
            expected[number % GROUPS] += GROUPS
            # A low priority may pass while all urgent groups wait for the commit of an acknowledgement.
            assert not is_urgent(number) or received < 2 * urgent, f"urgent message {number} has followed {received} others"
            channel.basic_ack(method.delivery_tag)
        channel.cancel()
        assert channel.queue_declare(queue, passive=True).method.message_count == 0
    return time.monotonic() - began


@contextlib.contextmanager
def backlog(node: Node, prefix: str, count: int, size: int) -> Iterator[Callable[[], float]]:
    """Like `load.backlog`, for a queue with `ARGUMENTS`."""
    fill(node, f"{prefix}-0", count, size)
    yield lambda: drain(node, f"{prefix}-0", count, size)
