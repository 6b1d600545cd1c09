"""`deprecated_features.permit.* = false` on a real node."""

import base64
import json
import urllib.request

import pika
from tests.amqp10.cases import declare
from tests.amqp10.wire import Client, Closed, Described, symbolic
from tests.ctl.fixtures import NodeTest
from tests.support.cluster import eventually

FEATURES = ["amqp_address_v1", "amqp_filter_set_bug", "classic_queue_mirroring", "global_qos", "queue_master_locator",
            "transient_nonexcl_queues"]


class DeniedFeatures(NodeTest):
    def test_denied_features_are_refused(self):
        self.configure("\n".join(f"deprecated_features.permit.{name} = false" for name in FEATURES))
        self.start()
        self.assertEqual(self.ctl("list_deprecated_features", "name").split(), FEATURES)
        self.check_queues()
        self.check_prefetch()
        self.check_amqp10()
        for key, value in (("ha-mode", "all"), ("queue-master-locator", "client-local")):
            ended = self.target.run(["rabbitmqctl", "set_policy", "p", ".*", json.dumps({key: value})])
            self.assertIn(f"use of deprecated {key} argument is not permitted", ended.stderr)
        url = f"http://127.0.0.1:{self.port('http')}/api/aliveness-test/%2F"
        request = urllib.request.Request(url, headers={"Authorization": f"Basic {base64.b64encode(b'guest:guest').decode()}"})
        with urllib.request.urlopen(request) as response:
            self.assertEqual(json.load(response), {"status": "ok"})

    def check_queues(self):
        self.connect().channel().queue_declare("", exclusive=True)
        for feature, options in (("transient_nonexcl_queues", {}),
                                 ("queue_master_locator", {"durable": True, "arguments": {"x-queue-master-locator": "client-local"}})):
            with self.assertRaisesRegex(pika.exceptions.ConnectionClosedByBroker, f"541.*Feature `{feature}` is deprecated"):
                self.connect().channel().queue_declare("refused", **options)

    def check_prefetch(self):
        connection = self.connect()
        received = []
        channel = connection.channel()
        channel.confirm_delivery()
        channel.queue_declare("jobs", durable=True)
        channel.basic_qos(prefetch_count=1, global_qos=True)
        for _ in range(3):
            channel.basic_publish("", "jobs", b"job")
        for _ in range(2):
            channel.basic_consume("jobs", lambda *delivery: received.append(delivery))
        eventually("a delivery for each consumer", lambda: connection.process_data_events(0.05) or len(received) >= 2)
        self.assertEqual(channel.queue_declare("jobs", passive=True).method.message_count, 1)

    def check_amqp10(self):
        client = Client(self.port("amqp"))
        stream = declare(client, "log", "stream")
        name = "rabbitmq:stream-offset-spec"
        for value, is_applied in ((Described(name, "first"), True), ("first", False)):
            source = client.receiver(stream, filter=symbolic({name: value})).attach.source
            self.assertEqual(bool(source.filter), is_applied)
        for attach, address in ((client.sender, "/queue/jobs"), (client.receiver, "jobs")):
            with self.assertRaises(Closed) as closed:
                attach(address)
            self.assertIn("amqp_address_v1_not_permitted", closed.exception.description)
