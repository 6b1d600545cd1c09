//! The *allowance*: the time that this node adds to its timeouts while it or its cluster is slow (§6.14).
//!
//! A node that is paused, or whose lease takes long to renew, cannot tell whether its peers are dead or equally slow. It
//! assumes the latter until a renewal is prompt again. The catalog's leader records its own allowance as the extension
//! of all leases, which is also the lowest allowance of every node.

use std::collections::VecDeque;
use std::pin::pin;
use std::time::Duration;

use parking_lot::Mutex;
use tokio::sync::watch;
use tokio::time::error::Elapsed;
use tokio::time::{Instant, timeout_at};
use warren_types::lease::LeaseExtension;

use crate::config::TICK;

/// The highest allowance, which bounds the time that a failover can lose.
pub(crate) const MAX_ALLOWANCE: Duration = Duration::from_secs(20);
/// A lease must outlast this many delayed hops: the four of a follower's renewal, the wait for the next, and a margin.
const HOPS: u32 = 6;
/// The hops of a renewal on the catalog's leader.
const HOPS_PER_RENEWAL: u32 = 2;
/// How long a delay counts if no prompt renewal follows it.
const MEMORY: Duration = Duration::from_secs(10);
/// How long it counts in any case. A renewal shows only that a majority runs, and an extension may be on its way.
const MIN_MEMORY: Duration = Duration::from_millis(600);

/// The delays that this node has observed.
pub(crate) struct Delays {
    /// A lease without an extension survives delays up to this.
    pub(crate) harmless: Duration,
    extension: watch::Receiver<LeaseExtension>,
    observed: Mutex<Observed>,
}

#[derive(Default)]
struct Observed {
    last_tick: Option<Instant>,
    /// The end of each delay and its harmful part per hop, oldest first.
    delays: VecDeque<(Instant, Duration)>,
    /// When the latest prompt renewal began.
    prompt_at: Option<Instant>,
    /// The sum of all harmful pauses that have ended.
    paused: Duration,
}

impl Observed {
    /// How long the next tick is overdue.
    fn pause(&self) -> Duration {
        self.last_tick.map_or(Duration::ZERO, |at| at.elapsed().saturating_sub(TICK))
    }
}

impl Delays {
    pub(crate) fn new(lease: Duration, extension: watch::Receiver<LeaseExtension>) -> Self {
        Self { harmless: lease / 4, extension, observed: Mutex::default() }
    }

    /// To be called at least every [`TICK`]. A late call shows that this process was paused.
    pub(crate) fn tick(&self) {
        let mut observed = self.observed.lock();
        observed.delays.retain(|(end, _)| end.elapsed() < MEMORY);
        let pause = observed.pause();
        if pause > self.harmless {
            observed.delays.push_back((Instant::now(), pause - self.harmless));
            observed.paused += pause;
        }
        observed.last_tick = Some(Instant::now());
    }

    /// The sum of the harmful pauses of this process, including one that has only just ended.
    pub(crate) fn paused(&self) -> Duration {
        let observed = self.observed.lock();
        observed.paused + Some(observed.pause()).filter(|pause| *pause > self.harmless).unwrap_or_default()
    }

    /// Records the end of a successful renewal of the lease.
    pub(crate) fn renewed(&self, began: Instant) {
        let mut observed = self.observed.lock();
        let duration = began.elapsed();
        if duration <= self.harmless {
            observed.prompt_at = Some(began);
        } else if observed.prompt_at < Some(began) {
            observed.delays.push_back((Instant::now(), (duration - self.harmless) / HOPS_PER_RENEWAL));
        }
    }

    /// Records the latency of this node's disk, which counts like a pause. To be called only until the first renewal, which
    /// needs a registration in the catalog, and so several writes.
    pub(crate) fn synced(&self, latency: Duration) {
        if latency > self.harmless {
            self.observed.lock().delays.push_back((Instant::now(), latency - self.harmless));
        }
    }

