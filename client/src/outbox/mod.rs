//! A transactional outbox, which sends a message if and only if a database transaction commits.
//!
//! [`Outbox::save`] inserts the message into a table, in the caller's own transaction. As soon as the transaction
//! commits, the same process sends the message, and deletes its row once the broker has confirmed it. If the process
//! exits first, or the broker is unreachable, a *relay* sends the message later. Of all processes that share the
//! outbox, the one that holds its [`Lease`](crate::Lease) is the relay. It finds due messages with an index.
//!
//! A message may be sent twice, with the same id, if a process exits between the confirm and the deletion. An
//! [`inbox`](crate::inbox) lets consumers process it only once.
//!
//! Due times are based on the clock of the process that writes them. If that clock is ahead, the relay sends the
//! process's remaining messages correspondingly later.
//!
//! ```no_run
//! # #[cfg(feature = "postgres")]
//! # async fn example(pool: sqlx::PgPool) -> Result<(), Box<dyn std::error::Error + Send + Sync>> {
//! use warren_client::outbox::Outbox;
//! use warren_client::{Broker, Message, Postgres};
//!
//! let broker = Broker::connect("amqp://localhost").await?;
//! let outbox = Outbox::open(broker, Postgres::new(pool.clone()), "shop").await?;
//!
//! let mut transaction = pool.begin().await?;
//! sqlx::query("insert into orders (id) values (17)").execute(&mut *transaction).await?;
//! outbox.save(&mut transaction, &Message::to("orders", "order.created").json(&17)?).await?;
//! transaction.commit().await?;
//! # Ok(())
//! # }
//! ```

mod express;
mod relay;

use std::collections::BTreeMap;
use std::future::Future;
use std::sync::Arc;
use std::time::{Duration, SystemTime};

use bytes::Bytes;
use serde::Serialize;
use tokio::sync::{mpsc, watch};
use tokio::task::JoinHandle;

use crate::backoff::Backoff;
use crate::broker::Batch;
use crate::message::{Fields, Kind, Message};
use crate::{Broker, MessageError, SendError};

/// An error from the database.
pub type DatabaseError = Box<dyn std::error::Error + Send + Sync>;

/// The maximum number of saved messages that are queued for the fast path. The relay sends any others.
const EXPRESS: usize = 10_000;
/// The maximum number of messages that are read from the table and sent together.
const MAX_BATCH: i64 = 200;

/// An error from [`Outbox::save`].
#[derive(Debug, thiserror::Error)]
pub enum SaveError {
    /// The message is invalid, and could never be sent.
    #[error(transparent)]
    Message(#[from] MessageError),
    /// The database returned an error.
    #[error("the outbox's table: {0}")]
    Database(#[source] DatabaseError),
}

/// The status of a message in an outbox.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash, PartialOrd, Ord, Serialize)]
#[serde(rename_all = "kebab-case")]
pub enum Status {
    /// The message is waiting to be sent or retried.
    Sending,
    /// All attempts have failed, the last one because no queue was bound for the message.
    Unroutable,
    /// All attempts have failed, the last one for another reason.
    GivenUp,
}

impl Status {
    /// The number that represents the status in the table.
    #[must_use]
    pub const fn number(self) -> i16 {
        match self {
            Self::Sending => 0,
            Self::Unroutable => 1,
            Self::GivenUp => 2,
        }
    }

    /// The status that this number represents in the table.
    #[must_use]
    pub const fn of(number: i16) -> Self {
        match number {
            0 => Self::Sending,
            1 => Self::Unroutable,
            _ => Self::GivenUp,
        }
    }
}

/// A row of the outbox's table. The files in `schema/` define its columns.
#[derive(Clone, Debug, PartialEq)]
pub struct Row {
    /// The row's number, which ascends in the order of saving; 0 until the row is saved.
    pub number: i64,
    /// The exchange.
    pub exchange: String,
    /// The routing key.
    pub routing_key: String,
    /// The properties as JSON.
    pub properties: String,
    /// The body.
    pub body: Bytes,
    /// The number of failed attempts.
    pub attempts: i32,
    /// The status.
    pub status: Status,
    /// The time of the next attempt, in milliseconds since 1970.
    pub next_attempt: i64,
    /// The error of the last failed attempt.
    pub reason: Option<String>,
}

/// The update of a row after a failed attempt.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Failed {
    /// The row's number.
    pub number: i64,
    /// The new number of failed attempts.
    pub attempts: i32,
    /// The new status.
    pub status: Status,
    /// The time of the next attempt, in milliseconds since 1970.
    pub next_attempt: i64,
    /// The error message.
    pub reason: String,
}

/// The database operations of an outbox. This crate implements them for [`Postgres`](crate::Postgres),
/// [`MySql`](crate::MySql) and [`Sqlite`](crate::Sqlite). Implement this trait to use another database.
pub trait Store: Send + Sync + 'static {
    /// The connection of the caller's transaction.
    type Connection: Send;

