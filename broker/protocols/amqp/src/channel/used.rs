//! The queues that a channel has used. They have to be told when it closes.

use rustc_hash::FxHashMap;
use warren_replication::types::QueueId;

/// Fewer queues than this are never looked through.
const FEW: usize = 64;

/// Deleted queues are forgotten whenever the number has doubled: a server's channel may answer to a
/// new queue for every request, for months.
#[derive(Default)]
pub(super) struct UsedQueues {
    /// Whether the channel has consumed or got messages from each.
    taken_from: FxHashMap<QueueId, bool>,
    sweep_at: usize,
}

impl UsedQueues {
    /// The channel publishes to a queue, or `takes` from it.
    pub(super) fn note(&mut self, queue: QueueId, takes: bool, exists: impl Fn(QueueId) -> bool) {
        *self.taken_from.entry(queue).or_default() |= takes;
        if self.taken_from.len() >= self.sweep_at.max(FEW) {
            self.taken_from.retain(|queue, _| exists(*queue));
            self.sweep_at = 2 * self.taken_from.len();
        }
    }

    /// Each queue, and whether the channel has taken from it.
    pub(super) fn all(self) -> impl Iterator<Item = (QueueId, bool)> {
        self.taken_from.into_iter()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn deleted_queues_are_forgotten_and_no_others() {
        let (mut used, requests) = (UsedQueues::default(), QueueId(0));
        used.note(requests, true, |_| true);
        used.note(requests, false, |_| true);
        for replies in (1..=10_000).map(QueueId) {
            used.note(replies, false, |queue| queue == requests || queue == replies);
        }
        let all: Vec<_> = used.all().collect();
        assert!(all.len() < FEW && all.contains(&(requests, true)) && all.contains(&(QueueId(10_000), false)));
    }
}
