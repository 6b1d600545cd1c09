//! Restores a replica's log and queue state from the store at startup. Unreadable data is recorded as damage (§5.4).
//! Only data that is readable but invalid is an error.

use std::ops::Range;

use bytes::Bytes;
use warren_types::{Boot, Epoch, Index, Offset, Position, QueueId, mutate};

use crate::checkpoint::{Checkpoint, CheckpointError};
use crate::damage::Damaged;
use crate::log::Log;
use crate::queue_state::QueueState;
use crate::record::{self, Entry, Record, RecordError};

/// A stored log is invalid, or was written by a later version.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
pub enum RecoveryError {
    /// The checkpoint cannot be read.
    #[error("queue {queue}: checkpoint: {error}")]
    Checkpoint {
        /// The queue.
        queue: QueueId,
        /// The reason.
        error: CheckpointError,
    },
    /// An entry cannot be read.
    #[error("queue {queue}: entry after {after}: {error}")]
    Entry {
        /// The queue.
        queue: QueueId,
        /// The last good index.
        after: Index,
        /// The reason.
        error: RecordError,
    },
    /// The log has a gap.
    #[error("queue {queue}: entry {found} does not follow {after}")]
    Gap {
        /// The queue.
        queue: QueueId,
        /// The last good index.
        after: Index,
        /// The index found instead of the next one.
        found: Index,
    },
}

/// A log is verified completely at startup if it has at most this many bytes before its checkpoint.
const VERIFIED_BYTES: u64 = 64 << 20;

/// A queue's log while it is read back at startup.
#[derive(Clone, Debug)]
pub struct Recovery {
    pub(crate) queue: QueueId,
    pub(crate) epoch: Epoch,
    pub(crate) log: Log,
    pub(crate) queue_state: QueueState,
    pub(crate) damaged: Damaged,
    /// The process, if any, that reported entries as durable on receipt (§5.7).
    pub(crate) received: Option<Boot>,
    /// Whether that process may have crashed with unsynced writes.
    unsynced: bool,
    /// How many unreadable entries follow the last one in the log.
    unread: u64,
}

impl Recovery {
    /// The recovery of a queue that has no data on this node.
    #[must_use]
    pub fn empty(queue: QueueId) -> Self {
        let log = Log::default();
        let queue_state = QueueState::default();
        let damaged = Damaged::default();
        Self { queue, epoch: Epoch(0), log, queue_state, damaged, received: None, unsynced: false, unread: 0 }
    }

    /// Adds the stored [`Write::Received`], and whether that process may have crashed with unsynced writes (§5.7 †).
    ///
    /// [`Write::Received`]: crate::step::Write::Received
    #[must_use]
    pub fn received(self, by: Option<Boot>, unsynced: bool) -> Self {
        Self { received: by, unsynced, ..self }
    }

    /// Begins with the stored epoch and checkpoint, if there is one.
    ///
    /// # Errors
    /// The checkpoint is malformed, of an unknown version, or of another queue.
    pub fn new(queue: QueueId, epoch: Epoch, checkpoint: Option<Bytes>) -> Result<Self, RecoveryError> {
        let mut recovery = Self { epoch, ..Self::empty(queue) };
        if let Some(bytes) = checkpoint {
            match Checkpoint::decode(queue, &bytes) {
                Ok(checkpoint) => (recovery.log, recovery.queue_state) = checkpoint.open(),
                Err(CheckpointError::Checksum) => recovery.damaged.mark_lost(Index(0)),
                Err(error) => return Err(RecoveryError::Checkpoint { queue, error }),
            }
        }
        Ok(recovery)
    }

    /// The index of the first entry that has to be pushed; the checkpoint contains the earlier
    /// ones. Pushing these too, from the base on, is allowed and verifies them.
    #[must_use]
    pub fn first(&self) -> Index {
        self.queue_state.applied().index.next()
    }

    /// Whether the checkpoint and the entries that it covers, as far as they were pushed, are undamaged.
    #[must_use]
    pub fn is_intact(&self) -> bool {
        !self.damaged.is_lost() && self.damaged.first().is_none()
    }

    /// The index from which a starting node pushes entries. The older entries of a long log are verified when they
    /// are read, so that its length does not delay the start (§5.4).
    #[must_use]
    pub fn first_to_verify(&self) -> Index {
        if self.log.span() <= VERIFIED_BYTES { Index(0) } else { self.first() }
    }

