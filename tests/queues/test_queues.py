"""Queues that must not lose, block or hoard messages, on one shared cluster."""

import time

import pika
from tests.queues.shared_cluster import SharedClusterTest
from tests.support import amqp
from tests.support.cluster import PERSISTENT, eventually, in_sync

QUORUM = {"x-queue-type": "quorum"}


def dead_letters_to(queue):
    return {"x-dead-letter-exchange": "", "x-dead-letter-routing-key": queue}


class Queues(SharedClusterTest):
    def publish(self, queue, *bodies):
        for body in bodies:
            self.channel.basic_publish("", queue, body, PERSISTENT)

    def take(self, queue):
        return amqp.get(self.channel, queue)

    def ready(self, queue):
        return amqp.ready(self.channel, queue)

    def test_a_retry_loop_with_two_delays_is_no_cycle(self):
        self.declare("loop", dead_letters_to("loop.1"))
        self.declare("loop.1", {"x-message-ttl": 1} | dead_letters_to("loop.2"))
        self.declare("loop.2", {"x-message-ttl": 1} | dead_letters_to("loop"))
        self.publish("loop", "job")
        for _ in range(4):
            method, properties, _ = self.take("loop")
            self.channel.basic_reject(method.delivery_tag, requeue=False)
        self.assertEqual([death["queue"] for death in properties.headers["x-death"]], ["loop.2", "loop.1", "loop"])

    def test_an_unroutable_dead_letter_is_kept_or_counted(self):
        expiring = QUORUM | {"x-message-ttl": 1} | dead_letters_to("late")
        self.declare("keeps", expiring | {"x-dead-letter-strategy": "at-least-once"})
        self.declare("drops", expiring)
        for queue in ("keeps", "drops"):
            self.publish(queue, queue)
        eventually("deferred", lambda: self.field("keeps", "messages_deferred") == 1)
        eventually("counted", lambda: self.field("drops", "messages_discarded") == {"unroutable": 1})
        series = 'warren_queue_messages_discarded_total{vhost="/",queue="drops",reason="unroutable"} 1'
        eventually("in the metrics", lambda: any(series in node.text("/metrics") for node in self.cluster.nodes))
        self.declare("late")
        self.assertEqual(self.take("late")[2], b"keeps")

    def test_a_full_target_delays_only_its_own_messages(self):
        self.declare("full", {"x-max-length": 1, "x-overflow": "reject-publish"})
        self.declare("free")
        self.declare("delay", {"x-message-ttl": 1, "x-dead-letter-exchange": ""})
        self.channel.queue_bind("delay", "amq.fanout")
        # Twelve of these exceed the 1 MiB of dead letters that a queue has in flight.
        unconfirmed = self.connections[0].channel()
        for key in ["full"] * 12 + ["free"]:
            unconfirmed.basic_publish("amq.fanout", key, bytes(200_000), PERSISTENT)
        self.take("free")
        eventually("deferred", lambda: self.field("delay", "messages_deferred") == 11)
        for _ in range(12):
            self.take("full")
        eventually("cleared", lambda: self.field("delay", "messages_deferred") == 0)
        self.assertEqual(self.ready("full"), 0)

    def test_a_poison_message_lets_the_others_pass(self):
        self.declare("poisoned", QUORUM)
        self.publish("poisoned", "poison", "good")
        for _ in range(21):
            method, _, body = self.take("poisoned")
            self.assertEqual(body, b"poison")
            self.channel.basic_nack(method.delivery_tag)
        self.assertEqual([self.take("poisoned")[2] for _ in range(2)], [b"good", b"poison"])

    def test_a_deduplication_key_is_released_by_an_acknowledgement(self):
        self.declare("unique", {"x-message-deduplication": True})
        keyed = pika.BasicProperties(headers={"x-deduplication-header": "k"})
        for body in (b"first", b"second"):
            for copy in (body, b"twin"):
                self.channel.basic_publish("", "unique", copy, keyed)
            method, _, taken = self.take("unique")
            self.channel.basic_ack(method.delivery_tag)
            self.assertEqual((taken, self.ready("unique")), (body, 0))

    def test_a_channel_wide_prefetch_leaves_the_rest_ready(self):
        queues = ["shared.1", "shared.2", "shared.3"]
        worker = self.open(1)
        got = []
        worker.basic_qos(prefetch_count=2, global_qos=True)
        for queue in queues:
            self.declare(queue)
            self.publish(queue, *"abcd")
            worker.basic_consume(queue, lambda _, method, *__: got.append(method))
        for acked in range(11):
            self.until("two held", lambda acked=acked: (len(got), sum(map(self.ready, queues))) == (acked + 2, 10 - acked))
            worker.basic_ack(got[acked].delivery_tag)
        self.assertFalse(any(method.redelivered for method in got))

    def test_a_single_active_consumer_gets_its_predecessors_messages_first(self):
        self.declare("succession", {"x-single-active-consumer": True})
        first = self.open(1)
        held = []
        got = []
        first.basic_qos(prefetch_count=1)
        first.basic_consume("succession", lambda *it: held.append(it[3]))
        self.open(2).basic_consume("succession", lambda *it: got.append(it[3]), auto_ack=True)
        self.publish("succession", "1", "2", "3")
        self.until("held", lambda: held)
        # An unknown tag makes the channel fail. pika would cancel the consumer before a normal close.
        first.basic_ack(99)
        self.until("delivered", lambda: len(got) == 3)
        self.assertEqual(got, [b"1", b"2", b"3"])

    def test_a_new_leader_keeps_retry_delays_sizes_and_auto_delete(self):
        leader = self.cluster.nodes[2]
        declarer = self.open(2)
        survivor = self.cluster.nodes[0]
        local = {"x-queue-leader-locator": "client-local"}
        declarer.queue_declare("delayed", durable=True, arguments=local | {"x-delayed-retry-min": 5_000})
        declarer.queue_declare("mixed", durable=True, arguments=local)
        declarer.queue_declare("abandoned", durable=True, auto_delete=True, arguments=local)
        for queue in ("delayed", "mixed", "abandoned"):
            self.assertEqual(eventually("in sync", in_sync(leader, queue, 3))["leader"], leader.name)
        declarer.basic_consume("abandoned", lambda *_: None)
        self.ready("abandoned")
        self.publish("mixed", "x" * 50_000, *["small"] * 100)
        size = eventually("counted", lambda: self.field("mixed", "messages") == 101 and self.field("mixed", "message_bytes"))
        self.publish("delayed", "job")
        tag = self.take("delayed")[0].delivery_tag
        returned = time.monotonic()
        self.channel.basic_nack(tag)
        self.ready("delayed")
        leader.kill()
        self.take("delayed")
        waited = time.monotonic() - returned
        try:
            self.assertGreaterEqual(waited, 4.99)
            eventually("deleted with its consumer's node", lambda: survivor.queue("abandoned") is None)
            eventually("the same size", lambda: self.field("mixed", "message_bytes") == size)
        finally:
            self.cluster.run(leader)
            eventually("in sync again", in_sync(leader, "mixed", 3))

    def test_an_idle_single_active_consumer_survives_a_failover(self):
        leader = self.cluster.nodes[2]
        declarer = self.open(2)
        workers = [self.open(0), self.open(1)]
        queues = ["single.0", "single.1"]
        got = []
        for first, queue in enumerate(queues):
            arguments = QUORUM | {"x-single-active-consumer": True, "x-queue-leader-locator": "client-local"}
            declarer.queue_declare(queue, durable=True, arguments=arguments)
            self.assertEqual(eventually("in sync", in_sync(leader, queue, 3))["leader"], leader.name)
            for worker, role in ((workers[first], "active"), (workers[1 - first], "waiting")):
                worker.basic_consume(queue, lambda *_, role=role: got.append(role), auto_ack=True)
        self.connections.pop(1).close()
        leader.kill()
        for queue in queues:
            self.publish(queue, "job")
        self.until("delivered", lambda: len(got) == 2)
        self.cluster.run(leader)
        eventually("in sync again", in_sync(leader, queues[0], 3))
        self.assertEqual(got, ["active", "active"])
