"""Runs steps on one broker, or on its recording, and puts the responses into a form that can be compared."""

import contextlib
import struct
import time
import zlib

from tests.kafka import wire
from tests.kafka.differential.codec import Codec
from tests.kafka.differential.program import DAY, MALFORMED, Batch, Step, Symbol, errors, prefix_of
from tests.support.cluster import eventually

# Clients repeat a request after these errors.
TRANSIENT = {"COORDINATOR_LOAD_IN_PROGRESS", "COORDINATOR_NOT_AVAILABLE", "NOT_COORDINATOR", "CONCURRENT_TRANSACTIONS"}
CHANGES_METADATA = {"CreateTopics", "CreatePartitions", "DeleteTopics", "AlterConfigs", "IncrementalAlterConfigs",
                    "AlterClientQuotas", "AlterPartitionReassignments"}
# Free text, addresses and measurements, of which only the presence is compared.
OPAQUE = {"host", "port", "cluster_id", "log_dir", "total_bytes", "usable_bytes", "finalized_features_epoch", "log_end_offset"}
IGNORED = {"error_message", "documentation", "partition_size"}
BROKERS = {"node_id", "broker_id", "controller_id", "leader_id", "replica_id", "replica_nodes", "isr_nodes"}
TIMES = {"timestamp", "max_timestamp", "log_append_time_ms", "last_timestamp", "transaction_start_time_ms",
         "last_fetch_timestamp", "last_caught_up_timestamp"}
# The first of these fields that a list's items have identifies them, so that their order does not matter.
KEYS = ("name", "topic", "topic_name", "topic_id", "resource_name", "group_id", "transactional_id", "user", "api_key", "index",
        "partition", "partition_index", "partition_id", "base_offset", "producer_id")
# The lists that can have the objects of other programs, by API.
SHARED = {"Metadata": "topics", "DescribeLogDirs": "topics", "ListGroups": "groups", "ListTransactions": "transaction_states",
          "ListConfigResources": "config_resources", "DescribeClientQuotas": "entries"}
ABORT_MARKER = "\0\0\0\0"


class Outdated(Exception):
    """The recording belongs to other programs."""


def digest(step: Step) -> int:
    return zlib.crc32(repr(step).encode())


def aborted_batches(partition: dict) -> list[int]:
    """The offsets of the fetched batches that a consumer skips. A broker may list more transactions than it has to."""
    pending = partition["aborted_transactions"]
    aborting = set()
    skipped = []
    for batch in partition["records"] or []:
        aborting |= {it["producer_id"] for it in pending if it["first_offset"] <= batch["last_offset"]}
        pending = [it for it in pending if it["first_offset"] > batch["last_offset"]]
        if batch["attributes"] & 0x20:
            if batch["records"][0]["key"] == ABORT_MARKER:
                aborting.discard(batch["producer_id"])
        elif batch["producer_id"] in aborting:
            skipped.append(batch["base_offset"])
    return skipped


