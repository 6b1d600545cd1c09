//! Detects that a standby has stopped making progress, as a whole or for single queues.

use std::collections::HashMap;
use std::time::{Duration, Instant};

use warren_types::QueueId;
use warren_types::plural;

/// How long replication may make no progress before it counts as stalled. Failovers at either site take less.
const STALLED_AFTER: Duration = Duration::from_secs(30);

/// A queue that is not up to date, with the end of its copy; `None` if the queue could not be compared.
pub(crate) type Behind = (QueueId, Option<u64>);

/// Since when each part of a node's replication has made no progress.
#[derive(Debug, Default)]
pub(crate) struct Stall {
    /// When the last round ended, or the node began to follow. `None` while the site is not a standby.
    compared: Option<Instant>,
    queues: HashMap<Behind, Instant>,
    /// Since when copying definitions has been failing.
    failing: Option<Instant>,
}

impl Stall {
    /// Records a complete round. Queues that have advanced or caught up start afresh.
    pub(crate) fn compared(&mut self, now: Instant, behind: impl IntoIterator<Item = Behind>) {
        self.compared = Some(now);
        self.queues = behind.into_iter().map(|queue| (queue, *self.queues.get(&queue).unwrap_or(&now))).collect();
    }

    /// Describes the stall of a standby, if there is one. Call it regularly.
    pub(crate) fn check(&mut self, now: Instant, are_definitions_failing: bool) -> Option<String> {
        let is_old = |since: &Instant| now.saturating_duration_since(*since) >= STALLED_AFTER;
        self.failing = are_definitions_failing.then(|| self.failing.unwrap_or(now));
        if is_old(self.compared.get_or_insert(now)) {
            return Some("the queues cannot be compared with the active site".to_owned());
        }
        match self.queues.values().filter(|since| is_old(since)).count() {
            0 => self.failing.filter(is_old).map(|_| "the definitions cannot be copied".to_owned()),
            count => Some(format!("no progress in {}", plural(count, "queue"))),
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_queue_is_stalled_while_it_is_behind_and_does_not_advance() {
        let mut stall = Stall::default();
        let start = Instant::now();
        let mut round = |second: u64, behind: &[Behind]| {
            let now = start + Duration::from_secs(second);
            stall.compared(now, behind.iter().copied());
            stall.check(now, false)
        };
        let busy = QueueId(1);
        let stuck = (QueueId(2), Some(5));
        let unknown = (QueueId(3), None);
        for second in 0..30 {
            assert_eq!(round(second, &[(busy, Some(second)), stuck, unknown]), None);
        }
        assert_eq!(round(30, &[(busy, Some(30)), stuck, unknown]).as_deref(), Some("no progress in 2 queues"));
        assert_eq!(round(31, &[(stuck.0, Some(6))]), None);
    }

    #[test]
    fn lasting_failures_are_a_stall_until_they_end() {
        let mut stall = Stall::default();
        let start = Instant::now();
        assert_eq!(stall.check(start, true), None);
        let later = start + STALLED_AFTER;
        assert!(stall.check(later, true).is_some_and(|why| why.contains("compared")));
        stall.compared(later, []);
        assert!(stall.check(later, true).is_some_and(|why| why.contains("definitions")));
        assert_eq!(stall.check(later, false), None);
    }
}
