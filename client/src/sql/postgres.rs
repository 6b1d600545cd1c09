//! Outboxes and inboxes in PostgreSQL.

use sqlx::{Connection, PgConnection, PgPool, QueryBuilder};

use super::Schema;
use super::inbox::{inbox_store, prepared_store};
use super::outbox::outbox_store;
use crate::outbox::{DatabaseError, Row};

type Db = sqlx::Postgres;

const SIZE: &str = "octet_length(body)::bigint + octet_length(properties)";
const CACHES_LISTS: bool = true;
const SCHEMA: &str = "select count(to_regclass('warren_outbox')), count(to_regclass('warren_inbox')), \
                      count(to_regclass('warren_state')), (select count(*) from pg_attribute \
                      where attrelid = to_regclass('warren_outbox') and attname = 'message_group')";
/// The advisory lock that serializes the creation of the tables.
const SCHEMA_LOCK: i64 = 0x7761_7272_656e;
const NO_ACTIVE_TRANSACTION: &str = "25P01";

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

    async fn schema(&self) -> Result<Schema, sqlx::Error> {
        Ok(Schema::of(sqlx::query_as(SCHEMA).fetch_one(&self.pool).await?))
    }

    async fn create_tables(&self) -> Result<(), DatabaseError> {
        // Even `create … if not exists` needs a privilege that applications may lack. It also waits for all open
        // writers, and blocks new ones meanwhile.
        let schema = self.schema().await?;
        if schema.is_current() { Ok(()) } else { schema.tolerate(self.run_scripts().await) }
    }

    async fn run_scripts(&self) -> Result<(), sqlx::Error> {
        let mut transaction = self.pool.begin().await?;
        sqlx::query("select pg_advisory_xact_lock($1)").bind(SCHEMA_LOCK).execute(&mut *transaction).await?;
        let schema = Schema::of(sqlx::query_as(SCHEMA).fetch_one(&mut *transaction).await?);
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

fn among(query: &mut QueryBuilder<Db>, numbers: &[i64]) {
    query.push(" = any(").push_bind(numbers).push(")");
}

async fn insert(connection: &mut PgConnection, mut query: QueryBuilder<Db>) -> Result<i64, DatabaseError> {
    Ok(query.push(" returning number").build_query_scalar().fetch_one(connection).await?)
}

fn delete(numbers: &[i64]) -> QueryBuilder<Db> {
    let mut query = QueryBuilder::new("delete from warren_outbox where number");
    among(&mut query, numbers);
    query
}

/// The database shows a commit only when it is on disk.
async fn durable(_: &mut PgConnection, rows: Vec<Row>) -> Result<Vec<Row>, DatabaseError> {
    Ok(rows)
}

fn key(name: &[u8]) -> Result<&str, DatabaseError> {
    Ok(std::str::from_utf8(name)?)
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

outbox_store!(Postgres);
inbox_store!(Postgres, PgConnection);
prepared_store!(Postgres);
