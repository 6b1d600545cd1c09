//! A transactional outbox, which sends a message if and only if a database transaction commits.
//!
//! [`Outbox::save`] inserts the message into a table, in the caller's own transaction. As soon as the transaction
//! commits, the same process sends the message, and deletes its row once the broker has confirmed it. If the process
//! exits first, or the broker is unreachable, a *relay* sends the message later. Of all processes that share the
//! outbox, the one that holds a lease in the database is the relay.
//!
//! The messages of a [group](Message::group) are sent by the relay alone, one at a time, in the order of their commits.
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

mod deadline;
mod delivery;
mod election;
mod express;
mod groups;
mod health;
mod relay;
mod selection;
mod store;
mod window;

use std::collections::{BTreeMap, HashSet};
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering::Relaxed};
use std::time::Duration;

use parking_lot::Mutex;
use tokio::sync::{Notify, mpsc, watch};
use tokio::task::JoinHandle;

pub(crate) use self::deadline::in_time;
use self::deadline::{LONG_TIMEOUT, within};
pub(crate) use self::delivery::after;
use self::express::Saved;
pub use self::health::Health;
pub(crate) use self::selection::claimed;
pub use self::selection::{Destination, Outcome, RowId, Selection, VersionedRow, Wanted};
pub use self::store::{DatabaseError, Failed, GroupedRow, Row, Status, Store, Summary, UnsafeSetup};
use self::window::Window;
use crate::backoff::Backoff;
use crate::message::Message;
use crate::{Broker, MessageError};

/// The maximum number of saved messages that are queued for the fast path. The relay sends any others.
const EXPRESS: usize = 10_000;
/// The maximum number of messages that are read from the table and sent together.
const MAX_BATCH: i64 = 200;
/// The size in bytes at which a batch ends.
const MAX_BATCH_BYTES: usize = 4 << 20;
/// The least size that a message counts as, so that limits in bytes also limit the number of messages.
const MIN_SIZE: usize = 3 << 10;
/// How long the process that saved a message has to send it, before the relay does.
const GRACE: Duration = Duration::from_secs(5);

/// The first rows, each with its size, that make one batch. There is at least one, however large it is.
pub(crate) fn one_batch<T>(rows: impl IntoIterator<Item = (T, usize)>) -> impl Iterator<Item = T> {
    rows.into_iter().scan(0, |before, (row, size)| {
        let fits = *before < MAX_BATCH_BYTES;
        *before += size;
        fits.then_some(row)
    })
}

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
    express: mpsc::Sender<Saved>,
    stop: watch::Sender<bool>,
    tasks: Mutex<Vec<JoinHandle<()>>>,
}

/// The state that the outbox's tasks share.
#[derive(Debug)]
struct Shared<S> {
    store: S,
    name: String,
    broker: Broker,
    retries: Retries,
    /// See [`Store::has_groups`]. It becomes true when another process upgrades the tables.
    has_groups: AtomicBool,
    is_relay: AtomicBool,
    /// Whether sending has failed in a way that might not affect another process.
    is_cut_off: AtomicBool,
    /// The database operations whose last [attempt](Self::attempt) has timed out.
    timed_out: Mutex<HashSet<&'static str>>,
    window: Window,
    /// Signals that this process has saved a message of a group.
    saved_in_group: Notify,
    observations: Mutex<health::Observations>,
}

impl<S> Shared<S> {
    /// Makes this process release the relay's lease, if it holds it.
    fn give_way(&self) {
        self.is_cut_off.store(true, Relaxed);
    }

    fn selection<'a>(&'a self, wanted: Wanted<'a>) -> Selection<'a> {
        let skips_groups = self.has_groups() && !matches!(wanted, Wanted::Numbers(_));
        Selection { outbox: &self.name, wanted, skips_groups, limit: MAX_BATCH }
    }

    fn has_groups(&self) -> bool {
        self.has_groups.load(Relaxed)
    }
}

impl<S: Store> Outbox<S> {
    /// Opens the outbox with this name, and starts its background tasks. Processes that open the same outbox in the
    /// same database share the work.
    ///
    /// # Errors
    /// The tables cannot be created, or the setup is [unsafe](UnsafeSetup).
    pub async fn open(broker: Broker, store: S, name: impl Into<String>) -> Result<Self, DatabaseError> {
        Self::open_with(broker, store, name, Retries::default()).await
    }

