//! The bytes in each part of a log, on which retention and compaction base their decisions.

use std::ops::Range;

use warren_types::{Index, Offset};

use super::Log;
use crate::notes::Note;
use crate::ranges::RangeSet;
use crate::record::{Entry, Record};

/// A part of the log between two marks.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) struct Section {
    /// Its last entry.
    pub(crate) last: Index,
    pub(crate) offsets: Range<u64>,
    pub(crate) bytes: u64,
}

impl Section {
    /// Estimates how many of the section's bytes belong to the messages in `live`.
    pub(crate) fn share(&self, live: &RangeSet) -> u64 {
        let within = |range: Range<u64>| range.end.min(self.offsets.end).saturating_sub(range.start);
        let here = live.iter_from(self.offsets.start).take_while(|range| range.start < self.offsets.end);
        let messages: u64 = here.map(within).sum();
        let share = u128::from(self.bytes) * u128::from(messages);
        // No more than `bytes`, which is a u64.
        (share / u128::from((self.offsets.end - self.offsets.start).max(1))) as u64
    }
}

impl Log {
    /// The log in parts, beginning with the part that holds the offset. For each part: its first
    /// offset, the bytes of log from there to the end, and the time of its first entry.
    pub(crate) fn parts(&self, from: Offset) -> impl Iterator<Item = (Offset, u64, u64)> {
        self.marks.marks.range(self.part_of(from)..).map(|mark| (mark.offset, self.bytes - mark.bytes, mark.time))
    }

    /// Like [`Self::parts`], but with the times of [`crate::marks::Marks::dates`].
    pub(crate) fn dated_parts(&self, from: Offset, wall: u64) -> impl Iterator<Item = (Offset, u64, u64)> {
        let dates = self.marks.dates(self.part_of(from), wall);
        self.parts(from).zip(dates).map(|((offset, bytes, _), time)| (offset, bytes, time))
    }

    /// The number of the mark that begins the part with this offset.
    fn part_of(&self, offset: Offset) -> usize {
        self.marks.marks.partition_point(|mark| mark.offset <= offset).saturating_sub(1)
    }

    /// Approximately how many bytes of applied entries the log holds.
    pub(crate) fn span(&self) -> u64 {
        self.marks.marks.front().map_or(0, |mark| self.applied_bytes.saturating_sub(mark.bytes))
    }

    /// Estimates the bytes of the entries from `first` to the last applied one, by interpolation between two marks.
    pub(crate) fn bytes_from(&self, first: Index, applied: Index) -> u64 {
        let marks = &self.marks.marks;
        let nth = marks.partition_point(|mark| mark.index <= first);
        let Some(before) = nth.checked_sub(1).map(|nth| marks[nth]) else { return self.span() };
        let after = marks.get(nth).filter(|mark| mark.index <= applied);
        let (end, bytes) = after.map_or((applied.next(), self.applied_bytes), |mark| (mark.index, mark.bytes));
        let mean = bytes.saturating_sub(before.bytes) / end.0.saturating_sub(before.index.0).max(1);
        self.applied_bytes.saturating_sub(bytes) + mean * end.0.saturating_sub(first.0)
    }

    /// The sections of the log from this entry, or a little before it, to the last applied one.
    /// Sections begin at marks, and so at entries with messages.
    pub(crate) fn sections(&self, from: Index, applied: Index, end: Offset) -> impl Iterator<Item = Section> {
        let marks = &self.marks.marks;
        let first = marks.partition_point(|mark| mark.index <= from).saturating_sub(1);
        let behind = marks.partition_point(|mark| mark.index <= applied).max(first);
        let bytes = self.applied_bytes;
        (first..behind).map(move |nth| {
            let mark = marks[nth];
            let next = if nth + 1 < behind { marks.get(nth + 1) } else { None };
            let (last, offset, bytes) =
                next.map_or((applied, end, bytes), |next| (next.index.before(), next.offset, next.bytes));
            let offsets = mark.offset.0..offset.0.max(mark.offset.0);
            Section { last, offsets, bytes: bytes.saturating_sub(mark.bytes) }
        })
    }

    /// Subtracts the bytes that compaction saved in applied entries, which are given in ascending order.
    ///
    /// No section shrinks by more than its recorded size, because a repaired entry (§5.4) may be larger than the one
    /// that was counted.
    pub(crate) fn shrink(&mut self, saved: &[(Index, u64)]) {
        let mut before = saved.iter().peekable();
        let mut less = 0;
        let mut counted = 0;
        for mark in &mut self.marks.marks {
            let mut here = 0;
            while let Some((_, bytes)) = before.next_if(|(index, _)| *index < mark.index) {
                here += bytes;
            }
            less += here.min(mark.bytes - counted);
            counted = mark.bytes;
            mark.bytes -= less;
        }
        let here = before.map(|(_, bytes)| bytes).sum::<u64>();
        less += here.min(self.applied_bytes.saturating_sub(counted));
        let pending = self.pending.iter_mut().map(|pending| &mut pending.end);
        for bytes in pending.chain([&mut self.bytes, &mut self.applied_bytes]) {
            *bytes = bytes.saturating_sub(less);
        }
    }
}

/// The bytes of an entry that count towards the size of the log. Bytes caused by archiving, or by readers that store or
/// query positions, are excluded; otherwise they could push a stream over its size limit and so remove messages.
pub(crate) fn counted_size(entry: &Entry, size: usize) -> u64 {
    if entry.is_merged() {
        return 0;
    }
    let mut positions = 0;
    let mut has_others = entry.messages > 0 || entry.records.is_empty();
    for record in &entry.records {
        match record {
            Record::Note(note @ (Note::Position { .. } | Note::Archive(_))) => positions += note.weight(),
            Record::Watermark(Offset(0)) | Record::Note(Note::MaxTimestamp(_) | Note::Counters(_)) => {}
            _ => has_others = true,
        }
    }
    if has_others { size.saturating_sub(positions) as u64 } else { 0 }
}
