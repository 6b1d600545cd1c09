"""Transactions and subscriptions, with the failures that a JMS client cannot cause at a chosen moment."""

import functools
import unittest

from tests.amqp10.activemq import ActiveMq
from tests.amqp10.cases import attempt, bodies, declare, filled, take
from tests.amqp10.harness import Broker
from tests.amqp10.wire import Described, Sender, composite, long, message, symbolic, symbols, timestamp
from tests.support.cluster import Cluster, eventually, in_background, in_sync


class Transaction:
    """A transaction with a coordinator link of its own."""

    def __init__(self, client):
        self.client = client
        self.link = Sender(client, role=False, count=0, source=composite("source"), target=composite("coordinator"))
        number = self.link.send(message(value=composite("declare")))
        self.id = client.receive("disposition", matches=lambda frame: frame.first == number).state.txn

    def send(self, sender, payload):
        """Does not wait for the outcome, like Qpid JMS."""
        sender.send(payload, state=composite("transactional", txn=self.id))

    def accept(self, received):
        self.settle(received, "accepted")

    def settle(self, received, outcome):
        state = composite("transactional", txn=self.id, outcome=composite(outcome))
        self.client.send("disposition", role=True, first=received.id, settled=True, state=state)

    def discharge(self, fail=False):
        return self.link.publish(message(value=composite("discharge", txn=self.id, fail=fail)))[0]


