//! Turns the durations of repeated probes into a latency.

use std::collections::VecDeque;
use std::time::Duration;

use tokio::time::Instant;

use super::whole_micros;

/// The number of samples whose median counts.
const WINDOW: usize = 5;

/// A latency. It is sampled at fixed intervals, and a running probe counts with its age. A slow probe thus has the weight
/// of the time that it takes, and shows before it ends.
#[derive(Debug, Default)]
pub(super) struct Gauge {
    running: Option<Instant>,
    last: Option<Duration>,
    samples: VecDeque<Duration>,
}

impl Gauge {
    pub(super) fn begin(&mut self) {
        self.running = Some(Instant::now());
    }

    /// Ends the running probe, and returns its duration.
    pub(super) fn end(&mut self) -> Duration {
        self.end_without(Duration::ZERO)
    }

    /// Like [`Self::end`], but leaves out the time that the probe has waited for a CPU.
    pub(super) fn end_without(&mut self, wait: Duration) -> Duration {
        let elapsed = self.running.take().map(|began| began.elapsed()).unwrap_or_default();
        let duration = elapsed.saturating_sub(wait);
        self.last = Some(duration);
        duration
    }

    /// Takes a sample, and returns the latency. There is none until a probe has ended.
    pub(super) fn sample(&mut self) -> Option<Duration> {
        let age = self.running.map(|began| began.elapsed()).unwrap_or_default();
        let sample = whole_micros(self.last?.max(age));
        if self.samples.len() == WINDOW {
            self.samples.pop_front();
        }
        self.samples.push_back(sample);
        let mut sorted = Vec::from(self.samples.clone());
        sorted.sort_unstable();
        sorted.get((sorted.len() - 1) / 2).copied()
    }
}

#[cfg(test)]
mod tests {
    use tokio::time::advance;

    use super::*;

    #[tokio::test(start_paused = true)]
    async fn a_stuck_probe_shows_before_it_ends_and_one_slow_sample_does_not() {
        let mut gauge = Gauge::default();
        gauge.begin();
        assert_eq!(gauge.sample(), None);
        advance(Duration::from_millis(2)).await;
        gauge.end();
        assert_eq!([(); WINDOW].map(|()| gauge.sample()), [Some(Duration::from_millis(2)); WINDOW]);
        gauge.begin();
        let mut seen = Vec::new();
        for _ in 0..4 {
            advance(Duration::from_millis(200)).await;
            seen.extend(gauge.sample());
        }
        assert_eq!(seen, [2, 2, 200, 400].map(Duration::from_millis));
    }
}
