"""The package warren-rabbitmq on a machine without RabbitMQ, and in place of a package named rabbitmq-server.

    replace.py BASE WARREN_PACKAGE REPLACEMENT_PACKAGE
"""

import pathlib
import re
import shutil
import sys

from tests.packages.machines import Machine, Machines, eventually

MANUAL = pathlib.Path(__file__).resolve().parents[2] / "docs/getting-started/drop-in.md"
URL = "--url amqp://shop:secret@localhost/shop"
# Stands in for RabbitMQ's package, with a file that both packages have and a node's data. Another package depends on it.
STAND_IN = r"""
package() {
    mkdir -p $1/DEBIAN
    printf 'Package: %s\nVersion: 3.10\nArchitecture: all\nMaintainer: test\nDescription: test\nDepends: %s\n' "$@" >$1/DEBIAN/control
    dpkg-deb --build $1
}
mkdir -p rabbitmq-server/{DEBIAN,usr/sbin,etc/logrotate.d}
touch rabbitmq-server/{usr/sbin/rabbitmqctl,etc/logrotate.d/rabbitmq-server}
echo /etc/logrotate.d/rabbitmq-server >rabbitmq-server/DEBIAN/conffiles
printf '#!/bin/sh\n' | install /dev/stdin rabbitmq-server/DEBIAN/postrm
package rabbitmq-server adduser
package application 'rabbitmq-server (>= 3.8)'
dpkg --install rabbitmq-server.deb application.deb
data=/var/lib/rabbitmq/mnesia/rabbit@$(hostname)
mkdir -p $data/msg_stores/vhosts
echo schema >$data/schema.DAT
echo "{['rabbit@$(hostname)'],['rabbit@$(hostname)']}." >$data/cluster_nodes.config
chown -R rabbitmq: /var/lib/rabbitmq
echo started | install --mode 640 /dev/stdin /var/log/rabbitmq/rabbitmq-server.log
"""


def manual() -> list[str]:
    """The commands that install the packages, and those that select a new data directory."""
    section = re.search(r"\n## Debian package\n(.*?)\n## ", MANUAL.read_text(), re.DOTALL)[1]
    return re.findall(r"```sh\n(.*?)```", section, re.DOTALL)


def unit(machine: Machine, name: str) -> str:
    return machine.last_line(f"systemctl show --value --property {name} rabbitmq-server")


def provision(machine: Machine) -> None:
    """A script for RabbitMQ, which does not wait for the node."""
    machine.type(f"""
        rabbitmq-diagnostics -q check_running
        rabbitmq-plugins enable rabbitmq_management
        rabbitmqctl add_vhost shop
        rabbitmqctl add_user shop secret
        rabbitmqctl set_permissions -p shop shop '.*' '.*' '.*'
        amqp-declare-queue {URL} --durable --queue orders
        amqp-publish {URL} --persistent --routing-key orders --body kept
    """)
    eventually("queued", lambda: "orders\t1" in machine.type("rabbitmqctl list_queues -p shop name messages"))


def install_fresh(machine: Machine, install: str) -> None:
    """The service starts with the installation, and restarts with the configuration in /etc/rabbitmq."""
    machine.type("apt install --yes amqp-tools")
    output = machine.type(install, answers="y\n")
    assert "Warning" not in output and "Warren waits" not in output, output
    assert (unit(machine, "ActiveState"), unit(machine, "UnitFileState")) == ("active", "enabled")
    assert machine.last_line(f"stat --format %U /proc/{unit(machine, 'MainPID')}") == "rabbitmq"
    assert not machine.type("systemd-analyze verify --man=no rabbitmq-server.service")
    provision(machine)
    machine.type("amqp-declare-queue --url amqp://127.0.0.1 --queue local")
    assert machine.ask(f"amqp-declare-queue --url amqp://{machine.address} --queue remote").returncode, "guest connects remotely"
    assert machine.ask("runuser --user nobody -- /usr/sbin/rabbitmqctl list_users").returncode, "any user controls the node"
    machine.type("grep 'Server startup complete' /var/log/rabbitmq/*.log")

    machine.type("echo 'listeners.tcp.default = many' >/etc/rabbitmq/rabbitmq.conf")
    assert machine.ask("systemctl restart rabbitmq-server").returncode, "started with an invalid configuration"
    eventually("logged", lambda: "rabbitmq.conf:1" in machine.type("journalctl --unit rabbitmq-server"))
    machine.type("echo 'listeners.tcp.1 = 5680' >/etc/rabbitmq/rabbitmq.conf && systemctl restart rabbitmq-server")
    assert machine.type(f"amqp-get {URL.replace('localhost', 'localhost:5680')} --queue orders") == "kept"

    machine.type("rabbitmqctl stop")
    eventually("stopped", lambda: unit(machine, "ActiveState") == "inactive")
    machine.type("rabbitmq-server -detached && rabbitmqctl await_startup && rabbitmqctl shutdown")
    assert not machine.type("find /var/lib/rabbitmq /var/log/rabbitmq ! -user rabbitmq"), "root has started the node as root"


def replace(machine: Machine, install: str, new_directory: str) -> None:
    """RabbitMQ's data is refused, and survives everything up to a purge."""
    machine.type("apt purge --yes warren-rabbitmq && test -e /etc/rabbitmq/rabbitmq.conf")
    machine.type("rm -r /etc/rabbitmq/* /var/lib/rabbitmq/mnesia")
    machine.type(STAND_IN)
    checksums = "find /var/lib/rabbitmq/mnesia -type f -exec sha256sum {} + | sort"
    before = machine.type(checksums)

    assert "do not purge rabbitmq-server" in machine.type(install, answers="y\n")
    assert machine.last_line("dpkg-query --show --showformat '${db:Status-Status}' application") == "installed"
    assert unit(machine, "ActiveState") != "active"
    eventually("refused", lambda: "warren migrate" in machine.type("journalctl --unit rabbitmq-server"))
    machine.type(new_directory)
    provision(machine)
    machine.type("logrotate --force /etc/logrotate.d/rabbitmq-server && ls /var/log/rabbitmq/rabbitmq-server.log.1.gz")

    machine.type("apt purge --yes warren-rabbitmq warren")
    assert unit(machine, "MainPID") == "0"
    assert machine.type(checksums) == before


def main():
    base, *packages = map(pathlib.Path, sys.argv[1:])
    install, new_directory = manual()
    with Machines(base, ["192.168.1.11"]) as [machine]:
        for package in packages:
            shutil.copy(package, machine.root / "root")
        install_fresh(machine, install)
        print("warren-rabbitmq runs a script and a configuration for RabbitMQ", flush=True)
        replace(machine, install, new_directory)
        print("warren-rabbitmq replaces rabbitmq-server, and keeps its data", flush=True)


if __name__ == "__main__":
    main()