    /// Creates the tables if they are missing.
    fn create(&self) -> impl Future<Output = Result<(), DatabaseError>> + Send;

    /// Inserts a row in the caller's transaction, and returns its number.
    fn insert(
        &self,
        connection: &mut Self::Connection,
        outbox: &str,
        row: &Row,
    ) -> impl Future<Output = Result<i64, DatabaseError>> + Send;

    /// Returns up to `most` of the rows with these numbers that are committed and have no failed attempt, in ascending
    /// order.
    fn committed(&self, numbers: &[i64], most: i64) -> impl Future<Output = Result<Vec<Row>, DatabaseError>> + Send;

    /// Like [`committed`](Self::committed), but only rows of this outbox. A store must override this if its
    /// database reuses the number of a row that was rolled back, because another outbox may get that number.
    fn committed_in(
        &self,
        outbox: &str,
        numbers: &[i64],
        most: i64,
    ) -> impl Future<Output = Result<Vec<Row>, DatabaseError>> + Send {
        let _ = outbox;
        self.committed(numbers, most)
    }

    /// Returns up to `most` rows that are due at `now`, the most overdue first.
    fn due(&self, outbox: &str, now: i64, most: i64) -> impl Future<Output = Result<Vec<Row>, DatabaseError>> + Send;

    /// Deletes the confirmed rows, and records the failed attempts.
    fn settle(&self, confirmed: &[i64], failed: &[Failed]) -> impl Future<Output = Result<(), DatabaseError>> + Send;

    /// Returns the number of rows with each status.
    fn count(&self, outbox: &str) -> impl Future<Output = Result<BTreeMap<Status, i64>, DatabaseError>> + Send;

    /// Returns up to `most` rows with this status, oldest first.
    fn list(
        &self,
        outbox: &str,
        status: Status,
        most: i64,
    ) -> impl Future<Output = Result<Vec<Row>, DatabaseError>> + Send;

    /// Resets all rows with this status so that they are sent again, and returns their number.
    fn redrive(&self, outbox: &str, status: Status) -> impl Future<Output = Result<u64, DatabaseError>> + Send;

    /// Deletes a row that has failed permanently. Returns whether such a row existed.
    fn discard(&self, outbox: &str, number: i64) -> impl Future<Output = Result<bool, DatabaseError>> + Send;
}

/// The retry policy for messages that the broker rejects. While the broker is unreachable, messages are retried without
/// limit.
#[derive(Clone, Copy, Debug)]
pub struct Retries {
    /// The total number of attempts. After the last one, the message stays in the table until it is
    /// [redriven](Outbox::redrive) or [discarded](Outbox::discard).
    pub attempts: i32,
    /// The delays between attempts.
    pub backoff: Backoff,
}

impl Default for Retries {
    /// 50 attempts in about 15 hours.
    fn default() -> Self {
        Self { attempts: 50, backoff: Backoff { first: Duration::from_secs(1), longest: Duration::from_secs(1800) } }
    }
}

/// A transactional outbox. Clones share the same outbox.
#[derive(Debug)]
pub struct Outbox<S> {
    inner: Arc<Inner<S>>,
}

