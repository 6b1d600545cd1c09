"""Each rule of the oracle rejects a ledger that breaks it, and accepts the nearest one that the manual permits."""

import unittest
from typing import Any

from tests.generated.ledger import Census, Delivery, Ledger, Message, Operation, Peak, Session, Sighting, Tally
from tests.generated.oracle import judge
from tests.generated.oracle.history import History
from tests.generated.oracle.rules import Rules
from tests.generated.plan import Consumer, Plan, Publisher, Queue, Route, Shovel, Table

END = 100.0
DEAD_LETTERS = {"x-dead-letter-exchange": "", "x-dead-letter-routing-key": "dead"}


class Story:
    """A ledger of the queue `q` with the consumers `a` and `b`, and the queue `dead` with the consumer `d`."""

    def __init__(self, arguments: Table | None = None, consumers: str = "ab", **queue: Any) -> None:
        route = Route("default", "", "q", ["q"])
        self.plan = Plan(0, queues=[Queue("q", arguments=arguments or {}, **queue), Queue("dead")],
                         routes=[route, Route("default", "", "dead", ["dead"])], publishers=[Publisher("p", "amqp091", route)],
                         consumers=[*(Consumer(name, "amqp091", "q") for name in consumers), Consumer("d", "amqp091", "dead")])
        self.ledger = Ledger(calm_from=90, calm_until=95, end=END)
        self.sessions: dict[str, Session] = {}

    def session(self, client: str, **fields: Any) -> Session:
        """Unless the test says otherwise, a session is on node-1, and lasts from 0 to the end."""
        if client not in self.sessions:
            usual = {"node": "node-1", "opened": 0, "attached": 0, "ended": END, "ending": "closed"}
            self.sessions[client] = Session(client, client, **usual | fields)
            self.ledger.sessions.append(self.sessions[client])
        return self.sessions[client]

    def publish(self, *times: float, outcome: str = "confirmed", **fields: Any) -> "Story":
        for time in times:
            number = len(self.ledger.messages) + 1
            self.ledger.messages.append(Message(f"p-{number}", "p", "p", number, time, answered=time + 0.01, outcome=outcome, **fields))
        return self

    def deliver(self, number: int, client: str, time: float, verdict: str = "ack", holds: float = 0.01, **fields: Any) -> "Story":
        self.session(client)
        self.ledger.deliveries.append(Delivery(f"p-{number}", client, time, verdict=verdict, settled=time + holds, **fields))
        return self

    def read_late(self, *numbers: int) -> "Story":
        """The final reader gets these messages."""
        self.session("final-q", opened=96, attached=96)
        for number in numbers:
            self.deliver(number, "final-q", 97)
        return self

    def operate(self, action: str, start: float, end: float, **fields: Any) -> "Story":
        self.ledger.operations.append(Operation(action, start, end, succeeded=True, **fields))
        return self

    def count(self, ready: int, **removed: int) -> "Story":
        self.ledger.censuses.append(Census("q", ready, removed))
        return self


class OracleTest(unittest.TestCase):
    def expect(self, story: Story, *rules: str) -> None:
        """Exactly these rules are broken. The ledger passes through its file format."""
        violations = judge(story.plan, Ledger.from_json_lines(story.ledger.to_json_lines()))
        self.assertEqual({it.rule for it in violations}, set(rules), violations)


