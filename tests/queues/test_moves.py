"""An operator's move destroys no message in its source or its target, keeps the order, and reports what remains."""

import itertools
import json

import pika
from tests.queues.shared_cluster import SharedClusterTest
from tests.queues.test_queues import dead_letters_to
from tests.support import amqp
from tests.support.cluster import PERSISTENT, TIMEOUT, eventually, freeze, in_background, in_sync, request

STREAM = {"x-queue-type": "stream"}
# A single return would remove a message.
NO_RETURNS = {"x-queue-type": "quorum", "x-delivery-limit": 0}
# The routes below a queue that move its messages.
ROUTES = ("move", "redrive", "messages/move")
STOPPED = "the move stopped at an earlier message"
NAMES = (f"queue-{number}" for number in itertools.count())


class MoveTest(SharedClusterTest):
    def setUp(self):
        super().setUp()
        self.node = self.cluster.nodes[1]

    def new_queue(self, arguments=None, numbers=(), size=8, properties=PERSISTENT):
        """Declares a queue whose bodies are these numbers, padded to `size` bytes, and returns its name."""
        name = next(NAMES)
        self.declare(name, arguments)
        self.fill(name, numbers, size, properties)
        return name

    def fill(self, queue, numbers, size=8, properties=PERSISTENT):
        for number in numbers:
            self.channel.basic_publish("", queue, str(number).ljust(size), properties)

    def backlog(self, count, arguments=None):
        """A queue with many messages, which are published without waiting for each confirm."""
        name = self.new_queue(arguments)
        self.cluster.nodes[0].publish("", name, map(str, range(count)))
        eventually("stored", lambda: amqp.ready(self.channel, name) == count)
        return name

    def browse(self, queue):
        page = self.node.get(f"/api/queues/%2F/{queue}/messages?count=1000")
        self.assertIsNone(page["next"])
        return page["messages"]

    def numbers(self, queue):
        return [int(message["payload"]) for message in self.browse(queue)]

    def post(self, queue, route, body):
        with request(f"{self.node.http}/api/queues/%2F/{queue}/{route}", "POST", body) as response:
            return json.load(response)

    def move(self, route, source, target):
        """Moves all messages, and returns the reported numbers of moved and of remaining ones."""
        if route == "messages/move":
            result = self.post(source, route, {"to": target, "ids": [message["id"] for message in self.browse(source)]})
            return len(result["done"]), len(result["failed"])
        result = self.post(source, route, {"to": target})
        self.assertEqual(result["more"], 0, result)
        return result["moved"], sum(result["left"].values())


