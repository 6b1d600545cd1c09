//! Detects when a connection becomes idle, so that it can release its buffers.

use std::pin::Pin;
use std::task::{Context, Poll, ready};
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
    fn is_busy(&self, transferred: u64) -> bool {
        transferred - self.transferred >= MIN_BYTES
    }

    /// Whether an idle connection has become busy, so that [`Self::poll`] has to start the timer.
    pub(super) fn needs_timer(&self, transferred: u64) -> bool {
        self.timer.is_none() && self.is_busy(transferred)
    }

    /// Is ready once each time the connection becomes idle. `transferred` is the total of both directions in bytes.
    pub(super) fn poll(&mut self, cx: &mut Context<'_>, transferred: u64) -> Poll<()> {
        loop {
            let is_busy = self.is_busy(transferred);
            match &mut self.timer {
                Some(timer) => ready!(timer.as_mut().poll(cx)),
                None if is_busy => {}
                None => return Poll::Pending,
            }
            *self = Self { transferred, timer: is_busy.then(|| Box::pin(sleep(INTERVAL))) };
            if !is_busy {
                return Poll::Ready(());
            }
        }
    }
}

#[cfg(test)]
mod tests {
    use std::future::poll_fn;

    use tokio::time::timeout;

    use super::*;

    #[tokio::test(start_paused = true)]
    async fn fires_once_after_the_traffic_ends() {
        let mut detector = IdleDetector::default();
        for turn in 1..=20 {
            assert!(timeout(INTERVAL / 3, poll_fn(|cx| detector.poll(cx, turn * 100))).await.is_err(), "busy");
        }
        assert!(timeout(3 * INTERVAL, poll_fn(|cx| detector.poll(cx, 2_000))).await.is_ok());
        assert!(timeout(60 * INTERVAL, poll_fn(|cx| detector.poll(cx, 2_008))).await.is_err(), "a heartbeat");
    }
}
