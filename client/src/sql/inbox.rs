//! The inbox store of PostgreSQL and SQLite, and the store for prepared messages of all SQL databases.

/// Implements [`inbox::Store`](crate::inbox::Store). The calling module defines `is_in_transaction`.
#[cfg(any(feature = "postgres", feature = "sqlite"))]
macro_rules! inbox_store {
    ($database:ty, $connection:ty) => {
        impl crate::inbox::Store for $database {
            type Connection = $connection;

            async fn create(&self) -> Result<(), DatabaseError> {
                self.create_tables().await
            }

            async fn admit(
                &self,
                connection: &mut $connection,
                consumer: &str,
                id: &str,
                fingerprint: &[u8],
                now: i64,
            ) -> Result<Option<Vec<u8>>, DatabaseError> {
                if !is_in_transaction(connection).await? {
                    return Err(crate::sql::NO_TRANSACTION.into());
                }
                let noted = sqlx::query(
                    "insert into warren_inbox (consumer, message_id, fingerprint, received) values ($1, $2, $3, $4) \
                     on conflict do nothing",
                );
                let noted = noted.bind(consumer).bind(id).bind(fingerprint).bind(now).execute(&mut *connection).await?;
                if noted.rows_affected() == 1 {
                    return Ok(None);
                }
                let known =
                    sqlx::query_scalar("select fingerprint from warren_inbox where consumer = $1 and message_id = $2");
                Ok(Some(known.bind(consumer).bind(id).fetch_one(connection).await?))
            }

            async fn forget(&self, consumer: &str, before: i64) -> Result<u64, DatabaseError> {
                let forgotten = sqlx::query("delete from warren_inbox where consumer = $1 and received < $2");
                Ok(forgotten.bind(consumer).bind(before).execute(&self.pool).await?.rows_affected())
            }
        }
    };
}

#[cfg(any(feature = "postgres", feature = "sqlite"))]
pub(super) use inbox_store;

/// Implements [`prepared::Store`](crate::prepared::Store). An attempt's record is a row of the inbox.
macro_rules! prepared_store {
    ($store:ty) => {
        const _: () = {
            use crate::inbox::Store as _;
            use crate::outbox::Store as _;

            const CONSUMER: &str = "warren.prepared";
            const COMMITTED: &[u8] = &[1];
            const TOMBSTONE: &[u8] = &[0];
            /// The name of the database's id in `warren_state`.
            const DATABASE: &str = "database";

            impl crate::prepared::Store for $store {
                type Connection = <Db as sqlx::Database>::Connection;

                async fn identify(&self) -> Result<String, DatabaseError> {
                    self.create_tables().await?;
                    loop {
                        if let Some(id) = self.state(DATABASE).await? {
                            return Ok(id);
                        }
                        self.replace_state(DATABASE, None, &uuid::Uuid::now_v7().to_string()).await?;
                    }
                }

                async fn record(
                    &self,
                    connection: &mut Self::Connection,
                    attempt: &str,
                    now: i64,
                ) -> Result<(), DatabaseError> {
                    self.admit(connection, CONSUMER, attempt, COMMITTED, now).await.map(drop)
                }

                async fn has_committed(&self, attempt: &str, now: i64) -> Result<bool, DatabaseError> {
                    let mut transaction = self.pool.begin().await?;
                    let found = self.admit(&mut transaction, CONSUMER, attempt, TOMBSTONE, now).await?;
                    // A record can be visible before it is on disk. A later commit that changes a row flushes it.
                    let mut touch = sqlx::QueryBuilder::<Db>::new("update warren_inbox set received = received + 1");
                    touch.push(" where consumer = ").push_bind(CONSUMER).push(" and message_id = ").push_bind(attempt);
                    touch.build().execute(&mut *transaction).await?;
                    transaction.commit().await?;
                    Ok(found.as_deref() == Some(COMMITTED))
                }

                async fn forget_attempts(&self, before: i64) -> Result<(), DatabaseError> {
                    self.forget(CONSUMER, before).await.map(drop)
                }
            }
        };
    };
}

pub(super) use prepared_store;
