//! Outboxes and inboxes in SQLite, for applications with a small database or none.

use std::path::Path;
use std::time::Duration;

use sqlx::sqlite::{SqliteConnectOptions, SqliteJournalMode, SqliteSynchronous};
use sqlx::{Connection, QueryBuilder, SqliteConnection, SqlitePool};

use super::Schema;
use super::inbox::{inbox_store, prepared_store};
use super::outbox::outbox_store;
use crate::outbox::{DatabaseError, Row};

type Db = sqlx::Sqlite;

const SIZE: &str = "length(body) + length(properties)";
const CACHES_LISTS: bool = true;
const SCHEMA: &str = "select count(nullif(name = 'warren_outbox', 0)), count(nullif(name = 'warren_inbox', 0)), \
                      count(nullif(name = 'warren_state', 0)), (select count(*) from pragma_table_info('warren_outbox') \
                      where name = 'message_group') from sqlite_master";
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

    async fn schema(&self) -> Result<Schema, sqlx::Error> {
        Ok(Schema::of(sqlx::query_as(SCHEMA).fetch_one(&self.pool).await?))
    }

    async fn create_tables(&self) -> Result<(), DatabaseError> {
        let schema = self.schema().await?;
        if schema.is_current() { Ok(()) } else { schema.tolerate(self.run_scripts().await) }
    }

    async fn run_scripts(&self) -> Result<(), sqlx::Error> {
        let mut transaction = self.pool.begin_with("begin immediate").await?;
        if Schema::of(sqlx::query_as(SCHEMA).fetch_one(&mut *transaction).await?).lacks_column {
            sqlx::raw_sql(include_str!("../../schema/upgrade/sqlite.sql")).execute(&mut *transaction).await?;
        }
        sqlx::raw_sql(include_str!("../../schema/sqlite.sql")).execute(&mut *transaction).await?;
        transaction.commit().await
    }
}

/// Passes the numbers as JSON, because SQLite has no arrays.
fn among(query: &mut QueryBuilder<Db>, numbers: &[i64]) {
    query.push(" in (select value from json_each(").push_bind(serde_json::Value::from(numbers).to_string()).push("))");
}

async fn insert(connection: &mut SqliteConnection, mut query: QueryBuilder<Db>) -> Result<i64, DatabaseError> {
    Ok(query.push(" returning number").build_query_scalar().fetch_one(connection).await?)
}

fn delete(numbers: &[i64]) -> QueryBuilder<Db> {
    let mut query = QueryBuilder::new("delete from warren_outbox where number");
    among(&mut query, numbers);
    query
}

/// The database shows a commit only when it is on disk.
async fn durable(_: &mut SqliteConnection, rows: Vec<Row>) -> Result<Vec<Row>, DatabaseError> {
    Ok(rows)
}

fn key(name: &[u8]) -> Result<&str, DatabaseError> {
    Ok(std::str::from_utf8(name)?)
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

outbox_store!(Sqlite);
inbox_store!(Sqlite, SqliteConnection);
prepared_store!(Sqlite);
