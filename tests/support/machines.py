"""Clusters with the configurations in deploy/nodes. Each node has its own network namespace on a bridge, so it can be
cut off from its peers but not from its clients. The bridge is in a private namespace that ends with this process."""

import contextlib
import os
import pathlib
import secrets
import signal
import subprocess
import sys

from tests.support.cluster import Cluster, Node, eventually, freeze

NODES = sorted((pathlib.Path(__file__).resolve().parents[2] / "deploy" / "nodes").glob("node-*.toml"))
# The subnet of the sample; a second cluster has the next.
SUBNET = "10.20.30."
# A MAC address that no device has.
UNUSED_MAC = "02:00:00:00:00:ff"
INSIDE = "WARREN_TEST_NETWORK"
# The exit status of `timeout`.
TIMED_OUT = 124
FAULTS = ("kill", "freeze", "partition")


def ip(*arguments: str) -> None:
    subprocess.run(["ip", *arguments], check=True)


def enter() -> bool:
    """Re-executes the script as root of private network and mount namespaces. Returns false if the system does not allow them."""
    if INSIDE not in os.environ:
        unshare = ["unshare", "--net", "--mount", *(["--map-root-user"] if os.geteuid() else [])]
        # `ip netns` stores the names of namespaces in /run.
        private = [*unshare, "sh", "-c", 'mount -t tmpfs tmpfs /run && "$@"', "sh"]
        if subprocess.run([*private, "ip", "netns", "add", "probe"], check=False, capture_output=True).returncode:
            return False
        os.environ[INSIDE] = "yes"
        sys.stdout.flush()
        os.execvp(private[0], [*private, sys.executable, *sys.argv])
    ip("link", "set", "lo", "up")
    ip("link", "add", "name", "lan", "type", "bridge")
    ip("addr", "add", "10.20.0.254/16", "dev", "lan")
    ip("link", "set", "lan", "up")
    return True


def add_host(space: str, address: str) -> None:
    """Creates a network namespace with this address on the bridge that `enter` has created."""
    ip("netns", "add", space)
    ip("link", "add", space, "type", "veth", "peer", "name", "eth0", "netns", space)
    ip("link", "set", space, "master", "lan", "up")
    ip("-n", space, "addr", "add", f"{address}/16", "dev", "eth0")
    for device in ("lo", "eth0"):
        ip("-n", space, "link", "set", device, "up")


class Machines(Cluster):
    """Three nodes with the configurations in deploy/nodes, except for the directories, the default user and the subnet."""

    def __init__(self, policy: str, name: str = "warren", subnet: str = SUBNET):
        super().__init__(nodes=0)
        self.name = name
        self.cut_off: list[tuple[Node, Node]] = []
        policies = self.data / "policy.toml"
        policies.write_text(policy)
        secret = self.data / "secret"
        secret.touch(0o600)
        secret.write_text(secrets.token_urlsafe(33))
        self.environment = {
            "WARREN_CLUSTER__SECRET_FILE": str(secret),
            "WARREN_CLUSTER__NAME": name, "WARREN_POLICY__FILE": str(policies), "WARREN_USERS__LOOPBACK_ONLY": "[]",
            "WARREN_USERS__DEFAULT_USER": "guest", "WARREN_USERS__DEFAULT_PASSWORD": "guest",
        }
        for sample in NODES:
            node = self.add(sample.read_text().replace(SUBNET, subnet))
            node.prefix = ["ip", "netns", "exec", self.space(node)]
            add_host(self.space(node), node.host)
            self.run(node)
        for node in self.nodes:
            eventually(f"{node.name} serving", lambda node=node: node.get("/health"))

    @staticmethod
    def space(node: Node) -> str:
        """The name of the node's network namespace, and of its veth device on the bridge."""
        return "n" + node.host.removeprefix("10.20.")

    def run(self, node: Node, **environment: str) -> None:
        paths = {"WARREN_NODE__DATA": str(node.directory / "data"), "WARREN_NODE__PID_FILE": str(node.directory / "pid")}
        super().run(node, **self.environment, **paths, **environment)

    def cut(self, node: Node) -> None:
        """Drops all packets between the node and its peers."""
        for other in self.others(node):
            for one, to in ((node, other), (other, node)):
                ip("-n", self.space(one), "neigh", "replace", to.host, "lladdr", UNUSED_MAC, "dev", "eth0", "nud", "permanent")
                self.cut_off.append((one, to))
        # A packet that arrives is either accepted or refused, so only a cut makes the attempt time out.
        probes = [subprocess.Popen([*one.prefix, "timeout", "0.2", "bash", "-c", f"exec 3<>/dev/tcp/{to.host}/{to.http_port}"])
                  for one, to in self.cut_off]
        assert {probe.wait() for probe in probes} == {TIMED_OUT}, f"{node.name} is not cut off"

    def heal(self) -> None:
        while self.cut_off:
            one, to = self.cut_off.pop()
            ip("-n", self.space(one), "neigh", "del", to.host, "dev", "eth0")

    def is_healthy(self) -> bool:
        return all(len(queue["in_sync"]) == len(self.nodes) for node in self.nodes for queue in node.get("/api/queues"))

    @contextlib.contextmanager
    def fault(self, kind: str, node: Node):
        """Applies one of `FAULTS` for the duration of a block."""
        pid = node.live_pid()
        begin, end = {
            "kill": (node.kill, lambda: self.run(node)),
            "freeze": (lambda: freeze(pid), lambda: os.kill(pid, signal.SIGCONT)),
            "partition": (lambda: self.cut(node), self.heal),
        }[kind]
        begin()
        try:
            yield
        finally:
            end()
