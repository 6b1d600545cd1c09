//! An outbox sends a message if and only if a database transaction commits.
//!
//! [`Outbox::save`] writes the message into a table, in the caller's own transaction. As soon as
//! that is committed, the process that saved the message sends it, and deletes its row when the
//! broker has confirmed it. If the process ends before, or the broker cannot be reached, a relay
//! sends it later: one process of all that share the outbox, chosen by the broker
//! ([`Lease`](crate::Lease)). It finds what is due by an index.
//!
//! A message may be sent twice, with the same id, if a process ends between the confirm and the
//! deletion. An [`inbox`](crate::inbox) lets consumers act on it once.
//!
//! Processes tell each other by their clocks when a message is due: what a process leaves behind
//! whose clock is fast is sent as much later.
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

/// What a database says when something goes wrong.
pub type DatabaseError = Box<dyn std::error::Error + Send + Sync>;

/// Messages that were saved here and not looked for yet, at most. The relay sends the others.
const EXPRESS: usize = 10_000;
/// Messages that are read from the table and sent together at most.
const AT_ONCE: i64 = 200;

/// Why a message was not saved.
#[derive(Debug, thiserror::Error)]
pub enum SaveError {
    /// It could never be sent.
    #[error(transparent)]
    Message(#[from] MessageError),
    /// The database.
    #[error("the outbox's table: {0}")]
    Database(#[source] DatabaseError),
}

/// What became of a message in an outbox.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash, PartialOrd, Ord, Serialize)]
#[serde(rename_all = "kebab-case")]
pub enum Status {
    /// It is to be sent, or sent again.
    Sending,
    /// No queue was bound for it, at any attempt.
    Unroutable,
    /// All attempts have failed.
    GivenUp,
}

impl Status {
    /// As the table stores it.
    #[must_use]
    pub const fn number(self) -> i16 {
        match self {
            Self::Sending => 0,
            Self::Unroutable => 1,
            Self::GivenUp => 2,
        }
    }

    /// The status that the table stores so.
    #[must_use]
    pub const fn of(number: i16) -> Self {
        match number {
            0 => Self::Sending,
            1 => Self::Unroutable,
            _ => Self::GivenUp,
        }
    }
}

/// A row of the outbox's table; schema/ has its columns.
#[derive(Clone, Debug, PartialEq)]
pub struct Row {
    /// Its place in the order of saving; 0 until it is saved.
    pub number: i64,
    /// The exchange.
    pub exchange: String,
    /// The routing key.
    pub routing_key: String,
    /// The properties as JSON.
    pub properties: String,
    /// The body.
    pub body: Bytes,
    /// How often sending has failed.
    pub attempts: i32,
    /// What became of it.
    pub status: Status,
    /// When it is sent next, in milliseconds since 1970.
    pub next_attempt: i64,
    /// Why it was not sent the last time.
    pub reason: Option<String>,
}

/// A failed attempt.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Failed {
    /// Which row.
    pub number: i64,
    /// How often sending has failed by now.
    pub attempts: i32,
    /// Its status from now on.
    pub status: Status,
    /// When to try again, in milliseconds since 1970.
    pub next_attempt: i64,
    /// What went wrong.
    pub reason: String,
}

/// A database that keeps outboxes. `warren-client` has [`Postgres`](crate::Postgres),
/// [`MySql`](crate::MySql) and [`Sqlite`](crate::Sqlite); implement this for others.
pub trait Store: Send + Sync + 'static {
    /// The connection of the caller's transaction.
    type Connection: Send;

    /// Makes the tables where they are missing.
    fn create(&self) -> impl Future<Output = Result<(), DatabaseError>> + Send;

    /// Adds a row in the caller's transaction, and returns its number.
    fn insert(
        &self,
        connection: &mut Self::Connection,
        outbox: &str,
        row: &Row,
    ) -> impl Future<Output = Result<i64, DatabaseError>> + Send;

    /// The rows of these numbers that are committed and were not tried yet, in order, at most so many.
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

    /// The rows that are due, the longest waiting first, at most so many.
    fn due(&self, outbox: &str, now: i64, most: i64) -> impl Future<Output = Result<Vec<Row>, DatabaseError>> + Send;

    /// Deletes confirmed rows and notes failed attempts.
    fn settle(&self, confirmed: &[i64], failed: &[Failed]) -> impl Future<Output = Result<(), DatabaseError>> + Send;

    /// How many rows have each status.
    fn count(&self, outbox: &str) -> impl Future<Output = Result<BTreeMap<Status, i64>, DatabaseError>> + Send;

    /// Rows of a status, the oldest first, at most so many.
    fn list(
        &self,
        outbox: &str,
        status: Status,
        most: i64,
    ) -> impl Future<Output = Result<Vec<Row>, DatabaseError>> + Send;

    /// Has all rows of a status sent again, and says how many.
    fn redrive(&self, outbox: &str, status: Status) -> impl Future<Output = Result<u64, DatabaseError>> + Send;

