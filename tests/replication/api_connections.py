"""The HTTP API discards a connection to another node that a network fault has broken, so that the next request succeeds."""

import ctypes
import tomllib

from tests.replication.loopback import CLONE_NEWNET, run
from tests.support.cluster import Cluster, Node, eventually, in_background, skipped

QUEUE = "orders"


def browse(node: Node) -> int:
    """The status of a request that only the queue's leader can answer."""
    return node.status("GET", f"/api/queues/%2F/{QUEUE}/messages")


def peer_port(node: Node) -> str:
    return tomllib.loads((node.directory / "config.toml").read_text())["peer"]["listen"].rsplit(":", 1)[1]


def connections(node: Node, leader: Node, state: str) -> set[str]:
    """The local ports of the node's connections to the leader's replication port."""
    lines = run(f"ss -Htnp state {state} dport = :{peer_port(leader)}").splitlines()
    return {line.split()[2].rsplit(":", 1)[1] for line in lines if f"pid={node.pid}," in line}


def is_established(condition: str) -> bool:
    return bool(run(f"ss -Htn state established {condition}"))


def drop(rule: str) -> None:
    run(f"iptables --append INPUT --protocol tcp {rule} --jump DROP")


def repair() -> None:
    run("iptables --flush INPUT")


def cut_the_connection(node: Node, leader: Node) -> str:
    """Opens the API's connection, drops its packets from then on, and returns its local port."""
    others = connections(node, leader, "established")
    assert browse(node) == 200
    (port,) = connections(node, leader, "established") - others
    drop(f"--sport {port}")
    drop(f"--dport {port}")
    return port


def cut_an_idle_connection(node: Node, leader: Node) -> None:
    port = cut_the_connection(node, leader)
    eventually("closed by the leader", lambda: not is_established(f"dport = :{port}"))
    eventually("closed by the node", lambda: not is_established(f"sport = :{port}"))
    repair()
    assert browse(node) == 200


def ask_on_a_broken_connection(node: Node, leader: Node) -> None:
    port = cut_the_connection(node, leader)
    assert is_established(f"sport = :{port}"), "the node has noticed the fault before the request"
    assert browse(node) == 200
    repair()


def abandon_an_attempt_to_connect(node: Node, leader: Node) -> None:
    """The second request starts to connect when the first has failed, and times out before that attempt does."""
    drop(f"--dport {peer_port(leader)} --syn")
    first = in_background(lambda: browse(node))
    eventually("connecting", lambda: connections(node, leader, "syn-sent"))
    assert (browse(node), first.result()) == (503, 503)
    eventually("no longer connecting", lambda: not connections(node, leader, "syn-sent"))
    repair()
    assert browse(node) == 200


def main() -> None:
    if ctypes.CDLL(None).unshare(CLONE_NEWNET) != 0:
        skipped("api_connections", "it needs a network namespace")
        return
    run("ip link set lo up")
    for fault in (cut_an_idle_connection, ask_on_a_broken_connection, abandon_an_attempt_to_connect):
        with Cluster() as cluster:
            cluster.nodes[0].declare(QUEUE, {"x-queue-type": "quorum"})
            leader = cluster.leader_of(QUEUE)
            # The first node has already connected to the others, to describe the queue.
            node = next(it for it in cluster.nodes[1:] if it is not leader)
            fault(node, leader)


if __name__ == "__main__":
    main()
