"""Runs the image as kolla-ansible does: no command, a mounted config.json, a bootstrap container, and the host's network."""

import shutil

from tests.drop_in.engine.containers import Container, Host, Mount, Spec
from tests.drop_in.support import HERE, RABBITMQ, builder

COOKIE = "q8WmZ3vTn6KcR1xLp9HdY4sGb7FjA2eUo5NiC0tX"
LOGIN = ("admin", "from-the-playbook")


class Controller:
    """A machine with the configuration directory and the volumes of the service."""

    def __init__(self, host: Host):
        self.host = host
        directory = host.network.directory / host.hostname
        self.config = directory / "config"
        self.data = directory / "data"
        self.logs = directory / "logs"
        shutil.copytree(HERE / "setups/kolla", self.config)

    def run(self, *command: str, **environment: str) -> Container:
        mounts = [Mount(self.config, "/var/lib/kolla/config_files", read_only=True),
                  Mount(self.data, "/var/lib/rabbitmq", is_volume=True), Mount(self.logs, "/var/log/kolla", is_volume=True)]
        variables = {"KOLLA_CONFIG_STRATEGY": "COPY_ALWAYS", "RABBITMQ_CLUSTER_COOKIE": COOKIE} | environment
        return Container(self.host, Spec(builder().images[RABBITMQ], variables, mounts, command=command,
                                         health_check=["sh", "-c", "healthcheck_rabbitmq"]))

    def bootstrap(self) -> None:
        assert self.run(KOLLA_BOOTSTRAP="").wait() == 0, "the bootstrap failed"

    def start(self) -> Container:
        node = self.run()
        node.exec("rabbitmqctl", "wait", "--timeout", "60", "/var/lib/rabbitmq/mnesia/rabbitmq.pid")
        return node
