"""A cluster whose nodes are all starved of CPU time slows down, but keeps serving and moves nothing."""

import os
import re
import signal
import time
import unittest

from tests.replication.remedies import PAIR
from tests.support.cluster import TIMEOUT, Cluster, eventually, freeze, in_sync
from tests.support.traffic import Traffic


def lease_extension(node):
    return float(re.search(r"^warren_lease_extension_seconds (\S+)", node.text("/metrics"), re.MULTILINE)[1])


def pause(nodes, seconds):
    pids = [node.live_pid() for node in nodes]
    try:
        for pid in pids:
            freeze(pid)
        time.sleep(seconds)
    finally:
        for pid in pids:
            os.kill(pid, signal.SIGCONT)


class Pauses(unittest.TestCase):
    """These tests need a machine on which the nodes respond promptly between their pauses."""

    def test_one_pause_of_all_nodes_does_not_slow_the_next_failover(self):
        with Cluster() as cluster:
            pause(cluster.nodes, 3)
            end = time.monotonic() + 2
            while time.monotonic() < end:
                self.assertLess(lease_extension(cluster.nodes[0]), 5)
                time.sleep(0.1)

    def test_a_starved_backup_stays_in_sync_and_takes_over(self):
        with Cluster() as cluster:
            primary, backup, observer = cluster.nodes
            primary.apply(PAIR % "bypass")
            primary.declare("orders")
            eventually("in sync", in_sync(observer, "orders", 2))
            for _ in range(4):
                pause([backup], 1.6)
                time.sleep(0.5)
            eventually("in sync again", in_sync(observer, "orders", 2))
            pause([backup], 1.6)
            self.assertEqual(len(observer.queue("orders")["in_sync"]), 2)
            primary.kill()
            eventually("failed over", lambda: observer.running_queue("orders")["leader"] == backup.name)


class Starvation(unittest.TestCase):
    def test_nodes_that_never_run_together_keep_delivering(self):
        with Cluster() as cluster:
            first, second, _ = cluster.nodes
            traffic = Traffic("orders", {"x-queue-type": "quorum"}, first.uri, second.uri, pause=0.05)
            eventually("in sync", in_sync(first, "orders", 3))
            eventually("delivering", lambda: traffic.deliveries)
            epoch = first.running_queue("orders")["epoch"]
            pids = [node.live_pid() for node in cluster.nodes]
            try:
                for pid in pids:
                    freeze(pid)
                goal = len(traffic.confirms) + 6

                # Every round trip takes longer than the configured lease and than gossip's timeout.
                def delivers_in_turns():
                    for pid in pids:
                        os.kill(pid, signal.SIGCONT)
                        time.sleep(0.6)
                        freeze(pid)
                    return goal in traffic.deliveries

                eventually("delivering while the nodes take turns", delivers_in_turns, interval=0)
            finally:
                for pid in pids:
                    os.kill(pid, signal.SIGCONT)
            self.assertGreater(lease_extension(first), 1)
            self.assertEqual(traffic.finish(TIMEOUT), [])
            self.assertEqual(traffic.errors(), [])
            self.assertEqual(first.running_queue("orders")["epoch"], epoch)
