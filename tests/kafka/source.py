"""Load on the Kafka cluster that a migration reads, and readers that compare it with Warren."""

import contextlib
import itertools
import threading

from confluent_kafka import Consumer, KafkaError, KafkaException, Producer, TopicPartition
from confluent_kafka.admin import AdminClient, ConfigResource, NewTopic
from tests.kafka.apache import ApacheKafka
from tests.support.cluster import TIMEOUT, NotYet, eventually
from tests.support.jars import JVM


def small_kafka(*settings: str, nodes: int, **more) -> ApacheKafka:
    return ApacheKafka(f"transaction.state.log.replication.factor={nodes}", "transaction.state.log.min.isr=1",
                       "transaction.state.log.num.partitions=1", "log.cleaner.dedupe.buffer.size=2097152", *settings,
                       nodes=nodes, options=("-Xmx256M", *JVM), **more)


def client(cluster, more: dict | None = None) -> dict:
    """The configuration of a client of Kafka or Warren."""
    return {"bootstrap.servers": cluster.bootstrap, "log_level": 0, "error_cb": lambda _: None} | (more or {})


def retried(what: str, request, timeout: float = TIMEOUT):
    """Repeats a request until the cluster has learned of a change or has a leader again."""

    def attempt():
        try:
            return request()
        except KafkaException as error:
            raise NotYet(error) from None

    return eventually(what, attempt, timeout)


def create(kafka: ApacheKafka, topic: str, partitions: int = 1, config: dict | None = None) -> None:
    """Creates a topic on all running nodes."""
    replicas = sum(process.poll() is None for process in kafka.processes)
    kafka.admin.create_topics([NewTopic(topic, partitions, replicas, config=config or {})])[topic].result()
    retried("created", lambda: configs(kafka.admin, topic))


def configs(admin: AdminClient, topic: str) -> dict:
    (described,) = admin.describe_configs([ConfigResource("topic", topic)]).values()
    return {name: entry.value for name, entry in described.result().items()}


def produce(cluster, topic: str, records: list[dict], config: dict | None = None) -> None:
    """Sends records, given as arguments of `Producer.produce`, as one batch per partition."""
    producer = Producer(client(cluster, {"linger.ms": 10_000, "enable.idempotence": True} | (config or {})))
    errors = []
    producer.list_topics(topic, TIMEOUT)
    for record in records:
        producer.produce(topic, on_delivery=lambda error, _: errors.append(error), **record)
    producer.flush(TIMEOUT)
    assert errors == [None] * len(records), errors


def reader(cluster, more: dict | None = None) -> contextlib.closing:
    defaults = {"group.id": "unused", "enable.auto.commit": False, "auto.offset.reset": "earliest", "check.crcs": True,
                "fetch.wait.max.ms": 10}
    return contextlib.closing(Consumer(client(cluster, defaults | (more or {}))))


def drain(consumer: Consumer, partitions: int) -> list:
    """Reads until this many partitions have ended. The consumer needs `enable.partition.eof`."""
    records = []
    ended = set()
    while len(ended) < partitions:
        record = consumer.poll(TIMEOUT)
        assert record is not None, f"only the partitions {ended} have ended"
        if not record.error():
            records.append(record)
        elif record.error().code() == KafkaError._PARTITION_EOF:
            ended.add(record.partition())
        else:
            raise KafkaException(record.error())
    return records


def contents(cluster, topic: str, isolation: str = "read_committed") -> tuple[list, list]:
    """The bounds of each partition, and all fields of all records."""
    with reader(cluster, {"enable.partition.eof": True, "isolation.level": isolation}) as consumer:
        indexes = sorted(consumer.list_topics(topic, TIMEOUT).topics[topic].partitions)
        bounds = [retried("bounded", lambda: consumer.get_watermark_offsets(TopicPartition(topic, index), 10))
                  for index in indexes]
        consumer.assign([TopicPartition(topic, index, -2) for index in indexes])
        records = drain(consumer, len(indexes))
    return bounds, sorted((it.partition(), it.offset(), it.timestamp(), it.key(), it.value(), it.headers()) for it in records)


class Load(threading.Thread):
    """Produces to three partitions during a `with` block. `values` are those of the acknowledged or committed records.

    With `transactions`, every third transaction is aborted after its records have been written.
    """

    def __init__(self, kafka: ApacheKafka, topic: str, transactions: bool):
        super().__init__()
        self.topic = topic
        self.transactions = transactions
        self.values = []
        self.error = None
        self.stopping = threading.Event()
        self.producer = Producer(client(kafka, {"transactional.id": topic} if transactions else {"enable.idempotence": True}))

    def run(self) -> None:
        try:
            if self.transactions:
                self.producer.init_transactions(TIMEOUT)
            for number in itertools.takewhile(lambda _: not self.stopping.wait(0.02), itertools.count()):
                self.send(number)
        except (KafkaException, AssertionError) as error:
            self.error = error

    def send(self, number: int) -> None:
        values = [f"{number}.{index}".encode() for index in range(12)]
        errors = []
        if self.transactions:
            self.producer.begin_transaction()
        for index, value in enumerate(values):
            self.producer.produce(self.topic, value, str(index), index % 3, lambda error, _: errors.append(error),
                                  headers={"number": str(number)})
        self.producer.flush(TIMEOUT)
        assert errors == [None] * len(values), errors
        if self.transactions and number % 3 == 2:
            self.producer.abort_transaction(TIMEOUT)
            return
        if self.transactions:
            self.producer.commit_transaction(TIMEOUT)
        self.values += values

    def __enter__(self):
        self.start()
        return self

    def stop(self) -> None:
        self.stopping.set()
        self.join()
        if self.error:
            raise self.error

    def __exit__(self, *_):
        self.stop()