class Jms(ActiveMq, unittest.TestCase):
    @classmethod
    def setUpClass(cls):
        cls.cluster = cls.enterClassContext(Cluster('amqp.transaction-budget="100KB"'))

    def setUp(self):
        self.broker = Broker.of(self.cluster)
        self.addCleanup(self.broker.close)
        self.client = self.broker.connect()

    def contents(self, address):
        receiver = self.client.receiver(address)
        messages = receiver.drain()
        receiver.detach()
        return bodies(messages)

    def receiving(self, name):
        """A transaction that has accepted the only message of a new queue, and that queue's receiver."""
        receiver = self.client.receiver(filled(self.client, name, 1))
        transaction = Transaction(self.client)
        transaction.accept(take(receiver, 1)[0])
        return transaction, receiver

    def test_a_full_queue_fails_the_commit_and_the_received_message_returns(self):
        full = filled(self.client, "full", 1, "classic", max_length=long(1), overflow="reject-publish")
        transaction, receiver = self.receiving("before-full")
        transaction.send(self.client.sender(full), message(b"1"))
        self.assertEqual(transaction.discharge(), ["rejected", "amqp:resource-limit-exceeded"])
        self.assertEqual([it.header.delivery_count for it in receiver.drain()], [1])
        self.assertEqual(transaction.discharge(), ["rejected", "amqp:transaction:unknown-id"])

    def test_a_refused_send_or_a_detached_receiver_rolls_everything_back(self):
        target = declare(self.client, "target")
        for name, spoil in {
            "too-large": lambda transaction, _: transaction.send(self.client.sender(target), message(bytes(100_000))),
            "unroutable": lambda transaction, _: transaction.send(self.client.sender(None), message(b"", properties={"to": "/queues/none"})),
            "detached": lambda _, receiver: receiver.detach(),
        }.items():
            transaction, receiver = self.receiving(name)
            transaction.send(self.client.sender(target), message(b"1"))
            spoil(transaction, receiver)
            self.assertEqual(transaction.discharge(), ["rejected", "amqp:transaction:rollback"], name)
            self.assertEqual((self.contents(target), self.contents(f"/queues/{name}")), ([], [0]), name)

    def test_later_outcomes_leave_a_transaction_alone_and_its_coordinator_rolls_it_back(self):
        receiver = self.client.receiver(filled(self.client, "mixed", 2))
        transaction = Transaction(self.client)
        first, second = take(receiver, 2)
        transaction.accept(first)
        self.client.settle("accepted", second.id)
        transaction.link.detach()
        self.assertEqual(bodies(take(receiver, 1) + receiver.drain()), [0])

    def test_a_release_counts_once_whether_its_transaction_commits_or_not(self):
        for fail in (False, True):
            receiver = self.client.receiver(filled(self.client, f"released-{fail}", 1))
            transaction = Transaction(self.client)
            transaction.settle(take(receiver, 1)[0], "released")
            self.assertEqual(transaction.discharge(fail), "accepted")
            (again,) = take(receiver, 1)
            self.assertFalse(again.header.first_acquirer)
            self.assertEqual(again.annotations["x-delivery-count"], 1)

    def test_a_commit_waits_for_the_declaration_of_a_queue(self):
        transaction = Transaction(self.client)
        sender = self.client.sender(None)
        for body in (b"1", b"2"):
            transaction.send(sender, message(body, annotations={"x-opt-jms-dest": long(0)}, properties={"to": "new"}))
        self.assertEqual((transaction.discharge(), self.contents("/queues/new")), ("accepted", [1, 2]))

    def test_a_handle_can_be_reused_before_the_node_has_answered_its_detach(self):
        address = filled(self.client, "reused", 1)
        receiver = self.client.receiver(address, capabilities=symbols("queue"))
        take(receiver, 1)
        self.client.send("detach", handle=receiver.handle, closed=True)
        self.client.send("attach", name="next", handle=receiver.handle, role=True, source=composite("source", address=address))
        receiver.count = 0
        receiver.grant(1)
        self.assertIsNone(self.client.receive("detach", receiver.handle).error)
        self.assertEqual(receiver.receive().header.delivery_count, 0)

    def test_a_subscription_needs_permissions_and_stores_only_matching_messages(self):
        selector = symbolic({"jms-selector": Described("apache.org:selector-filter:string", "keep")})
        subscription = {"capabilities": symbols("topic"), "durable": 2, "filter": selector, "attach": {"name": "name"}}
        self.broker.add_user("limited", "^jms")
        limited = self.broker.connect(user="limited")
        self.assertEqual(attempt(lambda: limited.receiver("news", **subscription)), ["detach", "amqp:unauthorized-access"])
        receiver = self.client.receiver("news", **subscription)
        sender = self.client.sender("news", capabilities=symbols("topic"))
        self.assertEqual(sender.publish(*(message(b"1", application={"keep": it}) for it in (False, True, False))), ["accepted"] * 3)
        self.assertEqual(self.client.request("GET", "/queues/jms.durable.name%7Ctest")[1]["message_count"], 1)
        self.assertIsNone(receiver.detach().error)
        self.assertEqual(self.client.request("GET", "/queues/jms.durable.name%7Ctest")[0], 404)

    def test_a_shared_subscription_is_created_again_if_its_last_consumer_leaves_during_an_attach(self):
        def churn(client, number):
            for turn in range(60):
                name = {"name": f"readers|{number}-{turn}"}
                receiver = client.receiver("news", capabilities=symbols("shared", "global", "topic"), attach=name)
                self.assertIsNone(receiver.detach().error)

        clients = [self.broker.connect() for _ in range(3)]
        for churning in [in_background(functools.partial(churn, client, number)) for number, client in enumerate(clients)]:
            churning.result()

    def test_a_binary_property_is_a_string_in_amqp_091_unless_it_is_not_text(self):
        sent = message(b"1", properties={"message_id": b"id"}, application={"text": b"hello", "other": b"\xff"})
        self.assertEqual(self.client.sender(declare(self.client, "binary")).publish(sent), ["accepted"])
        _, properties, _ = self.broker.channel().basic_get("binary", auto_ack=True)
        self.assertEqual([properties.headers[name] for name in ("text", "other", "x-message-id")], ["hello", b"\xff", b"id"])

    def test_a_client_id_has_one_connection_until_that_closes_or_its_node_fails(self):
        first, second, third = (node.port for node in self.cluster.nodes)
        connect = lambda port, name="sole": self.broker.connect(port, container=name, desired=symbols("sole-connection-for-container"))
        holder = connect(first)
        self.assertEqual(attempt(lambda: connect(second)), ["close", "amqp:invalid-field"])
        self.broker.connect(second, container="sole")
        for name in ("a" * 300, "a" * 301, *["ID:0c2b7a52-5a3e-4d0f-9c55-3f6b1e0d7a11:1"] * 2):
            connect(second, name)
        holder.send("close")
        holder.receive("close")
        connect(third)
        self.cluster.nodes[2].kill()
        self.addCleanup(self.cluster.up)
        eventually("taken over", lambda: not isinstance(attempt(lambda: connect(first)), list))

    def test_a_commit_and_a_delivery_time_survive_the_loss_of_the_leader(self):
        target = declare(self.client, "failover")
        leader = self.cluster.named(eventually("in sync", in_sync(self.cluster.nodes[0], "failover", 3))["leader"])
        self.client = self.broker.connect(next(node.port for node in self.cluster.nodes if node is not leader))
        self.client.socket.settimeout(60)
        sender = self.client.sender(target)
        self.assertEqual(sender.publish(message(b"9", annotations={"x-opt-delivery-time": timestamp(1 << 60)})), ["accepted"])
        transaction, receiver = self.receiving("source")
        for body in (b"1", b"2"):
            transaction.send(sender, message(body))
        leader.kill()
        self.addCleanup(self.cluster.up)
        self.assertEqual(transaction.discharge(), "accepted")
        receiver.detach()
        self.assertEqual((self.contents(target), self.contents("/queues/source")), ([1, 2], []))
