//! Outboxes and inboxes in SQLite, for applications with a small database or none.

use std::path::Path;
use std::time::Duration;

use sqlx::sqlite::{SqliteConnectOptions, SqliteJournalMode, SqliteRow, SqliteSynchronous};
use sqlx::{Connection, SqliteConnection, SqlitePool};

use crate::outbox::DatabaseError;
use crate::sql::stores;

/// How long a writer waits for another writer's lock.
const BUSY: Duration = Duration::from_secs(10);

/// The outbox and inbox store for an SQLite database.
#[derive(Clone, Debug)]
pub struct Sqlite {
    pool: SqlitePool,
}

impl Sqlite {
    /// Creates a store that uses this connection pool.
    #[must_use]
    pub const fn new(pool: SqlitePool) -> Self {
        Self { pool }
    }

    /// Opens a database file, and creates it if it is missing. Use this if the application has no database of its own.
    ///
    /// # Errors
    /// The file cannot be opened or created.
    pub async fn open(file: impl AsRef<Path>) -> Result<Self, sqlx::Error> {
        let options = SqliteConnectOptions::new().filename(file).create_if_missing(true).busy_timeout(BUSY);
        // Commits must survive a power failure.
        let options = options.journal_mode(SqliteJournalMode::Wal).synchronous(SqliteSynchronous::Full);
        Ok(Self::new(SqlitePool::connect_with(options).await?))
    }

    /// The connection pool.
    #[must_use]
    pub const fn pool(&self) -> &SqlitePool {
        &self.pool
    }

    async fn create_tables(&self) -> Result<(), DatabaseError> {
        sqlx::raw_sql(include_str!("../schema/sqlite.sql")).execute(&self.pool).await?;
        Ok(())
    }
}

/// Formats numbers as a JSON array for `json_each`, because SQLite has no arrays.
fn array(numbers: &[i64]) -> String {
    let numbers: Vec<String> = numbers.iter().map(i64::to_string).collect();
    format!("[{}]", numbers.join(","))
}

/// Also detects a transaction that was started with plain SQL, such as `begin immediate`: transactions
/// cannot be nested.
async fn is_in_transaction(connection: &mut SqliteConnection) -> Result<bool, sqlx::Error> {
    if connection.is_in_transaction() {
        return Ok(true);
    }
    match sqlx::raw_sql("begin; rollback").execute(connection).await {
        Ok(_) => Ok(false),
        Err(sqlx::Error::Database(_)) => Ok(true),
        Err(error) => Err(error),
    }
}

stores!(Sqlite, SqliteConnection, SqliteRow, "in (select value from json_each($1))", array);
