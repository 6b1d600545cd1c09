//! Outboxes and inboxes in MySQL and MariaDB.
//!
//! Rows are changed only by primary key. Under REPEATABLE READ, any other access locks the rows and
//! gaps that it scans, so it would wait for open transactions and block new messages.

use std::collections::BTreeMap;

use sqlx::mysql::MySqlRow;
use sqlx::{Connection, MySqlConnection, MySqlPool, QueryBuilder};

use crate::outbox::{DatabaseError, Failed, Row, Status};
use crate::sql::{NO_TRANSACTION, read_row};
use crate::{inbox, outbox};

/// The size of the key columns in bytes.
const MAX_KEY: usize = 255;
/// The maximum number of rows that one statement changes.
const KEYS_PER_STATEMENT: usize = 200;

const TABLES: &str = "select count(*), count(case when engine = 'InnoDB' then 1 end) from information_schema.tables \
                      where table_schema = database() and table_name in ('warren_outbox', 'warren_inbox')";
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
        let tables = || sqlx::query_as::<_, (i64, i64)>(TABLES).fetch_one(&self.pool);
        // Even `create … if not exists` needs a privilege that applications may lack.
        if tables().await?.0 < 2 {
            sqlx::raw_sql(include_str!("../schema/mysql.sql")).execute(&self.pool).await?;
        }
        let binary_keys: i64 = sqlx::query_scalar(BINARY_KEYS).fetch_one(&self.pool).await?;
        if tables().await?.1 < 2 || binary_keys < 3 {
            return Err("warren_outbox and warren_inbox must be InnoDB tables with varbinary(255) keys: \
                        see client/schema/mysql.sql"
                .into());
        }
        if !sqlx::raw_sql(READS_UNCOMMITTED).fetch_all(&self.pool).await?.is_empty() {
            return Err("the pool uses READ UNCOMMITTED, so the outbox would send uncommitted messages".into());
        }
        Ok(())
    }

    async fn untried(&self, outbox: Option<&str>, numbers: &[i64], most: i64) -> Result<Vec<Row>, DatabaseError> {
        if numbers.is_empty() {
            return Ok(Vec::new());
        }
        let mut query = among("select * from warren_outbox where status = 0 and attempts = 0 and number", numbers);
        if let Some(outbox) = outbox {
            query.push(" and outbox = ").push_bind(key(outbox)?);
        }
        query.push(" order by number limit ").push_bind(most);
        let mut connection = self.pool.acquire().await?;
        let found = rows(&query.build().persistent(false).fetch_all(&mut *connection).await?)?;
        durable(&mut connection, found).await
    }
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
fn key(text: &str) -> Result<&[u8], DatabaseError> {
    if text.len() > MAX_KEY {
        return Err(format!("'{text}' has {} bytes; the limit with MySQL is {MAX_KEY}", text.len()).into());
    }
    Ok(text.as_bytes())
}

