"""Runs producers, transactions and groups while nodes are killed, frozen and partitioned, and checks the history."""

import argparse
import collections
import contextlib
import itertools
import random
import re
import sys
import threading
import time
import types
from concurrent.futures import Future, ThreadPoolExecutor

import pika
from confluent_kafka import OFFSET_BEGINNING, Consumer, KafkaError, KafkaException, Producer, TopicPartition
from confluent_kafka.admin import AdminClient, NewTopic
from tests.kafka.groups import coordinator, retried
from tests.kafka.history import History, Outcome, Record, Transaction, check
from tests.support import machines
from tests.support.cluster import TIMEOUT, Node, eventually

PORT = 9092
PARTITIONS = 3
# Each group copies the topic `plain` to the topic that has the name of its protocol.
PROTOCOLS = ("classic", "consumer")
TOPICS = ("plain", "ledger", *PROTOCOLS)
PAUSE = 0.2
# A line of librdkafka's debug log. It numbers each partition's records from 1.
IMPLICIT_ACK = re.compile(r"\[(\d+)\] \d+ message\(s\) implicitly acked by subsequent batch success \(msgids (\d+)\.\.(\d+)")


class Nodes(machines.Machines):
    def run(self, node: Node, **environment: str) -> None:
        super().run(node, WARREN_KAFKA__LISTEN=f"{node.host}:{PORT}", WARREN_KAFKA__MECHANISMS='["ANONYMOUS"]', **environment)

    def config(self, more: dict) -> dict:
        # Short timeouts make clients repeat their requests elsewhere while a faulted node still holds them.
        return {"bootstrap.servers": ",".join(f"{node.host}:{PORT}" for node in self.nodes), "log_level": 0,
                "error_cb": lambda _: None, "socket.timeout.ms": 3000, "reconnect.backoff.max.ms": 500,
                "topic.metadata.refresh.interval.ms": 1000} | more


def with_watchdog(call, *arguments) -> None:
    """librdkafka can hang in `send_offsets_to_transaction`, past its timeout, after the group's coordinator has
    disappeared from the metadata. An application would restart, and so does the caller."""
    future = Future()

    def run() -> None:
        try:
            future.set_result(call(*arguments))
        except Exception as error:
            future.set_exception(error)

    threading.Thread(target=run, daemon=True).start()
    try:
        future.result(15)
    except TimeoutError:
        print("the watchdog replaces a producer", flush=True)
        raise KafkaException(KafkaError(KafkaError._TIMED_OUT)) from None


def record_of(message) -> Record:
    return Record(message.topic(), message.partition(), message.offset(), message.value().decode())


