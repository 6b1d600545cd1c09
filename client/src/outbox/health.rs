//! Reports whether an outbox's messages are being sent, and if not, why.

use std::collections::BTreeMap;
use std::sync::atomic::Ordering::Relaxed;
use std::time::{Duration, Instant, UNIX_EPOCH};

use super::{DatabaseError, Row, Shared, Status, Store, in_time};

/// How long an error of the background tasks is reported. It is logged once in this time.
const ERROR_RETENTION: Duration = Duration::from_secs(30);
/// How long the election or a step of sending may fail before that is a problem.
const FAILURE_TOLERANCE: Duration = Duration::from_secs(5);
/// The number of sightings at which every other one is dropped.
const MAX_SIGHTINGS: usize = 1024;

/// The state of an outbox, from [`Outbox::health`](super::Outbox::health).
#[derive(Clone, Debug, Default, PartialEq, Eq)]
#[non_exhaustive]
pub struct Health {
    /// The number of messages with each status. A status without messages is missing.
    pub counts: BTreeMap<Status, i64>,
    /// Whether the outbox has at least [`MAX_COUNT`](Self::MAX_COUNT) messages, so that `counts` and `blocked_groups` are
    /// lower bounds. [`Outbox::count`](super::Outbox::count) is exact.
    pub is_capped: bool,
    /// The age of the oldest unsent message; zero if there is none.
    pub oldest_age: Duration,
    /// The number of groups that wait behind a message that has failed.
    pub blocked_groups: i64,
    /// Why the oldest message is unsent, if that is known.
    pub reason: Option<String>,
    /// Whether this process is the relay.
    pub is_relay: bool,
    /// Why this process has been unable to take part in the election of the relay for several seconds.
    pub election_error: Option<String>,
    /// The error of a database operation that sending depends on, and that has been failing for several seconds.
    pub sending_error: Option<String>,
}

impl Health {
    /// The usual argument of [`problem`](Self::problem).
    pub const MAX_AGE: Duration = Duration::from_secs(60);
    /// The number of messages at which counting stops, so that a backlog does not slow the health check.
    pub const MAX_COUNT: i64 = 10_000;

    /// Describes the problem if a message is unroutable, was given up, or has waited for longer than `max_age`, or if
    /// the election or a database operation keeps failing.
    #[must_use]
    pub fn problem(&self, max_age: Duration) -> Option<String> {
        let failed = self.counts.iter().filter(|(status, count)| **status != Status::Sending && **count > 0);
        let mut parts: Vec<String> = failed.map(|(status, count)| format!("{}: {count}", status.name())).collect();
        if parts.is_empty() && self.oldest_age <= max_age {
            return self.election_error.clone().or_else(|| self.sending_error.clone());
        }
        if self.blocked_groups > 0 {
            parts.push(format!("blocked groups: {}", self.blocked_groups));
        }
        let reason = self.reason.as_deref().unwrap_or("no attempt has ended yet");
        parts.push(format!("the oldest message has waited for {} s: {reason}", self.oldest_age.as_secs()));
        Some(parts.join("; "))
    }
}

/// Consecutive failures of one database operation.
#[derive(Debug)]
struct Failures {
    error: String,
    first: Instant,
    last: Instant,
}

impl Failures {
    /// Failures expire, because a process that is no longer the relay does not repeat the operation.
    fn is_recent(&self, now: Instant) -> bool {
        now - self.last < ERROR_RETENTION
    }
}

/// The text of an error, and the time from which its age counts.
#[derive(Debug)]
struct DatedError {
    text: String,
    since: Instant,
}

/// Observations of this process that are not stored in the table.
#[derive(Debug, Default)]
pub(super) struct Observations {
    /// The last error of a background task, and when it was logged.
    error: Option<DatedError>,
    /// The election's last error, and since when it has been failing.
    election_error: Option<DatedError>,
    /// The steps of sending whose last attempt has failed.
    failures: BTreeMap<&'static str, Failures>,
    /// For some row numbers, a time at which all rows up to that number had been inserted.
    sightings: BTreeMap<i64, Instant>,
}

impl Observations {
    /// The age by the row's timestamp. Without one, or with one from a clock that is ahead, a lower bound.
    fn age(&mut self, oldest: &Row, last_number: i64) -> Duration {
        let observed = self.first_seen(oldest.number, last_number, Instant::now()).elapsed();
        let properties: serde_json::Value = serde_json::from_str(&oldest.properties).unwrap_or_default();
        let Some(timestamp) = properties["timestamp"].as_u64().map(Duration::from_secs) else { return observed };
        let now = UNIX_EPOCH.elapsed().unwrap_or_default();
        now.saturating_sub(timestamp).max(observed)
    }

    /// Notes the table's range of numbers, and returns since when the first is known to exist. While a backlog drains,
    /// that is long before the row became the oldest.
    fn first_seen(&mut self, first: i64, last: i64, now: Instant) -> Instant {
        // Higher numbers are forgotten, because they may be issued again.
        let last_seen = self.sightings.split_off(&last).into_values().next().unwrap_or(now);
        self.sightings = self.sightings.split_off(&first);
        if self.sightings.len() >= MAX_SIGHTINGS {
            self.sightings = std::mem::take(&mut self.sightings).into_iter().step_by(2).collect();
        }
        self.sightings.insert(last, last_seen);
        self.sightings.values().next().copied().unwrap_or(now)
    }