class Losses(OracleTest):
    def test_only_a_confirmed_message_must_arrive(self) -> None:
        self.expect(Story().publish(1), "lost")
        self.expect(Story().publish(1).deliver(1, "a", 2))
        self.expect(Story().publish(1, outcome="unknown"))

    def test_a_requeued_message_must_return(self) -> None:
        self.expect(Story().publish(1, outcome="unknown").deliver(1, "a", 2, "nack"), "lost")

    def test_a_ttl_excuses_only_once_it_has_ended(self) -> None:
        self.expect(Story({"x-message-ttl": 1000}).publish(1))
        self.expect(Story().publish(1, ttl_ms=1000))
        self.expect(Story({"x-message-ttl": 500_000}).publish(1), "lost")

    def test_a_dead_letter_arrives_and_not_early(self) -> None:
        arguments = DEAD_LETTERS | {"x-message-ttl": 5000}
        self.expect(Story(arguments).publish(1), "lost")
        self.expect(Story(arguments).publish(1).deliver(1, "d", 3), "lost", "stray")
        self.expect(Story(arguments).publish(1).deliver(1, "d", 7))

    def test_drop_head_removes_only_the_oldest(self) -> None:
        self.expect(Story({"x-max-length": 1}).publish(1, 2).read_late(2))
        self.expect(Story({"x-max-length": 1}).publish(1, 2).read_late(1), "lost")

    def test_a_byte_limit_counts_what_the_publisher_has_sent(self) -> None:
        for overhead, rules in ((0, ["lost"]), (1, []), (None, [])):
            self.expect(Story({"x-max-length-bytes": 200}).publish(1, 2, size=100, overhead=overhead).read_late(2), *rules)

    def test_repeats_fill_only_a_limit_within_their_reach(self) -> None:
        for limit, rules in ((2, []), (100_000, ["lost"])):
            story = Story().publish(1).operate("kill", 2, 4, nodes=["node-2"])
            story.plan.shovels.append(Shovel("q", "dead"))
            story.plan.queue("dead").arguments["x-max-length"] = limit
            self.expect(story, *rules)

    def test_kafkas_transactions_fill_only_a_limit_within_their_reach(self) -> None:
        for limit, aborted, rules in ((1000, 0, []), (10_000, 0, ["lost"]), (10_000, 10, []), (1 << 30, 10, ["lost"])):
            story = Story({"x-max-length-bytes": limit}, type="stream").publish(1).publish(*[2] * aborted, outcome="aborted")
            story.plan.publishers[0].protocol = "kafka"
            story.plan.publishers[0].style = "transaction"
            self.expect(story, *rules)

    def test_drop_head_keeps_what_a_consumer_has_room_for(self) -> None:
        story = Story({"x-max-length": 1}).publish(1, 2).deliver(2, "a", 3)
        for prefetch, rules in ((1, []), (2, ["lost"])):
            story.plan.consumers[0].prefetch = prefetch
            self.expect(story, *rules)

    def test_an_overtaken_message_cannot_expire_later(self) -> None:
        story = Story({"x-message-ttl": 5000}).publish(1, 2).deliver(2, "a", 3)
        self.expect(story, "lost")
        story.session("b", ended=4, ending="dropped")
        self.expect(story)

    def test_only_an_error_of_all_clocks_shortens_a_ttl(self) -> None:
        for error, rules in ((0, ["lost", "stray"]), (8, [])):
            story = Story(DEAD_LETTERS | {"x-message-ttl": 5000}).publish(1).operate("wrong clocks", 2, 4, clock_error=error)
            self.expect(story.deliver(1, "d", 3), *rules)
        story = Story(DEAD_LETTERS | {"x-message-ttl": 5000}).operate("wrong clocks", 2, 4, clock_error=20)
        self.expect(story.publish(10).deliver(1, "d", 11), "lost", "stray")

    def test_a_cancellation_exceeds_no_delivery_limit(self) -> None:
        for is_drained, rules in ((False, []), (True, ["lost"])):
            story = Story({"x-delivery-limit": 0}, type="quorum").publish(1)
            story.session("a", ended=2, is_drained=is_drained)
            self.expect(story, *rules)

    def test_a_failed_transaction_keeps_the_message_that_it_has_acknowledged(self) -> None:
        def story(commit: str) -> Story:
            result = Story().publish(1).deliver(1, "a", 2, "forward", commit=commit)
            result.plan.consumers[0].forwards_to = "dead"
            return result

        self.expect(story("unknown"), "lost")
        self.expect(story("unknown").deliver(1, "d", 3))
        self.expect(story("refused").deliver(1, "d", 3), "lost")
        self.expect(story("refused").deliver(1, "d", 3).deliver(1, "b", 4, redelivered=True))
        self.expect(story("committed").deliver(1, "d", 3).deliver(1, "b", 4, redelivered=True), "duplicate")

    def test_reject_publish_never_removes_a_queued_message(self) -> None:
        self.expect(Story({"x-max-length": 1, "x-overflow": "reject-publish"}).publish(1, 2).deliver(2, "a", 3), "lost")

    def test_a_delivery_limit_needs_enough_returns(self) -> None:
        self.expect(Story({"x-delivery-limit": 0}, type="quorum").publish(1).deliver(1, "a", 2, "fail"))
        self.expect(Story({"x-delivery-limit": 1}, type="quorum").publish(1).deliver(1, "a", 2, "fail"), "lost")

    def test_a_purge_excuses_only_earlier_messages(self) -> None:
        self.expect(Story().publish(1).operate("queues purge", 2, 3, queue="q"))
        self.expect(Story().publish(4).operate("queues purge", 2, 3, queue="q"), "lost")

    def test_a_failed_purge_excuses_messages_until_the_recovery(self) -> None:
        for sent, rules in ((9, []), (20, ["lost"])):
            story = Story().publish(sent).operate("kill", 1, 10, nodes=["node-2"]).operate("queues purge", 2, 3, queue="q")
            story.ledger.operations[-1].succeeded = False
            self.expect(story, *rules)

    def test_a_move_destroys_no_message_in_its_target(self) -> None:
        story = Story().publish(1, 2).operate("queues redrive", 3, 4, queue="q", target="dead").deliver(2, "d", 5)
        story.plan.queue("dead").arguments["x-max-length"] = 1
        self.expect(story, "lost")
        self.expect(story.deliver(1, "a", 6))

    def test_a_replaced_policy_excuses_nothing_later(self) -> None:
        def story(sent: float) -> Story:
            return Story(policy={"limits": {"message-ttl": 0}}).operate("policy delete", 10, 11, queue="q").publish(sent)

        self.expect(story(9))
        self.expect(story(20), "lost")

    def test_only_a_plan_with_unclean_takeovers_loses_in_a_fault(self) -> None:
        lossy = {"mode": "mirror", "mirror": {"unclean": True}}
        self.expect(Story(policy=lossy).publish(1).operate("kill", 2, 3, nodes=["node-2"]))
        self.expect(Story(policy=lossy).publish(1), "lost")
        self.expect(Story().publish(1).operate("kill", 2, 3, nodes=["node-2"]), "lost")

    def test_a_policy_that_selects_a_mode_replicates_a_transient_queue_in_memory(self) -> None:
        for definition, may_lose in (({"queue-master-locator": "min-masters"}, True), ({"ha-sync-mode": "manual"}, True),
                                     ({"ha-sync-mode": "automatic"}, False), ({}, False)):
            story = Story({"x-queue-leader-locator": "balanced"}, lifetime="transient", policy={"definition": definition})
            story.operate("kill all", 2, 3, nodes=["node-1", "node-2", "node-3"])
            self.assertEqual(History(story.plan, story.ledger).may_lose("q", 0), may_lose, definition)

    def test_an_exclusive_queue_ends_only_with_its_consumer(self) -> None:
        for ended, rules in ((5, []), (END, ["lost"])):
            story = Story(lifetime="exclusive").publish(1)
            story.session("a", ended=ended)
            self.expect(story, *rules)
            self.expect(story.operate("freeze", 2, 4, nodes=["node-1"]), *rules)

    def test_a_temporary_queue_can_end_with_its_dead_letters_only(self) -> None:
        story = Story(DEAD_LETTERS, lifetime="exclusive").publish(1)
        story.session("a")
        self.expect(story, "lost")
        self.expect(story.deliver(1, "a", 2, "reject"))

    def test_a_temporary_queue_can_end_with_a_blocked_group(self) -> None:
        story = Story(DEAD_LETTERS | {"x-message-groups": True}, lifetime="exclusive").publish(1, 2, group="g").deliver(1, "a", 3, "reject")
        self.expect(story, "lost")
        story.plan.queue("dead").arguments |= {"x-max-length": 1, "x-overflow": "reject-publish"}
        self.expect(story)

    def test_a_delivery_proves_that_a_message_has_reached_a_temporary_queue(self) -> None:
        story = Story(lifetime="exclusive").publish(1, delay_ms=10)
        story.session("a")
        self.expect(story)
        self.expect(story.deliver(1, "a", 2, "nack"), "lost")

    def test_a_selector_or_a_known_key_keeps_a_message_out(self) -> None:
        self.expect(Story({"x-selector": "colour = 'red'"}).publish(1, colour="blue"))
        self.expect(Story({"x-selector": "colour = 'red'"}).publish(1, colour="red"), "lost")
        self.expect(Story({"x-message-deduplication": True}).publish(1, 2, key="k").deliver(1, "a", 3))
        self.expect(Story({"x-message-deduplication": True}).publish(1, key="k"), "lost")

    def test_compaction_keeps_the_newest_message_of_a_key(self) -> None:
        compacted = {"x-cleanup-policy": "compact"}
        self.expect(Story(compacted, type="stream").publish(1, 2, key="k").deliver(2, "final-q", 3))
        self.expect(Story(compacted, type="stream").publish(1, 2, key="k").deliver(1, "final-q", 3), "lost")
        self.expect(Story(compacted, type="stream").publish(1, 2).deliver(2, "final-q", 3), "lost")


