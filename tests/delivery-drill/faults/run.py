"""Injects the faults of deployed databases under each relay. Every order that survives must have exactly one effect.

Each fault fails unless it took effect, and returns the evidence. $SHOP_CLASSPATH replaces the build of the Spring shop.
"""

import argparse
import contextlib
import pathlib
import re
import shutil
import signal
import sys
import tempfile
import time
import traceback
from collections.abc import Callable

import relays
from databases import Database, MariaDb, Postgres
from shop import Relay, Shop, until

DATABASES = {"postgres": Postgres, "mariadb": MariaDb}
RELAYS = {"library": relays.library, "standalone": relays.standalone, "spring": relays.spring}
FAULTS = ["pooler", "failover", "silence", "freeze"]
# Drivers prepare a statement on the server after up to five executions.
POOLED_ROUNDS = 8
COMMIT = re.compile(rb"(?i)[\x00-\x1f]commit(\x00|$)")
OUTBOX_ROW = re.compile(rb"orders\.outbox")


class Faults:
    """The faults share a relay, which is never restarted."""

    def __init__(self, shop: Shop):
        self.shop = shop
        self.relay: Relay | None = None

    def working_relay(self) -> Relay:
        self.relay = self.relay or self.shop.start_relay("relay", self.shop.database.port)
        self.shop.place(10)
        self.shop.drain()
        return self.relay

    def pooler(self) -> str:
        """The relay creates the tables and sends through a pooler in transaction mode."""
        with self.shop.database.pooler() as pooler:
            self.relay = self.shop.start_relay("relay", pooler.port)
            before = pooler.transactions()
            for _ in range(POOLED_ROUNDS):
                self.shop.place(10)
                self.shop.drain()
            pooled = pooler.transactions() - before
            self.relay.database.redirect(self.shop.database.port)
        assert pooled >= POOLED_ROUNDS, "the relay has bypassed the pooler"
        return f"{pooled} pooled transactions"

    def failover(self) -> str:
        """The confirms for rows that the replica lacks arrive after it has reused their numbers."""
        shop = self.shop
        relay = self.working_relay()
        replicated = shop.committed()
        until("replicated", lambda: shop.replica.count("orders") == len(replicated))
        shop.replication.silence_all()
        with relay.broker.responses_delayed():
            shop.place(80, with_groups=False)
            shop.lost = shop.committed() - replicated
            until("in flight", lambda: shop.lost.intersection(shop.journal("effect")))
            in_flight = shop.row_numbers()
            # The primary outlives the promotion, so that the relay meets as few errors as possible.
            primary = shop.database
            shop.database = shop.replica
            shop.database.promote()
            assert shop.committed() == replicated, "the replica did not lag"
            shop.place(80, with_groups=False)
            reused = in_flight & shop.row_numbers()
            relay.database.redirect(shop.database.port)
            primary.crash()
            # A pool validates only connections that have been idle for a while.
            time.sleep(1.5)
        assert reused, "no row number was reused"
        shop.place()
        return f"{len(shop.lost)} orders lost, {len(reused)} row numbers reused"

    def silence(self) -> str:
        """The connection that reads a batch goes silent, and then all others do."""
        link = self.working_relay().database
        link.silence_at = OUTBOX_ROW
        self.shop.place()
        self.shop.drain()
        assert link.affected, "no batch was discarded"
        link.affected.clear()
        link.silence_all()
        self.shop.place()
        self.shop.drain()
        assert link.affected, "no silent connection was used"
        return f"a batch discarded, then the data of {len(link.affected)} sockets"

    def freeze(self) -> str:
        """The relay stops with rows in flight, or before a COMMIT if it sends any. It resumes after a takeover."""
        shop = self.shop
        relay = self.working_relay()
        relay.database.silence_at = COMMIT
        shop.place()
        until("committing or done", lambda: not relay.database.silence_at or not shop.row_numbers())
        is_committing = not relay.database.silence_at
        relay.database.silence_at = None
        with relay.broker.responses_delayed():
            earlier = shop.committed() | shop.lost
            shop.place()
            until("in flight", lambda: is_committing or set(shop.journal("effect")) - earlier)
            relay.process.send_signal(signal.SIGSTOP)
        left = shop.row_numbers()
        assert left, "the frozen relay has left no rows"
        shop.start_relay("successor", shop.database.port)
        shop.drain()
        relay.process.send_signal(signal.SIGCONT)
        shop.place()
        return f"{len(left)} rows taken over" + (", with a transaction open" if is_committing else "")


def drill(directory: pathlib.Path, template: Database, relay: Callable, names: list[str]) -> bool:
    """Prints a line per fault with the totals so far, and returns whether the accounts balance."""
    directory.mkdir()
    with contextlib.ExitStack() as stack:
        try:
            faults = Faults(Shop(stack, directory, template, relay))
            for name in names:
                began = time.monotonic()
                evidence = getattr(faults, name)()
                account = faults.shop.account()
                print(f"{directory.name}, {name}, {time.monotonic() - began:.0f} s: {evidence}; {account}", flush=True)
                assert account.is_balanced(), "the accounts do not balance"
        except Exception:
            print(f"FAILED: {directory.name}\n{traceback.format_exc()}", flush=True)
            return False
    return True


def main() -> int:
    parser = argparse.ArgumentParser(description=__doc__)
    parser.add_argument("only", nargs="*", help=f"any of {', '.join([*DATABASES, *RELAYS, *FAULTS])}")
    only = parser.parse_args().only
    if unknown := set(only) - {*DATABASES, *RELAYS, *FAULTS}:
        parser.error(f"unknown: {', '.join(unknown)}")

    def selected(names) -> list[str]:
        return [name for name in names if name in only] or list(names)

    root = pathlib.Path(tempfile.mkdtemp(prefix="warren-faults-"))
    root.chmod(0o755)
    results = []
    for database in selected(DATABASES):
        template = DATABASES[database](root / database)
        template.directory.mkdir()
        template.initialize(template.directory)
        results += [drill(root / f"{database}-{relay}", template, RELAYS[relay], selected(FAULTS)) for relay in selected(RELAYS)]
    if not all(results):
        print(f"logs: {root}")
        return 1
    shutil.rmtree(root)
    return 0


if __name__ == "__main__":
    sys.exit(main())