impl<S> Clone for Outbox<S> {
    fn clone(&self) -> Self {
        Self { inner: Arc::clone(&self.inner) }
    }
}

#[derive(Debug)]
struct Inner<S> {
    shared: Arc<Shared<S>>,
    express: mpsc::Sender<i64>,
    stop: watch::Sender<bool>,
    tasks: parking_lot::Mutex<Vec<JoinHandle<()>>>,
}

/// The state that the outbox's tasks share.
#[derive(Debug)]
struct Shared<S> {
    store: S,
    name: String,
    broker: Broker,
    retries: Retries,
}

impl<S: Store> Outbox<S> {
    /// Opens the outbox with this name, and starts its background tasks. Processes that open the same outbox in the
    /// same database share the work.
    ///
    /// # Errors
    /// The tables cannot be created.
    pub async fn open(broker: Broker, store: S, name: impl Into<String>) -> Result<Self, DatabaseError> {
        Self::open_with(broker, store, name, Retries::default()).await
    }

    /// Like [`open`](Self::open), with a custom retry policy.
    ///
    /// # Errors
    /// The tables cannot be created.
    pub async fn open_with(
        broker: Broker,
        store: S,
        name: impl Into<String>,
        retries: Retries,
    ) -> Result<Self, DatabaseError> {
        store.create().await?;
        let shared = Arc::new(Shared { store, name: name.into(), broker, retries });
        let (express, saved) = mpsc::channel(EXPRESS);
        let (stop, stopped) = watch::channel(false);
        let tasks = vec![
            tokio::spawn(express::run(Arc::clone(&shared), saved, stopped.clone())),
            tokio::spawn(relay::run(Arc::clone(&shared), stopped)),
        ];
        let tasks = parking_lot::Mutex::new(tasks);
        Ok(Self { inner: Arc::new(Inner { shared, express, stop, tasks }) })
    }

    /// Saves a message in the caller's transaction. The message is sent once the transaction commits, and never if it
    /// is rolled back.
    ///
    /// # Errors
    /// See [`SaveError`].
    pub async fn save(&self, connection: &mut S::Connection, message: &Message) -> Result<(), SaveError> {
        // Reject an invalid message now, while the caller can still roll back.
        message.encode()?;
        let shared = &self.inner.shared;
        let row = row(message)?;
        let number = shared.store.insert(connection, &shared.name, &row).await.map_err(SaveError::Database)?;
        // If the fast path is full, the relay sends the message a little later.
        let _ = self.inner.express.try_send(number);
        Ok(())
    }

    /// Returns the number of messages with each status.
    ///
    /// # Errors
    /// The database returned an error.
    pub async fn count(&self) -> Result<BTreeMap<Status, i64>, DatabaseError> {
        self.inner.shared.store.count(&self.inner.shared.name).await
    }

    /// Returns up to `most` messages with this status, oldest first.
    ///
    /// # Errors
    /// The database returned an error.
    pub async fn list(&self, status: Status, most: i64) -> Result<Vec<Row>, DatabaseError> {
        self.inner.shared.store.list(&self.inner.shared.name, status, most).await
    }

    /// Schedules all messages with this status to be sent again, for example after a missing queue was declared.
    /// Returns their number.
    ///
    /// # Errors
    /// The database returned an error.
    pub async fn redrive(&self, status: Status) -> Result<u64, DatabaseError> {
        self.inner.shared.store.redrive(&self.inner.shared.name, status).await
    }

    /// Deletes a message that is [unroutable](Status::Unroutable) or [given up](Status::GivenUp), by the number that
    /// [`list`](Self::list) returns. Returns whether such a message existed.
    ///
    /// # Errors
    /// The database returned an error.
    pub async fn discard(&self, number: i64) -> Result<bool, DatabaseError> {
        self.inner.shared.store.discard(&self.inner.shared.name, number).await
    }