/// `start`, followed by `in (…)`. Its text varies with the number of values, so callers keep it out of
/// the connection's statement cache.
fn among<'v, T>(start: &'static str, values: &'v [T]) -> QueryBuilder<sqlx::MySql>
where
    &'v T: sqlx::Encode<'v, sqlx::MySql> + sqlx::Type<sqlx::MySql>,
{
    let mut query = QueryBuilder::new(start);
    let mut list = query.push(" in (").separated(", ");
    for value in values {
        list.push_bind(value);
    }
    query.push(")");
    query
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

fn rows(found: &[MySqlRow]) -> Result<Vec<Row>, DatabaseError> {
    found.iter().map(|row| Ok(read_row!(row))).collect()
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

impl outbox::Store for MySql {
    type Connection = MySqlConnection;

    async fn create(&self) -> Result<(), DatabaseError> {
        self.create_tables().await
    }

    async fn insert(&self, connection: &mut MySqlConnection, outbox: &str, row: &Row) -> Result<i64, DatabaseError> {
        let insert = sqlx::query(
            "insert into warren_outbox (outbox, exchange, routing_key, properties, body, next_attempt) \
             values (?, ?, ?, ?, ?, ?)",
        );
        let insert = insert.bind(key(outbox)?).bind(&row.exchange).bind(&row.routing_key).bind(&row.properties);
        let inserted = insert.bind(&row.body[..]).bind(row.next_attempt).execute(connection).await?;
        Ok(inserted.last_insert_id().try_into()?)
    }

    async fn committed(&self, numbers: &[i64], most: i64) -> Result<Vec<Row>, DatabaseError> {
        self.untried(None, numbers, most).await
    }

    async fn committed_in(&self, outbox: &str, numbers: &[i64], most: i64) -> Result<Vec<Row>, DatabaseError> {
        self.untried(Some(outbox), numbers, most).await
    }

    async fn due(&self, outbox: &str, now: i64, most: i64) -> Result<Vec<Row>, DatabaseError> {
        let due = sqlx::query(
            "select * from warren_outbox where outbox = ? and status = 0 and next_attempt <= ? \
             order by next_attempt limit ?",
        );
        let mut connection = self.pool.acquire().await?;
        let found = rows(&due.bind(key(outbox)?).bind(now).bind(most).fetch_all(&mut *connection).await?)?;
        durable(&mut connection, found).await
    }

    async fn settle(&self, confirmed: &[i64], failed: &[Failed]) -> Result<(), DatabaseError> {
        for numbers in confirmed.chunks(KEYS_PER_STATEMENT) {
            let mut delete = delete_by_key("warren_outbox", "number", numbers);
            delete.build().persistent(false).execute(&self.pool).await?;
        }
        if failed.is_empty() {
            return Ok(());
        }
        let mut transaction = self.pool.begin().await?;
        for Failed { number, attempts, status, next_attempt, reason } in failed {
            let update = sqlx::query(
                "update warren_outbox set attempts = ?, status = ?, next_attempt = ?, reason = ? where number = ?",
            );
            let update = update.bind(attempts).bind(status.number()).bind(next_attempt).bind(reason).bind(number);
            update.execute(&mut *transaction).await?;
        }
        Ok(transaction.commit().await?)
    }

    async fn count(&self, outbox: &str) -> Result<BTreeMap<Status, i64>, DatabaseError> {
        let counts = sqlx::query_as("select status, count(*) from warren_outbox where outbox = ? group by status");
        let counts: Vec<(i16, i64)> = counts.bind(key(outbox)?).fetch_all(&self.pool).await?;
        Ok(counts.into_iter().map(|(status, count)| (Status::of(status), count)).collect())
    }

    async fn list(&self, outbox: &str, status: Status, most: i64) -> Result<Vec<Row>, DatabaseError> {
        let list = sqlx::query("select * from warren_outbox where outbox = ? and status = ? order by number limit ?");
        rows(&list.bind(key(outbox)?).bind(status.number()).bind(most).fetch_all(&self.pool).await?)
    }

    async fn redrive(&self, outbox: &str, status: Status) -> Result<u64, DatabaseError> {
        let (mut redriven, mut after) = (0, 0);
        loop {
            let page = sqlx::query_scalar(
                "select number from warren_outbox where outbox = ? and status = ? and number > ? order by number limit ?",
            );
            let page = page.bind(key(outbox)?).bind(status.number()).bind(after).bind(KEYS_PER_STATEMENT as i64);
            let numbers: Vec<i64> = page.fetch_all(&self.pool).await?;
            let Some(last) = numbers.last() else { return Ok(redriven) };
            after = *last;
            let mut update = among(
                "update warren_outbox force index (primary) set status = 0, attempts = 0, next_attempt = 0 where number",
                &numbers,
            );
            update.push(" and status = ").push_bind(status.number());
            redriven += update.build().persistent(false).execute(&self.pool).await?.rows_affected();
        }
    }

    async fn discard(&self, outbox: &str, number: i64) -> Result<bool, DatabaseError> {
        let delete = sqlx::query("delete from warren_outbox where number = ? and outbox = ? and status <> 0");
        Ok(delete.bind(number).bind(key(outbox)?).execute(&self.pool).await?.rows_affected() == 1)
    }
}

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
        let (consumer, id) = (key(consumer)?, key(id)?);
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
        let (consumer, mut forgotten) = (key(consumer)?, 0);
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
