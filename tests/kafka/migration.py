"""`warren migrate` from a real Kafka. With SOAK set, Kafka has three nodes, and one of them is killed."""

import os
import pathlib
import subprocess
import tempfile
import time
import unittest

from confluent_kafka import Producer, TopicPartition
from confluent_kafka.admin import (
    AlterConfigOpType,
    ConfigEntry,
    ConfigResource,
    NewPartitions,
    ScramCredentialInfo,
    ScramMechanism,
    UserScramCredentialUpsertion,
)
from tests.kafka.differential.program import errors
from tests.kafka.harness import KafkaCluster, poll
from tests.kafka.source import Load, configs, contents, create, drain, produce, reader, retried, small_kafka
from tests.kafka.test_tools import call
from tests.kafka.wire import Client
from tests.support.certificates import Authority
from tests.support.cluster import LONG_LEASE, TIMEOUT, WARREN, eventually, free_port

KAFKA_NODES = 3 if os.environ.get("SOAK") else 1
SCRAM = "org.apache.kafka.common.security.scram.ScramLoginModule required;"


def offsets(cluster, group: str, topic: str, partitions: int = 1) -> list:
    """Each partition's committed offset and metadata."""
    with reader(cluster, {"group.id": group}) as consumer:
        wanted = [TopicPartition(topic, index) for index in range(partitions)]
        return [(it.offset, it.metadata) for it in retried("fetched", lambda: consumer.committed(wanted, TIMEOUT))]


def commit(cluster, group: str, topic: str, offset: int, metadata: str = "") -> None:
    with reader(cluster, {"group.id": group}) as consumer:
        retried("committed", lambda: consumer.commit(offsets=[TopicPartition(topic, 0, offset, metadata)], asynchronous=False))


def delete_records(cluster, topic: str, partition: int, before: int) -> None:
    (deleted,) = cluster.admin.delete_records([TopicPartition(topic, partition, before)]).values()
    deleted.result()


