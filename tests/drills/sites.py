"""Two sites of three Debian machines each. They run the package, with TLS and an administrator's login."""

import contextlib
import json
import os
import pathlib
import secrets
import shutil
import subprocess
import tempfile
from concurrent.futures import ThreadPoolExecutor

from tests.packages.machines import Machine, Machines, run
from tests.support.certificates import Authority
from tests.support.cluster import TIMEOUT, WARREN, eventually

ADDRESSES = [f"192.168.1.{number}" for number in range(11, 17)]
# The address of the test itself on the machines' bridge.
OPERATOR = "192.168.1.254"
USER = "admin"
PASSWORD = "drill-password"
AUTHORITIES = "/etc/warren/secrets/authority.pem"

# The machines have no sshd, sudo or nft, so this enters their namespaces instead. It records each command.
SSH = """#!/bin/sh
# Usage: ssh -o OPTION HOST COMMAND
echo "$3 $4" >>"${0%/*}/commands.log"
case $4 in "sudo nft "*) spaces=--net ;; *) spaces=--all ;; esac
exec nsenter --target "$(cat "${0%/*}/$3")" $spaces sh -c "${4#sudo }"
"""


class Site:
    """A cluster whose nodes are named node-1 to node-3."""

    def __init__(self, name: str, machines: list[Machine], directory: pathlib.Path):
        self.name = name
        self.directory = directory
        self.secret = secrets.token_urlsafe(33)
        self.machines = {f"node-{number}": machine for number, machine in enumerate(machines, 1)}
        self.urls = [f"https://{machine.address}:15672" for machine in machines]
        self.uris = [f"amqp://{USER}:{PASSWORD}@{machine.address}" for machine in machines]
        self.environment = os.environ | {
            "PATH": f"{directory}:{os.environ['PATH']}", "WARREN_AUTHORITIES": str(directory / "authority.pem"),
            "WARREN_USERNAME": USER, "WARREN_PASSWORD_FILE": str(directory / "password"),
        }

    def install(self, node: str) -> None:
        machine = self.machines[node]
        files = ("authority.pem", "server.pem", "server-key.pem")
        for file in (os.environ["PACKAGE"], *(self.directory / name for name in files)):
            shutil.copy(file, machine.root / "root")
        (machine.root / "root/secret").write_text(self.secret)
        settings = {
            "CLUSTER__NAME": self.name, "USERS__DEFAULT_USER": USER, "USERS__DEFAULT_PASSWORD": PASSWORD,
            "TLS__LISTEN": f"{machine.address}:5671",
        }
        for section in ("TLS", "HTTP"):
            settings[f"{section}__CERTIFICATE"] = "/etc/warren/secrets/server.pem"
            settings[f"{section}__KEY"] = "/etc/warren/secrets/server-key.pem"
        (overrides := machine.root / "etc/systemd/system/warren.service.d").mkdir()
        (overrides / "test.conf").write_text("[Service]\n" + "".join(f"Environment=WARREN_{key}={value}\n" for key, value in settings.items()))
        nodes = ",".join(each.address for each in self.machines.values())
        machine.type(f"""apt-get install --yes ./warren_*.deb
            install --group warren --mode 640 {" ".join(files)} /etc/warren/secrets
            warren init --name {node} --address {machine.address} --nodes {nodes} --secret secret
            systemctl enable --now warren""")

    def attempt(self, *arguments) -> subprocess.CompletedProcess:
        """Runs a `warren` command against the first node."""
        return subprocess.run([WARREN, *arguments, "--node", self.urls[0]], env=self.environment, check=False, text=True,
                              stdin=subprocess.DEVNULL, capture_output=True, timeout=5 * TIMEOUT)

    def warren(self, *arguments) -> str:
        """Runs a `warren` command that must succeed, and returns its output."""
        done = self.attempt(*arguments)
        assert done.returncode == 0, f"{arguments} at {self.name}:\n{done.stderr}{done.stdout}"
        return done.stdout

    def report(self, *arguments):
        return json.loads(self.warren(*arguments, "--json"))

    def apply(self, policies: str) -> None:
        """Replaces the policies with those in the text of a policy file."""
        (file := self.directory / "policies.toml").write_text(policies)
        self.warren("policy", "apply", file)

    def is_healthy(self) -> bool:
        return self.attempt("status", "--strict").returncode == 0

    def objects(self) -> list[str]:
        """The names of the queues and of the declared exchanges."""
        definitions = json.loads(self.warren("definitions", "export"))
        return [each["name"] for each in self.report("queues") + definitions["exchanges"]]


@contextlib.contextmanager
def two_sites():
    with tempfile.TemporaryDirectory() as name, Machines(pathlib.Path(os.environ["DEBIAN"]), ADDRESSES) as machines:
        run("ip", "link", "set", "lo", "up")
        directory = pathlib.Path(name)
        Authority(directory).sign("server", "/CN=warren", ",".join(f"IP:{address}" for address in (*ADDRESSES, OPERATOR)))
        (directory / "password").write_text(PASSWORD)
        (directory / "ssh").write_text(SSH)
        (directory / "ssh").chmod(0o755)
        for machine in machines:
            (directory / machine.address).write_text(machine.init)
        sites = Site("berlin", machines[:3], directory), Site("paris", machines[3:], directory)
        with ThreadPoolExecutor() as pool:
            for installation in [pool.submit(site.install, node) for site in sites for node in site.machines]:
                installation.result()
        for site in sites:
            eventually(f"healthy: {site.name}", site.is_healthy)
        yield sites
        for machine in machines:
            journal = machine.type("journalctl --unit warren")
            assert "panicked" not in journal, journal
