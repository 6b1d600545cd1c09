"""The quantities that must not grow from round to round, each with the noise that it may have."""

import collections
import json
import os
import pathlib
import re
from typing import NamedTuple

from tests.support.cluster import Node
from tests.support.processes import cpu_seconds

KIB = 1 << 10
MIB = 1 << 20
# A table of Raft's state that has no snapshot is smaller than this.
MIN_SNAPSHOT_BYTES = 512


class Measure(NamedTuple):
    """A value may exceed that of an earlier round by the sum of three allowances."""

    value: int
    fixed: int = 0
    # Storage and allocators free dead data in batches, whose size follows the load.
    per_object: float = 0
    # A fraction of the earlier value.
    relative: float = 0

    def exceeds(self, earlier: int, objects_per_round: int) -> bool:
        return self.value > earlier + self.fixed + self.per_object * objects_per_round + self.relative * earlier


Measures = dict[str, Measure]

# The gauges that describe the live state, with their allowances. Their labels name the workload's virtual host, and the queue.
GAUGES = {
    # Retention spares the newest messages of a stream, and each failover adds an entry. In a compacted stream, the entries of
    # the remaining messages and those after the last one keep their records, such as one per producer of a wave. Their size
    # depends on how the wave was batched, and differs by up to 40 KB between rounds.
    "warren_queue_bytes": 48 * KIB,
    "warren_queue_messages_unacked": 0,
    "warren_queue_message_groups": 0,
    "warren_stream_table_rows": 0,
    "warren_consumer_group_stored_offsets": 0,
    "warren_messages_deferred": 0,
    "warren_mqtt_sessions": 0,
    "warren_mqtt_session_bytes": 0,
    "warren_mqtt_retained_messages": 0,
    "warren_mqtt_retained_bytes": 0,
    "warren_mqtt_direct_subscriptions": 0,
    "warren_connections": 0,
    "warren_channels": 0,
    "rabbitmq_consumers": 0,
    "warren_links_up": 0,
    "warren_queue_copies": 0,
    "warren_cluster_queues": 0,
    "warren_cluster_exchanges": 0,
    "warren_cluster_bindings": 0,
    "warren_memory_budget_used_bytes": 64 * KIB,
    "warren_memory_spilled_bytes": 0,
    "warren_memory_spooled_bytes": 0,
    "warren_incidents": 0,
}


def live_state(nodes: list[Node]) -> Measures:
    """The gauges of the whole cluster, and the number of series with a virtual host."""
    sums: collections.Counter[str] = collections.Counter()
    for node in nodes:
        for line in node.text("/metrics").splitlines():
            series, _, value = line.rpartition(" ")
            if series.partition("{")[0] in GAUGES:
                sums[series] += int(float(value))
    measures = {series: Measure(value, GAUGES[series.partition("{")[0]]) for series, value in sums.items()}
    # The caches hold what was read last, up to their part of the budget.
    measures.pop('warren_memory_budget_used_bytes{purpose="caches"}', None)
    for kind, definitions in nodes[0].get("/api/definitions").items():
        if isinstance(definitions, list):
            measures[f"definitions: {kind}"] = Measure(len(definitions))
    return measures


def heap_bytes(node: Node) -> int:
    """The resident memory of jemalloc, which holds everything but RocksDB's memory. That is bounded, but fills over many rounds.

    With MALLOC_ARENA_MAX=1, only jemalloc maps memory with MAP_NORESERVE, which has the flag `nr`.
    """
    mappings = re.findall(r"^Anonymous: +(\d+) kB.*?^VmFlags:(.*?)$", pathlib.Path(f"/proc/{node.pid}/smaps").read_text(), re.MULTILINE | re.DOTALL)
    total = sum(int(size) * KIB for size, flags in mappings if "nr" in flags.split())
    assert total > MIB, f"the heap of {node.name} is not recognizable"
    return total


def processes(nodes: list[Node]) -> Measures:
    """The resources of nodes that have run since the first round."""
    count = lambda directory: sum(len(os.listdir(f"/proc/{node.pid}/{directory}")) for node in nodes)
    series = {line.rpartition(" ")[0] for node in nodes for line in node.text("/metrics").splitlines()}
    # Bounded buffers fill during the rounds, such as each queue's samples for charts and the names of closed connections.
    buffers = 3 * MIB + 128 * KIB * len(nodes[0].get("/api/queues?columns=name"))
    return {
        "memory: heap bytes": Measure(sum(map(heap_bytes, nodes)), buffers, per_object=64),
        # RocksDB's tables are open too.
        "files: open descriptors": Measure(count("fd"), 24),
        "threads": Measure(count("task"), 16),
        "metric series": Measure(len(series), 20),
    }


def disk(node: Node) -> Measures:
    """The data directory of a node that has just started, and has therefore moved its write-ahead log into tables."""
    data = node.directory / "data"
    files = {path.relative_to(data): path.stat().st_size for path in data.rglob("*") if path.is_file()}
    tables = [size for path, size in files.items() if path.suffix == ".sst"]
    others = [size for path, size in files.items() if path.parts[0] not in ("db", "segments")]
    return {
        "disk: table bytes": Measure(sum(tables), 128 * KIB, per_object=64),
        "disk: other bytes": Measure(sum(others), 16 * KIB),
        # Each of five column families has up to four tables before a compaction. RocksDB also keeps four files of its log.
        "files: database": Measure(sum(path.parts[0] == "db" for path in files), 24),
        "files: segments": Measure(sum(path.parts[0] == "segments" for path in files), 1),
        "files: others": Measure(len(others), 1),
    }


def catalog(node: Node) -> Measures:
    """The size of the last snapshot that a node has moved into a table, at the latest at its start. RocksDB logs the size of each table."""
    logs = "".join(path.read_text(errors="replace") for path in (node.directory / "data/db").glob("LOG*"))
    events = sorted(map(json.loads, re.findall(r'EVENT_LOG_v1 (\{.*"table_file_creation".*\})', logs)), key=lambda it: it["time_micros"])
    sizes = [event["table_properties"]["raw_value_size"] for event in events if event["cf_name"] == "raft-state"]
    snapshots = [size for size in sizes if size >= MIN_SNAPSHOT_BYTES]
    assert snapshots, f"{node.name} has stored no snapshot of the catalog"
    # Each start and each election adds a few bytes, up to a limit.
    return {"catalog: snapshot bytes": Measure(snapshots[-1], KIB)}


def start(node: Node) -> Measures:
    """The work of a node that has just become ready. Unlike the elapsed time, it depends little on the machine's load."""
    read = re.search(r"rchar: (\d+)", pathlib.Path(f"/proc/{node.pid}/io").read_text())[1]
    return {
        "start: CPU milliseconds": Measure(round(1000 * cpu_seconds([node.pid])), 300, relative=0.5),
        "start: bytes read": Measure(int(read), 512 * KIB, per_object=128),
    }
