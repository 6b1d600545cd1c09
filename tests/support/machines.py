"""Clusters whose nodes are on machines of their own, as deploy/nodes has them: each in
a network namespace with the address that its file says, joined by a bridge. Nodes can
be cut off from each other and not from their clients. All of it is in a network that
this process alone has, and goes with it."""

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
# Where packets go that nobody is to get.
NOBODY = "02:00:00:00:00:ff"
INSIDE = "WARREN_TEST_NETWORK"
# The exit status of `timeout`.
TIMED_OUT = 124
FAULTS = ("kill", "freeze", "partition")


def ip(*arguments: str) -> None:
    subprocess.run(["ip", *arguments], check=True)


def enter() -> bool:
    """Runs the script again in a network of its own, in which it can make others; false
    if this system has none. A user who is not root is root there, as far as it goes."""
    if INSIDE not in os.environ:
        unshare = ["unshare", "--net", "--mount", *(["--map-root-user"] if os.geteuid() else [])]
        # `ip netns` names networks by files there.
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
    """Three nodes by the files of deploy/nodes as written, but for folders, the first
    user, and, of another than the first cluster, the subnet."""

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
        """The name of its network, and of the bridge's end of its wire."""
        return "n" + node.host.removeprefix("10.20.")

    def run(self, node: Node, **environment: str) -> None:
        folders = {"WARREN_NODE__DATA": str(node.folder / "data"), "WARREN_NODE__PID_FILE": str(node.folder / "pid")}
        super().run(node, **self.environment, **folders, **environment)

    def cut(self, node: Node) -> None:
        """No packet between that node and the others of its cluster."""
        for other in self.others(node):
            for one, to in ((node, other), (other, node)):
                ip("-n", self.space(one), "neigh", "replace", to.host, "lladdr", NOBODY, "dev", "eth0", "nud", "permanent")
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
