"""`warren restore --at` brings back a past state from the bucket, and reports everything that it cannot restore."""

import datetime
import re
import shutil
import subprocess
import time
import types
import unittest

import confluent_kafka
import pika
from tests.archive.backlogs import STREAM, await_restorable, body, consume, directory_of, numbers, publish
from tests.archive.s3 import S3
from tests.kafka.harness import KafkaCluster
from tests.remote.sites import Relay
from tests.support.cluster import TIMEOUT, WARREN, Cluster, Node, NotYet, eventually

# Settles and consumer offsets are restored as of this many seconds earlier.
MARGIN = 5
s3 = S3()


def setUpModule() -> None:
    unittest.enterModuleContext(s3)


def archive(node: Node, pattern: str = ".*") -> None:
    node.put("/api/policies/%2F/archive", {"pattern": pattern, "definition": {"archive": True}})
    # A cluster has no restorable point until it has an archived queue.
    node.declare("first")
    await_restorable(node)


def now() -> str:
    """A time whose millisecond is after all earlier requests, and before all later ones."""
    time.sleep(0.01)
    moment = datetime.datetime.now(datetime.UTC).isoformat()
    time.sleep(0.01)
    return moment


def drain(node: Node, queue: str) -> list[int]:
    with node.channel() as channel:
        return numbers(iter(lambda: channel.basic_get(queue, auto_ack=True)[2], None))


def restore(node: Node, at: str, *options: str, status: int = 0) -> str:
    """Returns all output of the command, which must exit with this status."""
    done = node.attempt("restore", "--at", at, *options)
    assert done.returncode == status, done
    return done.stdout + done.stderr


def group(node: Node) -> confluent_kafka.Consumer:
    return confluent_kafka.Consumer({"bootstrap.servers": f"{node.host}:{node.listener('kafka')}", "group.id": "readers"})


def commit(consumer: confluent_kafka.Consumer, offset: int) -> object:
    try:
        return consumer.commit(offsets=[confluent_kafka.TopicPartition("events", 0, offset)], asynchronous=False)
    except confluent_kafka.KafkaException as error:
        # The first group starts the coordinator.
        raise NotYet(error) from error


class LosesResults(Relay):
    """A relay to a node's HTTP port that breaks the connection when the node reports restored messages."""

    def __init__(self, node: Node):
        super().__init__(types.SimpleNamespace(host=node.host, port=int(node.http.rpartition(":")[2])))

    def observe(self, data: bytes) -> None:
        if b'"restored":' in data:
            raise ConnectionResetError


