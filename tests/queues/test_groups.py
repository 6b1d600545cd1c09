"""Message groups on real processes: order and exclusivity with requeues and a killed leader, policies, the API,
and groups in backups, shovels and standby sites."""

import collections
import contextlib
import random
import tempfile
import threading
import unittest

import pika
from tests.support.cluster import CONNECTION_ERRORS, Cluster, confirming, eventually

GROUPS = {"x-message-groups": True}


def publish(channel, queue, bodies, header="x-group-id"):
    """A message's group is the part of its body before the dash."""
    for body in bodies:
        group = body.split("-")[0]
        headers = {header: int(group) if group.isdigit() else group} if group else None
        channel.basic_publish("", queue, body, pika.BasicProperties(delivery_mode=2, headers=headers))


def rounds(channel, queue):
    """Gets all available messages and then acknowledges them, until the queue is empty."""
    found = []
    while batch := list(iter(lambda: channel.basic_get(queue), (None,) * 3)):
        found.append([body.decode() for _, _, body in batch])
        channel.basic_ack(batch[-1][0].delivery_tag, multiple=True)
    return found


class Ledger:
    """The combined observations of a queue's consumers."""

    def __init__(self):
        self.lock = threading.Lock()
        self.holders = {}
        self.taken = collections.defaultdict(list)
        self.done = set()
        self.overlaps = []
        self.consumers = set()
        self.stop = threading.Event()

    def consume(self, node, queue, seed):
        """Holds deliveries for a while, and answers them in random order, some with a requeue."""
        choice = random.Random(seed)
        held = []
        with contextlib.suppress(*CONNECTION_ERRORS), node.connect() as connection:
            channel = connection.channel()
            channel.basic_qos(prefetch_count=5)
            for method, _, body in channel.consume(queue, inactivity_timeout=0.01):
                if self.stop.is_set():
                    return
                if method:
                    group, number = body.decode().split("-")
                    with self.lock:
                        if group in self.holders:
                            self.overlaps.append((body, self.holders[group]))
                        self.holders[group] = node.name
                        self.taken[group].append(int(number))
                        self.consumers.add(seed)
                    held.append((method.delivery_tag, group, body))
                while held and (not method or choice.random() < 0.4):
                    tag, group, body = held.pop(choice.randrange(len(held)))
                    is_done = choice.random() < 0.8
                    with self.lock:
                        self.holders.pop(group, None)
                        self.done.update([body] * is_done)
                    channel.basic_ack(tag) if is_done else channel.basic_nack(tag, requeue=True)


class Failover(unittest.TestCase):
    def test_order_and_exclusivity_survive_requeues_and_a_killed_leader(self):
        with Cluster() as cluster:
            cluster.nodes[0].declare("q", GROUPS | {"x-delayed-retry-min": 5})
            leader = cluster.leader_of("q")
            survivors = cluster.others(leader)
            bodies = [f"g{group}-{number}" for number in range(30) for group in range(12)]
            channel = confirming(survivors[0].connect())
            ledger = Ledger()
            publish(channel, "q", bodies[:300])
            # One group stays blocked through the failover.
            blocker = confirming(survivors[1].connect())
            blocked, _, _ = blocker.basic_get("q")
            threads = [threading.Thread(target=ledger.consume, args=(node, "q", seed))
                       for seed, node in enumerate([leader, *survivors, *survivors])]
            try:
                for thread in threads:
                    thread.start()
                eventually("under way", lambda: len(ledger.done) > 60)
                leader.kill()
                publish(channel, "q", bodies[300:])
                eventually("done with the other groups", lambda: len(ledger.done) == len(bodies) - 30)
                self.assertNotIn("g0", ledger.taken)
                blocker.basic_ack(blocked.delivery_tag)
                eventually("done", lambda: len(ledger.done) == len(bodies) - 1)
            finally:
                ledger.stop.set()
                for thread in threads:
                    thread.join()
            self.assertEqual([overlap for overlap in ledger.overlaps if overlap[1] != leader.name], [])
            self.assertEqual(len(ledger.consumers), len(threads))
            for group, numbers in ledger.taken.items():
                self.assertEqual(numbers, sorted(numbers), group)


