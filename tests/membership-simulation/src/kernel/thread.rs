//! The time and the random bytes that a simulated thread gets. Other threads, such as RocksDB's, get the real ones.

use std::cell::Cell;
use std::sync::atomic::{AtomicU64, Ordering::Relaxed};
use std::time::Duration;

use warren_history::Rng;
use warren_types::Moment;

/// The wall clock of a machine whose monotonic clock reads zero, as the time since 1970.
const WALL_CLOCK_ORIGIN: Duration = Duration::from_secs(1_800_000_000);

thread_local! {
    /// The monotonic clock of the machine that this thread belongs to at present.
    static CLOCK: Cell<Option<Duration>> = const { Cell::new(None) };
    /// How long each of this thread's syncs of a file takes.
    static SYNC_TIME: Cell<Duration> = const { Cell::new(Duration::ZERO) };
}

/// Seeds the next request for random bytes. Simulated threads never run at the same time.
static NEXT_SEED: AtomicU64 = AtomicU64::new(0);

pub(super) fn seed(seed: u64) {
    NEXT_SEED.store(seed << 32, Relaxed);
}

/// Sets this thread's monotonic clock, which then stands still.
pub(crate) fn set_clock(reading: Duration) {
    CLOCK.set(Some(reading));
}

/// Makes this thread's clock advance by this much during each sync of a file.
pub(crate) fn set_sync_time(time: Duration) {
    SYNC_TIME.set(time);
}

/// The protocol's clock of the current machine.
pub(crate) fn moment() -> Moment {
    Moment(monotonic().unwrap_or_default().as_micros() as u64)
}

pub(super) fn monotonic() -> Option<Duration> {
    CLOCK.get()
}

pub(super) fn wall_clock() -> Option<Duration> {
    Some(WALL_CLOCK_ORIGIN + monotonic()?)
}

pub(super) fn sync() {
    CLOCK.set(monotonic().map(|reading| reading + SYNC_TIME.get()));
}

pub(super) fn fill_random(buffer: &mut [u8]) {
    let mut rng = Rng::new(NEXT_SEED.fetch_add(1, Relaxed));
    buffer.fill_with(|| rng.below(256) as u8);
}
