"""Minimal Debian machines, each of which runs systemd in its own namespaces. The caller must be in private network and
PID namespaces, so that the machines terminate with it."""

import os
import pathlib
import subprocess
import tempfile
import time

TIMEOUT = 60.0
PATH = "/usr/local/sbin:/usr/local/bin:/usr/sbin:/usr/bin:/sbin:/bin"


def run(*command: str | pathlib.Path) -> None:
    """Runs a command outside the machines."""
    subprocess.run(command, check=True)


def eventually(what: str, look, timeout: float = TIMEOUT):
    """Polls `look` until it returns a true value. Unlike tests.support.cluster, this module must work without pika."""
    deadline = time.monotonic() + timeout
    while not (found := look()):
        if time.monotonic() > deadline:
            raise TimeoutError(f"not {what} after {timeout} s")
        time.sleep(0.1)
    return found


class Machine:
    """A machine whose changes to the file system are stored in a temporary directory."""

    def __init__(self, base: pathlib.Path, directory: pathlib.Path, name: str, address: str):
        self.name = name
        self.address = address
        self.directory = directory / name
        self.directory.mkdir()
        self.group = directory / "groups" / f"warren-test-{os.path.basename(directory)}-{name}"
        self.group.mkdir()
        spaces = ["--mount", "--pid", "--uts", "--ipc", "--net", "--cgroup", "--fork", "--kill-child"]
        boot = pathlib.Path(__file__).with_name("boot.sh")
        self.process = subprocess.Popen(
            ["bash", "-c", 'echo $$ >"$0/cgroup.procs" && exec unshare "$@"', self.group, *spaces, boot, base, self.directory, name],
            stdin=subprocess.DEVNULL)
        children = pathlib.Path(f"/proc/{self.process.pid}/task/{self.process.pid}/children")
        self.init = eventually(f"{name} there", lambda: children.read_text().strip())
        self.root = pathlib.Path(f"/proc/{self.init}/root")
        eventually(f"{name} on its own file system", (self.root / "run/outside").exists)
        self.wire()
        eventually(f"{name} up", lambda: self.last_line("systemctl is-system-running") == "running")

    def wire(self) -> None:
        """Connects it to the bridge."""
        run("ip", "link", "add", self.name, "type", "veth", "peer", "name", "eth0", "netns", self.init)
        run("ip", "link", "set", self.name, "master", "lan", "up")
        inside = ["nsenter", "--target", self.init, "--net", "ip"]
        run(*inside, "addr", "add", f"{self.address}/24", "dev", "eth0")
        for device in ("lo", "eth0"):
            run(*inside, "link", "set", device, "up")

    def ask(self, lines: str, answers: str = "") -> subprocess.CompletedProcess:
        """Runs shell commands as root, with `answers` as their input."""
        inside = ["nsenter", "--target", self.init, "--all"]
        clean = ["env", "--ignore-environment", f"PATH={PATH}", "HOME=/root", "TERM=dumb", "LANG=C.UTF-8"]
        return subprocess.run([*inside, *clean, "bash", "-e", "-c", f"cd\n{lines}"], input=answers, check=False, text=True,
                              stdout=subprocess.PIPE, stderr=subprocess.STDOUT)

    def type(self, lines: str, answers: str = "") -> str:
        """Runs commands that must succeed, and returns their output."""
        done = self.ask(lines, answers)
        assert done.returncode == 0, f"{self.name}: {lines}\n{done.stdout}\nended with {done.returncode}"
        return done.stdout

    def last_line(self, lines: str) -> str:
        """The last line of the commands' output, whether or not they succeed."""
        return (self.ask(lines).stdout.splitlines() or [""])[-1]

    def stop(self) -> None:
        """Kills the machine without a shutdown."""
        self.process.kill()
        self.process.wait()
        eventually("gone", lambda: not (self.group / "cgroup.procs").read_text() and not self.populated())
        for group, _, _ in os.walk(self.group, topdown=False):
            os.rmdir(group)

    def populated(self) -> bool:
        """Whether any process of it is left."""
        return "populated 1" in (self.group / "cgroup.events").read_text()


class Machines:
    """One machine for each address of a /24 subnet. `with` starts and stops them."""

    def __init__(self, base: pathlib.Path, addresses: list[str]):
        self.directory = tempfile.TemporaryDirectory(prefix="warren-packages-")
        self.base = base
        self.addresses = addresses
        self.all = []

    def __enter__(self) -> list[Machine]:
        directory = pathlib.Path(self.directory.name)
        (directory / "groups").mkdir()
        run("mount", "-t", "cgroup2", "cgroup2", directory / "groups")
        run("ip", "link", "add", "name", "lan", "type", "bridge")
        run("ip", "addr", "add", f"{self.addresses[0].rsplit('.', 1)[0]}.254/24", "dev", "lan")
        run("ip", "link", "set", "lan", "up")
        for number, address in enumerate(self.addresses, 1):
            self.all.append(Machine(self.base, directory, f"node-{number}", address))
        return self.all

    def __exit__(self, kind, *_):
        for machine in self.all if kind else ():
            print(f"--- the end of {machine.name}'s journal", machine.ask("journalctl --lines 40").stdout, sep="\n")
        for machine in self.all:
            machine.stop()
        run("umount", pathlib.Path(self.directory.name) / "groups")
        self.directory.cleanup()
