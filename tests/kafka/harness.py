"""A Warren cluster with Kafka listeners, and helpers for confluent-kafka and for Java programs."""

import contextlib
import pathlib
import time
import urllib.parse

from confluent_kafka import Consumer, KafkaError, KafkaException, Producer, TopicPartition
from confluent_kafka.admin import AdminClient, NewTopic
from tests.support.cluster import TIMEOUT, Cluster, Node, eventually
from tests.support.jars import JVM, download

HERE = pathlib.Path(__file__).parent
MECHANISMS = 'kafka.mechanisms=["PLAIN", "SCRAM-SHA-256", "SCRAM-SHA-512", "EXTERNAL", "ANONYMOUS"]'


class KafkaCluster(Cluster):
    """Clients without SASL are `guest`. A node gets a new Kafka port at each start."""

    def __init__(self, *settings: str, nodes: int = 3, program: str | None = None):
        super().__init__("kafka.listen=127.0.0.1:0", MECHANISMS, *settings, nodes=nodes, program=program)
        self.wait_for_brokers()

    def wait_for_brokers(self) -> None:
        """Waits until every node knows the listeners of all, and sets `bootstrap`."""
        addresses = [eventually("listening", lambda: self.address(node)) for node in self.nodes]
        self.bootstrap = ",".join(addresses)
        for address in addresses:
            admin = AdminClient({"bootstrap.servers": address, "log_level": 0})
            known = lambda: {f"{it.host}:{it.port}" for it in admin.list_topics(timeout=TIMEOUT).brokers.values()}
            eventually("advertised", lambda: known() == set(addresses))
        self.admin = AdminClient(self.config())

    def address(self, node: Node, listener: str = "kafka") -> str | None:
        """The `host:port` of one of a node's listeners."""
        port = node.find_listener(listener)
        return port and f"127.0.0.1:{port}"

    def config(self, more: dict | None = None) -> dict:
        """The configuration of a confluent-kafka client. Its log is off, because killed nodes would fill it."""
        return {"bootstrap.servers": self.bootstrap, "log_level": 0, "error_cb": lambda _: None} | (more or {})

    def create(self, topic: str, partitions: int = 1, config: dict | None = None) -> None:
        """Creates a topic on all nodes, and waits until its replicas are in sync."""
        self.admin.create_topics([NewTopic(topic, partitions, len(self.nodes), config=config or {})])[topic].result()
        self.wait_in_sync(topic)

    def wait_in_sync(self, topic: str) -> None:
        partitions = lambda: self.admin.list_topics(topic, TIMEOUT).topics[topic].partitions.values()
        eventually("in sync", lambda: {len(it.isrs) for it in partitions()} == {len(self.nodes)})

    def leader(self, topic: str, partition: int = 0) -> Node:
        """The node that metadata names as a partition's leader."""

        def look() -> Node | None:
            metadata = self.admin.list_topics(topic, TIMEOUT)
            broker = metadata.brokers.get(metadata.topics[topic].partitions[partition].leader)
            address = broker and f"{broker.host}:{broker.port}"
            return address and next((node for node in self.nodes if self.address(node) == address), None)

        return eventually("led", look)

    def restart(self, node: Node) -> None:
        """Starts a stopped node."""
        self.run(node)
        self.wait_for_brokers()

    def put(self, path: str, body: dict, method: str = "PUT") -> None:
        self.nodes[0].put(path, body, method)

    def add_user(self, name: str, configure: str = ".*", write: str = ".*", read: str = ".*", vhost: str = "/") -> None:
        """The password is `secret`."""
        self.put(f"/api/users/{name}", {"password": "secret", "tags": ""})
        self.put(f"/api/permissions/{urllib.parse.quote(vhost, safe='')}/{name}",
                 {"configure": configure, "write": write, "read": read})

    def produce(self, topic: str, records: list[dict], config: dict | None = None) -> list:
        """Sends records, given as arguments of `Producer.produce`. Returns the reports, or raises the first error."""
        producer = Producer(self.config(config))
        reports = []
        for record in records:
            producer.produce(topic, on_delivery=lambda _, message: reports.append(message), **record)
        if producer.flush(TIMEOUT):
            raise TimeoutError(f"only {len(reports)} of {len(records)} records were acknowledged")
        for report in reports:
            if report.error():
                raise KafkaException(report.error())
        return reports

    def consume(self, topic: str, count: int, partitions: int = 1, offset: int = -2,
                config: dict | None = None) -> list:
        """Reads this many records without joining a group. The offset -2 is the start of the log."""
        defaults = {"group.id": "unused", "enable.auto.commit": False, "check.crcs": True, "fetch.wait.max.ms": 100}
        consumer = Consumer(self.config(defaults | (config or {})))
        try:
            consumer.assign([TopicPartition(topic, partition, offset) for partition in range(partitions)])
            return poll(consumer, count)
        finally:
            consumer.close()


def read_to_end(config: dict, topic: str, offset: int = -2) -> list:
    """The records of partition 0, read without joining a group. The offset -2 is the start of the log."""
    defaults = {"group.id": "unused", "enable.auto.commit": False, "enable.partition.eof": True, "fetch.wait.max.ms": 10}
    with contextlib.closing(Consumer(defaults | config)) as consumer:
        consumer.assign([TopicPartition(topic, 0, offset)])
        records = []
        while not (record := consumer.poll(TIMEOUT)).error():
            records.append(record)
        assert record.error().code() == KafkaError._PARTITION_EOF, record.error()
        return records


def poll(consumer: Consumer, count: int) -> list:
    """Waits for this many records, and raises the first error."""
    records = []
    deadline = time.monotonic() + TIMEOUT
    while len(records) < count:
        if time.monotonic() > deadline:
            raise TimeoutError(f"only {len(records)} of {count} records arrived")
        for record in consumer.consume(count - len(records), 0.1):
            if record.error():
                raise KafkaException(record.error())
            records.append(record)
    return records


def java(*arguments, options=JVM, pom: pathlib.Path | None = None) -> list:
    """The command that runs a class or a source file with Kafka's jars."""
    return ["java", *options, "-Dorg.slf4j.simpleLogger.defaultLogLevel=error", "-cp", download(pom or HERE / "pom.xml"),
            *map(str, arguments)]