class Restores(unittest.TestCase):
    def test_a_lost_cluster_is_restored_with_every_kind_of_queue(self) -> None:
        with KafkaCluster(*s3.settings("lost")) as cluster:
            node = cluster.nodes[0]
            archive(node, "^(plain|parts|events|first)")
            for queue, arguments in {"plain": None, "parts": {"x-partitions": 2}, "events": STREAM, "local": None}.items():
                node.declare(queue, arguments)
                publish(node, queue, range(10))
            with node.channel(confirm=True) as channel:
                channel.exchange_declare("later", "x-delayed-message", durable=True, arguments={"x-delayed-type": "direct"})
                channel.queue_bind("plain", "later", "key")
                channel.basic_publish("later", "key", b"delayed", pika.BasicProperties(headers={"x-delay": 3_600_000}))
                channel.basic_get("plain", auto_ack=True)
            [delayed] = node.get("/api/exchanges/%2F/later/scheduled")["messages"]
            with group(node) as consumer:
                eventually("committed", lambda: commit(consumer, 4))
                committed = now()
            await_restorable(node)
            leader = cluster.leader_of("plain")
            leader.kill()
            node = cluster.others(leader)[0]
            await_restorable(node, MARGIN)
            publish(node, "plain", [10])
            at = now()
            publish(node, "plain", [11])
            await_restorable(node)
            source = node.get("/api/archive")["cluster"]

        with KafkaCluster(*s3.settings("lost"), nodes=1) as cluster:
            [node] = cluster.nodes
            self.assertIn("contains 32 messages", restore(node, "latest", "--check"))
            self.assertIn("offsets of queue 'events'", restore(node, committed, "--queue", "events", "--check"))
            self.assertNotIn("warning", restore(node, at, "--queue", "events", "--check"))
            self.assertEqual(node.get("/api/queues"), [])
            self.assertIn("queue 'local' in vhost '/' was not archived", restore(node, at))
            self.assertEqual(drain(node, "plain"), list(range(1, 11)))
            self.assertCountEqual(consume(node, "parts", 10), range(10))
            self.assertEqual(consume(node, "events", 3, start=7), [7, 8, 9])
            self.assertEqual(drain(node, "first") + drain(node, "local"), [])
            [restored] = node.get("/api/exchanges/%2F/later/scheduled")["messages"]
            self.assertAlmostEqual(restored["due"], delayed["due"], delta=TIMEOUT * 1000)
            with group(node) as consumer:
                self.assertEqual(consumer.committed([confluent_kafka.TopicPartition("events", 0)], TIMEOUT)[0].offset, 4)
            await_restorable(node)
            self.assertRegex(restore(node, at, status=1), f"several clusters.*{source}")
            self.assertIn("restored 0 of 31", restore(node, at, "--from-cluster", source))

    def test_an_idle_queue_is_uploaded_again_to_a_new_or_outdated_bucket(self) -> None:
        with Cluster(*s3.settings("bucket-a"), nodes=1) as cluster:
            [node] = cluster.nodes
            archive(node)
            config = node.directory / "config.toml"
            for count, prefix in ((5, "bucket-b"), (10, "bucket-a")):
                publish(node, "first", range(count - 5, count))
                await_restorable(node)
                node.stop()
                config.write_text(re.sub("bucket-[ab]", prefix, config.read_text()))
                cluster.up()
                await_restorable(node)
                self.assertIn(prefix, node.get("/api/archive")["url"])
                self.assertIn(f"contains {count} messages", restore(node, "latest", "--check"))

    def test_a_copy_of_the_cluster_is_kept_apart(self) -> None:
        with Cluster(*s3.settings("copied"), nodes=1) as cluster:
            [node] = cluster.nodes
            archive(node)
            node.declare("orders")
            publish(node, "orders", [0])
            await_restorable(node)
            node.stop()
            copy = shutil.copytree(node.directory / "data", cluster.data / "copy")
            cluster.up()
            publish(node, "orders", [1])
            undone = now()
            await_restorable(node)
            self.assertIsNone(node.get("/api/archive")["conflict"])
            node.stop()
            originals = set(s3.objects("copied/"))
            shutil.rmtree(node.directory / "data")
            shutil.move(copy, node.directory / "data")
            cluster.up()
            publish(node, "orders", [2])
            await_restorable(node)
            self.assertLessEqual(originals, set(s3.objects("copied/")))

            at_choices = re.findall(r"(\w{16}-\w{16}) \(.*?up to (\S+)\)", restore(node, "latest", status=1))
            self.assertEqual(drain(node, "orders"), [0, 2])
            found = []
            for choice, at in at_choices:
                restore(node, at, "--from-cluster", choice, "--again")
                found.append(drain(node, "orders"))
            self.assertCountEqual(found, [[0, 1], [0, 2]])
            self.assertIn("contains 2 messages", restore(node, undone, "--check"))
            [directory] = re.findall(r"\w+/markers/\w+", node.get("/api/archive")["conflict"])
            for key in s3.objects(directory):
                s3.delete(key)
            eventually("alone", lambda: node.get("/api/archive")["conflict"] is None)

    def test_an_outage_hides_neither_the_last_point_nor_a_short_lived_queue(self) -> None:
        with Cluster(*s3.settings("outage"), nodes=1) as cluster:
            [node] = cluster.nodes
            archive(node)
            before = now()
            await_restorable(node)
            with s3.outage():
                node.kill()
                cluster.up()
                eventually("remembered", lambda: node.get("/api/archive")["restorable_age_seconds"] is not None)
                node.declare("brief")
                publish(node, "brief", [0])
                at = now()
                with node.channel() as channel:
                    channel.queue_delete("brief")
            await_restorable(node)
            warning = "queue 'brief' in vhost '/' existed around that time"
            self.assertIn(warning, restore(node, at, "--check", status=1))
            self.assertIn(warning, restore(node, at, "--queue", "brief", status=1))
            self.assertNotIn("warning", restore(node, at, "--queue", "first", "--check") + restore(node, before, "--check"))

    def test_lost_heads_and_manifests_are_replaced(self) -> None:
        with Cluster(*s3.settings("replaced"), nodes=1) as cluster:
            [node] = cluster.nodes
            archive(node)
            publish(node, "first", range(2))
            await_restorable(node)
            # Nothing replaces the heads of the first process, but those of the second supersede them.
            node.stop()
            cluster.up()
            await_restorable(node, 2)
            lost = [key for key in s3.objects("replaced/") if re.search("/(heads|manifests)/", key)]
            self.assertGreaterEqual(len(lost), 6)
            for key in lost:
                s3.delete(key)
            eventually("replaced", lambda: node.attempt("restore", "--at", "latest", "--check").returncode == 0, interval=1)
            self.assertIn("contains 2 messages", restore(node, "latest", "--check"))

    def test_a_topic_and_a_virtual_host_are_restored_under_other_names(self) -> None:
        [node] = self.enterContext(Cluster(*s3.settings("renamed"), nodes=1)).nodes
        archive(node)
        with node.channel() as channel:
            channel.exchange_declare("topic", durable=True)
            for order in range(2):
                node.declare(f"topic-{order}", STREAM)
                channel.queue_bind(f"topic-{order}", "topic", str(order), {"x-stream-partition-order": order})
                publish(node, f"topic-{order}", [order])
        await_restorable(node)
        self.assertIn("restored 2 of 2", restore(node, "latest", "--vhost", "/", "--into", "past"))
        eventually("counted", lambda: node.get("/api/queues/past/topic-1")["ready"] == 1)
        self.assertEqual(node.get("/api/policies/past"), [])
        restore(node, "latest", "--queue", "topic", "--into", "copy")
        node.publish("copy", "1", [body(2)], confirm=True)
        self.assertEqual(consume(node, "copy-1", 2, start="first"), [1, 2])

    def test_the_proof_reports_a_lost_object_until_it_is_back(self) -> None:
        [node] = self.enterContext(Cluster(*s3.settings("proof"), "archive.proof-interval=200ms", nodes=1)).nodes
        archive(node)
        publish(node, "first", [0])
        await_restorable(node)
        [key] = [key for key, size in s3.objects("proof/").items() if "/entries/" in key and size > 10_000]
        contents = s3.get(key)
        s3.delete(key)
        eventually("failed", lambda: "warren_archive_proof_failed 1" in node.text("/metrics").splitlines(), interval=0.2)
        self.assertRegex(node.warren("status"), "restore proof: failed .* queue 'first'")
        s3.put(key, contents)
        eventually("passed", lambda: "1 of 1 queues verified" in node.warren("status"), interval=0.2)

    def test_a_restarted_controller_reports_the_last_proof(self) -> None:
        cluster = self.enterContext(Cluster(*s3.settings("inherited"), "archive.proof-interval=1h"))

        def controller(seen_by: Node) -> str | None:
            return next((it["name"] for it in seen_by.get("/api/nodes")["nodes"] if it["raft"] == "leader"), None)

        def proven_point(node: Node) -> str:
            return eventually(f"a proof on {node.name}", lambda: node.get("/api/archive")["proof"], interval=0.2)["point"]

        archive(cluster.nodes[0])
        [point] = {proven_point(node) for node in cluster.nodes}
        former = cluster.named(eventually("a controller", lambda: controller(cluster.nodes[0])))
        survivor = cluster.others(former)[0]
        former.kill()
        eventually("replaced", lambda: controller(survivor) not in (None, former.name))
        await_restorable(survivor)
        cluster.up()
        self.assertEqual({proven_point(node) for node in cluster.nodes}, {point})

    def test_manifests_expire_with_the_window(self) -> None:
        with Cluster(*s3.settings("window", restore_window="2s"), nodes=1) as cluster:
            [node] = cluster.nodes
            archive(node)
            publish(node, "first", [0])
            at = now()
            old = set(s3.objects(f"{node.get('/api/archive')['cluster']}/manifests/"))
            self.assertTrue(old)
            node.declare("second")
            eventually("expired", lambda: time.sleep(0.5) or old.isdisjoint(s3.objects("window/")))
            self.assertIn("before the restore window", restore(node, at, status=1))
            self.assertIn("contains 1 message in 2 queues", restore(node, "latest", "--check"))


