//! The parts that PostgreSQL and MySQL share: connections that may go silent, and conditions on row versions.

use std::time::Duration;

use sqlx::pool::PoolConnection;
use sqlx::{Database, Pool};
use tokio::time::timeout;

use super::Dialect;
use super::answer::Answer;
use crate::outbox::{DatabaseError, RowId, UnsafeSetup};

/// How long a connection may take to answer the pool's ping, for which sqlx has no timeout of its own.
const PING_TIMEOUT: Duration = Duration::from_secs(2);

/// The remedy for a missing privilege.
pub(super) const GRANT: &str = "grant SELECT, UPDATE and DELETE on it";

/// A connection for one request. It is closed if the request fails or is cancelled, because it may be silent, in a
/// transaction, or connected to a former primary.
pub(super) struct Borrowed<Db: Database>(Option<PoolConnection<Db>>);

impl<Db: Database> Borrowed<Db> {
    pub(super) async fn from(pool: &Pool<Db>) -> Result<Self, sqlx::Error> {
        // Each timeout closes one idle connection.
        for _ in 0..pool.num_idle() {
            if let Ok(connection) = timeout(PING_TIMEOUT, pool.acquire()).await {
                return Ok(Self(Some(connection?)));
            }
        }
        Ok(Self(Some(pool.acquire().await?)))
    }

    pub(super) fn connection(&mut self) -> Result<&mut Db::Connection, sqlx::Error> {
        self.0.as_deref_mut().ok_or(sqlx::Error::PoolClosed)
    }

    /// Ends a request whose first record shows whether the server is read-only, and removes that record.
    pub(super) fn finish(mut self, mut answer: Answer) -> Result<Answer, DatabaseError> {
        let read_only = if answer.records.is_empty() { None } else { Some(answer.records.remove(0).text()) };
        if !matches!(read_only.as_deref(), Some("0" | "off" | "OFF")) {
            return Err("the server is read-only: use an address that leads to the primary".into());
        }
        if let Some(mut connection) = self.0.take() {
            tokio::spawn(timeout(PING_TIMEOUT, connection.return_to_pool()));
        }
        Ok(answer)
    }
}

impl<Db: Database> Drop for Borrowed<Db> {
    fn drop(&mut self) {
        drop(self.0.take().map(PoolConnection::detach));
    }
}

/// Rejects a setup in which sent rows would stay, and be sent endlessly. `remedy` recognizes the permanent errors.
pub(super) async fn check_changes<D: Dialect>(
    database: &D,
    remedy: fn(&dyn sqlx::error::DatabaseError) -> Option<&'static str>,
) -> Result<(), DatabaseError> {
    // These statements match no row, because an outbox's name is never empty.
    let delete = D::delete_by_key("warren_outbox", "number", &["-1".to_owned(), "-2".to_owned()]);
    let update = "update warren_outbox set attempts = 0, status = 0, next_attempt = 0, reason = null where number = -1";
    let Err(error) = database.run(format!("{delete} and outbox = ''; {update} and outbox = ''")).await else {
        return Ok(());
    };
    match error.downcast_ref().and_then(sqlx::Error::as_database_error).and_then(remedy) {
        Some(remedy) => Err(UnsafeSetup::new(format!("cannot change warren_outbox ({error})"), remedy).into()),
        None => Err(error),
    }
}

/// The condition that a row is one of these, and unchanged. There must be at least one.
pub(super) fn is_unchanged<D: Dialect>(ids: &[&RowId]) -> String {
    let case = |id: &&RowId| {
        let version = id.version.as_ref().map_or_else(|| D::VERSION.to_owned(), D::text);
        format!("when {} then {version} ", id.number)
    };
    format!("{} = case number {}end", D::VERSION, String::from_iter(ids.iter().map(case)))
}
