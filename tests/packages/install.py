"""Three machines of bare Debian become a cluster by the lines of docs/getting-started/install.md; then
packages are upgraded, removed, installed again and purged, as on machines in use.

    install.py BASE PACKAGE LATER
"""

import json
import pathlib
import re
import shutil
import sys
import time
from concurrent.futures import ThreadPoolExecutor

from tests.packages.machines import Machine, Machines, eventually

MANUAL = pathlib.Path(__file__).resolve().parents[2] / "docs/getting-started/install.md"
MESSAGES = 100
# The number of connections that a node takes without further settings, and half as many files.
FILES = 15_000


def manual() -> list[str]:
    """The manual's commands: for one machine, then for each, then for any one."""
    section = re.search(r"\n## Install on three machines\n(.*?)\n##", MANUAL.read_text(), re.DOTALL)[1]
    first, each, last = re.findall(r"```sh\n(.*?)```", section, re.DOTALL)
    assert len((first + each + last).splitlines()) <= 10, "more than ten lines"
    return [first, each, last]


def queue(machine: Machine) -> dict:
    """The queue's row in `warren queues`, or nothing while the node does not respond."""
    asked = machine.ask("warren queues --json --name orders")
    return json.loads(asked.stdout)[0] if asked.returncode == 0 else {"in_sync": []}


def in_sync(machine: Machine, nodes: int = 3) -> None:
    eventually("in sync", lambda: len(queue(machine)["in_sync"]) == nodes)


def unit(machine: Machine, what: str) -> str:
    """A property of the unit."""
    return machine.last_line(f"systemctl show --value --property {what} warren")


def form(machines: list[Machine], package: pathlib.Path) -> None:
    """Follows the manual's instructions."""
    first, each, last = manual()
    machines[0].type(first)
    secret = (machines[0].root / "root/secret").read_text()

    def install(machine: Machine) -> None:
        shutil.copy(package, machine.root / "root")
        (machine.root / "root/secret").write_text(secret)
        machine.type(each.replace(f"--address {machines[0].address}", f"--address {machine.address}"), answers="y\n")

    with ThreadPoolExecutor() as pool:
        list(pool.map(install, machines))
    eventually("serving", lambda: "serving" in machines[0].ask("journalctl --unit warren").stdout)
    print(machines[0].type(last))
    in_sync(machines[0])
    machines[0].type("test -s /etc/ssl/certs/ca-certificates.crt")
    for machine in machines:
        journal = machine.type("journalctl --unit warren")
        assert "secret" not in journal, f"{machine.name} warns of the cluster's secret: {journal}"


def as_a_service(machine: Machine) -> None:
    """The node runs with the settings of its unit, and the unit is hardened."""
    assert not machine.type("systemd-analyze verify --man=no warren.service")
    machine.type("systemd-analyze security --threshold 20 --no-pager warren.service")
    pid = unit(machine, "MainPID")
    status = dict(line.split(":\t", 1) for line in machine.type(f"cat /proc/{pid}/status").splitlines())
    assert status["Uid"].split()[0] == machine.last_line("id -u warren") != "0", status
    assert int(status["CapEff"], 16) == int(status["CapBnd"], 16) == 0, status
    assert int(re.search(r"Max open files +(\d+)", machine.type(f"cat /proc/{pid}/limits"))[1]) >= FILES
    owners = machine.type("stat --format '%A %U %G %n' /etc/warren/* /var/lib/warren").splitlines()
    assert owners == [
        "-rw-r--r-- root root /etc/warren/policy.toml",
        "-rw-r----- root warren /etc/warren/secret",
        "drwxr-x--- root warren /etc/warren/secrets",
        "-rw-r----- root warren /etc/warren/warren.toml",
        "drwxr-x--- warren warren /var/lib/warren",
    ], owners
    machine.type(f"kill -9 {pid}")
    eventually("started again", lambda: unit(machine, "MainPID") not in ("0", pid))
    in_sync(machine)


