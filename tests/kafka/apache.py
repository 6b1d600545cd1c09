"""A cluster of Apache Kafka on loopback, for comparisons."""

import pathlib
import shutil
import subprocess
import tempfile

from confluent_kafka import KafkaException
from confluent_kafka.admin import AdminClient
from tests.kafka.harness import java
from tests.support.cluster import eventually, free_port

CLUSTER_ID = "d2FycmVuLWNvbXBhcmlzbw"
# The options of Kafka's start scripts.
SERVER_JVM = ("-Xmx1G", "-Xms1G", "-server", "-XX:+UseG1GC", "-XX:MaxGCPauseMillis=20",
              "-XX:InitiatingHeapOccupancyPercent=35", "-XX:+ExplicitGCInvokesConcurrent", "-XX:MaxInlineLevel=15")


class ApacheKafka:
    """Each node is a broker and a controller. `with` starts the nodes, and removes them with their data.

    `listeners` has an additional listener for each node. `pom` selects another version of Kafka.
    """

    def __init__(self, *settings: str, nodes: int = 3, options=SERVER_JVM, listeners: list[str] | None = None,
                 pom: pathlib.Path | None = None):
        self.settings = settings
        self.count = nodes
        self.options = options
        self.listeners = listeners
        self.pom = pom
        self.processes: list[subprocess.Popen] = []

    def __enter__(self):
        self.data = pathlib.Path(tempfile.mkdtemp(prefix="apache-kafka-"))
        try:
            self.start()
        except BaseException:
            for log in self.data.glob("*.log"):
                print(log.read_text()[-2000:])
            self.__exit__()
            raise
        return self

    def start(self) -> None:
        ports = [(free_port(), free_port()) for _ in range(self.count)]
        voters = ",".join(f"{node}@127.0.0.1:{controller}" for node, (_, controller) in enumerate(ports))
        for node, (broker, controller) in enumerate(ports):
            config = self.data / f"{node}.properties"
            additional = f",{self.listeners[node]}" if self.listeners else ""
            config.write_text("\n".join([
                "process.roles=broker,controller", f"node.id={node}", f"controller.quorum.voters={voters}",
                f"listeners=PLAINTEXT://127.0.0.1:{broker},CONTROLLER://127.0.0.1:{controller}{additional}",
                "controller.listener.names=CONTROLLER", f"log.dirs={self.data / str(node)}",
                f"offsets.topic.replication.factor={self.count}", "offsets.topic.num.partitions=3",
                "group.initial.rebalance.delay.ms=0", "auto.create.topics.enable=false", *self.settings]))
            subprocess.run(java("kafka.tools.StorageTool", "format", "-t", CLUSTER_ID, "-c", config, pom=self.pom),
                           check=True, stdout=subprocess.DEVNULL)
            with open(self.data / f"{node}.log", "wb") as log:
                command = java("kafka.Kafka", config, options=self.options, pom=self.pom)
                self.processes.append(subprocess.Popen(command, stdout=log, stderr=log))
        self.bootstrap = ",".join(f"127.0.0.1:{broker}" for broker, _ in ports)
        self.admin = AdminClient({"bootstrap.servers": self.bootstrap, "log_level": 0})
        eventually("started", self.is_complete, 240)

    def is_complete(self) -> bool:
        if any(process.poll() is not None for process in self.processes):
            raise RuntimeError("a node of Kafka has exited")
        try:
            return len(self.admin.list_topics(timeout=2).brokers) == self.count
        except KafkaException:
            return False

    def __exit__(self, *_):
        for process in self.processes:
            process.kill()
            process.wait()
        shutil.rmtree(self.data)