class Targets(MoveTest):
    def assert_takes(self, route, target, count):
        """The target has the numbers 0 and 1, and takes `count` of the following eight."""
        source = self.new_queue(numbers=range(2, 10))
        self.assertEqual(self.move(route, source, target), (count, 8 - count))
        self.assertEqual((self.numbers(target), self.numbers(source)), (list(range(2 + count)), list(range(2 + count, 10))))

    def test_a_move_stops_at_every_limit_from_arguments(self):
        overflow = self.new_queue()
        limits = ({"x-max-length": 5}, {"x-max-length-bytes": 40})
        for route, limit, mode in itertools.product(ROUTES, limits, ("drop-head", "reject-publish", "reject-publish-dlx")):
            with self.subTest(route=route, limit=limit, mode=mode):
                self.assert_takes(route, self.new_queue(limit | {"x-overflow": mode} | dead_letters_to(overflow), range(2)), 3)
        self.assertEqual(self.numbers(overflow), [])

    def test_a_move_stops_at_limits_from_policies(self):
        for route, kind in itertools.product(ROUTES, ("policies", "operator-policies")):
            with self.subTest(route=route, kind=kind):
                target = self.new_queue({"x-queue-type": "quorum"}, range(2))
                self.node.put(f"/api/{kind}/%2F/{target}", {"pattern": f"^{target}$", "definition": {"max-length-bytes": 40}})
                self.assert_takes(route, target, 3)

    def test_unacknowledged_messages_keep_their_room(self):
        for route, limit in itertools.product(ROUTES, ({"x-max-length": 5}, {"x-max-length-bytes": 40})):
            with self.subTest(route=route, limit=limit):
                target = self.new_queue(limit, range(2))
                consumer = self.open(0)
                for _ in range(2):
                    amqp.get(consumer, target)
                self.assert_takes(route, target, 3)
                consumer.close()
                eventually("returned", lambda target=target: amqp.ready(self.channel, target) == 5)
                self.assertEqual(self.numbers(target), list(range(5)))

    def test_a_small_message_does_not_overtake_a_refused_one(self):
        for route, mode in itertools.product(ROUTES, ("drop-head", "reject-publish")):
            with self.subTest(route=route, mode=mode):
                source = self.new_queue(numbers=[0])
                target = self.new_queue({"x-max-length-bytes": 40, "x-overflow": mode})
                self.fill(source, [1], size=100)
                self.fill(source, [2])
                self.move(route, source, target)
                self.assertEqual(self.numbers(target) + self.numbers(source), [0, 1, 2])

    def test_concurrent_moves_share_the_room(self):
        for limit in ({"x-max-length": 30}, {"x-max-length-bytes": 240}):
            with self.subTest(limit):
                target = self.new_queue(limit)
                sources = [self.new_queue(numbers=range(first, first + 20)) for first in range(0, 120, 20)]
                moves = [in_background(lambda route=route, source=source, target=target: self.move(route, source, target))
                         for route, source in zip(itertools.cycle(ROUTES), sources)]
                moved = sum(move.result(TIMEOUT)[0] for move in moves)
                self.assertEqual(len(self.numbers(target)), moved)
                self.assertGreaterEqual(moved, 20)
                self.assertCountEqual([number for queue in (target, *sources) for number in self.numbers(queue)], range(120))

    def test_a_full_partition_drops_nothing(self):
        for route in ROUTES:
            with self.subTest(route):
                source = self.new_queue(numbers=range(20))
                target = self.new_queue({"x-partitions": 2, "x-max-length": 8})
                moved, left = self.move(route, source, target)
                self.assertEqual((len(self.numbers(target)), len(self.numbers(source))), (moved, left))
                self.assertGreater(moved, 0)
                self.assertCountEqual(self.numbers(target) + self.numbers(source), range(20))

    def test_selectors_and_deduplication_keys_do_not_apply(self):
        keyed = pika.BasicProperties(delivery_mode=2, headers={"x-deduplication-header": "same"})
        for route, arguments in itertools.product(ROUTES, ({"x-selector": "colour = 'red'"}, {"x-message-deduplication": True})):
            with self.subTest(route=route, arguments=arguments):
                source = self.new_queue(numbers=range(3), properties=keyed)
                target = self.new_queue(arguments)
                self.assertEqual((self.move(route, source, target), self.numbers(target)), ((3, 0), [0, 1, 2]))

    def test_a_target_that_would_not_keep_messages_gets_none(self):
        for route, arguments in itertools.product(ROUTES, ({"x-message-ttl": 0}, STREAM | {"x-cleanup-policy": "compact"})):
            with self.subTest(route=route, arguments=arguments):
                source = self.new_queue(numbers=range(3))
                self.assertEqual((self.move(route, source, self.new_queue(arguments)), self.numbers(source)), ((0, 3), [0, 1, 2]))

    def test_a_move_stops_at_the_size_limit_of_a_stream(self):
        for route in ROUTES:
            with self.subTest(route):
                target = self.new_queue(STREAM | {"x-max-length-bytes": 55_000}, range(2), size=10_000)
                source = self.new_queue(numbers=range(2, 10), size=10_000)
                self.assertEqual((self.move(route, source, target), self.numbers(source)), ((3, 5), list(range(5, 10))))
                stored = amqp.take(self.open(0), target, 5, prefetch=5, arguments={"x-stream-offset": "first"})
                self.assertEqual(amqp.numbers(stored), list(range(5)))

    def test_refused_moves_do_not_displace_the_messages_of_a_stream(self):
        target = self.new_queue(STREAM | {"x-max-length-bytes": 4_000})
        source = self.new_queue(numbers=range(60), size=100)
        moved = sum(self.move("move", source, target)[0] for _ in range(12))
        # All leaders check their streams every second, so the second removal here follows a check of the target.
        clock = self.new_queue(STREAM | {"x-max-length-bytes": 1}, range(1))
        for number in (1, 2):
            self.fill(clock, [number])
            eventually("checked", lambda: amqp.ready(self.channel, clock) == 1)
        self.assertEqual((amqp.ready(self.channel, target), self.numbers(source)), (moved, list(range(moved, 60))))


