"""A rolling upgrade, a rollback and crashes, while an outbox fills a queue that is offloaded to a bucket.

$BEFORE and $RELAY_BEFORE are the programs of release 0.5.0 or later.
"""

import contextlib
import json
import os
import threading
import unittest

from tests.archive import backlogs
from tests.archive.s3 import S3
from tests.archive.test_restore import now, restore
from tests.outbox.databases import Postgres
from tests.outbox.relay import PROGRAM, Relay
from tests.support import amqp
from tests.support.cluster import (
    CONNECTION_ERRORS,
    WARREN,
    Cluster,
    Node,
    NotYet,
    await_count,
    eventually,
    in_background,
)

GROUPS = 4
BATCH = 20
BODY_BYTES = 1000
# Two are enough unless the leadership moves back in between.
MAX_CRASHES = 5
INSERT = "insert into warren_outbox (outbox, exchange, routing_key, message_group, properties, body, next_attempt) values "


def body(number: int) -> str:
    return f"{number:08}".ljust(BODY_BYTES, "abcdefg"[number % 7])


def row(number: int) -> str:
    properties = json.dumps({"message_id": str(number)})
    return f"('shop', '', 'orders', 'group-{number % GROUPS}', '{properties}', '{body(number)}', 0)"


def drain(node: Node, queue: str) -> list[int]:
    """The numbers of a queue's messages, without the repetitions that a relay may send."""
    with node.channel() as channel:
        count = channel.queue_declare(queue, passive=True).method.message_count
        bodies = [content.decode() for _, _, content in amqp.take(channel, queue, count, prefetch=100)]
    numbers = [int(content[:8]) for content in bodies]
    assert bodies == [body(number) for number in numbers], "a message has changed"
    return list(dict.fromkeys(numbers))


class Shop:
    """Commits numbered rows to the outbox during a `with` block."""

    def __init__(self, database: Postgres):
        self.database = database
        self.committed = 0
        self.closing = threading.Event()

    def commit_until_closed(self) -> None:
        while not self.closing.wait(0.1):
            self.database.sql(INSERT + ", ".join(row(self.committed + nth) for nth in range(BATCH)))
            self.committed += BATCH

    def sent(self) -> int:
        """The broker has confirmed all rows below this number."""
        committed = self.committed
        waiting = self.database.sql("select properties::json ->> 'message_id' from warren_outbox")
        return min([committed, *map(int, waiting)])

    def await_progress(self) -> None:
        await_count("sent rows", self.sent, self.committed + 5 * BATCH)

    def __enter__(self):
        self.writer = in_background(self.commit_until_closed)
        return self

    def __exit__(self, *_):
        self.closing.set()
        self.writer.result()


def catalog_leader(cluster: Cluster) -> Node:
    def look() -> str | None:
        return next((it["name"] for it in cluster.nodes[0].get("/api/nodes")["nodes"] if it["raft"] == "leader"), None)

    return cluster.named(eventually("a leader of the catalog", look))


def change_catalog(node: Node, queue: str) -> None:
    def declare() -> bool:
        try:
            node.declare(queue)
        except CONNECTION_ERRORS as error:
            raise NotYet(error) from error
        return True

    eventually(f"declared: {queue}", declare)


class Upgrade(unittest.TestCase):
    def setUp(self) -> None:
        self.old = os.environ["BEFORE"]
        self.s3 = self.enterContext(S3())
        self.database = self.enterContext(Postgres())
        self.shop = Shop(self.database)
        self.cluster = self.enterContext(Cluster(*self.s3.settings(object_size=backlogs.OBJECT_SIZE), program=self.old))
        # By time, the rows that were confirmed before it, and those that may have been committed.
        self.points: dict[str, tuple[int, int]] = {}

    def test_every_row_reaches_the_queue_and_the_bucket(self) -> None:
        one, two, three = self.cluster.nodes
        with self.cluster.described_on_failure(), contextlib.ExitStack() as relay:
            backlogs.offload(one, "backlog")
            backlogs.set_policy(one, "orders")
            one.declare("orders")
            self.start_relay(relay, os.environ["RELAY_BEFORE"])
            with self.shop:
                self.record_point()
                self.replace(one, WARREN)
                self.elect_with_both_releases()
                self.replace(one, self.old)
                self.replace(one, WARREN)
                self.replace(two, WARREN)
                self.elect_with_both_releases()
                relay.close()
                self.start_relay(relay, str(PROGRAM))
                self.replace(three, WARREN)
                self.cluster.program = WARREN
            await_count("sent rows", self.shop.sent, self.shop.committed)
            backlogs.await_offloaded(one, "orders", self.shop.committed * BODY_BYTES / 2)
            backlogs.empty_caches(self.cluster)
            self.assertEqual(backlogs.consume(two, "backlog"), backlogs.ALL)
            self.check_rows(drain(two, "orders"), self.shop.committed, self.shop.committed)
        self.cluster.kill_all()
        self.check_bucket()
        print(f"{self.shop.committed} rows, none lost; restored to {len(self.points)} times")

    def start_relay(self, stack: contextlib.ExitStack, program: str) -> None:
        brokers = ",".join(node.uri for node in self.cluster.nodes)
        relay = stack.enter_context(Relay(self.database.url(), brokers, program=program))
        eventually("a healthy relay", lambda: relay.health().get("code") == 200)

    def replace(self, node: Node, program: str) -> None:
        node.stop()
        node.program = program
        self.restart(node)

    def restart(self, node: Node) -> None:
        self.cluster.run(node)
        backlogs.await_redundant(node)
        self.record_point()

    def record_point(self) -> None:
        self.shop.await_progress()
        sent = self.shop.sent()
        at = now()
        self.points[at] = (sent, self.shop.committed + BATCH)
        backlogs.await_restorable(self.cluster.nodes[0])

    def elect_with_both_releases(self) -> None:
        """Kills the catalog's leader until a node of each release has been left to elect its successor."""
        for _ in range(MAX_CRASHES):
            leader = catalog_leader(self.cluster)
            survivors = self.cluster.others(leader)
            leader.kill()
            change_catalog(survivors[0], f"declared-{len(self.points)}")
            self.shop.await_progress()
            self.restart(leader)
            if survivors[0].program != survivors[1].program:
                return
        self.fail("the survivors always ran the same release")

    def check_rows(self, found: list[int], at_least: int, at_most: int) -> None:
        self.assertEqual(set(range(at_least)) - set(found), set(), "these rows are lost")
        self.assertLess(max(found), at_most)
        for group in range(GROUPS):
            rows = [number for number in found if number % GROUPS == group]
            self.assertEqual(rows, sorted(rows))

    def check_bucket(self) -> None:
        """Restores each recorded time into a new cluster."""
        [node] = self.enterContext(Cluster(*self.s3.settings(), nodes=1)).nodes
        for nth, (at, (sent, committed)) in enumerate(self.points.items()):
            restore(node, at, "--queue", "orders", "--into", f"copy-{nth}")
            self.check_rows(drain(node, f"copy-{nth}"), sent, committed)
        restore(node, min(self.points), "--queue", "backlog")
        self.assertEqual(backlogs.consume(node, "backlog"), backlogs.ALL)