class Workload:
    """Each method is one client, and runs on a thread of its own."""

    def __init__(self, nodes: Nodes, seed: int):
        self.nodes = nodes
        self.seed = seed
        self.history = History(copies=dict.fromkeys(PROTOCOLS, "plain"))
        self.writers_stop = threading.Event()
        self.readers_stop = threading.Event()
        self.errors: collections.Counter = collections.Counter()

    def produce(self, name: str) -> None:
        def report(error, message) -> None:
            if error:
                self.errors[error.name()] += 1
            else:
                self.history.acknowledged.append(record_of(message))

        def log(_level, _format, *fields) -> None:
            if found := IMPLICIT_ACK.search(fields[-1]):
                partition, first, last = map(int, found.groups())
                self.history.inferred.update(f"{name}.{nth * PARTITIONS + partition}" for nth in range(first - 1, last))

        producer = Producer(self.nodes.config({"enable.idempotence": True, "request.timeout.ms": 2000, "debug": "eos",
                                               "log_level": 7, "logger": types.SimpleNamespace(log=log)}))
        for number in itertools.takewhile(lambda _: not self.writers_stop.wait(PAUSE), itertools.count()):
            producer.produce("plain", f"{name}.{number}", partition=number % PARTITIONS, on_delivery=report)
            producer.poll(0)
        if producer.flush(2 * TIMEOUT):
            raise TimeoutError("records are still unacknowledged")

    def transactional(self, name: str) -> Producer:
        producer = Producer(self.nodes.config({"transactional.id": name, "transaction.timeout.ms": 30_000,
                                               "request.timeout.ms": 2000}))
        retried(producer.init_transactions)
        return producer

    def transact(self, name: str) -> None:
        """Commits, aborts or abandons transactions over all partitions."""
        chance = random.Random(f"{self.seed} {name}")
        producer = self.transactional(name)
        for number in itertools.takewhile(lambda _: not self.writers_stop.wait(PAUSE), itertools.count()):
            transaction = Transaction([f"{name}.{number}.{partition}" for partition in range(PARTITIONS)])
            self.history.transactions.append(transaction)
            [end] = chance.choices(("commit", "abort", "abandon"), (14, 5, 1))
            try:
                producer.begin_transaction()
                for partition, value in enumerate(transaction.values):
                    producer.produce("ledger", value, partition=partition)
                    producer.flush(TIMEOUT)
                if end == "commit":
                    transaction.outcome = Outcome.UNKNOWN
                    retried(producer.commit_transaction)
                    transaction.outcome = Outcome.COMMITTED
                elif end == "abort":
                    retried(producer.abort_transaction)
            except KafkaException as error:
                self.errors[error.args[0].name()] += 1
                end = "abandon"
            if end == "abandon":
                producer = self.transactional(name)

    def copy(self, protocol: str, name: str) -> None:
        """A member that copies records in transactions. It restarts after errors and at random, which rebalances."""
        chance = random.Random(f"{self.seed} {name}")
        config = {"group.id": f"by-{protocol}", "group.protocol": protocol, "enable.auto.commit": False,
                  "auto.offset.reset": "earliest", "fetch.wait.max.ms": 200}
        config |= {"session.timeout.ms": 6000, "heartbeat.interval.ms": 500} if protocol == "classic" else {}
        while not self.readers_stop.is_set():
            producer = self.transactional(name)
            with contextlib.closing(Consumer(self.nodes.config(config))) as consumer:
                batch: list = []

                def forget(_, revoked: list) -> None:
                    batch[:] = [it for it in batch if all(it.partition() != gone.partition for gone in revoked)]

                consumer.subscribe(["plain"], on_revoke=forget)
                try:
                    while not self.readers_stop.is_set() and (self.writers_stop.is_set() or chance.random() > 0.01):
                        while len(batch) < 100 and (message := consumer.poll(0 if batch else 0.2)) is not None:
                            batch += [] if message.error() else [message]
                        if batch:
                            self.copy_batch(batch, consumer, producer, protocol)
                            time.sleep(2 * PAUSE)
                except KafkaException as error:
                    self.errors[error.args[0].name()] += 1
                    # This aborts the open transaction, whose offsets would block the next owner of the partitions.
                    self.transactional(name)

    @staticmethod
    def copy_batch(batch: list, consumer: Consumer, producer: Producer, topic: str) -> None:
        producer.begin_transaction()
        for message in batch:
            producer.produce(topic, message.value(), partition=message.partition())
        ends = {message.partition(): message.offset() + 1 for message in batch}
        batch.clear()
        offsets = [TopicPartition("plain", *end) for end in ends.items()]
        with_watchdog(retried, producer.send_offsets_to_transaction, offsets, consumer.consumer_group_metadata())
        retried(producer.commit_transaction)

    def reader(self) -> Consumer:
        consumer = Consumer(self.nodes.config({"group.id": "reader", "enable.auto.commit": False, "check.crcs": True,
                                               "enable.partition.eof": True, "auto.offset.reset": "error"}))
        consumer.assign([TopicPartition(*it, OFFSET_BEGINNING) for it in itertools.product(TOPICS, range(PARTITIONS))])
        return consumer

    def follow(self) -> None:
        seen = self.history.reads["live"] = []
        with contextlib.closing(self.reader()) as consumer:
            while not self.readers_stop.is_set():
                seen += [record_of(message) for message in consumer.consume(500, 0.2) if not message.error()]

    def is_copied(self) -> bool:
        counts = collections.Counter(record.topic for record in self.history.reads["live"])
        return all(counts[topic] >= len(self.history.acknowledged) for topic in ("plain", *PROTOCOLS))

    def read_all(self) -> None:
        ended = set()

        def has_ended() -> bool:
            for message in consumer.consume(10_000, 0.2):
                if not message.error():
                    self.history.final.append(record_of(message))
                elif message.error().code() == KafkaError._PARTITION_EOF:
                    ended.add((message.topic(), message.partition()))
            return len(ended) == len(TOPICS) * PARTITIONS

        with contextlib.closing(self.reader()) as consumer:
            eventually("read", has_ended)

    def read_with_amqp(self) -> None:
        """AMQP clients do not filter transactions, so the broker must."""
        seen = self.history.reads["amqp"] = []
        with pika.BlockingConnection(self.nodes.nodes[0].parameters()) as connection:
            for partition in range(PARTITIONS):
                count = sum(record[:2] == ("ledger", partition) for record in self.history.final)
                channel = connection.channel()
                channel.basic_qos(prefetch_count=500)
                deliveries = channel.consume(f"ledger-{partition}", arguments={"x-stream-offset": "first"},
                                             inactivity_timeout=TIMEOUT)
                for method, properties, body in itertools.islice(deliveries, count):
                    seen.append(Record("ledger", partition, properties.headers["x-stream-offset"], body.decode()))
                    channel.basic_ack(method.delivery_tag)


