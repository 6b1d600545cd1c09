//! The outbox store of all SQL databases.

use std::collections::BTreeMap;

use sqlx::{Database, Encode, QueryBuilder, Type};

use super::answer::Record;
use super::schema::{Schema, check_columns};
use super::{Dialect, PAGE, list};
use crate::outbox::{
    DatabaseError, Destination, Failed, GroupedRow, Health, Outcome, Row, RowId, Selection, Status, Store, Summary,
    VersionedRow, Wanted, claimed, in_time, one_batch,
};
use crate::publisher::UNROUTABLE;

/// The columns that [`row`] reads before the body.
const COLUMNS: &str = "number, status, reason, exchange, routing_key, properties, attempts, next_attempt";
const HAS_FAILED: &str = "(status <> 0 or reason is not null)";
const IS_UNTRIED: &str = "status = 0 and attempts = 0";

fn row(record: &mut Record) -> Row {
    let number = record.integer();
    let stored = record.text().parse().map_or(Status::GivenUp, Status::of);
    let reason = record.optional_text();
    let is_unroutable = stored == Status::Sending && reason.as_deref() == Some(UNROUTABLE);
    Row {
        number,
        status: if is_unroutable { Status::Unroutable } else { stored },
        reason,
        exchange: record.text(),
        routing_key: record.text(),
        properties: record.text(),
        attempts: record.integer().try_into().unwrap_or(i32::MAX),
        next_attempt: record.integer(),
        body: record.bytes().into(),
    }
}

fn in_outbox<D: Dialect>(outbox: &str) -> String {
    format!("outbox = {}", D::text(outbox))
}

/// The condition for the rows that have a status. An unroutable row has the stored status 0 while it is retried.
fn has_status(status: Status) -> String {
    match status {
        Status::Sending => format!("(status = 0 and coalesce(reason, '') <> '{UNROUTABLE}')"),
        Status::Unroutable => format!("(status = 1 or status = 0 and reason = '{UNROUTABLE}')"),
        Status::GivenUp => "status not in (0, 1)".to_owned(),
    }
}

/// The columns that [`counts`] reads.
fn count_columns() -> String {
    list(Status::ALL.map(|status| format!("count(case when {} then 1 end)", has_status(status))))
}

fn counts(record: &mut Record) -> BTreeMap<Status, i64> {
    let mut counts = BTreeMap::new();
    for status in Status::ALL {
        let count = record.integer();
        if count > 0 {
            counts.insert(status, count);
        }
    }
    counts
}

/// The statement that records a failure, without a condition.
pub(super) fn update<D: Dialect>(Failed { attempts, status, next_attempt, reason, .. }: &Failed) -> String {
    format!(
        "update warren_outbox set attempts = {attempts}, status = {}, next_attempt = {next_attempt}, reason = {}",
        status.number(),
        D::text(reason.replace('\0', ""))
    )
}

/// The statement of [`Dialect::insert_row`].
pub(super) fn insertion<'a, Db: Database>(outbox: &'a str, group: Option<&'a str>, row: &'a Row) -> QueryBuilder<Db>
where
    &'a str: Encode<'a, Db> + Type<Db>,
    &'a [u8]: Encode<'a, Db> + Type<Db>,
    i64: Encode<'a, Db> + Type<Db>,
{
    let mut query = QueryBuilder::<Db>::new(
        "insert into warren_outbox (outbox, exchange, routing_key, properties, body, next_attempt",
    );
    let mut values =
        query.push(if group.is_some() { ", message_group) values (" } else { ") values (" }).separated(", ");
    values.push_bind(outbox).push_bind(row.exchange.as_str()).push_bind(row.routing_key.as_str());
    values.push_bind(row.properties.as_str()).push_bind(&row.body[..]).push_bind(row.next_attempt);
    if let Some(group) = group {
        values.push_bind(group);
    }
    query.push(")");
    query
}

