"""Offloaded queues whose rules need the metadata of every message."""

import unittest

import pika
from tests.archive import backlogs
from tests.archive.backlogs import ALL, COUNT, OBJECT_SIZE, SIZE
from tests.archive.s3 import S3
from tests.support.cluster import LONG_LEASE, Cluster

ARGUMENTS = {"x-max-priority": 9, "x-message-ttl": 3_600_000, "x-max-length-bytes": 10 ** 9}
BY_PRIORITY = ALL[1::2] + ALL[::2]


class Indexes(unittest.TestCase):
    @classmethod
    def setUpClass(cls):
        cls.s3 = cls.enterClassContext(S3())
        cls.cluster = cls.enterClassContext(Cluster(LONG_LEASE, *cls.s3.settings(object_size=OBJECT_SIZE), nodes=1))
        [cls.node] = cls.cluster.nodes

    def offload(self, *queues):
        with self.node.channel(confirm=True) as channel:
            for queue in queues:
                backlogs.set_policy(self.node, queue)
                self.node.declare(queue, ARGUMENTS)
                for number in ALL:
                    channel.basic_publish("", queue, backlogs.body(number), pika.BasicProperties(priority=number % 2 * 9))
        for queue in queues:
            backlogs.await_offloaded(self.node, queue)

    def test_only_deliveries_wait_for_the_bucket_and_damaged_indexes_are_derived_again(self):
        self.offload("kept", "purged")
        for key in list(self.s3.objects(backlogs.directory_of(self.node, "kept")))[::2]:
            if "/entries/" in key:
                self.s3.put(key, self.s3.get(key)[:-1] + b"?")
        with self.s3.outage():
            backlogs.empty_caches(self.cluster)
            backlogs.publish(self.node, "kept", [COUNT])
            with self.node.channel() as channel:
                self.assertEqual(channel.queue_declare("kept", passive=True).method.message_count, COUNT + 1)
                self.assertEqual(channel.queue_purge("purged").method.message_count, COUNT)
            backlogs.publish(self.node, "purged", [COUNT])
            self.assertEqual(backlogs.consume(self.node, "purged", 1), [COUNT])
        self.assertEqual(backlogs.consume(self.node, "kept", COUNT + 1), [*BY_PRIORITY, COUNT])

    def test_a_new_leader_needs_no_bodies(self):
        self.offload("ranked")
        for key in self.s3.objects(backlogs.directory_of(self.node, "ranked")):
            if backlogs.body(50) in (content := self.s3.get(key)):
                self.s3.put(key, content.replace(backlogs.body(50), bytes(SIZE)))
        backlogs.empty_caches(self.cluster)
        self.assertEqual(backlogs.consume(self.node, "ranked", 3), BY_PRIORITY[:3])
        with self.node.channel() as channel:
            channel.queue_delete("ranked")
