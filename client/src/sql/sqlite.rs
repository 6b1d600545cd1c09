//! Outboxes and inboxes in SQLite, for applications with a small database or none.

use std::path::Path;
use std::time::Duration;

use sqlx::sqlite::{SqliteConnectOptions, SqliteJournalMode, SqliteQueryResult, SqliteRow, SqliteSynchronous};
use sqlx::{AssertSqlSafe, Connection, Row as _, SqliteConnection, SqlitePool};

use super::answer::{Answer, Cell};
use super::inbox::{FINGERPRINT, INSERT_ID};
use super::outbox::{insertion, update};
use super::schema::Schema;
use super::{Dialect, NO_TRANSACTION, list};
use crate::outbox::{DatabaseError, Outcome, Row, RowId};

/// The value of `pragma synchronous` from which a commit waits for the disk.
const FULL: i64 = 2;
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
    /// A new file uses write-ahead logging, and an existing one keeps its journal mode.
    ///
    /// # Errors
    /// The file cannot be opened or created.
    pub async fn open(file: impl AsRef<Path>) -> Result<Self, sqlx::Error> {
        let is_new = !tokio::fs::metadata(file.as_ref().to_owned()).await.is_ok_and(|file| file.len() > 0);
        let options = SqliteConnectOptions::new().filename(file).create_if_missing(true).busy_timeout(BUSY);
        // Commits must survive a power failure.
        let mut options = options.synchronous(SqliteSynchronous::Full);
        if is_new {
            options = options.journal_mode(SqliteJournalMode::Wal);
        }
        Ok(Self::new(SqlitePool::connect_with(options).await?))
    }

    /// The connection pool.
    #[must_use]
    pub const fn pool(&self) -> &SqlitePool {
        &self.pool
    }

    async fn run_scripts(&self) -> Result<(), sqlx::Error> {
        let mut transaction = self.pool.begin_with("begin immediate").await?;
        if Schema::of(request(&mut transaction, Self::SCHEMA.to_owned()).await?).lacks_column {
            sqlx::raw_sql(include_str!("../../schema/upgrade/sqlite.sql")).execute(&mut *transaction).await?;
        }
        sqlx::raw_sql(include_str!("../../schema/sqlite.sql")).execute(&mut *transaction).await?;
        transaction.commit().await
    }
}

impl Dialect for Sqlite {
    type Connection = SqliteConnection;

    const SIZE: &str = "length(body) + length(properties)";
    /// The whole message, because SQLite has no hash function.
    const VERSION: &str = "(hex(outbox) || '/' || hex(exchange) || '/' || hex(routing_key) || '/' || \
                           hex(next_attempt) || '/' || hex(properties) || '/' || hex(body))";
    const BY_NUMBER: &str = "warren_outbox not indexed";
    const SCHEMA: &str = "select count(nullif(name = 'warren_outbox', 0)), count(nullif(name = 'warren_inbox', 0)), \
                          count(nullif(name = 'warren_state', 0)), (select count(*) from pragma_table_info('warren_outbox') \
                          where name = 'message_group') from sqlite_master";
    const COLUMNS: &str = "select name, not \"notnull\" and dflt_value is null from pragma_table_info('warren_outbox')";
    const LOCATION: &str = "select file from pragma_database_list where name = 'main'";
    const SKIP_DUPLICATE: &str = "on conflict do nothing";

    fn text(text: impl AsRef<[u8]>) -> String {
        // SQLite converts a quoted literal to the file's encoding, which may be UTF-16, but does not convert a cast.
        match std::str::from_utf8(text.as_ref()) {
            Ok(text) if !text.contains('\0') => format!("'{}'", text.replace('\'', "''")),
            _ => format!("cast({} as text)", Self::binary(text.as_ref())),
        }
    }

    async fn run(&self, sql: String) -> Result<Answer, DatabaseError> {
        let mut connection = self.pool.acquire().await?;
        Ok(request(&mut connection, sql).await?)
    }

    async fn run_durably(&self, sql: String) -> Result<Answer, DatabaseError> {
        let mut connection = self.pool.acquire().await?;
        let level = request(&mut connection, "pragma synchronous".to_owned()).await?.first().integer();
        if level >= FULL {
            return Ok(transact(&mut connection, sql).await?);
        }
        request(&mut connection, format!("pragma synchronous = {FULL}")).await?;
        let answer = transact(&mut connection, sql).await;
        request(&mut connection, format!("pragma synchronous = {level}")).await?;
        Ok(answer?)
    }

    async fn create_tables(&self) -> Result<(), DatabaseError> {
        let schema = Schema::read(self).await?;
        schema.upgrade(self.run_scripts()).await
    }

    /// The application may commit without a sync. Changing a row and restoring it syncs the log that both share.
    fn claiming(ids: &[&RowId]) -> String {
        let select =
            format!("select number from warren_outbox where number in ({})", list(ids.iter().map(|id| id.number)));
        let touch = format!("update warren_outbox set attempts = ~attempts where number = ({select} limit 1)");
        format!("{touch}; {touch}; {select}")
    }

    async fn record_page(&self, outcomes: &[Outcome]) -> Result<(), DatabaseError> {
        let mut transaction = self.pool.begin_with("begin immediate").await?;
        for Outcome { id, failed } in outcomes {
            let change = failed.as_ref().map_or_else(|| "delete from warren_outbox".to_owned(), update::<Self>);
            // The version is a parameter, because slow statements are logged.
            let sql = format!("{change} where number = $1 and ($2 is null or $2 = {})", Self::VERSION);
            let query = sqlx::query(AssertSqlSafe(sql)).persistent(failed.is_none());
            query.bind(id.number).bind(id.version.as_deref()).execute(&mut *transaction).await?;
        }
        Ok(transaction.commit().await?)
    }

    async fn insert_row(
        connection: &mut SqliteConnection,
        outbox: &str,
        group: Option<&str>,
        row: &Row,
    ) -> Result<i64, DatabaseError> {
        let mut query = insertion::<sqlx::Sqlite>(outbox, group, row);
        Ok(query.build().execute(connection).await?.last_insert_rowid())
    }

    async fn insert_id(
        connection: &mut SqliteConnection,
        consumer: &str,
        id: &str,
        fingerprint: &[u8],
        now: i64,
    ) -> Result<Option<Vec<u8>>, DatabaseError> {
        if !is_in_transaction(connection).await? {
            return Err(NO_TRANSACTION.into());
        }
        let insert = sqlx::query(INSERT_ID).bind(consumer).bind(id).bind(fingerprint).bind(now);
        if insert.execute(&mut *connection).await?.rows_affected() == 1 {
            return Ok(None);
        }
        Ok(Some(sqlx::query_scalar(FINGERPRINT).bind(consumer).bind(id).fetch_one(connection).await?))
    }
}

async fn transact(connection: &mut SqliteConnection, sql: String) -> Result<Answer, sqlx::Error> {
    let mut transaction = connection.begin_with("begin immediate").await?;
    let answer = request(&mut transaction, sql).await?;
    transaction.commit().await?;
    Ok(answer)
}

async fn request(connection: &mut SqliteConnection, sql: String) -> Result<Answer, sqlx::Error> {
    Answer::collect(sqlx::raw_sql(AssertSqlSafe(sql)).fetch_many(connection), SqliteQueryResult::rows_affected, cell)
        .await
}

fn cell(row: &SqliteRow, column: usize) -> Result<Cell, sqlx::Error> {
    row.try_get_unchecked(column)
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
