"""Fetch sessions, with raw requests. Partitions that a session does not name still follow every change."""

import concurrent.futures
import unittest

from confluent_kafka import Producer
from tests.kafka import wire
from tests.kafka.differential.codec import Codec
from tests.kafka.harness import KafkaCluster
from tests.support.cluster import TIMEOUT, eventually

LONG_WAIT = 30_000


class Fetcher(wire.Client):
    """Fetches from one topic, and keeps the session's ID and its next epoch."""

    def __init__(self, address: str, topic: str, **defaults):
        super().__init__(address)
        self.topic = topic
        self.defaults = defaults
        self.session_id = 0
        self.epoch = 0

    def request(self, name: str, version: int, fields: dict) -> dict:
        codec = Codec(name, version)
        frame = codec.request(fields)
        self.socket.sendall(len(frame).to_bytes(4) + frame)
        return codec.response(bytes(4) + self.receive()[1])

    def log_in(self, user: str) -> None:
        self.request("SaslHandshake", 1, {"mechanism": "PLAIN"})
        assert self.request("SaslAuthenticate", 1, {"auth_bytes": f"\0{user}\0secret".encode()})["error_code"] == "NONE"

    def raw(self, offsets: dict[int, int] | None = None, forget: tuple = (), version: int = 12, **fields) -> dict:
        partitions = [{"partition": index, "fetch_offset": offset, "partition_max_bytes": 1 << 20}
                      for index, offset in (offsets or {}).items()]
        return self.request("Fetch", version, {
            "session_id": self.session_id, "session_epoch": self.epoch, "min_bytes": 1,
            "topics": [{"topic": self.topic, "partitions": partitions}] * bool(partitions),
            "forgotten_topics_data": [{"topic": self.topic, "partitions": list(forget)}] * bool(forget),
        } | self.defaults | fields)

    def next(self, *arguments, **fields) -> dict:
        """By partition: the error, or the start, the stable offset, the end and the offsets of the records."""
        response = self.raw(*arguments, **fields)
        assert response["error_code"] == "NONE", response
        self.session_id = response["session_id"]
        self.epoch += 1
        return {it["partition_index"]: it["error_code"] if it["error_code"] != "NONE" else (
            it["log_start_offset"], it["last_stable_offset"], it["high_watermark"],
            [record["offset"] for batch in it["records"] for record in batch["records"]],
        ) for topic in response["responses"] for it in topic["partitions"]}

    def news(self) -> dict:
        return eventually("reported", self.next)


EMPTY = (0, 0, 0, [])


