//! Measurements of publishers and consumers, and the counters that they share. They update the
//! counters once per batch; others read them meanwhile.

use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};
use std::time::{Duration, Instant};

use hdrhistogram::Histogram;
use serde::Serialize;
use tokio::time::{Interval, MissedTickBehavior};

use super::Groups;

/// How often an idle client checks its heartbeats, and whether to stop.
const TICK: Duration = Duration::from_millis(100);

/// Latencies in nanoseconds, precise to three digits.
#[derive(Clone, Debug)]
pub struct Latencies(Option<Histogram<u64>>);

impl Default for Latencies {
    fn default() -> Self {
        // From a microsecond to an hour.
        Self(Histogram::new_with_bounds(1000, 3_600_000_000_000, 3).ok())
    }
}

impl Latencies {
    /// Records a latency.
    #[inline]
    pub fn record(&mut self, nanos: u64) {
        if let Some(histogram) = &mut self.0 {
            histogram.saturating_record(nanos);
        }
    }

    /// Adds the latencies of another.
    pub fn merge(&mut self, other: &Latencies) {
        if let (Some(ours), Some(theirs)) = (&mut self.0, &other.0) {
            // This fails only if bounds differ, and all have the same.
            let _ = ours.add(theirs);
        }
    }

    /// The usual quantiles.
    #[must_use]
    pub fn quantiles(&self) -> Quantiles {
        let Some(histogram) = self.0.as_ref().filter(|histogram| !histogram.is_empty()) else {
            return Quantiles::default();
        };
        let at = |quantile: f64| histogram.value_at_quantile(quantile) as f64 / 1e6;
        Quantiles { p50: at(0.5), p90: at(0.9), p99: at(0.99), p999: at(0.999), max: histogram.max() as f64 / 1e6 }
    }
}

/// Quantiles of latencies, in milliseconds.
#[derive(Clone, Copy, Debug, Default, PartialEq, Serialize)]
#[allow(missing_docs, reason = "the names are self-explanatory")]
pub struct Quantiles {
    pub p50: f64,
    pub p90: f64,
    pub p99: f64,
    pub p999: f64,
    pub max: f64,
}

/// The longest time between two events of a kind.
#[derive(Debug, Default)]
pub struct Gap {
    last: AtomicU64,
    longest: AtomicU64,
}

impl Gap {
    /// Records an event at `now`, a time of [`Shared::now`].
    pub fn event(&self, now: u64) {
        let last = self.last.swap(now, Ordering::Relaxed);
        if last != 0 {
            self.longest.fetch_max(now.saturating_sub(last), Ordering::Relaxed);
        }
    }

    /// Forgets all gaps before `now`.
    pub fn restart(&self, now: u64) {
        self.last.store(now, Ordering::Relaxed);
        self.longest.store(0, Ordering::Relaxed);
    }

    /// The longest gap, including the one since the last event.
    #[must_use]
    pub fn longest(&self, now: u64) -> Duration {
        let last = self.last.load(Ordering::Relaxed);
        let open = if last == 0 { 0 } else { now.saturating_sub(last) };
        Duration::from_nanos(open.max(self.longest.load(Ordering::Relaxed)))
    }
}

/// The state that all publishers and consumers of a run share.
#[derive(Debug)]
pub struct Shared {
    /// Identifies the run in each message's stamp.
    pub run: u32,
    began: Instant,
    /// Whether latencies are recorded.
    pub measuring: AtomicBool,
    /// Signals publishers to stop sending new messages.
    pub stop_publishing: AtomicBool,
    /// Signals consumers to stop.
    pub stop_consuming: AtomicBool,
    /// Consumers that have made their first connection.
    pub consumers: AtomicU64,
    /// Messages sent.
    pub attempted: AtomicU64,
    /// Messages confirmed.
    pub confirmed: AtomicU64,
    /// Distinct messages delivered.
    pub delivered: AtomicU64,
    /// If set, publishers spread their messages over these groups, and consumers check them.
    pub groups: Option<Groups>,
}

