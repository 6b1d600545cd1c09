"""Pausing a queue, and browsing, deleting and moving its messages, through nodes that do not lead it."""

import ast
import concurrent.futures
import contextlib
import json
import re
import subprocess
import unittest
import urllib.error
import urllib.parse

import pika
from confluent_kafka.admin import NewPartitions
from tests.conversions import client, matrix
from tests.kafka.harness import KafkaCluster
from tests.support import amqp
from tests.support.cluster import (
    CONNECTION_ERRORS,
    TIMEOUT,
    NotYet,
    confirming,
    eventually,
    in_background,
    in_sync,
    request,
)

LISTENERS = [f'{protocol}.listen="127.0.0.1:0"' for protocol in ("stomp", "stream", "mqtt")]
STREAM = {"x-queue-type": "stream"}
# The seconds for which a test watches for deliveries that must not happen.
QUIET = 0.5


def path(queue, rest=""):
    return f"/api/queues/%2F/{urllib.parse.quote(queue, safe='')}{rest}"


def numbers(messages):
    return [int(message["payload"]) for message in messages]


def receive(protocol, port, queue, count):
    """The bodies that a third-party client receives."""
    if protocol == "Amqp10":
        command = [matrix.interpreter(protocol), matrix.HERE / "client.py", protocol, str(port), "receive"]
        output = subprocess.check_output(command, input=repr({"queues": {queue: count}}), text=True)
        return [message["body"] for message in ast.literal_eval(output)[queue]]
    return [message["body"] for message in getattr(client, protocol)(port).receive(queue, count)]


def setUpModule():
    BacklogTest.cluster = unittest.enterModuleContext(KafkaCluster(*LISTENERS))


class BacklogTest(unittest.TestCase):
    """`self.node` serves the test's requests, and does not lead the queue that was declared last."""

    maxDiff = None

    def setUp(self):
        self.node = self.cluster.nodes[0]

    def open(self):
        connection = self.node.connect(heartbeat=0)

        def close():
            with contextlib.suppress(*CONNECTION_ERRORS):
                connection.close()

        self.addCleanup(close)
        return confirming(connection)

    def declare(self, queue, arguments=None, count=0):
        """Declares a queue with the numbers below `count`, and returns its leader."""
        self.node.declare(queue, arguments)
        leader = self.cluster.leader_of(queue)
        self.node = self.cluster.others(leader)[0]
        self.channel = self.open()
        self.publish(queue, range(count))
        return leader

    def publish(self, queue, values, headers=None, **properties):
        for number in values:
            own = pika.BasicProperties(delivery_mode=2, headers={"n": number} | (headers or {}), **properties)
            self.channel.basic_publish("", queue, str(number), own, mandatory=True)

    def call(self, method, resource, body=None, user="guest"):
        """The status and the JSON body of a response."""
        try:
            response = request(self.node.http + resource, method, body, user)
        except urllib.error.HTTPError as error:
            response = error
        with response:
            return response.status, json.loads(response.read() or "null")

    def succeed(self, method, resource, body=None):
        status, answer = self.call(method, resource, body)
        self.assertLess(status, 300, f"{method} {resource}: {answer}")
        return answer

    def pause(self, queue):
        self.succeed("PUT", path(queue, "/pause"))

    def resume(self, queue):
        self.succeed("DELETE", path(queue, "/pause"))

    def page(self, queue, **query):
        return self.succeed("GET", path(queue, "/messages?" + urllib.parse.urlencode(query)))

    def browse(self, queue, count=1000, **query):
        """The messages of all pages."""
        messages = []
        while True:
            page = self.page(queue, count=count, **query)
            self.assertLessEqual(len(page["messages"]), count)
            messages += page["messages"]
            if page["next"] is None:
                return messages
            self.assertNotEqual(page["next"], query.get("after"))
            query["after"] = page["next"]

    def await_states(self, queue, expected):
        """Waits until the queue has exactly these pairs of number and state."""

        def look():
            status, page = self.call("GET", path(queue, "/messages?count=1000"))
            found = [(int(it["payload"]), it["state"]) for it in page["messages"]] if status == 200 else page
            if found != expected:
                raise NotYet(found)
            return True

        eventually(f"{expected} in {queue}", look)

    def ids(self, queue, *chosen):
        return [message["id"] for message in self.browse(queue) if int(message["payload"]) in chosen]

    def delete(self, queue, ids):
        return self.succeed("POST", path(queue, "/messages/delete"), {"ids": ids})

    def move(self, queue, ids, to):
        return self.succeed("POST", path(queue, "/messages/move"), {"ids": ids, "to": to})

    def assert_done(self, result, ids):
        self.assertEqual((sorted(result["done"]), result["failed"]), (sorted(ids), {}))

    def assert_paused(self, queue):
        channel = self.open()
        self.assertIsNone(channel.basic_get(queue)[0])
        self.assertIsNone(next(channel.consume(queue, inactivity_timeout=QUIET))[0])
        channel.close()
        eventually("explained", lambda: self.call("GET", path(queue, "/explain"))[1].get("cause") == "paused")

    def take(self, queue, count):
        return amqp.numbers(amqp.take(self.open(), queue, count))


