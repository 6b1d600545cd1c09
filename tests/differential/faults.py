"""Drains and kills Warren's nodes. One fault hits all programs that are running."""

import asyncio
import collections
import itertools
from collections.abc import Awaitable, Callable

from tests.differential.connection import TIMEOUT
from tests.differential.session import Broker
from tests.support.cluster import Cluster, Node

# Seconds for which a fault waits for further programs to request it.
GATHERING = 2
POLL_INTERVAL = 0.5


class Faults:
    """Programs continue as soon as their fault begins, so their next steps meet the handover or the failover."""

    def __init__(self, cluster: Cluster, broker: Broker) -> None:
        self.cluster = cluster
        self.broker = broker
        self.requests: dict[str, asyncio.Event] = {}
        self.is_requested = asyncio.Event()
        # The clients use the other nodes.
        self.victim = cluster.nodes[-1]
        self.drain_order = itertools.cycle(cluster.nodes[:-1])
        # For each kind of fault, their number and the number of replicated queues whose leader was hit.
        self.injected: collections.Counter[str] = collections.Counter()
        self.leaders_hit: collections.Counter[str] = collections.Counter()

    async def inject(self, kind: str) -> None:
        """Waits until the next `kill` or `drain` has begun."""
        has_begun = self.requests.setdefault(kind, asyncio.Event())
        self.is_requested.set()
        await has_begun.wait()

    async def serve(self) -> None:
        """Injects the requested faults one at a time, until it is cancelled."""
        while True:
            await self.is_requested.wait()
            await asyncio.sleep(GATHERING)
            kind = next(iter(self.requests))
            node = self.victim if kind == "kill" else next(self.drain_order)
            self.injected[kind] += 1
            self.leaders_hit[kind] += await self.leaders_on(node)
            has_begun = self.requests.pop(kind)
            if not self.requests:
                self.is_requested.clear()
            await (self.kill if kind == "kill" else self.drain)(node, has_begun)

    async def leaders_on(self, node: Node) -> int:
        queues = await self.broker.require("GET", "queues?columns=leader,in_sync")
        return sum(queue.get("leader") == node.name and len(queue.get("in_sync", [])) > 1 for queue in queues)

    async def kill(self, node: Node, has_begun: asyncio.Event) -> None:
        await asyncio.to_thread(node.kill)
        has_begun.set()
        await self.wait_until(f"{node.name} leads no queue", lambda: self.has_no_leaders(node))
        await asyncio.to_thread(self.cluster.up)
        await self.wait_for_replicas()

    async def drain(self, node: Node, has_begun: asyncio.Event) -> None:
        has_begun.set()
        await self.broker.require("PUT", f"nodes/{node.name}/drain", {})
        await self.wait_until(f"{node.name} leads no queue", lambda: self.has_no_leaders(node))
        await self.broker.require("DELETE", f"nodes/{node.name}/drain")
        await self.wait_for_replicas()

    async def has_no_leaders(self, node: Node) -> bool:
        return not await self.leaders_on(node)

    async def lagging_queues(self) -> set[tuple[str, str]]:
        queues = await self.broker.require("GET", "queues?columns=vhost,name,durable,exclusive,in_sync")
        replicated = [queue for queue in queues if queue["durable"] and not queue["exclusive"]]
        return {(queue["vhost"], queue["name"]) for queue in replicated if len(queue.get("in_sync", [])) < len(self.cluster.nodes)}

    async def wait_for_replicas(self) -> None:
        """The next kill must leave each queue a majority. Queues that are declared from now on start with all replicas."""
        lagging = await self.lagging_queues()

        async def have_caught_up() -> bool:
            lagging.intersection_update(await self.lagging_queues())
            return not lagging

        await self.wait_until("the replicas are in sync", have_caught_up)

    @staticmethod
    async def wait_until(what: str, condition: Callable[[], Awaitable[bool]]) -> None:
        for _ in range(int(TIMEOUT / POLL_INTERVAL)):
            await asyncio.sleep(POLL_INTERVAL)
            if await condition():
                return
        raise TimeoutError(f"timed out waiting until {what}")
