"""`topology.semantics`: the behaviour of RabbitMQ 4.3, where it contradicts 4.2.

No 4.3 broker was run. Each test names its source at the tag v4.3.5 of rabbitmq/rabbitmq-server: the release notes of
4.3.0, or a function in `deps/rabbit/src`.
"""

import contextlib

import pika
from tests.amqp10.harness import Broker
from tests.amqp10.wire import int32, message, symbolic
from tests.mqtt.brokers import MqttCluster, Scope
from tests.mqtt.packets import V5
from tests.queues.shared_cluster import SharedClusterTest
from tests.support.cluster import Cluster, eventually, in_sync

QUORUM = {"x-queue-type": "quorum"}
HOUR = 3_600_000


class Queues(SharedClusterTest):
    def publish(self, queue, *bodies, **properties):
        for body in bodies:
            self.channel.basic_publish("", queue, body, pika.BasicProperties(delivery_mode=2, **properties))

    def take(self, queue, channel=None):
        """Waits for a message, and returns its tag with its acquired count and its delivery count."""
        def look():
            method, properties, _ = (channel or self.channel).basic_get(queue)
            headers = method and properties.headers or {}
            return method and (method.delivery_tag, (headers.get("x-acquired-count"), headers.get("x-delivery-count")))
        return eventually(f"a message in {queue}", look)

    def drain(self, queue):
        return b"".join(iter(lambda: self.channel.basic_get(queue, auto_ack=True)[2], None)).decode()

    def ready(self, queue):
        return self.channel.queue_declare(queue, passive=True).method.message_count

    def limited(self, queue, limit):
        """Declares a quorum queue with one message and a delivery limit. Its dead letters go to QUEUE.dead."""
        self.declare(f"{queue}.dead")
        self.declare(queue, QUORUM | {"x-delivery-limit": limit, "x-dead-letter-exchange": "", "x-dead-letter-routing-key": f"{queue}.dead"})
        self.publish(queue, "job")


