"""Quotas hold back one tenant's publishers in every protocol. Times are only lower bounds, so load cannot fail a test."""

import concurrent.futures
import json
import subprocess
import time
import unittest
import urllib.error

import pika
from tests.kafka.harness import KafkaCluster
from tests.kafka.test_stream_clients import stream
from tests.kafka.wire import Client, batch, record
from tests.support.cluster import TIMEOUT, WARREN, eventually

LISTENERS = [f"{protocol}.listen=127.0.0.1:0" for protocol in ("stream", "mqtt", "stomp")]
PUBLISH = {"routing_key": "q", "payload": "x", "payload_encoding": "string", "properties": {}}


class Quotas(unittest.TestCase):
    @classmethod
    def setUpClass(cls):
        cls.cluster = cls.enterClassContext(KafkaCluster(*LISTENERS))
        cls.node = cls.cluster.nodes[0]
        cls.cluster.put("/api/vhosts/other", {})

    def limit(self, limits, path="/api/vhost-limits/%2F"):
        self.cluster.put(path, limits)
        self.addCleanup(self.cluster.put, path, dict.fromkeys(limits, -1))
        self.await_usage(lambda usage: set(usage) == set(limits), path)

    def await_usage(self, holds, path="/api/vhost-limits/%2F"):
        for node in self.cluster.nodes:
            eventually("measured", lambda node=node: holds(node.get(path)[0].get("usage", {})))

    def channel(self, node=0, vhost="/", user="guest"):
        credentials = pika.PlainCredentials(user, "guest")
        return self.enterContext(self.cluster.nodes[node].channel(confirm=True, virtual_host=vhost, credentials=credentials))

    def bench(self, protocol, messages, *options, node=0):
        node = self.cluster.nodes[node]
        amqp = node.uri
        uri = f"{protocol}://guest:guest@{self.cluster.address(node, protocol)}" if protocol in ("mqtt", "stomp") else amqp
        options += ("--declare-uri", amqp) if protocol == "stomp" else ()
        command = [WARREN, "bench", "--json", "--protocol", protocol, "--uri", uri,
                   "--queue-prefix", f"{protocol}-{node.name}", "--messages", str(messages), *options]
        subprocess.run(command, check=True, stdout=subprocess.DEVNULL)

    def assert_takes(self, seconds, work):
        start = time.monotonic()
        work()
        self.assertGreater(time.monotonic() - start, seconds)

    def test_a_rate_delays_each_protocol_and_loses_nothing(self):
        self.cluster.create("rated")
        client = stream.Client(int(self.cluster.address(self.node, "stream").rsplit(":", 1)[1]))
        self.addCleanup(client.close)
        client.code("declare_publisher", stream.u8(0), "", "rated")
        self.limit({"max-publish-rate": 500})
        for protocol in "amqp091", "amqp10", "stomp", "mqtt":
            with self.subTest(protocol):
                self.assert_takes(1.5, lambda protocol=protocol: self.bench(protocol, 1500, "--size", "100"))
        entries = [(number, stream.entry(stream.data(b"x"))) for number in range(50)]
        self.assert_takes(1.5, lambda: [client.publish(0, entries) for _ in range(30)])
        records = [{"value": b"x"}] * 1500
        self.assert_takes(1.5, lambda: self.cluster.produce("rated", records, {"batch.num.messages": 50}))
        self.assertEqual(len(self.cluster.consume("rated", 3000)), 3000)

    def test_nodes_share_a_byte_rate(self):
        self.limit({"max-publish-byte-rate": 600_000})
        # Each node alone would need less than three seconds.
        with concurrent.futures.ThreadPoolExecutor() as pool:
            self.assert_takes(4, lambda: list(pool.map(lambda node: self.bench("amqp091", 1600, node=node), range(3))))

    def test_kafka_and_http_report_the_wait(self):
        self.cluster.create("throttled")
        self.limit({"max-publish-rate": 1})
        with Client(self.cluster.address(self.node)) as client:
            response = client.call(0, 8, Client.produce_request("throttled", batch(*map(record, range(1000)))))
        self.assertEqual(int.from_bytes(response[-4:], "big"), 10_000)
        with self.assertRaises(urllib.error.HTTPError) as refused:
            self.cluster.put("/api/exchanges/%2F/amq.default/publish", PUBLISH, "POST")
        self.assertEqual((refused.exception.code, "Retry-After" in refused.exception.headers), (429, True))

    def test_a_user_is_blocked_in_all_vhosts_until_the_limit_is_raised(self):
        self.cluster.put("/api/users/capped", {"password": "guest", "tags": ""})
        self.cluster.put("/api/permissions/other/capped", {"configure": ".*", "write": ".*", "read": ".*"})
        self.limit({"max-publish-rate": 0}, "/api/user-limits/capped")
        channel = self.channel(1, "other", "capped")
        reasons = []
        channel.queue_declare("capped", durable=True)
        unconfirmed = channel.connection.channel()
        channel.connection.add_on_connection_blocked_callback(lambda _, frame: reasons.append(frame.method.reason))
        unconfirmed.basic_publish("", "capped", b"held")
        eventually("blocked", lambda: channel.connection.process_data_events() or reasons)
        self.assertEqual(reasons, ["user 'capped' has reached its quota max-publish-rate"])
        other = self.channel(1, "other")
        other.basic_publish("", "capped", b"first")
        self.cluster.put("/api/user-limits/capped", {"max-publish-rate": 100})
        deliveries = other.consume("capped", auto_ack=True, inactivity_timeout=TIMEOUT)
        self.assertEqual([next(deliveries)[2] for _ in range(2)], [b"first", b"held"])


