//! The archiver's settings, and the periods that follow from them.

use std::time::Duration;

/// The node's options for archiving.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Settings {
    /// The longest time that a change waits for its upload to start.
    pub interval: Duration,
    /// The bytes of entries at which an object is full.
    pub object_size: u64,
    /// How far back a restore can go.
    pub restore_window: Duration,
    /// The time between two checks that the latest point can be restored.
    pub proof_interval: Duration,
}

impl Settings {
    /// How long objects are kept beyond the restore window. It covers a restore in progress, the age of the restorable
    /// point, and the five seconds by which a restore applies acknowledgements earlier.
    #[must_use]
    pub fn margin(&self) -> Duration {
        self.restore_window.min(Duration::from_secs(600)) + 2 * self.interval + Duration::from_secs(5)
    }

    /// The age at which no restore needs a state any more.
    pub(crate) fn retention(&self) -> Duration {
        self.restore_window + self.margin()
    }

    /// The time between the checkpoints of a changing queue, and between two searches for expired objects.
    pub(crate) fn period(&self) -> Duration {
        let period = (self.restore_window / 4).min(Duration::from_secs(3600)).max(self.interval);
        // The wall clock and the monotonic clock both measure it, so it has the resolution of the former.
        Duration::from_millis(period.as_millis().try_into().unwrap_or(u64::MAX))
    }

    /// The delay after this many consecutive failures.
    pub(crate) fn backoff(&self, failures: u32) -> Duration {
        let max = self.interval.clamp(Duration::from_secs(1), Duration::from_secs(15));
        Duration::from_millis(100 << failures.min(8)).min(max)
    }
}
