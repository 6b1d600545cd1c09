//! Runs the invariant checks that visit a whole state, if `WARREN_CHECK_INVARIANTS=1`. Drills and tests set the variable.
//!
//! It is not an option of the configuration, because upgrade tests pass it to earlier releases, which reject unknown options.

use std::fmt::Display;
use std::sync::atomic::{AtomicU64, Ordering::Relaxed};

use rustix::time::{ClockId, clock_gettime};

use crate::clock;

/// The environment variable that enables the checks.
pub const VARIABLE: &str = "WARREN_CHECK_INVARIANTS";

/// The pause after a check, as a multiple of its CPU time. A small state is thus checked after nearly every change,
/// and a large one without slowing the node down.
const PAUSE: u64 = 30;

/// Decides when one state is checked.
#[derive(Debug)]
pub struct InvariantChecks {
    /// The time of the next check on the protocol's clock, in microseconds; `None` if the checks are disabled.
    due: Option<AtomicU64>,
}

impl InvariantChecks {
    /// Checks that run only if [`is_enabled`].
    #[must_use]
    pub fn from_environment() -> Self {
        Self::new(is_enabled())
    }

    fn new(is_enabled: bool) -> Self {
        Self { due: is_enabled.then(AtomicU64::default) }
    }

    /// Calls `check` if a check is due.
    ///
    /// # Panics
    /// With the violation that `check` returns.
    pub fn run<E: Display>(&self, check: impl FnOnce() -> Result<(), E>) {
        let Some(due) = self.due.as_ref().filter(|due| due.load(Relaxed) <= clock::now().0) else { return };
        // Elapsed time would include the freezes that drills inject, and suspend the checks just after them.
        let began = thread_cpu_micros();
        #[expect(clippy::panic, reason = "a node must not act on an inconsistent state")]
        if let Err(violation) = check() {
            panic!("{violation}");
        }
        due.store(clock::now().0 + PAUSE * (thread_cpu_micros() - began), Relaxed);
    }
}

/// Whether [`VARIABLE`] is `1`.
#[must_use]
pub fn is_enabled() -> bool {
    std::env::var_os(VARIABLE).is_some_and(|value| value == "1")
}

fn thread_cpu_micros() -> u64 {
    let time = clock_gettime(ClockId::ThreadCPUTime);
    time.tv_sec.unsigned_abs() * 1_000_000 + time.tv_nsec.unsigned_abs() / 1_000
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    #[should_panic(expected = "invariant violated: on purpose")]
    fn a_violation_panics() {
        InvariantChecks::new(true).run(|| Err("invariant violated: on purpose"));
    }

    #[test]
    fn disabled_checks_do_not_run() {
        InvariantChecks::new(false).run(|| Err("the check has run"));
    }

    #[test]
    fn the_pause_grows_with_the_cost_of_a_check() {
        const COST: u64 = 2_000;
        let checks = InvariantChecks::new(true);
        let before = clock::now().0;
        checks.run(|| {
            let end = thread_cpu_micros() + COST;
            while thread_cpu_micros() < end {}
            Ok::<_, &str>(())
        });
        assert!(checks.due.is_some_and(|due| due.into_inner() >= before + PAUSE * COST));
    }
}
