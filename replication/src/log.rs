//! The core's view of the log: its base and end, and the operations that move them. The entries themselves are in the
//! store.
//!
//! | Module | Part of the view |
//! | --- | --- |
//! | [`history`] | The epoch of each index, and comparisons with other logs |
//! | [`pending`] | The entries that are not applied yet |
//! | [`search`] | The entries that hold an offset or a time |
//! | [`sizes`] | The bytes in each part of the log |

mod history;
mod pending;
mod search;
mod sizes;

use std::collections::VecDeque;

use bytes::Bytes;
use serde::{Deserialize, Serialize};
use warren_types::{Epoch, Index, Offset, Position, is_ahead};

use crate::marks::{Mark, Marks};
use crate::record::{self, Entry};
pub(crate) use history::position_in;
use pending::Body;
pub(crate) use pending::Pending;
pub(crate) use sizes::counted_size;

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

/// The fields of a [`Log`] that a checkpoint restores. All of its entries are applied.
pub(crate) struct CheckpointedLog {
    pub(crate) base: Position,
    pub(crate) base_offset: Offset,
    pub(crate) last: Position,
    pub(crate) next_offset: Offset,
    pub(crate) time: u64,
    pub(crate) bytes: u64,
    pub(crate) history: Vec<Position>,
    pub(crate) unclean: Vec<Position>,
    pub(crate) completion: Completion,
    pub(crate) marks: Marks,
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
    pub(crate) fn from_checkpoint(saved: CheckpointedLog) -> Self {
        Self {
            base: saved.base,
            base_offset: saved.base_offset,
            last: saved.last,
            next_offset: saved.next_offset,
            time: saved.time,
            last_time: saved.time,
            bytes: saved.bytes,
            applied_bytes: saved.bytes,
            history: saved.history,
            unclean: saved.unclean,
            completion: saved.completion,
            marks: saved.marks,
            ..Self::default()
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

    pub(crate) fn completion(&self) -> Completion {
        self.completion
    }

    pub(crate) fn is_complete(&self) -> bool {
        self.holds(self.completion.at)
    }

    /// Ensures that the next message gets at least this offset.
    pub(crate) fn skip_to(&mut self, offset: Offset) {
        self.next_offset = self.next_offset.max(offset);
    }

    pub(crate) fn marks(&self) -> &Marks {
        &self.marks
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

#[cfg(test)]
mod tests;
