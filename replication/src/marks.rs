//! A sparse map from offsets, bytes and times to log entries. Its size is bounded, however long the
//! log is.

use std::collections::VecDeque;

use bytes::BytesMut;
use serde::{Deserialize, Serialize};
use warren_types::{Index, Offset, is_ahead};

use crate::codec::{Malformed, Reader, Writer};

/// The maximum number of marks. When there are more, every other one is dropped.
pub(crate) const MAX_MARKS: usize = 2048;

/// A sampled entry. Only entries with messages are sampled.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Hash, Serialize, Deserialize)]
pub(crate) struct Mark {
    /// The offset of the entry's first message.
    pub(crate) offset: Offset,
    pub(crate) index: Index,
    /// The bytes of log before the entry.
    pub(crate) bytes: u64,
    /// The time of the entry.
    pub(crate) time: u64,
}

/// A sparse map from offsets, bytes and times to entries, ascending in each of them. Only a clock error sets the
/// times back (§6.12).
#[derive(Clone, Debug, PartialEq, Eq, Hash, Serialize, Deserialize)]
pub(crate) struct Marks {
    pub(crate) marks: VecDeque<Mark>,
    /// The minimum distance between two marks, in entries.
    stride: u64,
}

impl Default for Marks {
    fn default() -> Self {
        Self { marks: VecDeque::new(), stride: 1 }
    }
}

impl Marks {
    pub(crate) fn push(&mut self, mark: Mark) {
        if self.marks.back().is_some_and(|last| mark.index.0 < last.index.0 + self.stride) {
            return;
        }
        self.marks.push_back(mark);
        if self.marks.len() > MAX_MARKS {
            self.stride *= 2;
            let mut nth = 0;
            self.marks.retain(|_| {
                nth += 1;
                nth % 2 == 1
            });
        }
    }

    pub(crate) fn truncate(&mut self, from: Index) {
        while self.marks.back().is_some_and(|mark| mark.index >= from) {
            self.marks.pop_back();
        }
    }

    /// Ascending times for the marks from the nth on, which overstate no age at this reading of the wall clock.
    ///
    /// A mark from the future is at least as old as the next one that is not, so it gets that time. The marks themselves
    /// keep their times, because it may be the wall clock that is wrong.
    pub(crate) fn dates(&self, nth: usize, wall: u64) -> impl Iterator<Item = u64> {
        let mut date = 0;
        let mut credible = nth;
        self.marks.range(nth..).zip(nth..).map(move |(mark, nth)| {
            credible = credible.max(nth);
            while self.marks.get(credible).is_some_and(|mark| is_ahead(mark.time, wall)) {
                credible += 1;
            }
            date = self.marks.get(credible).unwrap_or(mark).time.max(date);
            date
        })
    }

    /// The last mark at or before the offset.
    pub(crate) fn locate(&self, offset: Offset) -> Option<Mark> {
        let after = self.marks.partition_point(|mark| mark.offset <= offset);
        self.marks.get(after.checked_sub(1)?).copied()
    }

    /// The last mark at or before the offset whose index is at most `limit + 1`.
    pub(crate) fn release_point(&self, offset: Offset, limit: Index) -> Option<Mark> {
        let after = self.marks.partition_point(|mark| mark.offset <= offset && mark.index <= limit.next());
        self.marks.get(after.checked_sub(1)?).copied()
    }

    /// Drops the marks of released entries. The stride is reset when no mark is left.
    pub(crate) fn release(&mut self, through: Index) {
        while self.marks.front().is_some_and(|mark| mark.index <= through) {
            self.marks.pop_front();
        }
        if self.marks.is_empty() {
            self.stride = 1;
        }
    }

    /// A copy without the marks of entries after this index.
    pub(crate) fn up_to(&self, index: Index) -> Self {
        let mut marks = self.clone();
        marks.truncate(index.next());
        marks
    }

    /// The bytes of log before the last mark's entry.
    pub(crate) fn last_bytes(&self) -> u64 {
        self.marks.back().map_or(0, |mark| mark.bytes)
    }

    pub(crate) fn encode(&self, out: &mut BytesMut) {
        out.put_varint(self.stride);
        out.put_varint(self.marks.len() as u64);
        let mut before = Mark::default();
        for mark in &self.marks {
            out.put_varint(mark.offset.0 - before.offset.0);
            out.put_varint(mark.index.0 - before.index.0);
            out.put_varint(mark.bytes - before.bytes);
            // The format has only ascending times. A later one merely keeps messages for longer.
            let time = mark.time.max(before.time);
            out.put_varint(time - before.time);
            before = Mark { time, ..*mark };
        }
    }

    pub(crate) fn decode(from: &mut Reader<'_>) -> Result<Self, Malformed> {
        let mut marks = Self { marks: VecDeque::new(), stride: from.varint()?.max(1) };
        let mut at = Mark::default();
        let add = |from: &mut Reader<'_>, to: u64| -> Result<u64, Malformed> {
            to.checked_add(from.varint()?).ok_or(Malformed("mark overflows"))
        };
        for _ in 0..from.count(4)? {
            at.offset = Offset(add(from, at.offset.0)?);
            at.index = Index(add(from, at.index.0)?);
            at.bytes = add(from, at.bytes)?;
            at.time = add(from, at.time)?;
            marks.marks.push_back(at);
        }
        Ok(marks)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const HOUR: u64 = 3_600_000;

    fn marks(hours: &[u64]) -> Marks {
        let mut marks = Marks::default();
        for (nth, hour) in (1..).zip(hours) {
            marks.push(Mark { offset: Offset(nth), index: Index(nth), bytes: nth, time: hour * HOUR });
        }
        marks
    }

    fn hours(marks: &Marks, nth: usize, now: u64) -> Vec<u64> {
        marks.dates(nth, now * HOUR).map(|date| date / HOUR).collect()
    }

    #[test]
    fn marks_from_the_future_are_as_old_as_the_next_one() {
        let marks = marks(&[1, 90, 91, 3, 4, 92]);
        assert_eq!(hours(&marks, 0, 5), [1, 3, 3, 3, 4, 92]);
        assert_eq!(hours(&marks, 2, 5), [3, 3, 4, 92]);
    }

    #[test]
    fn a_clock_that_was_behind_ages_no_earlier_mark() {
        let marks = marks(&[50, 51, 2, 3]);
        assert_eq!(hours(&marks, 0, 3), [2, 2, 2, 3], "during the error");
        assert_eq!(hours(&marks, 0, 53), [50, 51, 51, 51], "after its correction");
    }

    #[test]
    fn a_checkpoint_has_ascending_times() {
        let mut out = BytesMut::new();
        marks(&[1, 90, 3, 91]).encode(&mut out);
        assert_eq!(Marks::decode(&mut Reader::new(&out)).ok(), Some(marks(&[1, 90, 90, 91])));
    }
}
