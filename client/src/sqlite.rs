//! Outboxes and inboxes in SQLite: for applications with a small database, or with none.

use std::path::Path;
use std::time::Duration;

use sqlx::sqlite::{SqliteConnectOptions, SqliteJournalMode, SqliteRow, SqliteSynchronous};
use sqlx::{Connection, SqliteConnection, SqlitePool};

use crate::outbox::DatabaseError;
use crate::sql::stores;

/// How long a writer waits for another one.
const BUSY: Duration = Duration::from_secs(10);

/// The application's SQLite database.
#[derive(Clone, Debug)]
pub struct Sqlite {
    pool: SqlitePool,
}

impl Sqlite {
    /// The database behind a pool.
    #[must_use]
    pub const fn new(pool: SqlitePool) -> Self {
        Self { pool }
    }

    /// A database in a file, made if it is missing: for applications that have none.
    ///
    /// # Errors
    /// The file cannot be used.
    pub async fn open(file: impl AsRef<Path>) -> Result<Self, sqlx::Error> {
        let options = SqliteConnectOptions::new().filename(file).create_if_missing(true).busy_timeout(BUSY);
        // What was committed outlives a power failure.
        let options = options.journal_mode(SqliteJournalMode::Wal).synchronous(SqliteSynchronous::Full);
        Ok(Self::new(SqlitePool::connect_with(options).await?))
    }

    /// Its connections.
    #[must_use]
    pub const fn pool(&self) -> &SqlitePool {
        &self.pool
    }

    async fn make_tables(&self) -> Result<(), DatabaseError> {
        sqlx::raw_sql(include_str!("../schema/sqlite.sql")).execute(&self.pool).await?;
        Ok(())
    }
}

/// Numbers as a JSON array, which `json_each` takes apart: SQLite has no arrays.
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