class Pausing(BacklogTest):
    def test_no_protocol_receives_from_a_paused_queue_or_stream(self):
        queues = {protocol: f"held-{protocol}" for protocol in matrix.WITH_QUEUES}
        for queue in queues.values():
            self.declare(queue)
        self.declare("stream-held", STREAM)
        for queue in (*queues.values(), "stream-held"):
            self.channel.queue_bind(queue, "amq.topic", "held")
        client.Mqtt(self.node.listener("mqtt"), "held").subscribe("held", 1).close()
        [session] = [row["name"] for row in self.node.get("/api/queues") if row["name"].startswith("mqtt-sub")]
        paused = [*queues.values(), "stream-held", session]
        for queue in paused:
            self.pause(queue)
        publisher = client.Amqp091(self.node.port)
        self.addCleanup(publisher.connection.close)
        bodies = [b"0", b"1", b"2"]
        for body in bodies:
            publisher.send("held", {"body": body, "message-id": "m", "header kind": "test"})

        def start(protocol, queue, count):
            port = self.node.listener(matrix.PROTOCOLS[protocol][1])
            return in_background(lambda: receive(protocol, port, queue, count))

        readers = {(protocol, queue, 3) for protocol, queue in (queues | {"Mqtt": "held"}).items()}
        readers |= {(protocol, "stream-held", 1) for protocol in matrix.PROTOCOLS if protocol != "Mqtt"}
        running = {reader: start(*reader) for reader in readers}
        for queue, count in (dict.fromkeys(paused, 1) | {"stream-held": 4}).items():
            eventually(f"attached to {queue}", lambda: self.node.queue(queue)["consumers"] >= count)
        concurrent.futures.wait(running.values(), 2 * QUIET)
        self.assertEqual({reader: future.result() for reader, future in running.items() if future.done()}, {})
        for queue in (*queues.values(), session):
            self.await_states(queue, [(0, "ready"), (1, "ready"), (2, "ready")])
        for queue in paused:
            self.resume(queue)
        received = {reader: future.result(TIMEOUT) for reader, future in running.items()}
        self.assertEqual(received, {reader: bodies[:reader[2]] for reader in readers})

    def test_attached_consumers_stop_and_can_still_acknowledge(self):
        for queue, arguments in {"busy": {}, "busy-single": {"x-single-active-consumer": True}, "busy-stream": STREAM,
                                 "busy-parts": {"x-partitions": 3}, "busy-priority": {"x-max-priority": 3}}.items():
            with self.subTest(queue):
                self.declare(queue, arguments, 1)
                channel = self.open()
                channel.basic_qos(prefetch_count=10)
                offset = {"x-stream-offset": "first"} if arguments == STREAM else None
                deliveries = channel.consume(queue, arguments=offset, inactivity_timeout=QUIET / 2)

                def delivery():
                    return eventually("delivered", lambda: (it := next(deliveries))[0] and it)

                first = delivery()
                self.pause(queue)
                self.publish(queue, range(1, 7))
                channel.basic_ack(first[0].delivery_tag)
                self.assertIsNone(next(deliveries)[0])
                self.resume(queue)
                self.assertCountEqual(amqp.numbers(delivery() for _ in range(6)), range(1, 7))

    def test_attached_stream_and_kafka_readers_stop(self):
        self.declare("stream-read", STREAM)
        self.publish("stream-read", [0], message_id="m")
        readers = [in_background(lambda it=it: receive(it, self.node.listener(it.lower()), "stream-read", 2)) for it in ("Stream", "Kafka")]
        eventually("attached", lambda: self.node.queue("stream-read")["consumers"])
        self.assertFalse(concurrent.futures.wait(readers, QUIET).done)
        self.pause("stream-read")
        self.publish("stream-read", [1], message_id="m")
        self.assertFalse(concurrent.futures.wait(readers, 2 * QUIET).done)
        self.resume("stream-read")
        self.assertEqual([reader.result(TIMEOUT) for reader in readers], [[b"0", b"1"]] * 2)

    def test_a_kafka_topic_is_paused_by_its_name_and_so_are_new_partitions(self):
        self.cluster.create("topic", 1)
        self.node.warren("queues", "pause", "topic")
        self.cluster.admin.create_partitions([NewPartitions("topic", 2)])["topic"].result()
        self.cluster.wait_in_sync("topic")
        self.cluster.produce("topic", [{"value": b"%d" % number, "partition": number} for number in range(2)])
        first = in_background(lambda: self.cluster.consume("topic", 1, partitions=2))
        self.assertFalse(concurrent.futures.wait([first], 2 * QUIET).done)
        self.node.warren("queues", "resume", "topic")
        first.result(TIMEOUT)
        self.assertCountEqual([it.value() for it in self.cluster.consume("topic", 2, partitions=2)], [b"0", b"1"])

    def test_a_pause_ends_with_its_queue(self):
        self.declare("reborn")
        for change in (self.resume, self.pause, self.pause):
            change("reborn")
        self.channel.queue_delete("reborn")
        self.declare("reborn", count=1)
        self.assertEqual(self.take("reborn", 1), [0])

    def test_a_pause_survives_an_export_and_a_backup(self):
        self.declare("saved", count=3)
        self.pause("saved")
        definitions = self.node.get("/api/definitions/%2F")
        definitions["queues"] = [queue for queue in definitions["queues"] if queue["name"] == "saved"]
        self.assertIn("warren_paused", definitions["queues"][0])
        backup = self.cluster.data / "backup"
        self.node.warren("backup", backup, "--queue", "saved")
        self.channel.queue_delete("saved")
        self.succeed("POST", "/api/definitions/%2F", {"queues": definitions["queues"]})
        self.publish("saved", [9])
        self.assert_paused("saved")
        self.channel.queue_delete("saved")
        self.node.warren("restore", backup)
        self.assert_paused("saved")
        self.resume("saved")
        self.assertEqual(self.take("saved", 3), [0, 1, 2])