class Features(unittest.TestCase):
    BODIES = ("a-1", "a-2", "7-1", "-1", "-2", "a-3", "7-2")
    ROUNDS = (["a-1", "7-1", "-1", "-2"], ["a-2", "7-2"], ["a-3"])

    @classmethod
    def setUpClass(cls):
        cls.cluster = cls.enterClassContext(Cluster())
        cls.node = cls.cluster.nodes[0]

    def fill(self, queue, arguments=None, node=None, header="x-group-id"):
        channel = self.enterContext((node or self.node).channel(confirm=True))
        channel.queue_declare(queue, durable=True, arguments=arguments)
        publish(channel, queue, self.BODIES, header)
        return channel

    def assert_grouped(self, channel, queue):
        self.assertEqual(rounds(channel, queue), list(self.ROUNDS))

    def test_every_node_lists_the_deepest_and_oldest_groups(self):
        channel = self.fill("listed", GROUPS)
        publish(channel, "listed", ["7-3", "7-4"])
        channel.basic_get("listed")
        for node in self.cluster.nodes:
            listed = node.get("/api/queues/%2F/listed/groups?count=1")
            rows = [(row["name"], row["messages"], row["state"]) for row in listed["deepest"] + listed["oldest"]]
            self.assertEqual((listed["groups"], rows), (2, [("7", 4, "ready"), ("a", 3, "unacknowledged")]))
        row = self.node.get("/api/queues/%2F/listed")
        self.assertEqual((row["message_groups"], row["message_group_key"]), (2, "header:x-group-id"))
        metric = 'warren_queue_message_groups{vhost="/",queue="listed"} 2'
        eventually("in the metrics", lambda: metric in self.cluster.named(row["leader"]).text("/metrics"))

    def test_a_policy_groups_a_backlog_by_another_header_or_the_routing_key(self):
        singly = [[body] for body in self.BODIES]
        for queue, key, expected in [("tenants", "header:tenant", self.ROUNDS), ("keys", "routing-key", singly)]:
            channel = self.fill(queue, header="tenant")
            definition = {"message-groups": True, "message-group-key": key}
            self.node.put(f"/api/policies/%2F/{queue}", {"pattern": f"^{queue}$", "definition": definition})
            eventually("grouped", lambda queue=queue: self.node.get(f"/api/queues/%2F/{queue}")["message_groups"])
            self.assertEqual(rounds(channel, queue), list(expected))

    def test_a_backup_keeps_groups(self):
        channel = self.fill("saved", GROUPS)
        with tempfile.TemporaryDirectory() as directory:
            self.node.warren("backup", f"{directory}/backup", "--queue", "saved")
            channel.queue_delete("saved")
            self.node.warren("restore", f"{directory}/backup", "--queue", "saved")
        self.assert_grouped(channel, "saved")

    def test_a_shovel_keeps_the_order_of_each_group(self):
        channel = self.fill("source", GROUPS)
        channel.queue_declare("target", durable=True, arguments=GROUPS)
        value = {"src-uri": "amqp://", "src-queue": "source", "dest-uri": "amqp://", "dest-queue": "target"}
        self.node.put("/api/parameters/shovel/%2F/groups", {"value": value})
        eventually("moved", lambda: self.node.queue("target")["ready"] == len(self.BODIES))
        self.assertEqual(list(map(sorted, rounds(channel, "target"))), list(map(sorted, self.ROUNDS)))

    def test_a_standby_site_keeps_groups(self):
        with Cluster(nodes=1, name="active") as active, Cluster(nodes=1, name="standby") as standby:
            self.fill("q", GROUPS, active.nodes[0]).connection.close()
            standby.nodes[0].warren("standby", "follow", active.nodes[0].http)
            eventually("replicated", lambda: (standby.nodes[0].queue("q") or {}).get("ready") == len(self.BODIES))
            standby.nodes[0].warren("standby", "take-over")
            with standby.nodes[0].channel(confirm=True) as channel:
                self.assert_grouped(channel, "q")