class Following43(Queues):
    @classmethod
    def setUpClass(cls):
        cls.cluster = cls.enterClassContext(MqttCluster('topology.semantics="rabbitmq-4.3"'))

    def amqp10(self):
        broker = Broker.of(self.cluster)
        self.addCleanup(broker.close)
        return broker.connect()

    def test_only_failed_deliveries_count_towards_the_limit(self):
        """rabbit_channel:handle_method (nack and reject), rabbit_fifo:return_one, rabbit_fifo_client:add_delivery_count_header"""
        self.limited("limit", 2)
        seen = []
        for how in ("nack", "nack", "nack", "reject", "recover", "close", "nack", "reject"):
            tag, counts = self.take("limit")
            seen.append(counts)
            match how:
                case "nack":
                    self.channel.basic_nack(tag)
                case "reject":
                    self.channel.basic_reject(tag)
                case "recover":
                    self.channel.basic_recover(requeue=True)
                case "close":
                    self.channel.close()
                    self.channel = self.open(1)
        self.assertEqual(seen, [(None, None), (1, None), (2, None), (3, None), (4, 1), (5, 1), (6, 2), (7, 2)])
        dead = self.amqp10().receiver("/queues/limit.dead", 1).receive()
        self.assertEqual((dead.annotations["x-first-death-reason"], dead.header.delivery_count), ("delivery_limit", 3))

    def test_classic_queues_count_every_return(self):
        self.cluster.nodes[0].put("/api/policies/%2F/classic", {"pattern": "^classic$", "definition": {"delivery-limit": 5}})
        self.declare("classic")
        self.publish("classic", "job")
        self.channel.basic_nack(self.take("classic")[0])
        self.assertEqual(self.take("classic")[1], (None, 1))

    def test_amqp10_consumers_see_both_counts(self):
        """rabbit_fifo:incr_msg_headers"""
        self.limited("counts", 5)
        self.channel.basic_nack(self.take("counts")[0])
        client = self.amqp10()
        seen = []
        receiver = client.receiver("/queues/counts", 10)
        for outcome, fields in (("released", {}), ("modified", {"failed": True}), ("accepted", {})):
            got = receiver.receive()
            seen.append((got.header.delivery_count, got.annotations.get("x-acquired-count"), got.annotations.get("x-delivery-count")))
            client.settle(outcome, got.id, **fields)
        self.assertEqual(seen, [(0, 1, None), (0, 2, None), (1, 3, 1)])

    def test_the_retry_type_selects_the_delayed_returns(self):
        """rabbit_fifo:should_delay0"""
        for kind, undelayed in (("all", ""), ("failed", "nr"), ("returned", "cj")):
            queue = f"retry.{kind}"
            self.declare(queue, QUORUM | {"x-delayed-retry-type": kind, "x-delayed-retry-min": HOUR})
            self.publish(queue, *"njcr")
            holder = self.open(0)
            client = self.amqp10()
            nacked, rejected, _ = (self.take(queue, holder)[0] for _ in range(3))
            receiver = client.receiver(f"/queues/{queue}", 1)
            client.settle("released", receiver.receive().id)
            receiver.detach()
            holder.basic_nack(nacked)
            holder.basic_reject(rejected)
            holder.close()
            eventually("returned", lambda queue=queue, undelayed=undelayed: self.ready(queue) == len(undelayed))
            self.assertEqual(sorted(self.drain(queue)), list(undelayed), kind)

    def test_the_maximum_delay_defaults_to_the_minimum(self):
        """rabbit_quorum_queue:get_delayed_retry_config"""
        self.declare("constant", QUORUM | {"x-delayed-retry-type": "all", "x-delayed-retry-min": 50})
        self.assertIn("up to 50 ms", self.cluster.nodes[0].warren("policy", "explain", "constant"))

    def test_priorities_are_strict(self):
        """rabbit_fifo:msg_priority: they are capped at 31, and a message without one has 4."""
        self.declare("strict", QUORUM)
        for body, priority in zip("abcdefghij", (0, 3, None, 4, 5, 5, 5, 30, 31, 200), strict=True):
            self.publish("strict", body, priority=priority)
        self.assertEqual(self.drain("strict"), "ijhefgcdba")

    def test_returned_messages_come_first(self):
        """rabbit_fifo:take_next_msg"""
        self.declare("returns", QUORUM)
        for body, priority in zip("abc", (1, 5, 7), strict=True):
            self.publish("returns", body, priority=priority)
        c, b, a = (self.take("returns")[0] for _ in range(3))
        self.publish("returns", "d", priority=9)
        for tag in (b, a, c):
            self.channel.basic_nack(tag)
        self.assertEqual(self.drain("returns"), "bacd")

    def test_a_passive_declaration_needs_any_permission(self):
        """rabbit_channel:check_any_resource_access_permitted"""
        node = self.cluster.nodes[0]
        node.put("/api/users/shop", {"password": "shop-secret", "tags": ""})
        node.put("/api/permissions/%2F/shop", {"configure": "^configure$", "write": "^write$", "read": "^read$"})
        self.connections.append(node.connect(credentials=pika.PlainCredentials("shop", "shop-secret")))
        for name, expected in (("configure", None), ("write", None), ("read", None), ("foreign", 403)):
            self.declare(name)
            self.channel.exchange_declare(name)
            for method in ("queue_declare", "exchange_declare"):
                try:
                    getattr(self.connections[-1].channel(), method)(name, passive=True)
                    code = None
                except pika.exceptions.ChannelClosedByBroker as error:
                    code = error.reply_code
                self.assertEqual(code, expected, f"{method} {name}")

    def test_a_consumer_timeout_cancels_only_that_consumer(self):
        """rabbit_channel:handle_queue_actions (released), rabbit_fifo:apply_ (evaluate_consumer_timeout)"""
        self.limited("timed", 0)
        self.declare("patient", QUORUM)
        self.publish("patient", "job")
        holder = self.open(1)
        cancelled = []
        held = []
        holder.add_on_cancel_callback(lambda frame: cancelled.append(frame.method.consumer_tag))
        for queue, arguments in (("timed", {"x-consumer-timeout": 500}), ("patient", None)):
            holder.basic_consume(queue, lambda _, method, *__: held.append(method.delivery_tag), consumer_tag=queue, arguments=arguments)
        self.until("cancelled", lambda: cancelled)
        self.assertEqual(self.take("timed")[1], (1, None))
        # The late acknowledgement is no error, and does not remove the message from its new holder.
        holder.basic_ack(max(held), multiple=True)
        self.assertEqual(holder.queue_declare("patient", passive=True).method.consumer_count, 1)
        self.channel.basic_recover(requeue=True)
        self.assertEqual((cancelled, self.take("timed")[1]), (["timed"], (2, None)))

    def test_the_timeout_of_a_get_closes_the_channel_and_is_no_failure(self):
        """rabbit_channel:handle_consumer_timed_out"""
        self.declare("fetched", QUORUM | {"x-delivery-limit": 0, "x-consumer-timeout": 500})
        self.publish("fetched", "job")
        holder = self.open(1)
        self.take("fetched", holder)
        self.until("closed", lambda: holder.is_closed)
        self.assertEqual(self.take("fetched")[1], (1, None))

    def test_the_default_timeout_applies_only_to_quorum_queues(self):
        """The release notes: "Consumer Timeouts are No Longer Evaluated for Classic Queues and Streams"."""
        for queue, arguments, timeout in (("untimed", None, 0), ("timed.default", QUORUM, 1_800_000)):
            self.declare(queue, arguments)
            self.channel.basic_consume(queue, print)
            self.assertEqual(eventually("listed", lambda queue=queue: self.field(queue, "consumer_details"))[0]["consumer_timeout"], timeout)

    def test_amqp10_consumers_learn_whether_they_are_active(self):
        """rabbit_amqp_session:set_flow_properties"""
        self.declare("single", QUORUM | {"x-single-active-consumer": True})
        client = self.amqp10()

        def activity(link):
            return client.receive("flow", link.handle, lambda flow: flow.properties).properties["rabbitmq:active"]

        first = client.receiver("/queues/single", 1)
        self.assertIs(activity(first), True)
        second = client.receiver("/queues/single", 1)
        self.assertIs(activity(second), False)
        first.detach()
        self.assertIs(activity(second), True)
        urgent = client.receiver("/queues/single", 1, attach={"properties": symbolic({"rabbitmq:priority": int32(5)})})
        self.assertIs(activity(second), False)
        while not activity(urgent):
            pass

    def test_a_rejection_names_the_queue_and_the_reason(self):
        """rabbit_amqp_session:rejected, and handle_queue_actions in the MQTT plugin's processor"""
        for queue, limit in (("roomy", 10), ("full", 0)):
            self.declare(queue, {"x-max-length": limit, "x-overflow": "reject-publish"})
            self.channel.queue_bind(queue, "amq.topic", "both")
        client = self.amqp10()
        client.sender("/exchanges/amq.topic/both").send(message(b""))
        self.assertEqual(client.receive("disposition").state.error.info, {"queue": "full", "reason": "maxlen"})
        with Scope("full", V5, self.cluster.ports(), self.cluster.ports("http/web-mqtt")) as scope:
            self.assertEqual(scope.connect().try_publish("both", qos=1), 0x97)


