"""Tests of the differential test itself. They need no RabbitMQ."""

import argparse
import contextlib
import io
import pathlib
import tempfile
import unittest

from tests.conformance.wire import Typed
from tests.differential import guards
from tests.differential.comparison import FAILURE, compare, is_catalog_outage, normalize
from tests.differential.examiner import Examiner
from tests.differential.generator import CONFLICTS, FEATURES, Generator, generate
from tests.differential.program import Program, Step
from tests.differential.session import Broker
from tests.differential.state import State
from tests.support.cluster import Cluster


def declare(queue, kind="classic", **keys):
    arguments = {"x-queue-type": kind} | {"x-" + key.replace("_", "-"): value for key, value in keys.items()}
    return Step("queue.declare", "a0", {"queue": queue, "durable": True, "arguments": arguments})


def publish(queue, count):
    return Step("publish", "a1", {"exchange": "", "routing_key": queue, "body": "m", "count": count, "mandatory": False, "properties": {}})


def get(queue):
    return Step("get", "a1", {"queue": queue, "no_ack": False})


def requeue(pick):
    return Step("settle", "a1", {"pick": pick, "outcome": "requeue", "multiple": False, "nack": True, "commit": True})


class Programs(unittest.TestCase):
    def test_a_seed_determines_its_program(self):
        self.assertEqual(generate(7), generate(7))
        self.assertNotEqual(generate(7).steps, generate(8).steps)

    def test_a_replay_file_restores_the_program(self):
        for seed in range(50):
            self.assertEqual(Program.from_json(generate(seed).to_json()), generate(seed))

    def test_every_feature_occurs_without_its_conflicts(self):
        drawn = [Generator(seed, set(), set()).features for seed in range(300)]
        self.assertEqual(set().union(*drawn), set(FEATURES))
        for feature, others in CONFLICTS:
            self.assertFalse([features for features in drawn if feature in features and features & others], feature)

    def test_features_can_be_selected(self):
        for seed in range(20):
            self.assertTrue(generate(seed, forced=["ttl-short"]).has("expire"))
            self.assertFalse(generate(seed, excluded=["policy", "operator-policy"]).has("policy"))


class Guards(unittest.TestCase):
    def test_a_burst_ends_one_message_above_the_limit_of_a_quorum_queue(self):
        for kind, count in (("quorum", 6), ("classic", 20)):
            state = State()
            state.advance(declare("q0", kind, max_length=5, overflow="reject-publish"), {})
            self.assertEqual(guards.admit(publish("q0", 20), state), publish("q0", count))

    def test_publishes_pause_only_between_the_limit_and_four_fifths_of_it(self):
        state = State()
        state.advance(declare("q0", "quorum", max_length=5, overflow="reject-publish"), {})
        for ready, is_admitted in ((5, True), (6, True), (5, False), (4, True), (5, True)):
            state.advance(publish("q0", 1), {"queue q0": [{"ready": ready}]})
            self.assertEqual(guards.admit(publish("q0", 1), state) is not None, is_admitted, ready)

    def test_a_quorum_queue_gets_its_messages_back_in_order(self):
        for kind, outcome in (("quorum", "ack"), ("classic", "requeue")):
            state = State()
            state.advance(declare("q0", kind), {})
            for body in ("first", "second"):
                state.advance(get("q0"), {"get q0": [{"body": body}]})
            state.advance(guards.admit(requeue(pick=1), state), {"queue q0": [{"ready": 1}]})
            self.assertEqual(guards.admit(requeue(pick=0), state).arguments["outcome"], outcome)

    def test_the_order_of_messages_that_one_step_gave_to_two_consumers_is_unknown(self):
        for is_one_step, may_both_return in ((True, False), (False, True)):
            state = State()
            state.advance(declare("q0", "quorum"), {})
            for client in ("a1", "b1"):
                state.advance(Step("consume", client, {"queue": "q0", "tag": client, "prefetch": 1}), {})
            first = {"consumer a1": [{"body": "one"}]}
            second = {"consumer b1": [{"body": "another"}]}
            for seen in [first | second] if is_one_step else [first, second]:
                state.advance(publish("q0", len(seen)), seen)
            self.assertTrue(guards.may_close("a1", state))
            state.advance(Step("close", "a1", {}), {"closed a1": [], "queue q0": [{"ready": 1}]})
            self.assertEqual(guards.may_close("b1", state), may_both_return)

    def test_the_purge_of_a_stream_counts_as_the_end_of_its_connection(self):
        state = State()
        state.advance(declare("q0", "quorum"), {})
        state.advance(declare("s0", "stream"), {})
        # RabbitMQ returns the messages of two gets in any order.
        for body in ("first", "second"):
            state.advance(get("q0"), {"get q0": [{"body": body}]})
        for client, queue, is_admitted in (("a0", "s0", False), ("a0", "q0", True), ("b0", "s0", True)):
            purge = Step("queue.purge", client, {"queue": queue})
            self.assertEqual(guards.admit(purge, state) is not None, is_admitted, purge)

    def test_a_subscription_outlasts_the_uncommitted_publishes(self):
        state = State()
        state.advance(Step("consume", "mqtt", {"filter": "#", "tag": "c", "prefetch": 0}), {})
        state.advance(Step("tx.select", "a1", {}), {})
        for step, may_close in ((publish("q0", 1), False), (Step("tx.commit", "a1", {}), True)):
            state.advance(step, {})
            self.assertEqual(guards.admit(Step("close", "mqtt", {}), state) is not None, may_close, step)


