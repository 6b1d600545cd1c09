"""A shovel between two clusters (deploy/remote.toml as written) while the nodes at both
of its ends are killed, and every message is accounted for: none is lost, and none
stays behind.

By hand:

    shovel.py --messages 50000
    shovel.py --messages 50000 --rabbitmq amqp://guest:guest@127.0.0.1:5673

With --rabbitmq the messages make the round over a RabbitMQ broker: out by one
shovel, back by another.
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
from tests.support.cluster import PATIENCE, Cluster, NotYet, eventually, free_port, in_sync

# The sample's shovels go from a queue to one of the same name.
SAMPLE = (pathlib.Path(__file__).parents[2] / "deploy/remote.toml").read_text()
ARCHIVE, FAR = "archive.orders", "shovel.far"
PERSISTENT = pika.BasicProperties(delivery_mode=2, headers={"kept": True}, message_id="m")


def publish(node, queue: str, numbers) -> None:
    """Messages with these numbers."""
    node.declare(queue)
    node.publish("", queue, (b"%09d" % number for number in numbers), PERSISTENT)


def fill(node, queue: str, count: int) -> None:
    """So many numbered messages, confirmed by being there."""
    publish(node, queue, range(count))
    eventually(f"{count} messages in {queue}", lambda: (node.queue(queue) or {"ready": 0})["ready"] >= count)


def take_all(node, queue: str, count: int) -> collections.Counter:
    """Consumes until nothing more comes; how often each number came."""
    seen: collections.Counter = collections.Counter()
    with node.channel() as channel:
        channel.basic_qos(prefetch_count=1000)
        tag = 0
        for method, properties, body in channel.consume(queue, inactivity_timeout=3):
            if method is None:
                if len(seen) >= count:
                    break
                # Deliveries may be on their way, so only an empty queue proves that no more will come.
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
    """For `eventually`: the shovel runs and has moved so many."""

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


def account(seen: collections.Counter, count: int) -> int:
    missing = [number for number in range(count) if number not in seen]
    assert not missing, f"{len(missing)} of {count} messages were lost, from {missing[0]}"
    return sum(times - 1 for times in seen.values())


def apply(node, to: Cluster) -> None:
    """Puts the sample in force, with the ports of the other cluster."""
    text = SAMPLE
    for uri, there in zip(tomllib.loads(SAMPLE)["policy"][0]["remote"]["shovel"]["dest-uri"], to.nodes, strict=True):
        text = text.replace(uri, there.uri)
    node.apply(text)


def hurt(near: Cluster, far: Cluster, count: int) -> None:
    """Kills the node that runs the shovel, then the one that it publishes to."""
    one = near.nodes[0]
    fill(one, ARCHIVE, count // 2)
    eventually("in sync", in_sync(one, ARCHIVE, 3))
    apply(one, to=far)

    def runs_on_the_leader() -> str:
        """A busy machine may replace the leader, and the shovel follows it."""
        link, queue = runs(one, ARCHIVE)(), in_sync(one, ARCHIVE, 3)()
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
    # The killed one may have moved all that there was.
    publish(other, ARCHIVE, range(count // 2, count))
    eventually("moved", runs(other, ARCHIVE, 1))
    near.run(victim)

    target_leader = far.named(far.nodes[0].running_queue(ARCHIVE)["leader"])
    target_leader.kill()
    far.run(target_leader)
    alive = far.others(target_leader)[0]

    eventually("an empty source", lambda: (q := other.running_queue(ARCHIVE)) and q["ready"] + q["unacked"] == 0, 120)
    seen = take_all(alive, ARCHIVE, count)
    doubled = account(seen, count)
    print(f"{count} messages, both ends killed: 0 lost, {doubled} twice; {json.dumps(status(other, ARCHIVE))}")


def carry_out(node, name: str, **definition) -> None:
    """A shovel that removes itself when it is done."""
    add(node, name, **definition)
    eventually("removed", lambda: not [p for p in node.get("/api/parameters/shovel") if p["name"] == name])


def counted(node, count: int) -> None:
    """src-delete-after moves exactly so many, and the shovel removes itself."""
    fill(node, "counted.a", count)
    a_to_b = {"src-queue": "counted.a", "dest-queue": "counted.b"}
    carry_out(node, "none", **a_to_b, **{"delete-after": 0})
    carry_out(node, "some", **a_to_b, **{"src-delete-after": count // 2})
    eventually("half", lambda: node.running_queue("counted.b")["ready"] == count // 2)
    eventually("the other half", lambda: node.running_queue("counted.a")["ready"] == count - count // 2)
    # Without acknowledgements, too, nothing is taken that is not wanted.
    carry_out(node, "rest", **a_to_b, **{"src-delete-after": "queue-length", "ack-mode": "no-ack"})
    eventually("all", lambda: node.running_queue("counted.b")["ready"] == count)
    assert account(take_all(node, "counted.b", count), count) == 0
    print(f"{count} messages in two counted shovels: each once")


def full(node, count: int) -> None:
    """A target that is full: what it refuses is held and does not go round through its
    queue, which would drop it. As soon as somebody takes from the target, all comes."""
    with node.channel() as channel:
        channel.queue_declare("full.a", durable=True, arguments={"x-queue-type": "quorum", "x-delivery-limit": 2})
        channel.queue_declare("full.b", durable=True, arguments={"x-max-length": 100, "x-overflow": "reject-publish"})
        for number in range(count):
            channel.basic_publish("", "full.a", b"%09d" % number, PERSISTENT)
    add(node, "full", **{"src-queue": "full.a", "dest-queue": "full.b"})

    def is_blocked():
        found = status(node, "full")
        return found and found["state"] == "blocked" and found["lag"] == count - 100 and found["rate"] < 1 and found

    eventually("blocked, with all that waits", is_blocked)
    time.sleep(4)  # Again and again refused, nothing must change.
    # A dropped message would lower the lag permanently, whereas a slow leader only delays the report.
    eventually("still blocked", is_blocked)
    began, seen = time.monotonic(), []
    with node.connect() as connection:
        for method, _, body in connection.channel().consume("full.b", auto_ack=True, inactivity_timeout=PATIENCE):
            assert method, f"only {len(seen)} of {count} came"
            seen.append(int(body))
            if len(seen) == count:
                break
    took = time.monotonic() - began
    assert sorted(seen) == list(range(count))
    node.warren("shovel", "delete", "full")
    print(f"a full target: held {count - 100} messages, which came in {took:.1f} s once there was room")


def away(node, count: int) -> None:
    """While its target is away a shovel says what waits, and that nothing moves."""
    fill(node, "away.a", count)
    add(node, "away", **{"src-queue": "away.a", "dest-uri": "amqp://127.0.0.1:1", "dest-queue": "away.b"})

    def waits():
        found = status(node, "away")
        return found and found["failures"] > 1 and found["lag"] == count and found["rate"] == 0

    eventually("waiting, with all that waits", waits)
    node.warren("shovel", "delete", "away")


def exchanges(node) -> None:
    """From an exchange to an exchange, with forward headers; and a queue that goes away comes again."""
    with node.channel() as channel:
        for name in ("x.a", "x.b"):
            channel.exchange_declare(name, "topic", durable=True)
        channel.queue_declare("x.q", durable=True)
        channel.queue_bind("x.q", "x.b", "k.#")
        add(node, "x", **{"src-exchange": "x.a", "src-exchange-key": "k.*", "dest-exchange": "x.b",
                          "dest-add-forward-headers": True})
        eventually("at work", runs(node, "x"))
        channel.basic_publish("x.a", "k.1", b"1", PERSISTENT)
        channel.basic_publish("x.a", "l.1", b"2", PERSISTENT)
        eventually("there", lambda: node.queue("x.q")["ready"] == 1)
        method, properties, _ = channel.basic_get("x.q", auto_ack=True)
        assert method.routing_key == "k.1", method
        assert properties.headers["x-shovelled"][0]["shovel-name"] == "x", properties

        add(node, "again", **{"src-queue": "again.a", "dest-queue": "again.b", "reconnect-delay": 0.2})
        eventually("at work", runs(node, "again"))
        channel.queue_delete("again.b")
        channel.basic_publish("", "again.a", b"3", PERSISTENT)
        eventually("made again", lambda: (q := node.queue("again.b")) and q["ready"] == 1)
    for name in ("x", "again"):
        node.warren("shovel", "delete", name)
    print("exchange to exchange, and a target queue that went away: as they should be")


@contextlib.contextmanager
def over_tls(node, folder: pathlib.Path):
    """A door to the node that only opens to TLS, with a certificate for localhost
    by an authority of its own. Gives the door's port and the authority's file."""
    authority = Authority(folder)
    context = ssl.SSLContext(ssl.PROTOCOL_TLS_SERVER)
    context.load_cert_chain(*authority.sign("server", "/CN=localhost", hosts="DNS:localhost"))

    async def serve(reader, writer) -> None:
        async def carry(one, other) -> None:
            with contextlib.suppress(OSError):
                while octets := await one.read(65536):
                    other.write(octets)
                    await other.drain()
            other.close()

        far_reader, far_writer = await asyncio.open_connection(node.host, node.port)
        await asyncio.gather(carry(reader, far_writer), carry(far_reader, writer))

    loop = asyncio.new_event_loop()
    server = loop.run_until_complete(asyncio.start_server(serve, "127.0.0.1", 0, ssl=context))
    thread = threading.Thread(target=loop.run_forever, daemon=True)
    thread.start()
    yield server.sockets[0].getsockname()[1], authority.certificate
    loop.call_soon_threadsafe(loop.stop)
    thread.join()


def encrypted(near, far, count: int) -> None:
    """Over TLS, by a certificate of an authority that the URI names; not without it."""
    with tempfile.TemporaryDirectory() as folder, over_tls(far, pathlib.Path(folder)) as (port, authority):
        fill(near, "tls.source", count)
        uri = f"amqps://guest:guest@127.0.0.1:{port}?server_name_indication=localhost"
        add(near, "stranger", **{"src-queue": "tls.source", "dest-uri": uri, "dest-queue": "tls.target"})
        await_error(near, "stranger", "(?i)certificate|issuer")
        near.warren("shovel", "delete", "stranger")
        # Not for its address, either, unless any name will do.
        trusting = f"amqps://guest:guest@127.0.0.1:{port}?cacertfile={authority}"
        add(near, "misnamed", **{"src-queue": "tls.source", "dest-uri": trusting, "dest-queue": "tls.target"})
        await_error(near, "misnamed", "not valid for name")
        near.warren("shovel", "delete", "misnamed")
        carry_out(near, "tls", **{"src-queue": "tls.source", "dest-uri": f"{trusting}&server_name_indication=disable",
                                  "dest-queue": "tls.target", "src-delete-after": count // 2})
        eventually("half", lambda: (q := far.queue("tls.target")) and q["ready"] == count // 2)
        add(near, "tls", **{"src-queue": "tls.source", "dest-uri": f"{uri}&cacertfile={authority}",
                            "dest-queue": "tls.target"})
        eventually("there", lambda: (q := far.queue("tls.target")) and q["ready"] >= count)
        assert account(take_all(far, "tls.target", count), count) == 0
        near.warren("shovel", "delete", "tls")
        eventually("gone", lambda: status(near, "tls") is None)
    print(f"{count} messages over TLS, with the right authority only")


def by_certificate(near, count: int) -> None:
    """Who says `auth_mechanism=external` logs in by certificate, and not as a guest."""
    with tempfile.TemporaryDirectory() as folder:
        authority, port = Authority(pathlib.Path(folder)), free_port()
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
            eventually("there", lambda: (q := node.queue("shop.b")) and q["ready"] == count)
            near.warren("shovel", "delete", "external")
    print(f"{count} messages with a certificate for a login")


def round_trip(node, rabbitmq: str, count: int) -> None:
    """Out to RabbitMQ and back."""
    fill(node, "round.out", count)
    began = time.monotonic()
    add(node, "out", **{"src-queue": "round.out", "dest-uri": rabbitmq, "dest-queue": FAR})
    add(node, "back", **{"src-uri": rabbitmq, "src-queue": FAR, "dest-queue": "round.back"})
    eventually("back", lambda: (q := node.queue("round.back")) and q["ready"] >= count, 120)
    print(f"{count} messages to RabbitMQ and back in {time.monotonic() - began:.1f} s")
    assert account(take_all(node, "round.back", count), count) == 0
    for name in ("out", "back"):
        node.warren("shovel", "delete", name)


def main() -> None:
    parser = argparse.ArgumentParser(description=__doc__, formatter_class=argparse.RawDescriptionHelpFormatter)
    parser.add_argument("--messages", type=int, default=20_000)
    parser.add_argument("--rabbitmq", help="AMQP URI of a RabbitMQ broker")
    options = parser.parse_args()
    with Cluster() as near, Cluster() as far:
        counted(near.nodes[0], 1000)
        exchanges(near.nodes[1])
        encrypted(near.nodes[1], far.nodes[0], 1000)
        by_certificate(near.nodes[0], 100)
        full(near.nodes[1], 3000)
        away(near.nodes[2], 100)
        if options.rabbitmq:
            round_trip(near.nodes[0], options.rabbitmq, options.messages)
        hurt(near, far, options.messages)


if __name__ == "__main__":
    sys.exit(main())
