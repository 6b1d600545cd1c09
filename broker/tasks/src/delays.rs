//! Injects delays where tasks race with each other, such as between a commit and its reply.
//!
//! They occur only if the process was started with [`VARIABLE`] set to a seed. A task can be late at each of these points on
//! any busy machine, so no guarantee may depend on their absence.

use std::collections::BTreeMap;
use std::hash::{DefaultHasher, Hash, Hasher};
use std::sync::{LazyLock, Mutex, PoisonError};
use std::time::{Duration, Instant};

/// The environment variable with the seed, which is a number.
pub const VARIABLE: &str = "WARREN_INJECT_DELAYS";

/// A point delays one in this many tasks, unless it is resting.
const ONE_IN: u64 = 3;
/// Delays last a power of two of milliseconds, up to this exponent.
const MAX_EXPONENT: u64 = 7;
/// After a delay, its point rests for this multiple of it. A point that is passed often thus does not stall the node.
const REST: u32 = 10;

static SEED: LazyLock<Option<u64>> = LazyLock::new(|| std::env::var(VARIABLE).ok()?.parse().ok());
static POINTS: Mutex<BTreeMap<&'static str, Point>> = Mutex::new(BTreeMap::new());

/// The seed, if delays are enabled.
#[must_use]
#[inline]
pub fn seed() -> Option<u64> {
    *SEED
}

/// A place for an injected delay.
pub async fn point(name: &'static str) {
    if let Some(delay) = seed().and_then(|seed| draw(seed, name)) {
        // The box keeps the timer out of the caller's future.
        Box::pin(tokio::time::sleep(delay)).await;
    }
}

#[cold]
fn draw(seed: u64, name: &'static str) -> Option<Duration> {
    let mut points = POINTS.lock().unwrap_or_else(PoisonError::into_inner);
    points.entry(name).or_insert_with(|| Point::new(seed, name)).pass(Instant::now())
}

#[derive(Debug)]
struct Point {
    /// Each seed uses about half of the points, because a race needs one side to be late while the other is not.
    is_used: bool,
    random: u64,
    rests_until: Option<Instant>,
}

impl Point {
    fn new(seed: u64, name: &str) -> Self {
        let random = hash((seed, name));
        Self { is_used: random.is_multiple_of(2), random, rests_until: None }
    }

    fn pass(&mut self, now: Instant) -> Option<Duration> {
        if !self.is_used || self.rests_until.is_some_and(|until| now < until) {
            return None;
        }
        self.random = hash(self.random);
        if !self.random.is_multiple_of(ONE_IN) {
            return None;
        }
        let exponent = self.random / ONE_IN % (MAX_EXPONENT + 1);
        let delay = Duration::from_millis(1 << exponent);
        self.rests_until = Some(now + delay * (1 + REST));
        Some(delay)
    }
}

fn hash(value: impl Hash) -> u64 {
    let mut hasher = DefaultHasher::new();
    value.hash(&mut hasher);
    hasher.finish()
}

#[cfg(test)]
mod tests {
    use super::*;

    const PASSES: u32 = 60_000;

    /// The delays of a point that is passed once per millisecond.
    fn delays(seed: u64) -> Vec<Duration> {
        let start = Instant::now();
        let mut point = Point::new(seed, "commit");
        (0..PASSES).filter_map(|nth| point.pass(start + Duration::from_millis(nth.into()))).collect()
    }

    #[test]
    fn a_seed_decides_whether_and_how_long_a_point_delays() {
        let used: Vec<u64> = (0..20).filter(|seed| !delays(*seed).is_empty()).collect();
        assert!((4..=16).contains(&used.len()), "{used:?}");
        assert_eq!(delays(used[0]), delays(used[0]));
        assert_ne!(delays(used[0]), delays(used[1]));
    }

    #[test]
    fn a_busy_point_delays_for_at_most_a_tenth_of_the_time() {
        for seed in 0..20 {
            assert!(delays(seed).iter().sum::<Duration>() <= Duration::from_millis(PASSES.into()) / 10);
        }
    }
}
