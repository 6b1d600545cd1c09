"""The standalone relay on each database, with failovers, poolers, locks, silent connections and backlogs."""

import contextlib
import json
import pathlib
import re
import signal
import sqlite3
import subprocess
import tempfile
import time
import unittest

from tests.outbox.databases import MariaDb, MySql, PgBouncer, Postgres
from tests.outbox.proxy import Proxy
from tests.outbox.relay import PROGRAM, Relay
from tests.support.cluster import TIMEOUT, Cluster, await_count, eventually, freeze, in_sync

ROOT = pathlib.Path(__file__).parents[2]
BACKLOG = 200_000
MAX_MEMORY = 100 << 20


def insert(queue: str, bodies, group: str = "") -> str:
    values = ", ".join(f"('shop', '', '{queue}', nullif('{group}', ''), '{{}}', '{body}', 0)" for body in bodies)
    return f"insert into warren_outbox (outbox, exchange, routing_key, message_group, properties, body, next_attempt) values {values}"


class AnyDatabase:
    """A subclass sets `server`, the database's class, and `schema`, the name of its script."""

    @classmethod
    def setUpClass(cls):
        cls.node = cls.enterClassContext(Cluster(nodes=1)).nodes[0]
        cls.database = cls.enterClassContext(cls.server())
        cls.tables = (ROOT / "client/schema" / cls.schema).read_text()

    def setUp(self):
        self.sql = self.database.sql
        self.sql("drop table if exists warren_outbox, warren_inbox, warren_state;\n" + self.tables)
        self.queue = self._testMethodName
        self.node.declare(self.queue)

    def relay(self, *options, database=None, broker=None) -> Relay:
        relay = self.enterContext(Relay(database or self.database.url(), broker or self.node.uri, *options))
        eventually("the election", lambda: relay.health().get("relaying"))
        return relay

    def await_rows(self, count: int, condition: str = "true") -> None:
        query = f"select count(*) from warren_outbox where {condition}"
        eventually(f"{count} rows", lambda: self.sql(query) == [str(count)], interval=0.2)

    def await_messages(self, count: int) -> None:
        await_count("messages", lambda: self.node.running_queue(self.queue)["ready"], count)

    def received(self) -> list[str]:
        """The bodies, without duplicates."""
        with self.node.channel() as channel:
            bodies = iter(lambda: channel.basic_get(self.queue, auto_ack=True)[2], None)
            return list(dict.fromkeys(body.decode() for body in bodies))

    def assert_refused(self, message: str, database=None) -> None:
        options = ["--database", database or self.database.url(), "--broker", self.node.uri, "--outbox", "shop", "--listen", "127.0.0.1:0"]
        done = subprocess.run([PROGRAM, *options], capture_output=True, text=True, check=False, timeout=TIMEOUT)
        self.assertEqual(done.returncode, 1)
        self.assertIn(message, done.stderr)

    def test_a_failover_deletes_no_row_that_has_the_same_number_and_content(self):
        primary = self.enterContext(self.server())
        address = self.enterContext(Proxy(primary.port))
        broker = self.enterContext(Proxy(self.node.listener("amqp")))
        relay = self.relay(database=primary.url(address.port), broker=f"amqp://guest:guest@127.0.0.1:{broker.port}")
        primary.sql(insert(self.queue, ["replicated"]))
        self.sql(insert(self.queue, ["replicated"]) + "; delete from warren_outbox")
        eventually("a confirm", lambda: not primary.sql("select 1 from warren_outbox"))
        broker.responds.clear()
        for database in primary, self.database:
            database.sql(insert(self.queue, range(10)))
        self.await_messages(11)
        primary.make_read_only()
        eventually("a report", lambda: "read-only" in str(relay.health()["problem"]))
        address.target = self.database.port
        eventually("a lease on the new primary", lambda: self.sql("select 1 from warren_state"))
        broker.responds.set()
        self.await_messages(21)
        self.await_rows(0)

    def test_locked_rows_delay_only_their_group(self):
        # The name needs quoting, and its rows fill a page.
        self.sql(insert(self.queue, range(250), "a''\\\\é") + ";" + insert(self.queue, ["locked"] * 250))
        locked = self.sql("select min(number) from warren_outbox where message_group > '' "
                          "union select number from warren_outbox where message_group is null")
        with self.database.transaction("; ".join(f"update warren_outbox set attempts = 1 where number = {it}" for it in locked)):
            self.sql(insert(self.queue, ["grouped"], "b") + ";" + insert(self.queue, ["ungrouped"]))
            self.relay()
            self.await_rows(500)
            self.assertCountEqual(self.received(), ["grouped", "ungrouped"])
        self.await_rows(0)
        self.assertEqual([int(body) for body in self.received() if body != "locked"], list(range(250)))

    def test_a_relay_whose_queries_go_silent_gives_way(self):
        address = self.enterContext(Proxy(self.database.port))
        silenced = self.relay(database=self.database.url(address.port))
        address.silences = b"delete"
        self.sql(insert(self.queue, range(3), "a"))
        self.relay()
        self.await_rows(0)
        eventually("a healthy standby", lambda: {"code": 200, "relaying": False}.items() <= silenced.health().items())

    def test_a_frozen_relay_holds_no_lock(self):
        relay = self.relay()
        self.sql(insert(self.queue, range(10_000)) + ";" + insert("missing", range(200)))
        self.await_messages(1)
        for _ in range(20):
            freeze(relay.process.pid)
            try:
                eventually("no lock", lambda: self.sql("select 1 from warren_outbox for update nowait"))
            finally:
                relay.process.send_signal(signal.SIGCONT)
            time.sleep(0.02)
        self.await_rows(0, "attempts = 0")

    def test_a_backlog_drains_in_bounded_memory_with_truthful_health(self):
        # The bodies are twice the limit. Every tenth row has a group.
        self.sql(";".join(insert(self.queue, ["x" * 1024] * 10, "" if part % 10 else f"g{part}") for part in range(1000)))
        columns = "outbox, exchange, routing_key, message_group, properties, body, next_attempt"
        copies = " union all ".join(["select 1"] * (BACKLOG // 10_000 - 1))
        self.sql(f"insert into warren_outbox ({columns}) select {columns} from warren_outbox, ({copies}) as copies")
        relay = self.relay("--max-age", "2")
        began = time.monotonic()
        reports = []

        def confirmed() -> int:
            reports.append(relay.health())
            time.sleep(0.5)
            return self.node.running_queue(self.queue)["ready"]

        await_count("messages", confirmed, BACKLOG)
        elapsed = time.monotonic() - began
        self.await_rows(0)
        self.assertEqual([report for report in reports if "sending" not in report], [])
        self.assertTrue(reports[0]["counts-capped"])
        oldest = max(reports, key=lambda report: report["oldest-age"])
        self.assertGreater(oldest["oldest-age"], elapsed / 2)
        self.assertEqual(oldest["code"], 503)
        eventually("health", lambda: {"code": 200, "sending": 0, "counts-capped": False}.items() <= relay.health().items())
        peak = int(re.search(r"VmHWM:\s+(\d+)", pathlib.Path(f"/proc/{relay.process.pid}/status").read_text())[1]) << 10
        print(f"{self.server.__name__}: {confirmed()} messages in {elapsed:.0f} s, within {peak >> 20} MiB", flush=True)
        self.assertLess(peak, MAX_MEMORY)

    def test_health_reads_the_timestamp_of_an_invalid_row(self):
        self.sql(insert(self.queue, ["old"]).replace("{}", json.dumps({"timestamp": int(time.time()) - 3600, "unknown": 1})))
        self.assertGreaterEqual(self.relay().health()["oldest-age"], 3600)

    def test_old_ids_leave_the_inbox(self):
        old = ", ".join(f"('c{number % 2}', 'it''s {number}', '', 1)" for number in range(500))
        self.sql(f"insert into warren_inbox values {old}, ('c0', 'new', '', {time.time_ns() // 10**6}), ('warren.prepared', 'attempt', '', 1)")
        self.relay("--inbox-retention", "3600")
        eventually("the cleanup", lambda: self.sql("select message_id from warren_inbox order by 1") == ["attempt", "new"])

    def test_tables_without_groups_are_upgraded(self):
        self.sql("drop table warren_outbox, warren_state;\n" + (ROOT / "client/tests/release-0.4.0" / self.schema).read_text())
        self.relay()
        self.sql(insert(self.queue, ["grouped"], "a"))
        self.await_messages(1)

    def test_a_missing_privilege_is_reported_and_then_refused(self):
        self.sql("create user limited" + ("" if self.server is Postgres else " identified by 'secret'"))
        self.sql(";".join(f"grant all on warren_{table} to limited" for table in ["outbox", "inbox", "state"]))
        url = self.database.url().replace("//shop", "//limited")
        relay = self.relay("--max-age", "3600", database=url)
        self.sql("revoke delete on warren_outbox from limited;" + insert(self.queue, ["kept"]))
        eventually("a report", lambda: "cannot record what was sent" in str(relay.health()["problem"]))
        self.assert_refused("grant SELECT, UPDATE and DELETE", url)
        self.sql("grant delete on warren_outbox to limited")
        eventually("health", lambda: {"code": 200, "sending": 0}.items() <= relay.health().items())

    def test_a_status_without_a_default_is_refused(self):
        self.sql("alter table warren_outbox drop column status; alter table warren_outbox add column status smallint")
        self.assert_refused("warren_outbox.status defaults to null")


class OnPostgres(AnyDatabase, unittest.TestCase):
    server = Postgres
    schema = "postgres.sql"

    def test_a_retry_is_sent_under_sustained_overload(self):
        self.sql(insert(self.queue, ["retry"]) + f"; update warren_outbox set next_attempt = {1 << 62}")
        # Each sent row is replaced, so every page is full.
        self.sql(f"create function refill() returns trigger language plpgsql as $$ begin {insert(self.queue, ['new'])}; return null; end $$;"
                 "create trigger refill after delete on warren_outbox for each row execute function refill();"
                 + insert(self.queue, range(3000)))
        self.relay()
        self.await_messages(1)
        self.sql("update warren_outbox set next_attempt = 0 where body = 'retry'")
        self.await_rows(0, "body = 'retry'")

    def test_relays_share_a_pooler(self):
        pooler = self.enterContext(PgBouncer(self.database))
        self.relay(database=pooler.url())
        self.enterContext(Relay(pooler.url(), self.node.uri))
        for first in range(0, 200, 10):
            pooler.sql(insert(self.queue, range(first, first + 10), "a" if first % 20 else ""))
        self.await_rows(0)
        self.assertEqual(len(self.received()), 200)

    def test_an_asynchronous_commit_is_on_disk_before_it_is_sent(self):
        database = self.enterContext(Postgres())
        database.sql("alter system set synchronous_commit = off; alter system set wal_writer_delay = '10s'; select pg_reload_conf()")
        self.relay(database=database.url())
        for count in range(1, 4):
            [position] = database.sql(insert(self.queue, [count]) + " returning pg_current_wal_insert_lsn()")
            self.await_messages(count)
            self.assertEqual(database.sql(f"select pg_current_wal_flush_lsn() > '{position}'"), ["t"])

    def test_an_updated_row_keeps_its_place_after_the_trigger_is_upgraded(self):
        self.sql((ROOT / "client/tests/release-0.5.0/postgres.sql").read_text())
        with Relay(self.database.url(), self.node.uri) as relay:
            eventually("the upgrade", lambda: relay.health().get("code") == 200)
        with self.database.transaction(insert(self.queue, ["draft"], "a") + "; update warren_outbox set body = 'second'"):
            self.sql(insert(self.queue, ["first"], "a"))
        self.relay()
        self.await_rows(0)
        self.assertEqual(self.received(), ["first", "second"])

    def test_the_insert_of_the_manual_keeps_backslashes(self):
        self.sql(re.search(r"insert into warren_outbox.*?;", (ROOT / "docs/applications/outbox.md").read_text(), re.DOTALL)[0]
                 .replace('{"id": 17}', r"a\\b\n"))
        self.assertEqual(self.sql("select convert_from(body, 'UTF8') from warren_outbox"), [r"a\\b\n"])

    def test_unsafe_tables_are_refused(self):
        self.sql("alter table warren_outbox set unlogged")
        self.assert_refused("alter table warren_outbox set logged")
        self.sql("alter table warren_outbox alter properties type jsonb using properties::jsonb")
        self.assert_refused("warren_outbox.properties has the type jsonb: change it to text")

    def test_an_unavailable_queue_delays_no_other_and_costs_no_attempt(self):
        cluster = self.enterContext(Cluster())
        cluster.nodes[0].apply('[[policy]]\nname = "single"\npattern = "^down$"\nmode = "mirror"\nmirror = { replicas = 1, min-in-sync = 1 }\n')
        cluster.nodes[0].declare("down")
        home = cluster.named(eventually("a leader", in_sync(cluster.nodes[0], "down", 1))["leader"])
        self.node = cluster.others(home)[0]
        self.node.declare(self.queue)
        home.kill()
        self.node.publish("", self.queue, [b"available"], confirm=True)
        self.relay(broker=self.node.uri)
        self.sql(";".join([insert("down", range(20_000)), *(insert("down", range(200), f"g{group}") for group in range(40))]))
        self.sql(insert(self.queue, ["ungrouped"]) + ";" + insert(self.queue, ["grouped"], "z"))
        self.await_messages(3)
        failed = "select distinct attempts from warren_outbox where reason is not null"
        self.assertEqual(self.sql(failed), [], "the messages have waited for a timeout")
        self.assertEqual(eventually("a timeout", lambda: self.sql(failed), timeout=30 + TIMEOUT, interval=1), ["0"])


class OnMariaDb(AnyDatabase, unittest.TestCase):
    server = MariaDb
    schema = "mysql.sql"

    def test_a_log_that_commits_do_not_write_is_refused(self):
        self.sql("set global innodb_flush_log_at_trx_commit = 0")
        self.addCleanup(self.sql, "set global innodb_flush_log_at_trx_commit = 1")
        self.assert_refused("innodb_flush_log_at_trx_commit is 0")

    def test_safe_updates_work_or_are_refused(self):
        self.sql("set global sql_safe_updates = 1")
        self.addCleanup(self.sql, "set global sql_safe_updates = 0")
        if self.server is MariaDb:
            self.assert_refused("set sql_safe_updates to 0")
            return
        self.sql(insert(self.queue, range(250)) + ";" + insert(self.queue, ["grouped"], "a"))
        self.relay()
        self.await_rows(0)

    def test_attempts_may_be_unsigned(self):
        self.sql("alter table warren_outbox modify attempts int unsigned not null default 0;" + insert(self.queue, ["sent"], "a"))
        self.relay()
        self.await_messages(1)

    def test_the_inbox_statement_of_the_manual_rejects_a_missing_id(self):
        statement = re.search(r"insert into warren_inbox[^;]*\?\);", (ROOT / "docs/applications/outbox.md").read_text())[0].replace("?", "{}")
        self.sql(statement.format("'id'", "''", 0))
        for message_id, error in ("'id'", "1062"), ("null", "1048"), ("''", "1048"):
            with self.assertRaisesRegex(OSError, error):
                self.sql(statement.format(message_id, "''", 0))


class OnMySql(OnMariaDb):
    server = MySql


class OnSqlite(unittest.TestCase):
    def test_a_file_may_be_utf16(self):
        node = self.enterContext(Cluster(nodes=1)).nodes[0]
        node.declare("orders")
        file = self.enterContext(tempfile.TemporaryDirectory()) + "/shop.db"
        database = self.enterContext(contextlib.closing(sqlite3.connect(file, timeout=TIMEOUT)))
        database.executescript("pragma encoding = 'UTF-16le';" + (ROOT / "client/schema/sqlite.sql").read_text()
                               + insert("orders", range(250), "it''s é") + ";" + insert("orders", ["ungrouped"]))
        self.enterContext(Relay(f"sqlite:{file}", node.uri))
        eventually("no rows", lambda: not database.execute("select 1 from warren_outbox").fetchall())
        await_count("messages", lambda: node.running_queue("orders")["ready"], 251)
