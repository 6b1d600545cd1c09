//! Prepared messages whose check-backs the library answers.
//!
//! Each attempt is recorded in the transaction that it belongs to. A check-back inserts a tombstone under the same key,
//! which waits for that transaction, and so learns its outcome for certain.

use std::future::Future;
use std::sync::Arc;
use std::time::{Duration, Instant};

use parking_lot::Mutex;

use super::{Decision, Prepared};
use crate::message::{Message, millis};
use crate::outbox::{DatabaseError, after, in_time};
use crate::{Broker, Failure, Running, SendError};

/// How long records are kept, and how often older ones are deleted.
const RETENTION: Duration = Duration::from_secs(7 * 86_400);
const CLEANUP_INTERVAL: Duration = Duration::from_secs(3600);
/// A missing record proves nothing about an older attempt. The difference from [`RETENTION`] allows for wrong clocks.
const MAX_AGE: Duration = Duration::from_secs(6 * 86_400);

/// The database operations of a [`PreparedSender`]. This crate implements them for [`Postgres`](crate::Postgres),
/// [`MySql`](crate::MySql) and [`Sqlite`](crate::Sqlite). Implement this trait to use another database.
pub trait Store: Send + Sync + 'static {
    /// The connection of the caller's transaction.
    type Connection: Send;

    /// Creates the tables if they are missing, and returns a random id that this database keeps permanently. A copy of
    /// the database must get another id.
    fn identify(&self) -> impl Future<Output = Result<String, DatabaseError>> + Send;

    /// Records an attempt in the caller's transaction. `now` is in milliseconds since 1970.
    fn record(
        &self,
        connection: &mut Self::Connection,
        attempt: &str,
        now: i64,
    ) -> impl Future<Output = Result<(), DatabaseError>> + Send;

    /// Returns whether the record of a committed attempt is visible. It neither waits nor leaves a tombstone.
    fn has_record(&self, _attempt: &str) -> impl Future<Output = Result<bool, DatabaseError>> + Send {
        async { Ok(false) }
    }

    /// Waits for the transaction that has recorded an attempt, and returns whether it has committed durably.
    fn has_committed(&self, attempt: &str, now: i64) -> impl Future<Output = Result<bool, DatabaseError>> + Send;

    /// Deletes the records from before this time.
    fn forget_attempts(&self, before: i64) -> impl Future<Output = Result<(), DatabaseError>> + Send;
}

