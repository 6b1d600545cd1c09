"""Checks compatibility with earlier releases: their data directories, their backups and, given a binary, a rolling upgrade.

    released.py                          # opens released/*.tar.xz, and restores released/*-backup.tar
    released.py --upgrade OLD_PROGRAM    # nodes of both serve together
    released.py --write OLD_PROGRAM NAME # makes released/NAME.tar.xz; for 0.1.0 also NAME.json with its answers
    released.py --write-backup OLD_PROGRAM NAME # makes released/NAME-backup.tar and .json; 0.1.0 had no backups
"""

import argparse
import itertools
import json
import pathlib
import shutil
import subprocess
import tarfile
import tempfile
import threading
import time

import pika
from tests.support import amqp
from tests.support.cluster import (
    CONNECTION_ERRORS,
    PERSISTENT,
    WARREN,
    Cluster,
    Node,
    confirming,
    eventually,
    in_sync,
    skipped,
)
from tests.support.machines import enter
from tests.upgrade import dialect, released_backup, released_format_5, released_moved

HERE = pathlib.Path(__file__).resolve().parent
ARCHIVES = HERE / "released"
POLICY = HERE.parents[1] / "deploy" / "policy.toml"
SHOP = pika.PlainCredentials("alice", "a secret")
PREFETCH = 10
# The only release with an HTTP dialect of its own.
FIRST_RELEASE = "0.1.0"
RELEASES_WITH_BACKUPS = ["0.2.0", "0.3.0", "0.4.0", "0.5.0"]
# The data directories of the others contain moved replicas.
RELEASES_WITHOUT_MOVES = [FIRST_RELEASE, "0.2.0"]
RELEASES_BEFORE_FORMAT_5 = [*RELEASES_WITHOUT_MOVES, "0.3.0", "0.4.0"]
# The commands that the earlier binary runs against upgraded nodes.
OLD_COMMANDS = ["status", "queues", "queues rebalance --dry-run", "policy list", "policy explain plain", "vhost add more",
                "vhost list", "user add bob secret", "user list", "permissions set bob .* .* .*",
                "shovel add on --src-queue plain --dest-queue routed", "shovel status", "parameters list",
                "federation status", "site status", "node drain node-3", "node undrain node-3"]


def send(channel, exchange: str, key: str, count: int, **properties) -> None:
    """Publishes numbered messages; each is confirmed."""
    for number in range(count):
        message = pika.BasicProperties(delivery_mode=2, message_id=str(number), **properties)
        channel.basic_publish(exchange, key, f"{key} {number}".encode(), message, mandatory=True)


def fill(cluster: Cluster, delay: int) -> None:
    """Creates every kind of persistent state. One message is due after `delay` milliseconds."""
    one, _two, three = cluster.nodes
    one.warren("vhost", "add", "shop")
    one.warren("user", "add", "alice", "a secret", "--tags", "monitoring")
    one.warren("permissions", "set", "alice", "--vhost", "shop", "^order", "^order|^later$", ".*")
    with one.channel(confirm=True) as channel:
        channel.queue_declare("plain", durable=True)
        send(channel, "", "plain", 300, headers={"kind": "plain", "nested": {"list": [1, "two", None]}})
        # Some messages are consumed, and one is requeued.
        for _ in range(100):
            method, _, _ = channel.basic_get("plain")
            channel.basic_ack(method.delivery_tag)
        method, _, _ = channel.basic_get("plain")
        channel.basic_reject(method.delivery_tag, requeue=True)
        channel.queue_declare("urgent", durable=True, arguments={"x-max-priority": 5})
        send(channel, "", "urgent", 10, priority=1)
        send(channel, "", "urgent", 10, priority=4)
        channel.queue_declare("events", durable=True, arguments={"x-queue-type": "stream"})
        send(channel, "", "events", 50)
        channel.exchange_declare("topics", "topic", durable=True)
        channel.queue_declare("routed", durable=True)
        channel.queue_bind("routed", "topics", "a.*.c")
        send(channel, "topics", "a.b.c", 5)
        channel.exchange_declare("later", "x-delayed-message", durable=True, arguments={"x-delayed-type": "fanout"})
        channel.queue_bind("routed", "later")
        later = pika.BasicProperties(delivery_mode=2, headers={"x-delay": delay})
        channel.basic_publish("later", "", b"later", later)
    for name in ("plain", "urgent", "events", "routed"):
        eventually(f"{name} in sync", in_sync(three, name, 3))


