"""Failover drills with the archive, and with a cluster of the package warren-rabbitmq. tests/drills covers the package warren.

    failover.py BASE ARCHIVE WARREN_PACKAGE REPLACEMENT_PACKAGE
"""

import json
import pathlib
import re
import secrets
import shutil
import subprocess
import sys
from concurrent.futures import ThreadPoolExecutor

from tests.packages import install, replace
from tests.packages.machines import Machine, Machines, eventually

PASSWORD = "drill-password"
DRILL = "drill kill-leader --rate 200 --before 1s --after 1s --json"
# The host of a node is the process ID of its machine's init.
COMMANDS = """
kill = ["nsenter", "--target", "{host}", "--all", "systemctl", "kill", "--signal=KILL", "rabbitmq-server"]
start = ["nsenter", "--target", "{host}", "--all", "systemctl", "start", "--no-block", "rabbitmq-server"]

[hosts]
"""


def check(report: str) -> str:
    """Summarizes the JSON report of a drill that has passed, and checks that it had a load."""
    [drill] = json.loads(report)
    [run] = drill["runs"]
    assert run["delivered"] >= run["confirmed"] > 0, run
    return f"all {run['confirmed']} confirmed messages arrived"


def drill_archive(machine: Machine, archive: pathlib.Path) -> str:
    """Follows the manual's instructions, and drills a temporary cluster."""
    for file in (archive, archive.with_name("SHA256SUMS")):
        shutil.copy(file, machine.root / "root")
    machine.type(re.search(r"\n## Archive\n\n```sh\n(.*?)```", install.MANUAL.read_text(), re.DOTALL)[1])
    assert machine.last_line("command -v warren") == "/usr/local/bin/warren"
    machine.type(f"warren {DRILL} >report.json")
    machine.type("rm /usr/local/bin/warren*")
    return check(machine.type("cat report.json"))


def join(machines: list[Machine], packages: list[pathlib.Path]) -> None:
    """Builds a cluster with mirrored queues, as a script for RabbitMQ does."""
    cookie = secrets.token_hex(24)
    hosts = "".join(f"{machine.address} {machine.name}\n" for machine in machines)

    def prepare(machine: Machine) -> None:
        for package in packages:
            shutil.copy(package, machine.root / "root")
        (machine.root / "etc/hosts").write_text(f"127.0.0.1 localhost\n{hosts}")
        machine.type(replace.manual()[0], answers="y\n")
        machine.type(f"""
            systemctl stop rabbitmq-server
            echo -n {cookie} | install --owner rabbitmq --mode 400 /dev/stdin /var/lib/rabbitmq/.erlang.cookie
            systemctl start rabbitmq-server
            rabbitmq-plugins enable rabbitmq_management
        """)

    with ThreadPoolExecutor() as pool:
        list(pool.map(prepare, machines))
    first, *others = machines
    for machine in others:
        machine.type(f"rabbitmqctl stop_app && rabbitmqctl join_cluster rabbit@{first.name} && rabbitmqctl start_app")
    first.type(f"""
        rabbitmqctl await_online_nodes {len(machines)}
        rabbitmqctl add_user admin {PASSWORD}
        rabbitmqctl set_user_tags admin administrator
        rabbitmqctl set_permissions admin '.*' '.*' '.*'
        rabbitmqctl set_policy orders '^orders' '{{"ha-mode": "all"}}'
    """)


def drill_replacement(machines: list[Machine]) -> str:
    """Drills the cluster from outside its machines."""
    first = machines[0]
    commands = first.directory / "commands.toml"
    commands.write_text(COMMANDS + "".join(f'"rabbit@{machine.name}" = "{machine.init}"\n' for machine in machines))
    warren = first.root / "usr/bin/warren"
    login = ["--username", "admin", "--password", PASSWORD]
    nodes = [f"--node=http://{machine.address}:15672" for machine in machines]
    uris = [f"--uri=amqp://admin:{PASSWORD}@{machine.address}" for machine in machines]
    eventually("healthy", lambda: subprocess.run([warren, "status", "--strict", nodes[0], *login], check=False).returncode == 0)
    options = ["--policy", "orders", "--commands", commands, "--yes", *nodes, *uris, *login]
    return check(subprocess.check_output([warren, *DRILL.split(), *options], text=True))


def main():
    base, archive, *packages = map(pathlib.Path, sys.argv[1:])
    with Machines(base, ["192.168.1.11", "192.168.1.12", "192.168.1.13"]) as machines:
        print("the archive survives a failover:", drill_archive(machines[0], archive), flush=True)
        join(machines, packages)
        print("warren-rabbitmq survives a failover:", drill_replacement(machines), flush=True)


if __name__ == "__main__":
    main()
