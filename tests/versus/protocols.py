"""Runs the same loads over AMQP 0-9-1, AMQP 1.0 and STOMP, and prints the median rates with their ratios.

One publisher with 1,000 unconfirmed persistent messages and one acknowledging consumer share a queue. Warren and RabbitMQ
have three nodes and a quorum queue. Artemis has one node with a synced journal, and does not replicate.
The brokers take turns; the others are idle meanwhile. protocols.sh starts RabbitMQ.
"""

import argparse
import collections
import itertools
import json
import statistics
import subprocess
import sys

from tests.support.artemis import artemis
from tests.support.cluster import WARREN, Cluster

PROTOCOLS = {"amqp091": "AMQP 0-9-1", "amqp10": "AMQP 1.0", "stomp": "STOMP"}
SIZES = {100: "100 B", 1024: "1 KiB"}
# A queue for each run, because those of Artemis are not purged.
QUEUES = (f"protocols-{number}" for number in itertools.count())


def replicated(amqp: str, stomp: str) -> dict[str, list[str]]:
    """The options of `warren bench` for each protocol of a broker that has all three."""
    uris = {"amqp091": amqp, "amqp10": amqp, "stomp": stomp}
    return {protocol: ["--uri", uri, "--declare-uri", amqp, "--queue-type", "quorum"] for protocol, uri in uris.items()}


def bench(options: list[str]) -> float:
    """The messages per second that were both confirmed and delivered. Fails if one is lost, duplicated or reordered."""
    report = json.loads(subprocess.check_output([WARREN, "bench", "--json", "--queue-prefix", next(QUEUES), *options]))
    if report["refused"] or report["confirmed"] != report["attempted"] or not report["delivered"]:
        sys.exit(f"the load {options} was not confirmed and delivered: {report}")
    return min(report["confirm_rate"], report["deliver_rate"])


def show(rates: dict[tuple[int, str, str], float]) -> None:
    print("| Messages per second | Warren | Of its 0-9-1 rate | RabbitMQ 4.2, quorum | Ratio | Artemis, one node | Ratio |")
    print("| --- | ---: | ---: | ---: | ---: | ---: | ---: |")
    for size, protocol in itertools.product(SIZES, PROTOCOLS):
        own = rates[size, protocol, "Warren"]
        cells = [f"{PROTOCOLS[protocol]}, {SIZES[size]}", f"{own:,.0f}", f"{own / rates[size, 'amqp091', 'Warren']:.0%}"]
        for rival in ("RabbitMQ", "Artemis"):
            rate = rates.get((size, protocol, rival))
            cells += ["–" if rate is None else f"{rate:,.0f}", f"{own / rate:.1f}×" if rate else "–"]
        print(f"| {' | '.join(cells)} |")


def main() -> None:
    parser = argparse.ArgumentParser(description=__doc__)
    parser.add_argument("rabbitmq_amqp")
    parser.add_argument("rabbitmq_stomp")
    parser.add_argument("--rounds", type=int, default=3)
    parser.add_argument("--duration", default="4s")
    parser.add_argument("--warm-up", default="2s")
    parser.add_argument("--rate", help="limits the messages per second, to check the setup")
    given = parser.parse_args()
    common = ["--duration", given.duration, "--warm-up", given.warm_up, *(["--rate", given.rate] if given.rate else [])]
    results = collections.defaultdict(list)
    with Cluster('stomp.listen="127.0.0.1:0"') as cluster, artemis(("-Xmx2g",)) as artemis_port:
        node = cluster.nodes[0]
        uri = "{}://guest:guest@127.0.0.1:{}".format
        brokers = {
            "Warren": replicated(uri("amqp", node.port), uri("stomp", node.listener("stomp"))),
            "RabbitMQ": replicated(given.rabbitmq_amqp, given.rabbitmq_stomp),
            "Artemis": {protocol: ["--uri", uri(scheme, artemis_port), "--predeclared"]
                        for protocol, scheme in (("amqp10", "amqp"), ("stomp", "stomp"))},
        }
        for _, size, (broker, protocols) in itertools.product(range(given.rounds), SIZES, brokers.items()):
            for protocol, options in protocols.items():
                rate = bench(["--protocol", protocol, "--size", str(size), *options, *common])
                print(f"{broker}, {PROTOCOLS[protocol]}, {SIZES[size]}: {rate:,.0f}/s", file=sys.stderr, flush=True)
                results[size, protocol, broker].append(rate)
    show({key: statistics.median(rates) for key, rates in results.items()})


if __name__ == "__main__":
    main()
