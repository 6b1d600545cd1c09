//! The range of indexes that a queue's log holds. Both stores keep one per queue in memory, so that reads start at a
//! known key. Every write is checked against it, so that a gap is detected before it is written rather than when the
//! missing entries are needed.

use warren_replication::step::Write;
use warren_types::{Index, QueueId};

use crate::error::StoreError;

/// The indexes `first..next`. All zero means that the log is empty and the next append may start at any index, as in a
/// new queue or after a checkpoint was installed.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub(crate) struct Extent {
    pub(crate) first: u64,
    pub(crate) next: u64,
    /// No index from this one on belongs to a merged entry.
    pub(crate) merged_end: u64,
}

impl Extent {
    /// The extent after a write. Fails if the write does not continue the log.
    pub(crate) fn after(self, queue: QueueId, write: &Write) -> Result<Self, StoreError> {
        Ok(match write {
            Write::Append { first, entries } => self.extended(queue, *first, first.0 + entries.len() as u64)?,
            Write::Merge { first, last, .. } => {
                let is_within = self.first <= first.0 && last.0 < self.next;
                let extent = if is_within { self } else { self.extended(queue, *first, last.0 + 1)? };
                Self { merged_end: self.merged_end.max(last.0 + 1), ..extent }
            }
            Write::Truncate { from, .. } => {
                let next = self.next.min(from.0);
                Self { first: self.first.min(next), next, merged_end: self.merged_end.min(next) }
            }
            Write::Install { .. } => Self::default(),
            Write::Epoch(_) | Write::Received(_) => self,
            Write::Rewrite { entries, .. } => {
                match entries.iter().find(|(index, _)| !(self.first..self.next).contains(&index.0)) {
                    Some((index, _)) => {
                        return Err(StoreError::Gap { queue, expected: Index(self.first), found: *index });
                    }
                    None => self,
                }
            }
            Write::Checkpoint { release, .. } if release.0 >= self.first && self != Self::default() => {
                let first = release.0 + 1;
                Self { first, next: self.next.max(first), ..self }
            }
            Write::Checkpoint { .. } => self,
        })
    }

    /// The extent after the indexes from `first` to before `next` were appended.
    fn extended(self, queue: QueueId, first: Index, next: u64) -> Result<Self, StoreError> {
        let fresh = self == Self::default();
        if (!fresh && first.0 != self.next) || first.0 == 0 {
            return Err(StoreError::Gap { queue, expected: Index(self.next), found: first });
        }
        Ok(Self { first: if fresh { first.0 } else { self.first }, next, ..self })
    }

    /// The intersection of two extents. While a commit is in progress, readers may rely only on these indexes.
    pub(crate) fn common(self, other: Self) -> Self {
        let first = self.first.max(other.first);
        Self { first, next: self.next.min(other.next).max(first), ..self }
    }
}
