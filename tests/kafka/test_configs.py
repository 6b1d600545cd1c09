"""Topic configs: their effect on records, the values that DescribeConfigs reports, and retention."""

import contextlib
import struct
import time
import unittest

from confluent_kafka import TIMESTAMP_LOG_APPEND_TIME, KafkaError, KafkaException, TopicPartition
from confluent_kafka.admin import AlterConfigOpType, ConfigEntry, ConfigResource, OffsetSpec
from tests.kafka.harness import KafkaCluster, read_to_end
from tests.kafka.wire import Client, array, batch, record, string
from tests.support import amqp
from tests.support.cluster import TIMEOUT, eventually

HOUR = 3_600_000
TOPIC = 1
POLICY = 3
DEFAULT = 5
SET = AlterConfigOpType.SET
DELETE = AlterConfigOpType.DELETE


def now() -> int:
    return time.time_ns() // 1_000_000


class Configs(unittest.TestCase):
    @classmethod
    def setUpClass(cls):
        cls.cluster = cls.enterClassContext(KafkaCluster())
        cls.node = cls.cluster.nodes[0]

    def client(self) -> Client:
        return self.enterContext(Client(self.cluster.address(self.node)))

    def alter(self, topic: str, changes: dict) -> None:
        """The value `None` deletes a key."""
        entries = [ConfigEntry(name, value, incremental_operation=DELETE if value is None else SET) for name, value in changes.items()]
        resource = ConfigResource("topic", topic, incremental_configs=entries)
        self.cluster.admin.incremental_alter_configs([resource])[resource].result()

    def describe(self, name: str, kind: str = "topic") -> dict:
        """The value and the source of each key."""
        resource = ConfigResource(kind, name)
        entries = self.cluster.admin.describe_configs([resource])[resource].result()
        return {name: (entry.value, entry.source) for name, entry in entries.items()}

    def start(self, topic: str) -> int | None:
        partition = TopicPartition(topic, 0)
        with contextlib.suppress(KafkaException):
            return self.cluster.admin.list_offsets({partition: OffsetSpec.earliest()})[partition].result().offset

    def limit(self, pattern: str, definition: dict) -> None:
        self.cluster.put(f"/api/policies/%2F/{pattern}", {"pattern": f"^{pattern}", "definition": definition})

    def test_a_described_configuration_can_be_copied_and_reset(self):
        self.cluster.create("original", config={"segment.ms": "5", "preallocate": "True", "message.format.version": "3.0-IV1"})
        self.cluster.create("copy", 2)
        before = self.describe("copy")
        original = self.describe("original")
        self.assertEqual((len(before), before["min.insync.replicas"]), (33, ("2", DEFAULT)))
        self.alter("copy", {name: value for name, (value, _) in original.items()})
        self.assertEqual(self.describe("copy"), {name: (value, TOPIC) for name, (value, _) in original.items()})
        self.alter("copy", dict.fromkeys([*original, "of.another.vendor"]))
        self.assertEqual(self.describe("copy"), before)

    def test_a_refused_change_names_its_reason_and_changes_nothing(self):
        self.cluster.create("strict", config={"max.compaction.lag.ms": "5"})
        before = self.describe("strict")
        for name, value, reason in [("remote.storage.enable", "true", "in a policy"), ("segment.mss", "1", "unknown"),
                                    ("min.compaction.lag.ms", "6", "exceeds"), ("compression.zstd.level", "23", "to 22")]:
            with self.assertRaisesRegex(KafkaException, f"INVALID_CONFIG.*{reason}"):
                self.alter("strict", {"retention.ms": "1", name: value})
        self.assertEqual(self.describe("strict"), before)

    def test_the_description_says_whether_a_key_has_an_effect(self):
        self.cluster.create("documented")
        describe = lambda key: self.client().call(32, 3, array(b"\2" + string("documented") + array(string(key))) + b"\0\1")
        self.assertEqual([b"has no effect" in describe(key) for key in ("segment.ms", "retention.ms")], [True, False])

    def test_the_brokers_defaults_are_those_of_a_new_topic(self):
        broker = self.describe(str(next(iter(self.cluster.admin.list_topics(timeout=TIMEOUT).brokers))), "broker")
        self.assertEqual(self.client().create("usual", replicas=-1), 0)
        topic = self.describe("usual")
        [partition] = self.cluster.admin.list_topics("usual", TIMEOUT).topics["usual"].partitions.values()
        self.assertEqual(broker["default.replication.factor"][0], str(len(partition.replicas)))
        for default, key in [("min.insync.replicas",) * 2, ("log.retention.ms", "retention.ms"), ("message.max.bytes", "max.message.bytes")]:
            self.assertEqual(broker[default], topic[key])

    def test_each_broker_reports_the_address_that_metadata_has(self):
        for broker in self.cluster.admin.list_topics(timeout=TIMEOUT).brokers.values():
            self.assertEqual(self.describe(str(broker.id), "broker")["advertised.listeners"][0], f"PLAINTEXT://{broker.host}:{broker.port}")

    def test_the_log_append_time_is_the_same_for_producers_consumers_and_searches(self):
        self.cluster.create("stamped", config={"message.timestamp.type": "LogAppendTime", "message.timestamp.before.max.ms": "0"})
        before = now()
        reports = self.cluster.produce("stamped", [{"value": "x", "timestamp": 1_000}] * 2, {"compression.type": "gzip"})
        stamps = [it.timestamp() for it in self.cluster.consume("stamped", 2)]
        kind, stamp = stamps[0]
        self.assertEqual((stamps, kind), ([it.timestamp() for it in reports], TIMESTAMP_LOG_APPEND_TIME))
        self.assertTrue(before <= stamp <= now())
        self.assertEqual(self.client().list_offset("stamped", 2_000), [0, stamp, 0])
        with self.node.connect() as connection:
            [(_, properties, _)] = amqp.take(connection.channel(), "stamped", 1, prefetch=5, arguments={"x-stream-offset": "first"})
        self.assertEqual(properties.timestamp, stamp // 1_000)

    def test_timestamps_beyond_the_limits_are_rejected(self):
        self.cluster.create("timely", config={f"message.timestamp.{side}.max.ms": str(HOUR) for side in ("before", "after")})
        client = self.client()
        invalid = KafkaError.INVALID_TIMESTAMP
        produce = lambda first, delta=0: client.produce("timely", batch(record(0), record(1, time_delta=delta), times=(first, first)))[0]
        self.assertEqual([produce(-1), produce(now(), -2 * HOUR), produce(now(), 2 * HOUR), produce(now(), HOUR // 2)], [0, invalid, invalid, 0])
        # The first batch has no timestamps.
        self.assertEqual(client.list_offset("timely", 0)[::2], [0, 2])

    def test_a_response_names_a_limited_number_of_rejected_records(self):
        self.cluster.create("keyed", config={"cleanup.policy": "compact", "message.timestamp.after.max.ms": str(HOUR)})
        rejected = lambda *records: self.client().rejected_records("keyed", batch(*records, attributes=1))
        self.assertEqual(rejected(record(0), record(1, key=b"k"), record(2)), [KafkaError.INVALID_RECORD, [0, 2]])
        self.assertEqual(rejected(record(0, key=b"k"), record(1, key=b"k", time_delta=1 << 50)), [KafkaError.INVALID_TIMESTAMP, [1]])
        self.assertEqual(rejected(*map(record, range(10_001))), [KafkaError.INVALID_RECORD, list(range(10_000))])

    def test_batches_are_stored_in_the_topics_codec(self):
        self.cluster.create("packed")
        client = self.client()
        sent = []
        for code, codec in enumerate(["uncompressed", "gzip", "snappy", "lz4", "zstd"]):
            self.alter("packed", {"compression.type": codec, "compression.zstd.level": "12"})
            for size, original in [(10, "none"), (100_000, "lz4")]:
                sent.append(codec.encode() * size)
                self.cluster.produce("packed", [{"value": sent[-1]}], {"compression.type": original, "enable.idempotence": True,
                                                                       "message.max.bytes": 2_000_000})
                fetched = client.on_partition(1, 4, struct.pack(">iiiib", -1, 0, 1, 1, 0), "packed",
                                              struct.pack(">qi", len(sent) - 1, 1), skip=4)
                self.assertEqual(fetched[26 + 22] & 7, code, (codec, original))
        self.assertEqual([it.value() for it in self.cluster.consume("packed", len(sent))], sent)

    def test_the_size_limit_also_applies_after_decompression(self):
        self.cluster.create("small", config={"compression.type": "uncompressed", "max.message.bytes": "1000"})
        self.assertEqual(self.client().produce("small", batch(record(0, bytes(2_000)), attributes=1))[0], KafkaError.MSG_SIZE_TOO_LARGE)

    def test_records_are_deleted_only_under_the_policy_delete(self):
        self.cluster.create("table", config={"cleanup.policy": "compact"})
        self.cluster.produce("table", [{"key": "k", "value": "v"}])
        self.assertEqual((self.client().delete_records("table", 1), self.start("table")), ([-1, KafkaError.POLICY_VIOLATION], 0))
        self.alter("table", {"cleanup.policy": "compact,delete"})
        self.assertEqual(self.client().delete_records("table", 1), [1, 0])

    def test_a_policy_limits_topics_as_described_and_streams_keep_their_newest_entry(self):
        self.limit("brief", {"max-age": "1s"})
        self.cluster.create("brief.table", config={"cleanup.policy": "compact"})
        self.cluster.create("brief.log", config={"retention.ms": str(HOUR)})
        self.node.declare("amqp", {"x-queue-type": "stream", "x-max-age": "1s"})
        self.alter("amqp", {"segment.ms": "1000"})
        self.assertEqual([self.describe(it)["retention.ms"] for it in ("brief.log", "brief.table")], [("1000", POLICY), ("-1", DEFAULT)])
        for topic in ("brief.table", "amqp", "amqp", "brief.log"):
            self.cluster.produce(topic, [{"key": "k", "value": "v"}])
        eventually("expired", lambda: (self.start("brief.log"), self.start("amqp")) == (1, 1))
        self.assertEqual(self.start("brief.table"), 0)
        self.alter("amqp", {"retention.ms": "1000"})
        eventually("empty", lambda: self.start("amqp") == 2)

    def test_the_size_limit_keeps_at_least_that_many_bytes(self):
        self.cluster.create("sized", config={"retention.bytes": "250000"})
        for _ in range(6):
            self.cluster.produce("sized", [{"value": bytes(100_000)}])
        eventually("trimmed", lambda: (self.start("sized") or 0) >= 3)
        self.assertEqual(self.start("sized"), 3)

    def test_records_expire_by_their_timestamps_under_every_leader(self):
        self.cluster.create("aging", config={"retention.ms": "2000"})
        for timestamp in (now() - HOUR, now() + HOUR // 2, now() - HOUR):
            self.cluster.produce("aging", [{"value": "x", "timestamp": timestamp}])
        eventually("expired", lambda: self.start("aging") == 1)
        leader = self.cluster.leader("aging")
        leader.kill()
        self.cluster.restart(leader)
        self.cluster.wait_in_sync("aging")
        self.assertEqual([it.offset() for it in read_to_end(self.cluster.config(), "aging")], [1, 2])
        self.assertEqual(self.client().delete_records("aging", 2), [2, 0])
        eventually("empty", lambda: self.start("aging") == 3)
        self.assertEqual(self.cluster.produce("aging", [{"value": "next"}])[0].offset(), 3)
