"""The history of a drill, and the check of what Kafka's clients are promised. Every value is written once."""

import collections
import dataclasses
import enum
from typing import NamedTuple


class Record(NamedTuple):
    topic: str
    partition: int
    offset: int | None
    value: str


class Outcome(enum.Enum):
    COMMITTED = "the commit succeeded"
    ABORTED = "no commit was requested"
    UNKNOWN = "the commit failed or was not answered"


@dataclasses.dataclass
class Transaction:
    values: list[str]
    outcome: Outcome = Outcome.ABORTED


@dataclasses.dataclass
class History:
    # Records outside of transactions, with the offsets that their producers reported.
    acknowledged: list[Record] = dataclasses.field(default_factory=list)
    # The values whose success librdkafka has inferred from the acknowledgement of a later batch. Only they may lack an offset.
    inferred: set[str] = dataclasses.field(default_factory=set)
    transactions: list[Transaction] = dataclasses.field(default_factory=list)
    # By reader: all that it has read in order, from the beginning and with read_committed.
    reads: dict[str, list[Record]] = dataclasses.field(default_factory=dict)
    # All committed records after the faults.
    final: list[Record] = dataclasses.field(default_factory=list)
    # By topic: the topic that was copied to it exactly once.
    copies: dict[str, str] = dataclasses.field(default_factory=dict)


def by_partition(records: list[Record]) -> dict[tuple[str, int], list[Record]]:
    found = collections.defaultdict(list)
    for record in records:
        found[record.topic, record.partition].append(record)
    return found


def check(history: History) -> dict[str, list]:
    """The violations by kind; empty if there are none."""
    found = collections.defaultdict(list)
    read = [*history.final, *(record for records in history.reads.values() for record in records)]
    final = collections.Counter((record.topic, record.value) for record in history.final)
    final_values = {value for _, value in final}

    found["lost"] = [record for record in history.acknowledged if (record.topic, record.value) not in final]
    found["acknowledgement without an offset"] = [
        record for record in history.acknowledged if record.offset is None and record.value not in history.inferred]
    found["duplicate"] = [key for key, count in final.items() if count > 1]
    values = collections.defaultdict(set)
    offsets = collections.defaultdict(set)
    for record in read + [record for record in history.acknowledged if record.offset is not None]:
        values[record[:3]].add(record.value)
        offsets[record.topic, record.value].add(record[1:3])
    found["offset with two values"] = [item for item in values.items() if len(item[1]) > 1]
    found["value at two offsets"] = [item for item in offsets.items() if len(item[1]) > 1]

    read_values = {record.value for record in read}
    for transaction in history.transactions:
        stored = [value in final_values for value in transaction.values]
        if transaction.outcome is Outcome.ABORTED:
            found["aborted read"] += read_values.intersection(transaction.values)
        elif transaction.outcome is Outcome.COMMITTED and not all(stored):
            found["lost"].append(transaction)
        elif any(stored) and not all(stored):
            found["torn transaction"].append(transaction)

    logs = by_partition(history.final)
    for reader, records in history.reads.items():
        for partition, seen in by_partition(records).items():
            if seen != logs[partition][:len(seen)]:
                found["read that is no prefix of the log"].append((reader, partition))

    for copy, source in history.copies.items():
        wanted, copied = ({value for topic, value in final if topic == name} for name in (source, copy))
        found["incomplete copy"] += sorted(wanted ^ copied)
    return {kind: cases for kind, cases in found.items() if cases}