class Publishes(OracleTest):
    def test_an_aborted_or_damaged_message_is_not_delivered(self) -> None:
        self.expect(Story().publish(1, outcome="aborted").deliver(1, "a", 2), "stray")
        self.expect(Story().publish(1).deliver(1, "a", 2, is_intact=False), "damaged")

    def test_only_a_full_queue_or_a_fault_explains_a_refusal(self) -> None:
        full = {"x-max-length": 0, "x-overflow": "reject-publish"}
        self.expect(Story().publish(1, outcome="refused"), "refused")
        self.expect(Story().publish(1, outcome="refused").operate("kill", 0, 2, nodes=["node-2"]))
        self.expect(Story(full).publish(1, outcome="refused"))
        self.expect(Story(full).publish(1, outcome="refused").deliver(1, "a", 2), "refused")

    def test_reject_publish_dlx_forwards_a_refused_message(self) -> None:
        story = Story(DEAD_LETTERS | {"x-max-length": 0, "x-overflow": "reject-publish-dlx"}).publish(1, outcome="refused")
        self.expect(story, "lost")
        self.expect(story.deliver(1, "d", 2))

    def test_reject_publish_dlx_forwards_a_confirmed_message_only_from_a_recent_history(self) -> None:
        for kind, rules in (("direct", ["stray"]), ("x-recent-history", [])):
            story = Story(DEAD_LETTERS | {"x-max-length": 0, "x-overflow": "reject-publish-dlx"}, lifetime="auto-delete").publish(1)
            story.plan.routes[0].kind = kind
            self.expect(story.deliver(1, "a", 2).deliver(1, "d", 3), *rules)

    def test_clients_of_surviving_nodes_stay_connected(self) -> None:
        for node, rules in (("node-1", []), ("node-2", ["disconnected"])):
            story = Story().operate("kill", 2, 4, nodes=[node])
            story.session("a", ended=3, ending="broken")
            self.expect(story, *rules)

    def test_a_transaction_fails_after_the_confirm_timeout_while_its_queue_has_no_replica(self) -> None:
        single = {"definition": {"ha-mode": "nodes", "ha-params": ["node-2"]}}
        for policy, ended, rules in ((single, 33, []), (single, 20, ["disconnected"]), ({}, 33, ["disconnected"])):
            story = Story(policy=policy)
            story.operate("kill", 2, 50, nodes=["node-2"])
            story.plan.publishers[0].style = "transaction"
            story.session("p", ended=ended, ending="broken")
            self.expect(story, *rules)

    def test_consumers_survive_a_brief_freeze_of_their_node(self) -> None:
        for end, rules in ((4, ["disconnected"]), (20, [])):
            story = Story().operate("freeze", 2, end, nodes=["node-1"], effective_from=2, effective_until=end)
            story.session("a", ended=end, ending="broken")
            self.expect(story, *rules)

    def test_a_consumer_timeout_does_not_fire_early(self) -> None:
        for ended, rules in ((6, []), (4, ["disconnected"])):
            story = Story({"x-consumer-timeout": 5000})
            story.session("a", ended=ended, ending="broken")
            self.expect(story, *rules)

    def test_a_consumer_timeout_may_fire_while_the_client_closes(self) -> None:
        for broke, rules in ((6, []), (4.5, ["disconnected"])):
            story = Story({"x-consumer-timeout": 5000})
            story.session("a", ended=4, broke=broke, ending="broken")
            self.expect(story, *rules)


