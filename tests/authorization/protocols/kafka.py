"""Kafka's rows, from the tables of permissions in docs/applications/kafka.md and docs/applications/kafka-consumers.md."""

import functools
import struct

from tests.authorization.protocols import kafka_requests as k
from tests.authorization.protocols.kafka_requests import (
    END,
    ONE,
    G,
    S,
    T,
    array,
    call,
    compact,
    pack,
    partition,
    string,
)
from tests.authorization.protocols.row import (
    ACCESS,
    HIDDEN,
    OK,
    Refused,
    Row,
    anything,
    configure,
    read,
    require,
    topic,
    write,
)
from tests.authorization.protocols.tenant import PAYLOAD, USER

FORBIDDEN_TOPIC = "TOPIC_AUTHORIZATION_FAILED"
UNKNOWN_TOPIC = "UNKNOWN_TOPIC_OR_PARTITION"
UNKNOWN_ID = "UNKNOWN_TOPIC_ID"
UNKNOWN_MEMBER = "UNKNOWN_MEMBER_ID"
UNKNOWN_GROUP = "GROUP_ID_NOT_FOUND"
UNKNOWN_PRODUCER = "INVALID_PRODUCER_ID_MAPPING"
GROUP = read("g", error="GROUP_AUTHORIZATION_FAILED")
GROUP_ADMIN = configure("g", error="GROUP_AUTHORIZATION_FAILED")
TRANSACTION = write("t", error="TRANSACTIONAL_ID_AUTHORIZATION_FAILED")
ACL = b"\2" + S + b"\3" + string("User:app") + string("*") + b"\3\3"
NO_BYTE_RATE = array(string("producer_byte_rate") + pack("d?", 0, True))

row = functools.partial(Row, refused=FORBIDDEN_TOPIC)


def operations(t) -> set[str]:
    response = k.guest(t).call(k.KEYS["ApiVersions"], 0, b"")
    names = {key: name for name, key in k.KEYS.items()}
    # ApiVersions does not list Warren's own API.
    return {names.get(key, f"API {key}") for key, _, _ in struct.iter_unpack(">hhh", response[6:])} | {"ImportRecords"}


def state(t) -> dict:
    """The coordinator's state, and the bounds of `s`."""

    def answer(request):
        try:
            return request(t)
        except Refused as refusal:
            return refusal.args

    stable_offset = END + compact(b"g") + ONE + compact(b"s") + ONE + pack("i", 0) + END + b"\1" + END
    return {part: {str(answer(request))} for part, request in {
        "groups": call("ListGroups", 4, END + compact(b"") + END, 5, by=k.guest),
        "transaction": k.describe_transaction(by=k.guest),
        "staged": call("OffsetFetch", 7, stable_offset, -7, by=k.guest),
        "start": k.list_offset(-2, by=k.guest),
        "end": k.list_offset(-1, by=k.guest),
    }.items()}


def lists_topic(t) -> None:
    require(string("s") + b"\0" in k.client(t).call(k.KEYS["Metadata"], 1, pack("i", -1)))


def is_assigned_by_pattern(t) -> None:
    require(t.notes["topic"] in k.join_consumer(compact(b""), compact(b"s"))(t))


def delete_group(t) -> None:
    call("DeleteGroups", 0, array(G), -2)(t)
    require(not t.http("GET", "stream/$/s/tracking")["offsets"], "offset kept")


commit = k.commit("s")
join_consumer = k.join_consumer(ONE + compact(b"missing"), END)
# A group without members exists only for the users who may read one of its streams.
TWO_OFFSETS = (commit, k.commit("ss"))
MEMBER = (k.join, k.sync)
OPEN_TRANSACTION = (k.init_transactions, k.add_partitions)

