"""Kafka's requests. Each raises `Refused` with the name of its error. The group is `g`, the transactional ID `t`."""

import struct

from tests.authorization.protocols.product import declared
from tests.authorization.protocols.row import Refused, once, require
from tests.authorization.protocols.tenant import PASSWORD, PAYLOAD, USER, VERBS
from tests.kafka import flexible, wire
from tests.support.cluster import NotYet, eventually

string = wire.string
array = wire.array

KEYS = {name: int(key) for name, key in declared("proto/kafka/src/messages/*.rs", r"api!\((\w+) = (\d+)")}
ERRORS = {int(code): name for name, code in declared("proto/kafka/src/error_code.rs", r"(\w+): Self = Self\((.+)\)")}
RETRIABLE = {"COORDINATOR_LOAD_IN_PROGRESS", "COORDINATOR_NOT_AVAILABLE", "NOT_COORDINATOR", "CONCURRENT_TRANSACTIONS",
             "LEADER_NOT_AVAILABLE", "NOT_LEADER_OR_FOLLOWER", "NOT_ENOUGH_REPLICAS"}
G, T, S = map(string, "gts")
# In flexible versions: no tagged fields, or a null string or array; and the length of an array with one element.
END = b"\0"
ONE = b"\2"
# Longer than any cell, so that no member or transaction expires.
TIMEOUT = struct.pack(">i", 600_000)
OFFSET = struct.pack(">q", 1) + string("note")


def pack(layout: str, *values) -> bytes:
    return struct.pack(f">{layout}", *values)


def compact(data: bytes) -> bytes:
    return bytes([len(data) + 1]) + data


def sized(data: bytes) -> bytes:
    return pack("i", len(data)) + data


def partition(fields: bytes = b"", topic: bytes = S) -> bytes:
    """A list of topics with only partition 0 of one topic."""
    return array(topic + array(pack("i", 0) + fields))


def check(code: int) -> None:
    require(code == 0, ERRORS[code])


def retried(request):
    """Repeats a request while the coordinator or the partition is starting, as clients do."""

    def attempt():
        try:
            return [request()]
        except Refused as refusal:
            raise NotYet(refusal) if refusal.args[0] in RETRIABLE else refusal from None

    return eventually("answered", attempt)[0]


def log_in(t, user: str, password: str):
    connection = t.enter_context(wire.Client(f"127.0.0.1:{t.ports['kafka']}"))
    check(int.from_bytes(connection.call(KEYS["SaslHandshake"], 1, string("PLAIN"))[:2]))
    credentials = sized(f"\0{t.vhost}:{user}\0{password}".encode())
    check(int.from_bytes(connection.call(KEYS["SaslAuthenticate"], 1, credentials)[:2]))
    return connection


client = once(lambda t: log_in(t, USER, PASSWORD))
guest = once(lambda t: log_in(t, "guest", "guest"))


def call(api: str, version: int, body, at: int, after: bytes = b"", shows: bytes = b"", by=client):
    """A request as a function of the tenant, which returns the response from its error code on.

    `body` may be a function of the tenant's notes. The error code is `at` bytes after the first occurrence of `after`,
    or counts from the end if `at` is negative. A successful response must contain `shows`.
    """

    def send(t) -> bytes:
        response = by(t).call(KEYS[api], version, body(t.notes) if callable(body) else body)
        rest = response[response.index(after) + len(after):][at:]
        (code,) = struct.unpack_from(">h", rest)
        if ERRORS[code] == "NOT_COORDINATOR":
            guest(t).call(KEYS["FindCoordinator"], 0, G)
        check(code)
        require(shows in response)
        return rest

    return lambda t: retried(lambda: send(t))


def on_partition(api: str, version: int, body, **options):
    """A request whose response has the error code after the index of the only partition of `s`."""
    return call(api, version, body, 8, S, **options)


def metadata(topic, by=client):
    """`topic` returns the topic's ID and name from the notes."""
    body = lambda notes: END + ONE + topic(notes) + END + b"\0\0" + END
    return lambda t: call("Metadata", 12, body, 5, cluster_id(t), by=by)(t)


def cluster_id(t) -> bytes:
    rest = call("DescribeCluster", 0, END + b"\0" + END, 5, by=guest)(t)[3:]
    return rest[:rest[0]]


def topic_id(t) -> None:
    t.notes["topic"] = metadata(lambda _: bytes(16) + compact(b"s"), guest)(t)[4:20]


def list_offset(timestamp: int, **options):
    return on_partition("ListOffsets", 1, pack("i", -1) + partition(pack("q", timestamp)), **options)


def produce(topic: str, key: bytes | None = None, index: int = 0):
    request = wire.Client.produce_request(topic, wire.batch(wire.record(0, key=key)), partition=index)
    return call("Produce", 8, request, 8, string(topic))


def transactional_batch(notes) -> bytes:
    return wire.batch(wire.record(0), producer=(*struct.unpack(">qh", notes["producer"]), 0), attributes=0x10)


