"""The generator draws every key, argument, exchange type, command and protocol of the product, or this file says why not."""

import pathlib
import re
import tomllib
import unittest
from collections.abc import Iterator

from tests.generated import generator, manual, topology
from tests.generated.clients import PROTOCOLS
from tests.generated.plan import Plan, Step, Table

SECOND_CLUSTER = "needs a second cluster"
BUCKET = "needs a bucket"
NO_WORKLOAD = "does not act on a running workload"
NO_MODEL = "the oracle has no model of its effect"
# A name also excludes everything below it.
EXCLUDED_KEYS = {
    "multi-active": SECOND_CLUSTER,
    **dict.fromkeys(["remote.federation-upstream", "remote.federation-upstream-set", "definition.federation-upstream",
                     "definition.federation-upstream-set", "definition.federation-upstream-pattern"], SECOND_CLUSTER),
    **dict.fromkeys(["archive", "local-bytes", "definition.archive", "definition.local-bytes"], BUCKET),
    "prepared": NO_MODEL,
}
# The files that validate the arguments of queues and streams, or turn them into rules.
ARGUMENT_SOURCES = ("membership/catalog/src/arguments.rs", "membership/catalog/src/rules.rs", "membership/catalog/src/streams.rs",
                    "broker/node/src/rules.rs")
EXCLUDED_ARGUMENTS = dict.fromkeys(["x-kafka-max.compaction.lag.ms", "x-kafka-min.cleanable.dirty.ratio", "x-kafka-min.insync.replicas",
                                    "x-kafka-unclean.leader.election.enable"], "a setting of topics, which no plan creates through Kafka")
EXCLUDED_EXCHANGE_TYPES = dict.fromkeys(["x-message-deduplication", "x-local-random", "x-jms-topic"],
                                        "the oracle expects each message of a route in all of its queues")
EXCLUDED_COMMANDS = {
    **dict.fromkeys(["federation", "site", "standby", "migrate"], SECOND_CLUSTER),
    **dict.fromkeys(["cluster", "init", "secret", "config", "doctor", "health", "bench", "drill", "completion", "manual", "user", "vhost",
                     "permissions", "definitions", "trace", "policy check", "policy list", "policy diff", "policy explain",
                     "parameters list", "shovel status"], NO_WORKLOAD),
    **dict.fromkeys(["shovel add", "parameters delete"], "the same request as `parameters set` or `shovel delete`"),
    **dict.fromkeys(["backup", "restore", "recover", "salvage", "node decommission", "node delete", "queues elect", "queues delete",
                     "queues cancel-sync", "super-streams", "groups", "mqtt", "scheduled"], NO_MODEL),
}
# The inspector and the operator use it for reports and commands.
EXCLUDED_PROTOCOLS = {"http"}
SERVERS = {"amqp091": "amqp", "mqtt3": "mqtt", "mqtt5": "mqtt"}
PLANS = [generator.generate(seed, is_simulated=seed % 2 == 0) for seed in range(200)]


def steps_of(plan: Plan) -> Iterator[Step]:
    for step in plan.steps:
        while step:
            yield from (step, *step.more)
            step = step.during


def paths_in(table: Table, prefix: str = "") -> Iterator[str]:
    for key, value in table.items():
        yield prefix + key
        if isinstance(value, dict):
            yield from paths_in(value, f"{prefix}{key}.")


def invoked_commands() -> set[str]:
    """The commands that the operator and the inspector run, by the literal words of their calls."""
    found = {"server", *generator.COMMANDS, *generator.ENCLOSING}
    for name in ("actions.py", "inspector.py", "trial.py"):
        source = pathlib.Path(__file__).with_name(name).read_text()
        for first, second in re.findall(r'(?:command|attempt)\("([a-z-]+)"(?:, "([a-z-]+)")?', source):
            found |= {first, f"{first} {second}"}
    return found | {it.split()[0] for it in found}