class Migration(unittest.TestCase):
    @classmethod
    def setUpClass(cls):
        cls.directory = pathlib.Path(cls.enterClassContext(tempfile.TemporaryDirectory()))
        authority = Authority(cls.directory)
        keystore = cls.directory / "keystore.pem"
        keystore.write_text("".join(pathlib.Path(file).read_text() for file in authority.sign("kafka", "/CN=kafka")))
        ports = [free_port() for _ in range(KAFKA_NODES)]
        cls.kafka = cls.enterClassContext(small_kafka(
            "log.retention.hours=100", "log.cleaner.backoff.ms=100", "ssl.keystore.type=PEM", f"ssl.keystore.location={keystore}",
            "listener.security.protocol.map=PLAINTEXT:PLAINTEXT,CONTROLLER:PLAINTEXT,SASL_SSL:SASL_SSL",
            "sasl.enabled.mechanisms=SCRAM-SHA-512", f"listener.name.sasl_ssl.scram-sha-512.sasl.jaas.config={SCRAM}",
            "connections.max.reauth.ms=2000", "quota.window.num=3",
            nodes=KAFKA_NODES, listeners=[f"SASL_SSL://127.0.0.1:{port}" for port in ports]))
        user = UserScramCredentialUpsertion("reader", ScramCredentialInfo(ScramMechanism.SCRAM_SHA_512, 4096), b"p@ss")
        cls.kafka.admin.alter_user_scram_credentials([user])["reader"].result()
        cls.warren = cls.enterClassContext(KafkaCluster("kafka.tls-listen=127.0.0.1:0", *authority.node_settings()))
        cls.warren.add_user("writer")
        cls.trust = f"cacertfile={authority.certificate}"
        brokers = ",".join(f"127.0.0.1:{port}" for port in ports)
        cls.source = f"kafkas://reader:p%40ss@{brokers}?mechanism=SCRAM-SHA-512&{cls.trust}"

    def command(self, *options: str) -> list[str]:
        nodes = ",".join(f"127.0.0.1:{node.listener('kafka/ssl')}" for node in self.warren.nodes)
        return [WARREN, "migrate", self.source, "--to", f"kafkas://writer:secret@{nodes}?mechanism=SCRAM-SHA-256&{self.trust}",
                *options]

    def start(self, *options: str) -> subprocess.Popen:
        """Starts a migration. `log` is the file with its output."""
        with tempfile.NamedTemporaryFile(dir=self.directory, delete=False) as log:
            process = subprocess.Popen(self.command(*options), stdout=log, stderr=log)
        process.log = pathlib.Path(log.name)
        self.addCleanup(process.wait)
        self.addCleanup(process.kill)
        return process

    def wait(self, process: subprocess.Popen, what: str, condition) -> None:
        """Waits for a condition while a migration runs."""
        try:
            retried(what, lambda: process.poll() is not None or condition())
        except TimeoutError as error:
            self.fail(f"{error}\n{process.log.read_text()}")
        self.assertIsNone(process.poll(), process.log.read_text())

    def wait_for_output(self, process: subprocess.Popen, text: str) -> None:
        self.wait(process, f"showing '{text}'", lambda: text in process.log.read_text())

    def wait_for_growth(self, process: subprocess.Popen, topic: str) -> None:
        with reader(self.warren) as consumer:
            end = lambda: consumer.get_watermark_offsets(TopicPartition(topic, 0), 5)[1]
            (before,) = retried("bounded", lambda: [end()])
            self.wait(process, "copying", lambda: end() > before + 20)

    def finish(self, process: subprocess.Popen, status: int) -> str:
        try:
            process.wait(2 * TIMEOUT)
        finally:
            self.assertEqual(process.poll(), status, process.log.read_text())
        return process.log.read_text()

    def fill_special_topics(self) -> None:
        """Creates logs that start within a batch, are empty beyond offset 0, have gaps, or have the broker's timestamps."""
        kafka = self.kafka
        hour_ago = int(time.time() - 3600) * 1000
        create(kafka, "trimmed", 2)
        records = [{"partition": index % 2, "value": str(index), "timestamp": hour_ago - index} for index in range(20)]
        produce(kafka, "trimmed", records, {"compression.type": "lz4"})
        delete_records(kafka, "trimmed", 0, 4)
        delete_records(kafka, "trimmed", 1, 10)
        create(kafka, "stamped", config={"message.timestamp.type": "LogAppendTime", "compression.type": "gzip"})
        produce(kafka, "stamped", [{"value": "", "timestamp": hour_ago, "headers": [("a", None), ("a", b"1")]}, {"key": "k"}])
        create(kafka, "compacted", config={"cleanup.policy": "compact", "segment.ms": "100", "min.cleanable.dirty.ratio": "0"})
        produce(kafka, "compacted", [{"key": key, "value": key.upper(), "timestamp": hour_ago} for key in "abacb"])
        produce(kafka, "compacted", [{"key": "c", "timestamp": hour_ago}])
        # A later timestamp rolls the segment, so that the cleaner can work on it.
        produce(kafka, "compacted", [{"key": "d", "value": "D"}])
        eventually("compacted", lambda: [record[1] for record in contents(kafka, "compacted")[1]] == [2, 4, 5, 6])

    def test_a_group_continues_without_a_gap_or_a_repeat_after_a_migration_under_load(self):
        kafka = self.kafka
        warren = self.warren
        selection = ("--exclude-topics", "guard.*|ignored", "--exclude-groups", "guard-.*")
        create(kafka, "orders", 3)
        create(kafka, "ignored")
        # An empty topic is adopted. This one has three replicas even if Kafka has one.
        warren.create("orders", 3)
        with Load(kafka, "orders", transactions=True) as load:
            self.fill_special_topics()
            commit(kafka, "archive", "trimmed", 7, "checked")
            first = self.start(*selection)
            self.wait_for_growth(first, "orders")
            self.wait_for_output(first, ", lag ")
            first.kill()
            # Two migrations compete from here on.
            follower = self.start(*selection)
            rival = self.start(*selection)
            self.wait_for_growth(follower, "orders")
            self.wait(follower, "committed", lambda: offsets(warren, "archive", "trimmed") == [(7, "checked")])
            # librdkafka may not find the partition's leader once a broker has been killed.
            delete_records(kafka, "trimmed", 0, 6)
            leader = warren.leader("orders")
            leader.kill()
            if KAFKA_NODES > 1:
                kafka.processes[kafka.admin.list_topics("orders", TIMEOUT).topics["orders"].partitions[0].leader].kill()
            self.wait_for_growth(follower, "orders")
            warren.restart(leader)
            self.assertIsNone(rival.poll(), rival.log.read_text())
            rival.kill()

            # The new topic is named like a partition of another.
            create(kafka, "orders-1")
            produce(kafka, "orders-1", [{"value": "new"}])
            partitions = lambda: len(warren.admin.list_topics("orders-1", TIMEOUT).topics["orders-1"].partitions)
            self.wait(follower, "created", lambda: partitions() == 1)
            kafka.admin.create_partitions([NewPartitions("orders-1", 2)])["orders-1"].result()
            self.wait(follower, "grown", lambda: partitions() == 2)
            produce(kafka, "orders-1", [{"value": "newer", "partition": 1}])
            follower.kill()
            change = ConfigEntry("retention.bytes", "1000000000", incremental_operation=AlterConfigOpType.SET)
            (altered,) = kafka.admin.incremental_alter_configs([ConfigResource("topic", "orders", incremental_configs=[change])]).values()
            altered.result()

            with reader(kafka, {"group.id": "billing"}) as consumer:
                consumer.subscribe(["orders"])
                before = poll(consumer, 100)
                consumer.commit(asynchronous=False)
                load.stop()
                last = self.start(*selection, "--cut-over")
                self.wait_for_output(last, "group 'billing' has members in the source")
                before += poll(consumer, 10)
                consumer.commit(asynchronous=False)
        output = self.finish(last, 0)
        self.assertIn("verified 5 topics, 9 partitions, 2 groups, comparing all records", output)
        self.assertNotIn("not migrated", output)

        for topic in ("orders", "trimmed", "stamped", "compacted", "orders-1"):
            # Aborted records must be invisible at any isolation level.
            self.assertEqual(contents(warren, topic, "read_uncommitted"), contents(kafka, topic), topic)
        self.assertEqual(contents(warren, "trimmed")[0], [(6, 10), (10, 10)])
        self.assertNotIn("ignored", warren.admin.list_topics(timeout=TIMEOUT).topics)
        for topic, name, value in [("orders", "retention.ms", "360000000"), ("orders", "retention.bytes", "1000000000"),
                                   ("compacted", "cleanup.policy", "compact"), ("compacted", "segment.ms", "100"),
                                   ("stamped", "message.timestamp.type", "LogAppendTime")]:
            self.assertEqual(configs(warren.admin, topic)[name], value)
        self.assertEqual(offsets(warren, "billing", "orders", 3), offsets(kafka, "billing", "orders", 3))

        producer = Producer(warren.config({"transactional.id": "orders"}))
        producer.init_transactions(TIMEOUT)
        producer.begin_transaction()
        producer.produce("orders", b"first on Warren")
        producer.commit_transaction(TIMEOUT)
        with reader(warren, {"group.id": "billing", "enable.partition.eof": True}) as consumer:
            consumer.subscribe(["orders"])
            after = drain(consumer, 3)
        self.assertEqual(sorted(record.value() for record in before + after), sorted([*load.values, b"first on Warren"]))

    def test_foreign_records_a_group_that_has_moved_and_a_difference_fail_the_cut_over(self):
        kafka = self.kafka
        warren = self.warren
        records = [{"value": str(index)} for index in range(5)]
        for topic in ("guard-used", "guard-written", "guard-cut", "guard-good"):
            create(kafka, topic, config={"retention.ms": "1000000" if topic == "guard-used" else "-1"})
            produce(kafka, topic, records)
        commit(kafka, "guard-moved", "guard-good", 2)
        warren.create("guard-used")
        produce(warren, "guard-used", records)
        selection = ("--topics", "guard-.*", "--groups", "guard-.*")
        follower = self.start(*selection)
        self.wait_for_output(follower, "copied 15 records")
        self.wait(follower, "committed", lambda: offsets(warren, "guard-moved", "guard-good")[0][0] == 2)
        follower.kill()

        # Both logs then end at the same offset.
        for cluster in (kafka, warren):
            produce(cluster, "guard-written", [{"value": "own"}])
        delete_records(warren, "guard-cut", 0, 1)
        commit(warren, "guard-moved", "guard-good", 4)
        output = self.finish(self.start(*selection, "--cut-over", "--verify-last", "2"), 1)
        for expected in ("verified 1 topic, 1 partition, 0 groups, comparing the last 2 offsets",
                         "topic 'guard-used': partition 0 has records in Warren that were not copied",
                         "topic 'guard-written': partition 0 has records in Warren that were not copied",
                         "topic 'guard-cut': partition 0 differs: it starts at offset 1 in Warren",
                         "group 'guard-moved': its offset in partition 0 of topic 'guard-good' is 4 in Warren"):
            self.assertIn(expected, output)
        self.assertEqual(configs(warren.admin, "guard-used")["retention.ms"], "-1")
        self.assertEqual(offsets(warren, "guard-moved", "guard-good")[0][0], 4)

    def test_a_cut_over_outlasts_a_quota_and_several_logins(self):
        create(self.kafka, "guard_slow")
        produce(self.kafka, "guard_slow", [{"value": os.urandom(10_000)} for _ in range(300)], {"batch.size": 50_000})

        def limit(remove: bool) -> None:
            entity = [{"entity_type": "user", "entity_name": "reader"}]
            ops = [{"key": "consumer_byte_rate", "value": 600_000.0, "remove": remove}]
            with Client(self.kafka.bootstrap.split(",")[0]) as client:
                self.assertEqual(errors(call(client, "AlterClientQuotas", 1, entries=[{"entity": entity, "ops": ops}])), set())

        limit(False)
        self.addCleanup(limit, True)
        output = self.finish(self.start("--topics", "guard_slow", "--cut-over"), 0)
        self.assertIn("a quota limits the rate of fetches", output)

    def test_unsuitable_addresses_and_options_are_explained(self):
        kafka = f"kafka://{self.kafka.bootstrap}"
        warren = f"kafka://{self.warren.bootstrap}"
        for arguments, status, expected in [
            ([self.source.replace("p%40ss", "wrong")], 1, "the login failed"),
            ([self.source.replace("512", "256")], 1, "the listener offers SCRAM-SHA-512"),
            ([self.source.replace(f"&{self.trust}", "")], 1, "certificate"),
            ([kafka, "--to", warren.replace("//", "//writer:wrong@")], 1, "the login failed"),
            ([warren, "--to", kafka], 1, "the target must run Warren"),
            ([warren], 1, "are the same cluster"),
            ([kafka, "--to", warren, "--topics", "missing", "--cut-over"], 1, "no selected topic"),
            ([kafka, "--no-messages"], 2, "apply only to RabbitMQ"),
            (["definitions.json", "--cut-over"], 2, "need kafka://"),
            ([f"{kafka}?mechanism=PLAIN"], 2, "it needs a user and a password"),
        ]:
            with self.subTest(arguments):
                result = self.warren.nodes[0].attempt("migrate", *arguments)
                self.assertEqual(result.returncode, status, result.stderr)
                self.assertIn(expected, result.stderr)
                self.assertNotIn("wrong@", result.stdout + result.stderr)


