"""Publishes one message with each protocol, consumes all of them with each protocol, and compares the results with
docs/reference/conversions.md. The names of the properties are read from that page."""

import ast
import concurrent.futures
import pathlib
import re
import subprocess
import sys
import unittest

HERE = pathlib.Path(__file__).parent

from tests.conversions.client import Mqtt
from tests.stomp.harness import StompCluster
from tests.support.cluster import LONG_LEASE

# The column of each protocol in the tables, and its listener.
PROTOCOLS = {"Amqp091": (0, "amqp"), "Amqp10": (1, "amqp"), "Stream": (1, "stream"), "Stomp": (2, "stomp"), "Kafka": (3, "kafka"),
             "Mqtt": (4, "mqtt")}
AMQP_091, AMQP_10, STOMP, KAFKA, MQTT = range(5)
WITH_QUEUES = ("Amqp091", "Amqp10", "Stomp")
# The protocols that can publish to an exchange. They publish to the topic `routed`.
ROUTED = (*WITH_QUEUES, "Mqtt")
TIME = 1_700_000_000
BINARY = b"\xff\x00"
# The value of a property in each column, or in all of them.
VALUES = {
    "content-type": "text/plain", "content-encoding": "identity", "message-id": "m", "type": "t", "app-id": "a",
    "correlation-id": ("c", "c", "c", "c", b"c"),
    "reply-to": ("answers", "/queues/answers", "/reply-queue/answers", "answers"),
    "user-id": ("guest", b"guest", "guest", None),
    "delivery-mode": (2, True, "true", None, 1),
    "priority": (3, 3, "3", None),
    "expiration": ("600000", 600_000, "600000", None, 600),
    "timestamp": (TIME, TIME * 1000, str(TIME), None),
}
# The same for headers. None means that the protocol lacks the header.
HEADERS = {"text": ("a:b",) * 5, "x-own": ("x",) * 5, "number": (7, 7, "7", "7", "7"), "truth": (True, True, "true", "true", "true"),
           "binary": (BINARY, BINARY, None, BINARY, None), "table": ({"a": 1}, None, None, None, None)}
# The fields that the node adds for the route, the position and the delivery.
ADDED = re.compile(r"(header|annotation) (x-exchange|x-routing-key|x-stream-offset|x-delivery-count)")
ADDED_FOR_STOMP = {f"header {name}" for name in ("subscription", "message-id", "ack", "redelivered", "content-length", "destination")}


def documented_names():
    """The keys of each property by column, or None where the page has a dash."""
    table = (HERE.parent.parent / "docs/reference/conversions.md").read_text().split("## Properties")[1].split("\n## ")[0]

    def key(column, cell):
        prefix = "annotation " if "annotation" in cell else "header " if column in (STOMP, KAFKA) else ""
        return prefix + cell.split("`")[1] if "`" in cell else None

    rows = [[key(*pair) for pair in enumerate(line.split("|")[1:-1])] for line in table.splitlines() if line.startswith("| `")]
    return {row[0]: row for row in rows}


def message(publisher, consumer):
    """The publisher's message as the consumer must see it."""
    (source, _) = PROTOCOLS[publisher]
    (target, _) = PROTOCOLS[consumer]
    fields = {"body": publisher.encode() + b"\0\xff\n"}
    for name, keys in documented_names().items():
        is_sent = keys[source] or source == KAFKA and name in ("delivery-mode", "timestamp")
        if is_sent and keys[target] and not (name == "expiration" and source != target == MQTT):
            fields[keys[target]] = VALUES[name][target] if isinstance(VALUES[name], tuple) else VALUES[name]
    for name, values in HEADERS.items():
        if values[source] is not None and values[target] is not None:
            prefix = "annotation " if target == AMQP_10 and name.startswith("x-") else "header "
            fields[prefix + name] = values[source if source in (STOMP, KAFKA, MQTT) else target]
    if source == KAFKA:
        fields |= {"key": b"k"} if target == KAFKA else {"annotation x-kafka-key" if target == AMQP_10 else "header x-kafka-key": "k"}
    if source == MQTT:
        header = "annotation x-reply-to-topic" if target == AMQP_10 else "header x-reply-to-topic"
        fields |= {"Response Topic": "replies/7"} if target == MQTT else {header: "replies.7"}
        if target == AMQP_10:
            fields["reply-to"] = "/exchanges/amq.topic/replies.7"
    if target == KAFKA and publisher in ROUTED:
        fields["key"] = b"routed"
    return fields


def published(protocol):
    """A STOMP client names a reply queue without a prefix, and a Kafka client sets the time of its record."""
    return message(protocol, protocol) | {"Stomp": {"header reply-to": "answers"}, "Kafka": {"timestamp": TIME * 1000}}.get(protocol, {})


def interpreter(protocol):
    # Debian packages Proton for its own Python.
    return "/usr/bin/python3" if protocol == "Amqp10" else sys.executable


class Matrix(unittest.TestCase):
    maxDiff = None

    def test_each_protocol_reads_the_messages_of_each_protocol(self):
        listeners = (f'{name}.listen="127.0.0.1:0"' for name in ("stream", "kafka", "mqtt"))
        cluster = self.enterContext(StompCluster(LONG_LEASE, *listeners))
        broker = cluster.broker()
        queues = {protocol: ["stream", f"queue-{protocol}"][:1 + (protocol in WITH_QUEUES)] for protocol in PROTOCOLS if protocol != "Mqtt"}
        channel = broker.channel()
        for name in {name for names in queues.values() for name in names}:
            channel.queue_declare(name, durable=True, arguments={"x-queue-type": "stream"} if name == "stream" else {})
            channel.queue_bind(name, "amq.topic", "routed")
        broker.close()
        queues["Mqtt"] = ["session"]
        Mqtt(cluster.nodes[0].listener("mqtt"), "session").subscribe("routed", 1).close()

        def run(protocol, action, request):
            # The nodes differ between the protocols, and between a protocol's publisher and its consumer.
            node = cluster.nodes[(list(PROTOCOLS).index(protocol) + (action == "send")) % 3]
            command = [interpreter(protocol), HERE / "client.py", protocol, str(node.listener(PROTOCOLS[protocol][1])), action]
            return ast.literal_eval(subprocess.run(command, input=repr(request), check=True, stdout=subprocess.PIPE, text=True).stdout)

        def send(protocol):
            return run(protocol, "send", {"queues": ["routed" if protocol in ROUTED else "stream"], "message": published(protocol)})

        def receive(protocol):
            return run(protocol, "receive", {"queues": {name: len(PROTOCOLS if name == "stream" else ROUTED) for name in queues[protocol]}})

        with concurrent.futures.ThreadPoolExecutor() as pool:
            list(pool.map(send, PROTOCOLS))
            results = dict(zip(PROTOCOLS, pool.map(receive, PROTOCOLS)))
        for consumer, names in queues.items():
            added = ADDED_FOR_STOMP if consumer == "Stomp" else ()
            for name in names:
                by_body = {found["body"]: found for found in results[consumer][name]}
                for publisher in PROTOCOLS if name == "stream" else ROUTED:
                    with self.subTest(publisher=publisher, consumer=consumer, through=name):
                        expected = message(publisher, consumer)
                        found = by_body.get(expected["body"], {}).items()
                        # The interval counts down while the message waits.
                        found = [(key, 600 if key == "Message Expiry Interval" and 0 < value <= 600 else value) for key, value in found]
                        self.assertEqual({key: value for key, value in found if not ADDED.fullmatch(key) and key not in added}, expected)
