//! The queues that a channel has used, for example to notify them when it closes.

use rustc_hash::FxHashMap;
use warren_types::QueueId;

/// The minimum size at which deleted queues are removed.
const MIN_SWEEP: usize = 64;

/// Queues with a value each. Deleted queues are removed whenever the size has doubled, because an RPC server may reply
/// to a new queue for every request on a channel that stays open for months.
#[derive(Debug, Default)]
pub struct UsedQueues<T = ()> {
    values: FxHashMap<QueueId, T>,
    sweep_at: usize,
}

impl<T: Default> UsedQueues<T> {
    /// The value of a queue, which is added if it is new.
    #[inline]
    fn entry(&mut self, queue: QueueId, exists: impl Fn(QueueId) -> bool) -> &mut T {
        if self.values.len() >= self.sweep_at.max(MIN_SWEEP) {
            self.values.retain(|queue, _| exists(*queue));
            self.sweep_at = 2 * self.values.len();
        }
        self.values.entry(queue).or_default()
    }

    /// Whether the queue was used. The result is unspecified for a deleted queue.
    #[inline]
    #[must_use]
    pub fn contains(&self, queue: QueueId) -> bool {
        !self.values.is_empty() && self.values.contains_key(&queue)
    }

    /// Each queue with its value.
    pub fn into_queues(self) -> impl Iterator<Item = (QueueId, T)> {
        self.values.into_iter()
    }
}

impl UsedQueues<()> {
    /// Records the use of a queue.
    #[inline]
    pub fn add(&mut self, queue: QueueId, exists: impl Fn(QueueId) -> bool) {
        self.entry(queue, exists);
    }
}

impl UsedQueues<bool> {
    /// Records that the channel publishes to a queue or `reads` from it. Returns whether it has ever read from it.
    #[inline]
    pub fn insert(&mut self, queue: QueueId, reads: bool, exists: impl Fn(QueueId) -> bool) -> bool {
        let was_read = self.entry(queue, exists);
        *was_read |= reads;
        *was_read
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_deleted_queues_are_removed() {
        let mut used = UsedQueues::<bool>::default();
        let requests = QueueId(0);
        used.insert(requests, true, |_| true);
        used.insert(requests, false, |_| true);
        for replies in (1..=10_000).map(QueueId) {
            used.insert(replies, false, |queue| queue == requests || queue == replies);
        }
        assert!(used.contains(requests) && !used.contains(QueueId(1)));
        let all: Vec<_> = used.into_queues().collect();
        assert!(all.len() <= MIN_SWEEP && all.contains(&(requests, true)) && all.contains(&(QueueId(10_000), false)));
    }
}