class StoredBytes(unittest.TestCase):
    def test_a_full_vhost_blocks_its_publishers_across_a_failover_until_it_is_consumed(self):
        cluster = self.enterContext(KafkaCluster())
        cluster.put("/api/vhosts/full", {})
        cluster.put("/api/definitions", {"vhosts": [{"name": "full", "limits": {"max-stored-bytes": 100_000}}]}, "POST")
        leader = cluster.nodes[0]
        survivor = cluster.nodes[1]
        usage = lambda: survivor.get("/api/vhost-limits/full")[0].get("usage", {}).get("max-stored-bytes", -1)
        eventually("in force", lambda: usage() == 0)
        with pika.BlockingConnection(leader.parameters(virtual_host="full")) as connection:
            channel = connection.channel()
            channel.queue_declare("q", durable=True, arguments={"x-queue-type": "quorum", "x-queue-leader-locator": "client-local"})
            channel.confirm_delivery()
            # Headers count too.
            channel.basic_publish("", "q", b"", pika.BasicProperties(headers={"padding": "x" * 101_000}))
        eventually("full", lambda: usage() > 100_000)
        leader.kill()
        eventually("led", lambda: survivor.get("/api/queues/full/q").get("leader", leader.name).split("@")[-1] != leader.name)
        channels = [self.enterContext(pika.BlockingConnection(survivor.parameters(virtual_host=vhost))).channel()
                    for vhost in ("full", "full", "/")]
        publisher, consumer, neighbour = channels
        eventually("taken over", lambda: consumer.queue_declare("q", passive=True).method.message_count == 1)
        self.assertIn('warren_quota_limit{vhost="full",limit="max-stored-bytes"} 100000', survivor.text("/metrics"))
        self.assertIn("max-stored-bytes", json.dumps(survivor.get("/api/definitions")))
        notices = []
        publisher.connection.add_on_connection_blocked_callback(lambda *_: notices.append("blocked"))
        publisher.connection.add_on_connection_unblocked_callback(lambda *_: notices.append("unblocked"))
        # The old leader's last report stays in gossip for a moment, and the new one's may follow after a gap.
        eventually("blocked", lambda: publisher.basic_publish("", "q", b"held") or publisher.connection.process_data_events() or notices)
        neighbour.queue_declare("q", durable=True, exclusive=True)
        neighbour.confirm_delivery()
        neighbour.basic_publish("", "q", b"unaffected")
        deliveries = consumer.consume("q", auto_ack=True, inactivity_timeout=TIMEOUT)
        self.assertEqual([next(deliveries)[2] for _ in range(2)], [b"", b"held"])
        eventually("unblocked", lambda: publisher.connection.process_data_events() or notices[-1] == "unblocked")
