//! An inbox lets a consumer act once on a message that comes twice.
//!
//! [`Inbox::admit`] notes the message's id in the consumer's own transaction. If that is committed,
//! the same message is known when it comes again; if it is rolled back, it is as new as before.
//!
//! ```no_run
//! # #[cfg(feature = "postgres")]
//! # async fn example(broker: warren_client::Broker, pool: sqlx::PgPool) -> Result<(), warren_client::outbox::DatabaseError> {
//! use warren_client::inbox::Inbox;
//! use warren_client::Postgres;
//!
//! let inbox = Inbox::open(Postgres::new(pool.clone()), "invoices").await?;
//! let running = broker.consumer("orders").run(move |order| {
//!     let (inbox, pool) = (inbox.clone(), pool.clone());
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

/// Why a message was not admitted.
#[derive(Debug, thiserror::Error)]
pub enum AdmitError {
    /// Its publisher gave it no id.
    #[error("the message has no id")]
    NoId,
    /// Another message has come with the same id before.
    #[error("a message with the id '{0}' and another body was handled before")]
    OtherBody(String),
    /// The database.
    #[error("the inbox's table: {0}")]
    Database(#[source] DatabaseError),
}

/// A database that keeps inboxes. `warren-client` has [`Postgres`](crate::Postgres),
/// [`MySql`](crate::MySql) and [`Sqlite`](crate::Sqlite); implement this for others.
pub trait Store: Send + Sync + 'static {
    /// The connection of the consumer's transaction.
    type Connection: Send;

    /// Makes the tables where they are missing.
    fn create(&self) -> impl Future<Output = Result<(), DatabaseError>> + Send;

    /// Notes an id with a fingerprint in the consumer's transaction. Returns the fingerprint that is
    /// there already, if there is one. A transaction that is about to note the same id is waited
    /// for.
    fn admit(
        &self,
        connection: &mut Self::Connection,
        consumer: &str,
        id: &str,
        fingerprint: &[u8],
        now: i64,
    ) -> impl Future<Output = Result<Option<Vec<u8>>, DatabaseError>> + Send;

    /// Forgets ids that were noted before that time, in milliseconds since 1970.
    fn forget(&self, consumer: &str, before: i64) -> impl Future<Output = Result<u64, DatabaseError>> + Send;
}

/// The inbox of one consumer. Clones share it.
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
    /// Opens the inbox of a consumer. All instances of it use the same name, other consumers another
    /// one.
    ///
    /// # Errors
    /// The tables cannot be made.
    pub async fn open(store: S, consumer: &str) -> Result<Self, DatabaseError> {
        store.create().await?;
        Ok(Self { store: Arc::new(store), consumer: consumer.into() })
    }

    /// Whether the message is new. If it is, its id is noted in this transaction.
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

    /// Forgets ids that are older than that: do it now and then. A message that comes again later
    /// than that is taken for a new one.
    ///
    /// # Errors
    /// The database's.
    pub async fn forget_older_than(&self, age: Duration) -> Result<u64, DatabaseError> {
        let before = now().saturating_sub(i64::try_from(age.as_millis()).unwrap_or(i64::MAX));
        self.store.forget(&self.consumer, before).await
    }
}

/// Milliseconds since 1970.
fn now() -> i64 {
    let now = SystemTime::now().duration_since(SystemTime::UNIX_EPOCH).unwrap_or_default();
    i64::try_from(now.as_millis()).unwrap_or(i64::MAX)
}

/// Another transaction has changed the row in between.
#[derive(Clone, Copy, Debug, PartialEq, Eq, thiserror::Error)]
#[error("the row was changed by somebody else meanwhile")]
pub struct Stale;

/// Checks an update of the form `… where id = ? and version = ?`, given how many rows it has changed.
/// In a handler, `?` has the message tried again on [`Stale`].
///
/// # Errors
/// No row had that version any more.
pub const fn changed_one(rows: u64) -> Result<(), Stale> {
    if rows == 0 { Err(Stale) } else { Ok(()) }
}
