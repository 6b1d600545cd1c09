"""The objects and headers of federation links, and the takeover of those that RabbitMQ or an earlier release has left.

The expected values are from rabbit_federation_exchange_link.erl and rabbit_federation_queue_link.erl of RabbitMQ 4.2.
replacement.py compares them with a running RabbitMQ.
"""

import unittest

import pika
from tests.remote.sites import Publisher
from tests.remote.vhosts import Vhost
from tests.support import amqp
from tests.support.cluster import Cluster, eventually

PURPOSE = {"x-internal-purpose": "federation"}


class FederationObjects(unittest.TestCase):
    @classmethod
    def setUpClass(cls):
        cls.hub, cls.branch = (cls.enterClassContext(Cluster(nodes=1, name=name)).nodes[0] for name in ("hub", "branch"))

    def vhost(self, node, name: str) -> Vhost:
        vhost = Vhost(node, name)
        self.addCleanup(node.put, f"/api/vhosts/{vhost.path}", None, "DELETE")
        return vhost

    def ends(self, up: str = "up", down: str = "down") -> tuple[Vhost, Vhost]:
        return self.vhost(self.hub, up), self.vhost(self.branch, down)

    def leave(self, up: Vhost, buffer: str, inlets: str, key: str = "#", auto_delete: bool = True) -> None:
        """Declares the objects of an earlier link. Only RabbitMQ's inlets are auto-delete."""
        with up.channel() as channel:
            channel.exchange_declare("news", "topic", durable=True)
            channel.queue_declare(buffer, durable=True, arguments=PURPOSE)
            for inlet in (f"{buffer} {suffix}" for suffix in inlets):
                channel.exchange_declare(inlet, "fanout", durable=True, internal=True, auto_delete=auto_delete)
                channel.queue_bind(buffer, inlet, "")
                channel.exchange_bind(inlet, "news", key)

    def link(self, up: Vhost, down: Vhost, exchange: str = "news", key: str = "#", **settings) -> None:
        down.subscribe(exchange, key)
        down.set_upstream("hub", up.uri(), exchange="news", **settings)
        down.federate(f"^{exchange}$")
        down.await_links(1)

    def unlink(self, up: Vhost, down: Vhost) -> None:
        down.delete("parameters/federation-upstream", "hub")
        eventually("cleaned up", lambda: not up.link_objects("queues") and not up.link_objects("exchanges"))

    def test_a_link_takes_over_rabbitmqs_buffer_without_a_gap(self):
        for there, here, exchange, end, inlets in [
            ("a", "a", "news", "", "A"),
            ("b", "b", "local", ":local", "B"),
            ("c", "d", "news", ":d:news", "AB"),
            ("e", "/", "local", ":/:local", "B"),
        ]:
            with self.subTest(there=there, here=here, exchange=exchange):
                up, down = self.ends(there, here)
                self.leave(up, buffer := f"federation: news -> branch{end}", inlets)
                publisher = Publisher([up], "p", 200, "news")
                publisher.start()
                self.addCleanup(publisher.over.set)
                eventually("a backlog", lambda publisher=publisher: publisher.confirmed)
                self.link(up, down, exchange)
                publisher.over.set()
                publisher.join()
                self.assertEqual(down.bodies("inbox", publisher.tried), [f"p {number}" for number in range(publisher.tried)])
                self.assertEqual(list(up.link_objects("queues")), [buffer])
                # The RabbitMQ node that used B deletes A first when it comes back, and a new node deletes B first.
                left = {name[-1]: (it["auto_delete"], it["internal"]) for name, it in up.link_objects("exchanges").items()}
                self.assertEqual(left, dict.fromkeys({"A", *inlets}, (True, True)))
                self.unlink(up, down)

    def test_a_buffer_of_an_earlier_release_stays_in_use_until_its_link_is_removed(self):
        for there, here, end, inlets in [("a", "a", ":a", "A"), ("b", "c", ":c", "B")]:
            with self.subTest(there=there, here=here):
                up, down = self.ends(there, here)
                self.leave(up, buffer := f"federation: news -> branch{end}", inlets, auto_delete=False)
                up.publish("news", "k", ["backlog"])
                self.link(up, down)
                # The link must recognize the buffer again after it has rebuilt the inlets.
                down.set_upstream("hub", up.uri(), exchange="news", **{"prefetch-count": 7})
                eventually("restarted", lambda up=up: [it["prefetch_count"] for it in up.get("consumers")] == [7])
                down.await_links(1)
                up.publish("news", "k", ["new"])
                self.assertEqual(down.bodies("inbox", 2), ["backlog", "new"])
                self.assertEqual(list(up.link_objects("queues")), [buffer])
                self.assertEqual(down.get("federation-links")[0]["src_queue"], buffer)
                self.unlink(up, down)

    def test_links_do_not_take_each_others_buffers(self):
        """The former name of the link from `/` is RabbitMQ's name for the link from the upstream's own virtual host."""
        for owner, auto_delete in [("/", False), ("shop", True)]:
            with self.subTest(owner=owner):
                up = Vhost(self.hub, "shop")
                downs = {name: Vhost(self.branch, name) for name in ("/", "shop")}
                self.leave(up, "federation: news -> branch", "A", auto_delete=auto_delete)
                up.publish("news", "k", ["backlog"])
                for name in sorted(downs, key=lambda name, owner=owner: name == owner):
                    self.link(up, downs[name])
                up.publish("news", "k", ["new"])
                for name, down in downs.items():
                    expected = ["backlog", "new"] if name == owner else ["new"]
                    self.assertEqual(down.bodies("inbox", len(expected)), expected)
                    down.delete("parameters/federation-upstream", "hub")
                eventually("cleaned up", lambda up=up: not up.link_objects("queues"))
        self.vhost(self.branch, "/")

    def test_the_inlet_expires_with_its_buffer(self):
        up, down = self.ends()
        self.link(up, down, expires=1000, **{"resource-cleanup-mode": "never"})
        (buffer,) = up.link_objects("queues").values()
        self.assertEqual(buffer["arguments"], PURPOSE | {"x-expires": 1000, "x-queue-type": "classic"})
        self.unlink(up, down)

    def test_missing_upstream_objects_are_declared_like_the_local_ones(self):
        def declare(vhost: Vhost) -> None:
            with vhost.channel() as channel:
                channel.queue_declare("app.quorum", durable=True, arguments={"x-queue-type": "quorum", "x-delivery-limit": 3})
                channel.queue_declare("app.dead", durable=True, arguments={"x-dead-letter-exchange": "dead", "x-max-priority": 3})
                channel.queue_declare("app.transient", auto_delete=True)
                channel.exchange_declare("app.transient", "topic", auto_delete=True)
                channel.exchange_declare("app.alternate", "direct", durable=True, arguments={"alternate-exchange": "rest"})

        up, down = self.ends()
        declare(down)
        down.set_upstream("hub", up.uri())
        down.federate(r"^app\.")
        down.await_links(5)
        declare(up)

    def test_a_federated_queue_keeps_the_first_route_in_headers(self):
        up, down = ends = self.ends()
        for vhost, other in (ends, ends[::-1]):
            vhost.subscribe("orders")
            vhost.set_upstream("other", other.uri())
            vhost.federate("^inbox$")
        up.publish("orders", "order.paid", ["x"], pika.BasicProperties(headers={"CC": ["audit"]}))
        for vhost, visits in [(down, [1]), (up, [1, 1]), (down, [2, 1])]:
            with vhost.channel() as channel:
                # Closing the channel returns the message, which then moves to the next consumer.
                method, properties, _ = next(channel.consume("inbox", inactivity_timeout=amqp.TIMEOUT))
            headers = properties.headers
            self.assertEqual((method.exchange, method.routing_key), ("", "inbox"))
            self.assertEqual([(it["queue"], it["visit-count"]) for it in headers.pop("x-received-from")], [("inbox", it) for it in visits])
            self.assertEqual(headers, {"x-original-exchange": "orders", "x-original-routing-key": "order.paid", "x-original-cc": ["audit"]})
            eventually("idle", lambda vhost=vhost: vhost.get("federation-links")[0]["state"] == "idle")
