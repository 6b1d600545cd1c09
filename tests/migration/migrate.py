"""Migrates a RabbitMQ broker to a cluster. The migration is killed several times, and repeated until it reports success.

    migrate.py --http http://guest:guest@127.0.0.1:15672 --amqp amqp://guest:guest@127.0.0.1:5672

The broker is filled with queues of its own first: --queues, --messages.
"""

import argparse
import json
import pathlib
import signal
import subprocess
import sys
import tempfile
import time
import urllib.parse
import urllib.request

import pika
from tests.support.cluster import TIMEOUT, WARREN, Cluster, eventually

STREAMS = 9
PERSISTENT = pika.BasicProperties(delivery_mode=2, headers={"kept": 1})


def ask(http: str, method: str, path: str, body=None):
    """Sends a request to RabbitMQ's management API."""
    uri = urllib.parse.urlparse(http)
    passwords = urllib.request.HTTPPasswordMgrWithDefaultRealm()
    base = f"http://{uri.hostname}:{uri.port}"
    passwords.add_password(None, base, uri.username, uri.password)
    opener = urllib.request.build_opener(urllib.request.HTTPBasicAuthHandler(passwords))
    data = None if body is None else json.dumps(body).encode()
    request = urllib.request.Request(base + path, data=data, method=method, headers={"Content-Type": "application/json"})
    with opener.open(request) as answer:
        text = answer.read()
    return json.loads(text) if text else None


def fill(http: str, amqp: str, queues: int, messages: int) -> None:
    ask(http, "PUT", "/api/vhosts/shop")
    ask(http, "PUT", "/api/users/teller", {"password": "s3cret", "tags": "monitoring"})
    for user in ("guest", "teller"):
        ask(http, "PUT", f"/api/permissions/shop/{user}", {"configure": "", "write": ".*", "read": ".*"}
            if user == "teller" else {"configure": ".*", "write": ".*", "read": ".*"})
    parameters = pika.URLParameters(amqp)
    parameters.virtual_host = "shop"
    with pika.BlockingConnection(parameters) as connection:
        channel = connection.channel()
        channel.exchange_declare("sales", "topic", durable=True)
        channel.exchange_declare("all", "fanout", durable=True)
        channel.exchange_bind("all", "sales", "#")
        each = messages // queues
        for queue in range(queues):
            channel.queue_declare(f"q{queue}", durable=True)
            channel.queue_bind(f"q{queue}", "sales", f"k.{queue}.#")
            for number in range(each):
                channel.basic_publish("", f"q{queue}", b"%d %d" % (queue, number), PERSISTENT)
        # More than one batch of the migration.
        for stream in range(STREAMS):
            channel.queue_declare(f"s{stream}", durable=True, arguments={"x-queue-type": "stream"})
            for number in range(each):
                channel.basic_publish("", f"s{stream}", b"%d %d" % (stream, number), PERSISTENT)
    ask(http, "PUT", "/api/vhost-limits/shop/max-queues", {"value": queues + STREAMS})
    ask(http, "PUT", "/api/user-limits/teller/max-channels", {"value": 7})
    ask(http, "PUT", "/api/topic-permissions/shop/teller", {"exchange": "sales", "write": "^k", "read": ".*"})
    print(f"{queues} queues and {STREAMS} streams with {each} messages each are in RabbitMQ")


def migrate(cluster: Cluster, options, directory: pathlib.Path, kill_after: float | None) -> int | None:
    """Runs the migration; None if it was killed."""
    command = [WARREN, "migrate", options.http, "--from-amqp", options.amqp, "--node", cluster.nodes[0].http,
               "--journal", directory / "journal.json", "--policy-file", directory / "policy.toml"]
    process = subprocess.Popen(command, stdout=subprocess.PIPE, stderr=subprocess.STDOUT, text=True)
    try:
        output, _ = process.communicate(timeout=kill_after)
    except subprocess.TimeoutExpired:
        process.send_signal(signal.SIGKILL)
        process.communicate()
        return None
    print(output.strip())
    return process.returncode