class Comparison(unittest.TestCase):
    def signatures(self, reference, subject, **options):
        observations = [{"consumer c": [normalize(event) for event in events]} for events in (reference, subject)]
        return [difference.signature() for difference in compare(*observations, **options)]

    def test_lost_and_reordered_messages_differ(self):
        first = {"body": "1"}
        second = {"body": "2"}
        self.assertEqual(self.signatures([first, second], [first, second]), [])
        self.assertEqual(self.signatures([first, second], [first]), ["consumer: events"])
        self.assertEqual(self.signatures([first, second], [second, first]), ["consumer: body"])

    def test_a_death_is_compared_with_its_types_but_without_its_time(self):
        def dead(count, time):
            return [{"headers": {"x-death": Typed("A", [Typed("F", {"count": count, "time": Typed("T", time)})])}}]

        self.assertEqual(self.signatures(dead(Typed("l", 1), 5), dead(Typed("l", 1), 6)), [])
        self.assertEqual(self.signatures(dead(Typed("l", 1), 5), dead(Typed("I", 1), 5)), ["consumer: headers.x-death.0.count"])

    def test_only_a_fault_may_set_the_redelivered_flag(self):
        new = [{"body": "1", "redelivered": False}]
        repeated = [{"body": "1", "redelivered": True}]
        self.assertEqual(self.signatures(new, repeated, after_fault=True), [])
        self.assertEqual(self.signatures(new, repeated), ["consumer: redelivered"])
        self.assertEqual(self.signatures(repeated, new, after_fault=True), ["consumer: redelivered"])

    def test_only_an_outage_of_the_catalog_excuses_an_internal_error(self):
        for text, is_excused in (("INTERNAL_ERROR - the catalog cannot be written: no response", True), ("INTERNAL_ERROR", False)):
            (difference,) = compare({}, {"closed a": [normalize({"reply_code": 541, "reply_text": text})]})
            self.assertEqual(is_catalog_outage(difference), is_excused)

    def test_a_missing_reply_of_both_brokers_is_no_agreement(self):
        self.assertTrue(compare({FAILURE: [{"error": "timeout"}]}, {FAILURE: [{"error": "timeout"}]}))


class LosingBroker(Broker):
    """Keeps only two messages in the queue `q1`."""

    async def take_vhost(self):
        vhost = await super().take_vhost()
        await self.require("PUT", f"operator-policies/{vhost}/loss", {"pattern": "^q1$", "definition": {"max-length": 2}})
        return vhost


class InjectedDifference(unittest.IsolatedAsyncioTestCase):
    """One node of Warren is both the reference and the subject."""

    PROGRAM = Program("loss", [declare("q0"), declare("q1"), publish("q0", 3), get("q0"), publish("q1", 3), get("q1")])

    @classmethod
    def setUpClass(cls):
        node = cls.enterClassContext(Cluster(nodes=1)).nodes[0]
        cls.ports = {"amqp": [node.port], "http": [node.http_port]}

    async def examine(self, subject):
        self.out = pathlib.Path(self.enterContext(tempfile.TemporaryDirectory()))
        options = argparse.Namespace(out=self.out, shrink=20, replay=None)
        examiner = Examiner(Broker(self.ports), subject, options, patience=2)
        with contextlib.redirect_stdout(io.StringIO()):
            await examiner.examine(self.PROGRAM)
        return examiner.verdicts

    async def test_equal_brokers_agree(self):
        self.assertEqual(await self.examine(Broker(self.ports)), {"equal": 1})

    async def test_a_lost_message_is_found_and_its_program_is_shrunk(self):
        self.assertEqual(await self.examine(LosingBroker(self.ports)), {"different": 1})
        shrunk = Program.from_json((self.out / "different-loss.json").read_text())
        self.assertEqual(shrunk.steps, [declare("q1"), publish("q1", 3)])
