"""Runs every kind of link between two clusters under load, and injects faults into one cluster at a time.

The policies are the samples in deploy/ with other addresses: a shovel (remote.toml), a federated exchange and queue
(federation.toml), and a multi-active exchange and queue (sites.toml, sites-queues.toml). No confirmed message may be
lost, and multi-active links may not duplicate any.

    links.py                              the most severe of the quick faults, at both clusters
    links.py --at paris --faults all
    links.py --faults kill-leader freeze-leader
"""

import argparse
import collections
import contextlib
import dataclasses
import json
import math
import os
import pathlib
import re
import sys
import time

from tests.remote.sites import Publisher
from tests.support import amqp, machines
from tests.support.cluster import Node, NotYet, eventually, skipped
from tests.support.machines import SUBNET, Machines, enter

DEPLOY = pathlib.Path(__file__).resolve().parents[2] / "deploy"
SITES = ("sites.toml", "sites-queues.toml")
SUBNETS = {56: SUBNET, 57: "10.20.31."}


def policy(*samples: str) -> str:
    """The samples in one file, with the addresses of the two clusters."""

    def address(found: re.Match) -> str:
        return f"{SUBNETS[int(found[1])]}{int(found[2]) - 71}:5672"

    return re.sub(r"127\.0\.0\.1:(5[67])(7\d)", address, "\n".join((DEPLOY / sample).read_text() for sample in samples))


class Consumer(amqp.Consumer):
    """Acknowledges a queue's messages, and counts duplicates and reorderings."""

    def __init__(self, node: Node, queue: str):
        super().__init__(node, queue, prefetch=100, reconnects=True, socket_timeout=3, heartbeat=10)
        # Each body's first arrival, and its number of deliveries without the `redelivered` flag.
        self.arrived: dict[bytes, float] = {}
        self.first_deliveries: collections.Counter = collections.Counter()
        self.reordered = 0
        self.newest: dict[bytes, int] = {}

    def handle(self, channel, method, _, body: bytes) -> None:
        name, number = body.split()
        if not method.redelivered:
            # Order is guaranteed only for first deliveries.
            self.reordered += int(number) < self.newest.get(name, -1)
            self.newest[name] = max(int(number), self.newest.get(name, -1))
            self.first_deliveries[body] += 1
        self.arrived.setdefault(body, time.monotonic())
        channel.basic_ack(method.delivery_tag)


@dataclasses.dataclass
class Flow:
    """The publishers and consumers at the ends of one link."""

    name: str
    publishers: list[Publisher]
    consumers: list[Consumer]
    exactly_once: bool = False

    def receivers(self) -> list[tuple[Publisher, Consumer]]:
        """Every consumer must receive the messages of every publisher."""
        return [(publisher, consumer) for publisher in self.publishers for consumer in self.consumers]

    def max_latency(self, since: float) -> float:
        """The highest latency of the messages that have arrived from the other cluster since that time."""
        latencies = [0.0]
        for publisher, consumer in self.receivers():
            if publisher.nodes[0] is not consumer.node:
                for number, confirmed in list(publisher.confirmed.items()):
                    arrived = consumer.arrived.get(f"{publisher.name} {number}".encode(), time.monotonic())
                    if arrived >= since:
                        latencies.append(arrived - confirmed)
        return max(latencies)

    def duplicates(self) -> int:
        return sum(times - 1 for consumer in self.consumers for times in consumer.first_deliveries.values())

    def has_arrived(self, by: float = math.inf):
        """For `eventually`: all messages that were confirmed by that time have arrived."""

        def look() -> bool:
            for publisher, consumer in self.receivers():
                missing = [
                    number
                    for number, confirmed in list(publisher.confirmed.items())
                    if confirmed <= by and f"{publisher.name} {number}".encode() not in consumer.arrived
                ]
                if missing:
                    raise NotYet(f"{len(missing)} of {publisher.name} not at {consumer.node.host}: {missing}")
            return True

        return look

    def makes_progress(self):
        """For `eventually`: all messages confirmed so far have arrived, and each publisher has received a further confirm."""
        since = time.monotonic()
        has_arrived = self.has_arrived(since)

        def look() -> bool:
            for publisher in self.publishers:
                if max(publisher.confirmed.values(), default=0.0) <= since:
                    raise NotYet(f"nothing confirmed to {publisher.name}, which tries {publisher.tried - 1}")
            return has_arrived()

        return look


