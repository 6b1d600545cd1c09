//! Measures how well a queue's consumers keep up: the age of its messages, and the time in which they had room.

use std::collections::VecDeque;

use serde::{Deserialize, Serialize};
use warren_types::Moment;

/// The least time between two arrivals that are recorded, in milliseconds.
const RESOLUTION: u64 = 1_000;
/// The most arrivals that are recorded.
const MAX_ARRIVALS: usize = 32;

/// When messages have arrived. An age is overestimated by at most a second, or a sixteenth of a longer backlog's span.
#[derive(Debug, Default, Serialize, Deserialize)]
pub(super) struct Arrivals(
    /// Ascending offsets, each with the time at which it was stored, in milliseconds since 1970.
    VecDeque<(u64, u64)>,
);

impl Arrivals {
    /// Messages from `first` on were stored at `time`. `oldest` gives the offset of the queue's oldest message.
    #[inline]
    pub(super) fn stored(&mut self, first: u64, time: u64, oldest: impl FnOnce() -> u64) {
        if self.0.back().is_some_and(|(_, last)| time.abs_diff(*last) < RESOLUTION) {
            return;
        }
        let points = &mut self.0;
        let oldest = oldest();
        points.push_back((first, time));
        while points.get(1).is_some_and(|(offset, _)| *offset <= oldest) {
            points.pop_front();
        }
        if points.len() > MAX_ARRIVALS {
            let gap = |index: &usize| points[index + 1].1.abs_diff(points[index - 1].1);
            (1..points.len() - 1).min_by_key(gap).and_then(|index| points.remove(index));
        }
    }

    /// A read of the log has shown when an inherited message was stored.
    pub(super) fn inherited(&mut self, offset: u64, time: u64) {
        if self.0.front().is_none_or(|(first, _)| offset < *first) {
            self.0.push_front((offset, time));
        }
    }

    /// A time that is not after the arrival of this message, if one is known.
    pub(super) fn of(&self, offset: u64) -> Option<u64> {
        let later = self.0.partition_point(|(first, _)| *first <= offset);
        Some(self.0.get(later.checked_sub(1)?)?.1)
    }

    pub(super) fn shrink(&mut self) {
        self.0.shrink_to_fit();
    }
}

/// The time in which a queue could deliver a new message immediately.
#[derive(Clone, Copy, Debug, Default, Serialize, Deserialize)]
pub(crate) struct Capacity {
    /// The microseconds of all periods that have ended.
    total: u64,
    /// The start of the current period.
    since: Option<Moment>,
}

impl Capacity {
    #[inline]
    pub(super) fn set(&mut self, has_capacity: bool, now: Moment) {
        if has_capacity != self.since.is_some() {
            *self = Self { total: self.micros(now), since: has_capacity.then_some(now) };
        }
    }

    /// The total until `now`.
    pub(crate) fn micros(self, now: Moment) -> u64 {
        self.total + self.since.map_or(0, |since| now.0.saturating_sub(since.0))
    }

    pub(crate) const fn is_available(self) -> bool {
        self.since.is_some()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn ages_stay_accurate_in_a_long_backlog() {
        let mut arrivals = Arrivals::default();
        (0..10_000).for_each(|offset| arrivals.stored(offset, offset * 500, || 0));
        assert_eq!((arrivals.0.len(), arrivals.of(0)), (MAX_ARRIVALS, Some(0)));
        let error = |offset: u64| offset * 500 - arrivals.of(offset).unwrap_or(0);
        assert!((0..10_000).all(|offset| error(offset) <= 10_000 * 500 / 16));
        arrivals.stored(10_000, 9_000_000, || 10_000);
        assert_eq!((arrivals.0.len(), arrivals.of(9_999), arrivals.of(10_000)), (1, None, Some(9_000_000)));
    }

    #[test]
    fn capacity_adds_up_its_periods() {
        let mut capacity = Capacity::default();
        [(true, 10), (true, 15), (false, 30), (true, 100)]
            .into_iter()
            .for_each(|(has, at)| capacity.set(has, Moment(at)));
        assert_eq!(capacity.micros(Moment(105)), 25);
    }
}
