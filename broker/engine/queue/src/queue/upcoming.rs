//! Predicts the messages that leave the queue next, so that their bodies can be read in batches. A wrong prediction
//! costs a read, and nothing else.

use std::cmp::Reverse;
use std::collections::BinaryHeap;
use std::hash::Hash;

use super::Queue;

/// A group may have this many times its even share of a prediction, so that a stuck one cannot fill it.
const MAX_SHARE: usize = 16;

impl<K: Copy + Eq + Hash> Queue<K> {
    /// Up to `limit` messages that consumers get next, roughly in that order.
    #[must_use]
    pub fn upcoming(&self, limit: usize) -> Vec<u64> {
        let unblocked = self.ready.upcoming(limit);
        let Some(groups) = self.ready.groups() else { return unblocked };
        let behind_held: Vec<u64> = self.holds.keys().take(limit).filter_map(|held| groups.successor(*held)).collect();
        // If consumers have room for most groups, these advance in step. Otherwise the queue's order decides.
        let is_in_step = behind_held.len() * 2 > unblocked.len();
        let max_depth = MAX_SHARE * limit / (unblocked.len() + behind_held.len()).max(1);
        let rank = |offset: u64, depth: usize| {
            let lane = self.ready.all().place(offset).map_or(0, |(lane, _)| lane);
            Reverse((if is_in_step { depth } else { 0 }, Reverse(lane), offset, depth))
        };
        let head = unblocked.first().copied();
        let firsts = unblocked.iter().skip(1).map(|offset| rank(*offset, 0));
        let successors = behind_held.into_iter().chain(head.and_then(|head| groups.successor(head)));
        let mut candidates: BinaryHeap<_> = firsts.chain(successors.map(|offset| rank(offset, 1))).collect();
        let later = std::iter::from_fn(|| {
            let Reverse((_, _, offset, depth)) = candidates.pop()?;
            candidates.extend(groups.successor(offset).filter(|_| depth < max_depth).map(|it| rank(it, depth + 1)));
            Some(offset)
        });
        head.into_iter().chain(later).take(limit).collect()
    }

    /// The messages with a due time, in the order in which they come due. Some of them may have left the queue.
    pub fn by_due_time(&self) -> impl Iterator<Item = u64> {
        self.timetable.iter_from(0).map(|(_, offset)| offset)
    }
}
