"""Random operations on a stream, its model, and a cluster that many streams share."""

import concurrent.futures
import contextlib
import math
import os
import random
import time
import unittest

from confluent_kafka import Producer
from confluent_kafka.admin import AlterConfigOpType, ConfigEntry, ConfigResource
from tests.kafka.harness import KafkaCluster
from tests.shared_log.clients import COLOR, READERS, WRITERS, Amqp091, Browser, Kafka, Stream
from tests.shared_log.model import Filter, Model, Read, Record
from tests.support.cluster import TIMEOUT, eventually, in_sync

SEEDS = range(*map(int, os.environ.get("SEEDS", "0-4").split("-")))
STEPS = 14
COMPACTED = {"x-cleanup-policy": "compact,delete", "x-delete-retention-ms": 1000}
# The arguments of a stream, by its seed.
KINDS = [{}, COMPACTED, {"x-max-length-bytes": 6000}, COMPACTED]
COLORS = [None, "red", "green", "blue"]


class Cluster(KafkaCluster):
    def __init__(self, program: str | None):
        super().__init__("stream.listen=127.0.0.1:0", "stomp.listen=127.0.0.1:0", program=program)

    def wait_for_brokers(self) -> None:
        super().wait_for_brokers()
        self.ports = {(node.name, it): node.listener(it) for node in self.nodes for it in ("kafka", "stream", "stomp")}