def upgrade(machine: Machine, later: pathlib.Path) -> None:
    """An upgrade keeps the administrator's configuration and the node's data."""
    before = unit(machine, "MainPID")
    config = machine.type("cat /etc/warren/warren.toml")
    machine.type("rm warren_*.deb")
    shutil.copy(later, machine.root / "root")
    # Debian asks since both have changed the configuration; "n" keeps the administrator's.
    output = machine.type("apt install ./warren_*.deb", answers="n\n")
    assert "keep your currently-installed version" in output, output
    after = unit(machine, "MainPID")
    assert after not in ("0", before)
    assert machine.type(f"readlink /proc/{after}/exe") == "/usr/bin/warren\n"
    assert machine.type("cat /etc/warren/warren.toml") == config
    journal = machine.type("journalctl --unit warren")
    assert "Failed" not in journal and "become unavailable with this node" not in journal, journal
    in_sync(machine)


def remove(machine: Machine) -> None:
    """Removing the package keeps the data, and a reinstallation uses it."""
    output = machine.type("apt remove warren", answers="y\n")
    assert "stay in /var/lib/warren" in output, output
    assert unit(machine, "MainPID") == "0"
    machine.type("apt install ./warren_*.deb && systemctl enable --now warren", answers="y\n")
    in_sync(machine)


def purge(machine: Machine) -> None:
    """Purging the package leaves only the user."""
    output = machine.type("apt purge warren", answers="y\n")
    assert "removing Warren's messages" in output, output
    left = machine.type("find / -xdev -name '*warren*' ! -path '/root/*' ! -path '/var/log/*'")
    assert not left, left


def alone(machine: Machine) -> None:
    """The packaged configuration runs a single node for local clients."""

    def serves() -> bool:
        return machine.ask("amqp-declare-queue --queue own").returncode == 0

    output = machine.type("apt install ./warren_*.deb", answers="y\n")
    assert "waits for its configuration" in output, output
    assert unit(machine, "ActiveState") == "inactive"
    machine.type("systemctl enable --now warren")
    eventually("serving alone", serves)

    machine.type(r"sed -i 's/^\[amqp\]$/&\nlistn = 1/' /etc/warren/warren.toml")
    assert machine.ask("systemctl restart warren").returncode, "started with a mistake in its configuration"
    journal = machine.type("journalctl --unit warren --lines 20")
    assert re.search(r"warren.toml:\d+:\d+: .*listn: unknown key", journal), journal
    machine.type("sed -i '/^listn/d' /etc/warren/warren.toml && systemctl restart warren")
    eventually("serving again", serves)

    before = unit(machine, "MainPID")
    machine.type("systemctl kill --signal HUP warren")
    assert serves() and unit(machine, "MainPID") == before, "SIGHUP ends a node that has no policy file to read again"


def main():
    base, package, later = map(pathlib.Path, sys.argv[1:])
    began = time.monotonic()

    def done(what: str) -> None:
        print(f"{time.monotonic() - began:5.1f} s: {what}", flush=True)

    with Machines(base, ["192.168.1.11", "192.168.1.12", "192.168.1.13"]) as machines:
        done("three machines are up")
        form(machines, package)
        done("they are a cluster, and a queue has three copies")
        one, two, three = machines
        one.type(f"seq {MESSAGES} | amqp-publish --persistent --line-buffered --routing-key orders")
        as_a_service(two)
        done("a killed node is back")
        leader = next(machine for machine in machines if machine.name == queue(one)["leader"])
        upgrade(leader, later)
        done("the node that led the queue is upgraded")
        remove(three)
        done("a node is removed, and installed again")
        got = one.type(f"amqp-consume --queue orders --count {MESSAGES} cat")
        assert got.split() == [str(number + 1) for number in range(MESSAGES)], got
        done("all messages are there")
        purge(three)
        alone(three)
        done("a node is purged, and another one runs in its place")


if __name__ == "__main__":
    main()