    /// Like [`open`](Self::open), with a custom retry policy.
    ///
    /// # Errors
    /// The tables cannot be created, or the setup is [unsafe](UnsafeSetup).
    pub async fn open_with(
        broker: Broker,
        store: S,
        name: impl Into<String>,
        retries: Retries,
    ) -> Result<Self, DatabaseError> {
        let name = name.into();
        if name.is_empty() {
            return Err(UnsafeSetup::new("the outbox's name is empty", "use the value of the column outbox").into());
        }
        store.create().await?;
        in_time(store.check(&name)).await?;
        let has_groups = in_time(store.has_groups()).await?;
        if !has_groups {
            tracing::warn!(
                outbox = name,
                "the tables or the store are from before 0.5.0, so groups are not kept in order"
            );
        }
        let has_groups = AtomicBool::new(has_groups);
        let shared = Arc::new(Shared {
            store,
            name,
            broker,
            retries,
            has_groups,
            is_relay: AtomicBool::default(),
            is_cut_off: AtomicBool::default(),
            timed_out: Mutex::default(),
            window: Window::default(),
            saved_in_group: Notify::new(),
            observations: Mutex::default(),
        });
        let (express, saved) = mpsc::channel(EXPRESS);
        let (stop, stopped) = watch::channel(false);
        #[cfg(feature = "metrics")]
        tokio::spawn(health::report(Arc::clone(&shared), stopped.clone()));
        let tasks = Mutex::new(vec![
            tokio::spawn(express::run(Arc::clone(&shared), saved, stopped.clone())),
            tokio::spawn(relay::run(Arc::clone(&shared), stopped)),
        ]);
        Ok(Self { inner: Arc::new(Inner { shared, express, stop, tasks }) })
    }

    /// Saves a message in the caller's transaction. The message is sent once the transaction commits, and never if it
    /// is rolled back.
    ///
    /// With MySQL, the order of a group is that of the calls. If transactions of one group can overlap, call this after
    /// the statement that locks the group's data.
    ///
    /// # Errors
    /// See [`SaveError`].
    pub async fn save(&self, connection: &mut S::Connection, message: &Message) -> Result<(), SaveError> {
        // Reject an invalid message now, while the caller can still roll back.
        message.encode()?;
        let shared = &self.inner.shared;
        let row = delivery::row(message)?;
        if let Some(group) = delivery::group(message).filter(|_| shared.has_groups()) {
            shared.store.insert_in_group(connection, &shared.name, &group, &row).await.map_err(SaveError::Database)?;
            shared.saved_in_group.notify_one();
            return Ok(());
        }
        let number = shared.store.insert(connection, &shared.name, &row).await.map_err(SaveError::Database)?;
        // If the fast path is full, the relay sends the message a little later.
        let _ = self.inner.express.try_send(Saved { number, size: row.body.len() + row.properties.len() });
        Ok(())
    }

    /// Reports whether messages are being sent, and if not, why.
    ///
    /// # Errors
    /// The database returned an error.
    pub async fn health(&self) -> Result<Health, DatabaseError> {
        self.inner.shared.health().await
    }

    /// Returns the number of messages with each status.
    ///
    /// # Errors
    /// The database returned an error.
    pub async fn count(&self) -> Result<BTreeMap<Status, i64>, DatabaseError> {
        within(LONG_TIMEOUT, self.inner.shared.store.count(&self.inner.shared.name)).await
    }

    /// Returns up to `most` messages with this status, oldest first.
    ///
    /// # Errors
    /// The database returned an error.
    pub async fn list(&self, status: Status, most: i64) -> Result<Vec<Row>, DatabaseError> {
        within(LONG_TIMEOUT, self.inner.shared.store.list(&self.inner.shared.name, status, most)).await
    }

    /// Schedules all messages with this status to be sent again, for example after a missing queue was declared.
    /// Returns their number.
    ///
    /// # Errors
    /// The database returned an error.
    pub async fn redrive(&self, status: Status) -> Result<u64, DatabaseError> {
        self.inner.shared.store.redrive(&self.inner.shared.name, status).await
    }

    /// Deletes a message that has failed at least once, by the number that [`list`](Self::list) returns. The rest of its
    /// group is then sent. Returns whether such a message existed.
    ///
    /// # Errors
    /// The database returned an error.
    pub async fn discard(&self, number: i64) -> Result<bool, DatabaseError> {
        within(LONG_TIMEOUT, self.inner.shared.store.discard(&self.inner.shared.name, number)).await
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