class Log:
    """One stream and its model. Its operations run one after the other, so the model knows every offset."""

    def __init__(self, cluster: Cluster, seed: int, arguments: dict):
        self.cluster = cluster
        self.name = f"seed-{seed}"
        self.random = random.Random(seed)
        self.model = Model("x-cleanup-policy" in arguments)
        self.is_limited = "x-max-length-bytes" in arguments
        self.producer = None
        self.history = []
        with cluster.nodes[0].channel() as channel:
            channel.queue_declare(self.name, durable=True, arguments={"x-queue-type": "stream"} | arguments)
            channel.exchange_declare(self.name, "fanout", durable=True)
            channel.queue_bind(self.name, self.name)

    def client(self, protocol):
        return protocol(self.cluster, self.random.choice(self.cluster.nodes), self.name, self.random)

    def note(self, *event) -> None:
        self.history.append(f"at {self.model.end}: " + " ".join(map(str, event))[:400])

    def records(self, protocol) -> list[Record]:
        choose = self.random.choice
        keys = [f"k{number}" for number in range(12)] + [None] * (0 if protocol is Kafka and self.model.is_compacted else 3)
        colors = choose([COLORS, [choose(COLORS)]])

        def record(offset: int) -> Record:
            key = choose(keys)
            is_tombstone = key and protocol.WRITES_TOMBSTONES and self.random.random() < 0.2
            return Record(key, None if is_tombstone else b"%d " % offset * choose([1, 20]), choose(colors))

        return [record(self.model.end + nth) for nth in range(choose([1, 2, 5, 9]))]

    def write(self, protocol=None, records=None, **options) -> None:
        protocol = protocol or self.random.choice([*WRITERS, Stream, Kafka])
        records = records or self.records(protocol)
        self.note(protocol.__name__, "writes", [(it.key, it.value and len(it.value), it.color) for it in records])
        with self.client(protocol) as client:
            client.write(records, **options)
        self.model.append(records, protocol.WRITES_BATCHES)

    def write_in_transaction(self) -> None:
        codec = self.random.choice(["none", "snappy", "lz4", "zstd"])
        if self.producer is None:
            config = {"transactional.id": self.name, "transaction.timeout.ms": 600_000, "compression.type": codec, "linger.ms": 1000}
            self.producer = Producer(self.cluster.config(config))
            self.producer.init_transactions(TIMEOUT)
            self.producer.list_topics(self.name, TIMEOUT)
        if not self.model.pending:
            self.producer.begin_transaction()
        records = self.records(Kafka)
        errors = []
        self.note("a transaction writes", [(it.key, it.value and len(it.value), it.color) for it in records])
        for key, value, color in records:
            self.producer.produce(self.name, value, key, 0, lambda error, _: errors.append(error), headers={COLOR: color} if color else {})
        self.producer.flush(TIMEOUT)
        assert errors == [None] * len(records), errors
        self.model.append(records, is_batch=True, is_transactional=True)

    def end_transaction(self) -> None:
        if self.model.pending:
            commit = self.random.random() < 0.5
            self.note("commit" if commit else "abort")
            (self.producer.commit_transaction if commit else self.producer.abort_transaction)(TIMEOUT)
            self.model.end_transaction(commit)
            eventually("marked", lambda: self.bound(-1) == self.model.end)

    def transact(self) -> None:
        self.write_in_transaction()
        self.end_transaction()

    def bound(self, which: int) -> int:
        with self.client(Kafka) as client:
            return client.bound(which)

    def delete_records(self) -> None:
        before = self.random.randint(self.model.start, max(self.model.start, min(self.model.stable, self.model.start + 15)))
        self.note("delete before", before)
        with self.client(Kafka) as client:
            start, error = client.connect().delete_records(self.name, before)
        assert error == 0 and (start == before or self.is_limited), (start, error)
        self.model.start = start

    def expire(self) -> None:
        """Empties the stream with a short retention time."""
        self.end_transaction()
        self.note("expire")
        for value in ("1", "-1"):
            entry = ConfigEntry("retention.ms", value, incremental_operation=AlterConfigOpType.SET)
            [done] = self.cluster.admin.incremental_alter_configs([ConfigResource("topic", self.name, incremental_configs=[entry])]).values()
            done.result(TIMEOUT)
            eventually("expired", lambda: self.bound(-2) == self.model.end)
        self.model.start = self.model.end

    def mark_time(self) -> None:
        """Passes a whole second, because AMQP 0-9-1 and STOMP cannot name a time more precisely."""
        second = math.ceil(time.time() + 0.01)
        time.sleep(max(0, second + 0.01 - time.time()))
        self.note("time", second)
        self.model.times[second] = self.model.end

    def act(self) -> None:
        """Random operations, and then a check. A transaction may stay open."""
        weights = {self.write: 12, self.write_in_transaction: 2, self.end_transaction: 2, self.transact: 1, self.delete_records: 1}
        steps = self.random.choices(list(weights), list(weights.values()), k=STEPS)
        rare = [self.expire] * (not self.model.is_compacted and not self.is_limited and self.random.random() < 0.3)
        for step in (self.mark_time, self.delete_records, *rare):
            steps.insert(self.random.randrange(len(steps)), step)
        for step in [*steps, self.random.choice([self.write, self.write, self.transact, self.write_in_transaction])]:
            step()
        self.check()
        self.random.choice([self.write, self.write_in_transaction])()

    def reads(self) -> list[Read]:
        """One read from each kind of start, and two with filters."""
        starts = [Read("first"), Read("last"), Read("next"), Read("offset", self.random.randint(0, self.model.stable)),
                  Read("time", self.random.choice(list(self.model.times)))]
        filters = [Filter(("red", *self.random.sample(COLORS[2:], self.random.randrange(2))), it) for it in (False, True)]
        return starts + [self.random.choice([starts[0], *starts])._replace(filter=it) for it in filters]

    def check(self, reads: list[Read] | None = None, removed: frozenset = frozenset()) -> None:
        """Starts each read in each protocol. A final message, which every filter accepts, ends them."""
        self.update_start()
        with contextlib.ExitStack() as clients:
            started = [(protocol, read, self.model.positions(read), clients.enter_context(self.client(protocol)).subscribe(read))
                       for read in reads or self.reads() for protocol in READERS
                       if read.start in protocol.STARTS and (protocol.FILTERS or not read.filter)]
            self.end_transaction()
            self.write(Amqp091, [Record(None, b"final", "red")])
            results = {}
            for protocol, read, positions, records in started:
                self.note(protocol.__name__, "reads", read, "from", positions)
                seen = []
                while not seen or seen[-1][0] < self.model.end - 1:
                    seen.append(next(records))
                self.update_start()
                faults = [self.model.fault(read, position, seen, removed) for position in positions]
                assert None in faults, faults[0]
                # The model leaves some freedom to `last`, but all protocols must use it alike.
                if read.start == "last" and not self.model.is_compacted and not self.is_limited:
                    assert results.setdefault(read, seen) == seen, (results[read], seen)
                self.history.pop()

    def update_start(self) -> None:
        start = self.bound(-2)
        assert start == self.model.start or (self.is_limited and self.model.start < start < self.model.end), start
        self.model.start = start

    def settle(self, with_tombstones: bool = False) -> None:
        """Waits for retention and compaction, and checks that no protocol reads what they have removed."""
        self.end_transaction()
        removed = frozenset(self.model.superseded() | (self.model.tombstones() if with_tombstones else set()))

        def is_compacted() -> bool:
            time.sleep(0.5)
            return removed.isdisjoint(offset for offset, _, _ in self.client(Browser).subscribe(Read("first")))

        if self.model.is_compacted:
            eventually("compacted", is_compacted, 3 * TIMEOUT)
        self.check(removed=removed)


class LogTest(unittest.TestCase):
    # The binary with which the cluster starts, unless it is $WARREN.
    PROGRAM = None

    @classmethod
    def setUpClass(cls):
        cls.cluster = cls.enterClassContext(Cluster(cls.PROGRAM))

    def on_each(self, logs: list[Log], action) -> None:
        def run(log: Log) -> None:
            try:
                action(log)
            except Exception as error:
                error.add_note("\n".join([f"The history of {log.name}:", *log.history]))
                raise

        with concurrent.futures.ThreadPoolExecutor(8) as pool:
            list(pool.map(run, logs))

    def restart(self, logs: list[Log], nodes: list) -> None:
        """Kills nodes and starts them again. Transactions stay open unless all nodes change their ports."""
        if nodes == self.cluster.nodes:
            self.on_each(logs, Log.end_transaction)
            for log in logs:
                log.producer = None
        for node in nodes:
            node.kill()
        for node in nodes:
            self.cluster.run(node)
        self.cluster.wait_for_brokers()
        for log in logs:
            log.note("restarted", [node.name for node in nodes])
            for node in self.cluster.nodes:
                eventually("in sync", in_sync(node, log.name, 3))
