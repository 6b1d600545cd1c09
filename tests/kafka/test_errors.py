"""Compares error codes and edge cases with a recording of Apache Kafka. Run this file to record them again."""

import json
import struct
import unittest

from tests.kafka.apache import ApacheKafka
from tests.kafka.harness import HERE, KafkaCluster
from tests.kafka.wire import Client, array, batch, record, string
from tests.support.cluster import eventually
from tests.support.jars import JVM

RECORDING = HERE / "errors.json"
# Kafka remembers only five batches of a producer, and answers OUT_OF_ORDER_SEQUENCE_NUMBER for an older one.
INTENDED = {"idempotence: repeat of an older batch": [0, 0]}
ONE, TWO = batch(record(0)), batch(record(0), record(1))


def create(client: Client, topic: str, config: dict | None = None) -> None:
    assert client.create(topic, config={"retention.ms": "-1"} | (config or {})) == 0
    eventually("led", lambda: client.list_offset(topic, -1)[0] == 0)


def produce_cases(client: Client) -> dict:
    create(client, "plain", {"max.message.bytes": "1000"})
    create(client, "compacted", {"cleanup.policy": "compact"})
    return {
        "first batch": client.produce("plain", TWO),
        "compressed batch": client.produce("plain", batch(record(0), attributes=1)),
        "acks=1": client.produce("plain", ONE, acks=1),
        "acks=2": client.produce("plain", ONE, acks=2),
        "unknown topic": client.produce("missing", ONE),
        "unknown partition": client.produce("plain", ONE, partition=1),
        "wrong checksum": client.produce("plain", ONE[:-2] + b"x\0"),
        "two batches": client.produce("plain", ONE + ONE),
        "control batch": client.produce("plain", batch(record(0), attributes=0x20)),
        "wrong record count": client.produce("plain", batch(record(0), count=2)),
        "zstd in version 6": client.produce("plain", batch(record(0), attributes=4), version=6),
        "above max.message.bytes": client.produce("plain", batch(record(0, bytes(1000)))),
        "no key in a compacted topic": client.produce("compacted", ONE),
        "key in a compacted topic": client.produce("compacted", batch(record(0, key=b"k"))),
    }


def idempotence_cases(client: Client) -> dict:
    create(client, "idempotent")
    producer = eventually("assigned", lambda: client.new_producer() + 1) - 1

    def send(epoch: int, sequence: int) -> list:
        return client.produce("idempotent", batch(record(0), record(1), producer=(producer, epoch, sequence)))

    return {
        "sequence": [send(0, sequence) for sequence in range(0, 14, 2)],
        "repeat of the last batch": send(0, 12),
        "repeat of the fifth last batch": send(0, 4),
        "repeat of an older batch": send(0, 0),
        "gap": send(0, 20),
        "new epoch with a sequence above 0": send(1, 14),
        "new epoch": send(1, 0),
        "old epoch": send(0, 14),
    }


def read_cases(client: Client) -> dict:
    create(client, "read")
    cases = {"empty log": [client.fetch("read", 0), client.list_offset("read", 0), client.list_offset("read", -2)]}
    client.produce("read", batch(record(0), record(1, time_delta=4000), times=(1000, 5000)))
    client.produce("read", batch(record(0), record(1, time_delta=6000), times=(3000, 9000)))
    return cases | {
        "from the start": client.fetch("read", 0),
        "from within a batch": client.fetch("read", 3),
        "limit below the first batch": client.fetch("read", 0, max_bytes=1),
        "min_bytes not reached": client.fetch("read", 0, wait=50, min_bytes=100_000),
        "at the end": client.fetch("read", 4, wait=50),
        "beyond the end": client.fetch("read", 5),
        "negative offset": client.fetch("read", -1),
        "unknown topic": [client.fetch("missing", 0), client.list_offset("missing", -1)],
        "by time": [client.list_offset("read", time) for time in (-2, -1, 0, 2000, 5001, 9001)],
        "delete beyond the end": client.delete_records("read", 5),
        "delete within a batch": client.delete_records("read", 3),
        "delete before the start": client.delete_records("read", 1),
        "after the deletion": [client.fetch("read", 2), client.fetch("read", 3), client.list_offset("read", -2)],
        "delete all": client.delete_records("read", -1),
    }


def topic_cases(client: Client) -> dict:
    create(client, "topic")
    return {
        "exists": client.create("topic"),
        "illegal name": client.create("a b"),
        "no partitions": client.create("new", partitions=0),
        "no replicas": client.create("new", replicas=0),
        "too many replicas": client.create("new", replicas=2),
        "unknown config": client.create("new", config={"colour": "red"}),
        "invalid config": client.create("new", config={"retention.ms": "long"}),
        "grow": client.grow("topic", 3),
        "shrink": client.grow("topic", 2),
        "grow an unknown topic": client.grow("missing", 2),
        "delete": client.delete("topic"),
        "delete again": client.delete("topic"),
    }


def connection_cases(address: str) -> dict:
    def first_bytes(send) -> str:
        with Client(address) as client:
            try:
                send(client)
                return client.receive()[1][:2].hex()
            except ConnectionError:
                return "closed"

    requests = {
        "unknown ApiVersions version": (18, 99, b"\0\1\1\0"),
        "unknown API": (999, 0, b""),
        "Produce version 2": (0, 2, struct.pack(">hi", 1, 1000) + array()),
        "huge array count": (3, 1, b"\x7f\xff\xff\xff" + string("a")),
        "truncated request": (1, 4, b"\0"),
        "error with acks=0": (0, 8, Client.produce_request("missing", ONE, acks=0)),
    }
    cases = {name: first_bytes(lambda client: client.send(*request)) for name, request in requests.items()}
    frames = {"huge frame": b"\x7f\xff\xff\xff", "negative frame length": b"\xff" * 4,
              "HTTP": b"GET / HTTP/1.1\r\n\r\n"}
    return cases | {name: first_bytes(lambda client: client.socket.sendall(frame)) for name, frame in frames.items()}


def observe(address: str) -> dict:
    groups = {"produce": produce_cases, "idempotence": idempotence_cases, "read": read_cases, "topics": topic_cases}
    with Client(address) as client:
        results = {group: cases(client) for group, cases in groups.items()} | {"connection": connection_cases(address)}
    return {f"{group}: {name}": result for group, cases in results.items() for name, result in cases.items()}


class Errors(unittest.TestCase):
    def test_responses_equal_those_of_kafka(self):
        with KafkaCluster(nodes=1) as cluster:
            observed = observe(cluster.bootstrap)
        recorded = json.loads(RECORDING.read_text()) | INTENDED
        self.assertEqual(list(observed), list(recorded))
        self.assertEqual({name: (it, recorded[name]) for name, it in observed.items() if it != recorded[name]}, {})

    maxDiff = None


if __name__ == "__main__":
    with ApacheKafka(nodes=1, options=JVM) as kafka:
        lines = [f"  {json.dumps(name)}: {json.dumps(result)}" for name, result in observe(kafka.bootstrap).items()]
    RECORDING.write_text("{\n" + ",\n".join(lines) + "\n}\n")
