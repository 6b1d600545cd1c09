//! Readings of the monotonic clock and of the wall clock.

use std::fmt;
use std::time::Duration;

use serde::{Deserialize, Serialize};

/// A moment on the node's own suspend-counting clock (`CLOCK_BOOTTIME`), in
/// microseconds. Moments of different processes are never compared (§6.7).
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord, Hash, Serialize, Deserialize)]
pub struct Moment(pub u64);

impl Moment {
    /// This moment plus a duration, saturating.
    #[inline]
    #[must_use]
    pub fn plus(self, duration: Duration) -> Self {
        self.plus_micros(u64::try_from(duration.as_micros()).unwrap_or(u64::MAX))
    }

    /// The time since an earlier moment, zero if it is not earlier.
    #[inline]
    #[must_use]
    pub const fn since(self, earlier: Self) -> Duration {
        Duration::from_micros(self.micros_since(earlier))
    }

    /// This moment plus a number of microseconds.
    #[must_use]
    pub const fn plus_micros(self, micros: u64) -> Self {
        Self(self.0.saturating_add(micros))
    }

    /// Microseconds since an earlier moment, 0 if it is not earlier.
    #[must_use]
    pub const fn micros_since(self, earlier: Self) -> u64 {
        self.0.saturating_sub(earlier.0)
    }
}

/// A reading of a wall clock, with a resolution of one millisecond. It is serialized as the number of milliseconds
/// since 1970.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord, Hash, Serialize, Deserialize)]
#[serde(transparent)]
pub struct WallTime(u64);

impl WallTime {
    /// The start of 1970, which is earlier than every other time.
    pub const EPOCH: Self = Self(0);
    /// The latest time that can be represented.
    pub const MAX: Self = Self(u64::MAX);

    /// The time at this number of milliseconds since 1970.
    #[must_use]
    pub const fn from_millis(millis: u64) -> Self {
        Self(millis)
    }

    /// The number of milliseconds since 1970.
    #[must_use]
    pub const fn as_millis(self) -> u64 {
        self.0
    }

    /// This time plus the whole milliseconds of a duration, saturating.
    #[must_use]
    pub fn plus(self, duration: Duration) -> Self {
        Self(self.0.saturating_add(millis(duration)))
    }

    /// This time minus the whole milliseconds of a duration, saturating.
    #[must_use]
    pub fn minus(self, duration: Duration) -> Self {
        Self(self.0.saturating_sub(millis(duration)))
    }

    /// The time since an earlier reading, zero if it is not earlier.
    #[must_use]
    pub const fn since(self, earlier: Self) -> Duration {
        Duration::from_millis(self.0.saturating_sub(earlier.0))
    }
}

fn millis(duration: Duration) -> u64 {
    u64::try_from(duration.as_millis()).unwrap_or(u64::MAX)
}

/// A duration in milliseconds, formatted for display.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Span(pub u64);

impl fmt::Display for Span {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        if self.0.is_multiple_of(1_000) { write!(f, "{} s", self.0 / 1_000) } else { write!(f, "{} ms", self.0) }
    }
}

/// The node's clocks at the time of an event.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Hash)]
pub struct Clock {
    /// The monotonic clock, for waits and leases.
    pub now: Moment,
    /// The wall clock, in milliseconds since 1970. Entries carry it (§3), and only the age of
    /// messages depends on it.
    pub wall: u64,
}

/// Two clocks agree if they differ by at most this many milliseconds (§6.12).
pub const CLOCK_TOLERANCE: u64 = 5_000;

/// How far the time of a deduplication key, a copied message or an archived checkpoint may be ahead of the wall clock
/// before it is discarded, in milliseconds.
pub const MAX_CLOCK_SKEW: u64 = 60_000;

/// Whether the clock that stamped `time` contradicts the one that now reads `wall`. Both are milliseconds since 1970.
#[must_use]
pub const fn is_ahead(time: u64, wall: u64) -> bool {
    time > wall.saturating_add(CLOCK_TOLERANCE)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn each_clock_counts_in_its_own_unit() {
        let duration = Duration::from_micros(2_500);
        assert_eq!(Moment(1).plus(duration), Moment(2_501));
        assert_eq!(Moment(2_501).since(Moment(1)), duration);
        assert_eq!(WallTime::from_millis(5).plus(duration).as_millis(), 7);
        assert_eq!(WallTime::from_millis(5).minus(duration).as_millis(), 3);
        assert_eq!(WallTime::from_millis(5).since(WallTime::EPOCH), Duration::from_millis(5));
    }

    #[test]
    fn arithmetic_saturates() {
        assert_eq!(Moment(1).plus(Duration::MAX), Moment(u64::MAX));
        assert_eq!(Moment(1).since(Moment(2)), Duration::ZERO);
        assert_eq!(WallTime::from_millis(1).plus(Duration::MAX), WallTime::MAX);
        assert_eq!(WallTime::from_millis(1).minus(Duration::MAX), WallTime::EPOCH);
        assert_eq!(WallTime::EPOCH.since(WallTime::MAX), Duration::ZERO);
    }
}
