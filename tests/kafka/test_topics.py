"""The names of topics, their replicas and their leaders."""

import os
import signal
import tempfile
import unittest
from concurrent.futures import ThreadPoolExecutor

from confluent_kafka import KafkaError, KafkaException
from confluent_kafka.admin import AdminClient, AlterConfigOpType, ConfigEntry, ConfigResource, NewPartitions, NewTopic
from tests.kafka import flexible, wire
from tests.kafka.harness import KafkaCluster
from tests.kafka.test_tools import call
from tests.support.cluster import LONG_LEASE, TIMEOUT, eventually, freeze

POLICY = """
[[policy]]
name = "everywhere"
pattern = "^strict"
mode = "mirror"
mirror = { replicas = "all", min-in-sync = 2 }
"""


def error_of(futures: dict) -> int:
    """The error code of the only result of a request."""
    [future] = futures.values()
    try:
        future.result(TIMEOUT)
    except KafkaException as error:
        return error.args[0].code()
    return 0


class Topics(unittest.TestCase):
    @classmethod
    def setUpClass(cls):
        cls.cluster = cls.enterClassContext(KafkaCluster(LONG_LEASE))
        cls.cluster.nodes[0].apply(POLICY)
        by_address = {f"{it.host}:{it.port}": it.id for it in cls.cluster.admin.list_topics(timeout=TIMEOUT).brokers.values()}
        cls.brokers = [by_address[cls.cluster.address(node)] for node in cls.cluster.nodes]

    def setUp(self):
        self.client = self.enterContext(wire.Client(self.cluster.address(self.cluster.nodes[0])))

    def create(self, *arguments, **options) -> int:
        return error_of(self.cluster.admin.create_topics([NewTopic(*arguments, **options)]))

    def assign(self, topic: str, *replicas: list[int], **options) -> int:
        return self.create(topic, len(replicas), replica_assignment=list(replicas), **options)

    def partitions(self, topic: str) -> list:
        found = self.cluster.admin.list_topics(topic, TIMEOUT).topics[topic].partitions
        return [found[index] for index in sorted(found)]

    def placement(self, topic: str) -> list[tuple]:
        return [(it.leader, it.replicas) for it in self.partitions(topic)]

    def quorum(self) -> dict:
        response = call(self.client, "DescribeQuorum", 2, topics=[{"topic_name": "__cluster_metadata", "partitions": [{}]}])
        return response["topics"][0]["partitions"][0]

    def test_a_topic_that_a_request_names_twice_is_left_unchanged(self):
        self.assertEqual([self.client.create("twice", times=2), self.client.create("twice")], [KafkaError.INVALID_REQUEST, 0])
        self.assertEqual([self.client.grow("twice", 2, times=2), self.client.grow("twice", 2)], [KafkaError.INVALID_REQUEST, 0])
        self.assertEqual([self.client.delete("twice", times=2), self.client.delete("twice")], [KafkaError.INVALID_REQUEST, 0])

    def test_topics_may_be_named_like_partitions(self):
        admin = self.cluster.admin
        node = self.cluster.nodes[0]
        counts = {"orders": 3, "orders-1": 1, "orders-2": 2, "events-2": 1, "events": 3, "audit": 1, "audit-1": 1}
        for name, count in counts.items():
            self.assertEqual(self.create(name, count), 0, name)
        counts["audit"] = 2
        self.assertEqual(error_of(admin.create_partitions([NewPartitions("audit", 2)])), 0)
        self.assertEqual(self.create("orders-1", 1), KafkaError.TOPIC_ALREADY_EXISTS)
        for name, count in counts.items():
            self.cluster.produce(name, [{"value": f"{name}/{index}", "partition": index} for index in range(count)])
        for name, count in counts.items():
            records = self.cluster.consume(name, count, count)
            self.assertEqual(sorted(it.value().decode() for it in records), [f"{name}/{index}" for index in range(count)])

        streams = lambda vhost: {it["name"]: it["partitions"] for it in node.get(f"/api/stream/super-streams/{vhost}")}
        self.assertEqual((streams("%2F")["events"], streams("%2F")["orders-1"]),
                         (["events-0", "events-1", "events-02"], ["orders-1-0"]))
        node.put("/api/vhosts/copy", {})
        node.put("/api/definitions/copy", node.get("/api/definitions/%2F"), "POST")
        self.assertEqual(streams("copy"), streams("%2F"))
        self.assertEqual(node.status("DELETE", "/api/vhosts/copy"), 204)

        self.assertEqual(error_of(admin.delete_topics(["orders"])), 0)
        self.assertEqual(self.cluster.consume("orders-1", 1)[0].value(), b"orders-1/0")

    def test_concurrent_creations_do_not_take_each_others_names(self):
        admins = [AdminClient(self.cluster.config({"bootstrap.servers": self.cluster.address(it)})) for it in self.cluster.nodes]
        names = [(f"race{n}", f"race{n}-0", f"race{n}-1") for n in range(4)]
        pending = [admin.create_topics([NewTopic(name, 1 if "-" in name else 2)])
                   for group in names for admin, name in zip(admins, group, strict=True)]
        self.assertEqual({error_of(futures) for futures in pending}, {0})
        self.assertEqual([[len(self.partitions(name)) for name in group] for group in names], [[2, 1, 1]] * 4)

    def test_a_policy_is_neither_overridden_nor_applied_silently(self):
        self.assertEqual(self.create("strict", 2, 2), KafkaError.POLICY_VIOLATION)
        self.assertEqual(self.create("strict", 2, 3, config={"min.insync.replicas": "1"}), KafkaError.POLICY_VIOLATION)
        self.assertEqual(self.assign("strict", self.brokers[:2]), KafkaError.POLICY_VIOLATION)
        self.assertEqual(self.create("loose", 2, 4), KafkaError.INVALID_REPLICATION_FACTOR)
        self.assertEqual(self.create("strict", 2, 3), 0)
        lowered = ConfigEntry("min.insync.replicas", "1", incremental_operation=AlterConfigOpType.SET)
        request = [ConfigResource("topic", "strict", incremental_configs=[lowered])]
        self.assertEqual(error_of(self.cluster.admin.incremental_alter_configs(request)), KafkaError.POLICY_VIOLATION)
        self.assertEqual(flexible.reassign(self.client, "strict", self.brokers[:1]), KafkaError.POLICY_VIOLATION)

    def test_replicas_can_be_assigned(self):
        a, b, c = self.brokers
        for replicas in ([[a, a]], [[a, 7]], [[a], [a, b]]):
            self.assertEqual(self.assign("assigned", *replicas), KafkaError.INVALID_REPLICA_ASSIGNMENT, replicas)
        self.assertEqual(self.assign("assigned", [c, a], [c, b]), 0)
        grow = lambda *replicas: error_of(self.cluster.admin.create_partitions([NewPartitions("assigned", 3, list(replicas))]))
        self.assertEqual((grow([c]), grow([c, b])), (KafkaError.INVALID_REPLICA_ASSIGNMENT, 0))
        self.assertEqual(self.placement("assigned"), [(c, [c, a]), (c, [c, b]), (c, [c, b])])

    def test_a_reassignment_keeps_the_records(self):
        a, b, c = self.brokers
        self.assertEqual(self.assign("moved", [a]), 0)
        self.assertEqual(flexible.reassign(self.client, "moved", [a, b], may_resize=False), KafkaError.INVALID_REPLICATION_FACTOR)
        self.assertEqual(flexible.reassign(self.client, "moved", [b, b]), KafkaError.INVALID_REPLICA_ASSIGNMENT)
        self.assertEqual(flexible.reassign(self.client, "moved", None), KafkaError.NO_REASSIGNMENT_IN_PROGRESS)
        steps = [[b], [c, a, b], [a, c], [b]]
        for step, replicas in enumerate(steps):
            self.assertEqual(flexible.reassign(self.client, "moved", replicas), 0)
            self.cluster.produce("moved", [{"value": str(step * 50 + n)} for n in range(50)], {"enable.idempotence": True})
            eventually("reassigned", lambda: not flexible.reassignments(self.client))
            leads = self.placement("moved")[0][0] == replicas[0]
            self.assertEqual(flexible.elect(self.client, "moved"), KafkaError.ELECTION_NOT_NEEDED if leads else 0)
            eventually("led by the first replica", lambda: self.placement("moved") == [(replicas[0], replicas)])
        self.assertEqual([int(it.value()) for it in self.cluster.consume("moved", 200)], list(range(200)))

    def test_partitions_are_described_in_pages(self):
        self.assertEqual((self.create("page.a", 3), self.create("page.b", 1), self.create("page.d", 2)), (0, 0, 0))
        page = lambda cursor: flexible.describe(self.client, ["page.d", "page.c", "page.b", "page.a"], 2, cursor)
        self.assertEqual(page(None), ([("page.a", 0, [0, 1])], ("page.a", 2)))
        missing = ("page.c", KafkaError.UNKNOWN_TOPIC_OR_PART, [])
        self.assertEqual(page(("page.a", 2)), ([("page.a", 0, [2]), ("page.b", 0, [0]), missing], ("page.d", 0)))
        self.assertEqual(page(("page.d", 0)), ([("page.d", 0, [0, 1])], None))
        self.assertEqual({error for _, error, _ in page(("other", 0))[0]}, {KafkaError.INVALID_REQUEST})
        self.assertEqual(flexible.describe(self.client, [], 1, ("page.b", 0)), ([("page.b", 0, [0])], ("page.d", 0)))

    def test_topics_are_managed_and_written_while_a_node_is_down(self):
        (a, b, c) = self.brokers
        cluster = self.cluster
        self.assertEqual(self.assign("pairs", [c, a], [a, c], config={"min.insync.replicas": "1"}), 0)
        self.assertEqual((self.assign("safe", [a, c]), self.assign("single", [c])), (0, 0))
        cluster.nodes[2].kill()
        try:
            eventually("failed over", lambda: [it.isrs for it in self.partitions("pairs")] == [[a], [a]])
            cluster.produce("pairs", [{"value": "v", "partition": index} for index in (0, 1)])
            with self.assertRaises(KafkaException):
                cluster.produce("safe", [{"value": "v"}], {"message.timeout.ms": 1000})
            self.assertEqual(flexible.elect(self.client, "pairs"), KafkaError.PREFERRED_LEADER_NOT_AVAILABLE)
            self.assertEqual(flexible.elect(self.client, "single", is_unclean=True), KafkaError.ELIGIBLE_LEADERS_NOT_AVAILABLE)
            self.assertEqual(self.create("changelog", 2, 3), 0)
            cluster.produce("changelog", [{"value": "v"}])

            self.assertEqual((self.assign("waiting", [a, b]), flexible.reassign(self.client, "waiting", [a, c])), (0, 0))
            self.assertEqual(flexible.reassignments(self.client), {"waiting": [(0, [a, c, b], [c], [b])]})
            cluster.add_user("outsider", "^other$", "^other$", "^other$")
            with wire.Client(cluster.address(cluster.nodes[0])) as outsider:
                outsider.call(17, 1, wire.string("PLAIN"))
                outsider.call(36, 1, flexible.int32(16) + b"\0outsider\0secret")
                self.assertEqual(flexible.reassignments(outsider), {})
            cluster.produce("waiting", [{"value": "v"}])
            self.assertEqual((flexible.reassign(self.client, "waiting", None), flexible.reassignments(self.client)), (0, {}))
            eventually("restored", lambda: self.placement("waiting") == [(a, [a, b])])
        finally:
            cluster.restart(cluster.nodes[2])
        cluster.wait_in_sync("changelog")
        eventually("elected", lambda: flexible.elect(self.client, "pairs") == 0)
        eventually("led by the first replica", lambda: self.placement("pairs")[0] == (c, [c, a]))
        self.assertEqual(len(cluster.consume("pairs", 2, 2)), 2)

    def test_a_change_that_outlasts_the_timeout_of_its_proposal_is_applied_once(self):
        cluster = self.cluster
        node = self.cluster.nodes[0]
        cluster.add_user("leaving")
        self.assertEqual(self.create("growing", 2), 0)
        # Changes wait until the lease of the frozen node expires, which takes longer than one attempt.
        leader = self.quorum()["leader_id"]
        frozen = next(it for it, broker in zip(cluster.nodes[1:], self.brokers[1:], strict=True) if broker != leader)
        creator, grower = (self.enterContext(wire.Client(cluster.address(node))) for _ in range(2))
        freeze(frozen.pid)
        try:
            with ThreadPoolExecutor() as pool:
                changes = [pool.submit(creator.create, "slow"), pool.submit(grower.grow, "growing", 3),
                           pool.submit(node.status, "DELETE", "/api/users/leaving")]
            self.assertEqual([it.result() for it in changes], [0, 0, 204])
        finally:
            os.kill(frozen.pid, signal.SIGCONT)
        eventually("back", lambda: all(it["alive"] for other in cluster.nodes for it in other.get("/api/nodes")["nodes"]))
        cluster.wait_for_brokers()

    def test_the_topics_of_one_request_share_their_writes(self):
        def writes(request, topics: list) -> int:
            before = self.quorum()["high_watermark"]
            for future in request(topics).values():
                future.result(TIMEOUT)
            return self.quorum()["high_watermark"] - before

        admin = self.cluster.admin
        names = [f"many.{n}" for n in range(30)]
        self.assertLess(writes(admin.create_topics, [NewTopic(name, 1, 1) for name in names]), 20)
        self.assertLess(writes(admin.delete_topics, names), 20)

    def test_without_its_peers_a_node_still_lists_them(self):
        alone, *others = self.cluster.nodes
        for node in others:
            freeze(node.pid)
            self.addCleanup(os.kill, node.pid, signal.SIGCONT)
        eventually("cut off", lambda: sum(it["alive"] for it in alone.get("/api/nodes")["nodes"]) == 1)
        admin = AdminClient(self.cluster.config({"bootstrap.servers": self.cluster.address(alone)}))
        self.assertEqual(set(admin.list_topics(timeout=TIMEOUT).brokers), set(self.brokers))


