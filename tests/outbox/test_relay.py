"""The standalone relay and the table's contract (docs/applications/outbox.md). The delivery drill kills it."""

import contextlib
import json
import sqlite3
import subprocess
import tempfile
import unittest

from tests.outbox.proxy import Proxy
from tests.outbox.relay import PROGRAM, Relay
from tests.support.cluster import Cluster, eventually

INSERT = ("insert into warren_outbox (outbox, exchange, routing_key, message_group, properties, body, next_attempt) "
          "values ('shop', '', ?, ?, ?, ?, 0)")


class StandaloneRelay(unittest.TestCase):
    def test_every_row_is_sent_or_reported(self):
        cluster = self.enterContext(Cluster(nodes=1))
        node = cluster.nodes[0]
        file = self.enterContext(tempfile.TemporaryDirectory()) + "/shop.db"
        node.declare("orders")
        node.stop()
        relay = self.enterContext(Relay(f"sqlite:{file}", node.uri, "--max-age", "3600"))
        eventually("a report", lambda: "cannot connect to the broker" in relay.health().get("problem", ""))
        self.assertEqual(relay.health()["code"], 503)
        cluster.run(node)
        eventually("healthy", lambda: relay.health()["code"] == 200)

        database = self.enterContext(contextlib.closing(sqlite3.connect(file, timeout=60, isolation_level=None)))
        for queue, group, properties in [
            ("orders", "ada", "[]"),
            ("orders", "ada", json.dumps({"message_id": "behind"})),
            ("invoices", None, json.dumps({"message_id": "unroutable"})),
            ("orders", "", json.dumps({"message_id": None, "headers": {"n": 1}})),
        ]:
            database.execute(INSERT, [queue, group, properties, "a body"])
        expected = {"code": 503, "sending": 1, "unroutable": 1, "given-up": 1, "blocked-groups": 1}
        eventually("both failures", lambda: expected.items() <= relay.health().items())
        self.assertIn("the column properties is invalid", relay.health()["problem"])
        self.assertIn('warren_outbox_messages{outbox="shop",status="given-up"} 1\n', relay.metrics())

        database.execute("delete from warren_outbox where status = 2")
        node.declare("invoices")
        eventually("healthy again", lambda: {"code": 200, "sending": 0}.items() <= relay.health().items())
        with node.channel() as channel:
            received = {}
            while (got := channel.basic_get("orders", auto_ack=True))[0]:
                received[got[1].message_id] = (got[1].headers.get("x-group-id"), got[1].delivery_mode, got[2])
        self.assertEqual(list(received.items()), [(None, (None, 2, b"a body")), ("behind", ("ada", 2, b"a body"))])

    def test_only_the_row_that_was_confirmed_and_routed_is_deleted(self):
        node = self.enterContext(Cluster(nodes=1)).nodes[0]
        node.declare("north")
        channel = self.enterContext(node.channel())
        channel.queue_bind("north", "amq.headers", arguments={"region": "north"})
        file = self.enterContext(tempfile.TemporaryDirectory()) + "/shop.db"
        database = self.enterContext(contextlib.closing(sqlite3.connect(file, timeout=60)))
        database.execute("create table orders (id text)")
        broker = self.enterContext(Proxy(node.listener("amqp")))
        relay = self.enterContext(Relay(f"sqlite:{file}", f"amqp://guest:guest@127.0.0.1:{broker.port}"))
        eventually("healthy", lambda: relay.health().get("code") == 200)

        with database:
            for region in "north", "south":
                properties = json.dumps({"headers": {"region": region}, "content_encoding": "identity"})
                database.execute(INSERT.replace("''", "'amq.headers'"), ["", None, properties, region])
        eventually("only the unroutable row", lambda: database.execute("select body from warren_outbox").fetchall() == [("south",)])
        self.assertEqual(channel.basic_get("north", auto_ack=True)[1].content_encoding, "identity")

        broker.responds.clear()
        with database:
            database.execute(INSERT, ["north", None, "{}", "old"])
        eventually("the old row", lambda: channel.basic_get("north", auto_ack=True)[2] == b"old")
        with database:
            database.execute("update warren_outbox set body = 'new' where body = 'old'")
        broker.responds.set()
        eventually("the row that has replaced it", lambda: channel.basic_get("north", auto_ack=True)[2] == b"new")
        self.assertEqual(database.execute("pragma journal_mode").fetchall(), [("delete",)])

    def test_an_unknown_database_is_refused(self):
        options = ["--database", "oracle://db", "--broker", "amqp://127.0.0.1:1", "--outbox", "shop"]
        done = subprocess.run([PROGRAM, *options], capture_output=True, text=True, check=False)
        self.assertEqual((done.returncode, done.stderr), (1, "error: --database must start with postgres://, mysql:// or sqlite:\n"))
