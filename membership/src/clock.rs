//! Clocks. The protocol uses `CLOCK_BOOTTIME`, which keeps running while the machine is suspended, so that no lease
//! outlives a suspension (§6.7). Message ages use the wall clock (§3).

use std::time::Duration;

use rustix::time::{ClockId, clock_gettime};
use warren_replication::types::Moment;

/// The current time on the protocol's clock.
#[must_use]
pub fn now() -> Moment {
    let time = clock_gettime(ClockId::Boottime);
    let micros = time.tv_sec.unsigned_abs() * 1_000_000 + time.tv_nsec.unsigned_abs() / 1_000;
    Moment(micros)
}

/// The wall clock, in milliseconds since 1970. Use it only for the age of messages.
#[must_use]
pub fn wall() -> u64 {
    let time = clock_gettime(ClockId::Realtime);
    time.tv_sec.unsigned_abs() * 1_000 + time.tv_nsec.unsigned_abs() / 1_000_000
}

/// A duration in microseconds, the clock's unit; saturating.
#[must_use]
pub fn micros(duration: Duration) -> u64 {
    u64::try_from(duration.as_micros()).unwrap_or(u64::MAX)
}

/// The time remaining until `moment`; zero if it has passed.
#[must_use]
pub fn until(moment: Moment) -> Duration {
    Duration::from_micros(moment.micros_since(now()))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_clock_is_monotonic() {
        let before = now();
        assert!(before.0 > 0);
        assert!(now() >= before);
        assert!(until(before) == Duration::ZERO);
        assert!(until(before.plus_micros(60_000_000)) > Duration::from_secs(50));
    }
}
