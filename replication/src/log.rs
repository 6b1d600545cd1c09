//! The core's view of the log: its base and end, the epoch of each index, a sparse map of offsets,
//! and the entries that are not applied yet. The entries themselves are in the store.

use std::collections::VecDeque;
use std::ops::Range;

use bytes::Bytes;
use serde::{Deserialize, Serialize};
use warren_types::{Epoch, Index, Offset, Position, is_ahead};

use crate::marks::{Mark, Marks};
use crate::notes::Note;
use crate::ranges::RangeSet;
use crate::record::{self, Entry, Record};

/// An entry that is not applied yet.
#[derive(Clone, Debug, PartialEq, Eq, Hash, Serialize, Deserialize)]
pub(crate) struct Pending {
    pub(crate) entry: Entry,
    pub(crate) body: Body,
    /// The size of the log in bytes up to the end of this entry.
    end: u64,
}

/// The in-memory data of an unapplied entry, besides its records.
#[derive(Clone, Debug, PartialEq, Eq, Hash, Serialize, Deserialize)]
pub(crate) enum Body {
    /// The encoded entry.
    Encoded(Bytes),
    /// Only the weights of its messages; the entry can be read from the store.
    Stored(Vec<u32>),
    /// The entry is unreadable, so its records are missing too (§5.4).
    Missing,
}

impl Pending {
    pub(crate) fn bytes(&self) -> Option<&Bytes> {
        match &self.body {
            Body::Encoded(bytes) => Some(bytes),
            Body::Stored(_) | Body::Missing => None,
        }
    }

    pub(crate) fn weights(&self) -> Vec<u32> {
        match &self.body {
            // The checksum was verified on arrival, so the lengths are valid.
            Body::Encoded(bytes) => record::weights(bytes).unwrap_or_default(),
            Body::Stored(weights) => weights.clone(),
            Body::Missing => Vec::new(),
        }
    }
}

/// The number of offsets that an unclean leader skips for each epoch since the last unclean start in its log. No other
/// log can have assigned that many offsets beyond the end of this one in those epochs (§6.3).
const GAP: u64 = 1 << 32;

/// The point at which a replica that was rebuilt from a leader's checkpoint becomes complete (§5.3). Before that, its
/// session table is ahead of its log. All fields are 0 if the state was derived from the replica's own log alone.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Hash, Serialize, Deserialize)]
pub(crate) struct Completion {
    /// The replica is complete once it has this entry.
    pub(crate) at: Position,
    /// The epoch of the leader that sent the checkpoint.
    pub(crate) from: Epoch,
}

/// The effects of offloading on one replica (§7.3). Both indexes are 0 if it has never offloaded an entry.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Hash, Serialize, Deserialize)]
pub(crate) struct Offload {
    /// The store lacks the entries up to this one, even if they are after the base.
    pub(crate) through: Index,
    /// An installed checkpoint has supplied the effects, marks and sizes of the entries up to this one.
    pub(crate) included: Index,
}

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

/// A log from its base (exclusive) to its last entry.
#[derive(Clone, Debug, Default, PartialEq, Eq, Hash, Serialize, Deserialize)]
pub(crate) struct Log {
    base: Position,
    base_offset: Offset,
    last: Position,
    /// The offset after the last entry's last message.
    next_offset: Offset,
    /// The latest time of an entry.
    time: u64,
    /// The time of the entry that was appended last. Checkpoints lack it, so it restarts at `time`.
    last_time: u64,
    /// Bytes of all entries up to the last one, and up to the last applied one. They are counted
    /// from an arbitrary point, so only differences are meaningful.
    bytes: u64,
    applied_bytes: u64,
    /// The first position of each epoch that has entries, from index 1 on.
    history: Vec<Position>,
    /// The epoch starts whose leader may have lacked committed entries (§6.3).
    unclean: Vec<Position>,
    completion: Completion,
    pub(crate) offload: Offload,
    /// No later entry is merged (§3); 0 if none ever was.
    pub(crate) merged_limit: Index,
    marks: Marks,
    /// The unapplied entries, without gaps up to `last`.
    pending: VecDeque<Pending>,
    /// The bytes that `pending` holds in memory, and how many entries at its front hold none.
    resident_bytes: usize,
    evicted: usize,
    /// Bytes and entries since the last checkpoint.
    pub(crate) grown_bytes: u64,
    pub(crate) grown_entries: u64,
}

