"""Workloads of Kafka's protocol."""

import contextlib
import enum
import itertools
import struct
import time
from collections.abc import Iterator
from typing import NamedTuple

from tests.churn.clients import Entry, Socket, crowd, expect
from tests.churn.workloads.registry import DAY_MS, workload
from tests.kafka import flexible, wire
from tests.kafka.wire import array, string
from tests.support.cluster import TIMEOUT

TOPIC = "topic"
# A connection has one request in progress, so a wave uses this many.
CONNECTIONS = 40
# The errors of a topic or a coordinator that is not ready yet, and of a transaction that is ending.
RETRIABLE = {3, 5, 6, 7, 14, 15, 51}
# An attribute of a batch.
TRANSACTIONAL = 0x10


class Api(NamedTuple):
    key: int
    version: int
    # The position of the error code in the response; negative from its end.
    error_at: int


class Request(Api, enum.Enum):
    """Each request has one topic and one partition, or one group."""

    PRODUCE = (0, 3, -22)
    OFFSET_COMMIT = (8, 2, -2)
    FIND_COORDINATOR = (10, 0, 0)
    JOIN_GROUP = (11, 2, 4)
    LEAVE_GROUP = (13, 1, 4)
    SYNC_GROUP = (14, 1, 4)
    SASL_HANDSHAKE = (17, 1, 0)
    CREATE_TOPICS = (19, 2, -4)
    DELETE_TOPICS = (20, 3, -2)
    INIT_PRODUCER_ID = (22, 1, 4)
    ADD_PARTITIONS_TO_TXN = (24, 1, -2)
    END_TXN = (26, 1, 4)
    SASL_AUTHENTICATE = (36, 1, 0)
    DELETE_GROUPS = (42, 1, -2)
    CONSUMER_GROUP_HEARTBEAT = (68, 0, 5)


class Producer(NamedTuple):
    transactional_id: str | None
    id: int
    epoch: int

    def encode(self) -> bytes:
        return string(self.transactional_id) + struct.pack(">qh", self.id, self.epoch)


NO_PRODUCER = Producer(None, -1, -1)


def sized(data: bytes) -> bytes:
    return struct.pack(">i", len(data)) + data


def call(clients: list[Socket], request: Request, bodies: list[bytes]) -> list[bytes]:
    """Spreads the requests over the connections, and repeats each until it succeeds. Returns the responses in order."""
    header = struct.pack(">hhi", request.key, request.version, 0) + string("churn")
    responses: dict[int, bytes] = {}
    deadline = time.monotonic() + TIMEOUT
    while pending := [index for index in range(len(bodies)) if index not in responses]:
        for number, client in enumerate(clients[:len(pending)]):
            client.write(*(sized(header + bodies[index]) for index in pending[number::len(clients)]))
        for index, client in zip(pending, itertools.cycle(clients)):
            response = client.read(int.from_bytes(client.read(4)))[4:]
            [error] = struct.unpack_from(">h", response, request.error_at)
            expect(not error or (error in RETRIABLE and time.monotonic() < deadline), f"{request.name}: error {error}")
            if not error:
                responses[index] = response
        if len(responses) < len(bodies):
            time.sleep(0.1)
    return [responses[index] for index in range(len(bodies))]


@contextlib.contextmanager
def logged_in(port: int, vhost: str, count: int) -> Iterator[list[Socket]]:
    with crowd(lambda: Socket(port), count) as clients:
        call(clients, Request.SASL_HANDSHAKE, [string("PLAIN")] * count)
        call(clients, Request.SASL_AUTHENTICATE, [sized(f"\0{vhost}:guest\0guest".encode())] * count)
        yield clients


def connected(entry: Entry, count: int) -> contextlib.AbstractContextManager[list[Socket]]:
    """Connections to the coordinator."""
    with logged_in(entry.ports["kafka"], entry.vhost, 1) as clients:
        [response] = call(clients, Request.FIND_COORDINATOR, [string("any")])
    return logged_in(int.from_bytes(response[-4:]), entry.vhost, count)


