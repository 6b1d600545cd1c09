"""Changes every mode to every other, with a backlog and with messages in flight, and accounts for each confirmed message."""

import collections
import itertools
import threading
import unittest

import pika
from tests.modes.two_sites import MODES, PERSISTENT, Inboxes, connect, policy, receive, settings_of
from tests.support.cluster import await_count, eventually

# An exchange has no replicas, so the local modes mean no policy.
EXCHANGE_MODES = ("mirror", "federation", "multi-active")
AT_LEAST_ONCE = {"shovel", "federation"}


class Publisher(threading.Thread):
    def __init__(self, site, routes):
        super().__init__(daemon=True)
        self.site = site
        self.routes = routes
        self.confirmed = collections.defaultdict(list)
        self.rounds = 0
        self.is_done = False
        self.start()

    def run(self):
        with self.site.node.channel(confirm=True) as channel:
            while not self.is_done:
                for name, route in self.routes.items():
                    channel.basic_publish(*route, f"{name} {self.rounds}", pika.BasicProperties(**PERSISTENT))
                    self.confirmed[name].append(f"{name} {self.rounds}")
                self.rounds += 1

    def advance(self, rounds, meanwhile):
        """Returns the number of complete rounds."""
        end = self.rounds + rounds
        await_count("rounds published", lambda: meanwhile() or self.rounds, end)
        return end


class Changes(unittest.TestCase):
    maxDiff = None

    def test_no_change_of_mode_loses_a_message(self):
        berlin, paris = sites = connect(self, berlin_nodes=3)
        queues = {f"queue-{old}-{new}": (old, new) for old, new in itertools.permutations(MODES, 2)}
        exchanges = {f"exchange-{old}-{new}": (old, new) for old, new in itertools.permutations(EXCHANGE_MODES, 2)}

        def apply(step):
            modes = [(name, "queue", pair[step]) for name, pair in queues.items()]
            modes += [(name, "exchange", pair[step]) for name, pair in exchanges.items() if pair[step] != "mirror"]
            for nth, site in enumerate(sites):
                settings = [(name, scope, settings_of(mode, scope, berlin, paris)[nth]) for name, scope, mode in modes]
                site.apply([policy(name, f"^{name}$", text, f"{scope}s") for name, scope, text in settings if text])
            return [name for name, _, mode in modes if mode in ("federation", "multi-active")]

        for site in sites:
            with site.channel() as channel:
                for name in queues:
                    channel.queue_declare(name, durable=True)
                for name in exchanges:
                    channel.exchange_declare(name, "topic", durable=True)
                    # The full queue in Paris makes Berlin buffer a backlog.
                    full = {"x-max-length": 5, "x-overflow": "reject-publish"} if site is paris else {}
                    channel.queue_declare(name, durable=True, arguments=full)
                    channel.queue_bind(name, name, "#")
        paris.await_links(apply(0))
        publisher = Publisher(berlin, {name: ("", name) for name in queues} | {name: (name, "key") for name in exchanges})
        publisher.advance(30, lambda: None)
        moved = Inboxes(paris, queues)
        before = publisher.advance(5, moved.poll)
        paris.await_links(apply(1), ("running", "idle", "blocked"))
        after = publisher.rounds + 1
        publisher.advance(10, moved.poll)
        publisher.is_done = True
        publisher.join()
        sent = publisher.confirmed

        at_berlin = Inboxes(berlin, [*queues, *exchanges])
        received = receive({name: sent[name] for name in queues}, moved, at_berlin)
        received |= receive({name: sent[name] for name in exchanges}, at_berlin)
        exact = [name for name, pair in queues.items() if not AT_LEAST_ONCE & set(pair)] + list(exchanges)
        self.assertEqual({name: sorted(received[name]) for name in exact}, {name: sorted(sent[name]) for name in exact})
        windows = {name: slice(after if old == "mirror" else 0, before if new == "mirror" else None) for name, (old, new) in exchanges.items()}
        receive({name: sent[name][window] for name, window in windows.items()}, copied := Inboxes(paris, exchanges))

        def buffers():
            copied.poll()
            return {queue["name"] for queue in berlin.node.get("/api/queues") if queue["name"].startswith("federation: ")}

        remaining = {f"federation: {name} -> paris" for name, (_, new) in exchanges.items() if new != "mirror"}
        eventually("the buffers of removed links are gone", lambda: buffers() == remaining)
