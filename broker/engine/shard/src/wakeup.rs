//! When a queue needs its next turn if no input arrives.

use warren_types::{Clock, Moment};

/// The longest timer for a deadline by the wall clock, in milliseconds. That clock may be set, so it is read again.
const MAX_WALL_TIMER: u64 = 60_000;

/// The more urgent wake-up is the lesser one, so `min` combines them.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) enum Wakeup {
    /// The queue polls a condition, and must not sleep.
    EveryTick,
    /// The queue may sleep until this moment.
    At(Moment),
    Never,
}

impl Wakeup {
    pub(crate) fn ticks_if(is_polling: bool) -> Self {
        if is_polling { Self::EveryTick } else { Self::Never }
    }

    /// Adds a deadline, if there is one.
    pub(crate) fn or_at(self, deadline: Option<Moment>) -> Self {
        self.min(deadline.map_or(Self::Never, Self::At))
    }

    /// Adds a deadline in milliseconds since 1970, if there is one.
    pub(crate) fn or_at_wall(self, deadline: Option<u64>, Clock { now, wall }: Clock) -> Self {
        self.or_at(deadline.map(|at| now.plus_micros(at.saturating_sub(wall).min(MAX_WALL_TIMER) * 1_000)))
    }
}
