"""Clients see the same state after a restore or a takeover as before it.

Each case fills a queue and observes it. An observation that changes the queue is made at a twin of the original.
"""

import contextlib
import dataclasses
import functools
import struct
import tempfile
import time
import unittest
from collections.abc import Callable

import pika
from tests.kafka import wire
from tests.kafka.harness import KafkaCluster, read_to_end
from tests.kafka.test_offsets import alter, offsets
from tests.kafka.wire import string
from tests.support.cluster import LONG_LEASE, NotYet, eventually

HOUR = 3_600_000
EARLIEST = -2
LATEST = -1
IMPORT_RECORDS = 22000


class Site(KafkaCluster):
    """A cluster of one node, with the operations of the cases."""

    def __init__(self, name: str):
        super().__init__(f"cluster.name={name}", LONG_LEASE, nodes=1)
        self.node = self.nodes[0]

    @functools.cached_property
    def channel(self):
        channel = pika.BlockingConnection(self.node.parameters(heartbeat=0)).channel()
        channel.confirm_delivery()
        return channel

    def declare(self, queue: str, **arguments) -> None:
        self.channel.queue_declare(queue, durable=True, arguments={"x-" + name.replace("_", "-"): it for name, it in arguments.items()})

    def send(self, queue: str, *bodies: str, exchange: str = "", **properties) -> bool:
        """Whether the messages are confirmed."""
        with contextlib.suppress(pika.exceptions.NackError):
            for body in bodies:
                self.channel.basic_publish(exchange, queue, body, pika.BasicProperties(**properties))
            return True
        return False

    def get(self, queue: str) -> int:
        return self.channel.basic_get(queue)[0].delivery_tag

    def requeue(self, queue: str, times: int) -> None:
        for _ in range(times):
            self.channel.basic_nack(self.get(queue))
        self.channel.queue_declare(queue, passive=True)

    def drain(self, queue: str, header: str = "") -> list:
        """The bodies of the ready messages, each with the value of a header."""
        found = iter(lambda: self.channel.basic_get(queue, auto_ack=True), (None,) * 3)
        return [(body.decode(), (properties.headers or {}).get(header)) for _, properties, body in found]

    def size(self, queue: str) -> int:
        self.channel.queue_declare(queue, passive=True)
        row = self.node.queue(queue)
        return row["ready"] + row["unacked"]

    def records(self, topic: str) -> list:
        """The offset, timestamp, key and value of each record."""
        return [(it.offset(), it.timestamp()[1], it.key(), it.value()) for it in read_to_end(self.config(), topic)]

    def queues(self) -> set:
        """Without the coordinator's stream, which belongs to its site."""
        return {row["name"] for row in self.node.get("/api/queues")} - {"x-recent-history:amq.kafka.coordinator"}

    def follow(self, active: "Site") -> None:
        self.node.report("standby", "follow", active.node.http)

    def take_over(self) -> None:
        """Starts a stopped standby and forces a takeover. Until then it refuses Kafka clients."""
        self.run(self.node)
        eventually("taken over", lambda: self.node.attempt("standby", "take-over", "--force").returncode == 0)
        self.wait_for_brokers()

    def await_copy_of(self, active: "Site") -> None:
        """Waits for a comparison that began after this call and found no difference."""
        begun = time.monotonic()

        def look():
            view = self.node.get("/api/standby")
            lag = view["lag"]
            if not lag or lag["age"] > (time.monotonic() - begun) * 1000 or lag["messages"] + lag["acknowledgements"] + lag["unknown"]:
                raise NotYet(view)
            if different := self.queues() ^ active.queues():
                raise NotYet(different)
            return True

        eventually("level", look)


@dataclasses.dataclass
class Case:
    fill: Callable[[Site, str], None]
    observe: Callable[[Site, str], object]
    # The original's expected result, so that a case cannot pass by observing nothing. `None` if that depends on the time.
    expected: object = None


def over_limit(**arguments):
    """Unacknowledged messages do not count against a limit."""

    def fill(site, queue):
        site.declare(queue, **arguments)
        site.send(queue, "a", "b", "c")
        for _ in range(3):
            site.get(queue)
        site.send(queue, "d", "e", "f")

    return fill


def size_around_a_publish(site, queue):
    return site.size(queue), site.send(queue, "g"), site.size(queue)


def returned(times, **arguments):
    group = {"x-group-id": "one"} if "partitions" in arguments else None

    def fill(site, queue):
        site.declare(queue, **arguments)
        site.send(queue, "gone", "a", "b", "c", headers=group)
        site.channel.basic_ack(site.get(queue))
        site.requeue(queue, times)
        site.send(queue, "d", headers=group)

    return fill


def counts(site, queue):
    return [(body, count or 0) for body, count in site.drain(queue, "x-delivery-count")]


def pending_dead_letters(site, queue):
    site.declare(f"{queue}-dead", max_length=1, overflow="reject-publish")
    site.send(f"{queue}-dead", "first")
    site.declare(queue, max_length=1, overflow="reject-publish-dlx", dead_letter_exchange="", dead_letter_routing_key=f"{queue}-dead")
    site.send(queue, "rejected")
    site.channel.basic_reject(site.get(queue), requeue=False)
    site.send(queue, "ready", "refused")