class Copies(unittest.TestCase):
    def test_a_standby_and_a_backup_keep_the_names_and_the_number_of_replicas(self):
        def topics(cluster: KafkaCluster) -> dict:
            listed = cluster.admin.list_topics(timeout=TIMEOUT).topics.items()
            return {name: [len(topic.partitions[n].replicas) for n in sorted(topic.partitions)] for name, topic in listed}

        def check(cluster: KafkaCluster) -> None:
            eventually("copied", lambda: topics(cluster) == {"a": [2, 1, 1], "a-1": [1], "a-2": [1], "gaps": [0, 1, 0]})
            for name, count in (("a", 3), ("a-1", 1), ("a-2", 1)):
                self.assertEqual([it.value().decode() for it in cluster.consume(name, count, count)], [name] * count)

        backup = self.enterContext(tempfile.TemporaryDirectory())
        with (KafkaCluster("cluster.name=active", LONG_LEASE, nodes=2) as active,
              KafkaCluster("cluster.name=standby", LONG_LEASE, nodes=2) as standby):
            standby.nodes[0].report("standby", "follow", *(node.http for node in active.nodes))
            for name, count in (("a-2", 1), ("a", 3), ("a-1", 1)):
                self.assertEqual(error_of(active.admin.create_topics([NewTopic(name, count, 1)])), 0)
                active.produce(name, [{"value": name, "partition": index} for index in range(count)])
            eventually("declared", lambda: standby.nodes[0].queue("a-0"))
            self.assertEqual(error_of(active.admin.create_topics([NewTopic("gaps", 3, 1)])), 0)
            for stream in ("gaps-0", "gaps-2"):
                self.assertEqual(active.nodes[0].status("DELETE", f"/api/queues/%2F/{stream}"), 204)
            with wire.Client(active.address(active.nodes[0])) as client:
                self.assertEqual(flexible.reassign(client, "a", list(active.admin.list_topics(timeout=TIMEOUT).brokers)), 0)
            active.nodes[0].report("backup", backup)
            standby.nodes[0].report("standby", "take-over")
            check(standby)
        with KafkaCluster(LONG_LEASE, nodes=2) as restored:
            # Without the topic a-2, partition 2 gets that name.
            self.assertEqual(error_of(restored.admin.create_topics([NewTopic("a", 3, 1)])), 0)
            refused = restored.nodes[0].attempt("restore", backup)
            self.assertIn("partition 2 of 'a' in vhost '/' is the stream 'a-02', but in the cluster it is 'a-2'", refused.stderr)
            self.assertEqual(error_of(restored.admin.delete_topics(["a"])), 0)
            restored.nodes[0].report("restore", backup)
            check(restored)
