"""Features that RabbitMQ added between 3.11 and 4.2, on one shared cluster."""

import tempfile

import pika
from tests.queues.shared_cluster import SharedClusterTest
from tests.support.cluster import eventually, in_sync

QUORUM = {"x-queue-type": "quorum"}
STREAM = {"x-queue-type": "stream"}
HERE = {"x-queue-leader-locator": "client-local"}


class Current(SharedClusterTest):
    def http(self, method, path, body=None):
        """Returns the status."""
        return self.cluster.nodes[0].status(method, f"/api/{path}", body)

    def policy(self, queue, definition, kind="policies"):
        return self.http("PUT", f"{kind}/%2F/{queue}", {"pattern": f"^{queue}$", "definition": definition})

    def publish(self, key, *bodies, exchange="", **properties):
        for body in bodies:
            self.channel.basic_publish(exchange, key, body, pika.BasicProperties(**properties))

    def get(self, queue):
        return (self.channel.basic_get(queue, auto_ack=True)[2] or b"").decode()

    def drain(self, queue):
        return "".join(iter(lambda: self.get(queue), ""))

    def listen(self, channel, queue, arguments=None, ack=True):
        """Returns the list of the bodies that the consumer gets."""
        got = []

        def receive(channel, method, _, body):
            got.append(body.decode())
            if ack:
                channel.basic_ack(method.delivery_tag)
        channel.basic_qos(prefetch_count=2)
        channel.basic_consume(queue, receive, arguments=arguments)
        return got

    def test_consumer_timeouts(self):
        short = {"x-consumer-timeout": 1000}
        holders = {}
        self.policy("timed.policy", {"consumer-timeout": 1000})
        for queue, of_queue, of_consumer in (("timed.policy", {}, {}), ("timed.queue", short, {}), ("timed.consumer", {}, short),
                                             ("timed.not", short, {"x-consumer-timeout": 600_000})):
            self.declare(queue, of_queue)
            self.publish(queue, "job")
            holders[queue] = self.open(1)
            self.listen(holders[queue], queue, of_consumer, ack=False)
        patient = holders.pop("timed.not")
        self.until("closed", lambda: all(holder.is_closed for holder in holders.values()))
        self.assertEqual([eventually("requeued", lambda queue=queue: self.get(queue)) for queue in holders], ["job"] * 3)
        self.assertTrue(patient.is_open)
        self.assertEqual(eventually("listed", lambda: self.field("timed.not", "consumer_details"))[0]["consumer_timeout"], 600_000)

    def test_stream_filters(self):
        self.declare("colours", STREAM | HERE)
        for body in "rg-rg-r!":
            self.publish("colours", body, headers=None if body == "-" else {"x-stream-filter-value": body})
        for arguments, expected in (({"x-stream-filter": ["g", "!"]}, "gg!"),
                                    ({"x-stream-filter": ["r", "!"], "x-stream-match-unfiltered": True}, "r-r-r!"),
                                    ({"x-stream-filter": "!"}, "!")):
            got = self.listen(self.open(1), "colours", arguments | {"x-stream-offset": "first"})
            self.until("at the end", lambda got=got: "!" in got)
            self.assertEqual("".join(got), expected)
        self.declare("no.stream")
        with self.assertRaisesRegex(pika.exceptions.ChannelClosedByBroker, "invalid arg 'x-stream-filter'"):
            self.listen(self.open(1), "no.stream", {"x-stream-filter": "r"})

    def test_a_stream_consumer_may_reject_and_a_publisher_may_use_any_delivery_mode(self):
        self.declare("rejected", STREAM)
        self.publish("rejected", *"abc", delivery_mode=0)
        reader = self.open(1)
        got = self.listen(reader, "rejected", {"x-stream-offset": "first"}, ack=False)
        self.until("the prefetch is used", lambda: len(got) == 2)
        reader.basic_nack(1)
        self.until("delivered", lambda: len(got) == 3)
        self.assertEqual(got, list("abc"))

    def test_a_local_shovel_moves_messages(self):
        for queue in ("shovel.from", "shovel.to"):
            self.declare(queue)
        self.publish("shovel.from", "x")
        value = {"src-protocol": "local", "src-uri": "amqp://", "src-queue": "shovel.from",
                 "dest-protocol": "local", "dest-uri": "amqp://", "dest-queue": "shovel.to"}
        self.assertEqual(self.http("PUT", "parameters/shovel/%2F/local", {"value": value}), 201)
        self.addCleanup(self.http, "DELETE", "parameters/shovel/%2F/local")
        eventually("moved", lambda: self.get("shovel.to"))

    def test_a_higher_priority_replaces_the_active_consumer_when_that_is_done(self):
        self.declare("single", QUORUM | {"x-single-active-consumer": True})
        worker = self.open(1)
        low = self.listen(worker, "single", {"x-priority": 1}, ack=False)
        self.publish("single", "a")
        self.until("delivered", lambda: low)
        high = self.listen(self.open(2), "single", {"x-priority": 2})
        self.publish("single", "b", "c")
        self.assertEqual(self.channel.queue_declare("single", passive=True).method.message_count, 2)
        worker.basic_ack(1)
        self.until("delivered", lambda: len(low + high) == 3)
        self.assertEqual((low, high), (["a"], ["b", "c"]))

    def test_policies_set_the_dead_letter_strategy_and_no_delivery_limit(self):
        self.declare("keeps", QUORUM | {"x-message-ttl": 1, "x-dead-letter-exchange": "", "x-dead-letter-routing-key": "late"})
        self.assertEqual(self.policy("keeps", {"dead-letter-strategy": "twice"}), 400)
        self.assertEqual(self.policy("keeps", {"dead-letter-strategy": "at-least-once", "delivery-limit": -1}), 201)
        self.publish("keeps", "x")
        eventually("deferred", lambda: self.field("keeps", "messages_deferred") == 1)
        self.assertEqual(self.field("keeps", "delivery_limit"), "unlimited")
        self.policy("keeps", {"delivery-limit": 7}, "operator-policies")
        self.assertEqual(self.field("keeps", "effective_policy_definition")["delivery-limit"], 7)

    def test_arguments_and_operator_policies_set_the_number_of_replicas(self):
        self.declare("sized", QUORUM | {"x-quorum-initial-group-size": 1})
        self.declare("sized.stream", STREAM | {"x-initial-cluster-size": 2})
        self.policy("sized", {"max-length": 5})
        self.assertEqual([len(self.field(queue, "members")) for queue in ("sized", "sized.stream")], [1, 2])
        self.assertEqual(self.policy("sized", {"target-group-size": 2, "queue-version": 2}, "operator-policies"), 201)
        self.assertEqual(len(self.field("sized", "members")), 2)
        for own, expected in ((1, 2), (3, 3)):
            self.policy("sized", {"target-group-size": own})
            self.assertEqual(len(self.field("sized", "members")), expected)
            self.assertEqual(self.field("sized", "effective_policy_definition")["target-group-size"], expected)

    def test_a_local_random_exchange_prefers_the_publishers_node(self):
        self.channel.exchange_declare("near", "x-local-random")
        for node in (0, 1):
            self.declare(f"near.{node}", HERE, self.open(node))
            self.channel.queue_bind(f"near.{node}", "near", "")
        for node in (0, 1) * 5:
            self.open(node).basic_publish("near", "any", str(node), mandatory=True)
        self.assertEqual((self.drain("near.0"), self.drain("near.1")), ("00000", "11111"))
        # The third node leads neither queue, but mirrors both.
        self.open(2).basic_publish("near", "", "2", mandatory=True)
        with self.assertRaisesRegex(pika.exceptions.ChannelClosedByBroker, "Non empty binding"):
            self.channel.queue_bind("near.0", "near", "key")

    def test_all_nodes_agree_on_a_modulus_hash(self):
        self.channel.exchange_declare("shards", "x-modulus-hash")
        for queue in ("shard.0", "shard.1"):
            self.declare(queue)
            self.channel.queue_bind(queue, "shards", "")
        for channel in (self.open(1), self.open(2)):
            for key in "abcdefgh":
                channel.basic_publish("shards", key, key)
        first = set(self.drain("shard.0"))
        second = set(self.drain("shard.1"))
        self.assertTrue(first and second and not first & second, (first, second))

    def test_a_history_is_replayed_through_exchanges_and_over_http(self):
        self.channel.exchange_declare("long", "x-recent-history", arguments={"x-recent-history-length": 300})
        for queue in ("long.http", "long.chained"):
            self.declare(queue)
        self.channel.queue_bind("long.chained", "amq.direct", "1")
        unconfirmed = self.connections[0].channel()
        for number in range(310):
            unconfirmed.basic_publish("long", str(number % 100), f"{number} ")
        unconfirmed.exchange_bind("amq.direct", "long")
        self.assertEqual(self.drain("long.chained"), "101 201 301 ")
        self.assertEqual(self.http("POST", "bindings/%2F/e/long/q/long.http", {}), 201)
        self.assertEqual((self.get("long.http"), self.channel.queue_purge("long.http").method.message_count), ("10 ", 299))
        eventually("trimmed", lambda: self.cluster.nodes[0].queue("x-recent-history:long")["messages"] == 300)

    def test_a_history_is_part_of_a_backup(self):
        self.http("PUT", "vhosts/saved", {})
        self.http("PUT", "exchanges/saved/news", {"type": "x-recent-history", "durable": True})
        message = {"routing_key": "", "properties": {}, "payload": "kept", "payload_encoding": "string"}
        self.http("POST", "exchanges/saved/news/publish", message)
        with tempfile.TemporaryDirectory() as directory:
            self.cluster.nodes[0].warren("backup", f"{directory}/backup", "--vhost", "saved")
            self.http("DELETE", "exchanges/saved/news")
            self.cluster.nodes[0].warren("restore", f"{directory}/backup")
        self.http("PUT", "queues/saved/reader", {"durable": True})
        self.http("POST", "bindings/saved/e/news/q/reader", {})
        eventually("replayed", lambda: self.cluster.nodes[0].get("/api/queues/saved/reader").get("messages") == 1)

    def test_definitions_may_omit_defaults(self):
        queues = [{"name": "bare", "vhost": "/"}, {"name": "untyped", "vhost": "/", "arguments": {"x-queue-type": "undefined"}}]
        exchanges = [{"name": "bare", "vhost": "/", "type": "x-recent-history"}]
        self.assertEqual(self.http("POST", "definitions", {"queues": queues, "exchanges": exchanges}) // 100, 2)
        self.assertEqual((self.field("bare", "durable"), self.field("untyped", "type")), (True, "classic"))

    def test_priorities_filters_and_histories_survive_a_failover(self):
        leader = self.cluster.nodes[2]
        declarer = self.open(2)
        self.policy("x-recent-history:recent", {"queue-leader-locator": "client-local"})
        declarer.exchange_declare("recent", "x-recent-history", arguments={"x-recent-history-length": 3})
        self.declare("ranked", QUORUM | HERE, declarer)
        self.declare("filtered", STREAM | HERE, declarer)
        self.declare("alone", QUORUM | HERE | {"x-quorum-initial-group-size": 1}, declarer)
        self.connections.pop().close()
        for queue in ("x-recent-history:recent", "ranked", "filtered"):
            self.assertEqual(eventually("in sync", in_sync(leader, queue, 3))["leader"], leader.name)
        self.publish("", *"abcd", exchange="recent")
        self.publish("", "!", exchange="recent", headers={"x-recent-history-no-store": True})
        self.publish("ranked", *"abcd", priority=4)
        self.publish("ranked", *"ABCDEF", priority=5, content_type="text/plain", headers={"a": 1}, delivery_mode=2)
        self.assertEqual(self.get("ranked"), "A")
        eventually("settled", lambda: self.field("ranked", "messages") == 9)
        got = self.listen(self.open(1), "filtered", {"x-stream-filter": "yes"})
        checks = ["reached-target-cluster-size", "protocol-listener/amqp,http", "quorum-queues-without-elected-leaders/all-vhosts/",
                  "quorum-queues-without-elected-leaders/vhost/%2F/pattern/ranked"]
        self.assertEqual([self.http("GET", f"health/checks/{check}") for check in checks], [200] * 4)
        leader.kill()
        try:
            eventually("reported", lambda: [self.http("GET", f"health/checks/{check}") for check in checks] == [503, 200, 503, 200])
            self.assertEqual(self.drain("ranked"), "BaCDbEFcd")
            for value in ("no", "yes"):
                self.publish("filtered", value, headers={"x-stream-filter-value": value})
            self.until("delivered", lambda: got)
            self.assertEqual(got, ["yes"])
            self.declare("newcomer")
            for _ in range(2):
                self.channel.queue_bind("newcomer", "recent")
            self.publish("", "e", exchange="recent")
            self.assertEqual(self.drain("newcomer"), "bcde")
        finally:
            self.cluster.run(leader)
            eventually("in sync again", in_sync(leader, "ranked", 3))