class Live(contextlib.AbstractContextManager):
    """A connection to a broker. It waits for the effects that a broker may apply after its response."""

    def __init__(self, address: str, seed: int, is_kafka: bool):
        self.address = address
        self.client = wire.Client(address)
        self.is_kafka = is_kafka
        self.started = int(time.time() * 1000)
        self.frames = []
        self.barrier = f"barrier-{seed}"
        self.barriers = 0
        if is_kafka:
            assert self.client.create(self.barrier) == 0
        for key_type in (0, 1):
            eventually("coordinated", lambda: not errors(self.call("FindCoordinator", 1, key="any", key_type=key_type)))

    def __exit__(self, *_):
        self.client.__exit__()

    def exchange(self, data: bytes) -> bytes:
        """The response; empty if the broker closes the connection."""
        try:
            self.client.socket.sendall(data)
            correlation, response = self.client.receive()
            return struct.pack(">i", correlation) + response
        except ConnectionError:
            self.client.__exit__()
            self.client = wire.Client(self.address)
            return b""

    def send(self, codec: Codec, fields: dict) -> bytes:
        request = codec.request(fields)
        return self.exchange(struct.pack(">i", len(request)) + request)

    def call(self, api: str, version: int, **fields) -> dict:
        codec = Codec(api, version)
        return codec.response(self.send(codec, fields))

    def respond(self, step: Step, fields: dict) -> bytes:
        if step.api == "Malformed":
            frame = self.exchange(MALFORMED[step.case])
        else:
            codec = Codec(step.api, step.version)

            def attempt():
                frame = self.send(codec, fields)
                return not (frame and errors(codec.response(frame)) & TRANSIENT) and [frame]

            (frame,) = eventually(f"answered: {step}", attempt)
        if step.api in CHANGES_METADATA and self.is_kafka:
            # The broker has completely applied a change once it has begun to apply a later one.
            self.pass_barrier()
            self.pass_barrier()
        if step.api in ("EndTxn", "InitProducerId") and fields["transactional_id"]:
            state = lambda: self.call("DescribeTransactions", 0, transactional_ids=[fields["transactional_id"]])
            eventually("ended", lambda: "Prepare" not in state()["transaction_states"][0]["transaction_state"])
        self.frames.append([digest(step), frame.hex()])
        return frame

    def pass_barrier(self) -> None:
        """Changes a topic's configuration, and waits until the broker reports the change."""
        self.barriers += 1
        resource = {"resource_type": 2, "resource_name": self.barrier}
        value = str(DAY + self.barriers)
        self.call("IncrementalAlterConfigs", 1, resources=[resource | {"configs": [{"name": "retention.ms", "value": value}]}])
        described = lambda: self.call("DescribeConfigs", 4, resources=[resource | {"configuration_keys": ["retention.ms"]}])
        eventually("applied", lambda: [it["value"] for it in described()["results"][0]["configs"]] == [value])


class Recorded:
    """The responses that a `Live` connection has received."""

    def __init__(self, started: int, frames: list):
        self.started = started
        self.frames = iter(frames)

    def respond(self, step: Step, _: dict) -> bytes:
        recorded, frame = next(self.frames, (None, ""))
        if recorded != digest(step):
            raise Outdated(f"the recording lacks this request; run `make kafka-recording`: {step}")
        return bytes.fromhex(frame)