/// Reads up to `limit` of the rows with these numbers that meet a condition.
async fn read<D: Dialect>(
    database: &D,
    numbers: &[i64],
    condition: &str,
    limit: i64,
) -> Result<Vec<VersionedRow>, DatabaseError> {
    if numbers.is_empty() {
        return Ok(Vec::new());
    }
    let sql = format!(
        "select {COLUMNS}, body, {} from {} where number in ({}) and {condition} order by number limit {limit}",
        D::VERSION,
        D::BY_NUMBER,
        list(numbers)
    );
    Ok(database.run(sql).await?.map(|record| VersionedRow::new(row(record), Some(record.text()))))
}

/// Claims rows for the methods that return no versions.
async fn unversioned<D: Dialect>(database: &D, rows: Vec<VersionedRow>) -> Result<Vec<Row>, DatabaseError> {
    Ok(claimed(database, rows).await?.into_iter().map(|versioned| versioned.row).collect())
}

/// Selects and claims rows for the methods that return no versions.
async fn select_unversioned<D: Dialect>(database: &D, selection: Selection<'_>) -> Result<Vec<Row>, DatabaseError> {
    let rows = database.select(selection).await?;
    unversioned(database, rows).await
}

impl<D: Dialect> Store for D {
    type Connection = <D as Dialect>::Connection;

    async fn create(&self) -> Result<(), DatabaseError> {
        self.create_tables().await
    }

    async fn check(&self, outbox: &str) -> Result<(), DatabaseError> {
        check_columns(self.run(D::COLUMNS.to_owned()).await?)?;
        self.check_setup(outbox).await
    }

    async fn insert(
        &self,
        connection: &mut <D as Dialect>::Connection,
        outbox: &str,
        row: &Row,
    ) -> Result<i64, DatabaseError> {
        D::insert_row(connection, outbox, None, row).await
    }

    async fn insert_in_group(
        &self,
        connection: &mut <D as Dialect>::Connection,
        outbox: &str,
        group: &str,
        row: &Row,
    ) -> Result<(), DatabaseError> {
        D::insert_row(connection, outbox, Some(group), row).await.map(drop)
    }

    async fn select(&self, selection: Selection<'_>) -> Result<Vec<VersionedRow>, DatabaseError> {
        let Selection { outbox, wanted, skips_groups, limit } = selection;
        let mut condition = in_outbox::<D>(outbox);
        if skips_groups {
            // In this form, MySQL can use the index of groups.
            condition += " and (message_group is null or message_group = '')";
        }
        match wanted {
            Wanted::Numbers(numbers) => read(self, numbers, &condition, limit).await,
            Wanted::Untried(numbers) => read(self, numbers, &format!("{condition} and {IS_UNTRIED}"), limit).await,
            Wanted::Due { now, after, in_flight, stalled } => {
                condition += &format!(" and status = 0 and next_attempt <= {now}");
                let mut page = condition.clone();
                if let Some(after) = after {
                    page += &format!(" and number > {after}");
                } else {
                    // If few rows are due, an index finds them. The scan by number would pass all other rows.
                    let probe = format!("select number from warren_outbox where {condition} limit {PAGE}");
                    let due = self.run(probe).await?.map(Record::integer);
                    if due.is_empty() {
                        return Ok(Vec::new());
                    }
                    if due.len() < PAGE {
                        page += &format!(" and number in ({})", list(due));
                    }
                }
                if !in_flight.is_empty() {
                    page += &format!(" and number not in ({})", list(in_flight));
                }
                for Destination { exchange, routing_key } in stalled {
                    page +=
                        &format!(" and (exchange <> {} or routing_key <> {})", D::text(exchange), D::text(routing_key));
                }
                // The sizes come first, to load no more than one batch.
                let sql = format!(
                    "select number, {} from {} where {page} order by number limit {limit}",
                    D::SIZE,
                    D::BY_NUMBER
                );
                let sizes = self.run(sql).await?.map(|record| (record.integer(), record.integer() as usize));
                let numbers: Vec<i64> = one_batch(sizes).collect();
                read(self, &numbers, &condition, limit).await
            }
        }
    }

    async fn last_number(&self) -> Result<i64, DatabaseError> {
        Ok(self.run("select max(number) from warren_outbox".to_owned()).await?.first().integer())
    }

