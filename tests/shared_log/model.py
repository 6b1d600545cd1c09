"""The required contents of a stream, and the rules for correct reads."""

import dataclasses
from typing import NamedTuple


class Record(NamedTuple):
    """A value of None is a tombstone. `color` is the filter value."""

    key: str | None
    value: bytes | None
    color: str | None = None


class Filter(NamedTuple):
    colors: tuple[str, ...]
    unfiltered: bool

    def accepts(self, record: Record) -> bool:
        return record.color in self.colors if record.color else self.unfiltered


class Read(NamedTuple):
    """`start` is first, last, next, offset or time. `at` is the offset, or the time in seconds since 1970."""

    start: str
    at: int | None = None
    filter: Filter | None = None


@dataclasses.dataclass
class Model:
    is_compacted: bool
    # The committed records by offset, and those of the open transaction.
    records: dict[int, Record] = dataclasses.field(default_factory=dict)
    pending: dict[int, Record] = dataclasses.field(default_factory=dict)
    # For each offset, where its batch can begin at the earliest.
    batches: dict[int, int] = dataclasses.field(default_factory=dict)
    start: int = 0
    end: int = 0
    # The end of the stream at some whole seconds.
    times: dict[int, int] = dataclasses.field(default_factory=lambda: {1: 0})

    def append(self, records: list[Record], is_batch: bool, is_transactional: bool = False) -> None:
        self.batches.update({offset: self.end if is_batch else offset for offset, _ in enumerate(records, self.end)})
        (self.pending if is_transactional else self.records).update(enumerate(records, self.end))
        self.end += len(records)

    def end_transaction(self, commit: bool) -> None:
        """The marker takes one offset."""
        self.records = dict(sorted((self.records | (self.pending if commit else {})).items()))
        self.pending = {}
        self.end += 1

    @property
    def stable(self) -> int:
        return min(self.pending, default=self.end)

    def superseded(self) -> set[int]:
        """The offsets that compaction removes sooner or later."""
        keyed = {offset: it.key for offset, it in self.records.items() if self.is_compacted and it.key and offset < self.stable}
        return set(keyed) - set({key: offset for offset, key in keyed.items()}.values())

    def tombstones(self) -> set[int]:
        """The offsets that compaction removes after `x-delete-retention-ms`."""
        return {offset for offset, it in self.records.items() if self.is_compacted and it.value is None and offset + 1 < self.end}

    def positions(self, read: Read) -> list[int]:
        """The offsets at which a read may begin now. `last` depends on the batches and on the progress of compaction."""
        if read.start != "last":
            position = {"first": 0, "next": self.stable, "offset": read.at, "time": self.times.get(read.at)}[read.start]
            return [max(position, self.start)]
        positions = []
        removable = self.superseded() | self.tombstones()
        for offset in reversed(self.records):
            if self.start <= offset < self.stable:
                positions.extend(range(max(self.start, self.batches[offset]), offset + 1))
                if offset not in removable:
                    return positions
        return [*positions, self.stable]

    def fault(self, read: Read, position: int, seen: list[tuple], removed: set[int]) -> str | None:
        """Why these offsets, keys and values are not a correct read from the position. `removed` must not appear."""
        wanted = {offset: record for offset, record in self.records.items()
                  if offset >= position and offset not in removed and (not read.filter or read.filter.accepts(record))}
        offsets = [offset for offset, _, _ in seen]
        if offsets != sorted(set(offsets)):
            return f"offsets are out of order: {offsets}"
        for offset, key, value in seen:
            if offset not in wanted or wanted[offset][:2] != (key, value):
                return f"offset {offset} is {(key, value)!r:.200} instead of {wanted.get(offset)!r:.200}"
        # Retention and compaction may overtake the reader, which then sees a value but not its tombstone. A value that outlives
        # its tombstone in the log is found through `removed`.
        missing = set(wanted) - set(offsets) - self.superseded() - self.tombstones()
        lost = sorted(offset for offset in missing if offset >= self.start)
        return f"offsets {lost} are missing" if lost else None
