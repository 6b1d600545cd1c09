//! Outboxes and inboxes in PostgreSQL.

use sqlx::postgres::{PgQueryResult, PgRow};
use sqlx::{AssertSqlSafe, Column, Connection, PgConnection, PgPool, Row as _, TypeInfo};

use super::answer::{Answer, Cell};
use super::inbox::{FINGERPRINT, INSERT_ID};
use super::outbox::{insertion, update};
use super::schema::Schema;
use super::server::{Borrowed, GRANT, check_changes, is_unchanged};
use super::{Dialect, NO_TRANSACTION, hex, list};
use crate::outbox::{DatabaseError, Outcome, Row, RowId, UnsafeSetup};

/// The start of every request. An outbox is mostly empty, so its statistics would make the planner sort a sudden backlog
/// or start parallel workers for every page.
const PROLOGUE: &str = "set transaction isolation level read committed; set local lock_timeout = '5s'; \
                        set local enable_sort = off; set local jit = off; set local bytea_output = hex; \
                        set local max_parallel_workers_per_gather = 0; show transaction_read_only";
/// Makes the commit wait for the disk, and returns no row.
const SYNCHRONOUS: &str = "select where set_config('synchronous_commit', \
                           replace(current_setting('synchronous_commit'), 'off', 'local'), true) is null";
/// The name, the type and the proper type of each column that the outbox cannot use.
const WRONG_TYPES: &str = "select attname::text, format_type(atttypid, null), proper \
                           from pg_attribute join pg_type on pg_type.oid = atttypid join (values \
                           ('outbox', 'text'), ('properties', 'text'), ('reason', 'text'), ('message_group', 'text'), \
                           ('body', 'bytea'), ('next_attempt', 'bigint')) as expected (name, proper) on name = attname \
                           where attrelid = to_regclass('warren_outbox') and proper::regtype not in (atttypid, typbasetype) \
                           and (proper = 'bigint' or typcategory <> 'S') and (name <> 'properties' or typname <> 'bytea')";
const DURABILITY: &str = "select relpersistence::text, current_setting('fsync') from pg_class \
                          where oid = to_regclass('warren_outbox')";
/// The advisory lock that serializes the creation of the tables.
const SCHEMA_LOCK: i64 = 0x7761_7272_656e;
const NO_ACTIVE_TRANSACTION: &str = "25P01";
const INSUFFICIENT_PRIVILEGE: &str = "42501";

/// The outbox and inbox store for a PostgreSQL database.
#[derive(Clone, Debug)]
pub struct Postgres {
    pool: PgPool,
}

impl Postgres {
    /// Creates a store that uses this connection pool.
    #[must_use]
    pub const fn new(pool: PgPool) -> Self {
        Self { pool }
    }

    /// The connection pool.
    #[must_use]
    pub const fn pool(&self) -> &PgPool {
        &self.pool
    }

    async fn run_scripts(&self) -> Result<(), sqlx::Error> {
        let mut borrowed = Borrowed::from(&self.pool).await?;
        let mut transaction = borrowed.connection()?.begin().await?;
        // The server releases the locks if this process freezes.
        let lock = format!(
            "set local idle_in_transaction_session_timeout = '10s'; select pg_advisory_xact_lock({SCHEMA_LOCK})"
        );
        request(&mut transaction, lock).await?;
        let schema = Schema::of(request(&mut transaction, Self::SCHEMA.to_owned()).await?);
        sqlx::raw_sql("set local lock_timeout = '5s'").execute(&mut *transaction).await?;
        if schema.lacks_column {
            sqlx::raw_sql(include_str!("../../schema/upgrade/postgres.sql")).execute(&mut *transaction).await?;
        }
        if !schema.is_current() {
            sqlx::raw_sql(include_str!("../../schema/postgres.sql")).execute(&mut *transaction).await?;
        }
        transaction.commit().await
    }
}

impl Dialect for Postgres {
    type Connection = PgConnection;

    const SIZE: &str = "octet_length(body)::bigint + octet_length(properties)";
    /// The transaction that wrote the row. Another server may issue its ID again, but has another start time.
    const VERSION: &str = "(xmin::text || '/' || extract(epoch from pg_postmaster_start_time()))";
    const BY_NUMBER: &str = "warren_outbox";
    const SCHEMA: &str = "select count(to_regclass('warren_outbox')), count(to_regclass('warren_inbox')), \
                          count(to_regclass('warren_state')), (select count(*) from pg_attribute \
                          where attrelid = to_regclass('warren_outbox') and attname = 'message_group'), \
                          (select count(*) from pg_trigger join pg_proc on pg_proc.oid = tgfoid \
                          where tgrelid = to_regclass('warren_outbox') and proname = 'warren_outbox_renumber' \
                          and prosrc not like '%new.number%')";
    const COLUMNS: &str = "select attname::text, (not attnotnull and not atthasdef)::int from pg_attribute \
                           where attrelid = to_regclass('warren_outbox')";
    const LOCATION: &str = "select system_identifier || '/' || \
                            (select oid from pg_database where datname = current_database()) from pg_control_system()";
    const SKIP_DUPLICATE: &str = "on conflict do nothing";

    fn text(text: impl AsRef<[u8]>) -> String {
        // The server rejects an escaped NUL, whereas a plain one would end the request.
        let text = String::from_utf8_lossy(text.as_ref());
        format!("E'{}'", text.replace('\\', r"\\").replace('\'', "''").replace('\0', r"\000"))
    }

