"""A distributed worker of Kafka Connect continues after the death of the node that leads its config topic."""

import json
import pathlib
import subprocess
import tempfile
import unittest
import urllib.request

from confluent_kafka.admin import NewTopic
from tests.kafka.harness import HERE, KafkaCluster, java, read_to_end
from tests.kafka.source import client, retried
from tests.support.cluster import TIMEOUT, free_port

START_TIMEOUT = 300
CONVERTER = "org.apache.kafka.connect.converters.ByteArrayConverter"


class Connect(unittest.TestCase):
    def start_cluster(self):
        return KafkaCluster()

    def kill_node(self) -> None:
        self.cluster.leader("config").kill()

    def start_worker(self, exactly_once: str) -> None:
        directory = pathlib.Path(self.enterContext(tempfile.TemporaryDirectory()))
        self.url = f"http://127.0.0.1:{free_port()}"
        (directory / "worker.properties").write_text("\n".join([
            f"bootstrap.servers={self.cluster.bootstrap}", "group.id=connect", f"listeners={self.url}", "plugin.discovery=service_load",
            f"key.converter={CONVERTER}", f"value.converter={CONVERTER}", f"exactly.once.source.support={exactly_once}",
            "offset.storage.partitions=6", "status.storage.partitions=1", "scheduled.rebalance.max.delay.ms=0",
            # A worker that waits for the dead node would recover after this timeout.
            "default.api.timeout.ms=600000",
            *(f"{kind}.storage.topic={kind}" for kind in ("config", "offset", "status"))]))
        worker = subprocess.Popen(
            java("org.apache.kafka.connect.cli.ConnectDistributed", directory / "worker.properties", pom=HERE / "mirror" / "pom.xml"))
        self.addCleanup(worker.wait)
        self.addCleanup(worker.kill)

    def succeeds(self, method: str, path: str, body: dict | None = None) -> bool:
        request = urllib.request.Request(self.url + path, body and json.dumps(body).encode(), {"Content-Type": "application/json"}, method=method)
        try:
            with urllib.request.urlopen(request, timeout=TIMEOUT):
                return True
        except OSError:
            return False

    def run_connector(self, name: str, timeout: float) -> None:
        """Creates a source connector, and waits for its records and its offsets."""
        config = {"connector.class": "org.apache.kafka.connect.mirror.MirrorHeartbeatConnector", "source.cluster.alias": name,
                  "target.cluster.bootstrap.servers": self.cluster.bootstrap}
        retried(f"{name}: created", lambda: self.succeeds("PUT", f"/connectors/{name}/config", config), timeout)
        retried(f"{name}: producing", lambda: self.count(name), timeout)
        retried(f"{name}: reading offsets", lambda: self.succeeds("GET", f"/connectors/{name}/offsets"), timeout)

    def count(self, name: str) -> int:
        return sum(name.encode() in record.key() for record in read_to_end(client(self.cluster), "heartbeats"))

    def check_failover(self, exactly_once: str) -> None:
        self.cluster = self.enterContext(self.start_cluster())
        self.cluster.admin.create_topics([NewTopic("heartbeats", 1, 3)])["heartbeats"].result()
        self.start_worker(exactly_once)
        self.run_connector("before", START_TIMEOUT)
        self.kill_node()
        retried("omitted", lambda: len(self.cluster.admin.list_topics(timeout=3).brokers) == 2)
        self.run_connector("after", TIMEOUT)
        count = self.count("before")
        retried("continued", lambda: self.count("before") > count, TIMEOUT)

    def test_at_least_once(self):
        self.check_failover("disabled")

    def test_exactly_once(self):
        self.check_failover("enabled")