def on_partition(topic: str, fields: bytes = b"") -> bytes:
    return array(string(topic) + array(struct.pack(">i", 0) + fields))


def creation(topic: str, configs: dict[str, str], partitions: int = 1) -> bytes:
    encoded = array(*(string(name) + string(value) for name, value in configs.items()))
    return array(string(topic) + struct.pack(">ih", partitions, 3) + array() + encoded) + struct.pack(">i?", 30_000, False)


def production(entry: Entry, *records: bytes, topic: str = TOPIC, producer: Producer = NO_PRODUCER) -> bytes:
    now = int(1000 * entry.now())
    batch = wire.batch(*records, producer=(producer.id, producer.epoch, -1 if producer is NO_PRODUCER else 0),
                       attributes=TRANSACTIONAL if producer.transactional_id else 0, times=(now, now))
    return string(producer.transactional_id) + struct.pack(">hi", -1, 30_000) + on_partition(topic, sized(batch))


def commit(group: str, offset: int, topic: str = TOPIC) -> bytes:
    """An offset of a group without members."""
    return string(group) + struct.pack(">i", -1) + string("") + struct.pack(">q", -1) + on_partition(topic, struct.pack(">q", offset) + string(""))


def initialize(clients: list[Socket], transactional_ids: list[str | None]) -> list[Producer]:
    responses = call(clients, Request.INIT_PRODUCER_ID, [string(name) + struct.pack(">i", 900_000) for name in transactional_ids])
    return [Producer(name, *struct.unpack_from(">qh", response, 6)) for name, response in zip(transactional_ids, responses)]


def create_topic(entry: Entry, configs: dict[str, str]) -> None:
    """The topic begins with a record, which stays unless the topic's retention removes it."""
    with connected(entry, 1) as clients:
        call(clients, Request.CREATE_TOPICS, [creation(TOPIC, configs)])
        call(clients, Request.PRODUCE, [production(entry, wire.record(0, key=b"permanent"))])


def create_expiring(entry: Entry) -> None:
    create_topic(entry, {"retention.ms": str(DAY_MS)})


def create_idle(entry: Entry) -> None:
    create_topic(entry, {})


def create_compacted(entry: Entry) -> None:
    create_topic(entry, {"cleanup.policy": "compact"})


@workload(240, CONNECTIONS)
def topics(entry: Entry, names: list[str]) -> None:
    """Each has one or two partitions, and is deleted with a record and an offset."""
    partitions = itertools.cycle([1, 2])
    with connected(entry, len(names)) as clients:
        try:
            call(clients, Request.CREATE_TOPICS, [creation(name, {}, next(partitions)) for name in names])
            call(clients, Request.PRODUCE, [production(entry, wire.record(0), topic=name) for name in names])
            call(clients, Request.OFFSET_COMMIT, [commit("group", 1, name) for name in names])
        finally:
            call(clients, Request.DELETE_TOPICS, [array(string(name)) + struct.pack(">i", 30_000) for name in names])


@workload(900, 200, create_idle)
def classic_groups(entry: Entry, names: list[str]) -> None:
    """Half of the members leave, and the others time out."""
    subscription = sized(struct.pack(">h", 0) + array(string(TOPIC)) + sized(b""))
    join = struct.pack(">ii", 10_000, 60_000) + string("") + string("consumer") + array(string("range") + subscription)
    with connected(entry, len(names)) as clients:
        syncs = []
        leaves = []
        for name, response in zip(names, call(clients, Request.JOIN_GROUP, [string(name) + join for name in names])):
            generation = response[6:10]
            # The only member is the leader, whose ID follows the protocol.
            rest = response[10 + len(string("range")):]
            member = rest[:2 + int.from_bytes(rest[:2])]
            syncs.append(string(name) + generation + member + array(member + sized(b"")))
            leaves.append(string(name) + member)
        call(clients, Request.SYNC_GROUP, syncs)
        call(clients, Request.LEAVE_GROUP, leaves[::2])