    /// The allowance for this node's own observations.
    pub(crate) fn own_allowance(&self) -> Duration {
        self.allowance_within(MIN_MEMORY)
    }

    /// The allowance for the delays that no prompt renewal has followed.
    pub(crate) fn lasting_allowance(&self) -> Duration {
        self.allowance_within(Duration::ZERO)
    }

    /// Includes a pause that has only just ended, because the timers that expired during it may run before the tick.
    fn allowance_within(&self, min_memory: Duration) -> Duration {
        let observed = self.observed.lock();
        let counts = |end: Instant| observed.prompt_at < Some(end) || end.elapsed() < min_memory;
        let delays = observed.delays.iter().filter(|(end, _)| counts(*end)).map(|(_, length)| *length);
        let longest = delays.fold(observed.pause().saturating_sub(self.harmless), Duration::max);
        (longest * HOPS).min(MAX_ALLOWANCE)
    }

    /// The time to add to a timeout; zero in a healthy cluster.
    pub(crate) fn allowance(&self) -> Duration {
        let granted = Duration::from_micros(self.extension.borrow().granted);
        self.own_allowance().max(granted)
    }

    /// Like Tokio's `timeout`, but longer by the allowance.
    pub(crate) async fn timeout<T>(&self, base: Duration, future: impl Future<Output = T>) -> Result<T, Elapsed> {
        self.timeout_at(Instant::now() + base, future).await
    }

    /// Like Tokio's `timeout_at`, but later by the allowance, which may change during the wait.
    pub(crate) async fn timeout_at<T>(&self, base: Instant, future: impl Future<Output = T>) -> Result<T, Elapsed> {
        let mut future = pin!(future);
        let mut check_at = base;
        loop {
            let result = timeout_at(check_at, &mut future).await;
            if result.is_ok() || self.has_passed(base) {
                return result;
            }
            check_at = Instant::now() + TICK;
        }
    }

    /// Whether a deadline and the allowance after it have passed.
    pub(crate) fn has_passed(&self, deadline: Instant) -> bool {
        Instant::now() >= deadline + self.allowance()
    }
}

#[cfg(test)]
mod tests {
    use tokio::time::{advance, sleep};

    use super::*;

    const SECOND: Duration = Duration::from_secs(1);

    fn delays() -> (Delays, watch::Sender<LeaseExtension>) {
        let (sender, extension) = watch::channel(LeaseExtension::default());
        (Delays::new(Duration::from_millis(600), extension), sender)
    }

    #[tokio::test(start_paused = true)]
    async fn a_pause_counts_before_the_next_tick_and_until_a_prompt_renewal() {
        let (delays, _) = delays();
        delays.tick();
        let before = Instant::now();
        advance(TICK).await;
        assert_eq!(delays.allowance(), Duration::ZERO);
        advance(Duration::from_millis(1_150)).await;
        for _ in 0..2 {
            assert_eq!(delays.allowance(), 6 * SECOND);
            assert_eq!(delays.paused(), Duration::from_millis(1_150));
            delays.tick();
        }
        delays.renewed(Instant::now());
        delays.renewed(before);
        assert_eq!(delays.lasting_allowance(), Duration::ZERO, "an overtaken renewal is outdated");
        for _ in 0..3 {
            assert_eq!(delays.allowance(), 6 * SECOND);
            advance(TICK).await;
            delays.tick();
        }
        assert_eq!(delays.allowance(), Duration::ZERO);
    }

    #[tokio::test(start_paused = true)]
    async fn a_running_timeout_follows_the_extension() {
        let (delays, extension) = delays();
        let began = Instant::now();
        let changes = async {
            sleep(SECOND / 2).await;
            extension.send_modify(|it| it.granted = 10_000_000);
            sleep(3 * SECOND).await;
            extension.send_modify(|it| it.granted = 0);
            std::future::pending::<()>().await;
        };
        assert!(delays.timeout(SECOND, changes).await.is_err());
        assert_eq!(began.elapsed(), Duration::from_millis(3_600));
    }
}
