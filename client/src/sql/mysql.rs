//! Outboxes and inboxes in MySQL and MariaDB.
//!
//! Rows are changed only by primary key. Under REPEATABLE READ, any other access locks the rows and
//! gaps that it scans, so it would wait for open transactions and block new messages.

use sqlx::mysql::{MySqlDatabaseError, MySqlQueryResult, MySqlRow};
use sqlx::{AssertSqlSafe, Connection, MySqlConnection, MySqlPool, Row as _};

use super::answer::{Answer, Cell, Record};
use super::outbox::{insertion, update};
use super::schema::Schema;
use super::server::{Borrowed, GRANT, check_changes, is_unchanged};
use super::{Dialect, NO_TRANSACTION};
use crate::outbox::{DatabaseError, Outcome, Row, RowId, UnsafeSetup, in_time};

/// The size of the key columns in bytes.
const MAX_KEY: usize = 255;
/// Servers before MySQL 8.0 and MariaDB 10.6 ignore both comments, and wait for locks.
const SKIP_LOCKED: &str = "for update /*!80001 skip locked */ /*M!100600 skip locked */";

const INNODB_TABLES: &str = "select count(*) from information_schema.tables where table_schema = database() \
                             and table_name in ('warren_outbox', 'warren_inbox') and engine = 'InnoDB'";
const BINARY_KEYS: &str = "select count(*) from information_schema.columns \
                           where table_schema = database() and table_name in ('warren_outbox', 'warren_inbox') \
                           and column_name in ('outbox', 'consumer', 'message_id') \
                           and data_type = 'varbinary' and character_maximum_length >= 255";
/// The variable's name depends on the product and its version.
const READS_UNCOMMITTED: &str = "show session variables \
                                 where variable_name in ('transaction_isolation', 'tx_isolation') \
                                 and value = 'READ-UNCOMMITTED'";

/// The outbox and inbox store for a MySQL or MariaDB database.
#[derive(Clone, Debug)]
pub struct MySql {
    pool: MySqlPool,
}

impl MySql {
    /// Creates a store that uses this connection pool.
    #[must_use]
    pub const fn new(pool: MySqlPool) -> Self {
        Self { pool }
    }

    /// The connection pool.
    #[must_use]
    pub const fn pool(&self) -> &MySqlPool {
        &self.pool
    }

    async fn run_scripts(&self) -> Result<(), sqlx::Error> {
        // The lock and the timeouts end with the connection, which the server closes if this process freezes.
        let mut connection = self.pool.acquire().await?.detach();
        sqlx::raw_sql("do get_lock('warren.schema', 60); set lock_wait_timeout = 5, wait_timeout = 10")
            .execute(&mut connection)
            .await?;
        if Schema::of(request(&mut connection, Self::SCHEMA.to_owned()).await?).lacks_column {
            sqlx::raw_sql(include_str!("../../schema/upgrade/mysql.sql")).execute(&mut connection).await?;
        }
        sqlx::raw_sql(include_str!("../../schema/mysql.sql")).execute(&mut connection).await?;
        connection.close().await
    }
}

impl Dialect for MySql {
    type Connection = MySqlConnection;

    const SIZE: &str = "length(body) + length(properties)";
    /// A hash of the message. Different messages without an ID can be equal, so their version also names the server.
    const VERSION: &str = "sha2(concat_ws('/', hex(outbox), hex(exchange), hex(routing_key), next_attempt, \
                           sha2(properties, 256), sha2(body, 256), \
                           if(instr(replace(properties, ' ', ''), '\"message_id\":\"'), '', \
                           hex(concat_ws('/', @@server_id, @@hostname, @@port)))), 256)";
    const BY_NUMBER: &str = "warren_outbox force index (primary)";
    const SCHEMA: &str = "select count(nullif(table_name = 'warren_outbox', 0)), count(nullif(table_name = 'warren_inbox', 0)), \
                          count(nullif(table_name = 'warren_state', 0)), (select count(*) from information_schema.columns \
                          where table_schema = database() and table_name = 'warren_outbox' and column_name = 'message_group') \
                          from information_schema.tables where table_schema = database()";
    const COLUMNS: &str = "select column_name, is_nullable = 'YES' and coalesce(column_default, 'NULL') = 'NULL' \
                           from information_schema.columns where table_schema = database() and table_name = 'warren_outbox'";
    const LOCATION: &str = "select database()";
    const SKIP_DUPLICATE: &str = "on duplicate key update received = received";