def look(cluster: Cluster, came_due: bool) -> None:
    """Checks that all state is unchanged, and that messages that became due have arrived."""
    one, two, three = cluster.nodes
    for name in ("plain", "urgent", "events", "routed"):
        eventually(f"{name} in sync", in_sync(two, name, 3))
    with three.channel() as channel:
        got = [channel.basic_get("plain") for _ in range(200)]
        assert [body for _, _, body in got] == [b"plain %d" % number for number in range(100, 300)]
        assert got[0][0].redelivered, "that it was delivered before is known"
        assert got[0][1].headers == {"kind": "plain", "nested": {"list": [1, "two", None]}}, got[0][1].headers
        assert channel.basic_get("plain")[0] is None
        urgent = [channel.basic_get("urgent")[1] for _ in range(20)]
        assert [it.priority for it in urgent] == [4] * 10 + [1] * 10
        channel.basic_qos(prefetch_count=100)
        first = {"x-stream-offset": "first"}
        events = [body for _, (_, _, body) in zip(range(50), channel.consume("events", arguments=first), strict=False)]
        assert events == [b"events %d" % number for number in range(50)]
        channel.cancel()
        # The stored messages, and a new one that the stored binding routes.
        old = [b"a.b.c %d" % number for number in range(5)] + [b"later"] * came_due
        eventually("what is due", lambda: three.queue("routed")["ready"] == len(old))
        channel.confirm_delivery()
        send(channel, "topics", "a.d.c", 1)
        routed = [channel.basic_get("routed")[2] for _ in range(len(old) + 1)]
        assert routed == [*old, b"a.d.c 0"], routed
    with one.channel(credentials=SHOP, virtual_host="shop") as channel:
        channel.queue_declare("orders", durable=True)
        try:
            channel.queue_declare("invoices", durable=True)
            raise AssertionError("alice may do more than before")
        except pika.exceptions.ChannelClosedByBroker as error:
            assert error.reply_code == 403, error
    waits = [queue for queue in one.get("/api/queues") if queue["ready"] + queue["unacked"] and queue["name"] not in
             ("plain", "urgent", "events", "routed", "orders")]
    assert [queue["ready"] for queue in waits] == [1] * (not came_due), f"the message that is due later: {waits}"


def reopen(archive: pathlib.Path) -> None:
    """Starts the nodes with the archived data."""
    with tempfile.TemporaryDirectory(prefix="warren-pika-") as data:
        shutil.unpack_archive(archive, data)
        cluster = Cluster(data=data)
        # It is stopped with the test.
        cluster.own = True
        with cluster:
            cluster.up()
            version = archive.name.removesuffix(".tar.xz")
            if version not in RELEASES_WITHOUT_MOVES:
                released_moved.drain(cluster)
            if version not in RELEASES_BEFORE_FORMAT_5:
                released_format_5.drain(cluster)
            look(cluster, came_due=True)
            if version == FIRST_RELEASE:
                answers_as_before(cluster, ARCHIVES / f"{FIRST_RELEASE}.json")
    print(f"{archive.name}: all messages and definitions are intact")


def waits_for_a_stopped_node(archive: pathlib.Path) -> None:
    """Nodes that register before they have replayed their catalog must not take it for that of a new cluster."""
    with tempfile.TemporaryDirectory(prefix="warren-pika-") as data:
        shutil.unpack_archive(archive, data)
        cluster = Cluster(data=data)
        cluster.own = True
        with cluster:
            for node in cluster.nodes[:2]:
                cluster.run(node)
            eventually("in sync", in_sync(cluster.nodes[0], "plain", 2))
            try:
                with cluster.nodes[0].channel() as channel:
                    channel.basic_consume("plain", print, arguments={"x-selector": "a = 1"})
            except pika.exceptions.AMQPError as refusal:
                assert "once the upgrade is complete" in str(refusal), refusal
            else:
                raise AssertionError("the upgrade has completed without the third node")


