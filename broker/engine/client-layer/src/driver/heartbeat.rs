//! Decides when to send a heartbeat and when a silent client is dead.

use std::task::{Context, Poll};
use std::time::Duration;

use tokio::time::{Instant, Interval, MissedTickBehavior, interval_at};

/// A client is dead after this many consecutive checks without input. There are two checks per interval.
const MAX_SILENT_CHECKS: u8 = 4;

/// The heartbeat intervals of a connection. Zero disables a direction.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct HeartbeatIntervals {
    /// The client receives a heartbeat or other output at least this often.
    pub send: Duration,
    /// The client is lost after two such intervals without input. Silence does not count while reads are paused.
    pub receive: Duration,
}

impl HeartbeatIntervals {
    /// The same interval in both directions.
    #[must_use]
    pub fn symmetric(seconds: u16) -> Self {
        let interval = Duration::from_secs(seconds.into());
        Self { send: interval, receive: interval }
    }
}

/// The source of one direction's checks.
enum Timer {
    Disabled,
    /// The connection's ticks have the right period, which saves a timer.
    Ticks,
    Own(Interval),
}

impl Timer {
    fn new(interval: Duration, tick: Duration) -> Self {
        match interval / 2 {
            Duration::ZERO => Self::Disabled,
            period if period == tick => Self::Ticks,
            period => {
                let mut timer = interval_at(Instant::now() + period, period);
                timer.set_missed_tick_behavior(MissedTickBehavior::Delay);
                Self::Own(timer)
            }
        }
    }

    fn has_fired(&mut self, cx: &mut Context<'_>) -> bool {
        if let Self::Own(timer) = self { timer.poll_tick(cx).is_ready() } else { false }
    }
}

/// The directions that are due for a check.
#[derive(Clone, Copy)]
pub(super) struct Checks {
    pub(super) send: bool,
    pub(super) receive: bool,
}

/// The timers of a connection, and its traffic since their last checks.
pub(super) struct Heartbeats {
    send: Timer,
    receive: Timer,
    /// The total of bytes sent at the last check.
    sent: u64,
    has_read: bool,
    silent_checks: u8,
}

impl Heartbeats {
    /// `tick` is the period of the connection's ticks.
    pub(super) fn new(intervals: HeartbeatIntervals, tick: Duration) -> Self {
        let send = Timer::new(intervals.send, tick);
        let receive = Timer::new(intervals.receive, tick);
        Self { send, receive, sent: 0, has_read: true, silent_checks: 0 }
    }

    /// Polls the timers of the directions that do not use the connection's ticks.
    pub(super) fn poll(&mut self, cx: &mut Context<'_>) -> Poll<Checks> {
        let send = self.send.has_fired(cx);
        let receive = self.receive.has_fired(cx);
        if send || receive { Poll::Ready(Checks { send, receive }) } else { Poll::Pending }
    }

    /// The checks that are due at each of the connection's ticks.
    pub(super) fn checks_at_tick(&self) -> Checks {
        Checks { send: matches!(self.send, Timer::Ticks), receive: matches!(self.receive, Timer::Ticks) }
    }

    pub(super) fn on_read(&mut self) {
        self.has_read = true;
    }

    /// Whether nothing was sent since the last check. `sent` is the total in bytes.
    pub(super) fn is_due(&mut self, sent: u64) -> bool {
        std::mem::replace(&mut self.sent, sent) == sent
    }

    /// Counts a check, and returns whether the client has been silent for too long.
    pub(super) fn has_expired(&mut self, is_reading: bool) -> bool {
        let is_silent = !std::mem::take(&mut self.has_read) && is_reading;
        self.silent_checks = if is_silent { self.silent_checks.saturating_add(1) } else { 0 };
        self.silent_checks >= MAX_SILENT_CHECKS
    }
}
