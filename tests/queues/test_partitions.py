"""Partitioned queues on real processes, with an unmodified client."""

import collections
import contextlib
import json
import pathlib
import subprocess
import tempfile
import threading
import unittest

import pika
from tests.remote.test_standby import command, follow, standby
from tests.support import amqp
from tests.support.cluster import CONNECTION_ERRORS, TIMEOUT, WARREN, Cluster, NotYet, confirming, eventually

GROUPS = 24


def close(connection):
    with contextlib.suppress(*CONNECTION_ERRORS):
        connection.close()


def connect(node):
    connection = node.connect(heartbeat=0)
    unittest.addModuleCleanup(close, connection)
    return confirming(connection)


def send(channel, queue, numbers, grouped=True):
    for number in numbers:
        headers = {"x-group-id": f"group-{number % GROUPS}"} if grouped else None
        channel.basic_publish("", queue, b"%d" % number, pika.BasicProperties(delivery_mode=2, headers=headers))


def receive(channel, queue, count, prefetch=5):
    return amqp.numbers(amqp.take(channel, queue, count, prefetch))


def by_group(numbers):
    groups = collections.defaultdict(list)
    for number in numbers:
        groups[number % GROUPS].append(number)
    return dict(groups)


def set_policy(cluster, queue, definition):
    with tempfile.NamedTemporaryFile("w", suffix=".json") as file:
        policy = {"vhost": "/", "name": queue, "pattern": f"^{queue}$", "apply-to": "queues", "definition": definition}
        json.dump({"policies": [policy]}, file)
        file.flush()
        cluster.nodes[0].warren("definitions", "import", file.name)


def row_with(node, queue, what, condition):
    def look():
        row = node.queue(queue)
        if not (row and condition(row)):
            raise NotYet(row)
        return row

    return eventually(what, look)


def partitions(node, queue, count):
    """Waits until all partitions run with all their replicas."""

    def is_complete(row):
        parts = row.get("partitions", [])
        return len(parts) == count and all(part["state"] == "running" and len(part["in_sync"]) == 3 for part in parts)

    return row_with(node, queue, f"{count} partitions in sync", is_complete)["partitions"]