    pub(super) fn note_election(&mut self, error: Option<&DatabaseError>) {
        let since = self.election_error.take().map_or_else(Instant::now, |earlier| earlier.since);
        self.election_error = error.map(|error| DatedError { text: format!("cannot elect a relay: {error}"), since });
    }

    pub(super) fn note_attempt(&mut self, what: &'static str, error: Option<&DatabaseError>, now: Instant) {
        let earlier = self.failures.remove(what).filter(|failures| failures.is_recent(now));
        if let Some(error) = error {
            let first = earlier.map_or(now, |failures| failures.first);
            self.failures.insert(what, Failures { error: format!("{what}: {error}"), first, last: now });
        }
    }

    fn sending_error(&self, now: Instant) -> Option<String> {
        let mut recent = self.failures.values().filter(|failures| failures.is_recent(now));
        recent.find(|failures| failures.last - failures.first >= FAILURE_TOLERANCE).map(|it| it.error.clone())
    }

    fn recent_error(&self) -> Option<&String> {
        self.error.as_ref().filter(|error| error.since.elapsed() < ERROR_RETENTION).map(|error| &error.text)
    }

    fn lasting_election_error(&self) -> Option<&String> {
        self.election_error.as_ref().filter(|error| error.since.elapsed() >= FAILURE_TOLERANCE).map(|error| &error.text)
    }
}

impl<S: Store> Shared<S> {
    /// Logs and remembers the error of a background task.
    pub(super) fn note<T>(&self, what: &str, result: Result<T, DatabaseError>) -> Option<T> {
        let error = match result {
            Ok(value) => return Some(value),
            Err(error) => error,
        };
        let mut observations = self.observations.lock();
        let text = format!("{what}: {error}");
        if observations.recent_error().is_none() {
            tracing::warn!(outbox = self.name, "{text}");
            observations.error = Some(DatedError { text, since: Instant::now() });
        }
        None
    }

    pub(super) async fn health(&self) -> Result<Health, DatabaseError> {
        let summary = in_time(self.store.summary(&self.name, self.has_groups())).await?;
        let mut observations = self.observations.lock();
        let mut health = Health {
            counts: summary.counts,
            is_capped: summary.is_capped,
            blocked_groups: summary.blocked_groups,
            is_relay: self.is_relay.load(Relaxed),
            election_error: observations.lasting_election_error().cloned(),
            ..Health::default()
        };
        let Some(oldest) = summary.oldest else {
            observations.sightings.clear();
            return Ok(health);
        };
        health.oldest_age = observations.age(&oldest, summary.last_number);
        health.sending_error = observations.sending_error(Instant::now());
        health.reason = observations.recent_error().cloned().or(oldest.reason);
        Ok(health)
    }
}

/// Reports the health as metrics until the outbox stops.
#[cfg(feature = "metrics")]
pub(super) async fn report<S: Store>(shared: std::sync::Arc<Shared<S>>, mut stopped: crate::stop::Stopped) {
    const INTERVAL: Duration = Duration::from_secs(10);
    loop {
        let health = shared.note("cannot count messages", shared.health().await);
        crate::observe::outbox(&shared.name, health.as_ref());
        if !crate::stop::pause(INTERVAL, &mut stopped).await {
            return;
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn repeated_failures_are_reported_until_they_end_or_expire() {
        let start = Instant::now();
        let at = |seconds| start + Duration::from_secs(seconds);
        let error = DatabaseError::from("denied");
        let mut observations = Observations::default();
        observations.note_attempt("delete", Some(&error), at(0));
        assert_eq!(observations.sending_error(at(6)), None);
        observations.note_attempt("select", None, at(6));
        observations.note_attempt("delete", Some(&error), at(6));
        assert_eq!(observations.sending_error(at(6)).as_deref(), Some("delete: denied"));
        assert_eq!(observations.sending_error(at(40)), None);
        observations.note_attempt("delete", None, at(7));
        assert_eq!(observations.sending_error(at(7)), None);
    }

    #[test]
    fn rows_age_while_they_wait_behind_others() {
        let start = Instant::now();
        let at = |seconds| start + Duration::from_secs(seconds);
        let mut observations = Observations::default();
        assert_eq!(observations.first_seen(1, 100, at(0)), at(0));
        assert_eq!(observations.first_seen(50, 200, at(1)), at(0));
        assert_eq!(observations.first_seen(150, 150, at(2)), at(1));
        // A failover has issued this number again.
        assert_eq!(observations.first_seen(160, 160, at(3)), at(3));
        for last in 200..5000 {
            assert_eq!(observations.first_seen(160, last, at(4)), at(3));
        }
        assert!(observations.sightings.len() <= MAX_SIGHTINGS);
    }
}