class Browsing(BacklogTest):
    def test_browsing_changes_neither_order_nor_delivery_counts(self):
        self.declare("looked-at", {"x-queue-type": "quorum", "x-delivery-limit": 2}, 7)
        held = [amqp.get(self.channel, "looked-at")[0] for _ in range(3)]
        self.channel.basic_nack(held[1].delivery_tag)
        self.await_states("looked-at", [(n, "unacked" if n in (0, 2) else "ready") for n in range(7)])
        eventually("counted", lambda: [it["returns"] for it in self.browse("looked-at")] == [0, 1, 0, 0, 0, 0, 0])
        everything = self.browse("looked-at")
        for node in self.cluster.nodes:
            self.node = node
            for count in (1, 2, 6, 7, 8):
                self.assertEqual(self.browse("looked-at", count), everything)
            self.assertEqual(numbers(self.browse("looked-at", 1, state="unacked")), [0, 2])
            self.assertEqual(numbers(self.browse("looked-at", 2, state="ready")), [1, 3, 4, 5, 6])
            self.assertEqual(numbers(self.browse("looked-at", 1, state="ready", selector="n % 2 = 0")), [4, 6])
        self.assertIsNone(self.page("looked-at", count=7)["next"])
        self.assertEqual(self.page("looked-at", after=everything[-1]["id"]), {"messages": [], "next": None})
        rest = [(int(body), method.redelivered, properties.headers.get("x-delivery-count", 0))
                for method, properties, body in amqp.take(self.open(), "looked-at", 5)]
        self.assertEqual(rest, [(1, True, 1), *((n, False, 0) for n in range(3, 7))])

    def test_bodies_are_decoded_and_truncated(self):
        self.declare("bodies é/%")
        for body in ('{"order": [1, "é"]}', b"\xff\x00", b"", "12", '{"broken"', b"x" * 300_000):
            self.channel.basic_publish("", "bodies é/%", body, pika.BasicProperties(message_id="m", headers={"k": "v"}))
        messages = self.browse("bodies é/%")
        self.assertEqual([it.get("json") for it in messages], [{"order": [1, "é"]}, *[None] * 5])
        self.assertEqual((messages[1]["payload"], messages[1]["payload_encoding"]), ("/wA=", "base64"))
        self.assertEqual((len(messages[5]["payload"]), messages[5]["payload_bytes"]), (50_000, 300_000))
        self.assertEqual(messages[0]["properties"], {"message_id": "m", "headers": {"k": "v"}})
        # The second limit falls within a character.
        for truncate in (0, 16):
            self.assertNotIn("json", self.browse("bodies é/%", truncate=truncate)[0])
        self.assertEqual(len(self.browse("bodies é/%", selector="JMSMessageID LIKE '%m' AND k LIKE 'v%'")), 6)

    def test_priorities_do_not_hide_messages(self):
        self.declare("ranked", {"x-max-priority": 5})
        for number in range(6):
            self.publish("ranked", [number], priority=number % 3)
        self.assertEqual(amqp.get(self.channel, "ranked")[2], b"2")
        self.assertEqual(numbers(self.browse("ranked", 2)), list(range(6)))
        self.assertEqual(numbers(self.browse("ranked", 2, state="ready")), [0, 1, 3, 4, 5])
        self.assert_done(self.delete("ranked", ids := self.ids("ranked", 4, 0)), ids)
        self.assertEqual(self.take("ranked", 3), [5, 1, 3])

    def test_delayed_messages_are_shown_and_can_be_removed(self):
        self.declare("retried-target")
        self.declare("retried", {"x-delayed-retry-min": 600_000}, 4)
        for _ in range(3):
            self.channel.basic_nack(amqp.get(self.channel, "retried")[0].delivery_tag)
        self.await_states("retried", [(0, "delayed"), (1, "delayed"), (2, "delayed"), (3, "ready")])
        self.assertEqual(numbers(self.browse("retried", state="ready")), [3])
        self.assert_done(self.delete("retried", ids := self.ids("retried", 0)), ids)
        self.assert_done(self.move("retried", ids := self.ids("retried", 1), "retried-target"), ids)
        self.await_states("retried", [(2, "delayed"), (3, "ready")])
        eventually("counted", lambda: self.node.queue("retried")["messages"] == 2)
        self.assertEqual(self.take("retried-target", 1), [1])

    def test_pages_and_removals_span_partitions(self):
        self.declare("parts-target", {"x-partitions": 2})
        self.declare("parts", {"x-partitions": 4}, 24)
        everything = self.browse("parts")
        self.assertCountEqual(numbers(everything), range(24))
        for count in (1, 5, 6, 24):
            self.assertEqual(self.browse("parts", count), everything)
        self.assertCountEqual(numbers(self.browse("parts", 2, selector="n >= 19")), range(19, 24))
        self.assert_done(self.delete("parts", ids := self.ids("parts", *range(8))), ids)
        self.assert_done(self.move("parts", ids := self.ids("parts", *range(8, 16)), "parts-target"), ids)
        self.assertCountEqual(numbers(self.browse("parts")), range(16, 24))
        self.assertCountEqual(self.take("parts-target", 8), range(8, 16))

    def test_a_selector_reaches_the_end_of_a_long_backlog(self):
        self.declare("long-target")
        self.declare("long")
        count = 12_000
        channel = self.channel.connection.channel()
        for number in range(count):
            channel.basic_publish("", "long", str(number), pika.BasicProperties(headers={"n": number}))
        eventually("stored", lambda: amqp.ready(channel, "long") == count)
        self.assertEqual(numbers(self.browse("long", selector=f"n = {count - 1}")), [count - 1])
        self.assertEqual(numbers(self.browse("long", selector="n BETWEEN 9998 AND 10001")), list(range(9998, 10_002)))
        chosen = self.browse("long", selector="n % 12 = 5")
        self.assertEqual(numbers(chosen), list(range(5, count, 12)))
        self.assert_done(self.move("long", ids := [it["id"] for it in chosen], "long-target"), ids)
        self.assertEqual(numbers(self.browse("long-target")), numbers(chosen))
        self.assertEqual(numbers(self.browse("long")), [number for number in range(count) if number % 12 != 5])