class Deliveries(OracleTest):
    def test_a_consumer_that_has_timed_out_may_read_a_delivery_after_its_successor(self) -> None:
        for ending, rules in (("broken", []), ("closed", ["duplicate"])):
            story = Story({"x-consumer-timeout": 5000}).publish(1)
            story.session("a", ended=8, ending=ending)
            story.session("b", opened=6, attached=6)
            story.deliver(1, "b", 6.5, holds=1, redelivered=True).deliver(1, "a", 7, redelivered=True)
            self.expect(story, *rules)

    def test_a_disconnected_consumer_may_read_and_acknowledge_a_delivery_late(self) -> None:
        for node, ending, rules in (("node-1", "broken", []), ("node-2", "dropped", ["duplicate"]), ("node-1", "closed", ["duplicate"])):
            for late in (5.5, 7):
                story = Story().publish(1).operate("disconnect", 5, 5.2, target=node)
                story.session("a", ended=20, ending=ending)
                story.session("b", opened=6, attached=6)
                story.deliver(1, "b", 6.5, redelivered=True).deliver(1, "a", late, redelivered=True)
                self.expect(story, *rules)

    def test_a_consumer_without_a_redelivered_flag_may_read_late_what_its_frozen_node_has_given_back(self) -> None:
        for frozen, opened, flag, rules in (("node-1", 0, None, []), ("node-3", 0, None, ["duplicate"]),
                                            ("node-1", 6.6, None, ["duplicate"]), ("node-1", 0, True, ["duplicate"])):
            story = Story().publish(3).operate("freeze", 2, 6.8, nodes=[frozen])
            story.session("a", opened=opened, attached=opened)
            story.session("b", node="node-2")
            self.expect(story.deliver(1, "b", 6.5, redelivered=flag).deliver(1, "a", 7, redelivered=flag), *rules)

    def test_a_consumer_may_read_late_a_redelivery_from_before_the_freeze_of_its_node(self) -> None:
        for frozen, start, rules in (("node-1", 2, []), ("node-3", 2, ["duplicate"]), ("node-1", 6.6, ["duplicate"])):
            story = Story().publish(1).operate("freeze", start, 6.8, nodes=[frozen])
            story.session("b", node="node-2")
            self.expect(story.deliver(1, "b", 6.5, redelivered=True).deliver(1, "a", 7, redelivered=True), *rules)

    def test_an_acknowledgement_is_final_unless_its_node_fails(self) -> None:
        def story(failed: str) -> Story:
            return Story().publish(1).deliver(1, "a", 2).operate("kill", 3, 4, nodes=[failed]).deliver(1, "b", 5, redelivered=True)

        self.expect(story("node-2"), "duplicate")
        self.expect(story("node-1"))

    def test_one_consumer_holds_a_message_at_a_time(self) -> None:
        self.expect(Story().publish(1).deliver(1, "a", 2, "nack", holds=5).deliver(1, "b", 3, redelivered=True), "duplicate")
        self.expect(Story().publish(1).deliver(1, "a", 2, "nack", holds=5).deliver(1, "b", 8, redelivered=True))

    def test_a_redelivery_is_marked(self) -> None:
        self.expect(Story().publish(1).deliver(1, "a", 2, "nack").deliver(1, "b", 3), "unmarked")

    def test_a_declined_message_goes_to_another_link(self) -> None:
        for client, rules in (("a", ["declined"]), ("b", [])):
            self.expect(Story().publish(1).deliver(1, "a", 2, "decline").deliver(1, client, 3, redelivered=True), *rules)

    def test_a_dead_letter_arrives_once_despite_a_failover(self) -> None:
        story = Story(DEAD_LETTERS).publish(1).deliver(1, "a", 2, "reject").operate("kill", 2, 4, nodes=["node-2"]).deliver(1, "d", 3)
        self.expect(story)
        self.expect(story.deliver(1, "d", 5), "duplicate", "unmarked")

    def test_an_acknowledged_message_is_no_dead_letter(self) -> None:
        self.expect(Story(DEAD_LETTERS | {"x-message-ttl": 0}).publish(1).deliver(1, "a", 2).deliver(1, "d", 3), "stray")

    def test_a_shovel_repeats_only_after_a_fault(self) -> None:
        story = Story().publish(1).deliver(1, "d", 2).deliver(1, "d", 10)
        story.plan.shovels.append(Shovel("q", "dead"))
        self.expect(story, "duplicate", "unmarked")
        self.expect(story.operate("kill", 2, 4, nodes=["node-2"]))

    def test_a_failed_shovel_may_have_copied_a_message_that_is_redelivered(self) -> None:
        for has_fault, redelivered, rules in ((True, True, []), (True, False, ["stray"]), (False, True, ["stray"])):
            story = Story().publish(1).deliver(1, "d", 2).deliver(1, "a", 5, redelivered=redelivered)
            story.plan.shovels.append(Shovel("q", "dead"))
            self.expect(story.operate("kill", 2, 4, nodes=["node-2"]) if has_fault else story, *rules)

    def test_a_remembered_key_is_delivered_once(self) -> None:
        for ttl, rules in ((100, []), (3_600_000, ["deduplication"])):
            story = Story({"x-message-deduplication": True, "x-cache-ttl": ttl}).publish(1, 2, key="k")
            self.expect(story.deliver(1, "a", 3).deliver(2, "a", 4), *rules)

    def test_a_release_does_not_count_towards_the_delivery_limit(self) -> None:
        for verdict, rules in (("release", []), ("fail", ["delivery limit"])):
            story = Story({"x-delivery-limit": 0}, type="quorum").publish(1).deliver(1, "a", 2, verdict)
            self.expect(story.deliver(1, "a", 3, redelivered=True), *rules)

    def test_delays_are_kept(self) -> None:
        for time, rules in ((2.5, ["early"]), (4, [])):
            self.expect(Story().publish(1, delay_ms=2000).deliver(1, "a", time), *rules)
            story = Story({"x-delayed-retry-min": 1000}).publish(1).deliver(1, "a", 2, "nack")
            self.expect(story.deliver(1, "a", time, redelivered=True), *rules)

    def test_an_expired_message_is_not_delivered(self) -> None:
        for ttl, rules in ((1000, ["expired"]), (20_000, [])):
            story = Story({"x-message-ttl": ttl}).publish(1)
            story.session("a", opened=10, attached=10)
            self.expect(story.deliver(1, "a", 11), *rules)

    def test_a_consumer_gets_only_what_it_selects(self) -> None:
        story = Story().publish(1, colour="red").deliver(1, "a", 2)
        for colour, rules in (("red", []), ("blue", ["selector"])):
            story.plan.consumers[0].colour = colour
            self.expect(story, *rules)

    def test_a_paused_queue_delivers_nothing(self) -> None:
        for time, rules in ((4, ["paused"]), (6, [])):
            story = Story().operate("queues pause", 1, 6, queue="q", effective_from=2, effective_until=5)
            self.expect(story.publish(3).deliver(1, "a", time), *rules)

    def test_a_removed_message_is_not_delivered(self) -> None:
        for action, messages in (("queues purge", None), ("queues delete-messages", ["p-1"])):
            story = Story().publish(1).operate(action, 2, 3, queue="q", messages=messages).read_late(1)
            self.expect(story, "removed")
            story.ledger.operations[0].succeeded = False
            self.expect(story)

    def test_a_purge_spares_the_messages_that_may_not_have_been_ready(self) -> None:
        def story(sent: float, **fields: Any) -> Story:
            return Story().publish(sent, **fields).operate("queues purge", 2, 3, queue="q").read_late(1)

        self.expect(story(2.5))
        self.expect(story(1, outcome="unknown"))
        self.expect(story(1, delay_ms=2500))
        held = story(1)
        held.session("a", ended=0.9, ending="dropped")
        self.expect(held)

    def test_the_prefetch_is_a_limit(self) -> None:
        story = Story().publish(1, 2).deliver(1, "a", 3, holds=2).deliver(2, "a", 4)
        for prefetch, rules in ((2, []), (1, ["prefetch"])):
            story.plan.consumers[0].prefetch = prefetch
            self.expect(story, *rules)
        self.expect(story.operate("queues delete-messages", 3.2, 3.5, queue="q", messages=["p-1"]))

    def test_a_single_active_consumer_keeps_its_place(self) -> None:
        for ended, rules in ((3.5, []), (END, ["single active"])):
            story = Story({"x-single-active-consumer": True}).publish(1, 2)
            story.session("a", ended=ended)
            self.expect(story.deliver(1, "a", 3).deliver(2, "b", 4), *rules)