    fn text(text: impl AsRef<[u8]>) -> String {
        Self::binary(text.as_ref())
    }

    /// With `=`, MariaDB reads the index from the start of the prefix. A hint would fail if the index had another name.
    fn index_prefix(column: &str, literal: &str) -> String {
        format!("{column} >= {literal} and {column} <= {literal}")
    }

    fn delete_by_key(table: &str, column: &str, keys: &[String]) -> String {
        format!("delete t from {}", by_key(table, column, keys))
    }

    async fn run(&self, sql: String) -> Result<Answer, DatabaseError> {
        let mut borrowed = Borrowed::from(&self.pool).await?;
        let answer = request(borrowed.connection()?, format!("select @@read_only; {sql}; commit")).await?;
        borrowed.finish(answer)
    }

    async fn run_durably(&self, sql: String) -> Result<Answer, DatabaseError> {
        self.run(format!("start transaction; {sql}")).await
    }

    /// Also rejects setups in which messages would be lost, or sent after a rollback.
    async fn create_tables(&self) -> Result<(), DatabaseError> {
        let schema = Schema::read(self).await?;
        schema.upgrade(self.run_scripts()).await?;
        let mut counts = in_time(self.run(format!("select ({INNODB_TABLES}), ({BINARY_KEYS})"))).await?.first();
        let innodb_tables = counts.integer();
        let binary_keys = counts.integer();
        if innodb_tables < 2 || binary_keys < 3 {
            let cause = "warren_outbox and warren_inbox must be InnoDB tables with varbinary(255) keys";
            return Err(UnsafeSetup::new(cause, "see client/schema/mysql.sql").into());
        }
        if !in_time(self.run(READS_UNCOMMITTED.to_owned())).await?.records.is_empty() {
            let cause = "the pool uses READ UNCOMMITTED, so the outbox would send uncommitted messages";
            return Err(UnsafeSetup::new(cause, "use any other isolation level").into());
        }
        Ok(())
    }

    async fn check_setup(&self, outbox: &str) -> Result<(), DatabaseError> {
        const SETTING: &str = "innodb_flush_log_at_trx_commit";
        const RISK: &str = "can lose transactions whose messages were sent";
        key(outbox.as_bytes()).map_err(|error| UnsafeSetup::new(error.to_string(), "shorten the outbox's name"))?;
        match self.run(format!("select @@{SETTING}")).await?.first().integer() {
            0 => return Err(UnsafeSetup::new(format!("{SETTING} is 0, so a crash {RISK}"), "set it to 1").into()),
            2 => tracing::warn!("{SETTING} is 2, so a power failure {RISK}: set it to 1"),
            _ => {}
        }
        check_changes(self, remedy).await
    }

    /// InnoDB makes a commit visible before it flushes its log, and recovery rolls such a transaction back. The log is
    /// sequential, so a later commit proves that the rows are durable. Only a transaction that changes a row is logged, so
    /// this one changes a row and restores it.
    fn claiming(ids: &[&RowId]) -> String {
        const TOUCH: &str = "update warren_outbox set attempts = attempts + 1 where number = @warren_row";
        const RESTORE: &str = "update warren_outbox set attempts = attempts - 1 where number = @warren_row";
        let rows = by_key("warren_outbox", "number", &numbers(ids));
        format!(
            "set @warren_row = null; select number into @warren_row from {rows} limit 1 {SKIP_LOCKED}; {TOUCH}; {RESTORE}; \
             select number from {rows} where @warren_row is not null and {} {SKIP_LOCKED}",
            is_unchanged::<Self>(ids)
        )
    }

    async fn record_page(&self, outcomes: &[Outcome]) -> Result<(), DatabaseError> {
        // Only a select can skip locked rows.
        let ids = Vec::from_iter(outcomes.iter().map(|outcome| &outcome.id));
        let select = format!("select number from {} {SKIP_LOCKED}", by_key("warren_outbox", "number", &numbers(&ids)));
        let unlocked = self.run(select).await?.map(Record::integer);
        if unlocked.is_empty() {
            return Ok(());
        }
        let mut statements = Vec::new();
        let mut confirmed = Vec::new();
        for Outcome { id, failed } in outcomes.iter().filter(|outcome| unlocked.contains(&outcome.id.number)) {
            match failed {
                Some(failed) => {
                    let update = update::<Self>(failed);
                    statements.push(format!(
                        "{update} where number = {} and {}",
                        id.number,
                        is_unchanged::<Self>(&[id])
                    ));
                }
                None => confirmed.push(id),
            }
        }
        if !confirmed.is_empty() {
            let delete = Self::delete_by_key("warren_outbox", "number", &numbers(&confirmed));
            statements.push(format!("{delete} and {}", is_unchanged::<Self>(&confirmed)));
        }
        self.run_durably(statements.join("; ")).await.map(drop)
    }

