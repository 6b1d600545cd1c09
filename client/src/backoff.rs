//! Delays between retries.

use std::time::Duration;

use backon::{BackoffBuilder, ExponentialBuilder};

/// The delay stops growing after this many doublings.
const MAX_DOUBLINGS: u32 = 20;

/// Exponential backoff with jitter, so that clients that failed together do not retry together.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Backoff {
    /// The first delay.
    pub first: Duration,
    /// The maximum delay.
    pub longest: Duration,
}

impl Backoff {
    /// Returns the delay after `failed` failed attempts: a random value between half of the nominal delay and all of
    /// it.
    #[must_use]
    pub fn after(&self, failed: u32) -> Duration {
        // Jitter adds up to 100 %, so the series uses half of the nominal delays.
        let series = ExponentialBuilder::new().with_min_delay(self.first / 2).with_max_delay(self.longest / 2);
        let doublings = failed.saturating_sub(1).min(MAX_DOUBLINGS) as usize;
        let delay = series.with_jitter().without_max_times().build().nth(doublings);
        delay.map_or(self.longest, |delay| delay.min(self.longest))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn delays_double_up_to_the_maximum() {
        let backoff = Backoff { first: Duration::from_millis(100), longest: Duration::from_secs(1) };
        for (failed, nominal) in [(1, 100), (2, 200), (4, 800), (5, 1000), (u32::MAX, 1000)] {
            let nominal = Duration::from_millis(nominal);
            let wait = backoff.after(failed);
            // The series is computed with `f32`.
            let rounding = Duration::from_micros(1);
            assert!(wait + rounding >= nominal / 2 && wait <= nominal + rounding, "{failed}: {wait:?}");
        }
    }
}