class DisconnectedConsumers(Queues):
    def test_a_quorum_queue_keeps_their_messages_until_the_timeout(self):
        """The release notes, on `consumer_disconnected_timeout`."""
        observer = self.cluster.nodes[0]
        victim = self.cluster.nodes[2]
        local = QUORUM | {"x-queue-leader-locator": "client-local"}
        observer.put("/api/policies/%2F/held", {"pattern": "^by-policy$", "definition": {"consumer-disconnected-timeout": HOUR}})
        queues = {"by-policy": local, "by-argument": local | {"x-consumer-disconnected-timeout": HOUR}, "default": local}
        remote = self.open(2)
        for queue, arguments in queues.items():
            self.declare(queue, arguments)
            self.assertIs(self.cluster.leader_of(queue), observer)
            self.publish(queue, "held")
            self.take(queue, remote)
        self.connections.pop()
        victim.kill()

        self.take("default")
        self.assertEqual([self.channel.basic_get(queue)[0] for queue in ("by-policy", "by-argument")], [None, None])
        observer.put("/api/policies/%2F/held", None, "DELETE")
        self.take("by-policy")
        # A restart proves that the consumers have gone.
        self.cluster.run(victim)
        self.take("by-argument")


class Switching(Queues):
    @classmethod
    def setUpClass(cls):
        cls.cluster = cls.enterClassContext(Cluster())

    def await_start(self, node):
        def look():
            with contextlib.suppress(pika.exceptions.AMQPConnectionError), node.connect():
                return True
        eventually("started", look)

    def restart(self, queue, semantics=None):
        """Restarts a mirror of the queue, which then stores its choice in the cluster."""
        node = next(it for it in self.cluster.nodes[1:] if it is not self.cluster.leader_of(queue))
        node.stop()
        self.cluster.run(node, **{"WARREN_TOPOLOGY__SEMANTICS": semantics} if semantics else {})
        self.await_start(node)
        eventually("in sync", in_sync(self.cluster.nodes[0], queue, 3))

    def test_a_cluster_keeps_its_choice_until_a_node_states_another(self):
        self.limited("kept", 2)
        self.declare("ranked", QUORUM)
        self.channel.basic_nack(self.take("kept")[0])
        for body, priority in zip("abcd", (None, 1, 6, 9), strict=True):
            self.publish("ranked", body, priority=priority)

        self.restart("ranked", "rabbitmq-4.3")
        self.publish("ranked", "e")
        self.assertEqual(self.drain("ranked"), "dcaeb")
        for expected in ((1, 1), (2, 1)):
            tag, counts = self.take("kept")
            self.assertEqual(counts, expected)
            self.channel.basic_nack(tag)

        # The excuses survive a failover, and so does the choice when the node returns without the option.
        leader = self.cluster.leader_of("kept")
        self.assertEqual(self.ready("kept"), 1)
        leader.kill()
        self.cluster.run(leader)
        eventually("in sync", in_sync(self.cluster.others(leader)[0], "kept", 3))
        self.connections.clear()
        self.await_start(leader)
        self.channel = self.open(0)
        self.channel.basic_reject(self.take("kept")[0])
        self.assertEqual(self.take("kept")[1], (4, 2))

        self.publish("ranked", "f", "g")
        self.restart("ranked", "rabbitmq-4.2")
        self.publish("ranked", "h")
        self.publish("ranked", "i", priority=1)
        self.publish("ranked", "j", priority=2)
        self.assertEqual(self.drain("ranked"), "fghij")

    def test_dead_letters_arrive_in_the_order_of_their_deaths(self):
        self.declare("deaths")
        self.declare("dying", {"x-dead-letter-exchange": "", "x-dead-letter-routing-key": "deaths"})
        self.publish("dying", *"abcdefgh")
        tags = {body: self.take("dying")[0] for body in "abcdefgh"}
        for body in "hgcdfabe":
            self.channel.basic_reject(tags[body], requeue=False)
        eventually("dead", lambda: self.ready("deaths") == 8)
        self.assertEqual(self.drain("deaths"), "hgcdfabe")
