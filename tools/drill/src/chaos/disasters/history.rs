//! The ledger of one queue, which determines its exact contents at past times.
//!
//! Times are in milliseconds since 1970, by the drill's clock.

use std::ops::Range;

use rand::Rng;
use rand::seq::IndexedRandom;

use crate::chaos::archive::SETTLE_MARGIN;

/// How far the cluster's time may differ from the drill's.
pub(super) const TOLERANCE: u64 = 100;
/// The number of random times among which a determined one is sought.
const ATTEMPTS: usize = 100;

/// The periods in which the queue's contents are known, oldest first.
#[derive(Debug, Default)]
pub(super) struct History {
    ended: Vec<Period>,
    current: Option<Period>,
    /// The latest time at which an unrecorded change may have happened.
    interrupted_at: u64,
    /// The times that a wrong clock has shown. A log cannot always tell them from the true ones.
    repeated: Vec<Range<u64>>,
}

/// A time without loss, in which only recorded changes happen.
#[derive(Debug)]
struct Period {
    cluster: String,
    times: Range<u64>,
    /// The times that the cluster has reported as restorable.
    promised: Option<Range<u64>>,
    /// The messages at its start.
    initial: Vec<u64>,
    changes: Vec<Change>,
}

/// Removes the oldest messages, and appends new ones.
#[derive(Debug)]
pub(super) struct Change {
    /// From the first request to the last confirm.
    pub(super) during: Range<u64>,
    pub(super) removed: usize,
    pub(super) published: Range<u64>,
}

/// The only correct result of a successful restore.
#[derive(Debug)]
pub(super) struct Expectation {
    pub(super) cluster: String,
    pub(super) time: u64,
    pub(super) messages: Vec<u64>,
    /// Whether the restore must succeed.
    pub(super) is_promised: bool,
}

impl Change {
    fn may_be_in_progress(&self, time: u64) -> bool {
        self.during.start <= time + TOLERANCE && time <= self.during.end + TOLERANCE
    }
}

impl Period {
    fn messages(&self, published_by: u64, removed_by: u64) -> Vec<u64> {
        let before = |time| self.changes.iter().take_while(move |change| change.during.end < time);
        let published = before(published_by).flat_map(|change| change.published.clone());
        let removed = before(removed_by).map(|change| change.removed).sum();
        self.initial.iter().copied().chain(published).skip(removed).collect()
    }

    fn expect(&self, time: u64) -> Option<Expectation> {
        let settled = time.saturating_sub(SETTLE_MARGIN);
        let is_open = |it: &Change| it.may_be_in_progress(time) || (it.removed > 0 && it.may_be_in_progress(settled));
        (self.times.contains(&time) && !self.changes.iter().any(is_open)).then(|| Expectation {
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
        self.current.as_ref().map(|period| period.messages(u64::MAX, u64::MAX))
    }

    /// Begins a period with the messages that a client has just read.
    pub(super) fn resume(&mut self, cluster: String, initial: Vec<u64>, now: u64) {
        let start = now.max(self.interrupted_at + SETTLE_MARGIN) + TOLERANCE;
        self.current = Some(Period { cluster, times: start..u64::MAX, promised: None, initial, changes: Vec::new() });
    }

    pub(super) fn record(&mut self, change: Change) {
        if let Some(period) = &mut self.current {
            period.changes.push(change);
        }
    }

    /// Ends the current period. The contents are unknown from the start of `unknown`, which lasts until now.
    pub(super) fn interrupt(&mut self, unknown: Range<u64>) {
        self.interrupted_at = unknown.end;
        self.ended.extend(self.current.take());
        for period in &mut self.ended {
            period.times.end = period.times.end.min(unknown.start.saturating_sub(TOLERANCE));
        }
        self.ended.retain(|period| !period.times.is_empty());
    }

    /// Records a restorable point. All times since the period's first one must remain restorable.
    pub(super) fn promise(&mut self, point: u64) {
        if let Some(period) = &mut self.current {
            period.promised.get_or_insert(point..point).end = point + 1;
        }
    }

    /// Withdraws the promises for earlier times, which have left the restore window.
    pub(super) fn expire(&mut self, time: u64) {
        for promised in self.ended.iter_mut().chain(&mut self.current).filter_map(|period| period.promised.as_mut()) {
            promised.start = promised.start.max(time);
        }
    }

    /// Excludes the times that a wrong clock has shown, even if they are yet to come.
    pub(super) fn exclude(&mut self, times: Range<u64>) {
        self.repeated.push(times);
    }

    /// `None` if the contents at that time are not determined.
    pub(super) fn expect(&self, time: u64) -> Option<Expectation> {
        if self.repeated.iter().any(|times| times.contains(&time)) {
            return None;
        }
        self.ended.iter().chain(&self.current).find_map(|period| period.expect(time))
    }

    /// Chooses a time within `window`. The periods around the last interruption get at least half of the choices.
    pub(super) fn choose(&self, window: &Range<u64>, random: &mut impl Rng) -> Option<Expectation> {
        let within = |period: &Period| period.times.start.max(window.start)..period.times.end.min(window.end);
        let all: Vec<_> = self.ended.iter().chain(&self.current).map(within).filter(|it| !it.is_empty()).collect();
        (0..ATTEMPTS).find_map(|_| {
            let first = if random.random() { all.len().saturating_sub(2) } else { 0 };
            let times = all[first..].choose(random)?.clone();
            self.expect(random.random_range(times))
        })
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn history() -> History {
        let mut history = History::default();
        history.resume("old".to_owned(), vec![1, 2], 10_000);
        history.promise(11_000);
        history.record(Change { during: 20_000..21_000, removed: 1, published: 3..5 });
        history.promise(28_000);
        history.interrupt(30_000..31_000);
        history.resume("new".to_owned(), vec![1, 5], 32_000);
        history
    }

    #[test]
    fn removals_count_later_than_publishes_and_each_period_has_its_own_contents() {
        let at = |time| history().expect(time).map(|expected| expected.messages);
        let expected = [vec![1, 2], vec![1, 2, 3, 4], vec![2, 3, 4], vec![1, 5]];
        assert_eq!([19_000, 22_000, 27_000, 37_000].map(at), expected.map(Some));
        for undetermined in [9_000, 20_500, 25_500, 30_500, 35_000] {
            assert_eq!(at(undetermined), None, "{undetermined}");
        }
    }

    #[test]
    fn a_promise_outlasts_its_period_until_it_expires() {
        let mut history = history();
        history.expire(15_000);
        let is_promised = |time| history.expect(time).map(|expected| expected.is_promised);
        assert_eq!(
            [14_000, 15_000, 28_000, 29_000, 37_000].map(is_promised),
            [false, true, true, false, false].map(Some)
        );
    }
}
