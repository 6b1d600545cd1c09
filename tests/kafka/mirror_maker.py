"""MirrorMaker 2 copies a Kafka cluster under load to Warren."""

import pathlib
import struct
import subprocess
import tempfile
import unittest

from tests.kafka import wire
from tests.kafka.harness import HERE, KafkaCluster, poll
from tests.kafka.source import Load, configs, contents, create, drain, reader, retried, small_kafka
from tests.support.jars import JVM, download

# MirrorMaker takes minutes to start on a small machine, and writes checkpoints once per minute.
TIMEOUT = 600
CONFIGS = {"retention.ms": "86400000", "segment.ms": "3600000", "compression.type": "zstd",
           "max.compaction.lag.ms": "7200000", "min.cleanable.dirty.ratio": "0.25"}


class MirrorMaker(unittest.TestCase):
    @classmethod
    def setUpClass(cls):
        cls.jars = download(HERE / "mirror" / "pom.xml")
        # MirrorMaker's own topics have three replicas by default, in both clusters.
        cls.warren = cls.enterClassContext(KafkaCluster())
        cls.kafka = cls.enterClassContext(small_kafka(nodes=3))

    def start(self, source: str, *settings: str) -> None:
        """Starts MirrorMaker. `source` is its name for the Kafka cluster."""
        directory = pathlib.Path(self.enterContext(tempfile.TemporaryDirectory()))
        target = f"{source}_warren"
        lines = [f"clusters={source},{target}", f"{source}.bootstrap.servers={self.kafka.bootstrap}",
                 f"{target}.bootstrap.servers={self.warren.bootstrap}", f"{source}->{target}.enabled=true", *settings]
        (directory / "mm2.properties").write_text("\n".join(lines))
        self.log = directory / "log"
        with open(self.log, "wb") as log:
            command = ["java", "-Xmx512M", *JVM, "-Dorg.slf4j.simpleLogger.defaultLogLevel=warn", "-cp", self.jars,
                       "org.apache.kafka.connect.mirror.MirrorMaker", directory / "mm2.properties"]
            process = subprocess.Popen(command, stdout=log, stderr=log)
        self.addCleanup(process.wait)
        self.addCleanup(process.kill)

    def wait(self, what: str, condition):
        try:
            return retried(what, condition, TIMEOUT)
        except TimeoutError as error:
            self.fail(f"{error}\n{self.log.read_text()[-8000:]}")

    def copy(self, topic: str) -> list:
        """The records of a topic in Warren, if it exists."""
        return contents(self.warren, topic)[1] if topic in self.warren.admin.list_topics(timeout=10).topics else []

    def consume(self, group: str, topic: str, count: int) -> list:
        """Reads and commits records in Kafka."""
        with reader(self.kafka, {"group.id": group}) as consumer:
            consumer.subscribe([topic])
            records = poll(consumer, count)
            consumer.commit(asynchronous=False)
        return records

    def assert_copied(self, load: Load, name: str) -> None:
        self.wait("complete", lambda: len(self.copy(name)) >= len(load.values))
        self.assertEqual(self.copy(name), contents(self.kafka, load.topic)[1])

    def test_default_settings_copy_records_configs_and_checkpoints(self):
        for topic in ("orders", "existing"):
            create(self.kafka, topic, 3, CONFIGS)
        # Only the synchronization of configs can change a topic that exists already.
        self.warren.create("old.existing", 3)
        with Load(self.kafka, "orders", transactions=False) as load:
            read = self.consume("billing", "orders", 300)
            self.start("old")
            self.wait("copying", lambda: len(self.copy("old.orders")) > 1000)
        self.assert_copied(load, "old.orders")
        for topic in ("old.orders", "old.existing"):
            self.wait(f"configured: {topic}", lambda: CONFIGS.items() <= configs(self.warren.admin, topic).items())

        partition = read[-1].partition()
        committed = read[-1].offset() + 1
        key = wire.string("billing") + wire.string("old.orders") + struct.pack(">i", partition)
        values = self.wait("checkpointed", lambda: [it[4] for it in self.copy("old.checkpoints.internal") if it[3] == key])
        _, upstream, downstream = struct.unpack_from(">hqq", values[-1])
        self.assertEqual(upstream, committed)
        self.assertIn(downstream, range(1, committed + 1))
        # MirrorMaker 4.1 also logs this warning after a success, but then without an exception.
        self.assertNotRegex(self.log.read_text(), r"Could not alter configuration.*\n.*Exception|\] ERROR ")

    def test_the_documented_settings_keep_names_and_let_a_group_continue_without_a_gap(self):
        create(self.kafka, "payments", 3)
        with Load(self.kafka, "payments", transactions=True) as load:
            before = self.consume("ledger", "payments", 300)
            self.start("kafka", "topics=payments", "kafka.consumer.isolation.level=read_committed",
                       "replication.policy.class=org.apache.kafka.connect.mirror.IdentityReplicationPolicy",
                       "sync.group.offsets.enabled=true", "sync.group.offsets.interval.seconds=5",
                       "emit.checkpoints.interval.seconds=5")
            self.wait("copying", lambda: len(self.copy("payments")) > 1000)
        self.wait("complete", lambda: len(self.copy("payments")) >= len(load.values))
        self.assertEqual(sorted(record[4] for record in self.copy("payments")), sorted(load.values))
        groups = lambda: self.warren.admin.list_consumer_groups().result().valid
        self.wait("committed", lambda: "ledger" in [group.group_id for group in groups()])
        with reader(self.warren, {"group.id": "ledger", "enable.partition.eof": True}) as consumer:
            consumer.subscribe(["payments"])
            after = drain(consumer, 3)
        self.assertEqual({record.value() for record in before + after}, set(load.values))
        self.assertLess(len(after), len(load.values))
