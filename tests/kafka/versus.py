"""Benchmarks three nodes of Warren and three of Apache Kafka with Kafka's own performance tools, one after the other.

Each case has its own topic with three replicas. Producers are idempotent and use acks=all, and Warren syncs every
acknowledged batch on all replicas. The records that a producer has written are then fetched from the start. The latency
is that of single records from the producer to the consumer, also on a topic whose partitions are mostly idle."""

import argparse
import re
import subprocess
import sys

from confluent_kafka.admin import NewTopic
from tests.kafka.apache import ApacheKafka
from tests.kafka.harness import KafkaCluster, java
from tests.support.cluster import TIMEOUT, eventually
from tests.support.processes import cpu_seconds, resident_bytes

CLIENT_JVM = ("-Xmx512M", "-XX:+UseSerialGC")
# The record size in bytes, and the number of records at a scale of 1.
SIZES = {100: 3_000_000, 1024: 400_000}
WARM_UP = 1
# The numbers of partitions for the latency, and the number of records at a scale of 1.
LATENCY_PARTITIONS = (1, 100)
LATENCY_RECORDS = 10_000
FLUSH = {"flush.messages": "1"}


def resident_mib(pids: list[int]) -> float:
    return resident_bytes(pids) / 2**20


class Bench:
    """Measures one broker. Results map a row of the table to its value."""

    def __init__(self, name: str, cluster, pids: list[int], options: argparse.Namespace):
        self.name = name
        self.cluster = cluster
        self.pids = pids
        self.options = options
        self.topics = 0

    def tool(self, name: str, *arguments, lines: int = 1) -> tuple[str, float]:
        """The last lines of the tool's output, and the CPU time that the brokers have used meanwhile."""
        before = cpu_seconds(self.pids)
        command = java(f"org.apache.kafka.tools.{name}", *arguments, options=CLIENT_JVM)
        output = subprocess.run(command, check=True, stdout=subprocess.PIPE, text=True, timeout=300).stdout
        line = " ".join(output.strip().splitlines()[-lines:])
        print(f"{self.name}: {line}", file=sys.stderr)
        return line, cpu_seconds(self.pids) - before

    def create(self, config: dict, partition_count: int) -> str:
        self.topics += 1
        topic = f"bench-{self.topics}"
        admin = self.cluster.admin
        wanted = NewTopic(topic, partition_count, 3, config={"min.insync.replicas": "2"} | config)
        admin.create_topics([wanted])[topic].result()
        partitions = lambda: admin.list_topics(topic, TIMEOUT).topics[topic].partitions.values()
        eventually("in sync", lambda: {len(it.isrs) for it in partitions()} == {3})
        return topic

    def case(self, size: int, records: int, config: dict, fetches: bool) -> dict:
        topic = self.create(config, self.options.partitions)
        label = f"{size} B"
        line, cpu = self.tool("ProducerPerformance", "--topic", topic, "--num-records", records, "--record-size", size,
                              "--throughput", -1, "--producer-props", f"bootstrap.servers={self.cluster.bootstrap}",
                              "acks=all", *self.options.producer)
        sent, rate = re.match(r"(\d+) records sent, ([\d.]+) records/sec", line).groups()
        assert int(sent) == records, line
        results = {f"Produce {label}, records/s": float(rate),
                   f"Produce {label}, broker CPU µs/record": cpu / records * 1e6}
        if fetches:
            line, cpu = self.tool("ConsumerPerformance", "--topic", topic, "--messages", records, "--timeout", 60_000,
                                  "--bootstrap-server", self.cluster.bootstrap)
            columns = line.split(", ")
            assert int(columns[4]) == records, line
            # This column leaves out the time to join the group.
            results |= {f"Fetch {label}, records/s": float(columns[9]),
                        f"Fetch {label}, broker CPU µs/record": cpu / records * 1e6}
        results["Memory of three nodes, MiB"] = resident_mib(self.pids)
        self.cluster.admin.delete_topics([topic])[topic].result()
        return results

    def latency(self, config: dict, partitions: int) -> dict:
        """The tool prints its percentiles in whole milliseconds, rounded down."""
        topic = self.create(config, partitions)
        records = max(int(LATENCY_RECORDS * self.options.scale), 1)
        line, cpu = self.tool("EndToEndLatency", self.cluster.bootstrap, topic, records, "all", 100, lines=2)
        mean, median, tail = map(float, re.search(r"Avg latency: ([\d.]+) ms.*50th = (\d+), 99th = (\d+)", line).groups())
        self.cluster.admin.delete_topics([topic])[topic].result()
        label = f"End to end, {partitions} partition{'s' * (partitions > 1)}"
        return {f"{label}, mean ms": mean, f"{label}, median ms": median, f"{label}, 99th percentile ms": tail,
                f"{label}, broker CPU µs/record": cpu / records * 1e6}

    def run(self, config: dict, scale: float = 1, fetches: bool = True) -> dict:
        """The memory is the highest that was seen after a case."""
        results = {}
        memory = "Memory of three nodes, MiB"
        for size, records in SIZES.items() if not self.options.only_latency else ():
            case = self.case(size, max(int(records * scale * self.options.scale), 1), config, fetches)
            results |= case | {memory: max(case[memory], results.pop(memory, 0))}
        results = dict(sorted(results.items(), key=lambda row: ("CPU" in row[0], row[0] == memory, "Fetch" in row[0])))
        for partitions in LATENCY_PARTITIONS:
            results |= self.latency(config, partitions)
        return results

    def warm_up(self) -> None:
        """Lets a JVM compile its paths for both directions."""
        if self.options.only_latency:
            self.latency({}, 1)
        else:
            self.case(100, max(int(SIZES[100] * WARM_UP * self.options.scale), 1), {}, True)


def main() -> None:
    parser = argparse.ArgumentParser(description=__doc__)
    parser.add_argument("--scale", type=float, default=1, help="multiplies the numbers of records")
    parser.add_argument("--partitions", type=int, default=1)
    parser.add_argument("--producer", nargs="*", default=[], help="producer properties, such as batch.size=131072")
    parser.add_argument("--only-warren", action="store_true")
    parser.add_argument("--only-latency", action="store_true")
    options = parser.parse_args()
    with KafkaCluster() as cluster:
        bench = Bench("Warren", cluster, [node.pid for node in cluster.nodes], options)
        bench.warm_up()
        warren = bench.run({})
        default = {}
        flushed = {}
    if not options.only_warren:
        with ApacheKafka("log.segment.delete.delay.ms=0") as kafka:
            bench = Bench("Kafka", kafka, [process.pid for process in kafka.processes], options)
            bench.warm_up()
            default = bench.run({})
            flushed = bench.run(FLUSH, scale=0.5, fetches=False)
    number = lambda value: f"{value:,.0f}" if value >= 100 else f"{value:.2f}"
    print("| | Warren | Kafka | Warren ÷ Kafka | Kafka, `flush.messages=1` | Warren ÷ Kafka |")
    print("| --- |" + " ---: |" * 5)
    for row, value in warren.items():
        rivals = [f"{number(it[row])} | {value / it[row]:.2f}" if it.get(row) else "– | –" for it in (default, flushed)]
        print(f"| {row} | {number(value)} | {' | '.join(rivals)} |")


if __name__ == "__main__":
    main()
