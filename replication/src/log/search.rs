//! Finds the entries that hold an offset or a time. The marks are sparse, so the results are approximate.

use std::ops::Range;

use warren_types::{Index, Offset, is_ahead};

use super::Log;

impl Log {
    /// The index of an entry after the base, at or before the one that holds the offset.
    pub(crate) fn locate(&self, offset: Offset) -> Index {
        self.marks.locate(offset).map_or(Index(0), |mark| mark.index).max(self.base.index.next())
    }

    /// A range of entries that contains the one with this offset, if it is in the log.
    pub(crate) fn around(&self, offset: Offset) -> Range<Index> {
        self.between(self.marks.marks.partition_point(|mark| mark.offset <= offset))
    }

    /// A range of entries that contains the last one earlier than this time, if there is one.
    pub(crate) fn around_time(&self, time: u64, wall: u64) -> Range<Index> {
        // A reader that asks for a future time may have the better clock, so no timestamp counts as wrong.
        let wall = if is_ahead(time, wall) { u64::MAX } else { wall };
        self.between(self.marks.dates(0, wall).take_while(|date| *date < time).count())
    }

    /// The entries from the mark before the nth one up to the nth mark (exclusive).
    fn between(&self, nth: usize) -> Range<Index> {
        let index = |nth: usize| self.marks.marks.get(nth).map(|mark| mark.index);
        let first = nth.checked_sub(1).and_then(index).unwrap_or_default().max(self.base.index.next());
        first..index(nth).unwrap_or(self.last.index.next()).max(first)
    }
}
