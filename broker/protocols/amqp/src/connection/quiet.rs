//! Notices when a connection falls quiet, so that it can give its buffers back.

use std::pin::Pin;
use std::time::Duration;

use tokio::time::{Sleep, sleep};

/// A connection is quiet if it has moved less than so many octets in so much time.
const FEW: u64 = 64;
const WHILE: Duration = Duration::from_secs(1);

/// Costs a busy connection one timer a second, and a quiet one none.
#[derive(Debug, Default)]
pub(super) struct Quiet {
    /// The octets that had been moved when the timer was set, or had run out.
    moved: u64,
    timer: Option<Pin<Box<Sleep>>>,
}

impl Quiet {
    /// Ends once for each time that the connection falls quiet. `moved` counts the octets in both
    /// directions so far. Cancelling it loses nothing.
    pub(super) async fn fallen(&mut self, moved: u64) {
        loop {
            let is_busy = moved - self.moved >= FEW;
            match &mut self.timer {
                Some(timer) => timer.await,
                None if is_busy => {}
                None => std::future::pending().await,
            }
            *self = Self { moved, timer: is_busy.then(|| Box::pin(sleep(WHILE))) };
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
    async fn it_is_told_once_after_the_traffic() {
        let mut quiet = Quiet::default();
        for turn in 1..=20 {
            assert!(timeout(WHILE / 3, quiet.fallen(turn * 100)).await.is_err(), "busy");
        }
        assert!(timeout(3 * WHILE, quiet.fallen(2_000)).await.is_ok());
        assert!(timeout(60 * WHILE, quiet.fallen(2_008)).await.is_err(), "a heartbeat");
    }
}
