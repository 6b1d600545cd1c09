"""Keeps queues on a given leader although one node is slow.

Callgrind stalls a node while it translates code or writes a dump. Gossip declares a node dead after about a second, which no
setting changes. Its queues then fail over, and do not return automatically.
"""

import time
from http import HTTPStatus

from tests.support.cluster import TIMEOUT, Cluster, Node, NotYet, eventually

# The controller logs this for a dead node, even if that node was only a mirror.
FAILURE = "nodes are down"
LOCAL_LEADER = {"x-queue-leader-locator": "client-local"}


class Placement:
    """All queues of a cluster, led by one node with all replicas in sync. Requests go to the first node."""

    def __init__(self, cluster: Cluster, leader: Node):
        self.nodes = cluster.nodes
        self.leader = leader
        self.restored: tuple[int, int] | None = None

    def restore(self) -> None:
        eventually(f"led by {self.leader.name}", self.try_restore, 2 * TIMEOUT)

    def is_intact(self) -> bool:
        """Whether the placement holds, and no failure or election was recorded since `restore`."""
        queues = self.nodes[0].get("/api/queues")
        return all(map(self.is_placed, queues)) and self.history(queues) == self.restored

    def has_failed(self) -> bool:
        """Whether a node has failed since `restore`. It reads only the logs, because a request would add to the node's counts."""
        return self.restored is None or self.failures() != self.restored[1]

    def try_restore(self) -> bool:
        queues = self.nodes[0].get("/api/queues")
        if misplaced := [it for it in queues if not self.is_placed(it)]:
            for queue in misplaced:
                if queue["leader"] != self.leader.name and self.leader.name in queue["in_sync"]:
                    self.hand_over(queue["name"])
            # Each listing is work for the slow node.
            time.sleep(0.3)
            raise NotYet({key: misplaced[0][key] for key in ("name", "state", "leader", "in_sync")})
        self.restored = self.history(queues)
        return True

    def hand_over(self, queue: str) -> None:
        body = {"action": "hand_over", "node": self.leader.name}
        if self.nodes[0].status("POST", f"/api/queues/%2F/{queue}/actions", body) == HTTPStatus.BAD_REQUEST:
            # Release 0.4.0 lacks this action. Queues are empty between rounds, so a new one is equivalent.
            with self.leader.channel() as channel:
                channel.queue_delete(queue)
                channel.queue_declare(queue, durable=True, arguments=LOCAL_LEADER)

    def is_placed(self, queue: dict) -> bool:
        return (queue["state"], queue["leader"], len(queue["in_sync"])) == ("running", self.leader.name, len(self.nodes))

    def history(self, queues: list[dict]) -> tuple[int, int]:
        return sum(it["epoch"] for it in queues), self.failures()

    def failures(self) -> int:
        return sum(node.log().count(FAILURE) for node in self.nodes)