@workload(1_500, 200, create_idle)
def consumer_groups(entry: Entry, names: list[str]) -> None:
    """Groups of the `consumer` protocol, whose members time out."""
    null = b"\0"
    topics = flexible.items([flexible.text(TOPIC)])
    join = flexible.text("") + flexible.int32(0) + null + null + flexible.int32(60_000) + topics + null + flexible.items([]) + flexible.END
    with connected(entry, CONNECTIONS) as clients:
        call(clients, Request.CONSUMER_GROUP_HEARTBEAT, [flexible.END + flexible.text(name) + join for name in names])


@workload(1_500, 200, create_idle)
def offsets(entry: Entry, names: list[str]) -> None:
    """Offsets do not expire, so their groups are deleted."""
    with connected(entry, CONNECTIONS) as clients:
        call(clients, Request.OFFSET_COMMIT, [commit(name, 1) for name in names])
        call(clients, Request.DELETE_GROUPS, [array(string(name)) for name in names])


@workload(6_000, 1_000, create_idle)
def commits(entry: Entry, names: list[str]) -> None:
    """Permanent groups commit again and again on a topic that receives no records."""
    with connected(entry, CONNECTIONS) as clients:
        # A request's position selects its connection, so each group stays on one.
        bodies = [commit(f"group-{index % CONNECTIONS}", index // CONNECTIONS % 2) for index in range(len(names))]
        call(clients, Request.OFFSET_COMMIT, bodies)


@workload(9_000, 500, create_expiring)
def producers(entry: Entry, names: list[str]) -> None:
    """Idempotent producers that write one record each."""
    with connected(entry, CONNECTIONS) as clients:
        call(clients, Request.PRODUCE, [production(entry, wire.record(0), producer=it) for it in initialize(clients, [None] * len(names))])


def write_in_transactions(entry: Entry, clients: list[Socket], producers: list[Producer], record: bytes) -> None:
    call(clients, Request.ADD_PARTITIONS_TO_TXN, [it.encode() + on_partition(TOPIC) for it in producers])
    call(clients, Request.PRODUCE, [production(entry, record, producer=it) for it in producers])


@workload(50_000, 1_000, create_expiring)
def transactional_ids(entry: Entry, names: list[str]) -> None:
    """Each is used once, as by Flink's sink. Every tenth begins a transaction, of which a third each commit, abort and time out."""
    with connected(entry, CONNECTIONS) as clients:
        producers = initialize(clients, names)[::10]
        write_in_transactions(entry, clients, producers, wire.record(0))
        call(clients, Request.END_TXN, [it.encode() + b"\1" for it in producers[::3]] + [it.encode() + b"\0" for it in producers[1::3]])


def tombstone(key: bytes) -> bytes:
    fields = b"\0" + wire.varint(0) + wire.varint(0) + wire.varint(len(key)) + key + wire.varint(-1) + wire.varint(0)
    return wire.varint(len(fields)) + fields


@workload(15_000, 500, create_compacted)
def compacted_keys(entry: Entry, names: list[str]) -> None:
    """Each key is written and deleted, in batches of one record."""
    with connected(entry, 1) as clients:
        call(clients, Request.PRODUCE, [production(entry, wire.record(0, key=name.encode())) for name in names])
        call(clients, Request.PRODUCE, [production(entry, tombstone(name.encode())) for name in names])


@workload(900, 200, create_compacted)
def compacted_transactions(entry: Entry, names: list[str]) -> None:
    """Transactions that overwrite one key behind a permanent one, as in a changelog of Kafka Streams. A few producers abort as many."""
    with connected(entry, CONNECTIONS) as clients:
        producers = initialize(clients, names)
        write_in_transactions(entry, clients, producers, wire.record(0, key=b"overwritten"))
        call(clients, Request.END_TXN, [it.encode() + b"\1" for it in producers])
        # The stream keeps one abort marker for each producer that it remembers.
        aborting = names[:CONNECTIONS]
        for _ in range(len(names) // len(aborting)):
            producers = initialize(clients, aborting)
            write_in_transactions(entry, clients, producers, wire.record(0, key=b"overwritten"))
            call(clients, Request.END_TXN, [it.encode() + b"\0" for it in producers])