def disturb(nodes: Nodes, workload: Workload, clients: list, faults: int) -> None:
    """Applies each kind of fault to the coordinator first, and then to random nodes."""
    chance = random.Random(workload.seed)

    def wait_for_progress() -> None:
        counts = lambda: collections.Counter(record.topic for record in workload.history.reads.get("live", []))
        before = counts()

        def has_progressed() -> bool:
            for client in filter(lambda client: client.done(), clients):
                client.result()
            return all(counts()[topic] > before[topic] + 10 for topic in TOPICS)

        eventually("progressing", has_progressed, 3 * TIMEOUT)

    for number, kind in zip(range(faults), itertools.cycle(machines.FAULTS)):
        wait_for_progress()
        leader = coordinator(nodes)
        victim = leader if number < len(machines.FAULTS) else chance.choice(nodes.nodes)
        seconds = chance.uniform(1, 9)
        print(f"{kind} {victim.name}{' (the coordinator)' * (victim is leader)} for {seconds:.1f} s", flush=True)
        with nodes.fault(kind, victim):
            time.sleep(seconds)
        eventually("healthy", nodes.is_healthy)
    wait_for_progress()


def run(nodes: Nodes, seed: int, faults: int) -> Workload:
    admin = AdminClient(nodes.config({"socket.timeout.ms": 60_000}))
    workload = Workload(nodes, seed)
    eventually("advertised", lambda: len(admin.list_topics(timeout=TIMEOUT).brokers) == len(nodes.nodes))
    for created in admin.create_topics([NewTopic(topic, PARTITIONS, len(nodes.nodes)) for topic in TOPICS]).values():
        created.result()
    with ThreadPoolExecutor(16) as pool:
        try:
            writers = [pool.submit(workload.produce, f"p{n}") for n in range(2)]
            writers += [pool.submit(workload.transact, f"t{n}") for n in range(2)]
            readers = [pool.submit(workload.copy, protocol, f"{protocol}{n}") for protocol in PROTOCOLS for n in range(2)]
            readers.append(pool.submit(workload.follow))
            disturb(nodes, workload, writers + readers, faults)
            workload.writers_stop.set()
            for writer in writers:
                writer.result()
            # The check reports what is still missing then.
            with contextlib.suppress(TimeoutError):
                eventually("copied", workload.is_copied, 3 * TIMEOUT)
        finally:
            workload.writers_stop.set()
            workload.readers_stop.set()
        for reader in readers:
            reader.result()
    workload.read_all()
    workload.read_with_amqp()
    return workload


def main() -> int:
    parser = argparse.ArgumentParser(description=__doc__)
    parser.add_argument("--faults", type=int, default=9)
    parser.add_argument("--seed", type=int, default=1)
    options = parser.parse_args()
    if not machines.enter():
        sys.exit("the drill needs network namespaces, which this system does not allow")
    with Nodes("policy = []") as nodes:
        workload = run(nodes, options.seed, options.faults)
    history = workload.history
    violations = check(workload.history)
    outcomes = collections.Counter(transaction.outcome.name.lower() for transaction in history.transactions)
    print(f"{len(history.acknowledged)} acknowledged records, {len(history.final)} stored; transactions: {dict(outcomes)}")
    print(f"{sum(record.offset is None for record in history.acknowledged)} acknowledgements without an offset, "
          f"{len(history.inferred)} inferred by librdkafka")
    print(f"errors that clients saw: {dict(workload.errors)}")
    for kind, cases in violations.items():
        print(f"VIOLATION: {kind} ({len(cases)} cases), such as {cases[:5]}")
    print(f"test result: {'FAILED' if violations else 'ok'}. seed {options.seed}, {options.faults} faults")
    return 1 if violations else 0


if __name__ == "__main__":
    sys.exit(main())