class Partitions(unittest.TestCase):
    @classmethod
    def setUpClass(cls):
        cls.cluster = cls.enterClassContext(Cluster())
        cls.nodes = cls.cluster.nodes

    def declare(self, name, **arguments):
        channel = connect(self.nodes[0])
        channel.queue_declare(
            name, durable=True, arguments={key.replace("_", "-"): arguments[key] for key in arguments}
        )
        return channel

    def test_clients_see_one_queue(self):
        channel = self.declare("plain-use", x_partitions=6)
        leaders = collections.Counter(part["leader"] for part in partitions(self.nodes[1], "plain-use", 6))
        self.assertEqual(sorted(leaders.values()), [2, 2, 2])
        self.assertEqual([row["name"] for row in self.nodes[1].get("/api/queues")].count("plain-use"), 1)
        send(channel, "plain-use", range(48))
        other = connect(self.nodes[1])
        self.assertEqual(other.queue_declare("plain-use", passive=True).method.message_count, 48)
        row = row_with(self.nodes[2], "plain-use", "counted", lambda row: row["messages"] == 48)
        self.assertGreater(sum(part["ready"] > 0 for part in row["partitions"]), 3)
        metrics = "".join(node.text("/metrics") for node in self.nodes).splitlines()
        ready = [line for line in metrics if line.startswith("warren_queue_messages_ready{") and "plain-use" in line]
        self.assertEqual((len(ready), sum(int(line.split()[-1]) for line in ready)), (6, 48))
        got = [other.basic_get("plain-use", auto_ack=True) for _ in range(30)]
        self.assertEqual([method.message_count for method, _, _ in got], list(range(47, 17, -1)))
        with self.assertRaisesRegex(pika.exceptions.ChannelClosedByBroker, "not empty"):
            connect(self.nodes[2]).queue_delete("plain-use", if_empty=True)
        self.assertEqual(other.queue_purge("plain-use").method.message_count, 18)
        self.assertIsNone(channel.basic_get("plain-use")[0])
        channel.queue_delete("plain-use", if_empty=True, if_unused=True)
        self.assertIsNone(self.nodes[1].queue("plain-use"))

    def test_one_consumer_with_prefetch_one_serves_all_partitions(self):
        channel = self.declare("fair", x_partitions=6)
        send(channel, "fair", range(240))
        before = row_with(self.nodes[0], "fair", "counted", lambda row: row["ready"] == 240)["partitions"]
        consumer = connect(self.nodes[1])
        consumer.basic_qos(prefetch_count=1)
        deliveries = consumer.consume("fair", inactivity_timeout=TIMEOUT)
        for _ in range(30):
            consumer.basic_ack(next(deliveries)[0].delivery_tag)
        next(deliveries)
        row = row_with(
            self.nodes[0], "fair", "one message held", lambda row: (row["ready"], row["unacked"]) == (209, 1)
        )
        self.assertEqual(row["consumers"], 1)
        for old, new in zip(before, row["partitions"], strict=True):
            self.assertTrue(new["ready"] < old["ready"] or old["ready"] == 0, f"partition {old['partition']} starves")
        consumer.connection.close()

    def test_a_channel_wide_prefetch_covers_partitions_and_other_queues(self):
        channel = self.declare("shared-a", x_partitions=4)
        self.declare("shared-b")
        for queue in ("shared-a", "shared-b"):
            send(channel, queue, range(60))
        consumer = connect(self.nodes[1])
        held = []
        most = 0
        consumer.basic_qos(prefetch_count=3, global_qos=True)
        for queue in ("shared-a", "shared-b"):
            consumer.basic_consume(queue, lambda _, method, *__: held.append(method.delivery_tag))
        for _ in range(120):
            eventually("delivered", lambda: consumer.connection.process_data_events(0 if held else 1) or held)
            most = max(most, len(held))
            consumer.basic_ack(held.pop(0))
        self.assertLessEqual(most, 3)
        consumer.connection.close()

    def test_consumers_keep_receiving_beyond_their_delivery_windows(self):
        uris = [f"--uri={node.uri}" for node in self.nodes]
        load = [
            "--partitions=6",
            "--publishers=3",
            "--consumers=2",
            "--size=100",
            "--fill=150000",
            "--queue-prefix=windows",
        ]
        result = subprocess.run([WARREN, "bench", "--json", *uris, *load], capture_output=True, check=False)
        self.assertEqual((json.loads(result.stdout)["delivered"], result.returncode), (150_000, 0))

    def test_exclusive_consumers_deletion_and_dead_letters(self):
        self.declare("dead")
        channel = self.declare("source", x_partitions=4, x_dead_letter_exchange="", x_dead_letter_routing_key="dead")
        send(channel, "source", range(GROUPS))
        consumer = connect(self.nodes[1])
        deliveries = consumer.consume("source", exclusive=True, inactivity_timeout=TIMEOUT)
        for _ in range(GROUPS):
            consumer.basic_reject(next(deliveries)[0].delivery_tag, requeue=False)
        with self.assertRaisesRegex(pika.exceptions.ChannelClosedByBroker, "exclusive use"):
            connect(self.nodes[2]).basic_consume("source", print)
        row_with(self.nodes[0], "dead", "dead-lettered", lambda row: row["ready"] == GROUPS)
        self.assertEqual(channel.basic_get("dead")[1].headers["x-first-death-queue"], "source")
        channel.queue_delete("source")
        self.assertEqual(list(deliveries), [], "the consumer is cancelled")

    def test_combinations_that_cannot_be_honoured_are_refused(self):
        for options, reason in [
            ({"durable": False, "arguments": {"x-partitions": 2}}, "only durable"),
            ({"durable": True, "auto_delete": True, "arguments": {"x-partitions": 2}}, "auto-delete"),
            ({"durable": True, "arguments": {"x-partitions": 2, "x-single-active-consumer": True}}, "single active"),
        ]:
            with self.subTest(reason), self.assertRaisesRegex(pika.exceptions.ChannelClosedByBroker, reason):
                connect(self.nodes[0]).queue_declare("refused", **options)
        self.declare("single", x_single_active_consumer=True)
        set_policy(self.cluster, "single", {"partitions": 3})
        row = row_with(self.nodes[0], "single", "explained", lambda row: "single active" in row["why"])
        self.assertNotIn("partitions", row)

    def test_a_live_plain_queue_gets_partitions_and_keeps_its_order(self):
        channel = self.declare("growing")
        send(channel, "growing", range(120))
        publisher = threading.Thread(target=send, args=(channel, "growing", range(120, 600)))
        publisher.start()
        set_policy(self.cluster, "growing", {"partitions": 3})
        self.assertEqual(
            [part["holds_groups"] for part in partitions(self.nodes[1], "growing", 3)], [False, True, True]
        )
        consumer = connect(self.nodes[2])
        received = receive(consumer, "growing", 200, prefetch=1)
        set_policy(self.cluster, "growing", {"partitions": 8})
        received += receive(consumer, "growing", 400)
        publisher.join()
        self.assertEqual(by_group(received), by_group(range(600)))
        row_with(self.nodes[0], "growing", "settled", lambda row: len(row["partitions"]) == 8 and not row["why"])

    def test_a_backup_restores_once_into_another_number_of_partitions(self):
        channel = self.declare("saved", x_partitions=4)
        send(channel, "saved", range(96))
        send(channel, "saved", range(1000, 1010), grouped=False)
        directory = str(pathlib.Path(self.enterContext(tempfile.TemporaryDirectory())) / "backup")
        self.nodes[0].warren("backup", directory, "--queue", "saved")
        channel.queue_delete("saved")
        self.declare("saved", x_partitions=7)
        for restored in (106, 0):
            result = command(self.cluster, "restore", directory, "--messages-only", "--json")
            [queue] = json.loads(result.stdout)["queues"]
            self.assertEqual((queue["messages"], queue["restored"], queue["error"]), (106, restored, None))
        received = receive(channel, "saved", 106)
        self.assertEqual(by_group(number for number in received if number < 1000), by_group(range(96)))
        self.assertEqual(sorted(received)[96:], list(range(1000, 1010)))

    def test_a_shovel_moves_all_partitions(self):
        channel = self.declare("from", x_partitions=3)
        self.declare("to", x_partitions=5)
        send(channel, "from", range(120))
        shovel = {"src-uri": "amqp:///", "src-queue": "from", "dest-uri": "amqp:///", "dest-queue": "to"}
        self.nodes[0].warren("parameters", "set", "shovel", "mover", json.dumps(shovel))
        self.assertEqual(by_group(receive(channel, "to", 120)), by_group(range(120)))
        self.assertEqual(len(self.nodes[0].get("/api/shovels")), 1)


class Standby(unittest.TestCase):
    def test_a_takeover_during_a_raise_keeps_the_order(self):
        berlin, paris = (self.enterContext(Cluster(nodes=1, name=name)) for name in ("berlin", "paris"))
        channel = connect(berlin.nodes[0])
        channel.queue_declare("orders", durable=True, arguments={"x-partitions": 2})
        follow(paris, berlin)
        send(channel, "orders", range(72))
        set_policy(berlin, "orders", {"partitions": 5})
        row_with(berlin.nodes[0], "orders", "raised", lambda row: len(row["partitions"]) == 5)
        send(channel, "orders", range(72, 144))
        standby(paris, "take-over")
        self.assertEqual(by_group(receive(connect(paris.nodes[0]), "orders", 144)), by_group(range(144)))
        row_with(berlin.nodes[0], "orders", "copied back", lambda row: len(row.get("partitions", [])) == 5)