    async fn claim(&self, ids: &[RowId]) -> Result<Vec<i64>, DatabaseError> {
        let mut numbers = Vec::new();
        for page in ids.chunks(PAGE) {
            let sql = D::claiming(&Vec::from_iter(page));
            numbers.extend(self.run_durably(sql).await?.map(Record::integer));
        }
        Ok(numbers)
    }

    async fn record_outcomes(&self, outcomes: &[Outcome]) -> Result<(), DatabaseError> {
        for page in outcomes.chunks(PAGE) {
            self.record_page(page).await?;
        }
        Ok(())
    }

    async fn summary(&self, outbox: &str, has_groups: bool) -> Result<Summary, DatabaseError> {
        let in_outbox = in_outbox::<D>(outbox);
        let group = if has_groups { "message_group" } else { "''" };
        // MariaDB would write a subquery with an unlimited text to disk.
        let columns = format!("number, status, substr(reason, 1, {}) as reason, {group} as name", UNROUTABLE.len() + 1);
        let rows = format!("select {columns} from warren_outbox where {in_outbox}");
        // Rows that wait for a retry have the latest times, so they are counted first.
        let sql = format!(
            "select {counts}, count(distinct case when name > '' and {HAS_FAILED} then name end), min(number), max(number) \
             from (select * from ({rows} and status = 0 order by next_attempt desc limit {limit}) as active \
             union all select * from ({rows} and status <> 0 order by status limit {limit}) as ended) as counted",
            counts = count_columns(),
            limit = Health::MAX_COUNT,
        );
        let mut record = self.run(sql).await?.first();
        let mut summary =
            Summary { counts: counts(&mut record), blocked_groups: record.integer(), ..Summary::default() };
        let Some(mut first) = record.optional_integer() else { return Ok(summary) };
        summary.last_number = record.integer();
        summary.is_capped = summary.counts.values().sum::<i64>() >= Health::MAX_COUNT;
        if summary.is_capped {
            first = i64::MIN;
            summary.last_number = self.last_number().await?;
        }
        let sql = format!(
            "select {COLUMNS} from {} where {in_outbox} and number between {first} and {} order by number limit 1",
            D::BY_NUMBER,
            summary.last_number
        );
        summary.oldest = self.run(sql).await?.map(row).pop();
        Ok(summary)
    }

    async fn count(&self, outbox: &str) -> Result<BTreeMap<Status, i64>, DatabaseError> {
        let sql = format!("select {} from warren_outbox where {}", count_columns(), in_outbox::<D>(outbox));
        Ok(counts(&mut self.run(sql).await?.first()))
    }

    async fn list(&self, outbox: &str, status: Status, most: i64) -> Result<Vec<Row>, DatabaseError> {
        let condition = format!("{} and {}", in_outbox::<D>(outbox), has_status(status));
        let sql = format!("select {COLUMNS}, body from warren_outbox where {condition} order by number limit {most}");
        Ok(self.run(sql).await?.map(row))
    }

    async fn redrive(&self, outbox: &str, status: Status) -> Result<u64, DatabaseError> {
        const RESET: &str = "update warren_outbox set status = 0, attempts = 0, next_attempt = 0, reason = null";
        let condition = format!("{} and {}", in_outbox::<D>(outbox), has_status(status));
        let mut redriven = 0;
        let mut after = 0;
        loop {
            let page = format!(
                "select number from {} where {condition} and number > {after} order by number limit {PAGE}",
                D::BY_NUMBER
            );
            let numbers = in_time(self.run(page)).await?.map(Record::integer);
            let Some(last) = numbers.last() else { return Ok(redriven) };
            after = *last;
            let resets =
                Vec::from_iter(numbers.iter().map(|number| format!("{RESET} where number = {number} and {condition}")));
            redriven += in_time(self.run_durably(resets.join("; "))).await?.changed;
        }
    }

    async fn discard(&self, outbox: &str, number: i64) -> Result<bool, DatabaseError> {
        let delete = D::delete_by_key("warren_outbox", "number", &[number.to_string()]);
        Ok(self.run(format!("{delete} and {HAS_FAILED} and {}", in_outbox::<D>(outbox))).await?.changed == 1)
    }

    async fn has_groups(&self) -> Result<bool, DatabaseError> {
        Ok(Schema::read(self).await?.has_groups())
    }

