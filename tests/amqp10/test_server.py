"""Behaviour that cannot be compared with the recording of a single RabbitMQ node."""

import pathlib
import tempfile
import time
import unittest
import urllib.error
import urllib.parse

from tests.amqp10.cases import attempt, bodies, declare, filled, take
from tests.amqp10.harness import Broker
from tests.amqp10.wire import long, message, symbolic, timestamp
from tests.support import amqp
from tests.support.cluster import Cluster, eventually, in_sync
from tests.support.tokens import token, trust_tokens


class Server(unittest.TestCase):
    @classmethod
    def setUpClass(cls):
        directory = pathlib.Path(cls.enterClassContext(tempfile.TemporaryDirectory()))
        cls.cluster = cls.enterClassContext(Cluster(trust_tokens(directory), 'amqp.max-message-size="200KB"'))

    def setUp(self):
        self.broker = Broker.of(self.cluster)
        self.addCleanup(self.broker.close)
        self.client = self.broker.connect()

    def test_connections_appear_in_the_api_the_metrics_and_the_events(self):
        channel = self.broker.channel()
        channel.queue_bind(channel.queue_declare("events").method.queue, "amq.rabbitmq.event", "connection.created")
        client = self.broker.connect(self.cluster.nodes[0].port, properties=symbolic({"connection_name": "observed"}))
        take(client.receiver(filled(client, "observed", 3)), 1)
        row = eventually("listed", lambda: next((it for it in self.broker.http("GET", "/api/connections") if it.get("user_provided_name") == "observed"), None))
        self.assertEqual((row["protocol"], row["container_id"]), ("AMQP 1-0", "test"))
        eventually("reported", lambda: (event := channel.basic_get("events", auto_ack=True)[1]) and event.headers["protocol"] == "{1,0}")
        self.assertRegex(self.cluster.nodes[0].text("/metrics"), r'global_messages_received_total\{protocol="amqp10"\} [1-9]')
        self.broker.http("DELETE", "/api/connections/" + row["name"].replace(" ", "%20").replace(">", "%3E"))
        error = client.receive("close").error
        self.assertEqual((error.condition, error.description), ("amqp:connection:forced", "Connection forced: Closed via management plugin"))

    def test_a_renewed_token_changes_the_permissions_of_publishers_and_consumers(self):
        address = declare(self.client, "tokens")
        client = self.broker.connect(user="", password=token("alice", "rabbitmq.read:*/*"))
        receiver = client.receiver(address)
        self.assertEqual(attempt(lambda: client.sender(address)), ["detach", "amqp:unauthorized-access"])
        self.assertEqual(client.request("PUT", "/auth/tokens", token("alice", "rabbitmq.write:*/*").encode())[0], 204)
        self.assertEqual(client.sender(address).publish(message(b"")), ["accepted"])
        self.assertEqual(attempt(receiver.closed), ["detach", "amqp:unauthorized-access"])
        self.assertEqual(attempt(lambda: [client.request("PUT", "/auth/tokens", b"forged"), client.receive(None)]), ["close", "amqp:unauthorized-access"])

    def test_a_repeated_password_detaches_the_idle_links_without_permission(self):
        address = declare(self.client, "repeated")
        self.broker.add_user("repeated", ".*")
        client = self.broker.connect(user="repeated", password="repeated")
        lost = [client.sender(address), client.receiver(address)]
        kept = client.sender("/exchanges/amq.fanout/")
        self.broker.add_user("repeated", "^amq.fanout$")
        self.assertEqual(client.request("PUT", "/auth/tokens", b"repeated")[0], 204)
        self.assertEqual(kept.publish(message(b"")), ["released"])
        self.assertEqual([attempt(link.closed) for link in lost], [["detach", "amqp:unauthorized-access"]] * 2)

    def test_a_released_message_is_redelivered_for_amqp_091(self):
        address = declare(self.client, "released")
        self.client.sender(address).publish(message(b"fetched"), message(b"consumed"))
        receiver = self.client.receiver(address, 2)
        for delivery in [receiver.receive(), receiver.receive()]:
            self.client.settle("released", delivery.id)
        receiver.detach()
        channel = self.broker.channel()
        deliveries = [amqp.get(channel, "released"), *amqp.take(channel, "released", 1)]
        self.assertEqual([method.redelivered for method, _, _ in deliveries], [True, True])

    def test_a_declined_message_is_redelivered_for_others(self):
        address = declare(self.client, "declined")
        self.client.sender(address).publish(message(b""))
        self.client.settle("modified", self.client.receiver(address, 1).receive().id, undeliverable=True)
        again = self.client.receiver(address, 1).receive()
        self.assertFalse(again.header.first_acquirer)
        self.assertFalse(again.header.delivery_count)

    def test_a_closed_window_stops_transfers_and_its_links_take_turns(self):
        narrow = self.broker.connect(window=0)
        receivers = [narrow.receiver(filled(self.client, f"window-{index}", 3), 3) for index in range(2)]
        for index in range(2):
            eventually("at the node", lambda index=index: self.cluster.nodes[0].queue(f"window-{index}")["messages_unacknowledged"] == 3)
        narrow.sync()
        self.assertEqual(narrow.received, 0)
        narrow.window = 1
        for receiver in receivers * 3:
            narrow.flow()
            receiver.receive()

    def test_an_aborted_delivery_is_discarded_and_a_large_one_detaches_its_link(self):
        address = declare(self.client, "sizes")
        sender = self.client.sender(address)
        sender.send(b"\0\x53", more=True)
        sender.transfer(b"", aborted=True)
        self.assertEqual(sender.publish(message(b"1")), ["accepted"])
        self.assertEqual(attempt(lambda: sender.publish(message(bytes(200_000)))), ["detach", "amqp:link:message-size-exceeded"])
        self.assertEqual(bodies(self.client.receiver(address).drain()), [1])

    def test_an_outcome_precedes_the_delivery_of_its_message(self):
        count = 50
        for kind in "classic", "quorum", "stream":
            # The queue's leader is local for one node, and remote for the others.
            for node in self.cluster.nodes:
                address = declare(self.client, f"echo-{kind}-{node.port}", kind)
                client = self.broker.connect(node.port)
                receiver = client.receiver(address, count)
                sender = client.sender(address)
                sent = [sender.send(message(b"")) for _ in range(count)]
                while client.received < count:
                    client.read_frame()
                accepted = set()
                undelivered = iter(sent)
                for frame in client.frames:
                    if frame.kind == "disposition":
                        accepted.update(range(frame.first, (frame.last or frame.first) + 1))
                    elif frame.kind == "transfer":
                        self.assertIn(next(undelivered), accepted, kind)
                receiver.detach()

    def test_a_client_with_an_idle_timeout_gets_heartbeats(self):
        client = self.broker.connect(idle_timeout=100)
        while client.heartbeats < 2:
            client.read_frame()

    def test_credit_and_groups_work_on_a_partitioned_queue(self):
        self.broker.http("PUT", "/api/policies/%2F/tenants", {"pattern": "^partitioned$", "definition": {"message-group-key": "header:tenant"}})
        address = declare(self.client, "partitioned", partitions=long(3))
        eventually("partitioned", lambda: len(self.broker.http("GET", "/api/queues/%2F/partitioned")["partitions"]) == 3)
        self.client.sender(address).publish(*(message(b"%d" % number, application={"tenant": number % 6}) for number in range(12)))
        receiver = self.client.receiver(address)
        received = []
        received += take(receiver, 1)
        receiver.grant(0, echo=True)
        self.assertEqual(self.client.receive("flow", receiver.handle).count, 1)
        received += take(receiver, 5) + receiver.drain()
        self.assertEqual(sorted(bodies(received)), list(range(6)), "one message of each group")
        self.client.settle("accepted", received[0].id, received[-1].id)
        self.assertEqual(sorted(bodies(take(receiver, 6))), list(range(6, 12)))

    def test_delays_and_redrives_keep_the_bare_message(self):
        bare = {"properties": {"subject": "kept", "correlation_id": b"\0"}, "value": [1]}
        declare(self.client, "parked")
        address = declare(self.client, "delayed", dead_letter_exchange="", dead_letter_routing_key="parked")
        self.client.request("PUT", "/exchanges/later", {"type": "x-delayed-message", "arguments": {"x-delayed-type": "fanout"}})
        self.client.request("POST", "/bindings", {"source": "later", "destination_queue": "delayed"})
        self.assertEqual(self.client.sender("/exchanges/later").publish(message(annotations={"x-delay": 1}, **bare)), ["accepted"])
        receiver = self.client.receiver(address)
        (due,) = take(receiver, 1)
        self.client.settle("rejected", due.id)
        eventually("parked", lambda: self.client.request("GET", "/queues/parked")[1]["message_count"])
        self.broker.http("POST", "/api/queues/%2F/parked/redrive", {})
        (redriven,) = take(receiver, 1)
        self.assertEqual([due.bare, redriven.bare, "x-opt-deaths" in redriven.annotations], [message(**bare), message(**bare), False])

    def test_a_schedule_command_is_accepted_whether_or_not_it_matches(self):
        self.client.request("PUT", "/exchanges/timeouts", {"type": "x-delayed-message", "arguments": {"x-delayed-type": "fanout"}})
        sender = self.client.sender("/exchanges/timeouts")
        self.client.request("POST", "/bindings", {"source": "timeouts", "destination_queue": (address := declare(self.client, "timeouts"))[8:]})
        send = lambda name, **annotations: sender.publish(message(name.encode(), annotations=annotations, properties={"message_id": name}))
        outcomes = [send("1", **{"x-delay": 3_600_000}), send("2", **{"x-scheduled": "cancel"}), send("1", **{"x-scheduled": "move", "x-delay": 1})]
        self.assertEqual((outcomes, bodies(take(self.client.receiver(address), 1))), ([["accepted"]] * 3, [1]))

    def test_only_connections_of_this_protocol_have_sessions(self):
        self.broker.channel()
        name = eventually("listed", lambda: next((it["name"] for it in self.broker.http("GET", "/api/connections") if it["protocol"] == "AMQP 0-9-1"), None))
        for connection, status in ((urllib.parse.quote(name), 400), ("missing", 404)):
            with self.assertRaises(urllib.error.HTTPError) as refused:
                self.broker.http("GET", f"/api/connections/{connection}/sessions")
            self.assertEqual(refused.exception.code, status)

    def test_consumers_cannot_add_annotations_that_instruct_the_broker(self):
        address = filled(self.client, "forged", 1)
        for name in ("x-notify", "x-cc", "x-first-death-queue", "x-warren-counts", "CC"):
            receiver = self.client.receiver(address)
            self.client.settle("modified", take(receiver, 1)[0].id, annotations=symbolic({name: "other"}))
            self.assertEqual(attempt(receiver.closed), ["detach", "amqp:not-implemented"], name)

    def test_a_consumer_chooses_the_time_of_the_next_delivery(self):
        receiver = self.client.receiver(filled(self.client, "postponed", 1, delayed_retry_min=long(3_600_000)))
        (received,) = take(receiver, 1)
        for failed in (False, True):
            due = int(time.time() * 1000) + 300
            self.client.settle("modified", received.id, failed=failed, annotations=symbolic({"x-opt-delivery-time": timestamp(due)}))
            (received,) = take(receiver, 1)
            self.assertGreaterEqual(time.time() * 1000, due - 20)
            self.assertEqual(received.header.delivery_count, int(failed))

    def test_sections_in_another_order_are_stored_in_the_standard_order(self):
        address = declare(self.client, "sorted")
        self.assertEqual(self.client.sender(address).publish(message(b"1") + message(properties={"subject": "s"})), ["accepted"])
        self.assertEqual(take(self.client.receiver(address), 1)[0].bare, message(b"1", properties={"subject": "s"}))