def produce_by_id(transactional_id: bytes, batch):
    def body(notes) -> bytes:
        data = ONE + notes["topic"] + ONE + pack("i", 0) + compact(batch(notes)) + END + END
        return END + transactional_id + pack("hi", -1, 30_000) + data + END

    return call("Produce", 13, body, 23)


def fetch_by_id(notes) -> bytes:
    position = pack("iiqiqi", 0, -1, 0, -1, -1, 1 << 20)
    topics = ONE + notes["topic"] + ONE + position + END + END
    return END + pack("iiiibii", -1, 0, 1, 1 << 20, 0, 0, -1) + topics + compact(b"") + compact(b"") + END


def delete_by_id(t) -> None:
    call("DeleteTopics", 6, END + ONE + END + t.notes["topic"] + END + TIMEOUT + END, 0, t.notes["topic"])(t)


def admin(method: str, *arguments):
    """One of the client's requests that return only an error code."""
    return lambda t: retried(lambda: check(getattr(client(t), method)(*arguments)))


def as_policymaker(t):
    """A connection of a user who has the tag `policymaker`, and the permissions of the user under test."""
    name = f"{t.vhost}-policymaker"
    permissions = t.http("GET", f"permissions/$/{USER}")
    t.http("PUT", f"users/{name}", {"password": PASSWORD, "tags": "policymaker"})
    t.callback(t.http, "DELETE", f"users/{name}")
    t.http("PUT", f"permissions/$/{name}", {verb: permissions[verb] for verb in VERBS})
    return log_in(t, name, PASSWORD)


def reassign(by):
    """Assigns `s` to the only broker."""
    broker = lambda t: int.from_bytes(guest(t).call(KEYS["Metadata"], 0, array())[4:8])
    return lambda t: check(flexible.reassign(by(t), "s", [broker(t)]))


def elect(by):
    return lambda t: check(flexible.elect(by(t), "s"))


def describe_partitions(*topics: str):
    def send(t) -> None:
        errors = {name: error for name, error, _ in flexible.describe(client(t), topics)[0]}
        require("s" in errors)
        check(errors["s"])

    return send


def alter(api: str, topic: str, operation: bytes = b""):
    configs = array(string("retention.ms") + operation + string("86400000"))
    return call(api, 0, array(b"\2" + string(topic) + configs) + b"\0", 8)


def join(t) -> None:
    protocols = string("consumer") + array(string("range") + sized(pack("h", 0) + array(S) + sized(b"")))
    rest = call("JoinGroup", 1, G + TIMEOUT + TIMEOUT + string("") + protocols, 0)(t)
    # The only member is the leader, whose ID follows the name of the protocol.
    leader = rest.split(string("range"), 1)[1]
    t.notes["generation"] = rest[2:6]
    t.notes["member"] = leader[:2 + int.from_bytes(leader[:2])]


def member(notes) -> bytes:
    return G + notes["generation"] + notes["member"]


def join_consumer(topics: bytes, regex: bytes):
    subscription = TIMEOUT + topics + regex + END + compact(b"")
    return call("ConsumerGroupHeartbeat", 1, END + compact(b"g") + compact(b"m") + bytes(6) + subscription + END, 5)


def commit(topic: str):
    return call("OffsetCommit", 2, G + pack("i", -1) + string("") + pack("q", -1) + partition(OFFSET, string(topic)), -2)


def delete_offset(t) -> None:
    """The response has one error code for the group, and one for the partition."""
    check(int.from_bytes(call("OffsetDelete", 0, G + partition(), 0)(t)[-2:]))


def init_transactions(t) -> None:
    t.notes["producer"] = call("InitProducerId", 1, T + TIMEOUT, 4)(t)[2:12]


def producer(notes) -> bytes:
    return T + notes["producer"]


def describe_transaction(**options):
    return call("DescribeTransactions", 0, END + ONE + compact(b"t") + END, 6, **options)


metadata_by_id = metadata(lambda notes: notes["topic"] + END)
fetch = on_partition("Fetch", 4, pack("iiiib", -1, 0, 1, 1 << 20, 0) + partition(pack("qi", 0, 1 << 20)), shows=PAYLOAD)
sync = call("SyncGroup", 0, lambda notes: member(notes) + array(notes["member"] + sized(b"")), 0)
describe_consumer_group = call("ConsumerGroupDescribe", 0, END + ONE + compact(b"g") + b"\0" + END, 6)
add_partitions = on_partition("AddPartitionsToTxn", 0, lambda notes: producer(notes) + partition())
add_offsets = call("AddOffsetsToTxn", 0, lambda notes: producer(notes) + G, 4)
commit_in_transaction = on_partition("TxnOffsetCommit", 0, lambda notes: T + G + notes["producer"] + partition(OFFSET))
produce_in_transaction = on_partition(
    "Produce", 8, lambda notes: T + pack("hi", -1, 30_000) + partition(sized(transactional_batch(notes))))
import_records = call(
    "ImportRecords", 0, string("ss") + pack("i", 1) + string("old") + pack("qqq", 0, 0, 1) + sized(wire.batch(wire.record(0))), 0)
