//! Publishing at a fixed rate. The runtime's timers tick in milliseconds, but latencies are
//! fractions of one. So a separate thread sleeps until each message is due.

use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::Duration;

use tokio::sync::Notify;

use super::Shared;

/// The shortest time between two batches; at high rates, each batch has several messages.
const TICK: Duration = Duration::from_micros(200);

/// Wakes a publisher whenever its next message is due.
#[derive(Debug)]
pub struct Pace {
    begin: u64,
    interval: f64,
    due: Arc<Notify>,
    over: Arc<AtomicBool>,
}

impl Pace {
    /// Starts a pace of `rate` messages per second. `phase` (0 to 1) delays the first message by a
    /// fraction of the interval between two messages, so that several publishers do not send at the
    /// same time.
    #[must_use]
    pub fn new(shared: &Shared, rate: f64, phase: f64) -> Self {
        let interval = 1e9 / rate;
        let pace = Self {
            begin: shared.now() + (interval * phase) as u64,
            interval,
            due: Arc::new(Notify::new()),
            over: Arc::new(AtomicBool::new(false)),
        };
        let tick = interval.max(TICK.as_nanos() as f64);
        let first = interval * phase;
        let due = Arc::clone(&pace.due);
        let over = Arc::clone(&pace.over);
        std::thread::spawn(move || {
            let begin = std::time::Instant::now();
            for count in 0_u32.. {
                // Not accumulated, so that ticks never run ahead of what is due.
                let next = begin + Duration::from_nanos((first + tick * f64::from(count)) as u64);
                std::thread::sleep(next.saturating_duration_since(std::time::Instant::now()));
                if over.load(Ordering::Relaxed) {
                    break;
                }
                due.notify_one();
            }
        });
        pace
    }

    /// When the message with this number is due (nanoseconds of [`Shared::now`]).
    #[inline]
    #[must_use]
    pub fn intended(&self, number: u64) -> u64 {
        self.begin + (number as f64 * self.interval) as u64
    }

    /// Waits until the next message is due.
    pub async fn next(&self) {
        self.due.notified().await;
    }
}

impl Drop for Pace {
    fn drop(&mut self) {
        self.over.store(true, Ordering::Relaxed);
    }
}