    fn binary(bytes: &[u8]) -> String {
        format!("decode('{}', 'hex')", hex(bytes))
    }

    async fn run(&self, sql: String) -> Result<Answer, DatabaseError> {
        let mut borrowed = Borrowed::from(&self.pool).await?;
        let answer = request(borrowed.connection()?, format!("{PROLOGUE}; {sql}")).await?;
        borrowed.finish(answer)
    }

    async fn run_durably(&self, sql: String) -> Result<Answer, DatabaseError> {
        self.run(format!("{SYNCHRONOUS}; {sql}")).await
    }

    async fn create_tables(&self) -> Result<(), DatabaseError> {
        let schema = Schema::read(self).await?;
        schema.upgrade(self.run_scripts()).await
    }

    async fn check_setup(&self, _outbox: &str) -> Result<(), DatabaseError> {
        let mut wrong = self.run(WRONG_TYPES.to_owned()).await?.first();
        if let Some(column) = wrong.optional_text() {
            let cause = format!("warren_outbox.{column} has the type {}", wrong.text());
            return Err(UnsafeSetup::new(cause, format!("change it to {}", wrong.text())).into());
        }
        let mut durability = self.run(DURABILITY.to_owned()).await?.first();
        if durability.text() == "u" {
            let cause = "warren_outbox is unlogged, so a crash or a failover would empty it";
            return Err(UnsafeSetup::new(cause, "run `alter table warren_outbox set logged`").into());
        }
        if durability.text() == "off" {
            tracing::warn!("fsync is off, so a power failure can lose transactions whose messages were sent");
        }
        check_changes(self, |error| (error.code()? == INSUFFICIENT_PRIVILEGE).then_some(GRANT)).await
    }

    /// A row lock is written to the log, so its commit flushes every asynchronous commit before it.
    fn claiming(ids: &[&RowId]) -> String {
        format!(
            "select number from warren_outbox where number in ({}) and {} for update skip locked",
            list(ids.iter().map(|id| id.number)),
            is_unchanged::<Self>(ids)
        )
    }

    async fn record_page(&self, outcomes: &[Outcome]) -> Result<(), DatabaseError> {
        let mut statements = Vec::new();
        let mut confirmed = Vec::new();
        for Outcome { id, failed } in outcomes {
            match failed {
                Some(failed) => {
                    statements.push(format!("{} where number = ({})", update::<Self>(failed), Self::claiming(&[id])))
                }
                None => confirmed.push(id),
            }
        }
        if !confirmed.is_empty() {
            statements
                .push(format!("delete from warren_outbox where number = any(array({}))", Self::claiming(&confirmed)));
        }
        self.run(statements.join("; ")).await.map(drop)
    }

    async fn insert_row(
        connection: &mut PgConnection,
        outbox: &str,
        group: Option<&str>,
        row: &Row,
    ) -> Result<i64, DatabaseError> {
        let mut query = insertion::<sqlx::Postgres>(outbox, group, row);
        let insert = query.push(" returning number").build_query_scalar().persistent(false);
        if is_in_transaction(connection).await? {
            return Ok(insert.fetch_one(connection).await?);
        }
        // Outside a transaction, a pooler may parse the statement on one connection and execute it on another.
        let mut transaction = connection.begin().await?;
        let number = insert.fetch_one(&mut *transaction).await?;
        transaction.commit().await?;
        Ok(number)
    }

    async fn insert_id(
        connection: &mut PgConnection,
        consumer: &str,
        id: &str,
        fingerprint: &[u8],
        now: i64,
    ) -> Result<Option<Vec<u8>>, DatabaseError> {
        if !is_in_transaction(connection).await? {
            return Err(NO_TRANSACTION.into());
        }
        let insert = sqlx::query(INSERT_ID).persistent(false).bind(consumer).bind(id).bind(fingerprint).bind(now);
        if insert.execute(&mut *connection).await?.rows_affected() == 1 {
            return Ok(None);
        }
        Ok(Some(sqlx::query_scalar(FINGERPRINT).persistent(false).bind(consumer).bind(id).fetch_one(connection).await?))
    }
}

async fn request(connection: &mut PgConnection, sql: String) -> Result<Answer, sqlx::Error> {
    Answer::collect(sqlx::raw_sql(AssertSqlSafe(sql)).fetch_many(connection), PgQueryResult::rows_affected, cell).await
}

fn cell(row: &PgRow, column: usize) -> Result<Cell, sqlx::Error> {
    if row.try_column(column)?.type_info().name() == "BYTEA" {
        return row.try_get(column);
    }
    Ok(row.try_get_unchecked::<Option<String>, _>(column)?.map(String::into_bytes))
}

/// Also detects a transaction that was started with plain SQL: only a transaction allows savepoints.
async fn is_in_transaction(connection: &mut PgConnection) -> Result<bool, sqlx::Error> {
    if connection.is_in_transaction() {
        return Ok(true);
    }
    match sqlx::raw_sql("savepoint warren; release savepoint warren").execute(connection).await {
        Ok(_) => Ok(true),
        Err(sqlx::Error::Database(error)) if error.code().as_deref() == Some(NO_ACTIVE_TRANSACTION) => Ok(false),
        Err(error) => Err(error),
    }
}
