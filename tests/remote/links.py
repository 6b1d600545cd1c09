"""Links of every kind between two clusters, berlin and paris, by the samples of deploy/
as written, but for addresses: a shovel (remote.toml), a federated exchange and queue
(federation.toml), an exchange and a queue that the two share as sites (sites.toml,
sites-queues.toml). All are under load while one of the clusters is hurt, and every
message is accounted for: no confirmed one is lost, and what sites share comes once.

    links.py                              what is quick and hurts most, at both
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


class Taker(amqp.Consumer):
    """Acknowledges a queue's messages, and counts duplicates and reorderings."""

    def __init__(self, node: Node, queue: str):
        super().__init__(node, queue, prefetch=100, reconnects=True, socket_timeout=3, heartbeat=10)
        # When each came first, and how often as if it were new.
        self.came: dict[bytes, float] = {}
        self.new: collections.Counter = collections.Counter()
        self.late = 0
        self.newest: dict[bytes, int] = {}

    def handle(self, channel, method, _, body: bytes) -> None:
        name, number = body.split()
        if not method.redelivered:
            # Order is a promise about what is delivered for the first time.
            self.late += int(number) < self.newest.get(name, -1)
            self.newest[name] = max(int(number), self.newest.get(name, -1))
            self.new[body] += 1
        self.came.setdefault(body, time.monotonic())
        channel.basic_ack(method.delivery_tag)


@dataclasses.dataclass
class Flow:
    """What is published in some places and taken in others."""

    name: str
    publishers: list[Publisher]
    takers: list[Taker]
    once: bool = False

    def receivers(self) -> list[tuple[Publisher, Taker]]:
        """Who gets what: with two takers each gets all."""
        return [(publisher, taker) for publisher in self.publishers for taker in self.takers]

    def slowest(self, since: float) -> float:
        """The longest way of a message that came from the other cluster since then."""
        ways = [0.0]
        for publisher, taker in self.receivers():
            if publisher.nodes[0] is not taker.node:
                for number, confirmed in list(publisher.confirmed.items()):
                    came = taker.came.get(f"{publisher.name} {number}".encode(), time.monotonic())
                    if came >= since:
                        ways.append(came - confirmed)
        return max(ways)

    def doubled(self) -> int:
        return sum(times - 1 for taker in self.takers for times in taker.new.values())

    def has_come(self, by: float = math.inf):
        """For `eventually`: all that was confirmed by then is there."""

        def look() -> bool:
            for publisher, taker in self.receivers():
                missing = [
                    number
                    for number, confirmed in list(publisher.confirmed.items())
                    if confirmed <= by and f"{publisher.name} {number}".encode() not in taker.came
                ]
                if missing:
                    raise NotYet(f"{len(missing)} of {publisher.name} not at {taker.node.host}: {missing}")
            return True

        return look

    def goes_on(self):
        """For `eventually`: all that was confirmed by now is there, and more."""
        since = time.monotonic()
        has_come = self.has_come(since)

        def look() -> bool:
            for publisher in self.publishers:
                if max(publisher.confirmed.values(), default=0.0) <= since:
                    raise NotYet(f"nothing confirmed to {publisher.name}, which tries {publisher.tried - 1}")
            return has_come()

        return look


def flows(berlin: Machines, paris: Machines, rate: float) -> list[Flow]:
    """All clients are at the third node, which leads nothing."""
    here, there = berlin.nodes[2], paris.nodes[2]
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
        Flow("shovel", [publisher(here, "archive", "", "archive.x")], [Taker(there, "archive.x")]),
        Flow("federated exchange", [publisher(there, "prices", "prices.x", "k")], [Taker(here, "copy of prices")]),
        Flow("federated queue", [publisher(there, "orders", "", "orders.x")], [Taker(here, "orders.x")]),
        Flow("sites' exchange", [publisher(node, "news", "news.x", "k") for node in (here, there)],
             [Taker(node, "copy of news") for node in (here, there)], once=True),
        Flow("sites' queue", [publisher(node, "jobs", "", "jobs.x") for node in (here, there)],
             [Taker(here, "jobs.x")], once=True),
    ]


