"""Links between sites while their objects, bindings and disks change, and with messages that are hard to carry."""

import ast
import itertools
import shutil
import subprocess
import unittest
import urllib.parse

import pika
from tests.conversions import client, matrix
from tests.modes.two_sites import Inboxes, connect, cut, heal, policy, receive, settings_of
from tests.support import amqp
from tests.support.cluster import TIMEOUT, eventually


def numbered(prefix, count=20):
    return [f"{prefix} {number}" for number in range(count)]


class Faults(unittest.TestCase):
    @classmethod
    def setUpClass(cls):
        cls.berlin, cls.paris = cls.sites = connect(cls)

    def share(self, scope, mode="multi-active", arguments=None, more=(), name=None):
        """Shares a queue, or an exchange with a bound queue. All have the name of the test."""
        name = name or self._testMethodName
        for site, settings in zip(self.sites, settings_of(mode, scope, *self.sites), strict=True):
            with site.channel() as channel:
                channel.queue_declare(self._testMethodName, durable=True, arguments=arguments)
                if scope == "exchange":
                    channel.exchange_declare(name, "topic", durable=True)
                    channel.queue_bind(self._testMethodName, name, "wanted")
            site.apply([*more, *([policy("shared", f"^{name}$", settings, f"{scope}s", 5)] if settings else [])])
        self.paris.await_links([name])
        return name

    def expect(self, queue, bodies, site=None):
        inboxes = Inboxes(site or self.paris, [queue])
        self.assertEqual(sorted(receive({queue: bodies}, inboxes)[queue]), sorted(bodies))
        inboxes.channel.close()
        return inboxes.properties

    def test_a_recreated_exchange_is_shared_without_a_gap(self):
        name = self.share("exchange")
        cut(self.berlin)
        with self.berlin.channel() as channel:
            channel.exchange_delete(name)
            channel.exchange_declare(name, "topic", durable=True)
        self.berlin.publish(name, "wanted", numbered("m"))
        heal(self.berlin)
        self.expect(name, numbered("m"))

    def test_federation_binds_a_recreated_exchange_again(self):
        name = self.share("exchange", "federation")
        with self.berlin.channel() as channel:
            channel.exchange_delete(name)
            channel.exchange_declare(name, "topic", durable=True)
        eventually("bound", lambda: self.berlin.node.get(f"/api/exchanges/%2F/{name}/bindings/source"))
        self.paris.await_links([name])
        self.berlin.publish(name, "wanted", numbered("m"))
        self.expect(name, numbered("m"))

    def test_bindings_change_without_a_reconnection(self):
        name = self.share("exchange")
        channel = self.paris.channel()

        def keys():
            bindings = self.berlin.node.get("/api/bindings")
            return {it["routing_key"] for it in bindings if it["source"] and it["destination"] == f"federation: {name} -> paris"}

        self.berlin.publish(name, "wanted", ["first"])
        self.expect(name, ["first"])
        channel.queue_bind(name, name, "added")
        channel.queue_unbind(name, name, "wanted")
        eventually("rebound", lambda: keys() == {"added"})
        self.berlin.publish(name, "wanted", ["unwanted"])
        self.berlin.publish(name, "added", ["second"])
        self.expect(name, ["second"])
        eventually("counted by the same link", lambda: self.paris.links()[name]["moved"] == 2)

    def test_only_policies_for_buffers_limit_them(self):
        general = "limits = { max-length = 1, message-ttl = 1, delivery-limit = 0 }"
        name = self.share("exchange", more=[policy("general", "general|->", general), policy("own", "^test_", "mode = 'mirror'", priority=1)],
                          name="general")
        cut(self.berlin)
        self.berlin.publish(name, "wanted", numbered("kept"))
        heal(self.berlin)
        self.expect(self._testMethodName, numbered("kept"))
        self.share("exchange", more=[policy("buffers", "^federation:", "limits = { max-length = 5 }")], name=name)
        cut(self.berlin)
        eventually("disconnected", lambda: self.berlin.node.queue(f"federation: {name} -> paris")["consumers"] == 0)
        self.berlin.publish(name, "wanted", numbered("limited"))
        eventually("counted", lambda: "dropped 15 messages" in self.berlin.command("site", "status").stdout)
        heal(self.berlin)
        self.expect(self._testMethodName, numbered("limited")[15:])

    def test_a_cycle_of_dead_letters_through_both_sites_ends(self):
        name = self.share("exchange")
        arguments = {"x-message-ttl": 0, "x-dead-letter-exchange": name}
        for site in self.sites:
            with site.channel() as channel:
                channel.queue_declare(f"{name}-cycle", durable=True, arguments=arguments)
                channel.queue_bind(f"{name}-cycle", name, "wanted")
        self.berlin.publish(name, "wanted", ["cycling"])
        with self.berlin.channel() as channel:
            copies = [amqp.get(channel, name, auto_ack=True)]
            arrivals = channel.consume(name, auto_ack=True, inactivity_timeout=2)
            copies += itertools.takewhile(lambda arrival: arrival[0], itertools.islice(arrivals, 10))
        # The original, and at most one dead letter from each of its three deaths.
        self.assertIn(len(copies), range(1, 5))

    def test_a_message_from_the_other_site_is_shared_again_when_it_dies_or_is_republished(self):
        name = self._testMethodName
        for site, settings in zip(self.sites, settings_of("multi-active", "exchange", *self.sites), strict=True):
            with site.channel() as channel:
                for exchange, arguments in [(name, {"x-dead-letter-exchange": f"{name}-dead"}), (f"{name}-dead", None)]:
                    channel.exchange_declare(exchange, "fanout", durable=True)
                    channel.queue_declare(exchange, durable=True, arguments=arguments)
                    channel.queue_bind(exchange, exchange)
            site.apply([policy("shared", f"^{name}", settings, "exchanges")])
        for site in self.sites:
            site.await_links([name, f"{name}-dead"])
        self.berlin.publish(name, "", ["rejected"])
        with self.paris.channel() as channel:
            method, properties, _ = amqp.get(channel, name)
            channel.basic_reject(method.delivery_tag, requeue=False)
            channel.basic_publish(name, "", "republished", properties)
        self.expect(name, ["republished"])
        self.expect(f"{name}-dead", ["rejected"], self.berlin)
        self.assertNotIn("x-received-from", self.expect(f"{name}-dead", ["rejected"])["rejected"].headers)
        headers = self.expect(name, ["rejected", "republished"], self.berlin)["republished"].headers
        self.assertEqual([entry["cluster-name"] for entry in headers["x-received-from"]], ["paris"])

    def test_a_job_that_moves_back_is_no_duplicate(self):
        name = self.share("queue", arguments={"x-message-deduplication": True, "x-cache-ttl": 600_000})
        self.berlin.await_links([name])
        for body in numbered("job"):
            self.berlin.publish("", name, [body], headers={"x-deduplication-header": body})
        with self.paris.channel() as channel:
            channel.basic_qos(prefetch_count=1)
            self.assertIsNotNone(next(channel.consume(name, inactivity_timeout=TIMEOUT))[0])
        self.expect(name, numbered("job"), self.berlin)

    def test_a_job_that_moves_is_not_filtered(self):
        name = self._testMethodName
        for site in self.sites:
            site.channel().queue_declare(name, durable=True, arguments={"x-selector": f"site = '{site.name}'"})
            site.apply([policy(name, f"^{name}$", settings_of("multi-active", "queue", *self.sites)[0])])
        self.berlin.publish("", name, numbered("job"), headers={"site": "berlin"})
        self.expect(name, numbered("job"))

    def test_a_site_that_is_rolled_back_sends_its_new_messages(self):
        name = self.share("exchange")
        node = self.berlin.node
        jobs = "jobs"
        for site in self.sites:
            site.channel().queue_declare(jobs, durable=True)
        self.share("exchange", more=[policy(jobs, f"^{jobs}$", settings_of("multi-active", "queue", *self.sites)[0])])

        def restart(meanwhile, bodies):
            self.berlin.connection = None
            node.stop()
            meanwhile()
            self.berlin.up()
            for exchange, key, queue in ((name, "wanted", name), ("", jobs, jobs)):
                self.berlin.publish(exchange, key, bodies)
                self.expect(queue, bodies)

        def roll_back():
            shutil.rmtree(node.directory)
            shutil.move(self.berlin.data / "copy", node.directory)

        restart(lambda: shutil.copytree(node.directory, self.berlin.data / "copy"), numbered("lost timeline"))
        restart(lambda: None, numbered("later epoch"))
        restart(roll_back, numbered("new"))

    def test_large_headers_and_hidden_keys_arrive(self):
        for mode in ("multi-active", "federation"):
            name = self.share("exchange", mode, name=f"large-{mode}")
            self.berlin.publish(name, "wanted", ["large"], headers={"trace": "x" * 130_950})
            self.berlin.publish(name, "wanted", ["small"])
            eventually("both", lambda: self.paris.ready(self._testMethodName) == 2)
            self.paris.channel().queue_purge(self._testMethodName)
        name = self.share("exchange", name="hidden")
        self.berlin.publish(name, "other", ["by BCC"], headers={"BCC": ["wanted"]})
        self.assertNotIn("BCC", self.expect(self._testMethodName, ["by BCC"])["by BCC"].headers)

    def test_messages_keep_their_format(self):
        name = self.share("exchange", name="amq.topic")
        # The first MQTT client makes the link take all messages, because a subscriber need not have a binding.
        subscriber = client.Mqtt(self.paris.node.listener("mqtt")).subscribe("direct", 0)
        eventually("tapped", lambda: any(it["name"] == f"federation: {name} -> paris Af" for it in self.berlin.node.get("/api/exchanges")))
        self.berlin.publish(name, "direct", ["for a subscriber"])
        self.assertEqual(subscriber.messages.get(timeout=TIMEOUT).payload, b"for a subscriber")
        subscriber.close()

        def run(site, action, request):
            command = [matrix.interpreter("Amqp10"), matrix.HERE / "client.py", "Amqp10", str(site.node.port), action]
            return ast.literal_eval(subprocess.run(command, input=repr(request), check=True, stdout=subprocess.PIPE, text=True).stdout)

        run(self.berlin, "send", {"queues": ["wanted"], "message": matrix.published("Amqp10")})
        here, there = (run(site, "receive", {"queues": {self._testMethodName: 1}}) for site in self.sites)
        self.assertEqual(there, here)

    def test_a_message_that_the_destination_rejects_blocks_no_other(self):
        name = self._testMethodName
        self.paris.channel().queue_declare(name, durable=True)
        self.paris.channel().queue_bind(name, "amq.direct", name)
        with self.berlin.channel() as channel:
            channel.queue_declare(name, durable=True)
            channel.exchange_declare("only-in-berlin", "fanout", durable=True)
            for exchange in ("only-in-berlin", "amq.direct"):
                channel.queue_bind(name, exchange, name)
            channel.basic_publish("only-in-berlin", name, "rejected", pika.BasicProperties(delivery_mode=2))
        self.berlin.publish("amq.direct", name, numbered("m"))
        self.berlin.set_parameter("shovel", name, {"src-uri": "amqp://", "src-queue": name, "src-prefetch-count": 1, "dest-uri": self.paris.uri})
        self.expect(name, numbered("m"))
        link = eventually("blocked", lambda: (row := self.berlin.links()[name])["state"] == "blocked" and row)
        self.assertIn("only-in-berlin", link["last_error"])
        with self.paris.channel() as channel:
            channel.exchange_declare("only-in-berlin", "fanout", durable=True)
            channel.queue_bind(name, "only-in-berlin")
        self.expect(name, ["rejected"])

    def test_many_rejected_messages_block_no_other(self):
        name = self._testMethodName
        for site, exchanges in ((self.berlin, ["missing", "amq.direct"]), (self.paris, ["amq.direct"])):
            with site.channel() as channel:
                channel.queue_declare(name, durable=True, arguments={"x-queue-type": "quorum", "x-delivery-limit": 1})
                for exchange in exchanges:
                    channel.exchange_declare(exchange, "direct", durable=True, passive=exchange != "missing")
                    channel.queue_bind(name, exchange, name)
        self.berlin.publish("missing", name, numbered("rejected", 110))
        self.berlin.publish("amq.direct", name, numbered("m"))
        self.berlin.set_parameter("shovel", name, {"src-uri": "amqp://", "src-queue": name, "dest-uri": self.paris.uri})
        self.expect(name, numbered("m"))
        with self.paris.channel() as channel:
            channel.exchange_declare("missing", "direct", durable=True, arguments={"alternate-exchange": "amq.direct"})
        self.expect(name, numbered("rejected", 110))

    def test_a_buffer_gets_the_arguments_of_the_link_that_takes_it_over(self):
        upstream = {"uri": self.berlin.uri, "reconnect-delay": 0.2, "prefetch-count": 5}
        self.paris.set_parameter("federation-upstream", "berlin", upstream | {"message-ttl": 1})
        self.addCleanup(self.paris.set_parameter, "federation-upstream", "berlin", upstream)
        name = self.share("exchange", "federation")
        buffer = f"federation: {name} -> paris"

        def arguments():
            return self.berlin.node.get(f"/api/queues/%2F/{urllib.parse.quote(buffer)}")["arguments"]

        self.assertEqual(arguments()["x-message-ttl"], 1)
        self.share("exchange")
        eventually("taken over", lambda: "x-message-ttl" not in arguments())
        self.paris.await_links([name])
        cut(self.berlin)
        self.berlin.publish(name, "wanted", numbered("m"))
        eventually("counted as lag", lambda: [out["lag"] for site in self.berlin.node.get("/api/sites")["sites"]
                                              for out in site["outbound"] if out["queue"] == buffer] == [20])
        heal(self.berlin)
        self.expect(name, numbered("m"))

    def test_a_shared_alternate_exchange_gets_each_message_once(self):
        name = self._testMethodName
        for site in self.sites:
            with site.channel() as channel:
                channel.exchange_declare("both-alternate", "fanout", durable=True)
                channel.exchange_declare("both-main", "direct", durable=True, arguments={"alternate-exchange": "both-alternate"})
                channel.queue_declare(name, durable=True)
                channel.queue_bind(name, "both-alternate")
                channel.queue_bind(name, "both-main", "routable")
            site.apply([policy("both", "^both-", settings_of("multi-active", "exchange", *self.sites)[0], "exchanges")])
        self.paris.await_links(["both-main", "both-alternate"])
        self.berlin.publish("both-main", "unroutable", numbered("m"))
        # A second copy would be ahead of this message in the same buffer.
        self.berlin.publish("both-main", "routable", ["last"])
        self.expect(name, [*numbered("m"), "last"])

    def test_a_tap_needs_the_permissions_of_a_binding(self):
        node = self.berlin.node
        for name in ("secret", "open"):
            self.berlin.channel().exchange_declare(name, "topic")
        node.warren("user", "add", "tenant", "password")
        node.warren("permissions", "set", "tenant", ".*", ".*", "^(open|tap.*)$")
        node.warren("permissions", "set-topic", "tenant", "open", ".*", "^public$")
        connection = self.enterContext(pika.BlockingConnection(node.parameters(credentials=pika.PlainCredentials("tenant", "password"))))

        def tap(source, kind, key):
            channel = connection.channel()
            name = f"tap-{source}-{kind}"
            channel.exchange_declare(name, kind, arguments={"x-warren-tap-of": source})
            channel.queue_bind(channel.queue_declare("", exclusive=True).method.queue, name, key)

        tap("open", "topic", "public")
        for request in (("secret", "topic", "public"), ("open", "fanout", "public"), ("open", "topic", "#")):
            with self.subTest(request), self.assertRaises(pika.exceptions.ChannelClosedByBroker) as refusal:
                tap(*request)
            self.assertEqual(refusal.exception.reply_code, 403)
