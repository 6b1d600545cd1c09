//! Clocks. The protocol uses `CLOCK_BOOTTIME`, which keeps running while the machine is suspended, so that no lease
//! outlives a suspension (§6.7). Message ages use the wall clock (§3).

use std::time::{Duration, SystemTime, UNIX_EPOCH};

use rustix::time::{ClockId, clock_gettime};
use tokio::time::{Interval, MissedTickBehavior, Sleep, interval_at, sleep};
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
    let time = since_epoch();
    time.as_secs() * 1_000 + u64::from(time.subsec_millis())
}

/// Reads the wall clock through the C library. `rustix` would call the vDSO directly, where `libfaketime` cannot
/// intercept it, and the drills could not move the clock.
fn since_epoch() -> Duration {
    SystemTime::now().duration_since(UNIX_EPOCH).unwrap_or_default()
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

/// The time since the wall clock last passed a multiple of `period`.
#[must_use]
pub fn since_tick(period: Duration) -> Duration {
    let nanos = since_epoch().as_nanos().checked_rem(period.as_nanos()).unwrap_or(0);
    Duration::from_nanos(u64::try_from(nanos).unwrap_or(0))
}

/// Sleeps until the wall clock passes the next multiple of `period`, and never for longer than `period`. Periodic
/// tasks that wait this way share one wake-up, which costs an idle node more than their work does.
pub fn tick(period: Duration) -> Sleep {
    sleep(period - since_tick(period))
}

/// Repeats [`tick`], starting immediately.
///
/// # Panics
/// If `period` is zero.
#[must_use]
pub fn ticks(period: Duration) -> Interval {
    let next = tick(period).deadline();
    let mut ticks = interval_at(next.checked_sub(period).unwrap_or(next), period);
    ticks.set_missed_tick_behavior(MissedTickBehavior::Skip);
    ticks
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
