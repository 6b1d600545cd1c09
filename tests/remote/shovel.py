"""Runs the shovel of deploy/remote.toml between two clusters while nodes at both ends are killed.
No message may be lost or remain at the source.

    shovel.py --messages 50000
    shovel.py --messages 50000 --rabbitmq amqp://guest:guest@127.0.0.1:5673

With --rabbitmq, two further shovels move the messages to a RabbitMQ broker and back.
"""

import argparse
import asyncio
import collections
import contextlib
import json
import pathlib
import re
import ssl
import sys
import tempfile
import threading
import time
import tomllib

import pika
from tests.support.certificates import Authority
from tests.support.cluster import TIMEOUT, Cluster, NotYet, eventually, free_port, in_sync

# The sample's shovels go from a queue to one of the same name.
SAMPLE = (pathlib.Path(__file__).parents[2] / "deploy/remote.toml").read_text()
ARCHIVE = "archive.orders"
FAR = "shovel.far"
PERSISTENT = pika.BasicProperties(delivery_mode=2, headers={"kept": True}, message_id="m")


def publish(node, queue: str, numbers) -> None:
    """Declares the queue, and publishes these numbers."""
    node.declare(queue)
    node.publish("", queue, (b"%09d" % number for number in numbers), PERSISTENT)


def fill(node, queue: str, count: int) -> None:
    """Publishes `count` numbered messages, and waits until the queue has them."""
    publish(node, queue, range(count))
    eventually(f"{count} messages in {queue}", lambda: (node.queue(queue) or {"ready": 0})["ready"] >= count)


def take_all(node, queue: str, count: int) -> collections.Counter:
    """Consumes all messages. Returns the count of deliveries for each number."""
    seen: collections.Counter = collections.Counter()
    with node.channel() as channel:
        channel.basic_qos(prefetch_count=1000)
        tag = 0
        for method, properties, body in channel.consume(queue, inactivity_timeout=3):
            if method is None:
                if len(seen) >= count:
                    break
                # Deliveries may be in flight, so only an empty queue proves that no more will arrive.
                if tag:
                    channel.basic_ack(tag, multiple=True)
                    tag = 0
                if (row := node.queue(queue)) and row["state"] == "running" and row["ready"] + row["unacked"] == 0:
                    break
                continue
            assert properties.headers["kept"] is True and properties.message_id == "m", properties
            seen[int(body)] += 1
            tag = method.delivery_tag
            if len(seen) % 500 == 0 or len(seen) >= count:
                channel.basic_ack(tag, multiple=True)
                tag = 0
        channel.cancel()
    return seen


def add(node, name: str, **definition) -> None:
    definition.setdefault("src-uri", "amqp://")
    definition.setdefault("dest-uri", "amqp://")
    node.warren("parameters", "set", "shovel", name, json.dumps(definition))


def status(node, name: str) -> dict | None:
    return next((link for link in node.get("/api/shovels") if link["name"] == name), None)


def runs(node, name: str, moved: int = 0):
    """For `eventually`: the shovel runs and has moved at least `moved` messages."""

    def look():
        found = status(node, name)
        return found if found and found["state"] == "running" and found["moved"] >= moved else None

    return look


def await_error(node, name: str, pattern: str) -> None:
    """Waits until the shovel reports this error. An earlier attempt may have timed out instead."""

    def look() -> bool:
        found = status(node, name) or {}
        if not re.search(pattern, found.get("last_error") or ""):
            raise NotYet(found)
        return True

    eventually(f"failing with {pattern}", look)


def count_duplicates(seen: collections.Counter, count: int) -> int:
    missing = [number for number in range(count) if number not in seen]
    assert not missing, f"{len(missing)} of {count} messages were lost, from {missing[0]}"
    return sum(times - 1 for times in seen.values())


def apply(node, to: Cluster) -> None:
    """Applies the sample policy with the ports of the other cluster."""
    text = SAMPLE
    for uri, there in zip(tomllib.loads(SAMPLE)["policy"][0]["remote"]["shovel"]["dest-uri"], to.nodes, strict=True):
        text = text.replace(uri, there.uri)
    node.apply(text)


