//! *Watched* messages: their publishers are notified when they leave the queue, and optionally if they are still queued
//! after some time.

use std::hash::Hash;

use super::Queue;
use crate::timetable::Timetable;
use serde::{Deserialize, Serialize};
use warren_ranges::RangeSet;

#[derive(Debug, Default, Serialize, Deserialize)]
pub(super) struct Notifications {
    /// The watched messages.
    wanted: RangeSet,
    /// When to check whether they are still queued.
    checks: Timetable,
}

impl Notifications {
    /// The message has left the queue.
    pub(super) fn forget(&mut self, offset: u64) {
        if !self.wanted.is_empty() && self.wanted.remove_one(offset) {
            self.checks.sweep(self.wanted.len(), |offset| self.wanted.contains(offset));
        }
    }
}

impl<K: Copy + Eq + Hash> Queue<K> {
    /// Watches a message. Its publisher is also notified if it is still queued at the time `check`.
    pub fn watch(&mut self, offset: u64, check: Option<u64>) {
        let Notifications { wanted, checks } = &mut self.notifications;
        // A change of rules may examine every message again, but each is reported only once.
        if wanted.insert_one(offset)
            && let Some(check) = check
        {
            checks.put(offset, check);
        }
    }

    /// Whether any message is watched.
    #[must_use]
    pub fn has_watched(&self) -> bool {
        !self.notifications.wanted.is_empty()
    }

    /// Whether the message's publisher has requested a notification.
    #[must_use]
    pub fn is_watched(&self, offset: u64) -> bool {
        self.notifications.wanted.contains(offset)
    }

    /// Removes the watched messages from `offsets`, and returns them.
    pub fn take_watched(&self, offsets: &mut RangeSet) -> RangeSet {
        let mut watched = RangeSet::default();
        for range in self.notifications.wanted.iter() {
            offsets.take(range, |taken| watched.insert(taken));
        }
        watched
    }

    /// When to call [`Queue::take_checks`] next.
    #[must_use]
    pub fn next_check(&self) -> Option<u64> {
        self.notifications.checks.next()
    }

    /// Up to [`crate::MAX_DUE`] messages that are to be reported now as still waiting. Each is returned once.
    pub fn take_checks(&mut self, now: u64) -> Vec<u64> {
        let mut waiting = self.notifications.checks.take(now);
        waiting.retain(|offset| self.is_watched(*offset) && !self.leaving.contains(*offset));
        waiting
    }
}

#[cfg(test)]
#[allow(clippy::single_range_in_vec_init)]
mod tests {
    use super::*;
    use crate::Window;

    #[test]
    fn a_watched_message_is_tracked_until_it_is_settled() {
        let mut queue: Queue<u8> = Queue::new(Window::default(), [0..10], 10, 0);
        for (offset, check) in [(2, Some(50)), (3, Some(50)), (4, Some(90)), (7, None), (8, Some(50))] {
            queue.watch(offset, check);
        }
        queue.watch(2, Some(60));
        assert_eq!(queue.next_check(), Some(50));
        queue.settle(3);
        queue.settle(8);
        queue.settled(8);
        assert_eq!((queue.take_checks(60), queue.take_checks(60)), (vec![2], vec![]));
        let mut all = RangeSet::from_iter([0..10]);
        assert_eq!(queue.take_watched(&mut all), RangeSet::from_iter([2..5, 7..8]));
        assert_eq!(all, RangeSet::from_iter([0..2, 5..7, 8..10]));
        [2, 3, 4, 7].into_iter().for_each(|offset| _ = queue.settled(offset));
        assert!(!queue.has_watched());
    }
}