impl Log {
    pub(crate) fn from_checkpoint(
        base: Position,
        base_offset: Offset,
        (history, unclean, completion): (Vec<Position>, Vec<Position>, Completion),
        marks: Marks,
        (last, next_offset, time): (Position, Offset, u64),
        bytes: u64,
    ) -> Self {
        let applied_bytes = bytes;
        let default = Self::default();
        Self {
            base,
            base_offset,
            last,
            next_offset,
            time,
            last_time: time,
            bytes,
            applied_bytes,
            history,
            unclean,
            completion,
            marks,
            ..default
        }
    }

    pub(crate) fn base(&self) -> Position {
        self.base
    }

    /// The entry before the first one that the store holds.
    pub(crate) fn local_base(&self) -> Index {
        self.base.index.max(self.offload.through)
    }

    /// Whether a replay from the base would need records that were lost by merging (§3).
    pub(crate) fn may_have_merged(&self) -> bool {
        self.merged_limit > self.local_base()
    }

    /// Whether the queue state has included this entry since its installation, so that it must not be applied again.
    pub(crate) fn is_included(&self, index: Index) -> bool {
        index <= self.offload.included
    }

    /// Whether this entry proves that its log lacks the entries that the queue state includes.
    pub(crate) fn replaces_included(&self, entry: Position) -> bool {
        let last = self.completion.at;
        self.is_included(entry.index) && (entry.epoch > last.epoch || entry.index == last.index && entry != last)
    }

    /// The offset of the first message after the base.
    pub(crate) fn base_offset(&self) -> Offset {
        self.base_offset
    }

    pub(crate) fn last(&self) -> Position {
        self.last
    }

    pub(crate) fn next_offset(&self) -> Offset {
        self.next_offset
    }

    /// The latest time of any entry that the log has ever had. After a clock error, it may be in the future.
    pub(crate) fn time(&self) -> u64 {
        self.time
    }

    /// The time for an entry that is appended at this reading of the wall clock. Clocks that agree never set it back,
    /// and a corrected clock does so immediately (§6.12). Only the last entry counts: with [`Self::time`], it would
    /// jump ahead again when the wall clock approaches the error.
    pub(crate) fn next_time(&self, wall: u64) -> u64 {
        if is_ahead(self.last_time, wall) { wall } else { wall.max(self.last_time) }
    }

    /// Bytes of the entries up to the last one applied.
    pub(crate) fn applied_bytes(&self) -> u64 {
        self.applied_bytes
    }

    pub(crate) fn history(&self) -> &[Position] {
        &self.history
    }

    /// The starts of epochs that are marked unclean, oldest first.
    pub(crate) fn unclean(&self) -> &[Position] {
        &self.unclean
    }

    /// The last epoch start that is marked unclean, or 0 if there is none.
    pub(crate) fn last_unclean(&self) -> Position {
        self.unclean.last().copied().unwrap_or_default()
    }

    pub(crate) fn completion(&self) -> Completion {
        self.completion
    }

    pub(crate) fn is_complete(&self) -> bool {
        self.holds(self.completion.at)
    }

