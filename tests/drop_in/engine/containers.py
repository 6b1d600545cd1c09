"""Containers on a bridge. The caller must be in a network namespace of its own, and acts as another host of the bridge."""

import contextlib
import dataclasses
import itertools
import os
import signal
import subprocess
from collections.abc import Callable, Sequence

from tests.support import cluster

from .filesystem import Path, Root, run, with_environment
from .images import Image

TIMEOUT = 120.0
SUBNET = "192.168.2"
IPV6_SUBNET = "fd00:2"
DOCKER_CAPABILITIES = ("chown", "dac_override", "fowner", "fsetid", "kill", "setgid", "setuid", "setpcap", "net_bind_service",
                       "net_raw", "sys_chroot", "mknod", "audit_write", "setfcap")
numbers = itertools.count(2)


def eventually(what: str, condition: Callable):
    """Waits until `condition` returns a true value, and returns that value."""
    return cluster.eventually(what, condition, TIMEOUT)


@dataclasses.dataclass(frozen=True)
class Mount:
    """A directory or file of the host in a container."""

    source: Path
    target: str
    read_only: bool = False
    # Docker fills an empty volume from the image, but not a mounted directory. Kubernetes fills neither.
    is_volume: bool = False


@dataclasses.dataclass
class Spec:
    """The options of `docker run`. None selects the image's value."""

    image: Image
    environment: dict[str, str] = dataclasses.field(default_factory=dict)
    mounts: list[Mount] = dataclasses.field(default_factory=list)
    # Written before the start, as `docker cp` does.
    files: dict[str, str] = dataclasses.field(default_factory=dict)
    entrypoint: Sequence[str] | None = None
    command: Sequence[str] | None = None
    health_check: Sequence[str] | None = None
    user: str | None = None
    groups: Sequence[int] = ()
    read_only: bool = False
    capabilities: Sequence[str] = DOCKER_CAPABILITIES
    no_new_privileges: bool = False


class Host:
    """The network and UTS namespaces of a container or a pod."""

    def __init__(self, network: "Network", hostname: str | None, aliases: Sequence[str]):
        number = next(numbers)
        self.network = network
        self.device = f"veth{number}"
        families = {4: (f"{SUBNET}.{number}", "/24"), 6: (f"{IPV6_SUBNET}::{number}", "/64 nodad")}
        self.addresses = [families[family][0] for family in network.families]
        self.address = self.addresses[0]
        self.hostname = hostname or os.urandom(6).hex()
        self.names = [self.hostname, *aliases]
        net = network.directory / f"net-{number}"
        uts = network.directory / f"uts-{number}"
        net.touch()
        uts.touch()
        run("unshare", f"--net={net}", f"--uts={uts}", "hostname", self.hostname)
        self.namespaces = (net, uts)
        self.enter = ["nsenter", f"--net={net}", f"--uts={uts}"]
        run("ip", "link", "add", self.device, "master", "lan", "up", "type", "veth", "peer", "name", "eth0", "netns", net)
        # Like Docker, disable IPv6 on a network without it.
        steps = ["echo 1 >/proc/sys/net/ipv6/conf/all/disable_ipv6"] * (6 not in network.families)
        steps += [f"ip addr add {''.join(families[family])} dev eth0" for family in network.families]
        run(*self.enter, "sh", "-ec", "; ".join([*steps, "ip link set lo up", "ip link set eth0 up"]))


class Network:
    """Hosts and their containers. A shared /etc/hosts replaces the engine's DNS server: a name resolves while its host exists."""

    def __init__(self, directory: Path):
        self.directory = directory
        self.hosts = []
        self.containers = []
        # The IP versions of the hosts that are added from now on.
        self.families = (4,)
        if subprocess.run(["ip", "link", "show", "lan"], capture_output=True, check=False).returncode:
            run("ip", "link", "add", "name", "lan", "up", "type", "bridge")
            run("ip", "addr", "add", f"{SUBNET}.1/24", "dev", "lan")
            run("ip", "addr", "add", f"{IPV6_SUBNET}::1/64", "dev", "lan", "nodad")
            run("ip", "link", "set", "lo", "up")
        (directory / "resolv.conf").write_text("nameserver 127.0.0.1\n")
        (directory / "host.conf").write_text("multi on\n")
        (directory / "hosts").touch()

    def add_host(self, hostname: str | None = None, aliases: Sequence[str] = ()) -> Host:
        """The default host name is random, like a container's ID."""
        self.hosts.append(Host(self, hostname, aliases))
        self.publish_names()
        return self.hosts[-1]

    def remove_host(self, host: Host) -> None:
        self.hosts.remove(host)
        self.publish_names()
        run("ip", "link", "delete", host.device)
        run("umount", *host.namespaces)

    def publish_names(self) -> None:
        lines = ["127.0.0.1 localhost", *(f"{address} {' '.join(host.names)}" for host in self.hosts for address in host.addresses)]
        # One write of a fixed size, so that a reader never sees a truncated file.
        with (self.directory / "hosts").open("r+") as file:
            file.write("\n".join(lines).ljust(4095) + "\n")

    def close(self) -> None:
        for container in self.containers:
            container.kill()
            container.root.unmount()
        for host in list(self.hosts):
            self.remove_host(host)


