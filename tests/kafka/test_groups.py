"""Groups of both protocols and transactions, with confluent-kafka."""

import itertools
import unittest

from confluent_kafka import (
    Consumer,
    ConsumerGroupState,
    ConsumerGroupTopicPartitions,
    KafkaError,
    KafkaException,
    Producer,
    TopicPartition,
)
from confluent_kafka.admin import AdminClient, NewPartitions
from tests.kafka.differential.program import errors
from tests.kafka.groups import answered, checked, commit, coordinator, listed, retried
from tests.kafka.harness import KafkaCluster
from tests.kafka.test_tools import call
from tests.kafka.wire import Client
from tests.support.cluster import TIMEOUT, eventually

PROTOCOLS = ("classic", "consumer")


class Member:
    """A consumer in a group, with all that it has read."""

    def __init__(self, cluster: KafkaCluster, group: str, protocol: str, topic: str, more: dict):
        config = {"group.id": group, "group.protocol": protocol, "auto.offset.reset": "earliest",
                  "enable.auto.commit": False, "fetch.wait.max.ms": 100}
        config |= {"heartbeat.interval.ms": 300} if protocol == "classic" else {}
        self.consumer = Consumer(cluster.config(config | more))
        self.values = []
        self.errors = []
        self.revocations = 0
        self.consumer.subscribe([topic], on_revoke=self.revoked)

    def revoked(self, *_) -> None:
        self.revocations += 1

    def poll(self) -> None:
        for record in self.consumer.consume(100, 0.01):
            (self.errors if record.error() else self.values).append(record.error() or int(record.value()))

    def partitions(self) -> int:
        return len(self.consumer.assignment())


def records(numbers: range, partitions: int) -> list[dict]:
    return [{"value": str(number), "partition": number % partitions} for number in numbers]


def values(*members: Member) -> list[int]:
    return sorted(itertools.chain(*(member.values for member in members)))


