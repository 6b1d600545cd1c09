//! The total size of a queue's messages. The size of a delivered message is known when it leaves, but
//! that of an expired or dropped one has to be remembered. That is done for the newest messages only,
//! so that a long queue needs no memory per message.

use std::collections::VecDeque;
use std::ops::Range;

use serde::{Deserialize, Serialize};
use warren_ranges::RangeSet;

/// The maximum number of offsets that the window spans.
const MAX_SPAN: u64 = 1 << 16;

#[derive(Debug, Default, Serialize, Deserialize)]
pub(crate) struct Sizes {
    /// The offset at which the window begins.
    first: u64,
    /// For each offset its size + 1, or 0 if it is not tracked here.
    window: VecDeque<u32>,
    tracked: Total,
    /// Messages that are known only by their total.
    others: Total,
    /// Inherited messages that do not count yet.
    unweighed: RangeSet,
}

#[derive(Debug, Default, Serialize, Deserialize)]
struct Total {
    messages: u64,
    bytes: u64,
}

impl Total {
    fn add(&mut self, messages: u64, bytes: u64) {
        self.messages += messages;
        self.bytes = self.bytes.saturating_add(bytes);
    }

    fn remove(&mut self, bytes: u64) {
        self.messages = self.messages.saturating_sub(1);
        self.bytes = if self.messages == 0 { 0 } else { self.bytes.saturating_sub(bytes) };
    }
}

impl Sizes {
    pub(crate) fn inherit(unweighed: RangeSet) -> Self {
        Self { unweighed, ..Self::default() }
    }

    pub(crate) fn bytes(&self) -> u64 {
        self.tracked.bytes.saturating_add(self.others.bytes)
    }

    pub(crate) fn unweighed(&self) -> &RangeSet {
        &self.unweighed
    }

    pub(crate) fn add_unweighed(&mut self, offsets: Range<u64>) {
        self.unweighed.insert(offsets);
    }

    /// Counts a message, unless it counts already.
    pub(crate) fn weigh_one(&mut self, offset: u64, size: u32) {
        if self.unweighed.remove_one(offset) {
            self.add(offset, size);
        }
    }

    /// A window that is mostly gaps would cost more than 32 bytes per message.
    fn max_span(&self) -> u64 {
        MAX_SPAN.min(64 + 8 * self.tracked.messages)
    }

    pub(crate) fn add(&mut self, offset: u64, size: u32) {
        while !self.window.is_empty() && offset.saturating_sub(self.first) >= self.max_span() {
            self.evict();
        }
        if self.window.is_empty() {
            self.first = offset;
        }
        if offset < self.first {
            if self.first - offset + self.window.len() as u64 > self.max_span() {
                return self.others.add(1, size.into());
            }
            (offset..self.first).for_each(|_| self.window.push_front(0));
            self.first = offset;
        }
        let at = (offset - self.first) as usize;
        let size = size.min(u32::MAX - 1);
        if at < self.window.len() {
            self.window[at] = size + 1;
        } else {
            self.window.resize(at, 0);
            self.window.push_back(size + 1);
        }
        self.tracked.add(1, size.into());
    }

    /// Removes a message. `size` is its size, if the caller knows it.
    pub(crate) fn remove(&mut self, offset: u64, size: Option<u32>) {
        let at = offset.checked_sub(self.first).and_then(|at| usize::try_from(at).ok());
        if let Some(tracked) = at.and_then(|at| std::mem::take(self.window.get_mut(at)?).checked_sub(1)) {
            self.tracked.remove(tracked.into());
            while self.window.front() == Some(&0) {
                self.evict();
            }
        } else if !self.unweighed.remove_one(offset) {
            let mean = || self.others.bytes.checked_div(self.others.messages).unwrap_or(0);
            self.others.remove(size.map_or_else(mean, u64::from));
        }
    }

    fn evict(&mut self) {
        self.first += 1;
        if let Some(size) = self.window.pop_front().and_then(|stored| stored.checked_sub(1)) {
            self.tracked.remove(size.into());
            self.others.add(1, size.into());
        }
    }

    /// Counts the inherited messages: those in `sample` (offset and size, ascending) exactly, and
    /// each of the others as `mean` bytes.
    pub(crate) fn weigh(&mut self, sample: &[(u64, u32)], mean: u32) {
        for &(offset, size) in sample.iter().rev() {
            self.weigh_one(offset, size);
        }
        let remaining = std::mem::take(&mut self.unweighed).len();
        self.others.add(remaining, remaining.saturating_mul(mean.into()));
    }

    /// Frees the spare capacity that a burst has left.
    pub(crate) fn shrink(&mut self) {
        self.window.shrink_to(self.window.len() * 2);
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn messages_that_leave_unread_are_subtracted_exactly() {
        let mut sizes = Sizes::default();
        [1_000, 10, 0, 20].into_iter().zip(5..).for_each(|(size, offset)| sizes.add(offset, size));
        sizes.remove(5, None);
        sizes.remove(7, None);
        assert_eq!(sizes.bytes(), 30);
    }

    #[test]
    fn the_window_is_bounded_and_the_total_stays_exact() {
        let mut sizes = Sizes::default();
        (0..3 * MAX_SPAN).for_each(|offset| sizes.add(offset, (offset % 100) as u32));
        assert_eq!(sizes.window.len() as u64, MAX_SPAN);
        (1..3 * MAX_SPAN).for_each(|offset| sizes.remove(offset, Some((offset % 100) as u32)));
        // One message that stays does not keep the window open.
        sizes.add(1 << 40, 7);
        for offset in (1 << 40) + 1..(1 << 40) + 1_000 {
            sizes.add(offset, 50);
            sizes.remove(offset, None);
            assert!(sizes.window.len() < 100);
        }
        assert_eq!(sizes.bytes(), 7);
    }

    #[test]
    fn inherited_messages_count_by_the_sample_and_then_by_the_mean() {
        let mut sizes = Sizes::inherit(RangeSet::from_iter(std::iter::once(0..10)));
        sizes.add(10, 5);
        sizes.remove(0, Some(999));
        sizes.weigh(&[(0, 999), (1, 100), (2, 200)], 3);
        assert_eq!(sizes.bytes(), 5 + 300 + 7 * 3);
        sizes.remove(2, None);
        assert_eq!(sizes.bytes(), 5 + 100 + 7 * 3);
    }
}
