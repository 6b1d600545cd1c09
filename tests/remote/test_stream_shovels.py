"""Shovels whose source is a stream keep their position."""

import time
import unittest

from tests.remote.sites import Relay
from tests.remote.vhosts import Vhost
from tests.support import amqp
from tests.support.cluster import Cluster, eventually, in_sync

STREAM = {"x-queue-type": "stream"}
COPY = {"src-queue": "events", "dest-queue": "copy"}
FROM_AMQP10 = {"src-queue": None, "src-protocol": "amqp10", "src-address": "/queues/events"}
FIRST = {"src-consumer-args": {"x-stream-offset": "first"}}
CONNECTION_CLOSE = b"\x00\x0a\x00\x32"


class SlowToClose(Relay):
    """Delays the end of a link."""

    def observe(self, data: bytes) -> None:
        if CONNECTION_CLOSE in data:
            time.sleep(1)


def declare(vhost: Vhost) -> Vhost:
    with vhost.channel() as channel:
        channel.queue_declare("events", durable=True, arguments=STREAM)
        channel.queue_declare("copy", durable=True)
    return vhost


def start(vhost: Vhost, settings: dict) -> None:
    vhost.set_shovel("copy", COPY | settings)
    vhost.await_links(1, "shovels")


def stop(vhost: Vhost) -> None:
    vhost.delete("parameters/shovel", "copy")
    eventually("deleted", lambda: not vhost.get("shovels"))


class OneNode(unittest.TestCase):
    @classmethod
    def setUpClass(cls):
        cls.cluster = cls.enterClassContext(Cluster(nodes=1))
        cls.node = cls.cluster.nodes[0]

    def setUp(self):
        self.vhost = declare(Vhost(self.node, self._testMethodName))

    def publish(self, *bodies: str, vhost: Vhost | None = None) -> None:
        (vhost or self.vhost).publish("", "events", bodies)

    def expect(self, *bodies: str) -> None:
        self.assertEqual(self.vhost.bodies("copy", len(bodies)), list(bodies))

    def remote(self, **settings) -> tuple[Vhost, Relay]:
        source = declare(Vhost(self.node, self.vhost.name + " source"))
        relay = Relay(self.node)
        self.addCleanup(relay.close)
        self.publish("old", vhost=source)
        start(self.vhost, {"src-uri": source.uri(relay.port)} | settings)
        return source, relay

    def test_an_outage_before_the_first_message_skips_nothing(self):
        source, relay = self.remote()
        relay.cut()
        self.publish("during", vhost=source)
        relay.heal()
        self.expect("during")

    def test_a_stream_that_was_declared_again_is_copied_from_its_beginning(self):
        source, relay = self.remote()
        self.publish("before", vhost=source)
        self.expect("before")
        relay.cut()
        source.delete("queues", "events")
        self.publish("0", "1", "2", vhost=declare(source))
        relay.heal()
        self.expect("0", "1", "2")

    def amqp10_source(self, *bodies: str) -> tuple[Vhost, Relay]:
        source = declare(Vhost(self.node, self.vhost.name + "-source"))
        relay = Relay(self.node)
        self.addCleanup(relay.close)
        self.publish(*bodies, vhost=source)
        start(self.vhost, FROM_AMQP10 | {"src-uri": source.uri(relay.port)})
        return source, relay

    def publish_during_outage(self, source: Vhost, relay: Relay, body: str) -> None:
        relay.cut()
        self.publish(body, vhost=source)
        relay.heal()
        self.expect(body)

    def test_amqp10_skips_nothing_during_outages(self):
        source, relay = self.amqp10_source("old")
        for body in ("before the first", "after the first"):
            self.publish_during_outage(source, relay, body)

    def test_amqp10_skips_nothing_of_a_stream_that_was_empty(self):
        self.publish_during_outage(*self.amqp10_source(), "during")

    def test_amqp10_copies_a_stream_that_was_declared_again_from_its_beginning(self):
        source, relay = self.amqp10_source("old")
        self.publish_during_outage(source, relay, "before")
        relay.cut()
        source.delete("queues", "events")
        self.publish("0", "1", "2", vhost=declare(source))
        relay.heal()
        self.expect("0", "1", "2")

    def test_a_shorter_stream_is_copied_from_its_beginning_but_a_silent_one_is_not(self):
        silent, to_silent = self.amqp10_source("old")
        self.publish("copied", vhost=silent)
        self.expect("copied")
        replaced = declare(Vhost(self.node, "replaced"))
        to_replaced = Relay(self.node)
        self.addCleanup(to_replaced.close)
        self.publish("0", "1", vhost=replaced)
        start(replaced, FIRST | {"src-uri": replaced.uri(to_replaced.port)})
        self.assertEqual(replaced.bodies("copy", 2), ["0", "1"])

        pause = f"/api/queues/{silent.path}/events/pause"
        to_silent.cut()
        eventually("disconnected", lambda: not silent.get("consumers"))
        self.node.put(pause, None)
        to_silent.heal()
        eventually("reconnected", lambda: silent.get("consumers"))
        # The second shovel starts later, so its verdict shows that the first has had the time for one.
        to_replaced.cut()
        replaced.delete("queues", "events")
        self.publish("new", vhost=declare(replaced))
        to_replaced.heal()
        self.assertEqual(replaced.bodies("copy", 1), ["new"])
        self.node.put(pause, None, "DELETE")
        self.publish("resumed", vhost=silent)
        self.expect("resumed")

    def test_amqp10_still_drains_a_remote_queue(self):
        source = declare(Vhost(self.node, self.vhost.name + "-source"))
        source.publish("", "copy", ["queued"])
        start(self.vhost, FROM_AMQP10 | {"src-uri": source.uri(), "src-address": "/queues/copy"})
        self.expect("queued")

    def test_the_position_survives_a_change_of_the_protocol(self):
        source, relay = self.amqp10_source("old")
        self.publish_during_outage(source, relay, "first")
        relay.cut()
        self.publish("second", vhost=source)
        self.vhost.set_shovel("copy", COPY | {"src-uri": source.uri()})
        self.expect("second")

    def test_the_position_survives_a_changed_definition_but_not_a_deletion(self):
        self.publish("first")
        start(self.vhost, FIRST)
        self.expect("first")
        for prefetch, mode in enumerate(("no-ack", "on-publish", "on-confirm"), 1):
            start(self.vhost, FIRST | {"ack-mode": mode, "src-prefetch-count": prefetch})
            eventually("restarted", lambda prefetch=prefetch: [it["prefetch_count"] for it in self.vhost.get("consumers")] == [prefetch])
            self.publish(mode)
            self.expect(mode)
        self.assertEqual({it["component"] for it in self.node.get("/api/definitions")["parameters"]}, {"shovel"})
        stop(self.vhost)
        start(self.vhost, FIRST)
        self.expect("first", "no-ack", "on-publish", "on-confirm")

    def test_queue_length_copies_up_to_the_end(self):
        self.publish("0", "1")
        self.vhost.set_shovel("copy", COPY | FIRST | {"src-delete-after": "queue-length"})
        self.expect("0", "1")
        eventually("deleted", lambda: not self.vhost.get("parameters/shovel"))

    def test_an_undecodable_position_stops_the_shovel(self):
        self.publish("old")
        position = {"component": "shovel-position", "vhost": self.vhost.name, "name": "copy", "value": {"position": "damaged"}}
        self.node.put("/api/definitions", {"parameters": [position]}, "POST")
        self.vhost.set_shovel("copy", COPY | FIRST)
        eventually("reported", lambda: "cannot read the stored position" in str(self.vhost.get("shovels")))
        stop(self.vhost)
        start(self.vhost, FIRST)
        self.publish("new")
        self.expect("old", "new")

    def test_a_backup_has_the_position(self):
        self.publish("old")
        start(self.vhost, {})
        # A changed definition stores the position. Its source is unreachable, so the next message waits in the stream.
        relay = Relay(self.node)
        self.addCleanup(relay.close)
        relay.cut()
        self.vhost.set_shovel("copy", COPY | {"src-uri": self.vhost.uri(relay.port)})
        eventually("stopped", lambda: not self.vhost.get("consumers"))
        self.publish("waiting")
        self.node.warren("backup", archive := self.cluster.data / "backup", "--vhost", self.vhost.name)
        self.node.put(f"/api/vhosts/{self.vhost.path}", None, "DELETE")
        self.node.warren("restore", archive)
        relay.heal()
        self.vhost = Vhost(self.node, self.vhost.name)
        self.expect("waiting")