class Order(OracleTest):
    def test_only_a_priority_overtakes(self) -> None:
        for arguments, rules in (({}, ["order"]), ({"x-max-priority": 5}, [])):
            self.expect(Story(arguments).publish(1).publish(2, priority=5).deliver(2, "a", 3).deliver(1, "a", 4), *rules)

    def test_a_backlog_is_delivered_by_priority(self) -> None:
        for highest, rules in ((5, ["priority"]), (1, [])):
            story = Story({"x-max-priority": highest}).publish(1, priority=1).publish(2, priority=5)
            story.session("final-q", opened=3, attached=3)
            self.expect(story.deliver(1, "final-q", 4).deliver(2, "final-q", 5), *rules)

    def test_a_marked_message_may_be_late_only_beside_another_consumer(self) -> None:
        story = Story().publish(1, 2).deliver(2, "a", 3).deliver(1, "a", 4, redelivered=True)
        self.expect(story, "order")
        story.session("b", ended=3)
        self.expect(story)

    def test_dead_letters_arrive_in_the_order_of_their_deaths(self) -> None:
        for first, second, rules in ((1, 2, []), (2, 1, ["dead-letter order"])):
            rejected = Story(DEAD_LETTERS).publish(1, 2).deliver(1, "a", 3, "reject").deliver(2, "a", 4, "reject")
            expired = Story(DEAD_LETTERS | {"x-message-ttl": 0}, consumers="").publish(1, 2)
            for story in (rejected, expired):
                self.expect(story.deliver(first, "d", 5).deliver(second, "d", 6), *rules)

    def test_a_message_from_a_clock_error_may_expire_after_later_ones(self) -> None:
        for start, rules in ((0.5, []), (50, ["dead-letter order"])):
            story = Story(DEAD_LETTERS | {"x-message-ttl": 0}, consumers="").publish(1, 12)
            story.operate("wrong clocks", start, start + 1, clock_error=15)
            self.expect(story.deliver(2, "d", 12.5).deliver(1, "d", 16), *rules)

    def test_a_group_has_one_message_out_at_a_time_and_in_order(self) -> None:
        def story() -> Story:
            return Story({"x-message-groups": True}).publish(1, 2, group="g")

        self.expect(story().deliver(1, "a", 3).deliver(2, "b", 4))
        self.expect(story().deliver(1, "a", 3, holds=2).deliver(2, "b", 4), "group")
        self.expect(story().deliver(2, "a", 3).deliver(1, "b", 4), "group")

    def test_the_late_acknowledgement_of_an_earlier_holder_frees_the_group(self) -> None:
        for verdict, holds, rules in (("ack", 2, []), ("nack", 2, ["group"]), ("ack", 30, ["group"])):
            story = Story({"x-message-groups": True}).publish(1, 2, group="g").operate("isolate", 4, 20, nodes=["node-2"])
            story.session("a", node="node-2")
            story.deliver(1, "a", 3, verdict, holds).deliver(1, "b", 10, holds=40, redelivered=True)
            self.expect(story.deliver(2, "b", 20), *rules)

    def test_readers_of_a_stream_skip_and_repeat_nothing(self) -> None:
        def story(*read: int) -> Story:
            result = Story(type="stream").publish(1, 2).deliver(1, "final-q", 5).deliver(2, "final-q", 6)
            for time, number in enumerate(read, 3):
                result.deliver(number, "a", time)
            return result

        self.expect(story(1, 2))
        self.expect(story(2), "stream")
        self.expect(story(1, 1), "duplicate")

    def test_a_reader_may_miss_a_superseded_message_that_another_replica_still_has(self) -> None:
        for key, rules in (("k", []), ("other", ["stream"])):
            story = Story({"x-cleanup-policy": "compact"}, type="stream").publish(1, key=key).publish(2, key="k")
            self.expect(story.deliver(2, "a", 3).deliver(1, "final-q", 5).deliver(2, "final-q", 6), *rules)