    /// The next offset if this epoch starts uncleanly (§6.3 †). It skips all offsets that other logs may have assigned
    /// to messages that are missing here.
    ///
    /// The total number of offsets skipped in a log depends only on the epoch of its last unclean start. Two logs share
    /// such a start only if they also share everything before it, so no two logs assign the same offsets after it.
    pub(crate) fn offset_after_gap(&self, epoch: Epoch) -> Offset {
        let missing = epoch.0.saturating_sub(self.last_unclean().epoch.0).max(1);
        Offset(self.next_offset.0.saturating_add(missing.saturating_mul(GAP)))
    }

    /// Advances the next offset to `offset_after_gap`.
    pub(crate) fn skip_gap(&mut self, epoch: Epoch) {
        self.next_offset = self.offset_after_gap(epoch);
    }

    /// Ensures that the next message gets at least this offset.
    pub(crate) fn skip_to(&mut self, offset: Offset) {
        self.next_offset = self.next_offset.max(offset);
    }

    pub(crate) fn shrink_to_fit(&mut self) {
        self.pending.shrink_to_fit();
    }

    pub(crate) fn marks(&self) -> &Marks {
        &self.marks
    }

    /// The position of the entry at this index, or `None` beyond the last entry. This also works
    /// below the base, since the epoch history begins at index 1.
    pub(crate) fn position_at(&self, index: Index) -> Option<Position> {
        if index > self.last.index {
            return None;
        }
        Some(position_in(&self.history, index))
    }

    /// Whether the log has, or had before its base, exactly this entry (§5.2).
    pub(crate) fn holds(&self, position: Position) -> bool {
        self.position_at(position.index) == Some(position)
    }

    /// The first position at which this log has another entry than a log in which the indexes from `first` to `last` all
    /// belong to the epoch of `last`.
    pub(crate) fn first_conflict(&self, first: Index, last: Position) -> Option<Position> {
        if first > self.last.index {
            return None;
        }
        let next_epoch = self.history.get(self.history.partition_point(|start| start.index <= first));
        let candidates = [Some(first), next_epoch.map(|start| start.index)].into_iter().flatten();
        let mut theirs = candidates.filter(|index| *index <= last.index).map(|index| Position { index, ..last });
        theirs.find(|position| !self.holds(*position))
    }

    /// The highest index at which this log has the same entry as a log with this history and last
    /// position. All entries before it are the same too (§5.2).
    pub(crate) fn last_common_index(&self, history: &[Position], last: Position) -> Index {
        let mut index = self.last.index.min(last.index);
        while index > Index(0) {
            let ours = epoch_start(&self.history, index);
            let theirs = epoch_start(history, index);
            if ours.epoch == theirs.epoch {
                return index;
            }
            // An entry belongs to one epoch, so the logs differ from the later of the two segment starts on. The index
            // decreases in every iteration, so the loop terminates even if a peer's history is invalid.
            index = Index(ours.index.max(theirs.index).min(index).0.saturating_sub(1));
        }
        Index(0)
    }

    /// Appends an entry. The caller has checked that it follows the last one.
    pub(crate) fn push(&mut self, entry: Entry, bytes: Bytes) {
        if self.history.last().is_none_or(|last| last.epoch < entry.position.epoch) {
            self.history.push(entry.position);
        }
        if entry.is_unclean_start() {
            self.unclean.push(entry.position);
        }
        if entry.is_merged() {
            self.merged_limit = self.merged_limit.max(entry.position.index);
        }
        self.last = entry.position;
        self.time = self.time.max(entry.time);
        self.last_time = entry.time;
        let is_counted = self.is_included(entry.position.index);
        if entry.messages > 0 && !is_counted {
            // Use the entry's own time, because the log's may come from a truncated entry.
            let offset = entry.first_offset;
            let index = entry.position.index;
            self.marks.push(Mark { offset, index, bytes: self.bytes, time: entry.time });
        }
        self.next_offset = self.next_offset.max(Offset(entry.offsets().end));
        self.grown_bytes += bytes.len() as u64;
        self.grown_entries += 1;
        self.resident_bytes += bytes.len();
        self.bytes += if is_counted { 0 } else { counted_size(&entry, bytes.len()) };
        self.pending.push_back(Pending { entry, body: Body::Encoded(bytes), end: self.bytes });
    }

