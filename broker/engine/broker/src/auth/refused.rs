//! Logs rejected clients, with user and address, and limits the lines about a connection's refused requests, so that
//! clients cannot flood the log.

use std::net::IpAddr;
use std::time::{Duration, Instant};

use parking_lot::Mutex;
use tracing::warn;

/// The maximum number of lines per [`PERIOD`].
const MAX_LINES: u32 = 20;
const PERIOD: Duration = Duration::from_secs(10);

static LIMITER: Mutex<Limiter> = Mutex::new(Limiter { since: None, logged: 0, suppressed: 0 });

/// Logs a rejected client. `user` is the name that the client claims, if it has sent one.
pub fn log(user: Option<&str>, client: IpAddr, why: &str) {
    // The lock is released before the line is written.
    let Some(suppressed) = LIMITER.lock().take(Instant::now()) else { return };
    if suppressed > 0 {
        warn!(left_out = suppressed, "further rejected clients were not logged");
    }
    // The logger quotes and escapes fields, which clients control. Operators' log filters match this message.
    warn!(user, %client, why, "client turned away");
}

/// Limits the lines about the errors that one connection survives. Each connection has its own limit, so that it cannot
/// hide the errors of others.
#[derive(Default)]
pub struct ErrorLimiter(Mutex<Limiter>);

impl ErrorLimiter {
    /// Whether the next error may be logged.
    #[must_use]
    pub fn admit(&self) -> bool {
        let suppressed = self.0.lock().take(Instant::now());
        suppressed.inspect(|count| log_suppressed(*count)).is_some()
    }
}

impl Drop for ErrorLimiter {
    fn drop(&mut self) {
        log_suppressed(self.0.get_mut().suppressed);
    }
}

fn log_suppressed(count: u64) {
    if count > 0 {
        warn!(left_out = count, "further errors of a connection were not logged");
    }
}

/// Limits the number of lines.
#[derive(Default)]
struct Limiter {
    since: Option<Instant>,
    logged: u32,
    suppressed: u64,
}

impl Limiter {
    /// Takes one line. Returns how many lines were suppressed before it, or `None` at the limit.
    fn take(&mut self, now: Instant) -> Option<u64> {
        if self.since.is_none_or(|since| now.duration_since(since) >= PERIOD) {
            self.since = Some(now);
            self.logged = 0;
        }
        if self.logged == MAX_LINES {
            self.suppressed += 1;
            return None;
        }
        self.logged += 1;
        Some(std::mem::take(&mut self.suppressed))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn lines_above_the_limit_are_only_counted() {
        let mut limiter = Limiter { since: None, logged: 0, suppressed: 0 };
        let start = Instant::now();
        assert_eq!((0..100).filter(|_| limiter.take(start).is_some()).count(), MAX_LINES as usize);
        assert_eq!(limiter.take(start + PERIOD), Some(100 - u64::from(MAX_LINES)));
        assert_eq!(limiter.take(start + PERIOD), Some(0));
    }
}