impl Shared {
    /// The state of a run that begins now.
    #[must_use]
    pub fn new(run: u32) -> Self {
        Self {
            run,
            began: Instant::now(),
            measuring: AtomicBool::new(false),
            stop_publishing: AtomicBool::new(false),
            stop_consuming: AtomicBool::new(false),
            consumers: AtomicU64::new(0),
            attempted: AtomicU64::new(0),
            confirmed: AtomicU64::new(0),
            delivered: AtomicU64::new(0),
            groups: None,
        }
    }

    /// Enables message groups. Their checks require consumers that acknowledge.
    #[must_use]
    pub fn with_groups(self, groups: Option<Groups>) -> Self {
        Self { groups, ..self }
    }

    /// Nanoseconds since the run began.
    #[inline]
    #[must_use]
    pub fn now(&self) -> u64 {
        u64::try_from(self.began.elapsed().as_nanos()).unwrap_or(u64::MAX)
    }

    /// The timer of a client. All clients tick together, so that the process wakes once for all of them.
    pub(crate) fn ticks(&self) -> Interval {
        let mut ticks = tokio::time::interval_at(self.began.into(), TICK);
        ticks.set_missed_tick_behavior(MissedTickBehavior::Skip);
        ticks
    }

    /// The counters at this moment.
    #[must_use]
    pub fn counts(&self) -> Counts {
        Counts {
            at: self.now(),
            attempted: self.attempted.load(Ordering::Relaxed),
            confirmed: self.confirmed.load(Ordering::Relaxed),
            delivered: self.delivered.load(Ordering::Relaxed),
        }
    }
}

/// The counters at one moment; see [`Shared::counts`].
#[derive(Clone, Copy, Debug, Default)]
pub struct Counts {
    /// When, in nanoseconds since the run began.
    pub at: u64,
    /// Messages sent.
    pub attempted: u64,
    /// Messages confirmed.
    pub confirmed: u64,
    /// Distinct messages delivered.
    pub delivered: u64,
}

impl Counts {
    /// Seconds since `earlier`.
    #[must_use]
    pub fn seconds_since(&self, earlier: &Counts) -> f64 {
        self.at.saturating_sub(earlier.at) as f64 / 1e9
    }

    /// Messages confirmed per second since `earlier`.
    #[must_use]
    pub fn confirmed_per_second(&self, earlier: &Counts) -> u64 {
        let confirmed = self.confirmed.saturating_sub(earlier.confirmed);
        confirmed * 1_000_000_000 / self.at.saturating_sub(earlier.at).max(1)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_longest_gap_counts_from_the_restart() {
        let gap = Gap::default();
        for now in [100, 5000, 5100] {
            gap.event(now);
        }
        assert_eq!(gap.longest(5100), Duration::from_nanos(4900));
        gap.restart(6000);
        gap.event(6300);
        gap.event(6500);
        assert_eq!(gap.longest(6600), Duration::from_nanos(300));
        assert_eq!(gap.longest(9500), Duration::from_nanos(3000), "it is not over");
    }

    #[test]
    fn a_rate_covers_the_interval_between_two_counts() {
        let counts = |at, confirmed| Counts { at, confirmed, ..Counts::default() };
        assert_eq!(counts(3_500_000_000, 1_300).confirmed_per_second(&counts(1_000_000_000, 300)), 400);
        assert_eq!(counts(7, 0).confirmed_per_second(&counts(7, 0)), 0);
    }

    #[test]
    fn quantiles_are_milliseconds() {
        let mut latencies = Latencies::default();
        assert_eq!(latencies.quantiles(), Quantiles::default());
        for millis in 1..=100 {
            latencies.record(millis * 1_000_000);
        }
        let mut both = Latencies::default();
        both.merge(&latencies);
        let quantiles = both.quantiles();
        assert!((quantiles.p50 - 50.0).abs() < 0.2 && (quantiles.max - 100.0).abs() < 0.2, "{quantiles:?}");
    }
}
