//! The ledger of one queue, which determines its exact contents at past times.
//!
//! All times are readings of the drill's clock.

use std::ops::Range;
use std::time::Duration;

use rand::Rng;
use rand::seq::IndexedRandom;
use warren_types::WallTime;

use crate::chaos::archive::SETTLE_MARGIN;

/// How far the cluster's time may differ from the drill's.
pub(super) const TOLERANCE: Duration = Duration::from_millis(100);
/// The resolution of a [`WallTime`]. A range that includes a time ends this much later.
pub(super) const RESOLUTION: Duration = Duration::from_millis(1);
/// The number of random times among which a determined one is sought.
const ATTEMPTS: usize = 100;

/// The periods in which the queue's contents are known, oldest first.
#[derive(Debug, Default)]
pub(super) struct History {
    ended: Vec<Period>,
    current: Option<Period>,
    /// The latest time at which an unrecorded change may have happened.
    interrupted_at: WallTime,
    /// The times that a wrong clock has shown. A log cannot always tell them from the true ones.
    repeated: Vec<Range<WallTime>>,
}

/// A time without loss, in which only recorded changes happen.
#[derive(Debug)]
struct Period {
    cluster: String,
    times: Range<WallTime>,
    /// The times that the cluster has reported as restorable.
    promised: Option<Range<WallTime>>,
    /// The messages at its start.
    initial: Vec<u64>,
    changes: Vec<Change>,
}

/// Removes the oldest messages, and appends new ones.
#[derive(Debug)]
pub(super) struct Change {
    /// From the first request to the last confirm.
    pub(super) during: Range<WallTime>,
    pub(super) removed: usize,
    pub(super) published: Range<u64>,
}

/// The only correct result of a successful restore.
#[derive(Debug)]
pub(super) struct Expectation {
    pub(super) cluster: String,
    pub(super) time: WallTime,
    pub(super) messages: Vec<u64>,
    /// Whether the restore must succeed.
    pub(super) is_promised: bool,
}

impl Change {
    fn may_be_in_progress(&self, time: WallTime) -> bool {
        self.during.start <= time.plus(TOLERANCE) && time <= self.during.end.plus(TOLERANCE)
    }
}

impl Period {
    fn messages(&self, published_by: WallTime, removed_by: WallTime) -> Vec<u64> {
        let before = |time| self.changes.iter().take_while(move |change| change.during.end < time);
        let published = before(published_by).flat_map(|change| change.published.clone());
        let removed = before(removed_by).map(|change| change.removed).sum();
        self.initial.iter().copied().chain(published).skip(removed).collect()
    }

    fn expect(&self, time: WallTime) -> Option<Expectation> {
        let settled = time.minus(SETTLE_MARGIN);
        let is_open = |it: &Change| it.may_be_in_progress(time) || (it.removed > 0 && it.may_be_in_progress(settled));
        if !self.times.contains(&time) || self.changes.iter().any(is_open) {
            return None;
        }
        Some(Expectation {
            cluster: self.cluster.clone(),
            time,
            messages: self.messages(time, settled),
            is_promised: self.promised.as_ref().is_some_and(|promised| promised.contains(&time)),
        })
    }
}

impl History {
    /// The queue's present messages, unless they are unknown.
    pub(super) fn messages(&self) -> Option<Vec<u64>> {
        self.current.as_ref().map(|period| period.messages(WallTime::MAX, WallTime::MAX))
    }

    /// Begins a period with the messages that a client has just read.
    pub(super) fn resume(&mut self, cluster: String, initial: Vec<u64>, now: WallTime) {
        let start = now.max(self.interrupted_at.plus(SETTLE_MARGIN)).plus(TOLERANCE);
        self.current =
            Some(Period { cluster, times: start..WallTime::MAX, promised: None, initial, changes: Vec::new() });
    }

    pub(super) fn record(&mut self, change: Change) {
        if let Some(period) = &mut self.current {
            period.changes.push(change);
        }
    }

