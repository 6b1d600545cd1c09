"""Replaces each end of a shovel, a federated exchange and a federated queue under load: RabbitMQ by Warren, and back.

No confirmed message may be lost, and both brokers must give the same properties to the objects that their links declare
and to the messages that they move. replacement.sh starts RabbitMQ, with the cluster name `branch`.
"""

import os
import threading
import types
import unittest

from tests.remote.sites import Publisher, Relay
from tests.remote.vhosts import Vhost
from tests.support.cluster import Cluster, NotYet, eventually

# By the queue in which the messages arrive: the exchange and the key with which they are published.
ROUTES = {"inbox": ("app.news", "k"), "app.jobs": ("amq.direct", "job"), "archive": ("", "outbox")}
RATE = 40
# The number of messages per link that each phase waits for.
PHASE = 20


def declare_federated(vhost: Vhost) -> None:
    """The application's declarations. They fail if a link has declared an object with other properties."""
    with vhost.channel() as channel:
        channel.exchange_declare("app.news", "topic", auto_delete=True, arguments={"alternate-exchange": "amq.fanout"})
        channel.queue_declare("app.jobs", durable=True, arguments={"x-queue-type": "quorum", "x-dead-letter-exchange": "amq.fanout"})
        channel.queue_bind("app.jobs", "amq.direct", "job")


class Receiver(threading.Thread):
    """Declares the objects of a downstream, and consumes its queues. `headers` has those of each queue's last message."""

    def __init__(self, vhost: Vhost, received: set[str]):
        super().__init__(daemon=True)
        self.received = received
        self.headers = {}
        self.over = threading.Event()
        declare_federated(vhost)
        self.connection = vhost.connect()
        channel = self.connection.channel()
        channel.basic_qos(prefetch_count=50)
        for queue in ("inbox", "archive"):
            channel.queue_declare(queue, durable=True)
        channel.queue_bind("inbox", "app.news", "k")
        for queue in ROUTES:
            channel.basic_consume(queue, lambda *delivery, queue=queue: self.take(queue, *delivery))
        self.start()

    def take(self, queue, channel, method, properties, body) -> None:
        self.headers[queue] = properties.headers | {"route": (method.exchange, method.routing_key)}
        self.received.add(body.decode())
        channel.basic_ack(method.delivery_tag)

    def run(self) -> None:
        with self.connection:
            while not self.over.is_set():
                self.connection.process_data_events(0.1)

    def stop(self) -> None:
        self.over.set()
        self.join()

    def comparable_headers(self) -> dict:
        """Without the values that depend on timing, and the fields that only Warren adds."""
        headers = {queue: dict(it) for queue, it in self.headers.items()}
        for it in headers.values():
            it.pop("x-delivery-count", None)
            fields = ("exchange", "queue", "visit-count")
            it["x-received-from"] = [[entry.get(field) for field in fields] for entry in it.get("x-received-from", [])]
        return headers


def link_objects(up: Vhost) -> list:
    """The properties of the buffer and the inlets. RabbitMQ 3.10 names no queue type, and the suffixes of inlets vary."""
    rows = [it | {"name": name.rstrip("AB")} for kind in ("queues", "exchanges") for name, it in up.link_objects(kind).items()]
    rows = [[it["name"], it["type"], it["durable"], it["auto_delete"], it.get("internal"),
             sorted(({"x-queue-type": "classic"} | it["arguments"]).items())] for it in rows]
    return [row for nth, row in enumerate(rows) if row not in rows[:nth]]