class Coverage(unittest.TestCase):
    def assert_covered(self, offered: set[str], drawn: set[str], excluded: dict[str, str], separator: str) -> None:
        def is_excluded(name: str) -> bool:
            return any(name == it or name.startswith(it + separator) for it in excluded)

        self.assertEqual({it for it in offered - drawn if not is_excluded(it)}, set(), "draw these, or exclude them with a reason")
        self.assertEqual(set(excluded) - (offered - drawn), set(), "these exclusions are outdated")

    def test_every_policy_key_is_drawn(self) -> None:
        tables = {title: keys for title, keys in manual.policy_tables().items() if title != "Keys by queue type"}
        offered = {key if title == "policy" else f"{title}.{key}" for title, keys in tables.items() for key in keys}
        policies = [policy for plan in PLANS for policy in tomllib.loads(topology.policy_file(plan))["policy"]]
        self.assert_covered(offered, {path for policy in policies for path in paths_in(policy)}, EXCLUDED_KEYS, ".")

    def test_every_queue_argument_is_drawn(self) -> None:
        validated = {name for path in ARGUMENT_SOURCES for name in re.findall(r'"(x-[\w.-]+)"', (manual.ROOT / path).read_text())}
        self.assertLessEqual({"x-max-length", "x-message-deduplication", "x-cleanup-policy"}, validated)
        documented = {f"x-{name}" for name, key in manual.keys().items()
                      if key.is_only_argument or any(it.winner for it in key.by_type.values())}
        drawn = {name for plan in PLANS for queue in plan.queues for name in queue.arguments}
        self.assert_covered(validated | documented, drawn, EXCLUDED_ARGUMENTS, ".")

    def test_every_exchange_type_is_drawn(self) -> None:
        source = (manual.ROOT / "membership/catalog/src/kinds.rs").read_text().partition("impl ExchangeKind {")[2].partition("\n}")[0]
        offered = set(re.findall(r'Self::\w+ => "([\w-]+)"', source))
        self.assertIn("direct", offered)
        drawn = {it["type"] for plan in PLANS for route in plan.routes for it in topology.exchanges_of(route)}
        self.assert_covered(offered, drawn, EXCLUDED_EXCHANGE_TYPES, ".")

    def test_every_command_is_used(self) -> None:
        self.assert_covered(set(manual.commands()), invoked_commands(), EXCLUDED_COMMANDS, " ")

    def test_every_action_is_drawn(self) -> None:
        for is_simulated, impairments in ((False, {}), (True, generator.IMPAIRMENTS)):
            drawn = {step.action for plan in PLANS if plan.machines.is_simulated == is_simulated for step in steps_of(plan)}
            self.assertEqual(drawn, {*generator.ENCLOSING, *generator.COMMANDS, *generator.CLOCK_FAULTS, *impairments})

    def test_every_protocol_publishes_and_consumes(self) -> None:
        served = {it.name for it in (manual.ROOT / "broker/protocols").iterdir() if it.is_dir()} - EXCLUDED_PROTOCOLS
        self.assertEqual({SERVERS.get(it, it) for it in PROTOCOLS}, served)
        self.assertEqual({it.protocol for plan in PLANS for it in plan.publishers}, set(PROTOCOLS))
        self.assertEqual({it.protocol for plan in PLANS for it in plan.consumers}, set(PROTOCOLS))


class Plans(unittest.TestCase):
    def test_a_seed_determines_its_plan(self) -> None:
        self.assertEqual(generator.generate(7).to_json(), PLANS[7].to_json())
        self.assertEqual(len({plan.to_json().partition("machines")[2] for plan in PLANS}), len(PLANS))

    def test_shovels_and_moves_lead_to_later_queues(self) -> None:
        for plan in PLANS:
            names = [queue.name for queue in plan.queues]
            edges = [(it.source, it.target) for it in plan.shovels] + [(it.queue, it.target) for it in steps_of(plan) if it.target]
            for source, target in edges:
                self.assertLess(names.index(source), names.index(target))