    /// Appends a placeholder for an entry of which only the position is known (§5.4).
    pub(crate) fn push_missing(&mut self, position: Position) {
        let first_offset = self.next_offset;
        let time = self.last_time;
        let committed = Index(0);
        let records = Vec::new();
        let entry = Entry { position, first_offset, time, messages: 0, expiring: false, committed, records };
        self.push(entry, Bytes::new());
        if let Some(pending) = self.pending.back_mut() {
            pending.body = Body::Missing;
        }
    }

    /// Replaces a placeholder with the repaired entry. The sparse map needs no mark for it.
    pub(crate) fn repair(&mut self, entry: Entry, bytes: &Bytes) {
        let at = entry.position.index;
        // An applied entry has no placeholder: the checkpoint contains its records.
        let is_missing = |pending: &Pending| pending.entry.position == entry.position && pending.body == Body::Missing;
        let place = self.pending.partition_point(|pending| pending.entry.position.index < at);
        if !self.pending.get(place).is_some_and(is_missing) {
            return;
        }
        let size = if self.is_included(at) { 0 } else { bytes.len() as u64 };
        let behind = self.marks.marks.iter_mut().filter(|mark| mark.index > at).map(|mark| &mut mark.bytes);
        let ends = self.pending.range_mut(place..).map(|pending| &mut pending.end);
        behind.chain(ends).chain([&mut self.bytes]).for_each(|end| *end += size);
        if entry.is_unclean_start() {
            let place = self.unclean.partition_point(|start| start.index < at);
            self.unclean.insert(place, entry.position);
        }
        self.time = self.time.max(entry.time);
        self.next_offset = self.next_offset.max(Offset(entry.offsets().end));
        if let Some(pending) = self.pending.get_mut(place) {
            pending.body = Body::Stored(record::weights(bytes).unwrap_or_default());
            pending.entry = entry;
        }
    }

    /// Whether the first unapplied entry is readable, and ends at or before this index.
    pub(crate) fn can_apply_through(&self, index: Index) -> bool {
        self.pending.front().is_some_and(|next| next.body != Body::Missing && next.entry.position.index <= index)
    }

    /// The index at which the unapplied entry that stands for `index` begins in this log. A truncation must not divide a
    /// merged entry.
    pub(crate) fn start_of_pending(&self, index: Index, applied: Index) -> Index {
        let earlier = self.pending.partition_point(|pending| pending.entry.position.index < index);
        let previous = earlier.checked_sub(1).map_or(applied, |nth| self.pending[nth].entry.position.index);
        index.min(previous.next())
    }

    /// Drops the entries from this index on, none of which is applied.
    pub(crate) fn truncate(&mut self, from: Index, applied_next_offset: Offset) {
        while self.pending.back().is_some_and(|pending| pending.entry.position.index >= from) {
            if let Some(pending) = self.pending.pop_back() {
                self.resident_bytes -= pending.bytes().map_or(0, Bytes::len);
            }
        }
        self.evicted = self.evicted.min(self.pending.len());
        while self.history.last().is_some_and(|first| first.index >= from) {
            self.history.pop();
        }
        while self.unclean.last().is_some_and(|start| start.index >= from) {
            self.unclean.pop();
        }
        self.last = match from.0.saturating_sub(1) {
            0 => Position::default(),
            index => position_in(&self.history, Index(index)),
        };
        self.marks.truncate(from.max(self.offload.included.next()));
        self.bytes = self.pending.back().map_or(self.applied_bytes, |pending| pending.end);
        let pending = self.pending.back().map_or(0, |pending| pending.entry.offsets().end);
        self.next_offset = applied_next_offset.max(Offset(pending));
    }

