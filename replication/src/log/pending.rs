//! The entries of a log that are not applied yet, and the memory that they occupy.

use bytes::Bytes;
use serde::{Deserialize, Serialize};
use warren_types::Index;

use super::Log;
use crate::record::{self, Entry};

/// An entry that is not applied yet.
#[derive(Clone, Debug, PartialEq, Eq, Hash, Serialize, Deserialize)]
pub(crate) struct Pending {
    pub(crate) entry: Entry,
    pub(crate) body: Body,
    /// The size of the log in bytes up to the end of this entry.
    pub(super) end: u64,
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

impl Log {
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

    pub(crate) fn shrink_to_fit(&mut self) {
        self.pending.shrink_to_fit();
    }
}
