//! Outboxes and inboxes in MySQL and MariaDB.
//!
//! Rows are changed only by primary key. Under REPEATABLE READ, any other access locks the rows and
//! gaps that it scans, so it would wait for open transactions and block new messages.

use sqlx::{Connection, MySqlConnection, MySqlPool, QueryBuilder};

use super::inbox::prepared_store;
use super::outbox::outbox_store;
use super::{NO_TRANSACTION, Schema};
use crate::inbox;
use crate::outbox::{DatabaseError, Row};

type Db = sqlx::MySql;

const SIZE: &str = "length(body) + length(properties)";
/// The text of a list varies with its length, and would flood the connection's statement cache.
const CACHES_LISTS: bool = false;
/// The size of the key columns in bytes.
const MAX_KEY: usize = 255;
/// The maximum number of rows that one statement changes.
const KEYS_PER_STATEMENT: usize = 200;

const SCHEMA: &str = "select count(nullif(table_name = 'warren_outbox', 0)), count(nullif(table_name = 'warren_inbox', 0)), \
                      count(nullif(table_name = 'warren_state', 0)), (select count(*) from information_schema.columns \
                      where table_schema = database() and table_name = 'warren_outbox' and column_name = 'message_group') \
                      from information_schema.tables where table_schema = database()";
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

    /// Creates missing tables, and rejects setups in which messages would be lost or sent after a
    /// rollback.
    async fn create_tables(&self) -> Result<(), DatabaseError> {
        // Even `create … if not exists` needs a privilege that applications may lack.
        let schema = self.schema().await?;
        if !schema.is_current() {
            schema.tolerate(self.run_scripts().await)?;
        }
        let innodb_tables: i64 = sqlx::query_scalar(INNODB_TABLES).fetch_one(&self.pool).await?;
        let binary_keys: i64 = sqlx::query_scalar(BINARY_KEYS).fetch_one(&self.pool).await?;
        if innodb_tables < 2 || binary_keys < 3 {
            return Err("warren_outbox and warren_inbox must be InnoDB tables with varbinary(255) keys: \
                        see client/schema/mysql.sql"
                .into());
        }
        if !sqlx::raw_sql(READS_UNCOMMITTED).fetch_all(&self.pool).await?.is_empty() {
            return Err("the pool uses READ UNCOMMITTED, so the outbox would send uncommitted messages".into());
        }
        Ok(())
    }

    async fn schema(&self) -> Result<Schema, sqlx::Error> {
        Ok(Schema::of(sqlx::query_as(SCHEMA).fetch_one(&self.pool).await?))
    }

    async fn run_scripts(&self) -> Result<(), sqlx::Error> {
        // The lock and the timeout end with the connection.
        let mut connection = self.pool.acquire().await?.detach();
        sqlx::raw_sql("do get_lock('warren.schema', 60); set lock_wait_timeout = 5").execute(&mut connection).await?;
        if Schema::of(sqlx::query_as(SCHEMA).fetch_one(&mut connection).await?).lacks_column {
            sqlx::raw_sql(include_str!("../../schema/upgrade/mysql.sql")).execute(&mut connection).await?;
        }
        sqlx::raw_sql(include_str!("../../schema/mysql.sql")).execute(&mut connection).await?;
        connection.close().await
    }
}

async fn insert(connection: &mut MySqlConnection, mut query: QueryBuilder<Db>) -> Result<i64, DatabaseError> {
    Ok(query.build().execute(connection).await?.last_insert_id().try_into()?)
}

fn delete(numbers: &[i64]) -> QueryBuilder<Db> {
    delete_by_key("warren_outbox", "number", numbers)
}

/// Returns the rows once their transactions are on disk.
///
/// InnoDB makes a commit visible before it flushes its log, and recovery rolls such a transaction back. The log is
/// sequential, so a later commit on the connection that read the rows proves that theirs are durable. Only a transaction
/// that changes a row is logged, so this one changes a row and restores it.
async fn durable(connection: &mut MySqlConnection, mut rows: Vec<Row>) -> Result<Vec<Row>, DatabaseError> {
    const TOUCH: &str = "update warren_outbox set attempts = attempts ^ 1 where number = ?";
    while let Some(row) = rows.last() {
        let mut transaction = connection.begin().await?;
        let mut is_changed = false;
        for _ in 0..2 {
            is_changed = sqlx::query(TOUCH).bind(row.number).execute(&mut *transaction).await?.rows_affected() > 0;
        }
        transaction.commit().await?;
        if is_changed {
            break;
        }
        // Another process has sent the row meanwhile.
        rows.pop();
    }
    Ok(rows)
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

fn among(query: &mut QueryBuilder<Db>, numbers: &[i64]) {
    let mut list = query.push(" in (").separated(", ");
    for number in numbers {
        list.push_bind(number);
    }
    query.push(")");
}

/// Deletes the rows whose key `column` has one of the values. Callers can append conditions with `and`.
///
/// With `in (…)`, the optimizer scans a small table in spite of index hints. The join forces a lookup per key.
fn delete_by_key<'v, T>(table: &str, column: &str, values: &'v [T]) -> QueryBuilder<sqlx::MySql>
where
    &'v T: sqlx::Encode<'v, sqlx::MySql> + sqlx::Type<sqlx::MySql>,
{
    let mut query = QueryBuilder::new("delete t from (");
    let mut list = query.separated(" union all ");
    for value in values {
        list.push("select ").push_bind_unseparated(value).push_unseparated(" as id");
    }
    query.push(format_args!(") as k straight_join {table} as t force index (primary) on t.{column} = k.id"));
    query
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

outbox_store!(MySql);
prepared_store!(MySql);

impl inbox::Store for MySql {
    type Connection = MySqlConnection;

    async fn create(&self) -> Result<(), DatabaseError> {
        self.create_tables().await
    }

    async fn admit(
        &self,
        connection: &mut MySqlConnection,
        consumer: &str,
        id: &str,
        fingerprint: &[u8],
        now: i64,
    ) -> Result<Option<Vec<u8>>, DatabaseError> {
        if !is_in_transaction(connection).await? {
            return Err(NO_TRANSACTION.into());
        }
        let (consumer, id) = (key(consumer.as_bytes())?, key(id.as_bytes())?);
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

    async fn forget(&self, consumer: &str, before: i64) -> Result<u64, DatabaseError> {
        let (consumer, mut forgotten) = (key(consumer.as_bytes())?, 0);
        loop {
            let page =
                sqlx::query_scalar("select message_id from warren_inbox where consumer = ? and received < ? limit ?");
            let ids: Vec<Vec<u8>> =
                page.bind(consumer).bind(before).bind(KEYS_PER_STATEMENT as i64).fetch_all(&self.pool).await?;
            if ids.is_empty() {
                return Ok(forgotten);
            }
            let mut delete = delete_by_key("warren_inbox", "message_id", &ids);
            delete.push(" and consumer = ").push_bind(consumer).push(" and received < ").push_bind(before);
            forgotten += delete.build().persistent(false).execute(&self.pool).await?.rows_affected();
        }
    }
}
