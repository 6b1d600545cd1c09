"""The content of the backups in released/: `write` has an earlier release back it up, and `restore`
expects all of it back. The stored backups cannot change, so neither can this content."""

import base64
import datetime
import decimal
import hashlib
import json
import pathlib
import subprocess
import time

import pika
from tests.support import amqp
from tests.support.cluster import Cluster, Node, NotYet, eventually

# The delays of two scheduled messages, in milliseconds. The second is the maximum, about 50 days.
DELAYS = {"soon": 20_000, "distant": 2**32 - 1}
ALICE = pika.PlainCredentials("alice", "a secret")
SALT = b"salt"
# This many messages of the queue `plain` are acknowledged before the backup.
CONSUMED = 5


def queue(name: str, arguments: dict, vhost: str = "/") -> dict:
    return {"vhost": vhost, "name": name, "durable": True, "auto_delete": False, "arguments": arguments}


def exchange(name: str, kind: str, arguments: dict) -> dict:
    return queue(name, arguments) | {"type": kind, "internal": False}


def binding(source: str, key: str, destination: str, kind: str = "queue", arguments: dict | None = None) -> dict:
    return {"vhost": "/", "source": source, "routing_key": key, "destination": destination, "destination_type": kind,
            "arguments": arguments or {}}


DEFINITIONS = {
    "vhosts": [{"name": "shop"}],
    "users": [{"name": "alice", "tags": ["monitoring"], "hashing_algorithm": "rabbit_password_hashing_sha256",
               "password_hash": base64.b64encode(SALT + hashlib.sha256(SALT + b"a secret").digest()).decode()}],
    "permissions": [{"user": "alice", "vhost": "shop", "configure": "^order", "write": ".*", "read": "^order"}],
    "policies": [{"vhost": "shop", "name": "short", "pattern": "^order", "apply-to": "queues", "priority": 3,
                  "definition": {"max-length": 1000}}],
    "queues": [
        queue("plain", {}),
        queue("empty", {"x-queue-type": "quorum", "x-delivery-limit": 3}),
        queue("urgent", {"x-max-priority": 5}),
        queue("expiring", {"x-message-ttl": 7_200_000, "x-dead-letter-exchange": "topics"}),
        queue("events", {"x-queue-type": "stream"}),
        queue("routed", {}),
        queue("due", {}),
        queue("orders", {}, vhost="shop"),
    ],
    "exchanges": [exchange("topics", "topic", {}), exchange("later", "x-delayed-message", {"x-delayed-type": "direct"})],
    "bindings": [
        binding("topics", "a.*", "routed"),
        binding("amq.headers", "", "topics", "exchange", {"x-match": "any", "colour": "red"}),
        binding("later", "key", "due"),
    ],
}

EVERY_PROPERTY = {
    "content_type": "application/json", "content_encoding": "identity", "correlation_id": "request", "reply_to": "replies",
    "expiration": "3600000", "message_id": "first", "timestamp": 1_700_000_000, "type": "order", "user_id": "guest",
    "app_id": "shop", "priority": 2,
    "headers": {"text": "größer", "bytes": b"\xff\x00", "number": -5, "large": 1 << 40, "flag": True, "nothing": None,
                "decimal": decimal.Decimal("1.25"), "time": datetime.datetime.fromisoformat("2020-02-03"),
                "nested": {"list": [1, "two", {"three": 3}]}},
}


def message(source: str, key: str, body: bytes, **properties) -> tuple:
    return source, key, body, pika.BasicProperties(**{"delivery_mode": 2} | properties)


# By virtual host and queue, in the order of publishing.
MESSAGES = {
    ("/", "plain"): [
        *(message("", "plain", b"%d" % number) for number in range(20)),
        message("", "plain", b"{}", **EVERY_PROPERTY),
        message("", "plain", b"", delivery_mode=1),
        message("", "plain", bytes(range(256)) * 20),
    ],
    ("/", "empty"): [],
    ("/", "urgent"): [message("", "urgent", b"%d" % number, priority=number * 3 % 6) for number in range(6)],
    ("/", "expiring"): [message("", "expiring", b"queue's TTL"), message("", "expiring", b"own TTL", expiration="3600000")],
    ("/", "events"): [message("", "events", b"%d" % number, headers={"number": number}) for number in range(10)],
    ("/", "routed"): [message("topics", "a.b", b"by topic"), message("amq.headers", "a.c", b"by header", headers={"colour": "red"})],
    ("shop", "orders"): [message("", "orders", b"another virtual host")],
}