def answers_as_before(cluster: Cluster, recording: pathlib.Path) -> None:
    """A node keeps the old dialect, unless its configuration or the request selects RabbitMQ's."""
    node = cluster.nodes[0]
    before = json.loads(recording.read_text())
    now = dialect.answers(node)
    lacks = {asked: (said, now[asked]) for asked, said in before.items() if set(said.split()) - set(now[asked].split())}
    assert not lacks and before.keys() == now.keys(), lacks
    assert dialect.ask(node, "GET", "nodes?columns=name") == ["200", "[]", "[].name"]
    assert dialect.ask(node, "GET", "queues/shop", login="reader:p") == ["401", "not_authorised"]
    node.stop()
    cluster.run(node, WARREN_HTTP__DIALECT="rabbitmq")
    eventually("started again", in_sync(node, "plain", 3))
    assert "[].name" in dialect.ask(node, "GET", "nodes")
    assert dialect.ask(node, "GET", "users", login="reader:p") == ["401", "not_authorised"]


def write(program: str, version: str) -> None:
    """Fills a cluster of a release's binary, and archives its directories."""
    if version == FIRST_RELEASE:
        with released(program) as cluster:
            fill(cluster, delay=0)
            (ARCHIVES / f"{version}.json").write_text(json.dumps(dialect.answers(cluster.nodes[0]), indent=1) + "\n")
    with released(program) as cluster:
        if version not in RELEASES_WITHOUT_MOVES:
            released_moved.fill(cluster)
        if version not in RELEASES_BEFORE_FORMAT_5:
            released_format_5.fill(cluster)
        # The message becomes due while the cluster is stopped.
        fill(cluster, delay=5_000)
        subprocess.run([program, "cluster", "down", "--data", cluster.data], check=True, stdout=subprocess.DEVNULL)

        def kept(entry: tarfile.TarInfo) -> tarfile.TarInfo | None:
            entry.uid = entry.gid = entry.mtime = 0
            entry.uname = entry.gname = ""
            return None if entry.name.endswith(("/log", "/LOCK", "/LOG", "/pid")) or "/LOG.old" in entry.name else entry

        with tarfile.open(ARCHIVES / f"{version}.tar.xz", "w:xz") as archive:
            archive.add(cluster.data, ".", filter=kept)


def released(program: str) -> Cluster:
    """A cluster of that program's nodes."""
    data = tempfile.mkdtemp(prefix="warren-pika-")
    subprocess.run([program, "cluster", "up", "--detach", "--data", data, "--nodes", "3", "--amqp-port", "0",
                    "--http-port", "0", "--policy", POLICY], check=True, stdout=subprocess.DEVNULL)
    cluster = Cluster(data=data)
    cluster.own = True
    return cluster


class Client(threading.Thread):
    """Stays with one node: publishes numbers, each confirmed before the next, and consumes."""

    def __init__(self, node: Node):
        super().__init__(daemon=True)
        self.node = node
        self.confirmed = []
        self.got = []
        self.done = False
        self.connections = 0
        self.gap = 0.0
        self.start()

    def run(self):
        bodies = (f"{self.node.name} {number}".encode() for number in itertools.count())
        while not self.done:
            try:
                with self.node.connect() as connection:
                    channel = confirming(connection)
                    channel.basic_qos(prefetch_count=PREFETCH)
                    channel.basic_consume("upgraded", self.take)
                    self.connections += 1
                    while not self.done:
                        body = next(bodies)
                        begun = time.monotonic()
                        channel.basic_publish("", "upgraded", body, PERSISTENT, True)
                        self.confirmed.append(body)
                        self.gap = max(self.gap, time.monotonic() - begun)
                        connection.process_data_events(0.002)
            except CONNECTION_ERRORS:
                time.sleep(0.1)

    def take(self, channel, method, _, body):
        self.got.append(body)
        channel.basic_ack(method.delivery_tag)


def link_runs(node: Node, is_unowned: bool) -> None:
    """A shovel of the earlier release keeps running. `warren status` names it if it has no owner."""
    node.publish("", "outgoing", [b"across"], properties=None)
    eventually("shovelled", lambda: node.get("/api/queues/shop/incoming")["messages"] == 1)
    status = node.warren("status")
    assert ("shovel 'across' in vhost '/'" in status) == is_unowned, status


def predates_format_3(program: str) -> bool:
    """Format 3 came with the owners of links, and with the command `decommission`."""
    return subprocess.run([program, "node", "decommission", "--help"], check=False, capture_output=True).returncode != 0