class Waiting(OracleTest):
    def late(self, arguments: Table | None = None, **fields: Any) -> Story:
        """The consumer `a` is idle for the whole run, and the message is delivered only at its end."""
        story = Story(arguments).publish(1, **fields)
        story.session("a")
        story.session("final-q", opened=60, attached=60)
        return story.deliver(1, "final-q", 61)

    def test_a_message_does_not_wait_beside_an_idle_consumer(self) -> None:
        self.expect(self.late(), "waiting")

    def test_a_pause_or_a_fault_explains_a_wait(self) -> None:
        self.expect(self.late().operate("queues pause", 5, 55, queue="q"))
        self.expect(self.late().operate("kill", 5, 55, nodes=["node-2"]))

    def test_a_message_can_wait_in_the_socket_of_a_busy_consumer(self) -> None:
        story = Story().publish(*[1] * 10)
        story.session("a")
        for number in range(1, 11):
            story.deliver(number, "b", 4 * number)
        for prefetch, rules in ((10, []), (1, ["waiting"])):
            story.plan.consumers[1].prefetch = prefetch
            self.expect(story, *rules)

    def test_a_shovel_explains_a_wait_if_its_target_rejects_messages(self) -> None:
        for overflow, rules in (("drop-head", ["waiting"]), ("reject-publish", [])):
            story = self.late()
            story.plan.queues[1].arguments = {"x-max-length": 0, "x-overflow": overflow}
            story.plan.shovels.append(Shovel("q", "dead"))
            self.expect(story, *rules)

    def test_a_selector_explains_a_wait(self) -> None:
        story = self.late()
        story.plan.consumers[0].colour = "red"
        self.expect(story)

    def test_another_active_consumer_explains_a_wait(self) -> None:
        story = self.late({"x-single-active-consumer": True}).publish(0.5)
        story.session("b", ended=59)
        self.expect(story.deliver(2, "b", 1, holds=55))

    def test_a_browser_proves_when_a_message_was_ready(self) -> None:
        story = self.late(outcome="unknown")
        self.expect(story)
        story.ledger.sightings.append(Sighting("q", "p-1", 10))
        self.expect(story, "waiting")