def limited(node, queues: int) -> None:
    """The limits of virtual hosts and users have been migrated."""
    shop = next(vhost for vhost in node.get("/api/vhosts") if vhost["name"] == "shop")
    assert shop["limits"] == {"max-queues": queues + STREAMS}, shop
    teller = next(user for user in node.get("/api/users") if user["name"] == "teller")
    assert teller["limits"] == {"max-channels": 7}, teller
    assert teller["topics"] == {"shop": {"sales": {"write": "^k", "read": ".*"}}}, teller


def copied(channel, stream: str, each: int) -> int:
    """Checks that a stream is complete and in order. Returns the number of duplicates."""
    channel.basic_qos(prefetch_count=1000)
    first: dict[bytes, None] = {}
    length = came = channel.queue_declare(stream, passive=True).method.message_count
    for method, _, body in channel.consume(stream, inactivity_timeout=TIMEOUT, arguments={"x-stream-offset": "first"}):
        assert method, f"{stream}: {came} of {length} did not arrive"
        first[body] = None
        channel.basic_ack(method.delivery_tag)
        came -= 1
        if came == 0:
            break
    channel.cancel()
    number = stream.removeprefix("s")
    assert list(first) == [f"{number} {message}".encode() for message in range(each)], f"{stream}: {len(first)}"
    return length - each


def main() -> None:
    parser = argparse.ArgumentParser(description=__doc__, formatter_class=argparse.RawDescriptionHelpFormatter)
    parser.add_argument("--http", required=True)
    parser.add_argument("--amqp", required=True)
    parser.add_argument("--queues", type=int, default=100)
    parser.add_argument("--messages", type=int, default=50_000)
    parser.add_argument("--kills", type=int, default=2)
    parser.add_argument("--after", type=float, default=3.0, help="seconds of a run before it is killed")
    parser.add_argument("--filled", action="store_true", help="the broker is full already")
    options = parser.parse_args()
    if not options.filled:
        fill(options.http, options.amqp, options.queues, options.messages)
    each = options.messages // options.queues
    with Cluster() as cluster, tempfile.TemporaryDirectory() as directory:
        directory = pathlib.Path(directory)
        began = time.monotonic()
        kills = 0
        result = None
        while result is None:
            # Once the definitions are imported, each run is killed while it moves messages.
            result = migrate(cluster, options, directory, options.after if kills < options.kills else None)
            kills += result is None
            if result is None:
                print(f"killed after {options.after} s, run again")
        print(f"done in {time.monotonic() - began:.1f} s, killed {kills} times")
        assert result == 0, "the migration reports missing data"
        node = cluster.nodes[1]
        parameters = node.parameters(virtual_host="shop", credentials=pika.PlainCredentials("teller", "s3cret"))
        twice = 0
        with pika.BlockingConnection(parameters) as connection:
            channel = connection.channel()
            for queue in range(options.queues):
                seen: dict[bytes, int] = {}
                # The expected messages, and any surplus.
                length = channel.queue_declare(f"q{queue}", passive=True).method.message_count
                for method, properties, body in channel.consume(f"q{queue}", auto_ack=True, inactivity_timeout=TIMEOUT):
                    if method is None:
                        break
                    assert properties.headers == {"kept": 1}, properties
                    seen[body] = seen.get(body, 0) + 1
                    length -= 1
                    if length == 0:
                        break
                channel.cancel()
                expected = {b"%d %d" % (queue, number) for number in range(each)}
                assert seen.keys() == expected, f"q{queue}: {len(expected - seen.keys())} lost"
                twice += sum(count - 1 for count in seen.values())
            again = sum(copied(channel, f"s{stream}", each) for stream in range(STREAMS))
            # The bindings have been migrated too.
            channel.basic_publish("sales", "k.0.x", b"new")
            eventually("routed", lambda: channel.basic_get("q0", auto_ack=True)[0] is not None)
        print(f"{options.messages} messages of {options.queues} queues: 0 lost, {twice} twice; "
              f"{STREAMS} streams whole, {again} twice; user, permissions and bindings work")
        limited(node, options.queues)


if __name__ == "__main__":
    sys.exit(main())