class Removing(BacklogTest):
    def test_a_removed_delivery_can_be_settled_and_does_not_return(self):
        self.declare("settled-target")
        self.declare("settled", {"x-dead-letter-exchange": "", "x-dead-letter-routing-key": "settled-target"}, 8)
        channel = self.open()
        channel.basic_qos(prefetch_count=4)
        deliveries = channel.consume("settled", inactivity_timeout=TIMEOUT)
        tags = [next(deliveries)[0].delivery_tag for _ in range(4)]
        self.assert_done(self.delete("settled", ids := self.ids("settled", 0, 1, 2)), ids)
        self.assert_done(self.move("settled", ids := self.ids("settled", 3), "settled-target"), ids)
        channel.basic_ack(tags[0])
        channel.basic_nack(tags[1], requeue=True)
        channel.basic_nack(tags[2], requeue=False)
        self.assertEqual(amqp.numbers(next(deliveries) for _ in range(3)), [4, 5, 6])
        channel.close()
        self.await_states("settled", [(number, "ready") for number in range(4, 8)])
        self.await_states("settled-target", [(3, "ready")])
        eventually("counted", lambda: self.node.queue("settled")["messages"] == 4)

    def test_removing_the_head_of_a_group_releases_the_group(self):
        self.declare("grouped", {"x-message-groups": True})
        self.publish("grouped", range(4), {"x-group-id": "g"})
        self.assertEqual(numbers(self.browse("grouped", state="ready")), [0, 1, 2, 3])
        held = amqp.get(self.channel, "grouped")[0]
        self.assert_done(self.delete("grouped", ids := self.ids("grouped", 0, 2)), ids)
        self.channel.basic_nack(held.delivery_tag)
        self.assertEqual(self.take("grouped", 2), [1, 3])

    def test_a_moved_message_keeps_its_properties(self):
        self.declare("kept-target")
        self.declare("kept")
        self.publish("kept", [1], {"CC": ["nowhere"]}, message_id="m", priority=3, content_type="text/plain", user_id="guest")
        [before] = self.browse("kept")
        self.pause("kept")
        self.assert_done(self.move("kept", [before["id"]] * 2, "kept-target"), [before["id"]])
        [after] = self.browse("kept-target")
        self.assertEqual((after["payload"], after["properties"]), (before["payload"], before["properties"]))
        again = self.move("kept", [before["id"]], "kept-target")
        self.assertEqual((again["done"], list(again["failed"])), ([], [before["id"]]))

    def test_a_target_that_does_not_store_a_message_leaves_it_in_its_queue(self):
        targets = {
            "full": {"x-max-length": 2, "x-overflow": "reject-publish"},
            "dropping": {"x-max-length": 2},
            "selective": {"x-selector": "n = 1"},
            "deduplicating": {"x-message-deduplication": True},
            "remembering": {"x-message-deduplication": True, "x-cache-ttl": 600_000},
        }
        for target, arguments in targets.items():
            with self.subTest(target):
                self.declare(target, arguments)
                self.declare(source := f"to-{target}")
                self.publish(source, range(4), {"x-deduplication-header": "same"})
                ids = self.ids(source, *range(4))
                status, _ = self.call("POST", path(source, "/messages/move"), {"ids": ids, "to": "missing"})
                self.assertEqual(status, 404)
                result = self.move(source, ids, target)
                left = self.browse(source)
                arrived = self.browse(target)
                self.assertCountEqual(numbers(left + arrived), range(4), result)
                self.assertCountEqual(result["failed"], [message["id"] for message in left])

    def test_concurrent_moves_store_a_message_once(self):
        self.declare("raced-target")
        self.declare("raced", count=10)
        ids = self.ids("raced", *range(10))
        moves = [in_background(lambda: self.move("raced", ids, "raced-target")) for _ in range(3)]
        done = [it for move in moves for it in move.result(TIMEOUT)["done"]]
        self.assertCountEqual(numbers(self.browse("raced-target")), range(10))
        self.assertCountEqual(done, ids)

    def test_an_id_names_no_message_of_another_queue(self):
        self.declare("first", count=1)
        ids = self.ids("first", 0)
        self.channel.queue_delete("first")
        for queue in ("first", "second"):
            self.declare(queue, count=1)
            self.assertEqual(list(self.delete(queue, ids)["failed"]), ids)
            self.assertEqual(numbers(self.browse(queue)), [0])


