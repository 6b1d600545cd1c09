//! Idempotent consumers: an inbox ensures that a message takes effect only once, even if it is delivered twice.
//!
//! [`Inbox::admit`] records the message's id in the consumer's own database transaction. If the transaction commits, a
//! redelivery is recognized as a duplicate. If it is rolled back, a redelivery counts as new.
//!
//! ```no_run
//! # #[cfg(feature = "postgres")]
//! # async fn example(broker: warren_client::Broker, pool: sqlx::PgPool) -> Result<(), warren_client::outbox::DatabaseError> {
//! use warren_client::inbox::Inbox;
//! use warren_client::Postgres;
//!
//! let inbox = Inbox::open(Postgres::new(pool.clone()), "invoices").await?;
//! let running = broker.consumer("orders").run(move |order| {
//!     let inbox = inbox.clone();
//!     let pool = pool.clone();
//!     async move {
//!         let mut transaction = pool.begin().await?;
//!         if inbox.admit(&mut transaction, &order).await? {
//!             sqlx::query("insert into invoices default values").execute(&mut *transaction).await?;
//!         }
//!         Ok(transaction.commit().await?)
//!     }
//! });
//! # running.stop().await;
//! # Ok(())
//! # }
//! ```

use std::future::Future;
use std::sync::Arc;
use std::time::{Duration, SystemTime};

use sha2::{Digest, Sha256};

use crate::message::Delivery;
use crate::outbox::DatabaseError;

/// An error from [`Inbox::admit`].
#[derive(Debug, thiserror::Error)]
pub enum AdmitError {
    /// The message has no id.
    #[error("the message has no id")]
    NoId,
    /// A message with the same id and a different body was admitted before.
    #[error("a message with the id '{0}' and another body was handled before")]
    OtherBody(String),
    /// The database returned an error.
    #[error("the inbox's table: {0}")]
    Database(#[source] DatabaseError),
}

/// The database operations of an inbox. This crate implements them for [`Postgres`](crate::Postgres),
/// [`MySql`](crate::MySql) and [`Sqlite`](crate::Sqlite). Implement this trait to use another database.
pub trait Store: Send + Sync + 'static {
    /// The connection of the consumer's transaction.
    type Connection: Send;

    /// Creates the tables if they are missing.
    fn create(&self) -> impl Future<Output = Result<(), DatabaseError>> + Send;

    /// Inserts an id with its fingerprint in the consumer's transaction. If the id already exists, returns its stored
    /// fingerprint instead. If a concurrent transaction is inserting the same id, waits for that transaction.
    fn admit(
        &self,
        connection: &mut Self::Connection,
        consumer: &str,
        id: &str,
        fingerprint: &[u8],
        now: i64,
    ) -> impl Future<Output = Result<Option<Vec<u8>>, DatabaseError>> + Send;

    /// Deletes the ids that were recorded before this time, in milliseconds since 1970. Returns their number.
    fn forget(&self, consumer: &str, before: i64) -> impl Future<Output = Result<u64, DatabaseError>> + Send;

    /// Returns the names of the consumers that have recorded ids.
    fn consumers(&self) -> impl Future<Output = Result<Vec<String>, DatabaseError>> + Send {
        async { Err("the store cannot list its consumers".into()) }
    }
}

/// The inbox of one consumer. Clones share the same inbox.
#[derive(Debug)]
pub struct Inbox<S> {
    store: Arc<S>,
    consumer: Arc<str>,
}

impl<S> Clone for Inbox<S> {
    fn clone(&self) -> Self {
        Self { store: Arc::clone(&self.store), consumer: Arc::clone(&self.consumer) }
    }
}

impl<S: Store> Inbox<S> {
    /// Opens the inbox of a consumer. All instances of a consumer must use the same name, and different consumers must
    /// use different names.
    ///
    /// # Errors
    /// The tables cannot be created.
    pub async fn open(store: S, consumer: &str) -> Result<Self, DatabaseError> {
        store.create().await?;
        Ok(Self { store: Arc::new(store), consumer: consumer.into() })
    }

    /// Returns whether the message is new, and if so, records its id in the transaction of `connection`.
    ///
    /// # Errors
    /// See [`AdmitError`]. A connection that is not in a transaction is a database error.
    pub async fn admit(&self, connection: &mut S::Connection, message: &Delivery) -> Result<bool, AdmitError> {
        let id = message.message_id();
        if id.is_empty() {
            return Err(AdmitError::NoId);
        }
        let fingerprint = Sha256::digest(&message.body);
        let known = self.store.admit(connection, &self.consumer, id, &fingerprint, now()).await;
        match known.map_err(AdmitError::Database)? {
            None => Ok(true),
            Some(known) if known == fingerprint.as_slice() => Ok(false),
            Some(_) => Err(AdmitError::OtherBody(id.to_owned())),
        }
    }

    /// Deletes the ids that are older than `age`, and returns their number. Call this periodically. A message that is
    /// redelivered after its id was deleted counts as new.
    ///
    /// # Errors
    /// The database returned an error.
    pub async fn forget_older_than(&self, age: Duration) -> Result<u64, DatabaseError> {
        self.store.forget(&self.consumer, ago(age)).await
    }
}

/// Like [`Inbox::forget_older_than`], for all consumers of a database.
///
/// # Errors
/// The database returned an error.
pub async fn forget_all_older_than(store: &impl Store, age: Duration) -> Result<u64, DatabaseError> {
    let consumers = store.consumers().await?;
    let mut forgotten = 0;
    for consumer in consumers {
        forgotten += store.forget(&consumer, ago(age)).await?;
    }
    Ok(forgotten)
}

fn ago(age: Duration) -> i64 {
    now().saturating_sub(i64::try_from(age.as_millis()).unwrap_or(i64::MAX))
}

/// The current time, in milliseconds since 1970.
fn now() -> i64 {
    let now = SystemTime::now().duration_since(SystemTime::UNIX_EPOCH).unwrap_or_default();
    i64::try_from(now.as_millis()).unwrap_or(i64::MAX)
}

/// An optimistic update has failed, because another transaction has changed the row.
#[derive(Clone, Copy, Debug, PartialEq, Eq, thiserror::Error)]
#[error("the row was changed concurrently")]
pub struct Stale;

/// Checks the result of an optimistic update of the form `… where id = ? and version = ?`, given the number of affected
/// rows. In a handler, propagating [`Stale`] with `?` retries the message.
///
/// # Errors
/// Returns [`Stale`] if no row was affected.
pub const fn changed_one(rows: u64) -> Result<(), Stale> {
    if rows == 0 { Err(Stale) } else { Ok(()) }
}
