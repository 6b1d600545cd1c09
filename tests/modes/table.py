"""Tests every cell of the table in docs/getting-started/modes.md. Local modes go through a failover, and links through a cut between the sites."""

import collections
import dataclasses
import pathlib
import re
import subprocess
import unittest

import pika
from tests.conversions import matrix
from tests.modes.two_sites import LOCAL_MODES, MODES, Inboxes, Site, connect, cut, heal, policy, receive, settings_of
from tests.support.cluster import eventually

DOC = pathlib.Path(__file__).parents[2] / "docs/getting-started/modes.md"
STREAM = {"x-queue-type": "stream"}
PREPARED = "prepared = { exchange = 'amq.direct', check-queue = 'checks' }"


@dataclasses.dataclass
class Feature:
    """A queue, or an exchange if it has a type, and the client that publishes to it."""

    arguments: dict = dataclasses.field(default_factory=dict)
    exchange_type: str | None = None
    flags: dict = dataclasses.field(default_factory=lambda: {"durable": True})
    protocol: str | None = None
    settings: str = ""


def exchange(kind, arguments=None):
    return Feature(arguments or {}, kind)


BINDING_ARGUMENTS = {
    "headers": {"kind": "wanted"},
    "x-jms-topic": {"rjms_erlang_selector": """{'=',{'ident',<<"kind">>},<<"wanted">>}."""},
}
# The features behind each row of the table.
ROWS = {
    "Classic and quorum queues": [Feature(), Feature({"x-queue-type": "quorum"})],
    "Non-durable queues": [Feature(flags={})],
    "Exclusive queues": [Feature(flags={"exclusive": True})],
    "Partitioned queues": [Feature({"x-partitions": 2})],
    "Streams": [Feature(STREAM), Feature(STREAM, protocol="Kafka"), Feature(STREAM, protocol="Stream")],
    "Priorities": [
        Feature({"x-max-priority": 5}),
        Feature({"x-message-ttl": 600_000, "x-expires": 600_000}),
        Feature({"x-max-length": 1000, "x-overflow": "reject-publish", "x-dead-letter-exchange": "amq.fanout"}),
        Feature({"x-queue-type": "quorum", "x-delivery-limit": 50}),
        Feature(settings="limits = { delayed-retry-min = '10ms' }"),
        Feature({"x-selector": "kind = 'wanted'"}),
    ],
    "Deduplication": [Feature({"x-message-deduplication": True, "x-cache-ttl": 600_000}), Feature({"x-single-active-consumer": True})],
    "Message groups": [Feature({"x-message-groups": True})],
    "Prepared messages": [Feature(settings=PREPARED)],
    "Direct": [
        *map(exchange, ["direct", "fanout", "topic", "headers", "x-consistent-hash", "x-modulus-hash", "x-random", "x-recent-history"]),
        exchange("x-jms-topic"),
        exchange("x-delayed-message", {"x-delayed-type": "direct"}),
        exchange("x-message-deduplication", {"x-cache-size": 1000}),
        exchange("direct", {"alternate-exchange": "unrouted"}),
    ],
    "x-local-random": [exchange("x-local-random")],
    "AMQP 1.0": [Feature(protocol=protocol) for protocol in ("Amqp10", "Stomp", "Mqtt")],
}


@dataclasses.dataclass
class Cell:
    mode: str
    feature: Feature
    # The first word of the cell.
    outcome: str
    name: str

    @property
    def scope(self):
        return "exchange" if self.feature.exchange_type else "queue"

    @property
    def key(self):
        """The binding key, which hash exchanges read as a weight."""
        return "" if self.feature.exchange_type == "x-local-random" else "1"

    def policies(self, berlin, paris):
        settings = settings_of(self.mode, self.scope, berlin, paris)
        scope = "queue" if self.mode in LOCAL_MODES else self.scope
        return [it and policy(self.name, f"^{self.name}$", f"{it}\n{self.feature.settings}", f"{scope}s") for it in settings]

    def declare(self, site):
        feature = self.feature
        with site.channel() as channel:
            if not feature.exchange_type:
                channel.queue_declare(self.name, arguments=feature.arguments, **feature.flags)
                channel.queue_bind(self.name, "amq.topic", self.name)
                return
            arguments = {key: f"{self.name}-{value}" if key == "alternate-exchange" else value for key, value in feature.arguments.items()}
            channel.exchange_declare(self.name, feature.exchange_type, durable=True, arguments=arguments)
            channel.queue_declare(self.name, durable=True)
            # Each site must route a message on its own, whatever the other does with it.
            if alternate := arguments.get("alternate-exchange"):
                channel.exchange_declare(alternate, "fanout", durable=True)
            if alternate and self.mode == "federation":
                alternate = None
            channel.queue_bind(self.name, alternate or self.name, self.key, BINDING_ARGUMENTS.get(feature.exchange_type))


def cells(modes):
    table = DOC.read_text().split("## Features in each mode")[1].split("\n## ")[0]
    rows = [[text.strip() for text in line.split("|")[1:-1]] for line in table.splitlines() if line.startswith("|")][2:]
    keys = [next(key for key in ROWS if re.sub(r"[\[`]", "", row[0]).startswith(key)) for row in rows]
    assert keys == list(ROWS), "the table's rows have changed"
    return [
        Cell(mode, feature, re.match(r"\w+|–", text)[0], f"{mode}-{row}-{nth}")
        for row, (key, (_, *texts)) in enumerate(zip(keys, rows, strict=True))
        for mode, text in zip(MODES, texts, strict=True)
        for nth, feature in enumerate(ROWS[key])
        if mode in modes and text != "–"
    ]


