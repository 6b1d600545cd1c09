"""The requests of consoles, exporters and operators on three nodes, and the renewal of access tokens."""

import base64
import hashlib
import pathlib
import random
import shutil
import struct
import tempfile
import time
import unittest

from confluent_kafka import Producer
from tests.kafka.differential.codec import Codec
from tests.kafka.differential.program import errors
from tests.kafka.harness import KafkaCluster
from tests.kafka.wire import Client, batch, record
from tests.support.cluster import LONG_LEASE, TIMEOUT, eventually, retry_with_longer_timers
from tests.support.tokens import token, trust_tokens

MECHANISMS = 'kafka.mechanisms=["PLAIN", "SCRAM-SHA-256", "OAUTHBEARER", "ANONYMOUS"]'


def send(client: Client, api: str, version: int, **fields) -> Codec:
    codec = Codec(api, version)
    request = codec.request(fields)
    client.socket.sendall(struct.pack(">i", len(request)) + request)
    return codec


def receive(client: Client, codec: Codec) -> dict:
    return codec.response(bytes(4) + client.receive()[1])


def call(client: Client, api: str, version: int, **fields) -> dict:
    return receive(client, send(client, api, version, **fields))


def authenticate(client: Client, secret: str, user: str = "") -> dict:
    assert not errors(call(client, "SaslHandshake", 1, mechanism="PLAIN"))
    return call(client, "SaslAuthenticate", 2, auth_bytes=f"\0{user}\0{secret}".encode())