    /// Ends the current period. The contents are unknown from the start of `unknown`, which lasts until now.
    pub(super) fn interrupt(&mut self, unknown: Range<WallTime>) {
        self.interrupted_at = unknown.end;
        self.ended.extend(self.current.take());
        for period in &mut self.ended {
            period.times.end = period.times.end.min(unknown.start.minus(TOLERANCE));
        }
        self.ended.retain(|period| !period.times.is_empty());
    }

    /// Records a restorable point. All times since the period's first one must remain restorable.
    pub(super) fn promise(&mut self, point: WallTime) {
        if let Some(period) = &mut self.current {
            let promised = period.promised.get_or_insert(point..point);
            promised.end = point.plus(RESOLUTION);
        }
    }

    /// Withdraws the promises for earlier times, which have left the restore window.
    pub(super) fn expire(&mut self, time: WallTime) {
        for promised in self.ended.iter_mut().chain(&mut self.current).filter_map(|period| period.promised.as_mut()) {
            promised.start = promised.start.max(time);
        }
    }

    /// Excludes the times that a wrong clock has shown, even if they are yet to come.
    pub(super) fn exclude(&mut self, times: Range<WallTime>) {
        self.repeated.push(times);
    }

    /// `None` if the contents at that time are not determined.
    pub(super) fn expect(&self, time: WallTime) -> Option<Expectation> {
        if self.repeated.iter().any(|times| times.contains(&time)) {
            return None;
        }
        self.ended.iter().chain(&self.current).find_map(|period| period.expect(time))
    }

    /// Chooses a time within `window`. The periods around the last interruption get at least half of the choices.
    pub(super) fn choose(&self, window: &Range<WallTime>, random: &mut impl Rng) -> Option<Expectation> {
        let within = |period: &Period| period.times.start.max(window.start)..period.times.end.min(window.end);
        let all: Vec<_> = self.ended.iter().chain(&self.current).map(within).filter(|it| !it.is_empty()).collect();
        for _ in 0..ATTEMPTS {
            let first = if random.random() { all.len().saturating_sub(2) } else { 0 };
            let Some(times) = all[first..].choose(random) else { continue };
            let time = WallTime::from_millis(random.random_range(times.start.as_millis()..times.end.as_millis()));
            if let Some(expected) = self.expect(time) {
                return Some(expected);
            }
        }
        None
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn millis(time: u64) -> WallTime {
        WallTime::from_millis(time)
    }

    fn history() -> History {
        let mut history = History::default();
        history.resume("old".to_owned(), vec![1, 2], millis(10_000));
        history.promise(millis(11_000));
        history.record(Change { during: millis(20_000)..millis(21_000), removed: 1, published: 3..5 });
        history.promise(millis(28_000));
        history.interrupt(millis(30_000)..millis(31_000));
        history.resume("new".to_owned(), vec![1, 5], millis(32_000));
        history
    }

    #[test]
    fn removals_count_later_than_publishes_and_each_period_has_its_own_contents() {
        let at = |time| history().expect(millis(time)).map(|expected| expected.messages);
        let expected = [vec![1, 2], vec![1, 2, 3, 4], vec![2, 3, 4], vec![1, 5]];
        assert_eq!([19_000, 22_000, 27_000, 37_000].map(at), expected.map(Some));
        for undetermined in [9_000, 20_500, 25_500, 30_500, 35_000] {
            assert_eq!(at(undetermined), None, "{undetermined}");
        }
    }

    #[test]
    fn a_promise_outlasts_its_period_until_it_expires() {
        let mut history = history();
        history.expire(millis(15_000));
        let is_promised = |time| history.expect(millis(time)).map(|expected| expected.is_promised);
        assert_eq!(
            [14_000, 15_000, 28_000, 29_000, 37_000].map(is_promised),
            [false, true, true, false, false].map(Some)
        );
    }
}
