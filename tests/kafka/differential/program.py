"""Generates the random program of a seed.

A program is a sequence of requests, most of them valid. It learns the state of its topics and producers from Kafka's
responses. Values that a broker chooses, such as IDs, are symbols, which each side resolves for itself.
"""

import dataclasses
import random
import struct
from collections.abc import Generator
from typing import NamedTuple

from tests.kafka.differential.codec import APIS
from tests.kafka.wire import Client, array, batch, record, string

LENGTH = 150
DAY = 86_400_000
# No value lets retention or compaction remove a record while a program runs.
CONFIGS = {
    "cleanup.policy": ["delete", "compact", "compact,delete"],
    "compression.type": ["producer", "uncompressed", "gzip"],
    "delete.retention.ms": [DAY, 2 * DAY],
    "flush.ms": [1000],
    "max.compaction.lag.ms": [30 * DAY],
    "max.message.bytes": [1000, 100_000],
    "message.timestamp.after.max.ms": [DAY],
    "message.timestamp.before.max.ms": [DAY],
    "message.timestamp.type": ["CreateTime", "LogAppendTime"],
    "min.cleanable.dirty.ratio": [0.25],
    "min.compaction.lag.ms": [DAY],
    "min.insync.replicas": [1],
    "retention.bytes": [-1, 1 << 30],
    "retention.ms": [-1, DAY, DAY + 1],
    "segment.bytes": [1 << 26],
    "segment.ms": [30 * DAY],
}
BAD_CONFIGS = [("colour", "red"), ("retention.ms", "long"), ("retention.ms", "-2"), ("cleanup.policy", "shred"),
               ("min.insync.replicas", "0"), ("compression.type", "rar"), ("min.cleanable.dirty.ratio", "2")]
DEFECTS = ["wrong checksum", "two batches", "control batch", "wrong record count", "no batch"]


def framed(key: int, version: int, body: bytes) -> bytes:
    frame = struct.pack(">hhi", key, version, 1) + string("differential") + body
    return struct.pack(">i", len(frame)) + frame


MALFORMED = {
    "unknown ApiVersions version": framed(18, 99, b"\0\1\1\0"),
    "unknown API": framed(999, 0, b""),
    "Produce version 2": framed(0, 2, struct.pack(">hi", 1, 1000) + array()),
    "huge array count": framed(3, 1, b"\x7f\xff\xff\xff" + string("a")),
    "truncated request": framed(1, 4, b"\0"),
    "error with acks=0": framed(0, 8, Client.produce_request("missing", batch(record(0)), acks=0)),
    "huge frame": b"\x7f\xff\xff\xff",
    "negative frame length": b"\xff" * 4,
    "HTTP": b"GET / HTTP/1.1\r\n\r\n",
}


@dataclasses.dataclass(frozen=True)
class Symbol:
    """A value that differs between brokers. `Side.resolve` lists the kinds."""

    kind: str
    name: str = ""
    number: int = 0


@dataclasses.dataclass(frozen=True)
class Batch:
    """Each record is a time, as in the symbol `time`, a key and a value."""

    records: tuple[tuple[int, bytes | None, bytes], ...]
    producer: tuple = (-1, -1, -1)
    attributes: int = 0
    defect: str = ""


class Step(NamedTuple):
    """One request. The API `Malformed` sends the bytes of its case in `MALFORMED`."""

    api: str
    version: int
    fields: dict
    # The name of the edge case that the request exercises.
    case: str = ""
    # The producer that receives the ID and epoch in the response.
    producer: str = ""


@dataclasses.dataclass
class Producer:
    name: str
    is_transactional: bool
    # Whether it uses the requests of KIP-890, which add partitions implicitly and raise the epoch with each transaction.
    is_recent: bool
    epochs: int = 0
    # The accepted batches of this epoch and of the previous one, by topic and partition.
    sent: dict = dataclasses.field(default_factory=dict)
    sent_before: dict = dataclasses.field(default_factory=dict)
    # The topics and partitions that have accepted a first batch of this epoch with a sequence above 0.
    started_late: set = dataclasses.field(default_factory=set)
    # The open transaction's partitions as topic and index, and its offsets as topic, index and group.
    added: set = dataclasses.field(default_factory=set)
    # The groups in which a client has committed an offset after the open transaction did.
    overtaken: set = dataclasses.field(default_factory=set)

    def identity(self, is_stale: bool = False) -> dict:
        return {"producer_id": Symbol("producer", self.name), "producer_epoch": Symbol("epoch", self.name, -is_stale)}

    def begin_epoch(self) -> None:
        self.epochs += 1
        self.sent_before = self.sent
        self.sent = {}
        self.started_late = set()
        self.added = set()
        self.overtaken = set()