class Counts(OracleTest):
    def test_the_ready_messages_are_those_that_remain(self) -> None:
        for ready, rules in ((0, ["count"]), (1, []), (2, ["count"])):
            self.expect(Story().publish(1).deliver(1, "final-q", 2).count(ready, acknowledged=1), *rules)

    def test_no_count_exceeds_what_can_have_entered(self) -> None:
        for column, count, rules in (("ready", 1, []), ("ready", 2, ["count"]), ("unacked", 2, ["count"]),
                                     ("consumers", 2, []), ("consumers", 777, ["count"])):
            story = Story().publish(1, 5).deliver(1, "a", 2).deliver(2, "a", 6)
            story.ledger.peaks.append(Peak("q", column, count, 4))
            self.expect(story, *rules)

    def test_repeats_explain_only_so_many_exits(self) -> None:
        for count, rules in ((2, []), (777, ["exit count"])):
            story = Story().publish(1).operate("kill", 2, 4, nodes=["node-2"]).deliver(1, "d", 5)
            story.plan.shovels.append(Shovel("q", "dead"))
            story.ledger.censuses.append(Census("dead", 0, {"acknowledged": count}))
            self.expect(story, *rules)

    def test_only_a_new_message_displaces_one_from_a_stream(self) -> None:
        for messages, rules in ((4, ["retention"]), (5, [])):
            story = Story(type="stream")
            story.ledger.tallies += [Tally("q", 5, {}), Tally("q", messages, {"maxlen": 1})]
            self.expect(story, *rules)

    def test_a_stream_has_the_messages_that_it_reports(self) -> None:
        for ready, rules in ((1, []), (2, ["count"])):
            self.expect(Story({"x-max-length-bytes": 500}, type="stream").publish(1, 2).read_late(2).count(ready), *rules)

    def test_each_session_of_the_final_reader_reads_a_stream_from_its_start(self) -> None:
        for ready, rules in ((2, []), (3, ["count"])):
            story = Story(type="stream").publish(1, 2).read_late(1, 2).count(ready)
            story.ledger.sessions.append(Session("earlier", "final-q", "node-1", 94, attached=94, ended=95.5, ending="closed"))
            story.ledger.deliveries.append(Delivery("p-1", "earlier", 95, verdict="ack", settled=95.1))
            self.expect(story, *rules)

    def test_a_broken_session_of_the_final_reader_returns_its_messages(self) -> None:
        for ready, rules in ((0, ["count"]), (1, [])):
            story = Story().publish(1).read_late().deliver(1, "final-q", 97, redelivered=True).count(ready, acknowledged=1)
            story.ledger.sessions.append(Session("earlier", "final-q", "node-1", 94, attached=94, ended=95.5, ending="broken"))
            story.ledger.deliveries.append(Delivery("p-1", "earlier", 95, verdict="ack", settled=95.1))
            self.expect(story, "disconnected", *rules)

    def test_a_queue_without_consumers_keeps_its_limit(self) -> None:
        for kind, rules in (("quorum", []), ("classic", ["length limit"])):
            story = Story({"x-max-length": 0, "x-overflow": "reject-publish"}, type=kind)
            self.expect(story.publish(1).deliver(1, "final-q", 2).count(1, acknowledged=1), *rules)

    def test_each_exit_is_counted_once_under_its_reason(self) -> None:
        def story() -> Story:
            return Story({"x-message-ttl": 0}).publish(1, 2).deliver(1, "a", 1.001)

        self.expect(story().count(0, acknowledged=1, expired=1))
        for removed in ({"acknowledged": 1}, {"acknowledged": 1, "maxlen": 1}, {"expired": 2}, {"acknowledged": 2, "expired": 1}):
            self.expect(story().count(0, **removed), "exit count")

    def test_only_at_least_once_keeps_dead_letters_and_only_for_a_deleted_target(self) -> None:
        for strategy, lifetime, deferred, rules in (("at-least-once", "auto-delete", 1, []),
                                                    ("at-least-once", "auto-delete", 0, ["exit count"]),
                                                    ("at-least-once", "auto-delete", 2, ["exit count"]),
                                                    ("at-most-once", "auto-delete", 1, ["exit count"]),
                                                    ("at-least-once", "durable", 1, ["exit count", "lost"])):
            story = Story(DEAD_LETTERS | {"x-dead-letter-strategy": strategy}, type="quorum").publish(1).deliver(1, "a", 2, verdict="reject")
            story.plan.queue("dead").lifetime = lifetime
            story.ledger.censuses.append(Census("q", 0, deferred=deferred))
            self.expect(story, *rules)