class Following(unittest.TestCase):
    """The source is another Warren, which starts faster than Kafka."""

    def test_a_raised_retention_precedes_the_records_and_a_reset_offset_is_copied(self):
        source, target = (self.enterContext(KafkaCluster(LONG_LEASE, nodes=1)) for _ in range(2))
        source.create("log", config={"retention.ms": "3600000"})
        source.produce("log", [{"value": "first"}])
        commit(source, "group", "log", 1)
        process = subprocess.Popen([WARREN, "migrate", f"kafka://{source.bootstrap}", "--to", f"kafka://{target.bootstrap}"],
                                   stdout=subprocess.DEVNULL)
        self.addCleanup(process.wait)
        self.addCleanup(process.kill)

        def stored(cluster, **fields) -> dict:
            with Client(cluster.bootstrap) as client:
                return call(client, "OffsetCommit" if fields else "OffsetFetch", 7, group_id="group", **fields or {"topics": None})

        copied = lambda: [it["committed_offset"] for topic in stored(target)["topics"] for it in topic["partitions"]]
        eventually("committed", lambda: copied() == [1])
        forever = ConfigEntry("retention.ms", "-1", incremental_operation=AlterConfigOpType.SET)
        (altered,) = source.admin.incremental_alter_configs([ConfigResource("topic", "log", incremental_configs=[forever])]).values()
        altered.result()
        source.produce("log", [{"value": "old", "timestamp": 1}])
        target.consume("log", 2)
        self.assertEqual(configs(target.admin, "log")["retention.ms"], "-1")

        partition = {"partition_index": 0, "committed_offset": -1, "committed_leader_epoch": -1, "committed_metadata": ""}
        stored(source, generation_id_or_member_epoch=-1, member_id="", topics=[{"name": "log", "partitions": [partition]}])
        eventually("reset", lambda: copied() == [-1])

    def test_topics_with_two_underscores_are_copied_only_on_request(self):
        source, target = (self.enterContext(KafkaCluster(nodes=1)) for _ in range(2))
        for topic in "orders", "__amazon_msk_canary", "__own":
            source.create(topic)
        migrate = ("migrate", f"kafka://{source.bootstrap}", "--to", f"kafka://{target.bootstrap}", "--cut-over", "--topics")
        copied = lambda: set(target.admin.list_topics(timeout=TIMEOUT).topics)
        self.assertEqual(target.nodes[0].warren(*migrate, ".*").count("topic '__own' is left out"), 1)
        self.assertEqual(copied(), {"orders"})
        target.nodes[0].warren(*migrate, "__own")
        self.assertEqual(copied(), {"orders", "__own"})
