"""The expensive patterns of `neighbours.py`. They use the virtual host `/` as `guest`.

A pattern runs for the target's time. It returns the operations that the broker has accepted and refused, and the seconds.
"""

import contextlib
import dataclasses
import functools
import itertools
import json
import os
import struct
import subprocess
import time
from collections.abc import Callable

import pika
from confluent_kafka import Consumer, TopicPartition
from tests.benchmarks.many_queues import LED_HERE
from tests.kafka import wire
from tests.mqtt import client as mqtt
from tests.mqtt import packets
from tests.stomp import wire as tcp
from tests.stream import wire as stream
from tests.support.cluster import TIMEOUT, WARREN, Node, eventually

TOPIC = "noise"
RETAINED_TOPICS = 30_000
FILTERS = 300
QUOTA_EXCEEDED = 0x97
# A batch has 60 MiB, just below the limit for decompression, and less than 100 KiB with gzip.
RECORDS = 960
RECORD_BYTES = 64 << 10
GZIP = 1
BATCHES = 8


@dataclasses.dataclass
class Target:
    """The node that leads the queues of both tenants, and the options of the run."""

    node: Node
    ports: dict[str, int]
    seconds: float
    # The result of the case's preparation.
    prepared: object = None

    def amqp(self):
        return pika.BlockingConnection(self.node.parameters(heartbeat=0))

    def kafka(self):
        return wire.Client(f"127.0.0.1:{self.ports['kafka']}")

    def stream(self):
        return contextlib.closing(stream.Client(self.ports["stream"]))

    def mqtt(self):
        return contextlib.closing(mqtt.Client(tcp.Stream(self.ports["mqtt"]), packets.V5))


def repeated(generator: Callable) -> Callable:
    """Makes a pattern of an endless generator, which yields the accepted and the refused operations of each step."""

    @functools.wraps(generator)
    def pattern(target: Target) -> tuple[int, int, float]:
        began = time.monotonic()
        accepted = 0
        refused = 0
        with contextlib.closing(generator(target)) as steps:
            while (seconds := time.monotonic() - began) < target.seconds:
                step = next(steps)
                accepted = accepted + step[0]
                refused = refused + step[1]
        return accepted, refused, seconds

    return pattern


def declare(target: Target, arguments: dict | None = None) -> None:
    with target.amqp() as connection:
        arguments = {"x-queue-type": "stream"} | LED_HERE | (arguments or {})
        connection.channel().queue_declare(TOPIC, durable=True, arguments=arguments)


def retain(target: Target) -> None:
    with target.mqtt() as client:
        assert client.login("retainer").reason == 0
        for first in range(0, RETAINED_TOPICS, 500):
            ids = [client.send(f"plant/{n}/sensor{n}", b"21.5", 1, retain=True) for n in range(first, first + 500)]
            assert all(client.expect(packets.Kind.PUBACK, id).reason < 0x80 for id in ids)


@repeated
def wildcards(target: Target):
    """Each filter visits all retained topics and matches one, whose delivery proves the search."""
    while True:
        with target.mqtt() as client:
            assert client.login("").reason == 0
            assert set(client.try_subscribe({f"plant/+/sensor{n}": 0 for n in range(FILTERS)})) == {0}
            for _ in range(FILTERS):
                assert client.next().retain
                yield 1, 0


@repeated
def wills(target: Target):
    will = {"topic": "offline", "payload": os.urandom(60_000)}
    for n in itertools.count():
        with target.mqtt() as client:
            reason = client.login(f"device-{os.getpid()}-{n}", clean=False, session_expiry=3600, will=will).reason
            assert reason in (0, QUOTA_EXCEEDED), f"CONNACK has the reason code {reason:#x}"
            if reason == 0:
                client.disconnect()
        yield (0, 1) if reason else (1, 0)


def store_offsets(target: Target, name_of: Callable[[int], str], step: int = 1000):
    """A store has no response, so the last one of each step is read back and stands for the whole step."""
    with target.stream() as client:
        # Without a subscription, each store would open the stream first.
        assert client.subscribe(0, TOPIC, stream.NEXT) == stream.OK
        for first in itertools.count(0, step):
            for n in range(first, first + step):
                client.send("store_offset", name_of(n), TOPIC, stream.u64(n))
            is_stored = client.number("query_offset", name_of(n), TOPIC) == [stream.OK, n]
            yield (step, 0) if is_stored else (0, step)


@repeated
def commits(target: Target):
    return store_offsets(target, lambda _: f"reader-{os.getpid()}")


@repeated
def names(target: Target):
    return store_offsets(target, lambda n: f"reader-{os.getpid()}-{n}")


@repeated
def publishers(target: Target, step: int = 250):
    """Each publisher has a new name and sends one message."""
    message = [stream.u64(1) + stream.entry(stream.data(b"once"))]
    with target.stream() as client:
        for first in itertools.count(0, step):
            for id in range(step):
                name = f"publisher-{os.getpid()}-{first + id}"
                client.send("declare_publisher", stream.u32(id), stream.u8(id), name, TOPIC)
                client.send("publish", stream.u8(id), message)
            for id in range(step):
                client.send("delete_publisher", stream.u32(id), stream.u8(id))
            # A deletion is answered after the publisher's confirm.
            for _ in range(step):
                client.receive("delete_publisher", stream.RESPONSE)
            confirmed = len(client.inbox[stream.KEYS["confirm"]])
            client.inbox.clear()
            yield confirmed, step - confirmed


