//! Outboxes and inboxes in PostgreSQL.

use sqlx::postgres::PgRow;
use sqlx::{Connection, PgConnection, PgPool};

use crate::outbox::DatabaseError;
use crate::sql::stores;

const TABLES_EXIST: &str =
    "select to_regclass('warren_outbox') is not null and to_regclass('warren_inbox') is not null";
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

    async fn create_tables(&self) -> Result<(), DatabaseError> {
        // Even `create … if not exists` needs a privilege that applications may lack. It also waits for all open
        // writers, and blocks new ones meanwhile.
        if sqlx::query_scalar(TABLES_EXIST).fetch_one(&self.pool).await? {
            return Ok(());
        }
        let mut transaction = self.pool.begin().await?;
        sqlx::query("select pg_advisory_xact_lock($1)").bind(SCHEMA_LOCK).execute(&mut *transaction).await?;
        sqlx::raw_sql(include_str!("../schema/postgres.sql")).execute(&mut *transaction).await?;
        Ok(transaction.commit().await?)
    }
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

stores!(Postgres, PgConnection, PgRow, "= any($1)", <[i64]>::to_vec);