def connect(node: Node, vhost: str) -> pika.BlockingConnection:
    return pika.BlockingConnection(node.parameters(virtual_host=vhost, **({"credentials": ALICE} if vhost == "shop" else {})))


def scheduled(node: Node) -> dict[str, int]:
    """The due times of the pending messages by ID, in milliseconds since 1970."""
    return {row["id"]: row["due"] for row in node.get("/api/exchanges/%2F/later/scheduled")["messages"]}


def write(cluster: Cluster, program: str, backup: pathlib.Path) -> None:
    """Fills a cluster of the earlier `program`, and has that program back it up. Records the due times beside it."""
    node = cluster.nodes[0]
    definitions = cluster.data / "definitions.json"
    definitions.write_text(json.dumps(DEFINITIONS))
    subprocess.run([program, "definitions", "import", definitions, "--node", node.http], check=True)
    for (vhost, _), messages in MESSAGES.items():
        with connect(node, vhost) as connection:
            channel = connection.channel()
            channel.confirm_delivery()
            for published in messages:
                channel.basic_publish(*published, mandatory=True)
    with connect(node, "/") as connection:
        channel = connection.channel()
        channel.confirm_delivery()
        for _ in range(CONSUMED):
            channel.basic_ack(channel.basic_get("plain")[0].delivery_tag)
        # This one stays unacknowledged during the backup.
        channel.basic_get("plain")
        for name, delay in DELAYS.items():
            channel.basic_publish(*message("later", "key", name.encode(), message_id=name, headers={"x-delay": delay}))
        backup.unlink(missing_ok=True)
        subprocess.run([program, "backup", backup, "--node", node.http], check=True)
    due = scheduled(node)
    assert due.keys() == DELAYS.keys(), "a delayed message became due before the backup was complete"
    backup.with_suffix(".json").write_text(json.dumps(due) + "\n")


def read_queue(channel, name: str) -> list[tuple]:
    return [(method.exchange, method.routing_key, body, properties) for method, properties, body in amqp.drain(channel, name)]


def read_stream(channel, name: str, count: int) -> list[tuple]:
    channel.basic_qos(prefetch_count=count)
    deliveries = channel.consume(name, arguments={"x-stream-offset": "first"}, inactivity_timeout=60)
    messages = []
    for offset, (method, properties, body) in zip(range(count), deliveries, strict=False):
        assert method and properties.headers.pop("x-stream-offset") == offset, f"{name} lacks offset {offset}"
        messages.append((method.exchange, method.routing_key, body, properties))
    return messages


def restore(cluster: Cluster, backup: pathlib.Path) -> None:
    """Restores the backup into an empty cluster, and compares all definitions and messages."""
    one, two, _ = cluster.nodes
    one.warren("restore", backup)
    exported = one.get("/api/definitions")
    for kind, rows in DEFINITIONS.items():
        for row in rows:
            assert any(found | row == found for found in exported[kind]), f"{row} is not among {exported[kind]}"
    for (vhost, name), published in MESSAGES.items():
        expected = published[CONSUMED:] if name == "plain" else published
        if name == "urgent":
            expected = sorted(published, key=lambda entry: -entry[3].priority)
        with connect(one, vhost) as connection:
            channel = connection.channel()
            got = read_stream(channel, name, len(expected)) if name == "events" else read_queue(channel, name)
        assert got == expected, f"{name}: {got} instead of {expected}"
    with connect(one, "/") as connection:
        channel = connection.channel()
        delivered = []
        due = json.loads(backup.with_suffix(".json").read_text())

        def is_on_schedule() -> bool:
            delivered.extend(body.decode() for _, _, body, _ in read_queue(channel, "due"))
            pending = scheduled(two)
            past = [name for name, at in due.items() if at <= time.time() * 1000]
            # A restore publishes with the remaining delay, so its latency is added to the due time.
            is_kept = all(abs(pending.get(name, 0) - at) < 60_000 for name, at in due.items() if name not in past)
            if not is_kept or delivered != past or len(pending) + len(past) != len(due):
                raise NotYet(f"due: {due}, pending: {pending}, delivered: {delivered}")
            return True

        eventually("each delayed message pending until its original due time, or delivered", is_on_schedule)
    print(f"{backup.name}: all messages and definitions are restored")