    async fn insert_row(
        connection: &mut MySqlConnection,
        outbox: &str,
        group: Option<&str>,
        row: &Row,
    ) -> Result<i64, DatabaseError> {
        key(outbox.as_bytes())?;
        key(group.unwrap_or_default().as_bytes())?;
        let mut query = insertion::<sqlx::MySql>(outbox, group, row);
        Ok(query.build().execute(connection).await?.last_insert_id().try_into()?)
    }

    async fn insert_id(
        connection: &mut MySqlConnection,
        consumer: &str,
        id: &str,
        fingerprint: &[u8],
        now: i64,
    ) -> Result<Option<Vec<u8>>, DatabaseError> {
        if !is_in_transaction(connection).await? {
            return Err(NO_TRANSACTION.into());
        }
        let consumer = key(consumer.as_bytes())?;
        let id = key(id.as_bytes())?;
        let insert = sqlx::query(
            "insert ignore into warren_inbox (consumer, message_id, fingerprint, received) values (?, ?, ?, ?)",
        );
        if insert.bind(consumer).bind(id).bind(fingerprint).bind(now).execute(&mut *connection).await?.rows_affected()
            == 1
        {
            return Ok(None);
        }
        // The transaction's snapshot may be older than the row. A locking read finds it.
        let known = sqlx::query_scalar(
            "select fingerprint from warren_inbox where consumer = ? and message_id = ? lock in share mode",
        );
        Ok(Some(known.bind(consumer).bind(id).fetch_one(connection).await?))
    }
}

fn remedy(error: &dyn sqlx::error::DatabaseError) -> Option<&'static str> {
    const TABLE_ACCESS_DENIED: u16 = 1142;
    const COLUMN_ACCESS_DENIED: u16 = 1143;
    const UNSAFE_UPDATE: u16 = 1175;
    match error.try_downcast_ref::<MySqlDatabaseError>()?.number() {
        TABLE_ACCESS_DENIED | COLUMN_ACCESS_DENIED => Some(GRANT),
        UNSAFE_UPDATE => Some("set sql_safe_updates to 0"),
        _ => None,
    }
}

async fn request(connection: &mut MySqlConnection, sql: String) -> Result<Answer, sqlx::Error> {
    Answer::collect(sqlx::raw_sql(AssertSqlSafe(sql)).fetch_many(connection), MySqlQueryResult::rows_affected, cell)
        .await
}

fn cell(row: &MySqlRow, column: usize) -> Result<Cell, sqlx::Error> {
    row.try_get_unchecked(column)
}

/// A name or message ID for a key column. MySQL would truncate a longer one, and different keys would
/// become equal.
fn key(name: &[u8]) -> Result<&[u8], DatabaseError> {
    if name.len() > MAX_KEY {
        let text = String::from_utf8_lossy(name);
        return Err(format!("'{text}' has {} bytes; the limit with MySQL is {MAX_KEY}", name.len()).into());
    }
    Ok(name)
}

fn numbers(ids: &[&RowId]) -> Vec<String> {
    ids.iter().map(|id| id.number.to_string()).collect()
}

/// A join whose table `t` has the rows with one of these literals in the key `column`.
///
/// With `in (…)`, the optimizer scans a small table in spite of index hints. The join forces a lookup per key.
fn by_key(table: &str, column: &str, keys: &[String]) -> String {
    let keys = keys.join(" as id union all select ");
    format!("(select {keys} as id) as k straight_join {table} as t force index (primary) on t.{column} = k.id")
}

/// Also detects a transaction that was started with plain SQL: in auto-commit mode, a savepoint does
/// not outlast its statement.
async fn is_in_transaction(connection: &mut MySqlConnection) -> Result<bool, sqlx::Error> {
    if connection.is_in_transaction() {
        return Ok(true);
    }
    match sqlx::raw_sql("savepoint warren; release savepoint warren").execute(connection).await {
        Ok(_) => Ok(true),
        Err(sqlx::Error::Database(_)) => Ok(false),
        Err(error) => Err(error),
    }
}
