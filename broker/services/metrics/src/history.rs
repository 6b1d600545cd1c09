//! Counters over time, for charts: RabbitMQ's `…_age` and `…_incr`. Samples are taken at whole
//! multiples of their period, so that those of several nodes can be added up.

use std::collections::{BTreeMap, BTreeSet, VecDeque};

use serde_json::{Value, json};

/// Seconds between samples, and how many samples are kept: enough for ten minutes, an hour, eight
/// hours and a day.
const TIERS: [(u64, usize); 4] = [(5, 122), (60, 62), (600, 50), (1_800, 50)];

/// Seconds between two readings of the counters.
pub(crate) const PERIOD: u64 = TIERS[0].0;

/// Samples by their time, in seconds since 1970.
pub type Samples = BTreeMap<u64, Vec<u64>>;

/// The samples of some counters.
#[derive(Clone, Debug, Default)]
pub(crate) struct Series {
    tiers: [VecDeque<(u64, Vec<u64>)>; TIERS.len()],
    /// How many of the tiers are in use.
    depth: usize,
}

impl Series {
    /// Samples for the last day.
    pub(crate) fn long() -> Self {
        Self { depth: TIERS.len(), ..Self::default() }
    }

    /// Samples for the last hour.
    pub(crate) fn short() -> Self {
        Self { depth: 2, ..Self::default() }
    }

    /// Adds a sample; `at` is a multiple of [`PERIOD`].
    pub(crate) fn take(&mut self, at: u64, counts: &[u64]) {
        for (tier, (period, capacity)) in self.tiers.iter_mut().zip(TIERS).take(self.depth) {
            if at.is_multiple_of(period) || tier.is_empty() {
                tier.push_back((at, counts.to_vec()));
                if tier.len() > capacity {
                    tier.pop_front();
                }
            }
        }
    }

    /// The samples from `span.age` seconds ago until `now`, one every `span.incr` seconds. There are
    /// none for times after the last sample, or when the process did not take any.
    pub(crate) fn over(&self, span: Span, now: u64) -> Samples {
        let reaches = |(period, capacity): &(u64, usize)| period * *capacity as u64 > span.age;
        let nth = TIERS.iter().take(self.depth).position(reaches).unwrap_or(self.depth.saturating_sub(1));
        let last = self.last().unwrap_or_default();
        let mut samples = Samples::new();
        let mut at = now - now % span.incr;
        for _ in 0..=span.age / span.incr {
            let found = self.tiers[nth].iter().rev().find(|(taken, _)| *taken <= at);
            // A busy node may miss a sample. The one before stands in for it.
            if let Some((_, counts)) = found.filter(|(taken, _)| at <= last && at - taken < 2 * TIERS[nth].0) {
                samples.insert(at, counts.clone());
            }
            let Some(before) = at.checked_sub(span.incr) else { break };
            at = before;
        }
        samples
    }

    /// When the last sample was taken.
    pub(crate) fn last(&self) -> Option<u64> {
        self.tiers[0].back().map(|(taken, _)| *taken)
    }
}

/// Which samples a request asks for.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Span {
    /// How far they reach back, in seconds.
    pub age: u64,
    /// The seconds between two samples.
    pub incr: u64,
}

/// Adds up the samples of several processes up to `until`. A counter stays in the sum after its process
/// has ended, and its value at the first sample does not appear as growth. A gauge ends with its process.
pub fn sum(processes: &[&Samples], until: u64, is_counter: impl Fn(usize) -> bool) -> Samples {
    let times: BTreeSet<u64> =
        processes.iter().flat_map(|samples| samples.range(..=until)).map(|(at, _)| *at).collect();
    let mut sum = Samples::new();
    for samples in processes {
        let Some(mut last) = samples.values().next() else { continue };
        for at in &times {
            let now = samples.get(at);
            last = now.unwrap_or(last);
            // Nodes of earlier releases have fewer metrics.
            let sums = sum.entry(*at).or_default();
            sums.resize(sums.len().max(last.len()), 0);
            for (nth, sum) in sums.iter_mut().enumerate() {
                let counts = if is_counter(nth) { Some(last) } else { now };
                *sum += counts.and_then(|counts| counts.get(nth)).copied().unwrap_or_default();
            }
        }
    }
    sum
}

