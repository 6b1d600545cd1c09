"""ActiveMQ's addresses, the default priority, undeliverable messages, and the selector exchange of rabbitmq-jms-client."""

import pika
from tests.amqp10.cases import attempt, bodies, declare, filled, take
from tests.amqp10.wire import long, message, symbolic, symbols, ubyte
from tests.support.cluster import eventually

QUEUE, TOPIC = ({"capabilities": symbols(kind)} for kind in ("queue", "topic"))
REFUSED = ["detach", "amqp:invalid-field"]
LARGE = {"rjms_erlang_selector": """{'>',{'ident',<<"size">>},5}."""}


def send(sender, *numbers, **sections):
    assert sender.publish(*(message(b"%d" % number, **sections) for number in numbers)) == ["accepted"] * len(numbers)


def decline(client, received, **fields):
    client.settle("modified", received.id, undeliverable=True, **fields)


class ActiveMq:
    """Test cases for a class that has a `cluster`, a `broker` and a `client`."""

    def test_a_prefix_states_the_type_of_a_destination(self):
        subscribers = [self.broker.connect().receiver(address, **marks) for address, marks in (
            ("topic://prices.eu", {}), ("topic://prices.>", QUEUE), ("multicast://prices.*", TOPIC), ("prices.eu", TOPIC))]
        send(self.client.sender("topic://prices.eu"), 1)
        send(self.client.sender("prices.eu", **TOPIC), 2)
        send(self.client.sender(None), 3, properties={"to": "topic://prices.eu"})
        self.assertEqual([bodies(it.drain()) for it in subscribers], [[1, 2, 3]] * 4)
        send(self.client.sender(None), 1, properties={"to": "queue://prefixed"})
        send(self.client.sender("anycast://prefixed"), 2)
        send(self.client.sender("prefixed::prefixed"), 3)
        self.assertEqual(bodies(self.client.receiver("/queues/prefixed").drain()), [1, 2, 3])

    def test_a_qualified_name_or_a_virtual_topic_is_a_queue_that_receives_a_topic(self):
        for topic, queue, address, marks in (
            ("events", "billing", "events::billing", TOPIC),
            ("alerts", "pager", "topic://alerts::pager", {}),
            ("VirtualTopic.A", "Consumer.x", "VirtualTopic.A::Consumer.x", QUEUE),
            ("VirtualTopic.B", "Consumer.x.VirtualTopic.B", "queue://Consumer.x.VirtualTopic.B", {}),
        ):
            self.client.receiver(address, **marks).detach()
            subscriber = self.client.receiver(topic, **TOPIC)
            send(self.client.sender(topic, **TOPIC), 1)
            send(self.client.sender(address, **marks), 2)
            self.assertEqual(bodies(subscriber.drain()), [1])
            self.assertEqual(bodies(self.client.receiver(f"{topic}::{queue}").drain()), [1, 2], address)
        self.assertEqual(attempt(lambda: self.client.receiver("other::billing", **TOPIC)), REFUSED)

    def test_an_unknown_form_of_address_is_refused_unless_a_queue_has_that_name(self):
        queues = lambda: {it["name"] for it in self.broker.http("GET", "/api/queues") if it["durable"]}
        before = queues()
        unknown = [("ftp://a", {}), ("a::b", {}), ("a::c", QUEUE), ("queue://a,b", {}), ("a,topic://b", QUEUE), ("a?x=1", QUEUE),
                   ("queue://a.>", {}), ("activemq.management", {}), ("queue://", {}), ("topic://a::", {})]
        for address, marks in [*unknown, ("a,b", TOPIC), ("ActiveMQ.Advisory.Queue", TOPIC)]:
            for attach in (self.client.sender, self.client.receiver):
                self.assertEqual(attempt(lambda: attach(address, **marks)), REFUSED, address)
        relayed = message(b"", properties={"to": "ftp://a"})
        self.assertEqual(self.client.sender(None).publish(relayed), [["rejected", "amqp:precondition-failed"]])
        self.assertEqual(queues(), before)
        channel = self.broker.channel()
        for address, marks in [*unknown, ("topic://kept", {}), ("queue://kept", QUEUE)]:
            channel.queue_declare(address, durable=True)
            channel.basic_publish("", address, b"1")
            send(self.client.sender(address, **marks), 2)
            self.assertEqual(bodies(self.client.receiver(address, **marks).drain()), [1, 2], address)

    def test_an_omitted_priority_is_4_also_in_a_dead_letter(self):
        target = declare(self.client, "ranked", "classic", max_priority=long(9))
        source = declare(self.client, "to-ranked", dead_letter_exchange="", dead_letter_routing_key="ranked")
        send(self.client.sender(source), 42)
        self.client.settle("rejected", take(self.client.receiver(source), 1)[0].id)
        eventually("dead-lettered", lambda: self.client.request("GET", target)[1]["message_count"])
        sender = self.client.sender(target)
        for priority in (0, 3, 5):
            send(sender, priority, header={"priority": ubyte(priority)})
        send(sender, 43, header={"durable": True})
        send(sender, 44, annotations={"x-own": 1})
        self.assertEqual(bodies(self.client.receiver(target).drain()), [5, 42, 43, 44, 3, 0])

    def test_only_a_discard_of_rabbitmq_clients_drops_an_undeliverable_message(self):
        reason = symbolic({"x-opt-reason": "poison"})
        for name, prefix, fields, kept in (("plain", "/queues/", {}, [0]), ("noted", "", {"annotations": reason}, [0]),
                                           ("discarded", "/queues/", {"annotations": reason}, [])):
            address = filled(self.client, name, 1)
            receiver = self.client.receiver(prefix + name)
            decline(self.client, take(receiver, 1)[0], **fields)
            self.assertEqual(receiver.drain(), [])
            left = self.client.receiver(address).drain()
            self.assertEqual([(int(it.data), it.header.delivery_count) for it in left], [(it, 0) for it in kept])

    def test_an_undeliverable_message_waits_for_another_consumer_across_a_failover(self):
        address = filled(self.client, "declined", 2)
        leader = self.cluster.leader_of("declined")
        first, second = (self.broker.connect(node.port) for node in self.cluster.others(leader))
        first.socket.settimeout(60)
        receiver = first.receiver(address)
        early, late = take(receiver, 2)
        decline(first, early, failed=True)
        self.assertEqual(receiver.drain(), [])
        leader.kill()
        self.addCleanup(self.cluster.up)
        decline(first, late, failed=True)
        send(first.sender(address), 2)
        self.assertEqual(bodies(receiver.drain()), [2])
        others = take(second.receiver(address), 2)
        self.assertEqual(sorted((int(it.data), it.header.delivery_count) for it in others), [(0, 1), (1, 1)])

    def test_a_selector_exchange_routes_by_its_bindings_after_an_import(self):
        channel = self.broker.channel()
        channel.exchange_declare("selecting", "x-jms-topic", durable=True)
        channel.exchange_bind("selecting", "amq.topic", "sizes")
        channel.queue_declare("large", durable=True)
        channel.queue_bind("large", "selecting", "sizes", LARGE)
        definitions = self.broker.http("GET", "/api/definitions/%2F")
        channel.exchange_delete("selecting")
        self.broker.http("POST", "/api/definitions/%2F", {kind: definitions[kind] for kind in ("exchanges", "bindings")})
        for size in (5, 6):
            channel.basic_publish("amq.topic", "sizes", b"%d" % size, pika.BasicProperties(headers={"size": size}))
        for size in (7, 1):
            send(self.client.sender("topic://sizes"), size, application={"size": long(size)})
        channel.queue_unbind("large", "selecting", "sizes", LARGE)
        send(self.client.sender("topic://sizes"), 8, application={"size": long(8)})
        self.assertEqual(bodies(self.client.receiver("large").drain()), [6, 7])
        with self.assertRaisesRegex(pika.exceptions.ChannelClosedByBroker, "406.*position 0"):
            channel.queue_bind("large", "selecting", "sizes", {"rjms_erlang_selector": "size > 5"})
