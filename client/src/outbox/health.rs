//! Reports whether an outbox's messages are being sent, and if not, why.

use std::collections::BTreeMap;
use std::sync::atomic::Ordering::Relaxed;
use std::time::{Duration, Instant, UNIX_EPOCH};

use super::{DatabaseError, Row, Shared, Status, Store};
use crate::message::Fields;

/// How long an error of the background tasks is reported. It is logged once in this time.
const ERROR_RETENTION: Duration = Duration::from_secs(30);

/// The state of an outbox, from [`Outbox::health`](super::Outbox::health).
#[derive(Clone, Debug, Default, PartialEq, Eq)]
#[non_exhaustive]
pub struct Health {
    /// The number of messages with each status. A status without messages is missing.
    pub counts: BTreeMap<Status, i64>,
    /// The age of the oldest unsent message; zero if there is none.
    pub oldest_age: Duration,
    /// The number of groups that wait behind a message that has failed.
    pub blocked_groups: i64,
    /// Why the oldest message is unsent, if that is known.
    pub reason: Option<String>,
    /// Whether this process is the relay.
    pub is_relay: bool,
}

impl Health {
    /// The usual argument of [`problem`](Self::problem).
    pub const MAX_AGE: Duration = Duration::from_secs(60);

    /// Describes the problem if a message is unroutable, was given up, or has waited for longer than `max_age`.
    #[must_use]
    pub fn problem(&self, max_age: Duration) -> Option<String> {
        let failed = self.counts.iter().filter(|(status, count)| **status != Status::Sending && **count > 0);
        let mut parts: Vec<String> = failed.map(|(status, count)| format!("{}: {count}", status.name())).collect();
        if parts.is_empty() && self.oldest_age <= max_age {
            return None;
        }
        parts.extend((self.blocked_groups > 0).then(|| format!("blocked groups: {}", self.blocked_groups)));
        let reason = self.reason.as_deref().unwrap_or("no attempt has ended yet");
        parts.push(format!("the oldest message has waited for {} s: {reason}", self.oldest_age.as_secs()));
        Some(parts.join("; "))
    }
}

/// Observations of this process that are not stored in the table.
#[derive(Debug, Default)]
pub(super) struct Observations {
    /// The last error of a background task, and when it was logged.
    error: Option<(String, Instant)>,
    /// The number of the oldest row, and when it became that.
    oldest: Option<(i64, Instant)>,
}

impl Observations {
    /// The age by the row's timestamp. Without one, or with one from a clock that is ahead, a lower bound.
    fn age(&mut self, row: &Row) -> Duration {
        self.oldest.take_if(|(number, _)| *number != row.number);
        let observed = self.oldest.get_or_insert((row.number, Instant::now())).1.elapsed();
        let timestamp = serde_json::from_str::<Fields>(&row.properties).ok().and_then(|fields| fields.timestamp);
        let since = |seconds| UNIX_EPOCH.elapsed().unwrap_or_default().saturating_sub(Duration::from_secs(seconds));
        timestamp.map_or(observed, |seconds| since(seconds).max(observed))
    }

    fn recent_error(&self) -> Option<&String> {
        self.error.as_ref().filter(|(_, at)| at.elapsed() < ERROR_RETENTION).map(|(text, _)| text)
    }
}

impl<S: Store> Shared<S> {
    /// Logs and remembers the error of a background task.
    pub(super) fn note<T>(&self, what: &str, result: Result<T, DatabaseError>) -> Option<T> {
        let remember = |error| {
            let (mut observations, text) = (self.observations.lock(), format!("{what}: {error}"));
            if observations.recent_error().is_none() {
                tracing::warn!(outbox = self.name, "{text}");
                observations.error = Some((text, Instant::now()));
            }
        };
        result.map_err(remember).ok()
    }

    pub(super) async fn health(&self) -> Result<Health, DatabaseError> {
        let counts = self.store.count(&self.name).await?;
        let mut health = Health { counts, is_relay: self.is_relay.load(Relaxed), ..Health::default() };
        let Some(oldest) = self.store.oldest(&self.name).await? else { return Ok(health) };
        if self.has_groups() {
            health.blocked_groups = self.store.blocked_groups(&self.name).await?;
        }
        let mut observations = self.observations.lock();
        health.oldest_age = observations.age(&oldest);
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
