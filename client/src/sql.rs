//! The SQL that PostgreSQL and SQLite share, and the helpers that MySQL also uses.

/// Without a transaction, the message would count as processed even if its handler then failed.
pub(crate) const NO_TRANSACTION: &str = "Inbox::admit requires a connection that is in a transaction";

/// Converts a result row to an [`outbox::Row`](crate::outbox::Row). It returns early on an error.
macro_rules! read_row {
    ($row:expr) => {{
        use sqlx::Row as _;
        crate::outbox::Row {
            number: $row.try_get("number")?,
            exchange: $row.try_get("exchange")?,
            routing_key: $row.try_get("routing_key")?,
            properties: $row.try_get("properties")?,
            body: $row.try_get::<Vec<u8>, _>("body")?.into(),
            attempts: $row.try_get("attempts")?,
            status: crate::outbox::Status::of($row.try_get("status")?),
            next_attempt: $row.try_get("next_attempt")?,
            reason: $row.try_get("reason")?,
        }
    }};
}

pub(crate) use read_row;

/// Implements the stores of a database. `$among` is the SQL condition that a number is in the list
/// `$1`, which `$numbers` builds. The calling module defines `is_in_transaction`.
#[cfg(any(feature = "postgres", feature = "sqlite"))]
macro_rules! stores {
    ($database:ty, $connection:ty, $row:ty, $among:literal, $numbers:expr) => {
        const _: () = {
            use std::collections::BTreeMap;

            use crate::outbox::{Failed, Row, Status};
            use crate::{inbox, outbox};

            fn read(row: &$row) -> Result<Row, sqlx::Error> {
                Ok(crate::sql::read_row!(row))
            }

            impl $database {
                async fn untried(&self, outbox: Option<&str>, numbers: &[i64], most: i64) -> Result<Vec<Row>, DatabaseError> {
                    let found = sqlx::query(concat!(
                        "select * from warren_outbox where status = 0 and attempts = 0 and number ",
                        $among,
                        " and ($2 is null or outbox = $2) order by number limit $3"
                    ));
                    let rows = found.bind($numbers(numbers)).bind(outbox).bind(most).fetch_all(&self.pool).await?;
                    Ok(rows.iter().map(read).collect::<Result<_, _>>()?)
                }
            }

            impl outbox::Store for $database {
                type Connection = $connection;

                async fn create(&self) -> Result<(), DatabaseError> {
                    self.create_tables().await
                }

                async fn insert(&self, connection: &mut $connection, outbox: &str, row: &Row) -> Result<i64, DatabaseError> {
                    let inserted = sqlx::query_scalar(
                        "insert into warren_outbox (outbox, exchange, routing_key, properties, body, next_attempt) \
                         values ($1, $2, $3, $4, $5, $6) returning number",
                    );
                    let inserted = inserted.bind(outbox).bind(&row.exchange).bind(&row.routing_key).bind(&row.properties);
                    Ok(inserted.bind(&row.body[..]).bind(row.next_attempt).fetch_one(connection).await?)
                }

                async fn committed(&self, numbers: &[i64], most: i64) -> Result<Vec<Row>, DatabaseError> {
                    self.untried(None, numbers, most).await
                }

                async fn committed_in(&self, outbox: &str, numbers: &[i64], most: i64) -> Result<Vec<Row>, DatabaseError> {
                    self.untried(Some(outbox), numbers, most).await
                }

                async fn due(&self, outbox: &str, now: i64, most: i64) -> Result<Vec<Row>, DatabaseError> {
                    let due = sqlx::query(
                        "select * from warren_outbox where outbox = $1 and status = 0 and next_attempt <= $2 \
                         order by next_attempt limit $3",
                    );
                    let rows = due.bind(outbox).bind(now).bind(most).fetch_all(&self.pool).await?;
                    Ok(rows.iter().map(read).collect::<Result<_, _>>()?)
                }

                async fn settle(&self, confirmed: &[i64], failed: &[Failed]) -> Result<(), DatabaseError> {
                    if !confirmed.is_empty() {
                        let deleted = sqlx::query(concat!("delete from warren_outbox where number ", $among));
                        deleted.bind($numbers(confirmed)).execute(&self.pool).await?;
                    }
                    if failed.is_empty() {
                        return Ok(());
                    }
                    let mut transaction = self.pool.begin().await?;
                    for Failed { number, attempts, status, next_attempt, reason } in failed {
                        let noted = sqlx::query(
                            "update warren_outbox set attempts = $2, status = $3, next_attempt = $4, reason = $5 where number = $1",
                        );
                        let noted = noted.bind(number).bind(attempts).bind(status.number()).bind(next_attempt).bind(reason);
                        noted.execute(&mut *transaction).await?;
                    }
                    Ok(transaction.commit().await?)
                }

                async fn count(&self, outbox: &str) -> Result<BTreeMap<Status, i64>, DatabaseError> {
                    let counts = sqlx::query_as("select status, count(*) from warren_outbox where outbox = $1 group by status");
                    let counts: Vec<(i16, i64)> = counts.bind(outbox).fetch_all(&self.pool).await?;
                    Ok(counts.into_iter().map(|(status, count)| (Status::of(status), count)).collect())
                }

                async fn list(&self, outbox: &str, status: Status, most: i64) -> Result<Vec<Row>, DatabaseError> {
                    let listed =
                        sqlx::query("select * from warren_outbox where outbox = $1 and status = $2 order by number limit $3");
                    let rows = listed.bind(outbox).bind(status.number()).bind(most).fetch_all(&self.pool).await?;
                    Ok(rows.iter().map(read).collect::<Result<_, _>>()?)
                }

                async fn redrive(&self, outbox: &str, status: Status) -> Result<u64, DatabaseError> {
                    let redriven = sqlx::query(
                        "update warren_outbox set status = 0, attempts = 0, next_attempt = 0 where outbox = $1 and status = $2",
                    );
                    Ok(redriven.bind(outbox).bind(status.number()).execute(&self.pool).await?.rows_affected())
                }

                async fn discard(&self, outbox: &str, number: i64) -> Result<bool, DatabaseError> {
                    let discarded = sqlx::query("delete from warren_outbox where outbox = $1 and number = $2 and status <> 0");
                    Ok(discarded.bind(outbox).bind(number).execute(&self.pool).await?.rows_affected() == 1)
                }
            }

            impl inbox::Store for $database {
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
                    let known = sqlx::query_scalar("select fingerprint from warren_inbox where consumer = $1 and message_id = $2");
                    Ok(Some(known.bind(consumer).bind(id).fetch_one(connection).await?))
                }

                async fn forget(&self, consumer: &str, before: i64) -> Result<u64, DatabaseError> {
                    let forgotten = sqlx::query("delete from warren_inbox where consumer = $1 and received < $2");
                    Ok(forgotten.bind(consumer).bind(before).execute(&self.pool).await?.rows_affected())
                }
            }
        };
    };
}

#[cfg(any(feature = "postgres", feature = "sqlite"))]
pub(crate) use stores;