class Precedence(unittest.TestCase):
    def effective(self, kind: str, key: str, argument: object, in_policy: object, **policy: Any) -> object:
        return Rules.of(Queue("q", kind, arguments={f"x-{key}": argument}), {"definition": {key: in_policy}} | policy).get(key)

    def test_arguments_and_policies_combine_as_the_reference_says(self) -> None:
        self.assertEqual(self.effective("classic", "max-length", 5, 9), 5)
        self.assertEqual(self.effective("stream", "max-length-bytes", 5, 9), 9)
        self.assertEqual(self.effective("quorum", "delivery-limit", -1, 9), 9)
        self.assertEqual(self.effective("classic", "overflow", "drop-head", "reject-publish"), "drop-head")
        self.assertEqual(self.effective("quorum", "overflow", "drop-head", "reject-publish"), "reject-publish")
        self.assertEqual(self.effective("quorum", "overflow", "reject-publish", "drop-head"), "reject-publish")
        self.assertEqual(self.effective("quorum", "overflow", "reject-publish", "drop-head", matching="rabbitmq"), "drop-head")

    def test_rabbitmqs_rule_skips_a_type_that_lacks_a_key(self) -> None:
        self.assertEqual(self.effective("classic", "delivery-limit", None, 3), 3)
        self.assertIsNone(self.effective("classic", "delivery-limit", None, 3, matching="rabbitmq"))