class Replacement(unittest.TestCase):
    maxDiff = None

    @classmethod
    def setUpClass(cls):
        port, http = os.environ["RABBITMQ_PORTS"].split()
        cls.rabbitmq = types.SimpleNamespace(host="127.0.0.1", port=int(port), http=f"http://127.0.0.1:{http}")
        cls.hub, cls.branch = (cls.enterClassContext(Cluster(nodes=1, name=name)).nodes[0] for name in ("hub", "branch"))

    def setUp(self):
        self.received = set()
        self.publishers = []

    def vhost(self, node, role: str) -> Vhost:
        return Vhost(node, f"{self._testMethodName[5:]} {role}")

    def downstream(self, node, role: str = "down") -> tuple[Vhost, Receiver]:
        down = self.vhost(node, role)
        receiver = Receiver(down, self.received)
        self.addCleanup(receiver.stop)
        down.federate(r"^app\.")
        return down, receiver

    def link(self, down: Vhost, up: Vhost, name: str) -> Relay:
        """Defines the three links. Cutting their relay is what the upstream sees of a downstream that is switched off."""
        relay = Relay(up.node)
        self.addCleanup(relay.close)
        down.set_upstream(name, up.uri(relay.port), **{"message-ttl": 600_000, "prefetch-count": 10})
        down.set_shovel(name, {"src-uri": up.uri(relay.port), "src-queue": "outbox", "dest-queue": "archive", "src-prefetch-count": 10})
        return relay

    def unlink(self, down: Vhost, name: str) -> None:
        for component in ("federation-upstream", "shovel"):
            down.delete(f"parameters/{component}", name)

    def publish(self, up: Vhost) -> list[Publisher]:
        """Starts the application at an upstream whose objects the links have declared."""
        def is_linked() -> bool:
            bound = {it["source"] for it in up.get("bindings")}
            return "app.news" in bound and {"app.jobs", "outbox"} <= {it["name"] for it in up.get("queues")}

        eventually("linked", is_linked)
        declare_federated(up)
        publishers = [Publisher([up], f"{queue}-{len(self.publishers)}", RATE, *route) for queue, route in ROUTES.items()]
        self.publishers += publishers
        for publisher in publishers:
            publisher.start()
            self.addCleanup(publisher.over.set)
        return publishers

    def await_confirms(self, publishers: list[Publisher]) -> None:
        goals = [len(publisher.confirmed) + PHASE for publisher in publishers]
        eventually("confirmed", lambda: all(len(it.confirmed) >= goal for it, goal in zip(publishers, goals, strict=True)))

    def await_arrival(self) -> None:
        """Waits for all messages that have been confirmed by now."""
        confirmed = {f"{it.name} {number}" for it in self.publishers for number in list(it.confirmed)}

        def has_arrived() -> bool:
            if missing := confirmed - self.received:
                raise NotYet(f"{len(missing)} of {len(confirmed)} are missing: {sorted(missing)[:10]}")
            return True

        eventually("arrived", has_arrived)

    def stop(self, publishers: list[Publisher]) -> None:
        for publisher in publishers:
            publisher.over.set()
            publisher.join()
        self.await_arrival()

    def replace_downstream(self, up: Vhost, role: str = "down") -> None:
        (rabbitmq, at_rabbitmq), (warren, at_warren) = (self.downstream(node, role) for node in (self.rabbitmq, self.branch))
        old = self.link(rabbitmq, up, "hub")
        publishers = self.publish(up)

        def run() -> None:
            self.await_confirms(publishers)
            self.await_arrival()

        def switch_off(relay: Relay) -> None:
            relay.cut()
            self.await_confirms(publishers)

        run()
        objects = link_objects(up)
        headers = at_rabbitmq.comparable_headers()
        switch_off(old)
        new = self.link(warren, up, "hub")
        warren.await_links(2)
        run()
        self.assertEqual(link_objects(up), objects)
        self.assertEqual(at_warren.comparable_headers(), headers)
        switch_off(new)
        old.heal()
        run()
        self.assertEqual(link_objects(up), objects)
        self.stop(publishers)
        self.unlink(rabbitmq, "hub")
        eventually("cleaned up", lambda: not link_objects(up))

    def replace_upstream(self, node) -> None:
        down, _ = self.downstream(node)
        previous = None
        for nth, broker in enumerate((self.rabbitmq, self.hub, self.rabbitmq)):
            up = self.vhost(broker, f"up {nth}")
            self.link(down, up, f"hub {nth}")
            publishers = self.publish(up)
            self.await_confirms(publishers)
            if previous:
                self.stop(previous[1])
                self.unlink(down, f"hub {nth - 1}")
                eventually("cleaned up", lambda old=previous[0]: not link_objects(old))
            previous = up, publishers
        self.stop(publishers)
        self.unlink(down, f"hub {nth}")

    def test_downstream_of_rabbitmq(self):
        self.replace_downstream(self.vhost(self.rabbitmq, "up"))

    def test_downstream_of_warren(self):
        self.replace_downstream(self.vhost(self.hub, "up"))

    def test_downstream_with_the_same_vhost(self):
        self.replace_downstream(self.vhost(self.hub, "both"), "both")

    def test_upstream_of_rabbitmq(self):
        self.replace_upstream(self.rabbitmq)

    def test_upstream_of_warren(self):
        self.replace_upstream(self.branch)

    def test_shovel_from_rabbitmqs_stream(self):
        up = self.vhost(self.rabbitmq, "up")
        self.copy_stream(up, {"src-uri": up.uri(), "src-queue": "events"})

    @unittest.skipIf(os.environ.get("RABBITMQ_VERSION") == "3.10", "RabbitMQ 3.10 has no stream offsets in AMQP 1.0")
    def test_amqp10_shovel_from_rabbitmqs_stream(self):
        up = self.vhost(self.rabbitmq, "up")
        source = {"src-uri": up.uri(), "src-protocol": "amqp10"}
        down = self.vhost(self.hub, "other")
        # A queue and an empty stream must be recognized as such.
        for queue, kind in (("classic", "classic"), ("quorum", "quorum"), ("empty", "stream")):
            with up.channel() as channel:
                channel.queue_declare(queue, durable=True, arguments={"x-queue-type": kind})
            down.set_shovel(queue, source | {"src-address": f"/queues/{queue}", "dest-queue": "copy"})
        down.await_links(3, "shovels")
        for queue in ("classic", "quorum", "empty"):
            up.publish("", queue, [queue])
            self.assertEqual(down.bodies("copy", 1), [queue])
        self.copy_stream(up, source | {"src-address": "/queues/events"})

    def copy_stream(self, up: Vhost, source: dict) -> None:
        # RabbitMQ's own shovel keeps no position, so there is nothing to compare or to take over.
        down, receiver = self.downstream(self.branch)
        with up.channel() as channel:
            channel.queue_declare("events", durable=True, arguments={"x-queue-type": "stream"})
        up.publish("", "events", ["old"])
        down.set_shovel("events", source | {"dest-queue": "archive"})
        down.await_links(1, "shovels")
        self.publishers = [Publisher([up], "events", RATE, "", "events")]
        self.publishers[0].start()
        self.addCleanup(self.publishers[0].over.set)
        self.await_confirms(self.publishers)
        receiver.stop()
        self.branch.kill()
        self.await_confirms(self.publishers)
        Cluster(data=self.branch.directory.parent).up()
        self.downstream(self.branch)
        self.stop(self.publishers)
        self.assertNotIn("old", self.received)
