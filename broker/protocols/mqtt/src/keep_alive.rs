//! Detects a client that is silent for one and a half times its Keep Alive.

use std::time::Duration;

use tokio::time::Instant;

/// Relies on the connection's ticks, which come twice per Keep Alive, so a healthy client needs no timer of its own.
#[derive(Debug)]
pub(crate) struct KeepAlive {
    /// In seconds; 0 means none.
    interval: u16,
    last_activity: Instant,
    /// Set if the client's time ends before the next tick.
    pub(crate) deadline: Option<Instant>,
}

impl KeepAlive {
    pub(crate) fn new(interval: u16, now: Instant) -> Self {
        Self { interval, last_activity: now, deadline: None }
    }

    #[inline]
    pub(crate) fn on_activity(&mut self, now: Instant) {
        self.last_activity = now;
        self.deadline = None;
    }

    /// Call this at each tick and at the deadline.
    pub(crate) fn has_expired(&mut self, now: Instant) -> bool {
        let tick = Duration::from_secs(self.interval.into()) / 2;
        let expiry = self.last_activity + 3 * tick;
        self.deadline = (self.interval > 0 && expiry <= now + tick).then_some(expiry);
        self.interval > 0 && expiry <= now
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn expires_after_exactly_one_and_a_half_intervals() {
        let start = Instant::now();
        let at = |seconds| start + Duration::from_secs(seconds);
        let mut keep_alive = KeepAlive::new(10, start);
        keep_alive.on_activity(at(1));
        assert!(!keep_alive.has_expired(at(10)) && keep_alive.deadline.is_none());
        assert!(!keep_alive.has_expired(at(15)));
        assert_eq!(keep_alive.deadline, Some(at(16)));
        assert!(keep_alive.has_expired(at(16)));

        let mut unlimited = KeepAlive::new(0, start);
        assert!(!unlimited.has_expired(at(1 << 20)) && unlimited.deadline.is_none());
    }
}