    /// The unapplied entry that stands for this index.
    pub(crate) fn pending(&self, index: Index) -> Option<&Pending> {
        let nth = self.pending.partition_point(|pending| pending.entry.position.index < index);
        self.pending.get(nth).filter(|pending| pending.entry.first_index() <= index)
    }

    /// All unapplied entries.
    pub(crate) fn all_pending(&self) -> impl Iterator<Item = &Pending> {
        self.pending.iter()
    }

    /// The unapplied entries whose effects the queue state lacks. The records of the others may be outdated by records
    /// that were merged away.
    pub(crate) fn ahead_of_state(&self) -> impl Iterator<Item = &Entry> {
        self.pending.iter().map(|pending| &pending.entry).filter(|entry| !self.is_included(entry.position.index))
    }

    /// Removes the first unapplied entry, in order to apply it.
    pub(crate) fn pop(&mut self) -> Option<Pending> {
        let pending = self.pending.pop_front()?;
        self.resident_bytes -= pending.bytes().map_or(0, Bytes::len);
        self.evicted = self.evicted.saturating_sub(1);
        self.applied_bytes = pending.end;
        Some(pending)
    }

    /// The bytes of unapplied entries that are in memory.
    pub(crate) fn resident_bytes(&self) -> usize {
        self.resident_bytes
    }

    /// Evicts the oldest unapplied entries from memory while they hold more than `bound` bytes. Only durable entries
    /// are evicted, because they can be read back.
    pub(crate) fn trim(&mut self, bound: usize, durable: Index) {
        while self.resident_bytes > bound {
            let Some(pending) = self.pending.get_mut(self.evicted) else { return };
            if pending.entry.position.index > durable {
                return;
            }
            self.resident_bytes -= pending.bytes().map_or(0, Bytes::len);
            if pending.body != Body::Missing {
                pending.body = Body::Stored(pending.weights());
            }
            self.evicted += 1;
        }
    }

    /// The index of an entry after the base, at or before the one that holds the offset.
    pub(crate) fn locate(&self, offset: Offset) -> Index {
        self.marks.locate(offset).map_or(Index(0), |mark| mark.index).max(self.base.index.next())
    }

    /// The log in parts, beginning with the part that holds the offset. For each part: its first
    /// offset, the bytes of log from there to the end, and the time of its first entry.
    pub(crate) fn parts(&self, from: Offset) -> impl Iterator<Item = (Offset, u64, u64)> {
        self.marks.marks.range(self.part_of(from)..).map(|mark| (mark.offset, self.bytes - mark.bytes, mark.time))
    }

    /// Like [`Self::parts`], but with the times of [`Marks::dates`].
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

    /// Moves the base up to just before the last mark at or before `offset`, but not beyond
    /// `limit`. Returns the last index released, if any.
    pub(crate) fn release_before(&mut self, offset: Offset, limit: Index) -> Option<Index> {
        let mark = self.marks.release_point(offset, limit)?;
        self.release_to(Index(mark.index.0 - 1), mark.offset)
    }

    /// Moves the base up to `index`. The messages after it begin at `next_offset`.
    pub(crate) fn release_to(&mut self, index: Index, next_offset: Offset) -> Option<Index> {
        if index <= self.base.index {
            return None;
        }
        self.base = position_in(&self.history, index);
        self.base_offset = next_offset;
        self.marks.release(index);
        Some(index)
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

/// The first position of the epoch that the index belongs to.
fn epoch_start(history: &[Position], index: Index) -> Position {
    let after = history.partition_point(|first| first.index <= index);
    after.checked_sub(1).and_then(|nth| history.get(nth)).copied().unwrap_or_default()
}

/// The position of the entry at this index, which must lie within the history.
pub(crate) fn position_in(history: &[Position], index: Index) -> Position {
    if index == Index(0) {
        return Position::default();
    }
    Position { epoch: epoch_start(history, index).epoch, index }
}

#[cfg(test)]
mod tests;