class Surviving(BacklogTest):
    def test_pauses_and_removals_survive_a_failover_and_a_restart(self):
        self.declare("lasting-target")
        leader = self.declare("lasting", count=8)
        for _ in range(3):
            amqp.get(self.channel, "lasting")
        self.pause("lasting")
        self.assert_done(self.delete("lasting", ids := self.ids("lasting", 0, 4)), ids)
        self.assert_done(self.move("lasting", ids := self.ids("lasting", 1, 6), "lasting-target"), ids)
        kept = [message["id"] for message in self.browse("lasting")]
        try:
            leader.kill()
            self.publish("lasting", [8])
            self.channel.close()
            self.assert_paused("lasting")
            self.await_states("lasting", [(number, "ready") for number in (2, 3, 5, 7, 8)])
            self.assertEqual(self.ids("lasting", 2, 3, 5, 7), kept)
            self.assert_done(self.delete("lasting", kept[-1:]), kept[-1:])
            for node in self.cluster.others(leader):
                node.kill()
        finally:
            self.cluster.up()
            self.cluster.wait_for_brokers()
        eventually("in sync", in_sync(self.node, "lasting", 3))
        self.assert_paused("lasting")
        self.await_states("lasting", [(number, "ready") for number in (2, 3, 5, 8)])
        self.resume("lasting")
        self.assertEqual((self.take("lasting", 4), self.take("lasting-target", 2)), ([2, 3, 5, 8], [1, 6]))