class SameCluster(unittest.TestCase):
    """One node that archives all queues but `late`."""

    @classmethod
    def setUpClass(cls) -> None:
        [cls.node] = cls.enterClassContext(Cluster(*s3.settings("same"), nodes=1)).nodes
        archive(cls.node, "^[^l]")

    def fill(self, queue: str, wanted: range) -> str:
        """Publishes messages, and returns a restorable time after that."""
        self.node.declare(queue)
        publish(self.node, queue, wanted)
        at = now()
        await_restorable(self.node)
        return at

    def test_a_purge_is_undone_once(self) -> None:
        # These messages need two requests.
        node = self.node
        at = self.fill("purged", range(500))
        self.assertIn("500 still in their original queues", restore(node, at, "--queue", "purged"))
        with node.channel() as channel:
            channel.queue_purge("purged")
        await_restorable(node)
        restore(node, at, "--queue", "purged")
        self.assertEqual(consume(node, "purged", 500), list(range(500)))
        self.assertIn("restored 0 of 500", restore(node, at, "--queue", "purged"))
        self.assertIn("restored 500 of 500", restore(node, at, "--queue", "purged", "--again"))

    def test_the_time_selects_among_deleted_queues_of_one_name(self) -> None:
        node = self.node
        times = {}
        for wanted in (range(3), range(3, 5)):
            times[self.fill("deleted", wanted)] = list(wanted)
            with node.channel() as channel:
                channel.queue_delete("deleted")
        for at, expected in times.items():
            restore(node, at, "--queue", "deleted")
            self.assertEqual(drain(node, "deleted"), expected)

    def test_a_deletion_before_the_upload_is_reported(self) -> None:
        self.fill("hasty", range(2))
        with s3.outage(), self.node.channel() as channel:
            publish(self.node, "hasty", [2])
            at = now()
            channel.queue_delete("hasty")
        await_restorable(self.node)
        self.assertIn("may lack the changes from", restore(self.node, at, "--queue", "hasty", status=1))
        report = self.node.report("restore", "--at", at, "--queue", "hasty", "--allow-incomplete")
        self.assertEqual((report["complete"], [gap["name"] for gap in report["archive"]["gaps"]]), (False, ["hasty"]))
        self.assertEqual(drain(self.node, "hasty"), [0, 1])

    def test_a_message_that_has_just_left_is_restored(self) -> None:
        for queue in (f"moved-{attempt}" for attempt in range(10)):
            self.fill(queue, range(1))
            began = time.monotonic()
            self.assertEqual(drain(self.node, queue), [0])
            at = now()
            # On a busy machine, the settle may already be older than the margin.
            if time.monotonic() - began < MARGIN / 2:
                break
        await_restorable(self.node)
        self.assertIn("restored 1 of 1", restore(self.node, at, "--queue", queue))

    def test_a_backlog_is_restorable_once_a_policy_archives_it(self) -> None:
        node = self.node
        before = self.fill("late", range(3))
        node.put("/api/policies/%2F/late", {"pattern": "^late", "definition": {"archive": True}})
        await_restorable(node)
        at = self.fill("late", range(0))
        self.assertIn("was not archived", restore(node, before, "--queue", "late", status=1))
        self.assertIn("contains 3 messages", restore(node, at, "--queue", "late", "--check"))

    def test_lost_objects_are_reported(self) -> None:
        node = self.node
        for number in range(3):
            at = self.fill("broken", range(number, number + 1))
        stored = s3.objects(f"{node.get('/api/archive')['cluster']}{directory_of(node, 'broken')}")
        objects = [key for key, size in stored.items() if size > 10_000]
        s3.delete(objects[2])
        s3.put(objects[0], s3.get(objects[0])[::-1])
        with node.channel() as channel:
            channel.queue_purge("broken")
        self.assertIn("damaged in the bucket", restore(node, at, "--queue", "broken", status=1))
        self.assertEqual(drain(node, "broken"), [1])
        s3.put(objects[0], s3.get(objects[0])[::-1])
        self.assertIn("missing from the bucket", restore(node, at, "--queue", "broken", "--check", status=1))

    def test_one_copy_of_the_heads_and_manifests_suffices(self) -> None:
        self.fill("spared", range(1))
        outdated = {key: s3.get(key) for key in s3.objects("same/") if re.search(r"/(heads|manifests)/[^.]+$", key)}
        at = self.fill("spared", range(1, 2))
        # The last fault is a write that has timed out, and takes effect after a later one.
        for fault in (s3.delete, lambda key: s3.put(key, b"damaged"), lambda key: s3.put(key, outdated[key])):
            for key in outdated:
                fault(key)
            self.assertIn("contains 2 messages", restore(self.node, at, "--queue", "spared", "--check"))

    def test_a_request_without_a_response_is_not_counted_as_zero(self) -> None:
        at = self.fill("uncounted", range(2))
        relay = LosesResults(self.node)
        self.addCleanup(relay.close)
        drain(self.node, "uncounted")
        command = [WARREN, "restore", "--at", at, "--queue", "uncounted", "--node", f"http://127.0.0.1:{relay.port}"]
        self.assertIn("restored an unknown number of 2", subprocess.run(command, check=False, capture_output=True, text=True).stdout)
        self.assertIn("2 already restored", restore(self.node, at, "--queue", "uncounted"))

    def test_a_copy_is_isolated_from_its_original(self) -> None:
        node = self.node
        node.declare("source", {"x-dead-letter-exchange": "amq.fanout"})
        with node.channel() as channel:
            channel.queue_bind("source", "amq.direct", "key")
        publish(node, "source", range(3))
        await_restorable(node)
        for restored in (3, 0):
            self.assertIn(f"restored {restored} of 3", restore(node, "latest", "--queue", "source", "--into", "look"))
        node.publish("amq.direct", "key", [body(3)], confirm=True)
        self.assertNotIn("x-dead-letter-exchange", node.running_queue("look")["arguments"])
        self.assertEqual((drain(node, "look"), drain(node, "source")), ([0, 1, 2], [0, 1, 2, 3]))
        restore(node, "latest", "--into", "look", status=2)
        restore(node, "latest", "--queue", "source", "--into", "source", status=2)

    def test_times_are_accepted_as_people_write_them(self) -> None:
        for text in ("2001-02-03 04:05:00 UTC", "2001-02-03T06:05:00.000+0200", "2001-02-03 03:05 -01:00", "2001-02-03t04:05z"):
            self.assertIn("2001-02-03T04:05:00.000Z is before", restore(self.node, text, status=1))
        self.assertIn("with its zone", restore(self.node, "2001-02-03 04:05", status=2))

    def test_invalid_requests_are_explained(self) -> None:
        self.assertIn("in the future", restore(self.node, "2999-01-01T00:00:00Z", status=1))
        self.assertIn("before the restore window", restore(self.node, "2001-01-01T00:00:00Z", status=1))
        self.assertIn("expected a time", restore(self.node, "yesterday", status=2))
        self.assertIn("has no cluster 7", restore(self.node, "latest", "--from-cluster", "7", status=1))
        self.assertIn("does not contain", restore(self.node, "latest", "--queue", "unknown", status=1))