    /// Waits for the messages in flight, and stops sending. Other processes, or this one after a restart, send the
    /// remaining messages.
    pub async fn stop(self) {
        self.inner.stop.send_replace(true);
        let tasks = std::mem::take(&mut *self.inner.tasks.lock());
        for task in tasks {
            // A task that has panicked has stopped too.
            let _ = task.await;
        }
    }
}

/// How long the process that saved a message has to send it, before the relay does.
const GRACE: Duration = Duration::from_secs(5);

fn row(message: &Message) -> Result<Row, MessageError> {
    Ok(Row {
        number: 0,
        exchange: message.exchange.clone(),
        routing_key: message.routing_key.clone(),
        properties: serde_json::to_string(&message.fields)?,
        body: message.body.clone(),
        attempts: 0,
        status: Status::Sending,
        next_attempt: after(GRACE),
        reason: None,
    })
}

fn message(row: &Row) -> Result<Message, MessageError> {
    Ok(Message {
        exchange: row.exchange.clone(),
        routing_key: row.routing_key.clone(),
        kind: Kind::Confirmed,
        fields: serde_json::from_str::<Fields>(&row.properties)?,
        body: row.body.clone(),
    })
}

/// The current time plus `wait`, in milliseconds since 1970.
fn after(wait: Duration) -> i64 {
    let time = SystemTime::now().duration_since(SystemTime::UNIX_EPOCH).unwrap_or_default() + wait;
    i64::try_from(time.as_millis()).unwrap_or(i64::MAX)
}

/// Messages in flight to the broker, with the numbers and attempt counts of their rows.
struct InFlightBatch {
    rows: Vec<(i64, i32)>,
    batch: Batch,
    /// The rows that could not be converted to messages.
    failed: Vec<Failed>,
}

impl<S: Store> Shared<S> {
    /// Starts sending messages as one batch, in order.
    async fn begin(&self, rows: &[Row], send_timeout: Duration) -> InFlightBatch {
        let (mut sent, mut messages, mut failed) = (Vec::new(), Vec::new(), Vec::new());
        for row in rows {
            match message(row) {
                Ok(message) => {
                    sent.push((row.number, row.attempts));
                    messages.push(message);
                }
                Err(error) => failed.push(self.failed(row.number, self.retries.attempts, &error.into())),
            }
        }
        InFlightBatch { rows: sent, batch: self.broker.begin_all(messages, send_timeout).await, failed }
    }

    /// Waits for the confirms, and records the results in the database. Returns false if recording fails; the messages
    /// are then sent again with the same ids.
    async fn end(&self, begun: InFlightBatch) -> bool {
        let InFlightBatch { rows, batch, mut failed } = begun;
        let mut confirmed = Vec::with_capacity(rows.len());
        for ((number, attempts), result) in rows.into_iter().zip(batch.end().await) {
            match result {
                Ok(()) => confirmed.push(number),
                Err(error) => failed.push(self.failed(number, attempts, &error)),
            }
        }
        if let Some(first) = failed.first() {
            tracing::warn!(outbox = self.name, messages = failed.len(), reason = first.reason, "not sent");
        }
        let settled = self.store.settle(&confirmed, &failed).await;
        if let Err(error) = &settled {
            tracing::warn!(outbox = self.name, %error, "what was sent cannot be noted: it is sent again");
        }
        settled.is_ok()
    }

    /// The update of a row after another failure.
    fn failed(&self, number: i64, before: i32, error: &SendError) -> Failed {
        // An outage of the broker does not count as an attempt.
        let is_outage = matches!(error, SendError::Unconfirmed(_) | SendError::Connection(_));
        let attempts = before.saturating_add(i32::from(!is_outage));
        let status = match error {
            _ if is_outage || attempts < self.retries.attempts => Status::Sending,
            SendError::Unroutable => Status::Unroutable,
            _ => Status::GivenUp,
        };
        let wait = self.retries.backoff.after(if is_outage { 1 } else { attempts.unsigned_abs() });
        Failed { number, attempts, status, next_attempt: after(wait), reason: error.to_string() }
    }
}