class Faults(unittest.TestCase):
    def test_an_alarm_withholds_credit_but_does_not_block_the_connection(self):
        cluster = self.enterContext(Cluster('alarms.memory-high-watermark="1MiB"', nodes=1))
        broker = Broker.of(cluster)
        self.addCleanup(broker.close)
        eventually("in alarm", lambda: "rabbitmq_alarms_memory_used_watermark 1" in cluster.nodes[0].text("/metrics"))
        client = broker.connect()
        address = declare(client, "alarm")
        sender = client.sender(address)
        client.flow(handle=sender.handle, count=0, echo=True)
        self.assertEqual(client.receive("flow", sender.handle).credit, 0)
        self.assertEqual(client.receiver(address).drain(), [])
        sender.transfer(message(b""), id=0, tag=b"")
        self.assertEqual(attempt(sender.closed), ["detach", "amqp:link:transfer-limit-exceeded"])

    def test_annotations_survive_a_failover_and_a_stalled_queue_stops_only_its_link(self):
        cluster = self.enterContext(Cluster())
        broker = Broker.of(cluster)
        (doomed, survivor, _) = cluster.nodes
        self.addCleanup(broker.close)
        broker.http("PUT", "/api/policies/%2F/single", {"pattern": "^stalled$", "definition": {"ha-mode": "nodes", "ha-params": [doomed.name]}})
        local = broker.connect(doomed.port)
        client = broker.connect(survivor.port)
        annotated = filled(local, "annotated", 1, queue_leader_locator="client-local")
        address = declare(local, "stalled", "classic")
        stalled = {size: client.sender(address) for size in (100_000, 1_000_000)}
        self.assertEqual(eventually("in sync", in_sync(doomed, "annotated", 3))["leader"], doomed.name)
        receiver = client.receiver(annotated)
        for annotations in ({"x-opt-a": 1, "x-opt-b": 1}, {"x-opt-b": 2}):
            client.settle("modified", take(receiver, 1)[0].id, failed=True, annotations=symbolic(annotations))
        later = filled(local, "later", 3, queue_leader_locator="client-local")
        eventually("in sync", in_sync(doomed, "later", 3))
        postponing = client.receiver(later)
        tomorrow = symbolic({"x-opt-delivery-time": timestamp(int(time.time() + 86_400) * 1000)})
        for failed in (False, True):
            client.settle("modified", take(postponing, 1)[0].id, failed=failed, annotations=tomorrow)
        postponing.detach()
        take(receiver, 1)
        receiver.detach()
        doomed.kill()

        # Each link sends all that its credit allows. 17 of the large messages would exceed the connection's publish budget.
        for size, sender in stalled.items():
            sender.await_credit()
            while sender.limit > sender.count:
                while sender.limit > sender.count:
                    sender.send(message(bytes(size)))
                client.flow(handle=sender.handle, count=sender.count, echo=True)
                client.sync()
                flows = [it for it in client.frames if it.kind == "flow" and it.handle == sender.handle]
                sender.limit = flows[-1].count + flows[-1].credit
                self.assertLess(sender.count * size, 8 << 20)
        self.assertEqual(client.sender(annotated).publish(message(b"1")), ["accepted"])
        first, second = take(client.receiver(annotated), 2)
        self.assertEqual([first.annotations["x-opt-a"], first.annotations["x-opt-b"], "x-opt-a" in second.annotations], [1, 2, False])
        self.assertEqual(bodies(client.receiver(later).drain()), [2], "the requested delays survive")
