//! The outbox store of all SQL databases.

/// Implements [`outbox::Store`](crate::outbox::Store). The calling module defines:
///
/// - `Db`, the sqlx database, and `SIZE`, the SQL for the size of a row;
/// - `key`, which converts a name to a parameter, and `among`, which appends the condition that a number is in a list;
/// - `CACHES_LISTS`, whether statements with such lists have the same text;
/// - the functions `insert`, `delete` and `durable`, and the methods `schema` and `create_tables`.
macro_rules! outbox_store {
    ($store:ty) => {
        const _: () = {
            use std::collections::BTreeMap;

            use sqlx::{QueryBuilder, Row as _};

            use crate::outbox::{self, Failed, GroupedRow, Row, Status, one_batch};
            use crate::publisher::UNROUTABLE;
            use crate::sql::{has_status, status};

            type Query = QueryBuilder<Db>;
            type Connection = <Db as sqlx::Database>::Connection;

            /// With `*`, cached statements would fail when a column is added.
            const COLUMNS: &str = "number, exchange, routing_key, properties, attempts, status, next_attempt, reason";
            const WITHOUT_GROUP: &str = " and coalesce(message_group, '') = ''";
            /// The maximum number of rows that one statement changes.
            const PAGE: usize = 200;

            /// `select`, restricted to one outbox.
            fn select(columns: &str, outbox: &str) -> Result<Query, DatabaseError> {
                let mut query = Query::new(format!("select {columns} from warren_outbox where outbox = "));
                query.push_bind(key(outbox.as_bytes())?);
                Ok(query)
            }

            /// Text is decoded leniently, because one row that another program has written must not stop the others.
            fn read(row: &<Db as sqlx::Database>::Row) -> Result<Row, sqlx::Error> {
                let text = |column| {
                    row.try_get_unchecked(column).map(|raw: Vec<u8>| String::from_utf8_lossy(&raw).into_owned())
                };
                let reason: Option<String> = row.try_get("reason")?;
                let body: Option<Vec<u8>> = row.try_get_unchecked("body")?;
                Ok(Row {
                    number: row.try_get("number")?,
                    exchange: text("exchange")?,
                    routing_key: text("routing_key")?,
                    properties: text("properties")?,
                    body: body.unwrap_or_default().into(),
                    attempts: row.try_get("attempts")?,
                    status: status(row.try_get("status")?, reason.as_deref()),
                    next_attempt: row.try_get("next_attempt")?,
                    reason,
                })
            }

            fn insertion(outbox: &str, group: Option<&str>, row: &Row) -> Result<Query, DatabaseError> {
                let mut query = Query::new(
                    "insert into warren_outbox (outbox, exchange, routing_key, properties, body, next_attempt",
                );
                let mut values = query
                    .push(if group.is_some() { ", message_group) values (" } else { ") values (" })
                    .separated(", ");
                values.push_bind(key(outbox.as_bytes())?).push_bind(&row.exchange).push_bind(&row.routing_key);
                values.push_bind(&row.properties).push_bind(&row.body[..]).push_bind(row.next_attempt);
                if let Some(group) = group {
                    values.push_bind(key(group.as_bytes())?);
                }
                query.push(")");
                Ok(query)
            }

            fn by_number(numbers: &[i64]) -> Query {
                let mut query = Query::new(format!("select {COLUMNS}, body from warren_outbox where number"));
                among(&mut query, numbers);
                query
            }

            impl $store {
                /// Runs a query from `by_number`.
                async fn rows(&self, mut query: Query) -> Result<Vec<Row>, DatabaseError> {
                    let mut connection = self.pool.acquire().await?;
                    let found = query.build().persistent(CACHES_LISTS).fetch_all(&mut *connection).await?;
                    durable(&mut connection, found.iter().map(read).collect::<Result<_, _>>()?).await
                }

                async fn untried(
                    &self,
                    condition: &str,
                    outbox: Option<&str>,
                    numbers: &[i64],
                    most: i64,
                ) -> Result<Vec<Row>, DatabaseError> {
                    if numbers.is_empty() {
                        return Ok(Vec::new());
                    }
                    let mut query = by_number(numbers);
                    if let Some(outbox) = outbox {
                        query.push(" and outbox = ").push_bind(key(outbox.as_bytes())?);
                    }
                    query
                        .push(condition)
                        .push(" and status = 0 and attempts = 0 order by number limit ")
                        .push_bind(most);
                    self.rows(query).await
                }

                /// Reads the sizes first, to load no more than one batch.
                async fn due_where(
                    &self,
                    condition: &str,
                    outbox: &str,
                    now: i64,
                    most: i64,
                ) -> Result<Vec<Row>, DatabaseError> {
                    let mut query = select(&format!("number, {SIZE}"), outbox)?;
                    query.push(condition).push(" and status = 0 and next_attempt <= ").push_bind(now);
                    query.push(" order by next_attempt limit ").push_bind(most);
                    let due: Vec<(i64, i64)> = query.build_query_as().fetch_all(&self.pool).await?;
                    let numbers: Vec<i64> =
                        one_batch(due.into_iter().map(|(number, size)| (number, size as usize))).collect();
                    outbox::Store::load(self, &numbers).await
                }
            }

            impl outbox::Store for $store {
                type Connection = Connection;

                async fn create(&self) -> Result<(), DatabaseError> {
                    self.create_tables().await
                }

                async fn insert(
                    &self,
                    connection: &mut Connection,
                    outbox: &str,
                    row: &Row,
                ) -> Result<i64, DatabaseError> {
                    insert(connection, insertion(outbox, None, row)?).await
                }

                async fn committed(&self, numbers: &[i64], most: i64) -> Result<Vec<Row>, DatabaseError> {
                    self.untried("", None, numbers, most).await
                }

                async fn committed_in(
                    &self,
                    outbox: &str,
                    numbers: &[i64],
                    most: i64,
                ) -> Result<Vec<Row>, DatabaseError> {
                    self.untried("", Some(outbox), numbers, most).await
                }

                async fn due(&self, outbox: &str, now: i64, most: i64) -> Result<Vec<Row>, DatabaseError> {
                    self.due_where("", outbox, now, most).await
                }

                async fn settle(&self, confirmed: &[i64], failed: &[Failed]) -> Result<(), DatabaseError> {
                    for numbers in confirmed.chunks(PAGE) {
                        delete(numbers).build().persistent(CACHES_LISTS).execute(&self.pool).await?;
                    }
                    if failed.is_empty() {
                        return Ok(());
                    }
                    let mut transaction = self.pool.begin().await?;
                    for Failed { number, attempts, status, next_attempt, reason } in failed {
                        let mut query = Query::new("update warren_outbox set attempts = ");
                        query.push_bind(attempts).push(", status = ").push_bind(status.number());
                        query.push(", next_attempt = ").push_bind(next_attempt);
                        query.push(", reason = ").push_bind(reason.replace('\0', ""));
                        query.push(" where number = ").push_bind(number).build().execute(&mut *transaction).await?;
                    }
                    Ok(transaction.commit().await?)
                }

                async fn count(&self, outbox: &str) -> Result<BTreeMap<Status, i64>, DatabaseError> {
                    let columns = format!("status, count(*), count(case when reason = '{UNROUTABLE}' then 1 end)");
                    let mut query = select(&columns, outbox)?;
                    let found: Vec<(i16, i64, i64)> =
                        query.push(" group by status").build_query_as().fetch_all(&self.pool).await?;
                    let mut counts = BTreeMap::new();
                    for (stored, all, unroutable) in found {
                        *counts.entry(status(stored, None)).or_default() += all - unroutable;
                        *counts.entry(status(stored, Some(UNROUTABLE))).or_default() += unroutable;
                    }
                    counts.retain(|_, count| *count > 0);
                    Ok(counts)
                }

                async fn list(&self, outbox: &str, status: Status, most: i64) -> Result<Vec<Row>, DatabaseError> {
                    let mut query = select(&format!("{COLUMNS}, body"), outbox)?;
                    query.push(" and ").push(has_status(status)).push(" order by number limit ").push_bind(most);
                    Ok(query.build().fetch_all(&self.pool).await?.iter().map(read).collect::<Result<_, _>>()?)
                }

                async fn redrive(&self, outbox: &str, status: Status) -> Result<u64, DatabaseError> {
                    let (mut redriven, mut after) = (0, 0);
                    loop {
                        let mut page = select("number", outbox)?;
                        page.push(" and ").push(has_status(status)).push(" and number > ").push_bind(after);
                        page.push(format_args!(" order by number limit {PAGE}"));
                        let numbers: Vec<i64> = page.build_query_scalar().fetch_all(&self.pool).await?;
                        let Some(last) = numbers.last() else { return Ok(redriven) };
                        after = *last;
                        let mut transaction = self.pool.begin().await?;
                        for number in numbers {
                            let mut reset = Query::new(
                                "update warren_outbox set status = 0, attempts = 0, next_attempt = 0, \
                                 reason = null where number = ",
                            );
                            redriven +=
                                reset.push_bind(number).build().execute(&mut *transaction).await?.rows_affected();
                        }
                        transaction.commit().await?;
                    }
                }

                async fn discard(&self, outbox: &str, number: i64) -> Result<bool, DatabaseError> {
                    let mut query = delete(&[number]);
                    query
                        .push(" and (status <> 0 or reason is not null) and outbox = ")
                        .push_bind(key(outbox.as_bytes())?);
                    Ok(query.build().execute(&self.pool).await?.rows_affected() == 1)
                }

                async fn oldest(&self, outbox: &str) -> Result<Option<Row>, DatabaseError> {
                    let mut query = select(&format!("{COLUMNS}, null as body"), outbox)?;
                    let found = query.push(" order by number limit 1").build().fetch_optional(&self.pool).await?;
                    Ok(found.as_ref().map(read).transpose()?)
                }

                async fn has_groups(&self) -> Result<bool, DatabaseError> {
                    Ok(self.schema().await?.is_current())
                }

                async fn insert_in_group(
                    &self,
                    connection: &mut Connection,
                    outbox: &str,
                    group: &str,
                    row: &Row,
                ) -> Result<(), DatabaseError> {
                    Ok(insertion(outbox, Some(group), row)?.build().execute(connection).await.map(drop)?)
                }

                async fn committed_without_group(
                    &self,
                    outbox: &str,
                    numbers: &[i64],
                    most: i64,
                ) -> Result<Vec<Row>, DatabaseError> {
                    self.untried(WITHOUT_GROUP, Some(outbox), numbers, most).await
                }

                async fn due_without_group(
                    &self,
                    outbox: &str,
                    now: i64,
                    most: i64,
                ) -> Result<Vec<Row>, DatabaseError> {
                    self.due_where(WITHOUT_GROUP, outbox, now, most).await
                }

                async fn grouped(
                    &self,
                    outbox: &str,
                    after: &[u8],
                    most: i64,
                ) -> Result<Vec<GroupedRow>, DatabaseError> {
                    let retry_at = format!(
                        "case when status <> 0 then {} when reason is not null then next_attempt end",
                        i64::MAX
                    );
                    let mut query = select(&format!("number, message_group, {SIZE}, {retry_at}"), outbox)?;
                    query.push(" and message_group > ").push_bind(key(after)?);
                    query.push(" order by message_group, number limit ").push_bind(most);
                    let describe = |row: &<Db as sqlx::Database>::Row| {
                        let (number, group, size) =
                            (row.try_get(0)?, row.try_get_unchecked(1)?, row.try_get::<i64, _>(2)?);
                        Ok(GroupedRow { number, group, size: size as usize, retry_at: row.try_get(3)? })
                    };
                    query.build().fetch_all(&self.pool).await?.iter().map(describe).collect()
                }

                async fn load(&self, numbers: &[i64]) -> Result<Vec<Row>, DatabaseError> {
                    if numbers.is_empty() {
                        return Ok(Vec::new());
                    }
                    let mut query = by_number(numbers);
                    query.push(" order by number");
                    self.rows(query).await
                }

                async fn blocked_groups(&self, outbox: &str) -> Result<i64, DatabaseError> {
                    let mut query = select("count(distinct message_group)", outbox)?;
                    query.push(" and message_group > '' and (status <> 0 or reason is not null)");
                    Ok(query.build_query_scalar().fetch_one(&self.pool).await?)
                }

                async fn state(&self, name: &str) -> Result<Option<String>, DatabaseError> {
                    let mut query = Query::new("select value from warren_state where name = ");
                    Ok(query.push_bind(name).build_query_scalar().fetch_optional(&self.pool).await?)
                }

                async fn replace_state(&self, name: &str, old: Option<&str>, new: &str) -> Result<bool, DatabaseError> {
                    let mut query = Query::new("");
                    match old {
                        Some(old) => {
                            query.push("update warren_state set value = ").push_bind(new);
                            query.push(" where name = ").push_bind(name).push(" and value = ").push_bind(old)
                        }
                        None => query
                            .push("insert into warren_state values (")
                            .push_bind(name)
                            .push(", ")
                            .push_bind(new)
                            .push(")"),
                    };
                    match query.build().execute(&self.pool).await {
                        Err(sqlx::Error::Database(error)) if error.is_unique_violation() => Ok(false),
                        done => Ok(done?.rows_affected() == 1),
                    }
                }
            }
        };
    };
}

pub(super) use outbox_store;