/// An error from [`PreparedSender::prepare`]. Roll the transaction back.
#[derive(Debug, thiserror::Error)]
pub enum PrepareError {
    /// The broker has not confirmed the message.
    #[error("the message is not prepared: {0}")]
    Send(#[from] SendError),
    /// The database returned an error.
    #[error("the record of a prepared message: {0}")]
    Database(#[source] DatabaseError),
}

/// Publishes messages if and only if their transactions commit, and answers the broker's check-backs about them.
///
/// ```no_run
/// # #[cfg(feature = "postgres")]
/// # async fn example(broker: warren_client::Broker, pool: sqlx::PgPool) -> Result<(), warren_client::outbox::DatabaseError> {
/// use warren_client::prepared::PreparedSender;
/// use warren_client::{Message, Postgres};
///
/// let sender = PreparedSender::open(broker, Postgres::new(pool.clone()), "prepared.orders").await?;
/// let checks = sender.answer_checks("orders.checks");
///
/// let mut transaction = pool.begin().await?;
/// let prepared = sender.prepare(&mut transaction, Message::to("orders", "order.new").id("17")).await?;
/// transaction.commit().await?;
/// // If the process fails before this call, a check-back publishes the message.
/// prepared.commit().await?;
/// # checks.stop().await;
/// # Ok(())
/// # }
/// ```
#[derive(Debug)]
pub struct PreparedSender<S>(Arc<Inner<S>>);

#[derive(Debug)]
struct Inner<S> {
    broker: Broker,
    store: S,
    queue: String,
    database: String,
    next_cleanup: Mutex<Instant>,
}

impl<S: Store> Inner<S> {
    async fn decide(&self, attempt: Option<&str>) -> Result<Decision, DatabaseError> {
        let Some(attempt) = attempt else { return Ok(Decision::Later) };
        let now = after(Duration::ZERO);
        // A record proves a commit in any copy of the database. A missing one proves a rollback only in the original.
        if !is_recorded(attempt, &self.database, now) && !self.store.has_record(attempt).await? {
            return Ok(Decision::Later);
        }
        Ok(if self.store.has_committed(attempt, now).await? { Decision::Commit } else { Decision::Rollback })
    }
}

impl<S> Clone for PreparedSender<S> {
    fn clone(&self) -> Self {
        Self(Arc::clone(&self.0))
    }
}

impl<S: Store> PreparedSender<S> {
    /// Opens a sender for this queue of prepared messages.
    ///
    /// # Errors
    /// The tables cannot be created.
    pub async fn open(broker: Broker, store: S, queue: impl Into<String>) -> Result<Self, DatabaseError> {
        let database = store.identify().await?;
        let next_cleanup = Mutex::new(Instant::now());
        Ok(Self(Arc::new(Inner { broker, store, queue: queue.into(), database, next_cleanup })))
    }

    /// Stores a message at the broker, and records that in the caller's transaction. Call [`Prepared::commit`] after the
    /// transaction has committed; otherwise the message waits for a check-back.
    ///
    /// # Errors
    /// See [`PrepareError`].
    pub async fn prepare(&self, connection: &mut S::Connection, message: Message) -> Result<Prepared, PrepareError> {
        let inner = &self.0;
        let now = after(Duration::ZERO);
        let attempt = format!("{}/{now}/{}", inner.database, uuid::Uuid::now_v7());
        // The record comes first, so that a check-back finds its lock.
        inner.store.record(connection, &attempt, now).await.map_err(PrepareError::Database)?;
        self.clean_up(now);
        Ok(inner.broker.prepare_attempt(inner.queue.clone(), message, attempt).await?)
    }

    /// Starts a consumer that answers the check-backs in the queue `checks`, which the policy names. Check-backs about
    /// messages that were not recorded in this database are left undecided.
    pub fn answer_checks(&self, checks: impl Into<String>) -> Running {
        let inner = Arc::clone(&self.0);
        self.0.broker.answer_checks(checks, &self.0.queue, move |check_back| {
            let inner = Arc::clone(&inner);
            async move {
                let decision = in_time(inner.decide(super::attempt(&check_back))).await;
                if matches!(decision, Ok(Decision::Later)) {
                    tracing::warn!(id = check_back.message_id(), "this database has no record of a prepared message");
                }
                decision.map_err(|error| Failure::Unavailable(error.to_string()))
            }
        })
    }

    fn clean_up(&self, now: i64) {
        let mut next = self.0.next_cleanup.lock();
        if Instant::now() < *next {
            return;
        }
        *next = Instant::now() + CLEANUP_INTERVAL;
        let inner = Arc::clone(&self.0);
        tokio::spawn(async move {
            if let Err(error) = inner.store.forget_attempts(now.saturating_sub_unsigned(millis(RETENTION))).await {
                tracing::warn!(%error, "cannot delete old records of prepared messages");
            }
        });
    }
}

/// Whether this database would have the record of the attempt, if its transaction has committed.
fn is_recorded(attempt: &str, database: &str, now: i64) -> bool {
    let mut parts = attempt.split('/');
    parts.next() == Some(database)
        && parts.next().and_then(|time| time.parse().ok()) > Some(now.saturating_sub_unsigned(millis(MAX_AGE)))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_recent_attempts_of_the_same_database_are_answered() {
        let now = 7 * 86_400_000;
        assert!(is_recorded("east/86400001/x", "east", now));
        for attempt in ["east/86400000/x", "west/86400001/x", "east", "0198-abcd"] {
            assert!(!is_recorded(attempt, "east", now), "{attempt}");
        }
    }
}