def kill_both_ends(near: Cluster, far: Cluster, count: int) -> None:
    """Kills the node that runs the shovel, then the one that it publishes to."""
    one = near.nodes[0]
    fill(one, ARCHIVE, count // 2)
    eventually("in sync", in_sync(one, ARCHIVE, 3))
    apply(one, to=far)

    def runs_on_the_leader() -> str:
        """A busy machine may replace the leader, and the shovel follows it."""
        link = runs(one, ARCHIVE)()
        queue = in_sync(one, ARCHIVE, 3)()
        if not (link and queue and link["node"] == queue["leader"]):
            raise NotYet(link, queue)
        return link["node"]

    eventually("moving messages", lambda: far.nodes[0].running_queue(ARCHIVE)["ready"])
    leader = eventually("running on the queue's leader", runs_on_the_leader)
    victim = near.named(leader)
    other = near.others(victim)[0]
    victim.kill()
    killed = time.monotonic()
    link = eventually("taken over", lambda: (found := runs(other, ARCHIVE)()) and found["node"] != leader and found)
    print(f"the shovel went from {leader} to {link['node']} in {time.monotonic() - killed:.1f} s")
    # The killed node may already have moved the whole first half.
    publish(other, ARCHIVE, range(count // 2, count))
    eventually("moved", runs(other, ARCHIVE, 1))
    near.run(victim)

    target_leader = far.named(far.nodes[0].running_queue(ARCHIVE)["leader"])
    target_leader.kill()
    far.run(target_leader)
    alive = far.others(target_leader)[0]

    eventually("an empty source", lambda: (q := other.running_queue(ARCHIVE)) and q["ready"] + q["unacked"] == 0, 120)
    seen = take_all(alive, ARCHIVE, count)
    duplicates = count_duplicates(seen, count)
    print(f"{count} messages, both ends killed: 0 lost, {duplicates} twice; {json.dumps(status(other, ARCHIVE))}")


def run_to_completion(node, name: str, **definition) -> None:
    """Adds a shovel, and waits until it has deleted itself."""
    add(node, name, **definition)
    eventually("removed", lambda: not [p for p in node.get("/api/parameters/shovel") if p["name"] == name])


def delete_after(node, count: int) -> None:
    """With `src-delete-after`, a shovel moves an exact number of messages and then deletes itself."""
    fill(node, "counted.a", count)
    a_to_b = {"src-queue": "counted.a", "dest-queue": "counted.b"}
    run_to_completion(node, "none", **a_to_b, **{"delete-after": 0})
    run_to_completion(node, "some", **a_to_b, **{"src-delete-after": count // 2})
    eventually("half", lambda: node.running_queue("counted.b")["ready"] == count // 2)
    eventually("the other half", lambda: node.running_queue("counted.a")["ready"] == count - count // 2)
    # The limit also applies without acknowledgements.
    run_to_completion(node, "rest", **a_to_b, **{"src-delete-after": "queue-length", "ack-mode": "no-ack"})
    eventually("all", lambda: node.running_queue("counted.b")["ready"] == count)
    assert count_duplicates(take_all(node, "counted.b", count), count) == 0
    print(f"{count} messages in two counted shovels: each once")


def full_target(node, count: int) -> None:
    """The shovel holds the messages that a full target rejects, because requeueing would exhaust their delivery limit.
    All of them arrive once the target has room."""
    with node.channel() as channel:
        channel.queue_declare("full.a", durable=True, arguments={"x-queue-type": "quorum", "x-delivery-limit": 2})
        channel.queue_declare("full.b", durable=True, arguments={"x-max-length": 100, "x-overflow": "reject-publish"})
        for number in range(count):
            channel.basic_publish("", "full.a", b"%09d" % number, PERSISTENT)
    add(node, "full", **{"src-queue": "full.a", "dest-queue": "full.b"})

    def is_blocked():
        found = status(node, "full")
        return found and found["state"] == "blocked" and found["lag"] == count - 100 and found["rate"] < 1 and found

    eventually("blocked with the complete backlog", is_blocked)
    time.sleep(4)  # The target rejects several retries in this time.
    # A dropped message would lower the lag permanently, whereas a slow leader only delays the report.
    eventually("still blocked", is_blocked)
    began = time.monotonic()
    seen = []
    with node.connect() as connection:
        for method, _, body in connection.channel().consume("full.b", auto_ack=True, inactivity_timeout=TIMEOUT):
            assert method, f"only {len(seen)} of {count} messages arrived"
            seen.append(int(body))
            if len(seen) == count:
                break
    took = time.monotonic() - began
    assert sorted(seen) == list(range(count))
    node.warren("shovel", "delete", "full")
    print(f"full target: {count - 100} messages were held, and arrived in {took:.1f} s once there was room")


def unreachable_target(node, count: int) -> None:
    """While its target is unreachable, a shovel reports its backlog and a rate of 0."""
    fill(node, "away.a", count)
    add(node, "away", **{"src-queue": "away.a", "dest-uri": "amqp://127.0.0.1:1", "dest-queue": "away.b"})

    def reports_backlog():
        found = status(node, "away")
        return found and found["failures"] > 1 and found["lag"] == count and found["rate"] == 0

    eventually("failing with the complete backlog", reports_backlog)
    node.warren("shovel", "delete", "away")


def exchanges(node) -> None:
    """A shovel between exchanges adds forwarding headers, and a shovel redeclares a deleted target queue."""
    with node.channel() as channel:
        for name in ("x.a", "x.b"):
            channel.exchange_declare(name, "topic", durable=True)
        channel.queue_declare("x.q", durable=True)
        channel.queue_bind("x.q", "x.b", "k.#")
        add(node, "x", **{"src-exchange": "x.a", "src-exchange-key": "k.*", "dest-exchange": "x.b",
                          "dest-add-forward-headers": True})
        eventually("running", runs(node, "x"))
        channel.basic_publish("x.a", "k.1", b"1", PERSISTENT)
        channel.basic_publish("x.a", "l.1", b"2", PERSISTENT)
        eventually("moved", lambda: node.queue("x.q")["ready"] == 1)
        method, properties, _ = channel.basic_get("x.q", auto_ack=True)
        assert method.routing_key == "k.1", method
        assert properties.headers["x-shovelled"][0]["shovel-name"] == "x", properties

        add(node, "again", **{"src-queue": "again.a", "dest-queue": "again.b", "reconnect-delay": 0.2})
        eventually("running", runs(node, "again"))
        channel.queue_delete("again.b")
        channel.basic_publish("", "again.a", b"3", PERSISTENT)
        eventually("redeclared", lambda: (q := node.queue("again.b")) and q["ready"] == 1)
    for name in ("x", "again"):
        node.warren("shovel", "delete", name)
    print("exchange to exchange, and a deleted target queue: ok")


@contextlib.contextmanager
def tls_proxy(node, directory: pathlib.Path):
    """A TLS proxy for the node, with a certificate for localhost from a private CA. Yields its port and the CA's file."""
    authority = Authority(directory)
    context = ssl.SSLContext(ssl.PROTOCOL_TLS_SERVER)
    context.load_cert_chain(*authority.sign("server", "/CN=localhost", hosts="DNS:localhost"))

    async def serve(reader, writer) -> None:
        async def forward(one, other) -> None:
            with contextlib.suppress(OSError):
                while data := await one.read(65536):
                    other.write(data)
                    await other.drain()
            other.close()

        far_reader, far_writer = await asyncio.open_connection(node.host, node.port)
        await asyncio.gather(forward(reader, far_writer), forward(far_reader, writer))

    loop = asyncio.new_event_loop()
    server = loop.run_until_complete(asyncio.start_server(serve, "127.0.0.1", 0, ssl=context))
    thread = threading.Thread(target=loop.run_forever, daemon=True)
    thread.start()
    yield server.sockets[0].getsockname()[1], authority.certificate
    loop.call_soon_threadsafe(loop.stop)
    thread.join()


def encrypted(near, far, count: int) -> None:
    """A shovel connects over TLS only if its URI names the CA of the server's certificate."""
    with tempfile.TemporaryDirectory() as directory, tls_proxy(far, pathlib.Path(directory)) as (port, authority):
        fill(near, "tls.source", count)
        uri = f"amqps://guest:guest@127.0.0.1:{port}?server_name_indication=localhost"
        add(near, "untrusted", **{"src-queue": "tls.source", "dest-uri": uri, "dest-queue": "tls.target"})
        await_error(near, "untrusted", "(?i)certificate|issuer")
        near.warren("shovel", "delete", "untrusted")
        # The certificate is not valid for the IP address, unless name verification is disabled.
        trusting = f"amqps://guest:guest@127.0.0.1:{port}?cacertfile={authority}"
        add(near, "misnamed", **{"src-queue": "tls.source", "dest-uri": trusting, "dest-queue": "tls.target"})
        await_error(near, "misnamed", "not valid for name")
        near.warren("shovel", "delete", "misnamed")
        run_to_completion(near, "tls", **{"src-queue": "tls.source", "dest-uri": f"{trusting}&server_name_indication=disable",
                                  "dest-queue": "tls.target", "src-delete-after": count // 2})
        eventually("half", lambda: (q := far.queue("tls.target")) and q["ready"] == count // 2)
        add(near, "tls", **{"src-queue": "tls.source", "dest-uri": f"{uri}&cacertfile={authority}",
                            "dest-queue": "tls.target"})
        eventually("moved", lambda: (q := far.queue("tls.target")) and q["ready"] >= count)
        assert count_duplicates(take_all(far, "tls.target", count), count) == 0
        near.warren("shovel", "delete", "tls")
        eventually("gone", lambda: status(near, "tls") is None)
    print(f"{count} messages over TLS, with the right authority only")


def by_certificate(near, count: int) -> None:
    """With `auth_mechanism=external`, a shovel logs in with its certificate instead of as guest."""
    with tempfile.TemporaryDirectory() as directory:
        authority = Authority(pathlib.Path(directory))
        port = free_port()
        with Cluster(f"tls.listen=127.0.0.1:{port}", *authority.node_settings(), nodes=1) as far:
            node = far.nodes[0]
            node.warren("user", "add", "shop", "unknown to it")
            node.warren("permissions", "set", "shop")
            certificate, key = authority.sign("shop", "/CN=shop")
            uri = (f"amqps://localhost:{port}?cacertfile={authority.certificate}&certfile={certificate}&keyfile={key}"
                   "&auth_mechanism=external")
            fill(near, "shop.a", count)
            add(near, "external", **{"src-queue": "shop.a", "dest-uri": uri, "dest-queue": "shop.b",
                                     "dest-publish-properties": {"user_id": "shop"}})
            # The broker refuses a user_id that is not the publisher's.
            eventually("moved", lambda: (q := node.queue("shop.b")) and q["ready"] == count)
            near.warren("shovel", "delete", "external")
    print(f"{count} messages after a login with a client certificate")


def round_trip(node, rabbitmq: str, count: int) -> None:
    """Out to RabbitMQ and back."""
    fill(node, "round.out", count)
    began = time.monotonic()
    add(node, "out", **{"src-queue": "round.out", "dest-uri": rabbitmq, "dest-queue": FAR})
    add(node, "back", **{"src-uri": rabbitmq, "src-queue": FAR, "dest-queue": "round.back"})
    eventually("back", lambda: (q := node.queue("round.back")) and q["ready"] >= count, 120)
    print(f"{count} messages to RabbitMQ and back in {time.monotonic() - began:.1f} s")
    assert count_duplicates(take_all(node, "round.back", count), count) == 0
    for name in ("out", "back"):
        node.warren("shovel", "delete", name)


def main() -> None:
    parser = argparse.ArgumentParser(description=__doc__, formatter_class=argparse.RawDescriptionHelpFormatter)
    parser.add_argument("--messages", type=int, default=20_000)
    parser.add_argument("--rabbitmq", help="AMQP URI of a RabbitMQ broker")
    options = parser.parse_args()
    with Cluster() as near, Cluster() as far:
        delete_after(near.nodes[0], 1000)
        exchanges(near.nodes[1])
        encrypted(near.nodes[1], far.nodes[0], 1000)
        by_certificate(near.nodes[0], 100)
        full_target(near.nodes[1], 3000)
        unreachable_target(near.nodes[2], 100)
        if options.rabbitmq:
            round_trip(near.nodes[0], options.rabbitmq, options.messages)
        kill_both_ends(near, far, options.messages)


if __name__ == "__main__":
    sys.exit(main())
