//! Rates of counters and gauges that are requested again and again, computed from their values at an
//! earlier request. Entries that are not requested expire.

use std::collections::BTreeMap;
use std::time::{Duration, Instant};

use parking_lot::Mutex;

/// The shortest time over which a rate is measured.
const PERIOD: Duration = Duration::from_secs(5);
/// An entry expires after this long without a request, and its next rate is 0.
const EXPIRY: Duration = Duration::from_secs(60);

/// Earlier values of counters and gauges.
#[derive(Debug, Default)]
pub(crate) struct Rates(Mutex<History>);

#[derive(Debug, Default)]
struct History {
    /// By the name of the object that they belong to.
    by_name: BTreeMap<String, Readings>,
    /// When expired entries were last removed.
    swept: Option<Instant>,
}

/// The last recorded values, and those before.
#[derive(Debug, Default)]
struct Readings {
    before: Option<Reading>,
    last: Option<Reading>,
}

#[derive(Clone, Debug)]
struct Reading {
    at: Instant,
    counts: Vec<u64>,
}

impl Rates {
    /// The recent rate per second of each of these counters; 0 at the first request. A counter falls
    /// only if a node restarts or does not answer, which is no rate.
    pub(crate) fn of(&self, name: &str, counts: &[u64], now: Instant) -> Vec<f64> {
        self.of_gauges(name, counts, now).into_iter().map(|rate| rate.max(0.0)).collect()
    }

    /// The same of numbers that rise and fall, such as queue lengths: the rate of one that falls is
    /// negative.
    pub(crate) fn of_gauges(&self, name: &str, counts: &[u64], now: Instant) -> Vec<f64> {
        let History { by_name, swept } = &mut *self.0.lock();
        if swept.is_none_or(|swept| now.duration_since(swept) >= EXPIRY) {
            let is_recent = |last: &Reading| now.duration_since(last.at) < EXPIRY;
            by_name.retain(|_, readings| readings.last.as_ref().is_some_and(is_recent));
            *swept = Some(now);
        }
        let Readings { before, last } = by_name.entry(name.to_owned()).or_default();
        if last.as_ref().is_none_or(|last| now.duration_since(last.at) >= PERIOD) {
            *before = last.replace(Reading { at: now, counts: counts.to_vec() });
        }
        let is_fresh = |before: &&Reading| now.duration_since(before.at) < EXPIRY && now > before.at;
        let Some(before) = before.as_ref().filter(is_fresh) else { return vec![0.0; counts.len()] };
        let seconds = now.duration_since(before.at).as_secs_f64();
        counts.iter().zip(&before.counts).map(|(now, before)| (*now as f64 - *before as f64) / seconds).collect()
    }

    /// Forgets everything.
    pub(crate) fn clear(&self) {
        *self.0.lock() = History::default();
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn there_is_a_rate_from_the_second_reading_on() {
        let rates = Rates::default();
        let start = Instant::now();
        let read = |seconds: u64, count: u64| rates.of("a", &[count, 0], start + Duration::from_secs(seconds));
        assert_eq!(read(0, 100), [0.0, 0.0]);
        assert_eq!(read(5, 200), [20.0, 0.0]);
        assert_eq!(read(8, 300), [25.0, 0.0]);
        assert_eq!(read(100, 1_000), [0.0, 0.0]);
        // Counters that are not requested any more are removed.
        rates.of("b", &[1], start + Duration::from_secs(200));
        assert_eq!(rates.0.lock().by_name.keys().collect::<Vec<_>>(), ["b"]);
    }

    #[test]
    fn only_gauges_fall() {
        let rates = Rates::default();
        let start = Instant::now();
        let then = start + Duration::from_secs(5);
        rates.of("counter", &[100], start);
        rates.of_gauges("gauge", &[100], start);
        assert_eq!(rates.of("counter", &[50], then), [0.0]);
        assert_eq!(rates.of_gauges("gauge", &[50], then), [-10.0]);
    }
}