    /// Deletes a row that has failed for good, and says whether there was one.
    fn discard(&self, outbox: &str, number: i64) -> impl Future<Output = Result<bool, DatabaseError>> + Send;
}

/// When messages are tried again that the broker does not take, and how often. While it cannot be
/// reached they are tried without end.
#[derive(Clone, Copy, Debug)]
pub struct Retries {
    /// Attempts in all. After the last one an operator has to see to the message.
    pub attempts: i32,
    /// The waits in between.
    pub backoff: Backoff,
}

impl Default for Retries {
    /// 50 attempts in about 15 hours.
    fn default() -> Self {
        Self { attempts: 50, backoff: Backoff { first: Duration::from_secs(1), longest: Duration::from_secs(1800) } }
    }
}

/// An outbox. Clones share it.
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

/// What the outbox's tasks need.
#[derive(Debug)]
struct Shared<S> {
    store: S,
    name: String,
    broker: Broker,
    retries: Retries,
}

impl<S: Store> Outbox<S> {
    /// Opens the outbox of that name. Processes that open the same one in the same database share
    /// the work.
    ///
    /// # Errors
    /// The tables cannot be made.
    pub async fn open(broker: Broker, store: S, name: impl Into<String>) -> Result<Self, DatabaseError> {
        Self::open_with(broker, store, name, Retries::default()).await
    }

    /// The same with other retries.
    ///
    /// # Errors
    /// The tables cannot be made.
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

    /// Saves a message in the caller's transaction. It is sent once that is committed, and never if
    /// it is rolled back.
    ///
    /// # Errors
    /// See [`SaveError`].
    pub async fn save(&self, connection: &mut S::Connection, message: &Message) -> Result<(), SaveError> {
        // What cannot be sent is refused while the caller can still do something about it.
        message.encode()?;
        let shared = &self.inner.shared;
        let row = row(message)?;
        let number = shared.store.insert(connection, &shared.name, &row).await.map_err(SaveError::Database)?;
        // Without room the relay sends it, a little later.
        let _ = self.inner.express.try_send(number);
        Ok(())
    }

    /// How many messages are to be sent, and how many have failed for good.
    ///
    /// # Errors
    /// The database's.
    pub async fn count(&self) -> Result<BTreeMap<Status, i64>, DatabaseError> {
        self.inner.shared.store.count(&self.inner.shared.name).await
    }

    /// Messages of a status, the oldest first, at most so many.
    ///
    /// # Errors
    /// The database's.
    pub async fn list(&self, status: Status, most: i64) -> Result<Vec<Row>, DatabaseError> {
        self.inner.shared.store.list(&self.inner.shared.name, status, most).await
    }

    /// Has all messages of a status sent again, for example after a missing queue was declared.
    /// Returns how many there are.
    ///
    /// # Errors
    /// The database's.
    pub async fn redrive(&self, status: Status) -> Result<u64, DatabaseError> {
        self.inner.shared.store.redrive(&self.inner.shared.name, status).await
    }

    /// Deletes a message that is [unroutable](Status::Unroutable) or [given up](Status::GivenUp) and
    /// that nobody needs any more, by its number in the [list](Self::list). Returns whether it was
    /// there.
    ///
    /// # Errors
    /// The database's.
    pub async fn discard(&self, number: i64) -> Result<bool, DatabaseError> {
        self.inner.shared.store.discard(&self.inner.shared.name, number).await
    }

    /// Stops sending after what is under way. Other processes, or the next start of this one, send
    /// the rest.
    pub async fn stop(self) {
        self.inner.stop.send_replace(true);
        let tasks = std::mem::take(&mut *self.inner.tasks.lock());
        for task in tasks {
            // A task that has panicked has ended, too.
            let _ = task.await;
        }
    }
}

/// So long a message is left to the process that has saved it, before the relay sends it.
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

/// The time after a wait, in milliseconds since 1970.
fn after(wait: Duration) -> i64 {
    let time = SystemTime::now().duration_since(SystemTime::UNIX_EPOCH).unwrap_or_default() + wait;
    i64::try_from(time.as_millis()).unwrap_or(i64::MAX)
}

/// Messages that were handed to the broker: their rows' numbers and attempts.
struct Begun {
    rows: Vec<(i64, i32)>,
    batch: Batch,
    /// Those that could not be.
    failed: Vec<Failed>,
}

impl<S: Store> Shared<S> {
    /// Begins to send messages together, in order.
    async fn begin(&self, rows: &[Row], patience: Duration) -> Begun {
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
        Begun { rows: sent, batch: self.broker.begin_all(messages, patience).await, failed }
    }

    /// Waits for the confirms and notes in the database what became of the messages. False if that
    /// was impossible: they are sent again, with the same ids.
    async fn end(&self, begun: Begun) -> bool {
        let Begun { rows, batch, mut failed } = begun;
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

    /// What to note after one more failure.
    fn failed(&self, number: i64, before: i32, error: &SendError) -> Failed {
        // That the broker cannot be reached says nothing of the message.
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