class ThreeNodes(unittest.TestCase):
    def test_a_clean_stop_of_the_leader_repeats_nothing(self):
        cluster = self.enterContext(Cluster())
        declare(Vhost(cluster.nodes[0], "/")).publish("", "events", ["before"])
        for queue in "events", "copy":
            eventually("in sync", in_sync(cluster.nodes[0], queue, 3))
        leader = cluster.leader_of("events")
        vhost = Vhost(cluster.others(leader)[0], "/")
        relay = SlowToClose(vhost.node)
        self.addCleanup(relay.close)
        start(vhost, FIRST | {"dest-uri": vhost.uri(relay.port)})
        self.assertEqual(vhost.bodies("copy", 1), ["before"])
        leader.stop()
        vhost.publish("", "events", ["after"])
        self.assertEqual(vhost.bodies("copy", 1), ["after"])

    def test_the_position_survives_a_failover_and_a_restart(self):
        cluster = self.enterContext(Cluster())
        declare(Vhost(cluster.nodes[0], "/")).publish("", "events", ["old"])
        victim = cluster.leader_of("events")
        vhost = Vhost(cluster.others(victim)[0], "/")
        start(vhost, {})
        vhost.publish("", "events", range(10))
        eventually("in sync", in_sync(vhost.node, "copy", 3))
        victim.kill()
        vhost.publish("", "events", range(10, 20))
        received = set()
        with vhost.channel() as channel:
            eventually("copied", lambda: received.update(amqp.numbers(amqp.drain(channel, "copy"))) or len(received) == 20)
        vhost.connection.close()
        for node in cluster.others(victim):
            node.kill()
        cluster.up()
        vhost.publish("", "events", [20])
        with vhost.channel() as channel:
            eventually("copied", lambda: received.update(amqp.numbers(amqp.drain(channel, "copy"))) or len(received) == 21)