ROWS = [
    row("SaslHandshake, SaslAuthenticate", ACCESS, k.client, OK, refused="SASL_AUTHENTICATION_FAILED"),
    row("ApiVersions", [], call("ApiVersions", 0, b"", 0), OK),
    row("DescribeCluster", [], call("DescribeCluster", 0, END + b"\0" + END, 5), OK),
    row("Metadata", anything("s"), call("Metadata", 0, array(S), 8, b"127.0.0.1"), UNKNOWN_TOPIC),
    row("Metadata (by topic ID)", anything("s"), k.metadata_by_id, UNKNOWN_ID, given=(k.topic_id,)),
    row("Metadata (all topics)", anything("s"), lists_topic, HIDDEN, refused=HIDDEN),

    row("InitProducerId (idempotent)", [], call("InitProducerId", 1, string(None) + k.TIMEOUT, 4), OK),
    row("Produce", write("s"), k.produce("s"), UNKNOWN_TOPIC, changes="messages"),
    row("Produce (on an open connection)", write("s"), k.produce("s"), UNKNOWN_TOPIC, given=(k.produce("s"),),
        changes="messages"),
    row("Produce (to a partition)", write("ss-1"), k.produce("ss", index=1), UNKNOWN_TOPIC, changes="messages"),
    row("Produce (by topic ID)", write("s"), k.produce_by_id(END, lambda _: k.wire.batch(k.wire.record(0))), UNKNOWN_ID,
        given=(k.topic_id,), changes="messages"),
    row("Produce (to an exchange)", topic(write, "x", "k"), k.produce("amq.exchange.x", b"k"), UNKNOWN_TOPIC,
        changes="messages"),
    row("Fetch", read("s"), k.fetch, UNKNOWN_TOPIC),
    row("Fetch (on an open connection)", read("s"), k.fetch, UNKNOWN_TOPIC, given=(k.fetch,)),
    row("Fetch (by topic ID)", read("s"), call("Fetch", 13, k.fetch_by_id, 33, shows=PAYLOAD), UNKNOWN_ID,
        given=(k.topic_id,)),
    row("ListOffsets", read("s"), k.list_offset(-1), UNKNOWN_TOPIC),
    row("OffsetForLeaderEpoch", read("s"), call("OffsetForLeaderEpoch", 2, partition(pack("ii", -1, 1)), 4, S),
        UNKNOWN_TOPIC),

    row("CreateTopics", configure("new"), k.admin("create", "new"), OK, changes="queues"),
    row("CreateTopics (with partitions)", configure("new", "new-0", "new-1") + read("new") + write("new-0", "new-1"),
        k.admin("create", "new", 2), OK, changes="queues exchanges bindings"),
    row("CreatePartitions (of a super stream)", configure("ss", "ss-0", "ss-1", "ss-2") + read("ss") + write("ss-2"), k.admin("grow", "ss", 3),
        UNKNOWN_TOPIC, changes="queues bindings"),
    row("CreatePartitions", configure("s", "s-1") + read("s") + write("s", "s-1"), k.admin("grow", "s", 2),
        UNKNOWN_TOPIC, changes="queues exchanges bindings"),
    row("DeleteTopics", configure("s"), k.admin("delete", "s"), UNKNOWN_TOPIC, changes="queues"),
    row("DeleteTopics (by topic ID)", configure("s"), k.delete_by_id, UNKNOWN_ID, given=(k.topic_id,), changes="queues"),
    row("DeleteTopics (with partitions)", configure("ss", "ss-0", "ss-1"), k.admin("delete", "ss"), UNKNOWN_TOPIC,
        changes="queues exchanges"),
    row("DescribeTopicPartitions", anything("s"), k.describe_partitions("s"), UNKNOWN_TOPIC),
    row("DescribeTopicPartitions (all topics)", anything("s"), k.describe_partitions(), HIDDEN, refused=HIDDEN),
    row("AlterPartitionReassignments", configure("s"), k.reassign(k.as_policymaker), UNKNOWN_TOPIC),
    row("ElectLeaders", configure("s"), k.elect(k.as_policymaker), UNKNOWN_TOPIC, allowed="ELECTION_NOT_NEEDED"),
    *(row(f"{api} (without the tag)", [], request(k.client), "CLUSTER_AUTHORIZATION_FAILED",
          allowed="CLUSTER_AUTHORIZATION_FAILED")
      for api, request in (("AlterPartitionReassignments", k.reassign), ("ElectLeaders", k.elect))),
    # A single node has no reassignments; tests/kafka/test_topics.py checks which ones a user sees.
    row("ListPartitionReassignments", [], call("ListPartitionReassignments", 0, END + k.TIMEOUT + END + END, 5), OK),
    row("DeleteRecords", configure("s"), call("DeleteRecords", 1, partition(pack("q", 1)) + k.TIMEOUT, -2), UNKNOWN_TOPIC,
        changes="start"),
    row("ImportRecords", configure("ss-1") + write("ss-1"), k.import_records, UNKNOWN_TOPIC, changes="messages"),
    row("DescribeConfigs", anything("s"), call("DescribeConfigs", 1, array(b"\2" + S + pack("i", -1)) + b"\0", 8),
        UNKNOWN_TOPIC),
    row("AlterConfigs", configure("s"), k.alter("AlterConfigs", "s"), UNKNOWN_TOPIC, changes="queues"),
    row("AlterConfigs (with partitions)", configure("ss-0", "ss-1"), k.alter("AlterConfigs", "ss"), UNKNOWN_TOPIC,
        changes="queues"),
    row("IncrementalAlterConfigs", configure("s"), k.alter("IncrementalAlterConfigs", "s", b"\0"), UNKNOWN_TOPIC,
        changes="queues"),

    row("ListConfigResources", anything("s"), call("ListConfigResources", 1, END + ONE + b"\2" + END, 5, shows=compact(b"s") + b"\2"),
        HIDDEN, refused=HIDDEN),
    row("DescribeQuorum", [], call("DescribeQuorum", 0, END + compact(b"") + END, 1), OK),
    row("DescribeLogDirs", anything("s"), call("DescribeLogDirs", 1, pack("i", -1), 8, shows=S + pack("i", 1)), HIDDEN,
        refused=HIDDEN),
    row("AlterReplicaLogDirs", configure("s"), k.on_partition("AlterReplicaLogDirs", 1, array(string("/other") + partition())),
        "LOG_DIR_NOT_FOUND", allowed="LOG_DIR_NOT_FOUND"),
    row("DescribeProducers", read("s"),
        call("DescribeProducers", 0, END + ONE + compact(b"s") + ONE + pack("i", 0) + END + END, 5, compact(b"s")), UNKNOWN_TOPIC),
    row("DescribeClientQuotas", [], call("DescribeClientQuotas", 0, array() + b"\0", 4), OK),
    # No permission replaces the tags that these need.
    *(row(name, [], request, "CLUSTER_AUTHORIZATION_FAILED", allowed="CLUSTER_AUTHORIZATION_FAILED") for name, request in {
        "DescribeClientQuotas (of another user)":
            call("DescribeClientQuotas", 0, array(string("user") + b"\0" + string("guest")) + b"\0", 4),
        "AlterClientQuotas": call("AlterClientQuotas", 0, array(array(string("user") + string(USER)) + NO_BYTE_RATE) + b"\0", 8),
        "DescribeUserScramCredentials": call("DescribeUserScramCredentials", 0, END * 3, 5),
    }.items()),
    *(row(name, [], call(name, 1, body, at), "SECURITY_DISABLED", allowed="SECURITY_DISABLED") for name, body, at in (
        ("DescribeAcls", ACL, 4), ("CreateAcls", array(ACL), 8), ("DeleteAcls", array(ACL), 8))),

    # Those who may delete a group must find its coordinator too.
    row("FindCoordinator (of a group)", [GROUP[0]._replace(verbs=("configure", "read"))],
        call("FindCoordinator", 1, G + b"\0", 4), OK),
    row("JoinGroup", GROUP, k.join, OK, changes="groups"),
    row("SyncGroup", GROUP, k.sync, UNKNOWN_MEMBER, given=(k.join,), changes="groups"),
    row("Heartbeat", GROUP, call("Heartbeat", 0, k.member, 0), UNKNOWN_MEMBER, given=MEMBER),
    row("LeaveGroup", GROUP, call("LeaveGroup", 0, lambda notes: G + notes["member"], 0), UNKNOWN_MEMBER, given=MEMBER,
        changes="groups"),
    row("DescribeGroups", GROUP, call("DescribeGroups", 0, array(G), 4, shows=b"Stable"), HIDDEN, given=MEMBER),
    row("ListGroups", read("g"), call("ListGroups", 0, b"", 0, shows=G), HIDDEN, refused=HIDDEN, given=(join_consumer,)),
    row("ListGroups (with only offsets)", read("g", "s"), call("ListGroups", 0, b"", 0, shows=G), HIDDEN, refused=HIDDEN,
        given=(commit,)),
    row("ConsumerGroupHeartbeat", GROUP, join_consumer, OK, changes="groups"),
    row("ConsumerGroupHeartbeat (naming a topic)", GROUP + read("s"), k.join_consumer(ONE + compact(b"s"), END), OK,
        changes="groups"),
    row("ConsumerGroupDescribe (with a topic)", GROUP + anything("s"), k.describe_consumer_group, UNKNOWN_GROUP,
        given=(k.join_consumer(ONE + compact(b"s"), END),)),
    row("ConsumerGroupHeartbeat (with a pattern)", GROUP + read("s"), is_assigned_by_pattern, HIDDEN, refused=HIDDEN,
        given=(k.topic_id,), disturbs="groups"),
    row("ConsumerGroupDescribe", GROUP, k.describe_consumer_group, UNKNOWN_GROUP, given=(join_consumer,)),
    row("OffsetCommit", GROUP + read("s"), commit, UNKNOWN_TOPIC, changes="offsets"),
    row("OffsetFetch", GROUP + read("s"), call("OffsetFetch", 1, G + partition(), -2, shows=b"note"), HIDDEN,
        given=(commit,)),
    row("OffsetFetch (all topics)", GROUP + read("s"), call("OffsetFetch", 2, G + pack("i", -1), -2, shows=b"note"), HIDDEN,
        refused=HIDDEN, given=(commit,)),
    row("OffsetDelete", GROUP_ADMIN + read("s"), k.delete_offset, UNKNOWN_GROUP, given=TWO_OFFSETS, changes="offsets"),
    row("DeleteGroups", GROUP_ADMIN + read("s"), delete_group, UNKNOWN_GROUP, refused="offset kept", given=TWO_OFFSETS,
        changes="offsets"),

    row("FindCoordinator (of a transaction)", TRANSACTION, call("FindCoordinator", 1, T + b"\1", 4), OK),
    row("InitProducerId", TRANSACTION, k.init_transactions, OK, changes="transaction"),
    row("InitProducerId (fencing a producer)", TRANSACTION, call("InitProducerId", 1, T + k.TIMEOUT, 4), OK,
        given=OPEN_TRANSACTION, changes="transaction"),
    row("AddPartitionsToTxn", TRANSACTION + write("s"), k.add_partitions, UNKNOWN_TOPIC, given=(k.init_transactions,),
        changes="transaction"),
    row("Produce (in a transaction)", TRANSACTION + write("s"), k.produce_in_transaction, UNKNOWN_TOPIC,
        given=OPEN_TRANSACTION, changes="end"),
    row("Produce (beginning a transaction)", TRANSACTION + write("s"), k.produce_by_id(compact(b"t"), k.transactional_batch),
        UNKNOWN_ID, given=(k.topic_id, k.init_transactions), changes="end transaction"),
    row("AddOffsetsToTxn", TRANSACTION + GROUP, k.add_offsets, UNKNOWN_PRODUCER, given=(k.init_transactions,),
        changes="transaction"),
    row("TxnOffsetCommit", TRANSACTION + GROUP + read("s"), k.commit_in_transaction, UNKNOWN_TOPIC,
        given=(k.init_transactions, k.add_offsets), changes="staged"),
    *(row(f"EndTxn ({name})", TRANSACTION, call("EndTxn", 0, lambda notes, flag=flag: k.producer(notes) + flag, 4),
          UNKNOWN_PRODUCER, given=OPEN_TRANSACTION, changes="transaction")
      for name, flag in (("commit", b"\1"), ("abort", b"\0"))),
    row("DescribeTransactions", TRANSACTION, k.describe_transaction(), "TRANSACTIONAL_ID_NOT_FOUND", given=OPEN_TRANSACTION),
    row("ListTransactions", write("t"), call("ListTransactions", 0, END + compact(b"") * 2 + END, 5, shows=compact(b"t")),
        HIDDEN, refused=HIDDEN, given=OPEN_TRANSACTION),
]