def flows(berlin: Machines, paris: Machines, rate: float) -> list[Flow]:
    """All clients are at the third node, which leads nothing."""
    here = berlin.nodes[2]
    there = paris.nodes[2]
    for node, queues, exchanges in (
        (here, ("archive.x", "orders.x", "jobs.x", "copy of prices", "copy of news"), ("prices.x", "news.x")),
        (there, ("archive.x", "orders.x", "jobs.x", "copy of news"), ("prices.x", "news.x")),
    ):
        with node.channel() as channel:
            for exchange in exchanges:
                channel.exchange_declare(exchange, "topic", durable=True)
            for queue in queues:
                channel.queue_declare(queue, durable=True)
                if queue.startswith("copy of "):
                    channel.queue_bind(queue, queue.removeprefix("copy of ") + ".x", "#")

    def publisher(node: Node, name: str, exchange: str, key: str) -> Publisher:
        return Publisher([node], f"{name}-{'berlin' if node is here else 'paris'}", rate, exchange, key)

    return [
        Flow("shovel", [publisher(here, "archive", "", "archive.x")], [Consumer(there, "archive.x")]),
        Flow("federated exchange", [publisher(there, "prices", "prices.x", "k")], [Consumer(here, "copy of prices")]),
        Flow("federated queue", [publisher(there, "orders", "", "orders.x")], [Consumer(here, "orders.x")]),
        Flow("sites' exchange", [publisher(node, "news", "news.x", "k") for node in (here, there)],
             [Consumer(node, "copy of news") for node in (here, there)], exactly_once=True),
        Flow("sites' queue", [publisher(node, "jobs", "", "jobs.x") for node in (here, there)],
             [Consumer(here, "jobs.x")], exactly_once=True),
    ]


def linked(site: Machines):
    """For `eventually`: all expected links run. An exchange does not forward messages that were published earlier."""

    def look() -> bool:
        links = site.nodes[2].get("/api/federation-links")
        of_sites = [link for row in site.nodes[2].get("/api/sites")["sites"] for link in row["inbound"]]
        kinds = 2 if site.name == "berlin" else 0, 2
        return (len(links), len(of_sites)) == kinds and all(
            link["state"] in ("running", "idle") for link in (*links, *of_sites))

    return look


def all_in_sync(site: Machines):
    """For `eventually`: every queue runs, with all its replicas in sync."""

    def look() -> bool:
        queues = site.nodes[2].get("/api/queues")
        return all(queue["state"] == "running" and len(queue["in_sync"]) == len(site.nodes) for queue in queues)

    return look


def leader(site: Machines) -> Node:
    """The node that leads all queues, and so runs all links. Failovers on a busy machine may have spread them."""

    def look() -> str:
        leaders = {queue["leader"] for queue in site.nodes[2].get("/api/queues")}
        if leaders not in ({node.name} for node in site.nodes[:2]):
            gather_leaders(site)
            raise NotYet(leaders)
        return leaders.pop()

    return site.named(eventually("led by one node", look))


def gather_leaders(site: Machines) -> None:
    """Moves all leaders to the first node, and leaves the third node drained."""
    eventually("in sync", all_in_sync(site))
    for node in site.nodes[1:]:
        # The command gives up if the first node drops out of sync meanwhile.
        eventually(f"drained: {node.name}", lambda: site.nodes[0].attempt("node", "drain", node.name).returncode == 0)
    site.nodes[0].warren("node", "undrain", site.nodes[1].name)


@contextlib.contextmanager
def kill_all(site: Machines):
    site.kill_all()
    site.run_all()
    yield