class Sessions(unittest.TestCase):
    @classmethod
    def setUpClass(cls):
        cls.cluster = cls.enterClassContext(KafkaCluster())

    def open(self, topic: str, partitions: int = 3, user: str | None = None, **defaults) -> Fetcher:
        """Creates a topic, and a session with all of its partitions on the node that leads the first."""
        self.cluster.create(topic, partitions)
        self.address = self.cluster.address(self.cluster.leader(topic))
        fetcher = self.enterContext(Fetcher(self.address, topic, **defaults))
        if user:
            fetcher.log_in(user)
        self.assertEqual(fetcher.next(dict.fromkeys(range(partitions), 0)), dict.fromkeys(range(partitions), EMPTY))
        return fetcher

    def produce(self, topic: str, partition: int) -> None:
        self.cluster.produce(topic, [{"value": b"v", "partition": partition}])

    def test_a_response_has_only_the_partitions_with_news(self):
        fetcher = self.open("news")
        self.assertGreater(fetcher.session_id, 0)
        self.assertEqual(fetcher.next(), {})
        with concurrent.futures.ThreadPoolExecutor() as pool:
            waiting = pool.submit(fetcher.next, max_wait_ms=LONG_WAIT)
            self.produce("news", 1)
            self.assertEqual(waiting.result(), {1: (0, 1, 1, [0])})
        self.assertEqual(fetcher.next(), {1: (0, 1, 1, [0])}, "the offset has not advanced")
        self.assertEqual(fetcher.next({1: 1}), {})
        self.assertEqual(fetcher.next({1: 0}), {1: (0, 1, 1, [0])})
        self.assertEqual(fetcher.next(forget=(1,)), {})
        self.produce("news", 1)
        self.produce("news", 0)
        self.assertEqual(fetcher.news(), {0: (0, 1, 1, [0])})
        self.assertEqual(fetcher.next({0: 1, 1: 1}), {1: (0, 2, 2, [1])})
        self.assertEqual(fetcher.next({1: 2}), {})
        self.assertEqual(fetcher.delete_records("news", 1), [1, 0])
        self.assertEqual(fetcher.news(), {0: (1, 1, 1, [])})
        errors = {0: "OFFSET_OUT_OF_RANGE", 7: "UNKNOWN_TOPIC_OR_PARTITION"}
        self.assertEqual([fetcher.next({0: 0, 7: 0}), fetcher.next()], [errors, errors])

    def test_a_session_checks_its_requests_until_it_is_closed(self):
        fetcher = self.open("epochs")
        for fields, error in [({"session_epoch": 2}, "INVALID_FETCH_SESSION_EPOCH"),
                              ({"session_id": fetcher.session_id ^ 1}, "FETCH_SESSION_ID_NOT_FOUND"),
                              ({"version": 13}, "FETCH_SESSION_TOPIC_ID_ERROR")]:
            response = fetcher.raw(**fields)
            self.assertEqual([response[it] for it in ("error_code", "session_id", "responses")], [error, 0, []])
        self.assertEqual(fetcher.next(), {})
        for close in ({"forget": (0, 1, 2)}, {"session_epoch": -1}):
            self.assertEqual(fetcher.raw(**close)["session_id"], 0)
            self.assertEqual(fetcher.raw()["error_code"], "FETCH_SESSION_ID_NOT_FOUND")
            self.assertEqual(len(fetcher.next({0: 0, 1: 0, 2: 0}, session_epoch=0)), 3)
            fetcher.epoch = 1

    def test_partitions_take_turns_in_small_responses(self):
        fetcher = self.open("turns")
        offsets = {}
        for partition in (0, 1, 2) * 2:
            self.produce("turns", partition)
        fetcher.epoch = 0
        served = []
        changed = dict.fromkeys(range(3), 0)
        for _ in range(6):
            changed = {index: it[3][-1] + 1 for index, it in fetcher.next(changed, max_bytes=1).items() if it[3]}
            served += changed
            offsets |= changed
        self.assertEqual((set(served[:4]), offsets), ({0, 1, 2}, dict.fromkeys(range(3), 2)))

    def test_read_committed_reports_an_open_transaction_and_returns_its_records_after_the_commit(self):
        fetcher = self.open("isolated", isolation_level=1)
        producer = Producer(self.cluster.config({"transactional.id": "isolated"}))
        producer.init_transactions(TIMEOUT)
        producer.begin_transaction()
        producer.produce("isolated", b"v", partition=2)
        producer.flush(TIMEOUT)
        self.assertEqual(fetcher.news(), {2: (0, 0, 1, [])})
        producer.commit_transaction(TIMEOUT)
        self.assertEqual(fetcher.next(max_wait_ms=LONG_WAIT), {2: (0, 2, 2, [0, 1])})

    def test_a_session_is_private_and_bounded(self):
        fetcher = self.open("bounded")
        other = self.enterContext(Fetcher(self.address, "bounded"))
        self.assertEqual(other.raw(session_id=fetcher.session_id, session_epoch=1)["error_code"], "FETCH_SESSION_ID_NOT_FOUND")
        too_many = dict.fromkeys(range(20_001), 0)
        self.assertEqual(fetcher.raw(too_many)["error_code"], "FETCH_SESSION_ID_NOT_FOUND")
        self.assertEqual((len(other.next(too_many)), other.session_id), (len(too_many), 0))

    def test_permissions_and_deletions_apply_to_idle_partitions(self):
        self.cluster.add_user("reader")
        fetcher = self.open("guarded", user="reader")
        self.cluster.add_user("reader", read="guarded-[01]")
        self.assertEqual(fetcher.next(), {2: "TOPIC_AUTHORIZATION_FAILED"})
        self.cluster.add_user("reader")
        self.assertEqual([fetcher.next(), fetcher.next()], [{2: EMPTY}, {}])
        self.cluster.admin.delete_topics(["guarded"])["guarded"].result()
        self.assertEqual(fetcher.next(), dict.fromkeys(range(3), "UNKNOWN_TOPIC_OR_PARTITION"))
        self.cluster.create("guarded", 3)
        self.produce("guarded", 1)
        self.assertEqual(fetcher.next(), {0: EMPTY, 1: (0, 1, 1, [0]), 2: EMPTY})

    def test_a_client_without_a_session_gets_all_partitions_with_their_current_bounds(self):
        fetcher = self.open("plain", max_wait_ms=10)
        fetch = lambda offsets: fetcher.next(offsets, session_epoch=-1)
        self.assertEqual((fetch({0: 0, 1: 0}), fetcher.session_id), ({0: EMPTY, 1: EMPTY}, 0))
        self.produce("plain", 0)
        self.assertEqual(fetch({0: 0, 1: 0, 2: 0}), {0: (0, 1, 1, [0]), 1: EMPTY, 2: EMPTY})
        self.assertEqual(fetch({2: 0, 0: 1}), {2: EMPTY, 0: (0, 1, 1, [])})

    def test_z_a_session_continues_when_a_leader_on_another_node_is_killed(self):
        """It runs last, because the node stays down."""
        self.cluster.create("failover")
        leader = self.cluster.leader("failover")
        address = self.cluster.address(self.cluster.others(leader)[0])
        fetcher = self.enterContext(Fetcher(address, "failover"))
        producer = self.enterContext(wire.Client(address))
        self.assertEqual(fetcher.next({0: 0}), {0: EMPTY})
        leader.kill()
        self.assertEqual(producer.produce("failover", wire.batch(wire.record(0)))[0], 0)
        eventually("fetched", lambda: fetcher.next(max_wait_ms=LONG_WAIT) == {0: (0, 1, 1, [0])})
