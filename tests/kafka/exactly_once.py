"""Kafka Streams, the Java client's groups and transactions, and Kafka's tools for them, while the coordinator is killed."""

import collections
import contextlib
import random
import subprocess
import tempfile
import unittest

from confluent_kafka import Consumer, Producer, TopicPartition
from tests.kafka.groups import commit, coordinator, retried
from tests.kafka.harness import HERE, KafkaCluster, java, poll
from tests.support.cluster import TIMEOUT, eventually

PARTITIONS = 3
PROTOCOLS = ("classic", "consumer")


class ExactlyOnce(unittest.TestCase):
    def setUp(self):
        self.cluster = self.enterContext(KafkaCluster())
        self.processes: list[subprocess.Popen] = []

    def start(self, program: str, *arguments: str) -> None:
        command = java(HERE / "clients" / "java" / f"{program}.java", self.cluster.bootstrap, *arguments)
        self.processes.append(self.enterContext(subprocess.Popen(command)))
        self.addCleanup(self.processes[-1].kill)

    def kill_clients(self) -> None:
        while self.processes:
            self.processes.pop().kill()

    def follow(self, topic: str):
        """Returns a function that waits for this many committed records, and returns all as keys and values."""
        config = self.cluster.config({"group.id": "unused", "enable.auto.commit": False})
        consumer = self.enterContext(contextlib.closing(Consumer(config)))
        seen = []
        consumer.assign([TopicPartition(topic, partition, 0) for partition in range(PARTITIONS)])

        def has(count: int) -> list | None:
            self.assertEqual([it.args for it in self.processes if it.poll() is not None], [], "a client has exited")
            seen.extend((it.key(), int(it.value())) for it in consumer.consume(1000, 0.2) if not it.error())
            return seen if len(seen) >= count else None

        return lambda count: eventually(f"{count} records in {topic}", lambda: has(count), 10 * TIMEOUT)

    def tool(self, name: str, *arguments: str) -> list[list[str]]:
        """The words of each line that one of Kafka's tools prints."""
        command = java(f"org.apache.kafka.tools.{name}", "--bootstrap-server", self.cluster.bootstrap, *arguments)
        output = subprocess.run(command, check=True, stdout=subprocess.PIPE, text=True, timeout=10 * TIMEOUT).stdout
        return [line.split() for line in output.splitlines() if line.strip()]

    def test_kafka_streams_counts_each_word_once(self):
        cluster = self.cluster
        chance = random.Random(1)
        words = collections.Counter()
        cluster.create("lines", PARTITIONS)
        cluster.create("counts", PARTITIONS)

        def write() -> None:
            lines = [chance.choices("abcdefghijklmnopqrst", k=5) for _ in range(200)]
            words.update(word.encode() for line in lines for word in line)
            cluster.produce("lines", [{"value": " ".join(line), "partition": n % PARTITIONS} for n, line in enumerate(lines)],
                            {"enable.idempotence": True})

        start = lambda: self.start("WordCount", self.enterContext(tempfile.TemporaryDirectory()))
        updates = self.follow("counts")
        start()
        write()
        updates(words.total())
        victim = coordinator(cluster)
        write()
        victim.kill()
        write()
        updates(words.total())
        # The next instance has no local state, and restores it from the changelog topic.
        write()
        self.kill_clients()
        start()
        write()
        counts = collections.defaultdict(list)
        for word, count in updates(words.total()):
            counts[word].append(count)
        self.assertEqual(counts, {word: list(range(1, count + 1)) for word, count in words.items()})

    def test_the_java_client_copies_each_record_once(self):
        cluster = self.cluster
        for topic in ("source", *PROTOCOLS):
            cluster.create(topic, PARTITIONS)
        write = lambda numbers: cluster.produce("source", [{"value": str(n), "partition": n % PARTITIONS} for n in numbers])
        copies = [self.follow(protocol) for protocol in PROTOCOLS]
        for protocol in PROTOCOLS:
            self.start("Copier", protocol)
        write(range(30))
        for copy in copies:
            copy(30)
        victim = coordinator(cluster)
        write(range(30, 300))
        victim.kill()
        for copy in copies:
            self.assertEqual(sorted(value for _, value in copy(300)), list(range(300)))
        self.kill_clients()
        epoch = self.tool("TransactionsCommand", "describe", "--transactional-id", "classic")[1][3]
        self.assertGreaterEqual(int(epoch), 18, "each transaction has its own epoch")

    def test_the_tools_show_and_change_groups_and_transactions(self):
        cluster = self.cluster
        cluster.create("source", 2)
        producer = Producer(cluster.config({"transactional.id": "writer", "transaction.timeout.ms": 900_000}))
        cluster.produce("source", [{"value": "v", "partition": n % 2} for n in range(20)])
        for protocol in PROTOCOLS:
            config = {"group.id": protocol, "group.protocol": protocol, "auto.offset.reset": "earliest",
                      "enable.auto.commit": False, "max.poll.interval.ms": 3_600_000}
            consumer = self.enterContext(contextlib.closing(Consumer(cluster.config(config))))
            consumer.subscribe(["source"])
            poll(consumer, 20)
            commit(consumer)
        retried(producer.init_transactions)
        producer.begin_transaction()
        producer.produce("source", "open", partition=1)
        producer.flush(TIMEOUT)

        groups = lambda *arguments: self.tool("consumer.group.ConsumerGroupCommand", "--timeout", "120000", *arguments)
        self.assertCountEqual(groups("--list", "--state", "--type")[1:], [[it, it.title(), "Stable"] for it in PROTOCOLS])
        groups("--group", "new", "--reset-offsets", "--topic", "source", "--to-offset", "4", "--execute")
        self.assertEqual(groups("--group", "new", "--delete-offsets", "--topic", "source:1")[-1][-1], "Successful")
        rows = [row for row in groups("--describe", "--all-groups") if row[1] == "source"]
        wanted = [[it, *row, "127.0.0.1"] for it in PROTOCOLS for row in (["0", "10", "10", "0"], ["1", "10", "11", "1"])]
        self.assertCountEqual([[row[0], *row[2:6], row[7]] for row in rows], [*wanted, ["new", "0", "4", "10", "6", "-"]])
        self.assertEqual(groups("--delete", "--group", "new")[-1][-1], "successful.")

        self.assertEqual([(row[0], row[-1]) for row in self.tool("TransactionsCommand", "list")[1:]], [("writer", "Ongoing")])
        self.assertEqual(self.tool("TransactionsCommand", "describe", "--transactional-id", "writer")[1][-1], "source-1")
