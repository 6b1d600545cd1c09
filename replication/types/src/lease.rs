//! The durations of a node's lease (§6.7). All are microseconds.
//!
//! A holder uses less than the nominal duration, and the others wait longer than it. Together, the two margins allow for
//! clocks that run 10 % fast or slow, which is how far Linux lets a time daemon slew them.

use serde::{Deserialize, Serialize};

/// How long the holder may use a lease of this nominal duration, from the moment at which it sent its request.
#[must_use]
pub const fn usable(nominal: u64) -> u64 {
    nominal - nominal.div_ceil(6)
}

/// How long another node waits for a lease of this nominal duration to end.
#[must_use]
pub const fn wait(nominal: u64) -> u64 {
    nominal + nominal.div_ceil(99) * 2
}

/// The time that the catalog adds to every lease while the cluster is slow.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct LeaseExtension {
    /// The time that holders add.
    pub granted: u64,
    /// The time that waiting nodes add: the highest grant that a holder with an outdated catalog may still use.
    pub awaited: u64,
    /// Counts the grants.
    pub version: u64,
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_wait_on_the_fastest_clock_outlasts_a_lease_on_the_slowest() {
        for nominal in [100_000, 600_000, 600_001, 80_000_000] {
            let real_lease = usable(nominal) * 10_000 / 8_995;
            let real_wait = wait(nominal) * 10_000 / 11_005;
            assert!(real_lease < real_wait, "{nominal}");
        }
    }
}