def dead_letters(site, queue):
    ready = site.drain(queue)
    dead = []
    eventually("dead-lettered", lambda: dead.extend(site.drain(f"{queue}-dead", "x-first-death-reason")) or len(dead) == 3)
    return ready, sorted(dead)


def send_keys(site, queue, keys):
    for key in keys:
        site.send(queue, key, headers={"x-deduplication-header": key})


def consumed_keys(**arguments):
    def fill(site, queue):
        site.declare(queue, message_deduplication=True, cache_ttl=HOUR, **arguments)
        send_keys(site, queue, "abcdef")
        site.drain(queue)

    return fill


def accepted_keys(site, queue):
    send_keys(site, queue, "abcdefg")
    return site.drain(queue)


def scheduled(site, queue):
    site.declare(queue)
    site.channel.exchange_declare(queue, "x-delayed-message", durable=True, arguments={"x-delayed-type": "fanout"})
    site.channel.queue_bind(queue, queue)
    for name in ("kept", "moved", "cancelled"):
        site.send("", name, exchange=queue, message_id=name, headers={"x-delay": HOUR})
    site.send("", "", exchange=queue, message_id="moved", headers={"x-scheduled": "move", "x-delay": 2 * HOUR})
    site.send("", "", exchange=queue, message_id="cancelled", headers={"x-scheduled": "cancel"})


def released(site, queue):
    waiting = site.node.get(f"/api/exchanges/%2F/{queue}/scheduled")["messages"]
    hours = [round((it["due"] - time.time() * 1000) / HOUR) for it in waiting]
    site.send("", "", exchange=queue, message_id="kept", headers={"x-scheduled": "move", "x-delay": 1})
    return hours, eventually("due", lambda: site.drain(queue, "x-delay"))


def stream(count, deleted=0):
    def fill(site, topic):
        site.declare(topic, queue_type="stream")
        site.send(topic, *map(str, range(count)))
        with wire.Client(site.bootstrap) as client:
            assert client.delete_records(topic, deleted) == [deleted, 0]

    return fill


def compacted(site, topic):
    site.create(topic, config={"cleanup.policy": "compact"})
    for keys in ("ab", "ab", "c", "a", "b", "ab"):
        site.produce(topic, [{"key": key, "value": key} for key in keys])


def imported_without_records(site, topic):
    """As after the migration of a partition that has only aborted records."""
    site.create(topic)
    request = string(topic) + bytes(4) + string("source") + struct.pack(">qqqi", 0, 0, 2, 0)
    with wire.Client(site.bootstrap) as client:
        assert client.call(IMPORT_RECORDS, 0, request)[:2] == bytes(2)


def log(site, topic):
    """The bounds, the number of messages, the records, and the result of a search for each timestamp."""
    records = site.records(topic)
    with wire.Client(site.bootstrap) as client:
        found = [client.list_offset(topic, at) for at in (EARLIEST, LATEST, *(record[1] for record in records))]
    return found, site.node.queue(topic)["ready"], records


CASES = {
    "compacted": Case(compacted, log),
    "imported": Case(imported_without_records, log),
    "stream": Case(stream(20), log),
    "truncated": Case(stream(20, deleted=7), log),
    "emptied": Case(stream(5, deleted=5), log),
    "empty": Case(stream(0), log),
    "drop-head": Case(over_limit(max_length=3), size_around_a_publish, (6, True, 6)),
    "bytes": Case(over_limit(max_length_bytes=3), size_around_a_publish, (6, True, 6)),
    "reject-publish": Case(over_limit(max_length=3, overflow="reject-publish"), size_around_a_publish, (6, False, 6)),
    "counts": Case(returned(2, queue_type="quorum", delivery_limit=9), counts, [("a", 2), ("b", 0), ("c", 0), ("d", 0)]),
    "partition-counts": Case(returned(2, queue_type="quorum", delivery_limit=9, partitions=3), counts,
                             [("a", 2), ("b", 0), ("c", 0), ("d", 0)]),
    "moved-back": Case(returned(21, queue_type="quorum"), counts, [("b", 0), ("c", 0), ("a", 21), ("d", 0)]),
    "retry-delay": Case(returned(1, delayed_retry_min=HOUR), lambda site, queue: (site.size(queue), counts(site, queue)),
                        (4, [("b", 0), ("c", 0), ("d", 0)])),
    "dead-letters": Case(pending_dead_letters, dead_letters,
                         ([("ready", None)], [("first", None), ("refused", "maxlen"), ("rejected", "rejected")])),
    "keys": Case(consumed_keys(), accepted_keys, [("g", None)]),
    "partition-keys": Case(consumed_keys(partitions=3), accepted_keys, [("g", None)]),
    "scheduled": Case(scheduled, released, ([1, 2], [("kept", -HOUR)])),
}