class Interface(BacklogTest):
    def test_the_commands(self):
        self.declare("commanded-target")
        self.declare("commanded", count=3)
        self.node.warren("queues", "pause", "commanded")
        self.assertIn("paused", self.node.warren("queues", "explain", "commanded"))
        self.assertEqual(self.node.report("queues", "explain", "commanded")["cause"], "paused")
        ids = [message["id"] for message in self.node.report("queues", "browse", "commanded")["messages"]]
        shown = self.node.warren("queues", "browse", "commanded", "--selector", "n = 1")
        self.assertEqual([it for it in ids if it in shown], ids[1:2])
        self.node.warren("queues", "delete-messages", "commanded", ids[0])
        self.node.warren("queues", "move", "commanded", ids[1], "--to", "commanded-target")
        for words in (("delete-messages", "commanded", ids[0]), ("pause", "missing"), ("explain", "missing")):
            self.assertNotEqual(self.node.attempt("queues", *words).returncode, 0, words)
        self.node.warren("queues", "resume", "commanded")
        self.assertEqual((self.take("commanded", 1), self.take("commanded-target", 1)), ([2], [1]))

    def test_the_command_shows_json_as_it_was_published(self):
        self.declare("exact")
        self.channel.basic_publish("", "exact", r'{"z": [12345678901234567890123, 1.10, {}], "a":"x, {y}: \""}')
        expected = ["{", '  "z": [', "    12345678901234567890123,", "    1.10,", "    {}", "  ],", r'  "a": "x, {y}: \""', "}"]
        self.assertEqual([line[2:] for line in self.node.warren("queues", "browse", "exact").splitlines()[-9:-1]], expected)

    def test_a_hung_consumer_is_named_beside_a_working_one(self):
        self.declare("hoarded")
        hung = self.open()
        working = self.open()
        hung.basic_consume("hoarded", print, consumer_tag="hung")
        working.basic_consume("hoarded", lambda channel, method, *_: channel.basic_ack(method.delivery_tag))

        def look():
            self.publish("hoarded", range(2))
            working.connection.process_data_events(0.1)
            diagnosis = self.succeed("GET", path("hoarded", "/explain"))
            return diagnosis["cause"] == "stuck-consumer" and diagnosis["consumers"]

        self.assertEqual([it["consumer_tag"] for it in eventually("diagnosed", look) if it["is_concerned"]], ["hung"])

    def test_each_action_needs_its_permission_and_is_audited(self):
        self.declare("guarded-target")
        self.declare("guarded", count=1)
        unknown = {"ids": ["unknown"]}
        actions = {"pause": ("PUT", "/pause", None), "resume": ("DELETE", "/pause", None), "browse": ("GET", "/messages", None),
                   "delete": ("POST", "/messages/delete", unknown),
                   "move": ("POST", "/messages/move", unknown | {"to": "guarded-target"})}
        users = {
            "nobody": ({}, []),
            "configurer": ({"configure": "^guarded$"}, ["pause", "resume"]),
            "reader": ({"read": "^guarded$"}, ["browse", "delete"]),
            "writer": ({"write": ".*"}, []),
            "mover": ({"read": "^guarded$", "write": r"^amq\.default$"}, ["browse", "delete", "move"]),
        }
        for user, (permissions, allowed) in users.items():
            self.node.put(f"/api/users/{user}", {"password": user, "tags": "management"})
            self.node.put(f"/api/permissions/%2F/{user}", dict.fromkeys(("configure", "write", "read"), "^$") | permissions)
            for action, (method, rest, body) in actions.items():
                with self.subTest(user=user, action=action):
                    status, answer = self.call(method, path("guarded", rest), body, user)
                    self.assertIn(status, (200, 204) if action in allowed else (401, 403), answer)
                    outcome = "done" if action in allowed else "refused"
                    line = rf'{method} {path("guarded", rest)} .*user="{user}".*outcome="{outcome}"'
                    eventually(f"logged: {line}", lambda: re.search(line, self.node.log()), 5)
        ids = self.ids("guarded", 0)
        self.assert_done(self.call("POST", path("guarded", "/messages/move"), {"ids": ids, "to": "guarded-target"}, "mover")[1], ids)
        eventually("logged", lambda: f"messages [{ids[0]}] to guarded-target" in self.node.log())

    def test_invalid_requests_are_rejected_and_change_nothing(self):
        self.declare("stream-strict", STREAM, 1)
        self.declare("strict", count=1)
        ids = self.ids("strict", 0)
        queries = ("count=0", "count=1001", "count=-1", "count=x", "truncate=-1", "state=gone", "after=x", "selector=n+%3D")
        bodies = (None, [], {}, {"ids": []}, {"ids": [1]}, {"ids": [*ids, None]}, {"ids": ids * 1001})
        for expected, method, resource, body in [
            *((400, "GET", path("strict", f"/messages?{query}"), None) for query in queries),
            *((400, "POST", path("strict", "/messages/delete"), body) for body in bodies),
            (400, "POST", path("strict", "/messages/move"), {"ids": ids}),
            (400, "POST", path("strict", "/messages/move"), {"ids": ids, "to": "strict"}),
            (404, "POST", path("strict", "/messages/move"), {"ids": ids, "to": ""}),
            (400, "GET", path("stream-strict", "/messages"), None),
            (400, "POST", path("stream-strict", "/messages/delete"), {"ids": ids}),
            (404, "GET", path("missing", "/messages"), None),
            (404, "GET", path("missing", "/explain"), None),
            (404, "PUT", path("missing", "/pause"), None),
            (404, "DELETE", "/api/queues/missing/strict/pause", None),
        ]:
            with self.subTest(resource=resource, body=str(body)[:60]):
                status, answer = self.call(method, resource, body)
                self.assertEqual(status, expected, answer)
        malformed = ["", "x", "-1", "é", ids[0] + "9" * 30, ids[0] + "\n"]
        self.assertCountEqual(self.delete("strict", malformed)["failed"], malformed)
        self.assertEqual(self.ids("strict", 0), ids)

    def test_the_metrics_of_a_backlog(self):
        leader = self.declare("measured", count=1)

        def await_metric(name, condition):
            def look():
                found = re.search(rf'^warren_queue_{name}\{{.*queue="measured".*\}} (\S+)$', leader.text("/metrics"), re.MULTILINE)
                if not condition(float(found[1]) if found else None):
                    raise NotYet(found)
                return True

            eventually(f"as expected: {name}", look)

        await_metric("oldest_message_age_seconds", lambda age: age and 0.2 < age < TIMEOUT)
        await_metric("consumer_capacity", lambda capacity: capacity == 0)
        self.pause("measured")
        await_metric("paused", lambda paused: paused == 1)
        self.resume("measured")
        await_metric("paused", lambda paused: not paused)
        self.channel.basic_nack(amqp.get(self.channel, "measured")[0].delivery_tag)
        self.channel.basic_ack(next(self.channel.consume("measured", inactivity_timeout=TIMEOUT))[0].delivery_tag)
        await_metric("messages_redelivered_total", lambda count: count == 1)
        await_metric("oldest_message_age_seconds", lambda age: age == 0)
        await_metric("consumer_capacity", lambda capacity: capacity and 0 < capacity <= 1)
