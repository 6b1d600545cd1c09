//! Tracks which writes of a replica have reached the disk. A replica reports nothing else as durable (§1).

use std::collections::VecDeque;

use serde::{Deserialize, Serialize};
use warren_types::{Index, Moment};

/// A write that the store has not confirmed.
#[derive(Clone, Debug, PartialEq, Eq, Hash, Serialize, Deserialize)]
struct PendingWrite {
    ordinal: u64,
    /// The end of the log after this write.
    end: Index,
    since: Moment,
}

/// The writes of a replica since its start, numbered from 1.
#[derive(Clone, Debug, Default, PartialEq, Eq, Hash, Serialize, Deserialize)]
pub(crate) struct Disk {
    issued: u64,
    persisted: u64,
    durable: Index,
    pending: VecDeque<PendingWrite>,
    barrier: u64,
}

impl Disk {
    pub(crate) fn shrink_to_fit(&mut self) {
        self.pending.shrink_to_fit();
    }

    /// Records a write that was passed to the store, after which the log ends at `end`.
    pub(crate) fn issue(&mut self, now: Moment, end: Index) {
        self.issued += 1;
        self.pending.push_back(PendingWrite { ordinal: self.issued, end, since: now });
    }

    /// Suspends durability reports until the last issued write is durable. Epoch changes and truncations need this
    /// barrier (§1).
    pub(crate) fn set_barrier(&mut self) {
        self.barrier = self.issued;
    }

    /// Records a truncation: earlier writes no longer make any entry after `end` durable.
    pub(crate) fn truncate(&mut self, end: Index) {
        self.durable = self.durable.min(end);
        for pending in &mut self.pending {
            pending.end = pending.end.min(end);
        }
    }

    /// Records that all writes up to this ordinal are durable.
    pub(crate) fn persisted(&mut self, ordinal: u64) {
        self.persisted = self.persisted.max(ordinal.min(self.issued));
        while self.pending.front().is_some_and(|pending| pending.ordinal <= self.persisted) {
            if let Some(done) = self.pending.pop_front() {
                self.durable = self.durable.max(done.end);
            }
        }
    }

    /// Counts unsynced entries as durable. Only a mutation calls this.
    pub(crate) fn assume_durable(&mut self, end: Index) {
        self.durable = end;
    }

    /// The index up to which the log is on disk.
    pub(crate) fn durable(&self) -> Index {
        self.durable
    }

    /// Whether the last barrier is durable, so that `durable` may be reported.
    pub(crate) fn may_report(&self) -> bool {
        self.persisted >= self.barrier
    }

    /// The ordinal of the last write.
    pub(crate) fn issued(&self) -> u64 {
        self.issued
    }

    /// Whether the write of this ordinal, and all before it, are on disk.
    pub(crate) fn is_persisted(&self, ordinal: u64) -> bool {
        self.persisted >= ordinal
    }

    /// The age of the oldest unconfirmed write, in microseconds.
    pub(crate) fn oldest_wait(&self, now: Moment) -> u64 {
        self.pending.front().map_or(0, |pending| now.micros_since(pending.since))
    }

    pub(crate) fn is_idle(&self) -> bool {
        self.pending.is_empty()
    }

    /// Whether nothing has been written since the start.
    pub(crate) fn is_untouched(&self) -> bool {
        self.issued == 0
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// §1 †: after a truncation, earlier writes do not count beyond the cut, and nothing is
    /// reported before the truncation itself is durable.
    #[test]
    fn a_truncation_caps_the_durable_index() {
        let mut disk = Disk::default();
        disk.issue(Moment(0), Index(9));
        disk.truncate(Index(6));
        disk.issue(Moment(1), Index(6));
        disk.set_barrier();
        disk.issue(Moment(2), Index(7));
        disk.persisted(1);
        assert_eq!((disk.durable(), disk.may_report()), (Index(6), false));
        disk.persisted(2);
        assert_eq!((disk.durable(), disk.may_report()), (Index(6), true));
        disk.persisted(3);
        assert_eq!((disk.durable(), disk.is_idle()), (Index(7), true));
    }
}