def errors(response) -> set[str]:
    """All error codes in a response but `NONE`."""
    if isinstance(response, dict):
        return {response.get("error_code", "NONE")}.union(*map(errors, response.values())) - {"NONE"}
    return set().union(*map(errors, response)) if isinstance(response, list) else set()


def prefix_of(seed: int) -> str:
    """The start of the names of a program's topics, groups, transactional IDs and user."""
    return f"s{seed}-"


class Program:
    """The actions are generators, which yield steps and receive Kafka's responses as `Side.run` returns them."""

    def __init__(self, seed: int):
        self.random = random.Random(seed)
        self.prefix = prefix_of(seed)
        self.records = 0
        self.names = [self.prefix + name for name in ("a", "a-1", "b")]
        self.groups = [self.prefix + name for name in ("g", "h")]
        self.producers = [Producer(self.prefix + name, name != "p", self.chance(0.5)) for name in "pxy"]
        # The ends of each topic's partitions, as far as they are known.
        self.ends: dict[str, list[int]] = {}
        # The topics that may have timestamps from a broker's clock.
        self.clocked = set()
        # The topics that may have key compaction.
        self.compacted = set()
        # The topics whose oldest records may be deleted.
        self.shortened = set()

    # Only `random.random` is guaranteed to be the same in every version of Python.
    def chance(self, probability: float) -> bool:
        return self.random.random() < probability

    def pick(self, items):
        return items[int(self.random.random() * len(items))]

    def rarely(self, *cases: str, probability: float = 0.2) -> str:
        return self.pick(cases) if self.chance(probability) else ""

    def step(self, api: str, case: str = "", versions: range | None = None, producer: str = "", **fields) -> Step:
        """Half of the requests have the highest version."""
        versions = versions or APIS[api].versions
        return Step(api, versions[-1] if self.chance(0.5) else self.pick(versions), fields, case, producer)

    def topic(self) -> str:
        return self.pick(list(self.ends) if self.ends and self.chance(0.95) else self.names)

    def partition(self, topic: str) -> int:
        count = len(self.ends.get(topic, [0]))
        return self.pick(range(count)) if self.chance(0.97) else count

    def partitions(self) -> dict[str, list[int]]:
        topics = sorted({self.topic() for _ in range(self.pick([1, 1, 2]))})
        return {topic: sorted({self.partition(topic) for _ in range(self.pick([1, 2]))}) for topic in topics}

    def offset(self, topic: str, index: int) -> int:
        end = (self.ends.get(topic, [])[index:] or [0])[0]
        return self.pick([0, 0, end, *[self.pick(range(end + 1))] * 6, end + 50, -1])

    def configs(self, topic: str) -> list[dict]:
        names = sorted({self.pick(list(CONFIGS)) for _ in range(self.pick([0, 1, 2, 3]))})
        chosen = {name: str(self.pick(CONFIGS[name])) for name in names} | dict([self.pick(BAD_CONFIGS)] * self.chance(0.1))
        if "cleanup.policy" in chosen:
            self.compacted.add(topic)
        if "LogAppendTime" in chosen.values():
            self.clocked.add(topic)
        return [{"name": name, "value": value} for name, value in chosen.items()]

    def steps(self) -> Generator[Step, dict, None]:
        weights = {
            self.create_topic: 3, self.grow_topic: 1, self.delete_topic: 1, self.alter_configs: 4, self.describe_topics: 4,
            self.describe_cluster: 2, self.use_tool: 5, self.use_quotas: 2, self.send_malformed: 1,
            self.produce: 10, self.produce_idempotently: 8, self.fetch: 14, self.list_offsets: 7, self.delete_records: 2,
            self.commit: 5, self.fetch_offsets: 6, self.manage_groups: 3,
            self.transact: 22, self.describe_transactions: 4,
        }
        actions = [action for action, weight in weights.items() for _ in range(weight)]
        yield Step("Metadata", 12, {"topics": []})
        yield Step("DescribeLogDirs", 4, {"topics": []})
        for _ in range(LENGTH):
            yield from (self.pick(actions) if self.ends else self.create_topic)()
        yield from self.finish()

    def finish(self):
        """Situations that random steps rarely reach, and then one after which the brokers' states differ."""
        topic = self.prefix + "z"
        old = Producer(self.prefix + "o", True, False)
        recent = Producer(self.prefix + "r", True, True)
        identity = lambda it, is_stale=False: {"transactional_id": it.name, **it.identity(is_stale)}
        add = Step("AddPartitionsToTxn", 3, identity(old) | {"topics": [{"name": topic, "partitions": [0]}]})
        yield Step("CreateTopics", 4, {"topics": [{"name": topic}]})
        self.ends[topic] = [0]
        for _ in range(8):
            yield from self.send(topic, 0, Batch(((0, None, b""),)), "", range(3, 13))
        yield Step("Fetch", 12, {"topics": [{"topic": topic, "partitions": [{"partition_max_bytes": 8 * 68}]}]}, "size limit")
        yield from self.initialize(old)
        yield add
        yield from self.send_in_sequence(old, topic, 0, "", range(3, 12), transactional_id=old.name)
        group = {"group_id": self.prefix + "i"}
        offsets = [{"name": topic, "partitions": [{"partition_index": 0}]}]
        yield Step("AddOffsetsToTxn", 4, identity(old) | group)
        yield Step("TxnOffsetCommit", 4, identity(old) | group | {"topics": offsets})
        yield Step("OffsetFetch", 7, group | {"require_stable": True}, "all topics")
        yield Step("EndTxn", 4, identity(old) | {"committed": True})
        yield from self.initialize(old)
        yield from self.send_in_sequence(old, topic, 0, "stale epoch", range(3, 12), transactional_id=old.name)
        yield add
        yield from self.initialize(old)
        yield Step("ListTransactions", 1, {"state_filters": ["Empty"]})
        yield from self.initialize(recent)
        yield Step("ListTransactions", 1, {"duration_filter": DAY}, "duration")
        yield Step("EndTxn", 5, identity(recent), "no transaction", recent.name)
        yield Step("EndTxn", 5, identity(recent, True) | {"committed": True}, "stale epoch")
        match case := self.pick(["too few replicas", "stale initialization", "no known partition"]):
            case "too few replicas":
                yield self.configure(topic, "min.insync.replicas", 2)
                yield from self.send(topic, 0, self.batch(), case, range(3, 13))
            case "stale initialization":
                yield add
                yield from self.initialize(old, "stale epoch")
            case "no known partition":
                topics = [{"name": topic, "partitions": [{"partition_index": 1}]}]
                yield Step("TxnOffsetCommit", 5, identity(recent) | {"group_id": self.groups[0], "topics": topics})
        yield Step("DescribeTransactions", 0, {"transactional_ids": [old.name, recent.name]}, case)

    def configure(self, topic: str, name: str, value: int) -> Step:
        resource = {"resource_type": 2, "resource_name": topic, "configs": [{"name": name, "value": str(value)}]}
        return self.step("IncrementalAlterConfigs", resources=[resource])

    def create_topic(self):
        name = self.pick(self.names)
        count = self.pick([1, 1, 2, 3])
        topic = {"name": name, "num_partitions": count, "replication_factor": self.pick([1, -1]), "configs": self.configs(name)}
        assigned = lambda broker: {"num_partitions": -1, "replication_factor": -1, "assignments": [
            {"partition_index": index, "broker_ids": [broker]} for index in range(count)]}
        cases = {
            "illegal name": {"name": name + " x"}, "no partitions": {"num_partitions": 0},
            "no replicas": {"replication_factor": 0}, "too many replicas": {"replication_factor": 2},
            "assignments": assigned(Symbol("broker")), "unknown broker": assigned(77),
            "assignments and a count": assigned(Symbol("broker")) | {"num_partitions": count}, "validate only": {},
        }
        case = self.rarely(*cases, probability=0.3)
        # Kafka and Warren may report any one of several mistakes.
        if case not in ("", "assignments", "validate only") or name in self.ends:
            topic["configs"] = []
        if case not in ("", "assignments", "validate only") and name in self.ends:
            topic["name"] = self.prefix + "c"
        response = yield self.step("CreateTopics", case, topics=[topic | cases.get(case, {})], timeout_ms=30_000,
                                   validate_only=case == "validate only")
        if not errors(response) and case != "validate only":
            self.ends[topic["name"]] = [0] * count
            yield Step("Metadata", 12, {"topics": [{"name": topic["name"]}], "allow_auto_topic_creation": False})

    def grow_topic(self):
        name = self.topic()
        validates = self.chance(0.2)
        known = len(self.ends.get(name, []))
        count = known + self.pick([1, 1, 2, 0, -1])
        assignments = [{"broker_ids": [Symbol("broker")]}] * (count - known) if count > known and self.chance(0.3) else None
        response = yield self.step("CreatePartitions", topics=[{"name": name, "count": count, "assignments": assignments}],
                                   timeout_ms=30_000, validate_only=validates)
        if not errors(response) and not validates:
            self.ends[name] += [0] * (count - known)

    def delete_topic(self):
        name = self.pick(self.names)
        # Kafka writes the marker of an open transaction to a later topic of the same name.
        if any(added[0] == name for producer in self.producers for added in producer.added):
            return
        topic = self.pick([{"name": name}, {"topic_id": Symbol("topic", name)}])
        if not errors((yield self.step("DeleteTopics", topics=[topic], topic_names=[name], timeout_ms=30_000))):
            del self.ends[name]
            for producer in self.producers:
                producer.sent = {place: sent for place, sent in producer.sent.items() if place[0] != name}

    def alter_configs(self):
        name = self.topic()
        api = self.pick(["AlterConfigs", "IncrementalAlterConfigs", "IncrementalAlterConfigs"])
        configs = self.configs(name) if name in self.ends else []
        for config in configs if api == "IncrementalAlterConfigs" else []:
            operations = [0, 1, 2, 3] if config["name"] == "cleanup.policy" else [0, 0, 0, 0, 0, 0, 1, 1, 2]
            config["config_operation"] = self.pick(operations)
        resource = {"resource_type": 2, "resource_name": name}
        yield self.step(api, resources=[resource | {"configs": configs}], validate_only=self.chance(0.15))
        keys = [config["name"] for config in configs] if self.chance(0.7) else None
        yield self.step("DescribeConfigs", resources=[resource | {"configuration_keys": keys}])

    def describe_topics(self):
        topics = [{"name": name} for name in self.partitions()]
        case = self.rarely("all topics", "by ID", "illegal name", "paged", "paged", probability=0.6)
        if case == "paged":
            cursor = {"topic_name": topics[0]["name"], "partition_index": self.pick([0, 1])} if self.chance(0.4) else None
            yield self.step("DescribeTopicPartitions", topics=topics, response_partition_limit=self.pick([1, 2, 100]),
                            cursor=cursor)
            return
        topics = {"all topics": None, "by ID": [{"topic_id": Symbol("topic", topics[0]["name"])}],
                  "illegal name": [{"name": self.prefix + " "}]}.get(case, topics)
        yield self.step("Metadata", case, range(12 if case == "by ID" else 1, 14), topics=topics,
                        allow_auto_topic_creation=False, include_topic_authorized_operations=self.chance(0.3))

    def describe_cluster(self):
        key, key_type = self.pick([(self.groups[0], 0), (self.producers[1].name, 1)])
        keys = ["auto.create.topics.enable", "num.partitions", "min.insync.replicas", "log.cleanup.policy"]
        yield self.pick([
            self.step("DescribeCluster", include_cluster_authorized_operations=self.chance(0.5)),
            self.step("FindCoordinator", versions=range(1, 7), key=key, key_type=key_type, coordinator_keys=[key]),
            self.step("DescribeQuorum", topics=[{"topic_name": self.pick(["__cluster_metadata"] * 3 + ["other"]),
                                                 "partitions": [{"partition_index": 0}]}]),
            self.step("DescribeConfigs", "broker", resources=[
                {"resource_type": 4, "resource_name": Symbol("broker name"), "configuration_keys": keys}]),
            self.step("ListConfigResources", resource_types=self.pick([[2], [2, 16], [99]])),
            self.step("ApiVersions", client_software_name="differential", client_software_version="1"),
        ])

    def use_tool(self):
        chosen = self.partitions()
        listed = lambda name, partitions: [{name: topic, partitions: indexes} for topic, indexes in chosen.items()]
        acl_filter = {"resource_type_filter": 1, "pattern_type_filter": 1, "operation": 1, "permission_type": 1}
        acl = {"resource_type": 2, "resource_name": self.names[0], "resource_pattern_type": 3, "principal": "User:a",
               "host": "*", "operation": 3, "permission_type": 3}
        replicas = self.pick([[Symbol("broker")], [Symbol("broker")], [77], [], None])
        producers = self.step("DescribeProducers", topics=listed("name", "partition_indexes"))
        yield self.pick([
            *[producers] * 4,
            self.step("DescribeLogDirs", topics=listed("topic", "partitions")),
            self.step("DescribeLogDirs", topics=None),
            self.step("AlterReplicaLogDirs", dirs=[
                {"path": self.pick([Symbol("directory"), "/missing"]), "topics": listed("name", "partitions")}]),
            self.step("ElectLeaders", election_type=self.pick([0, 1]), topic_partitions=listed("topic", "partitions"),
                      timeout_ms=30_000),
            self.step("AlterPartitionReassignments", timeout_ms=30_000, topics=[
                {"name": topic, "partitions": [{"partition_index": index, "replicas": replicas} for index in indexes]}
                for topic, indexes in chosen.items()]),
            self.step("ListPartitionReassignments", timeout_ms=30_000, topics=listed("name", "partition_indexes")),
            self.pick([self.step("DescribeAcls", **acl_filter), self.step("CreateAcls", creations=[acl]),
                       self.step("DeleteAcls", filters=[acl_filter, acl_filter]),
                       self.step("DescribeUserScramCredentials", users=[{"name": self.prefix + "u"}] * self.pick([1, 2]))]),
        ])

    def use_quotas(self):
        user = {"entity_type": "user", "entity_name": self.prefix + "u"}
        operation = {"key": "producer_byte_rate", "value": self.pick([1024, 5e9])}
        cases = {
            "removal": {"remove": True}, "removal of another quota": {"key": "consumer_byte_rate", "remove": True},
            "zero": {"value": 0}, "fraction": {"value": 1.5}, "unknown quota": {"key": "colour"},
            "no counterpart": {"key": "consumer_byte_rate"},
        }
        case = self.rarely(*cases, probability=0.6)
        yield self.step("AlterClientQuotas", case, entries=[{"entity": [user], "ops": [operation | cases.get(case, {})]}],
                        validate_only=case == "no counterpart" or self.chance(0.1))
        by_name = {"entity_type": "user", "match_type": 0, "name": user["entity_name"]}
        components = self.pick([[], [by_name], [by_name], [by_name, by_name], *(
            [{"entity_type": kind, "match_type": match}] for kind in ("user", "client-id") for match in (0, 1, 2))])
        yield self.step("DescribeClientQuotas", components=components, strict=self.chance(0.3))

    def send_malformed(self):
        first = self.pick(list(MALFORMED))
        for case in sorted(MALFORMED, key=lambda case: case != first):
            yield Step("Malformed", 0, {}, case)

    def batch(self, case: str = "") -> Batch:
        """Keys are unique, so that compaction keeps every record."""
        records = []
        for _ in range(self.pick([1, 1, 2, 3, 5])):
            self.records += 1
            time = {"old timestamp": -2 * DAY, "future timestamp": 2 * DAY}.get(case, 100 * self.pick(range(100)))
            value = b"v" * (2000 if case == "large" else self.pick([0, 1, 20]))
            records.append((time, None if case == "no key" else b"k%d" % self.records, value))
        attributes = 4 if case == "zstd in version 6" else int(case != "large" and self.chance(0.2))
        return Batch(tuple(records), attributes=attributes, defect=case if case in DEFECTS else "")

    def send(self, topic: str, index: int, sent: Batch, case: str, versions: range | None = None, **fields):
        """Returns whether the batch was accepted."""
        data = {"name": topic, "topic_id": Symbol("topic", topic), "partition_data": [{"index": index, "records": sent}]}
        response = yield self.step("Produce", case, versions, **{"acks": -1, "timeout_ms": 30_000, "topic_data": [data]} | fields)
        if not errors(response):
            (answer,) = next(iter(response["responses"].values()))["partition_responses"].values()
            self.ends[topic][index] = max(self.ends[topic][index], answer["base_offset"] + len(sent.records))
        return not errors(response)

    def produce(self):
        topic = self.topic()
        index = self.partition(topic)
        exists = index < len(self.ends.get(topic, []))
        case = self.rarely(*DEFECTS, "acks=2", "large", "no key", "old timestamp", "future timestamp", "zstd in version 6",
                           probability=0.3 * exists)
        if case == "old timestamp":
            # The configuration makes both brokers refuse records that retention would otherwise remove.
            yield self.configure(topic, "message.timestamp.before.max.ms", DAY)
            if topic in self.clocked:
                return
        if case == "future timestamp":
            # Only Kafka has a limit by default.
            yield self.configure(topic, "message.timestamp.after.max.ms", DAY)
        yield from self.send(topic, index, self.batch(case), case, range(6, 7) if case == "zstd in version 6" else None,
                             acks=2 if case == "acks=2" else self.pick([-1, 1]))

    def initialize(self, producer: Producer, case: str = ""):
        identity = producer.identity(case == "stale epoch") if case in ("own epoch", "stale epoch") else {}
        response = yield self.step(
            "InitProducerId", case, range(3 if identity else 0, 6), producer.name, **identity,
            transactional_id=producer.name if producer.is_transactional else None,
            transaction_timeout_ms=DAY if case == "long timeout" else 600_000)
        if not errors(response):
            producer.begin_epoch()

    def send_in_sequence(self, producer: Producer, topic: str, index: int, case: str, versions: range | None = None, **fields):
        sent = (producer.sent_before if case == "stale epoch" else producer.sent).setdefault((topic, index), [])
        if case == "stale epoch" and sent and self.chance(0.5):
            repeated = dataclasses.replace(sent[-1], producer=(*producer.identity(True).values(), sent[-1].producer[2]))
            return (yield from self.send(topic, index, repeated, "repeat in a stale epoch", versions, **fields))
        if case == "repeat" and sent:
            back = self.pick(range(min(len(sent), 8)))
            case = "repeat" if back < 5 else "repeat of an older batch"
            return (yield from self.send(topic, index, sent[-1 - back], case, versions, **fields))
        case = "" if case == "repeat" else "first sequence above 0" if case == "gap" and not sent else case
        sequence = sum(len(it.records) for it in sent) + (3 if case in ("gap", "first sequence above 0") else 0)
        if case == "first sequence above 0" and (topic, index) in producer.started_late:
            case = "reused sequence"
        new = self.batch()
        new = dataclasses.replace(new, producer=(*producer.identity(case == "stale epoch").values(), sequence),
                                  attributes=new.attributes | 0x10 * producer.is_transactional)
        is_accepted = yield from self.send(topic, index, new, case, versions, **fields)
        if is_accepted and not case:
            sent.append(new)
        if is_accepted and case == "first sequence above 0":
            producer.started_late.add((topic, index))
        return is_accepted

    def produce_idempotently(self):
        producer = self.producers[0]
        topic = self.topic()
        index = self.partition(topic)
        if not producer.epochs or self.chance(0.05):
            yield from self.initialize(producer)
        for _ in range(self.pick([1, 1, 2, 7])):
            has_sent = bool(producer.sent.get((topic, index)))
            case = self.rarely("repeat", "repeat", "gap", probability=0.3 if has_sent else 0.03)
            yield from self.send_in_sequence(producer, topic, index, case)

    def transact(self):
        producer = self.pick(self.producers[1:])
        if not producer.epochs or self.chance(0.06):
            cases = ["long timeout", "own epoch"] + ["stale epoch"] * (not producer.added)
            case = self.rarely(*cases, probability=0.5 * (producer.epochs > 1))
            yield from self.initialize(producer, case)
            return
        case = self.rarely("stale epoch", probability=0.12 * (producer.epochs > 1))
        identity = {"transactional_id": producer.name, **producer.identity(bool(case))}
        ends = self.chance(0.35 if producer.added else 0.05)
        action = self.end_transaction if ends else self.pick([self.write_in_transaction] * 3 + [self.commit_in_transaction])
        yield from action(producer, identity, case)

    def write_in_transaction(self, producer: Producer, identity: dict, case: str):
        topic = self.topic()
        place = (topic, self.partition(topic))
        self.clocked.add(topic)
        if not producer.is_recent and place not in producer.added:
            if self.chance(0.05):
                case = case or "partition not added"
            elif not errors((yield self.step("AddPartitionsToTxn", case, **identity,
                                             topics=[{"name": topic, "partitions": [place[1]]}]))):
                producer.added.add(place)
        if producer.is_recent and not case and topic in self.ends:
            producer.added.add(place)
        case = case or self.rarely("repeat", "gap", probability=0.15 * bool(producer.sent.get(place) and place in producer.added))
        versions = range(12, 14) if producer.is_recent else range(3, 12)
        yield from self.send_in_sequence(producer, *place, case, versions, transactional_id=producer.name)

    def commit_in_transaction(self, producer: Producer, identity: dict, case: str):
        group = self.pick(self.groups)
        topics = self.offsets(group, case, producer)
        if producer.is_recent and all(it["partitions"][0]["partition_index"] >= len(self.ends.get(it["name"], [])) for it in topics):
            return
        if not producer.is_recent:
            yield self.step("AddOffsetsToTxn", case, **identity, group_id=group)
        yield self.step("TxnOffsetCommit", case, range(5, 6) if producer.is_recent else range(5), **identity, group_id=group,
                        topics=topics)
        if not case:
            producer.added |= {(topic["name"], it["partition_index"], group) for topic in topics for it in topic["partitions"]}

    def end_transaction(self, producer: Producer, identity: dict, case: str):
        case = case or ("" if producer.added else "no transaction")
        versions = range(5, 6) if producer.is_recent else range(5)
        response = yield self.step("EndTxn", case, versions, producer.name, **identity, committed=self.chance(0.6))
        if not errors(response) and case != "stale epoch":
            for group in sorted(producer.overtaken):
                yield Step("OffsetFetch", 7, {"group_id": group}, "overtaken")
            producer.added = set()
            producer.overtaken = set()
            if producer.is_recent:
                producer.begin_epoch()

    def describe_transactions(self):
        known = [producer for producer in self.producers if producer.epochs]
        duration = self.pick([-1, -1, -1, DAY])
        yield self.pick([
            self.step("DescribeTransactions", transactional_ids=[producer.name for producer in self.producers[1:]]),
            self.step("ListTransactions", "duration" * (duration > 0),
                      state_filters=self.pick([[], ["Ongoing"], ["Empty", "CompleteCommit", "Sleeping"]]),
                      producer_id_filters=[Symbol("producer", it.name) for it in known if self.chance(0.3)],
                      duration_filter=duration, transactional_id_pattern=self.pick([None, "", ".*x", "x", "("])),
        ])

    def fetch(self):
        topics = [{"topic": topic, "topic_id": Symbol("topic", topic), "partitions": [
            {"partition": index, "fetch_offset": self.offset(topic, index),
             "partition_max_bytes": self.pick([1, 300, 1 << 20, 1 << 20])} for index in indexes]}
            for topic, indexes in self.partitions().items()]
        # How several partitions share a response is up to the broker.
        if len(topics) > 1 or len(topics[0]["partitions"]) > 1:
            for partition in (partition for topic in topics for partition in topic["partitions"]):
                partition["partition_max_bytes"] = 1 << 20
        case = "size limit" * (topics[0]["partitions"][0]["partition_max_bytes"] == 300)
        if any(topic["topic"] in self.compacted for topic in topics):
            case = f"{case} of a compacted topic".strip()
        yield self.step("Fetch", case, topics=topics, isolation_level=self.pick([0, 1]), max_wait_ms=self.pick([0, 0, 0, 10]),
                        min_bytes=self.pick([0, 1, 1, 100_000]))

    def list_offsets(self):
        def time(topic: str):
            special = [-1, -1, -2, -4, -5] + [-3] * (topic not in self.clocked)
            return self.pick(special) if self.chance(0.5) else Symbol("time", number=self.pick([*range(0, 10_500, 250), DAY]))

        topics = [{"name": topic, "partitions": [{"partition_index": index, "timestamp": time(topic)} for index in indexes]}
                  for topic, indexes in self.partitions().items()]
        # Each special timestamp has a version that introduced it.
        first = max({-3: 7, -4: 8, -5: 9}.get(it["timestamp"], 1) for topic in topics for it in topic["partitions"])
        is_deleted = any(it["timestamp"] == -3 for topic in topics if topic["name"] in self.shortened for it in topic["partitions"])
        yield self.step("ListOffsets", "maximum after a deletion" * is_deleted, range(first, 11), topics=topics, isolation_level=self.pick([0, 1]),
                        timeout_ms=30_000)
        if self.chance(0.15):
            yield self.step("OffsetForLeaderEpoch", replica_id=-1, topics=[
                {"topic": topic, "partitions": [{"partition": it, "leader_epoch": Symbol("leader epoch")} for it in indexes]}
                for topic, indexes in self.partitions().items()])

    def delete_records(self):
        topic = self.topic()
        index = self.partition(topic)
        # After a deletion in an open transaction, Kafka's last stable offset can be below the start of the log.
        if any((topic, index) in producer.added for producer in self.producers):
            return
        self.shortened.add(topic)
        yield self.step("DeleteRecords", timeout_ms=30_000, topics=[
            {"name": topic, "partitions": [{"partition_index": index, "offset": self.offset(topic, index)}]}])

    def offsets(self, group: str, case: str, by: Producer | None = None) -> list[dict]:
        """Offsets to commit. They rarely overtake those of an open transaction, because that ends the comparison."""
        for _ in range(4):
            chosen = self.partitions()
            places = {(topic, index, group) for topic, indexes in chosen.items() for index in indexes}
            if not (overtaken := [it for it in self.producers if it is not by and it.added & places]):
                break
        for producer in overtaken:
            producer.overtaken.add(group)
        return [{"name": topic, "partitions": [
            {"partition_index": index, "committed_offset": self.offset(topic, index),
             "committed_leader_epoch": self.pick([-1, 0, 7]),
             "committed_metadata": self.pick([None, "", "note", "é"] * 5 + ["m" * 5000] * (not case))} for index in indexes]}
            for topic, indexes in chosen.items()]

    def commit(self):
        case = self.rarely("unknown member", probability=0.1)
        member = {"generation_id_or_member_epoch": 3, "member_id": "m"} if case else {}
        group = self.pick(self.groups)
        yield self.step("OffsetCommit", case, range(2, 10), group_id=group, topics=self.offsets(group, case), **member)

    def fetch_offsets(self):
        topics = [{"name": topic, "partition_indexes": indexes} for topic, indexes in self.partitions().items()]
        group = {"group_id": self.pick(self.groups), "topics": self.pick([topics, None])}
        yield self.step("OffsetFetch", "" if group["topics"] else "all topics", range(1 if group["topics"] else 2, 10), **group,
                        groups=[group], require_stable=self.chance(0.5))

    def manage_groups(self):
        group = self.pick(self.groups)
        topics = [{"name": topic, "partitions": indexes} for topic, indexes in self.partitions().items()]
        steps = [self.step("ListGroups", states_filter=self.pick([[], ["Empty"], ["Stable"]])),
                 self.step("DescribeGroups", groups=[group])]
        # Whether a deletion includes the offsets of an open transaction is not specified.
        if not any(added[-1] == group for producer in self.producers for added in producer.added):
            steps += [self.step("DeleteGroups", groups_names=[group]), self.step("OffsetDelete", group_id=group, topics=topics)]
        yield self.pick(steps)