class Sources(MoveTest):
    def test_messages_that_stay_are_not_returned(self):
        target = self.new_queue({"x-max-length": 1, "x-overflow": "reject-publish"}, [0])
        rules = (NO_RETURNS, {"x-delayed-retry-min": 600_000}, {"x-queue-type": "quorum", "x-max-length": 3})
        for route, arguments in itertools.product(ROUTES, rules):
            with self.subTest(route=route, arguments=arguments):
                source = self.new_queue(arguments, range(3))
                before = self.browse(source)
                self.assertEqual((self.move(route, source, target), self.browse(source)), ((0, 3), before))
                self.assertFalse(amqp.get(self.channel, source)[0].redelivered)

    def test_a_redrive_skips_a_message_without_an_origin_and_stops_at_a_full_queue(self):
        parked = self.new_queue(NO_RETURNS, [100])
        work = self.new_queue({"x-max-length": 3} | dead_letters_to(parked), range(3))
        for _ in range(3):
            self.channel.basic_reject(amqp.get(self.channel, work)[0].delivery_tag, requeue=False)
        eventually("parked", lambda: amqp.ready(self.channel, parked) == 4 and not self.browse(work))
        self.fill(work, [50])
        redrive = self.node.attempt("queues", "redrive", parked)
        self.assertEqual((redrive.returncode, self.numbers(work), self.numbers(parked)), (1, [50, 0, 1], [100, 2]))
        self.assertIn(f"moved 2 messages\n1 not moved: queue '{work}' has no room", redrive.stdout)

    def test_a_move_stops_at_the_first_batch_that_fails(self):
        source = self.backlog(2500)
        target = self.new_queue({"x-max-length": 1200})
        result = self.post(source, "move", {"to": target})
        self.assertEqual((result["moved"], result["more"], result["left"].pop(STOPPED)), (1200, 0, 500))
        self.assertEqual(list(result["left"].values()), [800])
        self.assertEqual(amqp.numbers(amqp.take(self.channel, target, 1200)), list(range(1200)))
        self.assertEqual(amqp.numbers(amqp.take(self.channel, source, 1300)), list(range(1200, 2500)))

    def test_the_command_sends_no_request_after_one_that_failed(self):
        source = self.backlog(1001)
        target = self.new_queue({"x-max-length": 2})
        ids = [it["id"] for it in self.node.report("queues", "browse", source, "--count", "1001")["messages"]]
        move = self.node.attempt("queues", "move", source, *ids, "--to", target)
        self.assertEqual((move.returncode, self.numbers(target)), (1, [0, 1]))
        self.assertIn(f"{ids[-1]} failed: {STOPPED}", move.stdout)

    def test_a_move_takes_the_ready_messages_of_all_partitions_of_a_paused_queue(self):
        source = self.new_queue({"x-partitions": 3}, range(12))
        target = self.new_queue()
        held = int(amqp.get(self.channel, source)[2])
        self.node.warren("queues", "pause", source)
        self.assertEqual(self.post(source, "move", {"to": target, "count": 5}), {"moved": 5, "left": {}, "more": 0})
        self.assertEqual((self.move("move", source, target), self.numbers(source)), ((6, 0), [held]))
        self.assertCountEqual([*self.numbers(target), held], range(12))


class Interruptions(MoveTest):
    """Enough messages for many batches, so that the fault hits a running move."""

    COUNT = 15_000

    def start_move(self, source, target):
        move = in_background(lambda: self.post(source, "move", {"to": target}))
        eventually("started", lambda: amqp.ready(self.channel, target) > 0, interval=0.002)
        return move

    def take_all(self, queue):
        return amqp.numbers(amqp.take(self.channel, queue, amqp.ready(self.channel, queue)))

    def fail_over(self, victim_of):
        """Kills the leader of the source or the target during a move, and repeats the move until the target is full."""
        source = self.backlog(self.COUNT, NO_RETURNS)
        target = next(NAMES)
        self.declare(target, {"x-max-length": self.COUNT - 100}, self.open(2))
        leaders = [self.cluster.leader_of(queue) for queue in (source, target)]
        self.assertIsNot(*leaders)
        victim = leaders[victim_of]
        self.node = next(node for node in self.cluster.nodes if node not in leaders)
        self.channel = self.open(self.cluster.nodes.index(self.node))
        move = self.start_move(source, target)
        freeze(victim.live_pid())
        try:
            self.assertFalse(move.done())
        finally:
            victim.kill()
            self.addCleanup(self.restart, victim, source, target)
        self.assertTrue(move.result(TIMEOUT)["left"])
        eventually("the target is full", lambda: "has no room" in str(self.post(source, "move", {"to": target})["left"]))
        arrived = self.take_all(target)
        left = self.take_all(source)
        self.assertEqual(len(arrived), self.COUNT - 100)
        # One batch may have been copied twice.
        self.assertEqual(list(dict.fromkeys(arrived + left)), list(range(self.COUNT)))
        self.assertLessEqual(len(arrived + left), self.COUNT + 1000)

    def restart(self, node, *queues):
        self.cluster.run(node)
        for queue in queues:
            eventually("in sync", in_sync(self.node, queue, 3))

    def test_a_failover_of_the_source_loses_nothing(self):
        self.fail_over(victim_of=0)

    def test_a_failover_of_the_target_loses_nothing(self):
        self.fail_over(victim_of=1)

    def test_the_deletion_of_the_target_stops_the_move(self):
        source = self.backlog(self.COUNT)
        target = self.new_queue()
        move = self.start_move(source, target)
        self.channel.queue_delete(target)
        result = move.result(TIMEOUT)
        self.assertEqual(sum(result["left"].values()), self.COUNT - result["moved"])
        self.assertLess(result["moved"], self.COUNT)
        self.assertEqual(self.take_all(source), list(range(result["moved"], self.COUNT)))