class Container:
    """A started container."""

    def __init__(self, host: Host, spec: Spec):
        self.host = host
        self.spec = spec
        self.address = host.address
        image = spec.image
        self.directory = host.network.directory / f"container-{len(host.network.containers)}"
        self.root = Root(image.layers, self.directory)
        self.mount()
        self.health_check = image.health_check if spec.health_check is None else spec.health_check
        # Replacing the entry point also discards the image's command.
        default = [*image.entrypoint, *image.command]
        command = [*(spec.entrypoint or image.entrypoint), *(spec.command or ())] if spec.entrypoint or spec.command else default
        with (self.directory / "log").open("w") as log:
            # Engines give a container pipes, which behave differently from files when they are reopened.
            self.logger = subprocess.Popen(["cat"], stdin=subprocess.PIPE, stdout=log)
        self.process = subprocess.Popen([*host.enter, *self.root.enter(), *self.as_user(), *command],
                                        stdin=subprocess.DEVNULL, stdout=self.logger.stdin, stderr=self.logger.stdin)
        self.logger.stdin.close()
        host.network.containers.append(self)

    def mount(self) -> None:
        spec = self.spec
        root = self.root
        for path, text in spec.files.items():
            (root / path).write_text(text)
        missing = set(spec.image.volumes) - {mount.target for mount in spec.mounts}
        anonymous = [Mount(self.directory / f"volume-{n}", target, is_volume=True) for n, target in enumerate(missing)]
        for mount in sorted([*spec.mounts, *anonymous], key=lambda mount: mount.target):
            if mount.is_volume:
                mount.source.mkdir(exist_ok=True)
                if (root / mount.target).is_dir() and not any(mount.source.iterdir()):
                    run("cp", "--archive", "--no-target-directory", root / mount.target, mount.source)
            root.bind(mount.source, mount.target, mount.read_only)
        (root / "/etc/hostname").write_text(f"{self.host.hostname}\n")
        for name in ("hosts", "host.conf", "resolv.conf"):
            if all(mount.target != f"/etc/{name}" for mount in spec.mounts):
                root.bind(self.host.network.directory / name, f"/etc/{name}", read_only=True)
        if spec.read_only:
            root.make_read_only()

    def as_user(self) -> list[str]:
        """The prefix that runs a command with the container's user, capabilities and environment."""
        spec = self.spec
        user, _, group = (spec.user or spec.image.user).partition(":")
        groups = ["--groups", ",".join(map(str, spec.groups))] if spec.groups else ["--clear-groups"]
        return ["/usr/bin/setpriv", "--reuid", user, "--regid", group or "0", *groups,
                "--bounding-set", ",+".join(["-all", *spec.capabilities]), *["--no-new-privs"] * spec.no_new_privileges,
                *with_environment({"HOSTNAME": self.host.hostname} | spec.image.environment | spec.environment)]

    def check_running(self) -> None:
        assert self.process.poll() is None, f"{self.host.hostname} exited with status {self.process.returncode}"

    def pid(self) -> int:
        """The container's first process, once it is in its root."""

        def entered() -> int | None:
            self.check_running()
            pid = Path(f"/proc/{self.process.pid}/task/{self.process.pid}/children").read_text().strip()
            return int(pid) if pid and Path(f"/proc/{pid}/root/proc/1").exists() and not os.path.samefile(f"/proc/{pid}/root", "/") else None

        return eventually("the first process starts", entered)

    def user(self) -> int:
        """The UID of the first process."""
        return int(Path(f"/proc/{self.pid()}/status").read_text().split("\nUid:")[1].split()[0])

    def try_exec(self, *command: str) -> subprocess.CompletedProcess:
        """`docker exec`, which bypasses the entry point."""
        inside = ["nsenter", "--target", str(self.pid()), "--mount", "--pid", "--ipc", "--net", "--uts", "--root", "--wd"]
        return subprocess.run([*inside, *self.as_user(), *command], stdin=subprocess.DEVNULL, stdout=subprocess.PIPE,
                              stderr=subprocess.STDOUT, text=True, timeout=TIMEOUT, check=False)

    def exec(self, *command: str) -> str:
        """The output of a command that must succeed."""
        done = self.try_exec(*command)
        assert done.returncode == 0, f"{' '.join(command)} exited with status {done.returncode}:\n{done.stdout}"
        return done.stdout

    def log(self) -> str:
        return (self.directory / "log").read_text(errors="replace")

    def wait_for_log(self, text: str) -> None:
        eventually(f"the log has {text!r}", lambda: text in self.log() or self.check_running())

    def wait_until_healthy(self) -> None:
        assert self.health_check, "the container has no health check"
        try:
            eventually(f"{self.host.hostname} is healthy", lambda: self.try_exec(*self.health_check).returncode == 0)
        except TimeoutError:
            self.exec(*self.health_check)

    def wait(self) -> int:
        """The exit status. The log is complete afterwards."""
        status = self.process.wait(TIMEOUT)
        self.logger.wait(TIMEOUT)
        return status

    def stop(self) -> None:
        """`docker stop`. The process must handle the signal and exit cleanly."""
        os.kill(self.pid(), signal.SIGTERM)
        assert (status := self.wait()) == 0, f"{self.host.hostname} stopped with status {status}"

    def kill(self) -> None:
        """`docker kill`."""
        if self.process.poll() is None:
            # The container may exit at any moment.
            with contextlib.suppress(AssertionError, OSError):
                os.kill(self.pid(), signal.SIGKILL)
        self.wait()
