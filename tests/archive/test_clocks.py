"""A restore to a time after a corrected clock error includes all that preceded the time."""

import datetime
import tempfile
import time
import unittest

from tests.archive.backlogs import await_restorable, publish
from tests.archive.test_restore import archive, drain, now, restore
from tests.replication.stale_evidence import await_service, run_with_clock_error, set_clock_error
from tests.support.cluster import Cluster, Node, eventually

ERROR = 3_600


def restorable_point(node: Node) -> float:
    return datetime.datetime.fromisoformat(node.get("/api/archive")["restorable_at"]).timestamp()


class CorrectedClock(unittest.TestCase):
    def test_messages_and_queues_from_during_and_after_the_error_are_restored(self):
        bucket = self.enterContext(tempfile.TemporaryDirectory())
        cluster = self.enterContext(Cluster(f"archive.url=file://{bucket}", "archive.interval=1s", nodes=1))
        [node] = cluster.nodes
        node.kill()
        run_with_clock_error(cluster, node, 0)
        await_service(node)
        archive(node)

        def publish_to(number: int, *queues: str) -> None:
            for queue in queues:
                node.declare(queue)
                publish(node, queue, [number])

        publish_to(0, "busy", "idle")
        await_restorable(node)
        set_clock_error(node, ERROR)
        await_restorable(node, ERROR)
        publish_to(1, "busy", "idle", "during")
        await_restorable(node, ERROR)
        set_clock_error(node, 0)
        eventually("corrected", lambda: restorable_point(node) < time.time())
        publish_to(2, "busy", "after")
        at = now()
        publish_to(3, "busy")
        await_restorable(node)

        expected = {"busy": [0, 1, 2], "idle": [0, 1], "during": [1], "after": [2]}
        # Unlike a get, a purge is answered after its commit. A restore skips the messages that are still in their queues.
        with node.channel() as channel:
            for queue in expected:
                channel.queue_purge(queue)
        restore(node, at)
        self.assertEqual({queue: drain(node, queue) for queue in expected}, expected)