    /// The entries that the store lacks, and that may hold live messages from this offset on (§7.3).
    #[must_use]
    pub fn offloaded(&self, from: Offset) -> Range<Index> {
        let archived = self.queue_state.archive().map_or(Index(0), |archive| archive.base().next());
        self.log.locate(from).max(archived)..self.log.local_base().next()
    }

    /// The entry before the first one that the store holds.
    #[cfg(test)]
    pub(crate) fn base(&self) -> Index {
        self.log.local_base()
    }

    /// The queue state in the checkpoint.
    #[cfg(test)]
    pub(crate) fn queue_state(&self) -> &QueueState {
        &self.queue_state
    }

    /// Adds a stored entry with the index that it is stored under. Entries must come in ascending
    /// order without gaps. A merged entry is stored under its last index. `bytes` is empty if the entry cannot be read.
    ///
    /// # Errors
    /// The entry is of an unknown format, or the index does not follow the one before.
    pub fn push(&mut self, index: Index, bytes: Bytes) -> Result<(), RecoveryError> {
        if self.damaged.is_lost() {
            return Ok(());
        }
        let queue = self.queue;
        let after = self.log.last();
        let applied = index <= self.queue_state.applied().index;
        let expected = Index(after.index.0 + self.unread + 1);
        // Only a rebuild receives merged entries that follow the checkpoint.
        let spans_several = !applied && index > expected && self.log.is_included(index);
        if !applied && index != expected && !spans_several {
            return Err(RecoveryError::Gap { queue, after: after.index, found: index });
        }
        let entry = match Entry::decode(&bytes) {
            Ok(entry) => Some(entry),
            Err(_) if record::check(&bytes).is_err() => None,
            Err(error) => return Err(RecoveryError::Entry { queue, after: after.index, error }),
        };
        // An intact entry with the wrong index or epoch results from a misdirected or lost write.
        let entry = entry.filter(|Entry { position, .. }| {
            position.index == index && if applied { self.log.holds(*position) } else { position.epoch >= after.epoch }
        });
        if applied {
            if entry.is_none() {
                self.damaged.add(index);
            }
            return Ok(());
        }
        let Some(entry) = entry.filter(|entry| entry.first_index() <= expected) else {
            match spans_several {
                true => self.damaged.mark_lost(after.index.next()),
                false => self.unread += 1,
            }
            return Ok(());
        };
        let position = entry.position;
        let missing = std::mem::take(&mut self.unread);
        if missing > 0 {
            let Some(epoch) = epoch_between(after.epoch, missing, &entry) else {
                self.damaged.mark_lost(after.index.next());
                return Ok(());
            };
            for index in (after.index.0 + 1..expected.0).map(Index) {
                self.log.push_missing(Position { epoch, index });
                self.damaged.add(index);
            }
        }
        self.log.push(entry, bytes);
        // A node recovers all of its queues before it serves any, so none may keep bodies.
        self.log.trim(0, position.index);
        Ok(())
    }

    /// The queue's state after the last entry, as if the whole log were committed. It includes all of the queue's
    /// messages, and possibly more. Returns `None` if a pushed entry is damaged.
    #[must_use]
    pub fn state_at_end(self) -> Option<QueueState> {
        let Self { mut log, mut queue_state, damaged, .. } = self.finish();
        if damaged.is_lost() || damaged.first().is_some() {
            return None;
        }
        while let Some(pending) = log.pop() {
            match log.is_included(pending.entry.position.index) {
                true => queue_state.pass(pending.entry.position),
                false => queue_state.apply(&pending.entry, None),
            }
        }
        Some(queue_state)
    }

    /// Completes the recovery after the last entry.
    pub(crate) fn finish(mut self) -> Self {
        if self.unread > 0 && !self.damaged.is_lost() {
            self.damaged.mark_lost(self.log.last().index.next());
        }
        mutate!(KeepUnsynced: return self);
        if self.unsynced {
            self.damaged.mark_unsynced(self.log.last().index.next());
        }
        self
    }
}

/// The epoch of `missing` unreadable entries, which lie between an entry of epoch `before` and the
/// entry `next`. Every epoch begins with its `EpochStart`, so often only one epoch is possible. If
/// not, this returns `None`.
fn epoch_between(before: Epoch, missing: u64, next: &Entry) -> Option<Epoch> {
    let epoch = next.position.epoch;
    let starts = next.records.iter().any(|record| matches!(record, Record::EpochStart { .. }));
    if epoch == before || (missing == 1 && !starts) {
        return Some(epoch);
    }
    (starts && epoch == before.next() && before > Epoch(0)).then_some(before)
}
