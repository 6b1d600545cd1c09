//! The queues that a channel has used. They are notified when it closes.

use rustc_hash::FxHashMap;
use warren_replication::types::QueueId;

/// The minimum size at which deleted queues are removed.
const MIN_SWEEP: usize = 64;

/// Deleted queues are removed whenever the size has doubled, because an RPC server may reply to a new queue for every
/// request on a channel that stays open for months.
#[derive(Default)]
pub(super) struct UsedQueues {
    /// Whether the channel has consumed or fetched messages from each queue.
    was_read: FxHashMap<QueueId, bool>,
    sweep_at: usize,
}

impl UsedQueues {
    /// Records that the channel publishes to a queue or `reads` from it. Returns whether it has ever read from it.
    #[inline]
    pub(super) fn insert(&mut self, queue: QueueId, reads: bool, exists: impl Fn(QueueId) -> bool) -> bool {
        let entry = self.was_read.entry(queue).or_default();
        *entry |= reads;
        let was_read = *entry;
        if self.was_read.len() >= self.sweep_at.max(MIN_SWEEP) {
            self.was_read.retain(|queue, _| exists(*queue));
            self.sweep_at = 2 * self.was_read.len();
        }
        was_read
    }

    /// Each queue, and whether the channel has read from it.
    pub(super) fn into_queues(self) -> impl Iterator<Item = (QueueId, bool)> {
        self.was_read.into_iter()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_deleted_queues_are_removed() {
        let (mut used, requests) = (UsedQueues::default(), QueueId(0));
        used.insert(requests, true, |_| true);
        used.insert(requests, false, |_| true);
        for replies in (1..=10_000).map(QueueId) {
            used.insert(replies, false, |queue| queue == requests || queue == replies);
        }
        let all: Vec<_> = used.into_queues().collect();
        assert!(all.len() < MIN_SWEEP && all.contains(&(requests, true)) && all.contains(&(QueueId(10_000), false)));
    }
}
