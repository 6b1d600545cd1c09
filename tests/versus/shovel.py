"""How fast a shovel moves 1 KiB messages from one durable, mirrored queue of a broker
to another, beside a consumer and a publisher that do the same (`warren bench
--move`): for both a message leaves the one queue when the other has confirmed it.
Warren and RabbitMQ in turn; medians of several rounds. shovel.sh starts RabbitMQ.
"""

import argparse
import collections
import contextlib
import json
import statistics
import subprocess
import time

import pika
from tests.support.cluster import WARREN, Cluster

# Mirrored by the policy that RabbitMQ is given. `warren bench` numbers its queues.
PREFIX = "mirrored-from"
TARGET = "mirrored-to"
SOURCE = f"{PREFIX}-0"
PREFETCH = 1000
SHOVEL = json.dumps({
    "src-uri": "amqp://", "src-queue": SOURCE, "src-prefetch-count": PREFETCH,
    "dest-uri": "amqp://", "dest-queue": TARGET, "ack-mode": "on-confirm",
})
TIMEOUT = 120
POLL_INTERVAL = 0.01


class Broker:
    """A broker under test, with its number of messages. `shovel` creates its shovel, and `no_shovel` deletes it."""

    def __init__(self, warren: str, name: str, uri: str, messages: int, shovel: list[str], no_shovel: list[str]):
        self.warren = warren
        self.name = name
        self.uri = uri
        self.messages = messages
        self.set_up = shovel
        self.take_down = no_shovel

    def bench(self, *options: str) -> list[str]:
        return [self.warren, "bench", "--uri", self.uri, "--json", "--messages", str(self.messages), *options]

    def moves(self, mover) -> float:
        """The messages moved per second while the context `mover` is active."""
        fill = self.bench("--queue-prefix", PREFIX, "--consumers", "0", "--keep", "--size", "1024")
        subprocess.run(fill, check=True, stdout=subprocess.DEVNULL)
        with pika.BlockingConnection(pika.URLParameters(self.uri)) as connection:
            channel = connection.channel()
            channel.queue_declare(TARGET, durable=True)
            channel.queue_purge(TARGET)
            deadline = time.monotonic() + TIMEOUT

            def length(queue: str) -> int:
                if time.monotonic() > deadline:
                    raise TimeoutError(f"{self.name}: not all messages were moved in {TIMEOUT} s")
                return channel.queue_declare(queue, passive=True).method.message_count

            with mover:
                # From the first messages on: setting up is not moving.
                while not (first := length(TARGET)):
                    time.sleep(POLL_INTERVAL)
                began = time.monotonic()
                while length(TARGET) < self.messages:
                    time.sleep(POLL_INTERVAL)
                return (self.messages - first) / (time.monotonic() - began)

    @contextlib.contextmanager
    def plain(self):
        """A consumer and a publisher."""
        with subprocess.Popen(self.bench("--move", f"{SOURCE}={TARGET}", "--prefetch", str(PREFETCH)),
                              stdout=subprocess.DEVNULL) as process:
            yield
            process.wait(TIMEOUT)
        if process.returncode:
            raise RuntimeError(f"{self.name}: the mover failed")

    @contextlib.contextmanager
    def shovel(self):
        """The broker's own."""
        subprocess.run(self.set_up, check=True, stdout=subprocess.DEVNULL)
        yield
        subprocess.run(self.take_down, check=True, stdout=subprocess.DEVNULL)


def compare(cluster: Cluster, options: argparse.Namespace) -> None:
    """Measures and prints."""
    parameters = [WARREN, "parameters"]
    ctl = options.rabbitmqctl
    which = ["shovel", "speed"]
    node = ["--node", cluster.nodes[0].http]
    brokers = [
        Broker(WARREN, "Warren", cluster.nodes[0].uri, 400_000,
               [*parameters, "set", *which, SHOVEL, *node], [*parameters, "clear", *which, *node]),
        Broker(WARREN, "RabbitMQ", options.rabbitmq, 20_000,
               [ctl, "set_parameter", *which, SHOVEL], [ctl, "clear_parameter", *which]),
    ]
    rates = collections.defaultdict(list)
    for number in range(1, options.rounds + 1):
        for broker in brokers:
            for way in ("plain", "shovel"):
                rate = broker.moves(getattr(broker, way)())
                rates[broker.name, way].append(rate)
                print(f"round {number} of {options.rounds}: {broker.name}, {way}: {rate:,.0f}/s", flush=True)
    medians = {key: statistics.median(found) for key, found in rates.items()}
    print("\nthree nodes, 1 KiB persistent, from queue to queue, at most 1,000 in flight; messages per second, medians")
    row = "{:<10} {:>24} {:>10} {:>16}".format
    print(row("", "consumer and publisher", "shovel", "shovel / plain"))
    for broker in brokers:
        plain = medians[broker.name, "plain"]
        shovel = medians[broker.name, "shovel"]
        print(row(broker.name, f"{plain:,.0f}", f"{shovel:,.0f}", f"{shovel / plain:.0%}"))
    print(f"Warren's shovel against RabbitMQ's: {medians['Warren', 'shovel'] / medians['RabbitMQ', 'shovel']:.1f} times")


def main() -> None:
    parser = argparse.ArgumentParser(description=__doc__, formatter_class=argparse.RawDescriptionHelpFormatter)
    parser.add_argument("--rabbitmq", required=True, help="RabbitMQ's AMQP URI")
    parser.add_argument("--rabbitmqctl", required=True, help="and its rabbitmqctl")
    parser.add_argument("--rounds", type=int, default=3)
    options = parser.parse_args()
    with Cluster() as cluster:
        compare(cluster, options)


if __name__ == "__main__":
    main()