def reported_release(program: str) -> str:
    return subprocess.check_output([program, "--version"], text=True).split()[1]


def upgrade(program: str) -> None:
    """Upgrades two nodes, rolls them back, and then upgrades all three. Each node has an active client."""
    with released(program) as cluster:
        one, two, three = cluster.nodes
        fill(cluster, delay=3600 * 1000)
        one.declare("upgraded")
        across = {"src-uri": "amqp:///%2F", "src-queue": "outgoing", "dest-uri": "amqp:///shop", "dest-queue": "incoming"}
        subprocess.run([program, "parameters", "set", "shovel", "across", json.dumps(across), "--node", one.http],
                       check=True, stdout=subprocess.DEVNULL)
        clients = [Client(node) for node in cluster.nodes]
        eventually("at work", lambda: all(client.confirmed for client in clients))
        steps = [(one, WARREN), (two, WARREN), (two, program), (one, program), (one, WARREN), (two, WARREN), (three, WARREN)]
        for node, version in steps:
            expected = [client.connections + (client.node is node) for client in clients]
            node.stop()
            node.program = version
            cluster.run(node)
            for queue in ("upgraded", "plain", "urgent", "events", "routed"):
                eventually(f"{node.name} in sync", in_sync(node, queue, 3))
            enough = {client: len(client.confirmed) + 200 for client in clients}
            eventually("published on", lambda: all(len(client.confirmed) > enough[client] for client in clients))
            assert [client.connections for client in clients] == expected, "a client of another node has noticed"
        for client in clients:
            client.done = True
            client.join()
        with two.channel() as channel:
            got = [body for _, _, body in amqp.drain(channel, "upgraded")]
        got += [body for client in clients for body in client.got]
        confirmed = {body for client in clients for body in client.confirmed}
        twice = len(got) - len(set(got))
        assert confirmed <= set(got), f"{len(confirmed - set(got))} of {len(confirmed)} are lost"
        assert twice <= PREFETCH * len(steps), "there were more redeliveries than the clients of stopped nodes held"
        look(cluster, came_due=False)
        link_runs(one, is_unowned=predates_format_3(program))
        for words in OLD_COMMANDS:
            subprocess.run([program, *words.split(), "--node", one.http], check=True, stdout=subprocess.DEVNULL)
        if reported_release(program) != reported_release(WARREN):
            three.stop()
            shutil.rmtree(three.directory / "data")
            three.program = program
            cluster.run(three)
            assert cluster.processes[-1].wait(timeout=60) != 0
            assert "runs an earlier release" in three.log(), "an upgraded cluster has admitted the earlier release"
    print(f"{len(steps)} restarts, forth and back: {len(confirmed)} confirmed, none lost, {twice} twice, at most "
          f"{max(client.gap for client in clients):.2f} s for a confirm; no client of another node has noticed; "
          "all that was kept is there, and the earlier commands work")


def main() -> None:
    """Runs the mode that the command line selects."""
    parser = argparse.ArgumentParser(description=__doc__, formatter_class=argparse.RawDescriptionHelpFormatter)
    parser.add_argument("--write", nargs=2, metavar=("PROGRAM", "NAME"))
    parser.add_argument("--write-backup", nargs=2, metavar=("PROGRAM", "NAME"))
    parser.add_argument("--upgrade", metavar="PROGRAM")
    given = parser.parse_args()
    if given.write:
        write(*given.write)
    elif given.write_backup:
        program, version = given.write_backup
        with released(program) as cluster:
            released_backup.write(cluster, program, ARCHIVES / f"{version}-backup.tar")
    elif given.upgrade:
        upgrade(given.upgrade)
        if not predates_format_3(given.upgrade):
            with released(given.upgrade) as cluster:
                released_moved.upgrade(cluster, given.upgrade)
    else:
        # The ports in the data directories' configuration are free in a private network namespace.
        if enter():
            for archive in sorted(ARCHIVES.glob("*.tar.xz")):
                reopen(archive)
            waits_for_a_stopped_node(ARCHIVES / f"{FIRST_RELEASE}.tar.xz")
        else:
            skipped("the data directories of earlier releases", "this system has no network namespaces")
        for version in RELEASES_WITH_BACKUPS:
            with released(WARREN) as cluster:
                released_backup.restore(cluster, ARCHIVES / f"{version}-backup.tar")


if __name__ == "__main__":
    main()