    async fn grouped(&self, outbox: &str, after: &[u8], most: i64) -> Result<Vec<GroupedRow>, DatabaseError> {
        let sql = format!(
            "select number, message_group, {size}, case when status <> 0 then {never} when reason is not null then next_attempt end \
             from warren_outbox where {in_outbox} and message_group > {after} order by outbox, message_group, number limit {most}",
            size = D::SIZE,
            never = i64::MAX,
            in_outbox = D::index_prefix("outbox", &D::text(outbox)),
            after = D::text(after),
        );
        Ok(self.run(sql).await?.map(|record| GroupedRow {
            number: record.integer(),
            group: record.bytes(),
            size: record.integer() as usize,
            retry_at: record.optional_integer(),
        }))
    }

    async fn state(&self, name: &str) -> Result<Option<String>, DatabaseError> {
        let sql = format!("select value from warren_state where name = {}", D::text(name));
        Ok(self.run(sql).await?.first().optional_text())
    }

    async fn replace_state(&self, name: &str, old: Option<&str>, new: &str) -> Result<bool, DatabaseError> {
        let name = D::text(name);
        let new = D::text(new);
        let sql = match old {
            Some(old) => {
                format!("update warren_state set value = {new} where name = {name} and value = {}", D::text(old))
            }
            None => format!("insert into warren_state values ({name}, {new})"),
        };
        match self.run(sql).await {
            Ok(answer) => Ok(answer.changed == 1),
            Err(error) => match error.downcast_ref() {
                Some(sqlx::Error::Database(cause)) if cause.is_unique_violation() => Ok(false),
                _ => Err(error),
            },
        }
    }

    // The outbox calls the remaining methods only through an application's store that wraps this one.

    async fn committed(&self, numbers: &[i64], most: i64) -> Result<Vec<Row>, DatabaseError> {
        let rows = read(self, numbers, IS_UNTRIED, most).await?;
        unversioned(self, rows).await
    }

    async fn committed_in(&self, outbox: &str, numbers: &[i64], limit: i64) -> Result<Vec<Row>, DatabaseError> {
        select_unversioned(self, Selection { outbox, wanted: Wanted::Untried(numbers), skips_groups: false, limit })
            .await
    }

    async fn committed_without_group(
        &self,
        outbox: &str,
        numbers: &[i64],
        limit: i64,
    ) -> Result<Vec<Row>, DatabaseError> {
        select_unversioned(self, Selection { outbox, wanted: Wanted::Untried(numbers), skips_groups: true, limit })
            .await
    }

    async fn due(&self, outbox: &str, now: i64, limit: i64) -> Result<Vec<Row>, DatabaseError> {
        let wanted = Wanted::Due { now, after: None, in_flight: &[], stalled: &[] };
        select_unversioned(self, Selection { outbox, wanted, skips_groups: false, limit }).await
    }

    async fn due_without_group(&self, outbox: &str, now: i64, limit: i64) -> Result<Vec<Row>, DatabaseError> {
        let wanted = Wanted::Due { now, after: None, in_flight: &[], stalled: &[] };
        select_unversioned(self, Selection { outbox, wanted, skips_groups: true, limit }).await
    }

    async fn load(&self, numbers: &[i64]) -> Result<Vec<Row>, DatabaseError> {
        let rows = read(self, numbers, "true", i64::MAX).await?;
        unversioned(self, rows).await
    }

    async fn settle(&self, confirmed: &[i64], failed: &[Failed]) -> Result<(), DatabaseError> {
        let outcome = |number, failed| Outcome { id: RowId { number, version: None }, failed };
        let mut outcomes = Vec::from_iter(confirmed.iter().map(|number| outcome(*number, None)));
        outcomes.extend(failed.iter().map(|failed| outcome(failed.number, Some(failed.clone()))));
        self.record_outcomes(&outcomes).await
    }

    async fn oldest(&self, outbox: &str) -> Result<Option<Row>, DatabaseError> {
        Ok(self.summary(outbox, false).await?.oldest)
    }

    async fn blocked_groups(&self, outbox: &str) -> Result<i64, DatabaseError> {
        Ok(self.summary(outbox, true).await?.blocked_groups)
    }
}
