//! Detects when a connection becomes idle, so that it can release its buffers.

use std::pin::Pin;
use std::time::Duration;

use tokio::time::{Sleep, sleep};

/// A connection is idle if it transfers fewer than `MIN_BYTES` in an `INTERVAL`.
const MIN_BYTES: u64 = 64;
const INTERVAL: Duration = Duration::from_secs(1);

/// Costs a busy connection one timer per second, and an idle connection none.
#[derive(Debug, Default)]
pub(super) struct IdleDetector {
    /// The bytes that had been transferred when the timer was set or expired.
    transferred: u64,
    timer: Option<Pin<Box<Sleep>>>,
}

impl IdleDetector {
    /// Completes once each time the connection becomes idle. `transferred` is the total of both directions in bytes.
    /// Cancel safe.
    pub(super) async fn becomes_idle(&mut self, transferred: u64) {
        loop {
            let is_busy = transferred - self.transferred >= MIN_BYTES;
            match &mut self.timer {
                Some(timer) => timer.await,
                None if is_busy => {}
                None => std::future::pending().await,
            }
            *self = Self { transferred, timer: is_busy.then(|| Box::pin(sleep(INTERVAL))) };
            if !is_busy {
                return;
            }
        }
    }
}

#[cfg(test)]
mod tests {
    use tokio::time::timeout;

    use super::*;

    #[tokio::test(start_paused = true)]
    async fn fires_once_after_the_traffic_ends() {
        let mut detector = IdleDetector::default();
        for turn in 1..=20 {
            assert!(timeout(INTERVAL / 3, detector.becomes_idle(turn * 100)).await.is_err(), "busy");
        }
        assert!(timeout(3 * INTERVAL, detector.becomes_idle(2_000)).await.is_ok());
        assert!(timeout(60 * INTERVAL, detector.becomes_idle(2_008)).await.is_err(), "a heartbeat");
    }
}