@contextlib.contextmanager
def rolling_restart(site: Machines):
    for node in site.nodes:
        node.stop()
        assert not (node.directory / "pid").exists(), "the shutdown was not clean"
        site.run(node)
        eventually("in sync", all_in_sync(site))
    yield


@contextlib.contextmanager
def lose_leader(site: Machines, kind: str):
    victim = leader(site)
    with site.fault(kind, victim):
        eventually("failed over", lambda: all(queue["leader"] != victim.name for queue in site.nodes[2].get("/api/queues")))
        yield


FAULTS = {
    **{f"{kind}-leader": lambda site, kind=kind: lose_leader(site, kind) for kind in machines.FAULTS},
    "kill-all": kill_all,
    "rolling-restart": rolling_restart,
}


def main() -> int:
    parser = argparse.ArgumentParser(description=__doc__, formatter_class=argparse.RawDescriptionHelpFormatter)
    parser.add_argument("--faults", nargs="+", choices=[*FAULTS, "all"], default=["partition-leader", "kill-all"])
    parser.add_argument("--at", nargs="+", choices=["berlin", "paris"], default=["berlin", "paris"])
    parser.add_argument("--rate", type=float, default=50, help="messages per second and publisher")
    options = parser.parse_args()
    if not enter():
        skipped("remote/links.py", "this system has no network namespaces")
        return 0
    # The credentials of the links between the sites.
    os.environ["SITES"] = "guest:guest"
    with (
        Machines(policy("remote.toml", "federation.toml", *SITES), "berlin") as berlin,
        Machines(policy(*SITES), "paris", SUBNETS[57]) as paris,
    ):
        upstream = json.dumps({"uri": [f"amqp://guest:guest@{node.host}" for node in paris.nodes], "reconnect-delay": 1})
        berlin.nodes[0].warren("parameters", "set", "federation-upstream", "paris", upstream)
        all_flows = flows(berlin, paris, options.rate)
        for site in (berlin, paris):
            eventually("linked", linked(site))
        clients = [client for flow in all_flows for client in (*flow.publishers, *flow.consumers)]
        for client in clients:
            client.start()
        for flow in all_flows:
            eventually(f"{flow.name} moving", flow.makes_progress())
        for site in (berlin, paris):
            gather_leaders(site)
        print("maximum seconds from a confirm to the arrival at the other cluster:")
        for at in options.at:
            for name in FAULTS if "all" in options.faults else options.faults:
                began = time.monotonic()
                with FAULTS[name](berlin if at == "berlin" else paris):
                    # The fault lasts until all confirmed messages have arrived.
                    for flow in all_flows:
                        eventually(f"resumed: {flow.name} after {name} at {at}", flow.makes_progress(), 120)
                for site in (berlin, paris):
                    eventually("in sync", all_in_sync(site))
                latencies = ", ".join(f"{flow.name} {flow.max_latency(began):.1f}" for flow in all_flows)
                print(f"{name} at {at}: {latencies}", flush=True)
        check_deliveries(all_flows)
    return 0


def check_deliveries(all_flows: list[Flow]) -> None:
    for flow in all_flows:
        for publisher in flow.publishers:
            publisher.over.set()
    problems = []
    for flow in all_flows:
        for publisher in flow.publishers:
            publisher.join(60)
        try:
            eventually(f"complete: {flow.name}", flow.has_arrived())
        except TimeoutError as error:
            problems.append(str(error))
    time.sleep(1)  # Leaves time for late duplicates.
    for flow in all_flows:
        for consumer in flow.consumers:
            consumer.stop()
        confirmed = sum(len(publisher.confirmed) for publisher in flow.publishers)
        duplicates = flow.duplicates()
        reordered = sum(consumer.reordered for consumer in flow.consumers)
        print(f"{flow.name}: {confirmed} confirmed, {duplicates} duplicates")
        if flow.exactly_once and duplicates:
            problems.append(f"{duplicates} of {flow.name} arrived twice")
        if flow.name == "sites' exchange" and reordered:
            problems.append(f"{reordered} of {flow.name} arrived out of order")
    assert not problems, "; ".join(problems)


if __name__ == "__main__":
    sys.exit(main())