class Groups(unittest.TestCase):
    @classmethod
    def setUpClass(cls):
        cls.cluster = cls.enterClassContext(KafkaCluster('cluster.lease="3s"'))

    def setUp(self):
        self.members: list[Member] = []

    def tearDown(self):
        for member in self.members:
            member.consumer.close()

    def join(self, group: str, protocol: str, topic: str, more: dict | None = None) -> Member:
        self.members.append(Member(self.cluster, group, protocol, topic, more or {}))
        return self.members[-1]

    def leave(self, member: Member) -> None:
        self.members.remove(member)
        member.consumer.close()

    def wait(self, what: str, condition) -> None:
        def look():
            for member in self.members:
                member.poll()
            return condition()

        eventually(what, look)

    def offsets(self, group: str) -> dict:
        request = [ConsumerGroupTopicPartitions(group)]
        found = answered(lambda: self.cluster.admin.list_consumer_group_offsets(request)[group].result())
        return {(it.topic, it.partition): it.offset for it in found.topic_partitions}

    def producer(self, transactional_id: str, more: dict | None = None) -> Producer:
        producer = Producer(self.cluster.config({"transactional.id": transactional_id} | (more or {})))
        retried(producer.init_transactions)
        return producer

    def assert_fails(self, code: int, call, *arguments) -> None:
        with self.assertRaises(KafkaException) as raised:
            answered(lambda: call(*arguments))
        self.assertEqual(raised.exception.args[0].code(), code, raised.exception)

    def test_groups_and_an_open_transaction_survive_the_death_of_their_coordinator(self):
        cluster = self.cluster
        cluster.create("orders", 4)
        groups = {protocol: [self.join(protocol, protocol, "orders") for _ in range(2)] for protocol in PROTOCOLS}
        self.wait("balanced", lambda: all(member.partitions() == 2 for member in self.members))
        cluster.produce("orders", records(range(40), 4))
        self.wait("read", lambda: all(values(*members) == list(range(40)) for members in groups.values()))
        producer = self.producer("survivor")
        producer.begin_transaction()
        for record in records(range(40, 80), 4):
            producer.produce("orders", **record)
        self.assertEqual(producer.flush(TIMEOUT), 0)

        victim = coordinator(cluster)
        revocations = [member.revocations for member in self.members]
        victim.kill()
        self.addCleanup(cluster.restart, victim)
        retried(producer.commit_transaction)
        self.wait("read", lambda: all(values(*members) == list(range(80)) for members in groups.values()))
        for member in self.members:
            commit(member.consumer)
        self.assertEqual([member.revocations for member in self.members], revocations, "the failover caused a rebalance")

        for first, _ in groups.values():
            self.leave(first)
        self.wait("taken over", lambda: all(member.partitions() == 4 for member in self.members))
        cluster.produce("orders", records(range(80, 120), 4))
        self.wait("read", lambda: all(values(*members) == list(range(120)) for members in groups.values()))

    def test_groups_are_listed_described_reset_and_deleted(self):
        cluster = self.cluster
        admin = self.cluster.admin
        cluster.create("audit", 2)
        cluster.produce("audit", records(range(6), 2))
        names = [f"audit-by-{protocol}" for protocol in PROTOCOLS]
        members = [self.join(name, protocol, "audit") for name, protocol in zip(names, PROTOCOLS, strict=True)]
        self.wait("read", lambda: all(len(member.values) == 6 for member in members))
        for name, protocol, member in zip(names, PROTOCOLS, members, strict=True):
            commit(member.consumer, offsets=[TopicPartition("audit", 1, 3, "note")])
            [committed] = member.consumer.committed([TopicPartition("audit", 1)], TIMEOUT)
            self.assertEqual((committed.offset, committed.metadata), (3, "note"))
            group = listed(admin)[name]
            self.assertEqual((group.type.name.lower(), group.state), (protocol, ConsumerGroupState.STABLE))
            [described] = answered(lambda: admin.describe_consumer_groups([name])[name].result()).members
            self.assertEqual([it.partition for it in described.assignment.topic_partitions], [0, 1])

            request = [ConsumerGroupTopicPartitions(name, [TopicPartition("audit", 0, 1)])]
            reset = lambda: checked(admin.alter_consumer_group_offsets(request)[name].result().topic_partitions)
            delete = lambda: admin.delete_consumer_groups([name])[name].result()
            self.assert_fails(KafkaError.UNKNOWN_MEMBER_ID, reset)
            self.assert_fails(KafkaError.NON_EMPTY_GROUP, delete)
            self.leave(member)
            eventually("empty", lambda: listed(admin)[name].state == ConsumerGroupState.EMPTY)
            answered(reset)
            self.assertEqual(self.offsets(name), {("audit", 0): 1, ("audit", 1): 3})
            answered(delete)
            self.assertEqual((self.offsets(name), name in listed(admin)), ({}, False))
            self.assert_fails(KafkaError.GROUP_ID_NOT_FOUND, delete)

    def test_a_member_fetches_offsets_only_in_its_epoch(self):
        self.cluster.create("fenced")
        member = self.join("fenced", "consumer", "fenced")
        self.wait("assigned", member.partitions)
        member_id = member.consumer.memberid()

        def fetch(member_id: str, epoch: int) -> set[str]:
            group = {"group_id": "fenced", "member_id": member_id, "member_epoch": epoch, "topics": None}
            with Client(self.cluster.address(coordinator(self.cluster))) as client:
                return errors(call(client, "OffsetFetch", 9, groups=[group]))

        self.wait("stale", lambda: fetch(member_id, 1000) == {"STALE_MEMBER_EPOCH"})
        self.wait("unknown", lambda: fetch("other", 1) == {"UNKNOWN_MEMBER_ID"})
        # The client does not reveal its epoch.
        self.wait("accepted in one epoch", lambda: sum(not fetch(member_id, epoch) for epoch in range(5)) == 1)

    def test_a_pattern_follows_new_topics_and_partitions(self):
        self.cluster.create("log.a")
        self.cluster.create("catalog.a")
        member = self.join("logs", "consumer", r"^log\..*", {"group.remote.assignor": "range"})
        self.wait("assigned", lambda: member.partitions() == 1)
        self.cluster.create("log.b", 2)
        self.cluster.admin.create_partitions([NewPartitions("log.a", 3)])["log.a"].result()
        self.wait("assigned", lambda: member.partitions() == 5)

    def test_a_new_topic_is_spread_over_its_subscribers_in_one_step(self):
        members = [self.join("late", "consumer", topic) for topic in ("late", "^la.e", "^l[a]te")]
        described = lambda: self.cluster.admin.describe_consumer_groups(["late"])["late"]
        self.wait("joined", lambda: not (group := described()).exception() and len(group.result().members) == 3)
        self.cluster.create("late", 6)
        self.wait("assigned", lambda: [member.partitions() for member in members] == [2, 2, 2])
        self.assertEqual([member.revocations for member in members], [0, 0, 0])

    def test_a_static_member_restarts_without_a_rebalance(self):
        self.cluster.create("static", 2)
        join = lambda protocol, instance: self.join(f"static-by-{protocol}", protocol, "static", {"group.instance.id": instance})
        staying, restarting = ([join(protocol, instance) for protocol in PROTOCOLS] for instance in "ab")
        self.wait("balanced", lambda: all(member.partitions() == 1 for member in self.members))
        revocations = [member.revocations for member in staying]
        for protocol, member in zip(PROTOCOLS, restarting, strict=True):
            self.leave(member)
            join(protocol, "b")
        self.wait("balanced", lambda: all(member.partitions() == 1 for member in self.members))
        self.assertEqual([member.revocations for member in staying], revocations)

    def test_only_committed_transactions_have_records_and_offsets(self):
        self.cluster.create("ledger")
        member = self.join("bookkeeper", "classic", "ledger")
        self.wait("assigned", member.partitions)

        def write(producer: Producer, value: int) -> Producer:
            producer.begin_transaction()
            producer.produce("ledger", str(value))
            self.assertEqual(producer.flush(TIMEOUT), 0)
            offsets = [TopicPartition("ledger", 0, value)]
            retried(producer.send_offsets_to_transaction, offsets, member.consumer.consumer_group_metadata())
            return producer

        first = self.producer("writer")
        retried(write(first, 1).commit_transaction)
        retried(write(first, 2).abort_transaction)
        write(first, 3)
        second = self.producer("writer")
        self.assert_fails(KafkaError._FENCED, retried, first.commit_transaction)
        self.assertEqual(self.offsets("bookkeeper"), {("ledger", 0): 1})
        retried(write(second, 4).commit_transaction)

        abandoned = self.producer("abandoned", {"transaction.timeout.ms": 1000})
        abandoned.begin_transaction()
        abandoned.produce("ledger", "5")
        abandoned.flush(TIMEOUT)
        self.cluster.produce("ledger", [{"value": "6"}])
        self.wait("read", lambda: 6 in member.values)
        self.assertEqual((member.values, self.offsets("bookkeeper")), ([1, 4, 6], {("ledger", 0): 4}))

    def test_permissions_and_virtual_hosts_apply(self):
        cluster = self.cluster
        cluster.create("own.topic")
        cluster.create("foreign.topic")
        cluster.put("/api/vhosts/other", {})
        cluster.put("/api/users/tenant", {"password": "secret", "tags": ""})
        cluster.put("/api/permissions/%2F/tenant", {"configure": "", "write": r"^own\.", "read": r"^own\."})
        cluster.put("/api/permissions/other/tenant", {"configure": ".*", "write": ".*", "read": ".*"})
        login = {"security.protocol": "SASL_PLAINTEXT", "sasl.mechanism": "PLAIN", "sasl.username": "tenant",
                 "sasl.password": "secret"}
        refused = [self.join("foreign.group", protocol, "own.topic", login) for protocol in PROTOCOLS]
        member = self.join("own.group", "consumer", r"^.*\.topic", login)
        stranger = self.join("foreign.group", "classic", "foreign.topic")
        self.wait("answered", lambda: member.partitions() and stranger.partitions() and all(it.errors for it in refused))
        self.assertEqual({it.errors[0].code() for it in refused}, {KafkaError.GROUP_AUTHORIZATION_FAILED})
        self.assertEqual([it.topic for it in member.consumer.assignment()], ["own.topic"])
        foreign = lambda: commit(member.consumer, offsets=[TopicPartition("foreign.topic", 0, 0)])
        self.assert_fails(KafkaError.TOPIC_AUTHORIZATION_FAILED, foreign)
        self.assert_fails(KafkaError.TRANSACTIONAL_ID_AUTHORIZATION_FAILED, self.producer, "foreign.writer", login)
        self.producer("own.writer", login)

        admin, elsewhere = (AdminClient(cluster.config(login | {"sasl.username": it})) for it in ("tenant", "other:tenant"))
        self.assertEqual(list(listed(admin)), ["own.group"])
        self.assert_fails(KafkaError.GROUP_AUTHORIZATION_FAILED,
                          lambda: admin.delete_consumer_groups(["own.group"])["own.group"].result())
        self.assertEqual(listed(elsewhere), {})
