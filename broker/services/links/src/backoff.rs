//! How long a link waits before it connects again.

use std::time::Duration;

use rand::Rng;

/// The longest wait, unless the plan's first wait is longer. A broker that comes back is found
/// within this time; an attempt costs next to nothing.
const MOST: Duration = Duration::from_secs(2);

/// Waits that double up to [`MOST`]. Each is drawn at random between half of that and all of it,
/// so that links that lost the same broker do not all reconnect at once.
#[derive(Debug)]
pub(super) struct Backoff {
    first: Duration,
    failures: u32,
}

impl Backoff {
    pub(super) const fn new(first: Duration) -> Self {
        Self { first, failures: 0 }
    }

    /// Starts over, after a run that moved messages.
    pub(super) const fn reset(&mut self) {
        self.failures = 0;
    }

    /// Failures in a row.
    pub(super) const fn failures(&self) -> u32 {
        self.failures
    }

    pub(super) fn next(&mut self) -> Duration {
        let doubled = self.first.saturating_mul(1_u32.checked_shl(self.failures).unwrap_or(u32::MAX));
        let whole = doubled.min(MOST.max(self.first));
        self.failures = self.failures.saturating_add(1);
        whole.mul_f64(rand::rng().random_range(0.5..=1.0))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn an_end_that_comes_back_after_any_time_is_found_within_two_seconds() {
        for first in [0.0, 0.1, 1.0, 2.0] {
            let mut backoff = Backoff::new(Duration::from_secs_f64(first));
            assert!(backoff.next().as_secs_f64() <= first);
            assert!((0..100).all(|_| backoff.next() <= Duration::from_secs(2)));
            backoff.reset();
            assert!(backoff.next().as_secs_f64() <= first);
        }
    }

    #[test]
    fn a_longer_wait_that_was_asked_for_is_kept() {
        let mut slow = Backoff::new(Duration::from_secs(300));
        let waits = Duration::from_secs(150)..=Duration::from_secs(300);
        assert!((0..40).all(|_| waits.contains(&slow.next())));
    }
}