class Side:
    """One broker's values for the symbols of one program."""

    def __init__(self, broker: Live | Recorded, seed: int):
        self.broker = broker
        self.prefix = prefix_of(seed)
        # Records are ten minutes old, so their timestamps differ from those of the broker's clock.
        self.origin = broker.started - 600_000
        self.values = {}
        self.topic_names = {}
        self.producer_names = {}
        self.identities = {}

    def run(self, step: Step) -> dict:
        frame = self.broker.respond(step, self.resolve(step.fields))
        if not frame or step.api == "Malformed":
            return {"error_code": frame[4:6].hex() or "connection closed"}
        response = Codec(step.api, step.version).response(frame)
        self.learn(step, response)
        return self.normalize(step.api, "", response)

    def resolve(self, value):
        match value:
            case dict():
                return {name: self.resolve(item) for name, item in value.items()}
            case list() | tuple():
                return [self.resolve(item) for item in value]
            case Batch():
                return self.encode(value)
            case Symbol("time", _, number):
                return self.origin + number
            case Symbol("producer", name):
                return self.identities[name][-1][0]
            case Symbol("epoch", name, back):
                return self.identities[name][back - 1][1]
            case Symbol("topic", name):
                return self.values.get(("topic", name), b"\7" * 16)
            case Symbol("broker name"):
                return str(self.values["broker"])
            case Symbol("broker" | "directory" | "leader epoch" as kind):
                return self.values[kind]
        return value

    def encode(self, batch: Batch) -> bytes:
        times = [self.origin + time for time, _, _ in batch.records]
        records = [wire.record(delta, value, key, self.origin + time - times[0])
                   for delta, (time, key, value) in enumerate(batch.records)]
        data = wire.batch(*records, producer=self.resolve(batch.producer), times=(times[0], max(times)),
                          attributes=batch.attributes | 0x20 * (batch.defect == "control batch"),
                          count=len(records) + (batch.defect == "wrong record count"))
        return {"wrong checksum": data[:-1] + bytes([data[-1] ^ 1]), "two batches": data * 2, "no batch": b""}.get(batch.defect, data)

    def learn(self, step: Step, response: dict) -> None:
        if step.api == "Metadata":
            self.values["broker"] = response["brokers"][0]["node_id"]
            for topic in response["topics"]:
                if "topic_id" in topic and topic["partitions"]:
                    self.values["topic", topic["name"]], self.topic_names[topic["topic_id"]] = topic["topic_id"], topic["name"]
                    self.values.setdefault("leader epoch", topic["partitions"][0]["leader_epoch"])
        if step.api == "DescribeLogDirs" and response["results"]:
            self.values["directory"] = response["results"][0]["log_dir"]
        if step.producer and not errors(response) and "producer_id" in response:
            identity = (response["producer_id"], response["producer_epoch"])
            known = self.identities.setdefault(step.producer, [])
            if known and known[-1][0] == identity[0]:
                response["epoch_increase"] = identity[1] - known[-1][1]
            known += [identity] * (identity not in known)
            self.producer_names.setdefault(identity[0], f"producer {len(self.producer_names)}")

    def rank(self, producer_id: int, epoch: int) -> int:
        """The number of earlier epochs that the producer was given, so that a skipped epoch is one difference."""
        earlier = [it for known in self.identities.values() for it in known if it[0] == producer_id and it[1] < epoch]
        return len(earlier) if epoch >= 0 else epoch

    def normalize(self, api: str, name: str, value):
        """Replaces the broker's own values by names, and lists by dictionaries. An error hides the fields beside it."""
        if isinstance(value, dict):
            if "producer_epoch" in value:
                value = value | {"producer_epoch": self.rank(value["producer_id"], value["producer_epoch"])}
            if value.get("aborted_transactions") is not None:
                value = value | {"aborted_transactions": aborted_batches(value)}
            has_failed = value.get("error_code", "NONE") != "NONE"
            return {name: self.normalize(api, name, item) for name, item in value.items()
                    if name not in IGNORED and (name == "error_code" or not has_failed)}
        if isinstance(value, list):
            if SHARED.get(api) == name:
                value = [item for item in value if self.prefix in str(item) or errors(item)]
            if not all(isinstance(item, dict) for item in value):
                items = [self.normalize(api, name, item) for item in value]
                return sorted(items) if name == "partitions" else items
            keyed = {}
            for number, item in enumerate(value):
                key = next((str(self.normalize(api, it, item[it])) for it in KEYS if item.get(it) is not None), str(number))
                normalized = self.normalize(api, name, item)
                if key in keyed and (api, name) == ("Fetch", "responses"):
                    # Kafka names a topic again for its partitions with errors.
                    keyed[key]["partitions"] |= normalized["partitions"]
                else:
                    keyed[f"{key} again" if key in keyed else key] = normalized
            return keyed
        if name in BROKERS | {"resource_name"} and str(value) == str(self.values.get("broker")):
            return "the broker"
        if name in TIMES and value >= 0:
            return "now" if self.broker.started <= value < self.origin + DAY else value - self.origin
        if name == "topic_id":
            return self.topic_names.get(value, "an ID") if any(value) else "no ID"
        if name == "producer_id":
            return self.producer_names.get(value, value)
        is_opaque = name in OPAQUE or (api, name) == ("DescribeQuorum", "high_watermark")
        return "present" if is_opaque and value not in (None, -1) else value
