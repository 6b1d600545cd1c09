//! Clocks. The protocol uses `CLOCK_BOOTTIME`, which keeps running while the machine is suspended, so that no lease
//! outlives a suspension (§6.7). Message ages use the cluster's time (§6.12), which is the system clock unless the other
//! nodes contradict that.

use std::sync::OnceLock;
use std::sync::atomic::{AtomicI64, AtomicU64, Ordering::Relaxed};
use std::time::{Duration, SystemTime, UNIX_EPOCH};

use parking_lot::Mutex;
use rustix::time::{ClockId, clock_gettime};
use tokio::time::{Interval, MissedTickBehavior, Sleep, interval_at, sleep};
use warren_types::{CLOCK_TOLERANCE, Clock, Moment, NodeId};

use crate::config::TICK;

/// The current time on the protocol's clock.
#[must_use]
pub fn now() -> Moment {
    if let Some(simulated) = SIMULATED.get() {
        return simulated();
    }
    let time = clock_gettime(ClockId::Boottime);
    let micros = time.tv_sec.unsigned_abs() * 1_000_000 + time.tv_nsec.unsigned_abs() / 1_000;
    Moment(micros)
}

static SIMULATED: OnceLock<fn() -> Moment> = OnceLock::new();

/// Replaces [`now`] for this whole process, from the first call on. A simulation can intercept the other clocks in the C
/// library, which this one bypasses.
pub fn simulate(now: fn() -> Moment) {
    SIMULATED.get_or_init(|| now);
}

/// The cluster's time minus [`now`], in microseconds; 0 until a node has set it. A jump of the system clock thus has no
/// effect before the other nodes have been asked.
static ORIGIN: AtomicI64 = AtomicI64::new(0);

/// The protocol's clock and the cluster's time. A process that is no node gets its system clock.
#[must_use]
pub fn read() -> Clock {
    let now = now();
    let wall = match ORIGIN.load(Relaxed) {
        0 => system(),
        origin => now.0.saturating_add_signed(origin) / 1_000,
    };
    Clock { now, wall }
}

/// The cluster's time, in milliseconds since 1970. Use it for all ages and deadlines that are stored.
#[must_use]
pub fn wall() -> u64 {
    read().wall
}

/// This machine's wall clock, in milliseconds since 1970.
pub(crate) fn system() -> u64 {
    micros(since_epoch()) / 1_000
}

/// This machine's wall clock minus [`now`], in microseconds. It changes only when that clock is set.
pub(crate) fn system_origin() -> i64 {
    // The thread may be preempted between two readings, so the closest of a few pairs counts.
    let measure = |_| {
        let before = now();
        let wall = micros(since_epoch());
        (now().micros_since(before), wall.cast_signed() - before.0.cast_signed())
    };
    (0..3).map(measure).min().map_or(0, |(_, origin)| origin)
}

/// Sets the cluster's time, as its difference from [`now`] in microseconds.
pub(crate) fn set_origin(origin: i64) {
    let mut jumps = JUMPS.lock();
    let previous = ORIGIN.swap(origin, Relaxed);
    if previous != 0 && previous.abs_diff(origin) / 1_000 > CLOCK_TOLERANCE {
        if jumps.len() == MAX_JUMPS {
            jumps.remove(0);
        }
        let at = now();
        let [from, to] = [previous, origin].map(|origin| at.0.saturating_add_signed(origin) / 1_000);
        jumps.push(Jump { at, from, to });
    }
}

/// A change of the cluster's time by more than the tolerance of clocks.
#[derive(Clone, Copy, Debug)]
pub struct Jump {
    /// When this process followed it.
    pub at: Moment,
    /// The time before the jump, in milliseconds since 1970.
    pub from: u64,
    /// The time after the jump.
    pub to: u64,
}

const MAX_JUMPS: usize = 256;
static JUMPS: Mutex<Vec<Jump>> = Mutex::new(Vec::new());

/// Reads the clocks, together with the jumps between `moment` and that reading, oldest first.
#[must_use]
pub fn jumps_since(moment: Moment) -> (Clock, Vec<Jump>) {
    let jumps = JUMPS.lock();
    (read(), jumps.iter().filter(|jump| jump.at > moment).copied().collect())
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

/// How far this process's [ticks](tick) precede the [shared ones](shared_tick), in microseconds.
static PHASE: AtomicU64 = AtomicU64::new(0);

/// Shifts this process's [ticks](tick) by an amount that depends on its node. A confirm needs all replicas, so it would be
/// slowest if they all did their periodic work at the same time.
pub fn set_phase(node: NodeId) {
    // Whole milliseconds, which is the resolution of timers.
    PHASE.store(node.0 % micros(TICK) / 1_000 * 1_000, Relaxed);
}

fn since_multiple(time: Duration, period: Duration) -> Duration {
    let nanos = time.as_nanos().checked_rem(period.as_nanos()).unwrap_or(0);
    Duration::from_nanos(u64::try_from(nanos).unwrap_or(0))
}

/// The time since the wall clock last passed a multiple of `period`.
pub(crate) fn since_shared_tick(period: Duration) -> Duration {
    since_multiple(since_epoch(), period)
}

/// Sleeps until the wall clock passes the next multiple of `period`, which happens on all nodes at about the same time.
pub fn shared_tick(period: Duration) -> Sleep {
    sleep(period - since_shared_tick(period))
}

/// Sleeps until this process's next tick of this `period`, and never for longer than that. Periodic tasks that wait this way
/// share one wake-up, which costs an idle node more than their work does.
pub fn tick(period: Duration) -> Sleep {
    let phase = Duration::from_micros(PHASE.load(Relaxed));
    sleep(period - since_multiple(since_epoch() + phase, period))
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
