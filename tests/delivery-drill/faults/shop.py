"""One run's processes, orders and accounts."""

import collections
import contextlib
import dataclasses
import itertools
import os
import pathlib
import sqlite3
import subprocess
from collections.abc import Callable

from databases import Database
from network import Link
from relays import DRILL
from tests.support.cluster import Cluster, eventually, free_port
from tests.support.processes import running

GROUPS = 4
TIMEOUT = 180.0
ORDERS = "create table orders (id bigint primary key, variant text);"
EFFECTS = "create table journal (what, variant, id); create table charges (id primary key, variant);"


def until(what: str, condition: Callable):
    return eventually(what, condition, TIMEOUT, interval=0.5)


@dataclasses.dataclass
class Relay:
    process: subprocess.Popen
    database: Link
    broker: Link


@dataclasses.dataclass
class Account:
    """Counts of orders. docs/applications/delivery.md explains them."""

    committed: int
    missing: int
    doubled: int
    unfounded: int
    overtaken: int
    came_again: int

    def is_balanced(self) -> bool:
        return self.missing + self.doubled + self.unfounded + self.overtaken == 0


class Shop:
    """A primary and its replica, a broker, and the crash drill's consumer.

    The consumer has a database of its own, because a failover would also undo the effects of acknowledged messages.
    """

    def __init__(self, stack: contextlib.ExitStack, directory: pathlib.Path, template: Database, relay: Callable):
        self.stack = stack
        self.directory = directory
        self.relay_command = relay
        self.ids = itertools.count(1)
        self.groups: dict[int, int] = {}
        # The committed orders that a failover has lost. Their messages may have been sent.
        self.lost: set[int] = set()
        self.database = stack.enter_context(self.copy(template, "primary"))
        self.replication = stack.enter_context(Link(self.database.port))
        self.replica = stack.enter_context(self.copy(template, "replica").following(self.replication.port))
        self.database.sql(ORDERS)
        self.node = stack.enter_context(Cluster(nodes=1)).nodes[0]
        self.node.apply('[[policy]]\nname = "groups"\npattern = "^orders.grouped$"\nmessage-groups = true\n')
        self.effects = self.start_consumer()

    def copy(self, template: Database, name: str) -> Database:
        subprocess.run(["cp", "-a", template.directory, self.directory / name], check=True)
        return type(template)(self.directory / name)

    def run(self, name: str, command: list) -> subprocess.Popen:
        return self.stack.enter_context(running(command, self.directory / f"{name}.log", os.environ))

    def start_consumer(self) -> sqlite3.Connection:
        file = self.directory / "effects.db"
        effects = self.stack.enter_context(contextlib.closing(sqlite3.connect(file, timeout=TIMEOUT)))
        effects.executescript("pragma journal_mode = wal;" + ORDERS + EFFECTS)
        port = free_port()
        self.run("redis", ["redis-server", "--bind", "127.0.0.1", "--port", str(port), "--save", "", "--dir", self.directory])
        until("running: Redis", lambda: "Ready to accept" in (self.directory / "redis.log").read_text())
        self.run("consumer", [DRILL, "consume", "--database", f"sqlite:{file}", "--broker", self.node.uri,
                              "--redis", f"redis://127.0.0.1:{port}"])
        until("consuming", lambda: (self.node.queue("orders.grouped") or {}).get("consumers"))
        return effects

    def start_relay(self, name: str, port: int) -> Relay:
        """Starts a relay for the database at a port, and waits until it has taken the lease."""
        database = self.stack.enter_context(Link(port))
        broker = self.stack.enter_context(Link(self.node.port))
        previous = self.lease_holder()
        process = self.run(name, self.relay_command(self.database, database.port, broker.port))
        until(f"elected: the {name}", lambda: process.poll() is not None or self.lease_holder() not in ("", previous))
        assert process.poll() is None, f"the {name} has exited"
        return Relay(process, database, broker)

    def lease_holder(self) -> str:
        if not self.database.count("information_schema.tables where table_name = 'warren_state'"):
            return ""
        rows = self.database.sql("select value from warren_state where name = 'relay:shop'")
        return rows[0][0].partition(" ")[0] if rows else ""

    def place(self, count: int = 40, with_groups: bool = True) -> None:
        """Places orders in one transaction, every other one in a group, after an order that is rolled back."""
        rolled_back = self.order(with_groups)
        committed = "".join(self.order(with_groups) for _ in range(count))
        self.database.sql(f"begin; {rolled_back} rollback; begin; {committed} commit;")

    def order(self, with_groups: bool) -> str:
        order = next(self.ids)
        destination = "'orders.outbox', null"
        if with_groups and order % 2:
            self.groups[order] = order // 2 % GROUPS
            destination = f"'orders.grouped', '{self.groups[order]}'"
        return (f"insert into orders (id) values ({order});"
                "insert into warren_outbox (outbox, exchange, routing_key, message_group, properties, body, next_attempt) "
                f"""values ('shop', 'shop', {destination}, '{{"message_id": "{order}"}}', '{order}', 0);""")

    def committed(self) -> set[int]:
        return {int(order) for order, in self.database.sql("select id from orders")}

    def row_numbers(self) -> set[int]:
        return {int(number) for number, in self.database.sql("select number from warren_outbox")}

    def journal(self, what: str) -> list[int]:
        return [order for order, in self.effects.execute("select id from journal where what = ? order by rowid", [what])]

    def drain(self) -> None:
        until("empty: the outbox", lambda: not self.row_numbers())

    def account(self) -> Account:
        """Compares all orders so far with their effects, once every message is consumed."""
        self.drain()
        for name in "orders.outbox", "orders.grouped":
            until(f"empty: {name}", lambda: (queue := self.node.running_queue(name))["ready"] + queue["unacked"] == 0)
        committed = self.committed()
        effects = collections.Counter(self.journal("effect"))
        groups = [[order for order in effects if self.groups.get(order) == group] for group in range(GROUPS)]
        return Account(
            committed=len(committed),
            missing=len(committed - effects.keys()),
            doubled=sum(count > 1 for count in effects.values()),
            unfounded=len(effects.keys() - committed - self.lost),
            overtaken=sum(first > second for group in groups for first, second in itertools.pairwise(group)),
            came_again=len(self.journal("repeat")))