/// The latest time for which all of these live processes have samples, which are `incr` seconds apart. A
/// process that lags by more than three samples is ignored.
pub fn complete_until<'a>(live: impl Iterator<Item = &'a Samples> + Clone, incr: u64) -> u64 {
    let ends = live.filter_map(|samples| samples.keys().next_back().copied());
    let latest = ends.clone().max().unwrap_or_default();
    ends.filter(|end| latest - end <= 3 * incr).min().unwrap_or_default()
}

/// Puts the samples of the nth counter into its `…_details`.
pub fn add_details(details: &mut Value, samples: &Samples, nth: usize) {
    let counts: Vec<(u64, u64)> = samples.iter().filter_map(|(at, counts)| Some((*at, *counts.get(nth)?))).collect();
    let (Some((first_at, first)), Some((last_at, last))) = (counts.first(), counts.last()) else { return };
    let average = counts.iter().map(|(_, count)| *count as f64).sum::<f64>() / counts.len() as f64;
    let seconds = (last_at - first_at).max(1) as f64;
    let newest_first = counts.iter().rev().map(|(at, count)| json!({"sample": count, "timestamp": at * 1_000}));
    details["samples"] = newest_first.collect();
    details["avg"] = average.into();
    details["avg_rate"] = ((*last as f64 - *first as f64) / seconds).into();
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn samples_cover_the_requested_span_and_are_bounded() {
        let mut series = Series::long();
        for nth in 0..20_000 {
            series.take(nth * PERIOD, &[nth]);
        }
        let now = 19_999 * PERIOD;
        let ten_minutes = series.over(Span { age: 600, incr: 5 }, now);
        assert_eq!((ten_minutes.len(), ten_minutes[&now][0]), (121, 19_999));
        assert_eq!(series.over(Span { age: 86_400, incr: 1_800 }, now).len(), 49);
        assert!(series.tiers.iter().all(|tier| tier.len() <= 122));
    }

    #[test]
    fn there_are_no_samples_for_times_without_the_process() {
        let mut series = Series::long();
        for at in [100, 105, 115, 200, 205] {
            series.take(at, &[at]);
        }
        let found = series.over(Span { age: 600, incr: 5 }, 300);
        // A missing sample is replaced by the previous one.
        let expected = [(100, 100), (105, 105), (110, 105), (115, 115), (120, 115), (200, 200), (205, 205)];
        assert_eq!(found, expected.into_iter().map(|(at, value)| (at, vec![value])).collect());
    }

    #[test]
    fn an_ended_process_stays_in_counters_but_not_in_gauges() {
        let samples = |list: &[(u64, u64, u64)]| list.iter().map(|(at, a, b)| (*at, vec![*a, *b])).collect::<Samples>();
        let ended = samples(&[(5, 7, 100), (10, 7, 110)]);
        let live = samples(&[(5, 1, 20), (10, 1, 21), (15, 9, 30), (20, 9, 40)]);
        let late = samples(&[(10, 2, 1_000), (15, 2, 1_000)]);
        let until = complete_until([&live, &late].into_iter(), 5);
        assert_eq!(until, 15);
        let sum = sum(&[&ended, &live, &late], until, |nth| nth == 1);
        assert_eq!(sum, samples(&[(5, 8, 1_120), (10, 10, 1_131), (15, 11, 1_140)]));
        let mut details = json!({"rate": 0.0});
        add_details(&mut details, &sum, 0);
        assert_eq!(details["samples"][0], json!({"sample": 11, "timestamp": 15_000}));
        assert_eq!(details["avg"], 29.0 / 3.0);
    }

    #[test]
    fn a_node_that_takes_no_samples_does_not_delay_the_sum() {
        let taken = |at| Samples::from([(at, vec![0])]);
        assert_eq!(complete_until([taken(100), taken(10), Samples::new()].iter(), 5), 100);
        assert_eq!(complete_until([].iter(), 5), 0);
    }
}