class Copies(unittest.TestCase):
    maxDiff = None

    def compare(self, how: str, site: Site, before: dict) -> None:
        for name, case in CASES.items():
            with self.subTest(how, case=name):
                self.assertEqual(case.observe(site, name), before[name])

    def test_clients_see_the_same_state_after_a_restore_or_a_takeover(self):
        backup = self.enterContext(tempfile.TemporaryDirectory())
        first, second, restored = (self.enterContext(Site(name)) for name in ("first", "second", "restored"))
        second.follow(first)
        before = {}
        for name, case in CASES.items():
            case.fill(first, name)
            if case.expected is not None:
                case.fill(first, f"{name}-twin")
                before[name] = case.observe(first, f"{name}-twin")
                self.assertEqual(before[name], case.expected, name)
        eventually("compacted", lambda: [record[0] for record in first.records("compacted")] == [4, 7, 8])
        before |= {name: case.observe(first, name) for name, case in CASES.items() if case.expected is None}

        first.node.report("backup", backup)
        restored.node.report("restore", backup)
        self.compare("restore", restored, before)

        # The first site copies all queues again, so it gets the compacted log.
        second.node.report("standby", "take-over")
        eventually("compacted", lambda: len(second.records("compacted")) == 3)
        eventually("following", lambda: first.node.get("/api/standby")["role"] == "standby")
        first.await_copy_of(second)
        first.node.kill()
        self.compare("planned takeover", second, before)
        second.node.kill()
        del first.channel
        first.take_over()
        eventually("compacted", lambda: len(first.records("compacted")) == 3)
        self.compare("forced takeover", first, before)

    def test_a_returning_site_reverts_no_key_and_hands_over_the_state_of_its_messages(self):
        def write(site, **values):
            site.produce("prices", [{"key": key, "value": value} for key, value in values.items()])

        first, second = (self.enterContext(Site(name)) for name in ("first", "second"))
        first.create("prices", config={"cleanup.policy": "compact"})
        write(first, apple="1", pear="1", plum="1")
        second.follow(first)
        second.await_copy_of(first)
        second.node.kill()
        write(first, apple="2", pear="2", plum="2")
        CASES["counts"].fill(first, "counts")
        first.node.kill()
        second.take_over()
        write(second, apple="3", pear=None)
        first.run(first.node)
        eventually("handed over", lambda: (first.node.directory / "log").read_text().count("handed over") == 2)
        self.assertEqual({key: value for *_, key, value in second.records("prices")}, {b"apple": b"3", b"pear": None, b"plum": b"2"})
        self.assertEqual(counts(second, "counts"), CASES["counts"].expected)


class ExistingTopics(unittest.TestCase):
    """Restores into the cluster that the backup was taken from."""

    @classmethod
    def setUpClass(cls):
        cls.site = cls.enterClassContext(Site("existing"))

    def back_up(self, topic: str, deleted: int = 0) -> None:
        """The topic has five records of an idempotent producer, and a group of the same name has read four."""
        self.backup = self.enterContext(tempfile.TemporaryDirectory())
        self.site.create(topic)
        self.site.produce(topic, [{"value": "old"}] * 5, {"enable.idempotence": True})
        with wire.Client(self.site.bootstrap) as client:
            self.assertEqual(client.delete_records(topic, deleted), [deleted, 0])
        alter(self.site, topic, topic, {0: 4})
        self.site.node.report("backup", self.backup, "--queue", topic)

    def restore(self, topic: str, *options: str) -> dict:
        return self.site.node.report("restore", self.backup, "--queue", topic, *options)["queues"][0]

    def test_a_restored_group_skips_no_record_that_is_not_from_the_backup(self):
        for topic, deleted, new, offset in (("clean", 0, 0, 4), ("cut", 2, 0, 4), ("shifted", 0, 3, 0), ("below", 5, 3, 0)):
            with self.subTest(topic):
                self.back_up(topic, deleted)
                self.site.channel.queue_delete(topic)
                self.site.create(topic)
                self.site.produce(topic, [{"value": "new"}] * new)
                self.assertEqual(self.restore(topic).get("is_rewound", False), new > 0)
                self.assertEqual(offsets(self.site, topic), {0: offset})

    def test_an_intact_topic_of_one_partition_is_appended_to_on_request_and_keeps_its_offsets(self):
        self.back_up("intact")
        self.assertEqual(self.restore("intact")["restored"], 0)
        self.assertEqual(self.restore("intact", "--again")["restored"], 5)
        self.assertEqual((len(self.site.records("intact")), offsets(self.site, "intact")), (10, {0: 4}))

    def test_a_topic_that_has_grown_gets_its_first_partition_back(self):
        self.back_up("grown")
        with wire.Client(self.site.bootstrap) as client:
            self.assertEqual(client.grow("grown", 3), 0)
        self.site.channel.queue_delete("grown")
        self.restore("grown")
        partitions = self.site.node.get("/api/streams/%2F/grown")["partitions"]
        self.assertEqual([(it["partition"], it["name"]) for it in partitions], [(0, "grown"), (1, "grown-1"), (2, "grown-2")])
        self.assertEqual((len(self.site.records("grown")), offsets(self.site, "grown")), (5, {0: 4}))
