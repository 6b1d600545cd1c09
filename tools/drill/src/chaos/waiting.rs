//! Waits that end at a deadline or an interrupt.

use std::time::{Duration, Instant};

use super::Chaos;
use crate::DrillError;

const POLL_INTERVAL: Duration = Duration::from_millis(200);

/// The reason why a check has not succeeded yet. Its age tells a stall from slow progress.
struct Obstacle {
    text: String,
    since: Instant,
}

impl Obstacle {
    fn observe(&mut self, text: String, now: Instant) {
        if text != self.text {
            self.text = text;
            self.since = now;
        }
    }

    fn describe(&self, now: Instant) -> String {
        let age = now.duration_since(self.since);
        format!("{}; unchanged for {:.1} s", self.text, age.as_secs_f64())
    }
}

impl Chaos {
    /// Polls `check` until it succeeds. After the timeout, its error is a violation.
    pub(super) fn eventually<T>(
        &self,
        what: &str,
        mut check: impl FnMut() -> Result<Result<T, String>, DrillError>,
    ) -> Result<T, DrillError> {
        let begin = Instant::now();
        let mut obstacle = Obstacle { text: String::new(), since: begin };
        loop {
            let text = match check()? {
                Ok(value) => return Ok(value),
                Err(text) => text,
            };
            let now = Instant::now();
            obstacle.observe(text, now);
            if now > begin + self.timeout {
                let seconds = self.timeout.as_secs();
                let state = obstacle.describe(now);
                return Err(DrillError::Violation(format!("waited {seconds} s for {what}: {state}")));
            }
            self.pause(POLL_INTERVAL)?;
        }
    }

    /// Like [`Chaos::eventually`], for a check that cannot end the run.
    pub(super) fn await_value<T>(
        &self,
        what: &str,
        mut check: impl FnMut() -> Result<T, String>,
    ) -> Result<T, DrillError> {
        self.eventually(what, || Ok(check()))
    }

    pub(super) fn pause(&self, time: Duration) -> Result<(), DrillError> {
        let end = Instant::now() + time;
        while self.interrupts.count() == 0 {
            match end.checked_duration_since(Instant::now()) {
                Some(left) => std::thread::sleep(left.min(POLL_INTERVAL)),
                None => return Ok(()),
            }
        }
        Err(DrillError::Interrupted)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_a_change_resets_the_age_of_an_obstacle() {
        let begin = Instant::now();
        let at = |seconds| begin + Duration::from_secs(seconds);
        let mut obstacle = Obstacle { text: String::new(), since: begin };
        obstacle.observe("9 missing".to_owned(), at(1));
        obstacle.observe("9 missing".to_owned(), at(5));
        assert_eq!(obstacle.describe(at(5)), "9 missing; unchanged for 4.0 s");
        obstacle.observe("8 missing".to_owned(), at(6));
        assert_eq!(obstacle.describe(at(6)), "8 missing; unchanged for 0.0 s");
    }
}
