"""The steps that the memory tests share."""

import time
from collections.abc import Callable, Sequence

from tests.memory.clients import ERRORS, Amqp091, Client
from tests.memory.limited import LimitedCluster
from tests.support.cluster import NotYet, in_background

STREAM = {"x-queue-type": "stream"}
MAX_ATTEMPTS = 60


def names(prefix: str, count: int) -> list[str]:
    return [f"{prefix}-{number}" for number in range(count)]


def declare(cluster: LimitedCluster, queues: list[str], arguments: dict | None = None, exchange: str = "amq.fanout") -> None:
    """Declares queues, and binds each with the key `NAME.#`."""
    common = {"vhost": "/", "durable": True, "auto_delete": False, "arguments": arguments or {}}
    binding = {"vhost": "/", "source": exchange, "destination_type": "queue", "arguments": {}}
    for start in range(0, len(queues), 500):
        page = queues[start:start + 500]
        definitions = {"queues": [common | {"name": name} for name in page],
                       "bindings": [binding | {"destination": name, "routing_key": f"{name}.#"} for name in page]}
        cluster.nodes[0].put("/api/definitions", definitions, "POST")
    cluster.await_queues(queues)


def publish(cluster: LimitedCluster, exchange: str, keys: list[str], numbers: Sequence[int], size: int) -> None:
    def work() -> None:
        with Amqp091(next(iter(cluster.running)).port) as client:
            client.publish_all(exchange, keys, numbers, size)

    cluster.step(f"publish {len(keys) * len(numbers)} x {size} bytes", work)


def drain(cluster: LimitedCluster, queues: list[str], numbers: Sequence[int], size: int, **options) -> None:
    """Consumes from all queues at once. It times out if a message is lost."""

    def work(page: list[str]) -> None:
        with Amqp091(next(iter(cluster.running)).port) as client:
            client.drain(page, numbers, size, **options)

    consumers = [in_background(lambda at=at: work(queues[at:at + 250])) for at in range(0, len(queues), 250)]
    cluster.step("receive all confirmed messages", lambda: [it.result() for it in consumers])


def shovel(cluster: LimitedCluster, source: str, target: str, protocol: str = "amqp091", options: dict | None = None) -> None:
    value = {"src-protocol": protocol, "src-uri": "amqp://", "dest-uri": "amqp://", "dest-queue": target}
    value |= {"src-queue": source} if protocol == "amqp091" else {"src-address": f"/queues/{source}"}
    cluster.nodes[0].put(f"/api/parameters/shovel/%2F/{source}", {"value": value | (options or {})})


class Publishers:
    """Clients that each publish one message at the same time, and reconnect to `port()` until it is confirmed."""

    def __init__(self, protocol: type[Client], port: Callable[[], int], queue: str, count: int, size: int):
        self.is_stopped = False

        def work(number: int, client: Client | None) -> None:
            for attempt in range(MAX_ATTEMPTS + 1):
                try:
                    with client or protocol(port()) as connected:
                        return connected.publish(queue, number, size)
                except ERRORS:
                    client = None
                    time.sleep(1)
                    if self.is_stopped or attempt == MAX_ATTEMPTS:
                        raise

        clients = [protocol(port()) for _ in range(count)]
        self.futures = [in_background(lambda it=it: work(*it)) for it in enumerate(clients)]

    def __enter__(self):
        return self

    def __exit__(self, *_):
        self.is_stopped = True

    def have_confirms(self, count: int) -> bool:
        if (confirmed := len([it.result() for it in self.futures if it.done()])) < count:
            raise NotYet(f"{confirmed} confirms")
        return True