class Tools(unittest.TestCase):
    @classmethod
    def setUpClass(cls):
        trust = trust_tokens(pathlib.Path(cls.enterClassContext(tempfile.TemporaryDirectory())))
        cls.cluster = cls.enterClassContext(KafkaCluster(MECHANISMS, trust, LONG_LEASE))
        cls.cluster.add_user("app")
        cls.cluster.put("/api/vhosts/other", {})

    def client(self, node: int = 0, *login: str) -> Client:
        client = self.enterContext(Client(self.cluster.address(self.cluster.nodes[node])))
        if login:
            self.assertEqual(errors(authenticate(client, *login)), set())
        return client

    def test_each_node_reports_the_size_of_its_own_replicas(self):
        clients = [self.client(node) for node in range(3)]
        self.cluster.create("sized", 2)
        self.assertEqual(clients[0].create("single", replicas=1), 0)
        values = [{"value": random.randbytes(10_000), "partition": 1} for _ in range(50)]
        self.cluster.produce("sized", values)

        def directory(client: Client, topics=None) -> dict:
            (only,) = call(client, "DescribeLogDirs", 4, topics=topics)["results"]
            return only | {"sizes": {(topic["name"], it["partition_index"]): it["partition_size"]
                                     for topic in only["topics"] for it in topic["partitions"]}}

        def move(client: Client, path: str) -> set:
            return errors(call(client, "AlterReplicaLogDirs", 2, dirs=[{"path": path, "topics": [{"name": "single", "partitions": [0]}]}]))

        for node, client in zip(self.cluster.nodes, clients, strict=True):
            eventually("measured", lambda: 500_000 < directory(client)["sizes"]["sized", 1] < 550_000)
            found = directory(client)
            holds_single = node is self.cluster.leader("single")
            self.assertTrue(pathlib.Path(found["log_dir"]).is_relative_to(node.directory), found)
            self.assertEqual(found["total_bytes"], shutil.disk_usage(node.directory).total)
            self.assertEqual((found["sizes"]["sized", 0], ("single", 0) in found["sizes"]), (0, holds_single))
            self.assertEqual(move(client, found["log_dir"]), set() if holds_single else {"REPLICA_NOT_AVAILABLE"})
            self.assertEqual(move(client, "/other"), {"LOG_DIR_NOT_FOUND"})
        found = directory(self.client(0, "secret", "app"), [{"topic": "sized", "partitions": [1, 2]}])
        self.assertEqual((list(found["sizes"]), found["total_bytes"], found["usable_bytes"]), ([("sized", 1)], -1, -1))

    def test_an_open_transaction_is_found_through_its_partition(self):
        """Flink's sink finds the transactions to abort in this way."""
        self.cluster.create("sink")
        self.cluster.produce("sink", [{"value": "before"}])
        producer = Producer(self.cluster.config({"transactional.id": "sink-0"}))
        producer.init_transactions(TIMEOUT)
        producer.begin_transaction()
        for value in "abc":
            producer.produce("sink", value)
        self.assertEqual(producer.flush(TIMEOUT), 0)
        clients = [self.client(node) for node in range(3)]

        def described(client: Client) -> dict:
            response = call(client, "DescribeProducers", 0, topics=[{"name": "sink", "partition_indexes": [0]}])
            (only,) = response["topics"][0]["partitions"][0]["active_producers"]
            return only

        for found in map(described, clients):
            self.assertEqual((found["last_sequence"], found["current_txn_start_offset"]), (2, 1))
        listed = [call(client, "ListTransactions", 1, state_filters=["Ongoing"], producer_id_filters=[found["producer_id"]])
                  for client in clients]
        self.assertEqual([it["transactional_id"] for response in listed for it in response["transaction_states"]], ["sink-0"])
        producer.abort_transaction(TIMEOUT)
        eventually("aborted", lambda: described(clients[0])["current_txn_start_offset"] == -1)

    def test_a_producer_byte_rate_is_the_users_quota(self):
        admin = self.client(1)
        user = [{"entity_type": "user", "entity_name": "limited"}]
        self.cluster.add_user("limited")
        self.cluster.put("/api/user-limits/limited", {"max-connections": 9})
        self.cluster.create("throttled")
        limits = lambda: self.cluster.nodes[2].get("/api/user-limits/limited")[0]["value"]
        described = lambda client: call(client, "DescribeClientQuotas", 1)["entries"]
        rate = {"key": "producer_byte_rate", "value": 1000}
        other = {"key": "consumer_byte_rate", "value": 5}

        def alter(*operations, entity=user, client=admin, **more) -> set:
            return errors(call(client, "AlterClientQuotas", 1, entries=[{"entity": entity, "ops": operations}], **more))

        self.assertEqual(alter(rate, other), {"INVALID_REQUEST"})
        for entity in ([{"entity_type": "user"}], [*user, {"entity_type": "client-id", "entity_name": "c"}]):
            self.assertEqual(alter(rate, entity=entity), {"INVALID_REQUEST"})
        self.assertEqual(alter(rate, entity=[{"entity_type": "user", "entity_name": "missing"}]), {"RESOURCE_NOT_FOUND"})
        self.assertEqual((alter(rate, validate_only=True), limits()), (set(), {"max-connections": 9}))
        self.assertEqual((alter(rate, other | {"remove": True}), limits()), (set(), {"max-connections": 9, "max-publish-byte-rate": 1000}))
        self.assertIn('Kafka AlterClientQuotas "limited"', self.cluster.nodes[1].log())

        limited = self.client(2, "secret", "limited")
        entries = [{"entity": user, "values": [rate]}]
        self.assertEqual([described(it) for it in (admin, limited, self.client(0, "secret", "app"))], [entries, entries, []])
        self.assertEqual(alter(rate | {"remove": True}, client=limited), {"CLUSTER_AUTHORIZATION_FAILED"})
        data = [{"name": "throttled", "partition_data": [{"index": 0, "records": batch(record(0, bytes(2000)))}]}]
        eventually("throttled", lambda: call(limited, "Produce", 9, acks=-1, timeout_ms=30_000, topic_data=data)["throttle_time_ms"])
        self.assertEqual((alter(rate | {"remove": True}), limits(), described(admin)), (set(), {"max-connections": 9}, []))

    def test_the_quorum_is_the_catalogs_raft_group(self):
        def agrees() -> bool:
            leader = next(it["name"] for it in self.cluster.nodes[0].get("/api/nodes")["nodes"] if it["raft"] == "leader")
            port = self.cluster.named(leader.split("@")[-1]).listener("kafka")
            with Client(f"127.0.0.1:{port}") as client:
                brokers = {it["port"]: it["node_id"] for it in call(client, "Metadata", 12, topics=[])["brokers"]}
                response = call(client, "DescribeQuorum", 2, topics=[{"topic_name": "__cluster_metadata", "partitions": [{}]}])
            (quorum,) = response["topics"][0]["partitions"]
            ends = {it["replica_id"]: it["log_end_offset"] for it in quorum["current_voters"]}
            return quorum["leader_id"] == brokers[port] and ends == dict.fromkeys(brokers.values(), quorum["high_watermark"])

        eventually("described", agrees)

    def test_scram_credentials_are_those_of_internal_users(self):
        self.cluster.put("/api/users/imported", {"password_hash": "", "tags": ""})
        described = self.cluster.admin.describe_user_scram_credentials().result(TIMEOUT)
        self.assertEqual([(it.mechanism.name, it.iterations) for it in described["app"].scram_credential_infos],
                         [("SCRAM_SHA_256", 4096), ("SCRAM_SHA_512", 4096)])
        self.assertNotIn("imported", described)

    def test_an_imported_password_gets_verifiers_once(self):
        node = self.cluster.nodes[0]

        def stored_after_import() -> str:
            node.put("/api/definitions", {"users": [{"name": "listed", "password": "secret", "tags": []}]}, "POST")
            return next(user["password_hash"] for user in node.get("/api/definitions")["users"] if user["name"] == "listed")

        # RabbitMQ's hash of the same password, which has no verifiers.
        hashed = base64.b64encode(b"salt" + hashlib.sha256(b"saltsecret").digest()).decode()
        node.put("/api/users/listed", {"password_hash": hashed, "tags": ""})
        first = stored_after_import()
        eventually("described", lambda: "listed" in self.cluster.admin.describe_user_scram_credentials().result(TIMEOUT))
        self.assertEqual(stored_after_import(), first)

    def test_reauthentication_replaces_the_lifetime_and_the_permissions(self):
        self.cluster.create("renewed")
        client = self.client()
        expires = int(time.time()) + 1000
        first = authenticate(client, token("shop", "rabbitmq.write:*/*", expires))
        self.assertAlmostEqual(first["session_lifetime_ms"], 1_000_000, delta=TIMEOUT * 1000)
        self.assertEqual(client.create("forbidden"), 29)
        # The requests around the exchange are pipelined.
        produce = {"acks": -1, "timeout_ms": 30_000, "topic_data": [
            {"name": "renewed", "partition_data": [{"index": 0, "records": batch(record(0))}]}]}
        sent = [send(client, "Produce", 9, **produce), send(client, "SaslHandshake", 1, mechanism="PLAIN"),
                send(client, "SaslAuthenticate", 2, auth_bytes=f"\0\0{token('shop', expires=expires + 1000)}".encode()),
                send(client, "Produce", 9, **produce)]
        responses = [receive(client, codec) for codec in sent]
        self.assertEqual(list(map(errors, responses)), [set(), set(), set(), {"TOPIC_AUTHORIZATION_FAILED"}])
        self.assertAlmostEqual(responses[2]["session_lifetime_ms"], 2_000_000, delta=TIMEOUT * 1000)
        self.assertEqual(client.create("permitted"), 0)

    def test_a_failed_reauthentication_closes_the_connection(self):
        attempts = [(token("other"),), (token("shop", expires=1),), (token("shop", "rabbitmq.read:other/*"),),
                    (token("shop"), "other:shop"), ("guest", "guest")]
        for attempt in attempts:
            client = self.client(0, token("shop"))
            self.assertEqual(errors(authenticate(client, *attempt)), {"SASL_AUTHENTICATION_FAILED"}, attempt)
            self.assertRaises(ConnectionError, client.receive)
        client = self.client(0, token("shop"))
        self.assertEqual(errors(call(client, "SaslHandshake", 1, mechanism="OAUTHBEARER")), {"UNSUPPORTED_SASL_MECHANISM"})
        self.assertRaises(ConnectionError, client.receive)
        client = self.client()
        self.assertEqual(authenticate(client, "secret", "app")["session_lifetime_ms"], 0)
        self.assertEqual(errors(call(client, "SaslHandshake", 1, mechanism="PLAIN")), {"ILLEGAL_SASL_STATE"})

    def test_librdkafka_keeps_its_connection_beyond_its_first_token(self):
        scope = "rabbitmq.configure:other/* rabbitmq.write:other/*"
        self.assertEqual(self.client(0, token("admin", scope), "other:").create("events"), 0)
        retry_with_longer_timers(lambda pace: self.outlive_a_token(scope, 6 * pace))

    def outlive_a_token(self, scope: str, seconds: int):
        issued = []
        user = f"renewing-{seconds}"

        def issue(_) -> tuple:
            issued.append(int(time.time()) + (600 if issued else seconds))
            return token(user, scope, issued[-1]), issued[-1], user, {"vhost": "other"}

        def connections() -> set[str]:
            return {it["name"] for it in self.cluster.nodes[0].get("/api/vhosts/other/connections") if it["user"] == user}

        def produce() -> bool:
            producer.produce("events", "x", on_delivery=lambda error, _: reports.append(error))
            return producer.flush(TIMEOUT) == 0

        reports = []
        problems = []
        producer = Producer(self.cluster.config({"security.protocol": "SASL_PLAINTEXT", "sasl.mechanism": "OAUTHBEARER",
                                                 "oauth_cb": issue, "error_cb": problems.append}))
        before = eventually("connected", lambda: produce() and connections())
        eventually("expired", lambda: produce() and time.time() > issued[0] + 0.5, seconds + TIMEOUT)
        self.assertEqual((set(reports), problems), ({None}, []))
        self.assertTrue(connections() & before)
