//! A replica that has moved to another node stays on disk for a while, in case its successors are lost (§6.6).
//!
//! A *retained* replica takes no part in the protocol. It is used again if the catalog lists this node again.

use warren_types::Moment;

use super::{LocalQueue, Turn};

/// How long to wait before a deletion that had to be postponed is considered again, in microseconds.
const RETRY: u64 = 1_000_000;

impl LocalQueue {
    /// The applied catalog no longer lists this node as a replica.
    pub(super) fn retain(&mut self, turn: &mut Turn<'_>) {
        if self.retained_until.is_some() {
            return;
        }
        let Some(copy) = &mut self.copy else { return };
        copy.replica.set_archiving(false);
        let has_messages = !copy.replica.queue_state().live().is_empty() || copy.replica.has_uncommitted();
        let retention = turn.cluster.settings.moved_retention;
        if !has_messages || retention == 0 {
            return self.drop_copy(turn);
        }
        self.end_epoch(turn);
        self.retained_until = Some(turn.cluster.now.plus_micros(retention));
        self.release_retained(turn);
    }

    /// The applied catalog lists this node as a replica again.
    pub(super) fn reinstate(&mut self, turn: &mut Turn<'_>) {
        let has_leader = self.assignment.as_ref().is_some_and(|assignment| assignment.leader.is_some());
        // The others may have removed tombstones that this log never received, so its records could revive deleted
        // keys.
        if self.retained_until.take().is_some() && self.rules.stream().compaction.is_some() && has_leader {
            self.drop_copy(turn);
        }
    }

    /// When a retained replica is due for deletion.
    pub(crate) fn retained_until(&self) -> Option<Moment> {
        self.retained_until
    }

    /// Deletes a retained replica whose retention has expired, or whose space is needed. The lease shows that the
    /// catalog's state is current, and that state must show that the queue does not need this replica.
    pub(crate) fn release_retained(&mut self, turn: &mut Turn<'_>) {
        let cluster = turn.cluster;
        if !self.retained_until.is_some_and(|until| until <= cluster.now || cluster.is_disk_low) {
            return;
        }
        let is_served = self.assignment.as_ref().is_some_and(|it| it.leader.is_some() && !it.is_short());
        if is_served && cluster.leased() {
            self.drop_copy(turn);
        } else {
            self.retained_until = Some(cluster.now.plus_micros(RETRY));
        }
    }
}