def linked(site: Machines):
    """For `eventually`: all links run that there are to be. What was published to an
    exchange before is not for the other side."""

    def look() -> bool:
        links = site.nodes[2].get("/api/federation-links")
        of_sites = [link for row in site.nodes[2].get("/api/sites")["sites"] for link in row["inbound"]]
        kinds = 2 if site.name == "berlin" else 0, 2
        return (len(links), len(of_sites)) == kinds and all(
            link["state"] in ("running", "idle") for link in (*links, *of_sites))

    return look


def whole(site: Machines):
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
            gather(site)
            raise NotYet(leaders)
        return leaders.pop()

    return site.named(eventually("led by one node", look))


def gather(site: Machines) -> None:
    """Lets one node lead everything, and the third one nothing for good."""
    eventually("whole", whole(site))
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
        assert not (node.folder / "pid").exists(), "the shutdown was not clean"
        site.run(node)
        eventually("whole", whole(site))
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
    parser.add_argument("--rate", type=float, default=50, help="messages a second of each publisher")
    options = parser.parse_args()
    if not enter():
        skipped("remote/links.py", "this system has no network namespaces")
        return 0
    # What the sites log in with at each other.
    os.environ["SITES"] = "guest:guest"
    with (
        Machines(policy("remote.toml", "federation.toml", *SITES), "berlin") as berlin,
        Machines(policy(*SITES), "paris", SUBNETS[57]) as paris,
    ):
        upstream = json.dumps({"uri": [f"amqp://guest:guest@{node.host}" for node in paris.nodes], "reconnect-delay": 1})
        berlin.nodes[0].warren("parameters", "set", "federation-upstream", "paris", upstream)
        every = flows(berlin, paris, options.rate)
        for site in (berlin, paris):
            eventually("linked", linked(site))
        clients = [client for flow in every for client in (*flow.publishers, *flow.takers)]
        for client in clients:
            client.start()
        for flow in every:
            eventually(f"{flow.name} moving", flow.goes_on())
        for site in (berlin, paris):
            gather(site)
        print("seconds from a confirm to the arrival at the other cluster, at most:")
        for at in options.at:
            for name in FAULTS if "all" in options.faults else options.faults:
                began = time.monotonic()
                with FAULTS[name](berlin if at == "berlin" else paris):
                    # Nothing is mended before everything has come that was confirmed.
                    for flow in every:
                        eventually(f"{flow.name} going on after {name} at {at}", flow.goes_on(), 120)
                for site in (berlin, paris):
                    eventually("whole", whole(site))
                ways = ", ".join(f"{flow.name} {flow.slowest(began):.1f}" for flow in every)
                print(f"{name} at {at}: {ways}", flush=True)
        account(every)
    return 0


def account(every: list[Flow]) -> None:
    for flow in every:
        for publisher in flow.publishers:
            publisher.over.set()
    wrong = []
    for flow in every:
        for publisher in flow.publishers:
            publisher.join(60)
        try:
            eventually(f"all of {flow.name} there", flow.has_come())
        except TimeoutError as error:
            wrong.append(str(error))
    time.sleep(1)  # What must not come twice has no sign of its own.
    for flow in every:
        for taker in flow.takers:
            taker.stop()
        confirmed = sum(len(publisher.confirmed) for publisher in flow.publishers)
        doubled, late = flow.doubled(), sum(taker.late for taker in flow.takers)
        print(f"{flow.name}: {confirmed} confirmed, {doubled} twice")
        if flow.once and doubled:
            wrong.append(f"{doubled} of {flow.name} came twice")
        if flow.name == "sites' exchange" and late:
            wrong.append(f"{late} of {flow.name} came out of order")
    assert not wrong, "; ".join(wrong)


if __name__ == "__main__":
    sys.exit(main())