def commit_metadata(target: Target) -> str:
    declare(target)
    metadata = "m" * 4000
    consumer = Consumer({"bootstrap.servers": f"127.0.0.1:{target.ports['kafka']}", "group.id": "group", "log_level": 0})
    with contextlib.closing(consumer):
        consumer.commit(offsets=[TopicPartition(TOPIC, 0, 0, metadata)], asynchronous=False)
    return metadata


@repeated
def offset_fetch(target: Target):
    """A request of 200 KB names one partition 50,000 times."""
    request = wire.string("group") + wire.array(wire.string(TOPIC) + wire.array(*[struct.pack(">i", 0)] * 50_000))
    with target.kafka() as client:
        while True:
            yield (1, 0) if target.prepared.encode() in client.call(9, 1, request) else (0, 1)


def compressed_batch(number: int = 0) -> bytes:
    """Half of the keys are the same in all batches, so compaction has to rewrite a batch instead of dropping it."""
    value = bytes(RECORD_BYTES)
    records = (wire.record(n, value, f"{number if n % 2 else 'all'}-{n}".encode()) for n in range(RECORDS))
    return wire.batch(*records, attributes=GZIP)


def append(client: wire.Client, batch: bytes) -> int:
    error, offset = client.produce(TOPIC, batch)
    assert error == 0, f"a batch was refused with the error {error}"
    return offset


def prepare_produce(target: Target) -> bytes:
    declare(target)
    return compressed_batch()


@repeated
def produce(target: Target):
    with target.kafka() as client:
        while True:
            append(client, target.prepared)
            yield 1, 0


def fill(target: Target) -> None:
    """Appends compressed batches, and then the only message that the selector matches."""
    batch = prepare_produce(target)
    with target.kafka() as client, target.amqp() as connection:
        for _ in range(BATCHES):
            append(client, batch)
        channel = connection.channel()
        channel.confirm_delivery()
        channel.basic_publish("", TOPIC, b"end", pika.BasicProperties(headers={"place": "end"}))


def read_repeatedly(target: Target, arguments: dict):
    """The bodies of the stream's messages, from its start to its end and then again."""
    while True:
        with target.amqp() as connection:
            channel = connection.channel()
            channel.basic_qos(prefetch_count=100)
            arguments = {"x-stream-offset": "first"} | arguments
            for method, _, body in channel.consume(TOPIC, arguments=arguments, inactivity_timeout=TIMEOUT):
                assert method, "the consumer received nothing"
                channel.basic_ack(method.delivery_tag)
                yield body
                if body == b"end":
                    break


@repeated
def select(target: Target):
    for body in read_repeatedly(target, {"x-selector": "place = 'end'"}):
        assert body == b"end"
        yield BATCHES, 0


@repeated
def consume(target: Target):
    for _ in read_repeatedly(target, {}):
        yield 1, 0


def prepare_compact(target: Target) -> list[bytes]:
    declare(target, {"x-cleanup-policy": "compact"})
    return [compressed_batch(number) for number in range(BATCHES)]


@repeated
def compact(target: Target):
    """Appends batches, and waits until the first has lost records."""

    def is_compacted(offset: int) -> bool:
        head = struct.pack(">iiiib", -1, 0, 1, 1, 0)
        partition = struct.pack(">qi", offset, 1)
        response = client.on_partition(1, 4, head, TOPIC, partition, skip=4)
        error, base, count = struct.unpack_from(">h24xq49xi", response)
        assert error == 0, f"a fetch failed with the error {error}"
        return (base, count) != (offset, RECORDS)

    with target.kafka() as client, target.amqp() as connection:
        channel = connection.channel()
        filler = os.urandom(1 << 20)
        channel.confirm_delivery()
        while True:
            offsets = [append(client, batch) for batch in target.prepared]
            # A pass starts without its usual delay once 16 MiB have been stored.
            for _ in range(17):
                channel.basic_publish("", TOPIC, filler, pika.BasicProperties(headers={"x-kafka-key": "filler"}))
            eventually("compacted", lambda: is_compacted(offsets[0]))
            yield BATCHES, 0


def flood(target: Target) -> tuple[int, int, float]:
    """One run of `warren bench`, which inherits the priority of this process."""
    (locator,) = (f"{name}={value}" for name, value in LED_HERE.items())
    command = [WARREN, "bench", "--json", "--uri", target.node.uri,
               "--publishers", "2", "--argument", locator, "--warm-up", "0s", "--duration", f"{target.seconds * 1000:.0f}ms"]
    report = json.loads(subprocess.run(command, check=True, stdout=subprocess.PIPE).stdout)
    return round(report["confirm_rate"] * report["seconds"]), report["refused"], report["seconds"]


@dataclasses.dataclass
class Case:
    pattern: Callable | None
    # The unit of the pattern's load.
    unit: str = ""
    processes: int = 1
    prepare: Callable | None = None
    has_quota: bool = False


CASES = {
    "alone": Case(None, processes=0),
    "mqtt-wildcards": Case(wildcards, "searches", 4, retain),
    "mqtt-wills": Case(wills, "sessions", 4),
    "offset-commits": Case(commits, "commits", 2, declare),
    "offset-names": Case(names, "names", 2, declare),
    "named-publishers": Case(publishers, "publishers", 2, declare),
    "offset-fetch": Case(offset_fetch, "requests", 2, commit_metadata),
    "compressed-produce": Case(produce, "batches", 4, prepare_produce),
    "compressed-selector": Case(select, "batches", 2, fill),
    "compressed-consumer": Case(consume, "messages", 2, fill),
    "compressed-compaction": Case(compact, "batches", 1, prepare_compact),
    "flood": Case(flood, "messages"),
    "flood-quota": Case(flood, "messages", has_quota=True),
}