def publish(site, all_cells, phase, sent):
    """Publishes to every cell, and adds the confirmed bodies to `sent`."""
    for cell in (cell for cell in all_cells if not cell.feature.protocol):
        for number in range(5):
            body = f"{cell.name} {phase} {number}"
            headers = {"kind": "wanted", "x-deduplication-header": body, "x-group-id": str(number), "x-delay": 20}
            site.publish(*((cell.name, cell.key) if cell.feature.exchange_type else ("", cell.name)), [body], headers=headers)
            sent[cell.name].append(body)
    for protocol in {cell.feature.protocol for cell in all_cells} - {None}:
        names = [cell.name for cell in all_cells if cell.feature.protocol == protocol]
        request = {"queues": names, "message": matrix.published(protocol) | {"body": phase.encode()}}
        port = site.node.listener(matrix.PROTOCOLS[protocol][1])
        subprocess.run([matrix.interpreter(protocol), matrix.HERE / "client.py", protocol, str(port), "send"],
                       input=repr(request), check=True, text=True, stdout=subprocess.DEVNULL, timeout=90)
        for name in names:
            sent[name].append(phase)


class Table(unittest.TestCase):
    maxDiff = None

    def assert_once(self, sent, received):
        self.assertEqual({name: sorted(received[name]) for name in sent}, {name: sorted(bodies) for name, bodies in sent.items()})

    def test_a_pair_keeps_serving_every_feature_when_its_first_node_dies(self):
        site = self.enterContext(Site("home", 3))
        sent = collections.defaultdict(list)
        # The broker itself consumes prepared messages; tests/delivery-drill kills nodes under them.
        working = [cell for cell in cells(LOCAL_MODES) if cell.feature.settings != PREPARED]
        self.assertEqual({cell.outcome for cell in working}, {"Yes", "Local"})
        hidden = policy("hidden", r"^amq\.", settings_of("primary-backup", "queue", None, None)[0])
        # This exchange type needs its queue on the publisher's node.
        local = [cell for cell in working if cell.feature.exchange_type == "x-local-random"]
        moved = [policy(cell.name, f"^{cell.name}$", "mode = 'mirror'\nmirror = { replicas = 'all', leaders = 'client-local' }") for cell in local]
        site.apply([hidden, *moved, *(cell.policies(None, None)[0] for cell in working if cell not in local)])
        for cell in working:
            cell.declare(site)
        publish(site, working, "before", sent)
        eventually("in sync", lambda: all(len(queue["in_sync"]) == len(queue["mirrors"]) + 1 for queue in site.node.get("/api/queues")))
        site.nodes[0].kill()
        publish(site, working, "after", sent)
        self.assert_once(sent, receive(sent, Inboxes(site, sent)))

    def test_links_carry_every_feature_across_a_cut_or_refuse_it(self):
        berlin, paris = sites = connect(self)
        linked = cells(set(MODES) - set(LOCAL_MODES))
        sent = collections.defaultdict(list)
        for site, policies in zip(sites, zip(*(cell.policies(berlin, paris) for cell in linked), strict=True), strict=True):
            site.apply([it for it in policies if it])
        for cell in (cell for cell in linked if cell.outcome == "Refused"):
            with self.subTest(cell=cell), self.assertRaises(pika.exceptions.ChannelClosedByBroker) as refusal:
                cell.declare(berlin)
            self.assertEqual(refusal.exception.reply_code, 406)
        for cell in (cell for cell in linked if cell.outcome != "Refused"):
            for site in sites:
                cell.declare(site)
        status = paris.command("status").stdout
        self.assertEqual([cell for cell in linked if f"'{cell.name}' in vhost" in status], [cell for cell in linked if cell.outcome == "Reported"])
        moving, staying = ([cell for cell in linked if cell.outcome == outcome] for outcome in ("Yes", "Local"))
        berlin.await_links([cell.name for cell in moving if cell.mode == "shovel"])
        paris.await_links([cell.name for cell in moving if cell.mode != "shovel"])
        at_paris = Inboxes(paris, [cell.name for cell in moving + staying])
        publish(berlin, moving + staying, "before", sent)
        cut(*sites)
        publish(berlin, moving + staying, "during", sent)
        heal(*sites)
        received = receive({cell.name: sent[cell.name] for cell in moving}, at_paris)
        exact = [cell.name for cell in moving if cell.mode == "multi-active"]
        self.assert_once({name: sent[name] for name in exact}, received)
        kept = {cell.name: sent[cell.name] for cell in moving + staying
                if cell.outcome == "Local" or cell.scope == "exchange" or cell.feature.arguments == STREAM}
        self.assert_once(kept, receive(kept, Inboxes(berlin, kept)))
        self.assertEqual([cell for cell in staying if at_paris.bodies[cell.name]], [])

    def test_a_policy_is_refused_for_an_existing_object_that_its_mode_does_not_support(self):
        berlin, paris = connect(self)
        for cell in (cell for cell in cells(MODES) if cell.outcome == "Refused"):
            with self.subTest(cell=cell):
                cell.declare(berlin)
                done = berlin.try_apply([cell.policies(berlin, paris)[0]])
                has_groups = "x-message-groups" in cell.feature.arguments
                self.assertEqual(done.returncode == 0, has_groups, done.stderr)
                output = berlin.command("status").stdout if has_groups else done.stderr
                self.assertIn(f"does not support {cell.scope} '{cell.name}'", output)
