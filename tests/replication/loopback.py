"""A node keeps gossiping if a firewall drops the datagrams between its own sockets, which encode and decode gossip."""

import ctypes
import re
import subprocess

from tests.support.cluster import Cluster, Node, eventually, skipped

CLONE_NEWNET = 0x4000_0000
# More datagrams than one round sends.
SEVERAL_ROUNDS = 20


def run(command: str) -> str:
    return subprocess.run(command.split(), check=True, stdout=subprocess.PIPE, text=True).stdout


def udp_ports(node: Node, state: str) -> list[str]:
    """The ports at both ends of the node's sockets in this state."""
    lines = [line for line in run(f"ss -Hunp state {state}").splitlines() if f"pid={node.pid}," in line]
    return re.findall(r":(\d+) ", " ".join(lines))


def codec_ports(node: Node) -> list[str]:
    """The port of the node's only connected UDP socket, and of its peer."""
    return eventually("connected", lambda: udp_ports(node, "established"))


def await_datagrams(what: str, chain: str, rule: str, count: int) -> None:
    """Applies a firewall rule until it has matched this many datagrams."""
    run(f"iptables --append {chain} --protocol udp {rule}")
    eventually(what, lambda: int(run(f"iptables --list {chain} 1 --verbose --exact --numeric").split()[0]) >= count)
    run(f"iptables --flush {chain}")


def main() -> None:
    if ctypes.CDLL(None).unshare(CLONE_NEWNET) != 0:
        skipped("loopback", "it needs a network namespace")
        return
    run("ip link set lo up")
    with Cluster() as cluster:
        node = cluster.nodes[0]
        (gossip,) = set(udp_ports(node, "closed")) - set(codec_ports(node))
        # A datagram that INPUT drops is lost silently. OUTPUT makes the system call fail.
        for chain in ("INPUT", "OUTPUT"):
            for end in (0, 1):
                port = codec_ports(node)[end]
                await_datagrams("dropped", chain, f"--dport {port} --jump DROP", 1)
                eventually("using new sockets", lambda port=port: port not in codec_ports(node))
                await_datagrams(f"gossiping after a loss in {chain}", "OUTPUT", f"--sport {gossip}", SEVERAL_ROUNDS)
        node.declare("after")


if __name__ == "__main__":
    main()
