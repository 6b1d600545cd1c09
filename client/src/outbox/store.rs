//! The rows of an outbox, and the operations on its database.

use std::collections::BTreeMap;
use std::future::Future;

use bytes::Bytes;
use serde::Serialize;

use super::{Destination, MIN_SIZE, Outcome, RowId, Selection, VersionedRow, selection};

/// An error from the database.
pub type DatabaseError = Box<dyn std::error::Error + Send + Sync>;

/// The [`DatabaseError`] for a setup in which the outbox cannot keep its guarantees. Retrying does not help.
#[derive(Debug, thiserror::Error)]
#[error("{cause}: {remedy}")]
pub struct UnsafeSetup {
    cause: String,
    remedy: String,
}

impl UnsafeSetup {
    /// Describes what is wrong, and how to fix it.
    #[must_use]
    pub fn new(cause: impl Into<String>, remedy: impl Into<String>) -> Self {
        Self { cause: cause.into(), remedy: remedy.into() }
    }
}

/// The status of a message in an outbox.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash, PartialOrd, Ord, Serialize)]
#[serde(rename_all = "kebab-case")]
pub enum Status {
    /// The message is waiting to be sent or retried.
    Sending,
    /// No queue was bound for the message at the last attempt. It is retried until its attempts are used up.
    Unroutable,
    /// All attempts have failed, the last one for another reason.
    GivenUp,
}

impl Status {
    /// All statuses.
    pub const ALL: [Self; 3] = [Self::Sending, Self::Unroutable, Self::GivenUp];

    /// The name in metrics and reports.
    #[must_use]
    pub const fn name(self) -> &'static str {
        match self {
            Self::Sending => "sending",
            Self::Unroutable => "unroutable",
            Self::GivenUp => "given-up",
        }
    }

    /// The number that represents the status in the table.
    #[must_use]
    pub const fn number(self) -> i16 {
        match self {
            Self::Sending => 0,
            Self::Unroutable => 1,
            Self::GivenUp => 2,
        }
    }

    /// The status that this number represents in the table.
    #[must_use]
    pub const fn of(number: i16) -> Self {
        match number {
            0 => Self::Sending,
            1 => Self::Unroutable,
            _ => Self::GivenUp,
        }
    }
}

/// A row of the outbox's table. The files in `schema/` define its columns.
#[derive(Clone, Debug, PartialEq)]
pub struct Row {
    /// The row's number, which ascends in the order of saving; 0 until the row is saved.
    pub number: i64,
    /// The exchange.
    pub exchange: String,
    /// The routing key.
    pub routing_key: String,
    /// The properties as JSON.
    pub properties: String,
    /// The body.
    pub body: Bytes,
    /// The number of failed attempts.
    pub attempts: i32,
    /// The status.
    pub status: Status,
    /// The time of the next attempt, in milliseconds since 1970.
    pub next_attempt: i64,
    /// The error of the last failed attempt.
    pub reason: Option<String>,
}

impl Row {
    pub(super) fn destination(&self) -> Destination {
        Destination { exchange: self.exchange.clone(), routing_key: self.routing_key.clone() }
    }

    /// The bytes that the row counts as in memory limits.
    pub(super) fn weight(&self) -> usize {
        (self.body.len() + self.properties.len()).max(MIN_SIZE)
    }
}

/// The data from which [`Health`](super::Health) is computed.
#[derive(Clone, Debug, Default, PartialEq)]
#[non_exhaustive]
pub struct Summary {
    /// The number of rows with each status.
    pub counts: BTreeMap<Status, i64>,
    /// The number of groups that have a row with a failed attempt.
    pub blocked_groups: i64,
    /// Whether these numbers are only lower bounds.
    pub is_capped: bool,
    /// The row with the lowest number. Its body may be left out.
    pub oldest: Option<Row>,
    /// The highest number that is known to be in use.
    pub last_number: i64,
}

/// A row of a group, without its message.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct GroupedRow {
    /// The row's number.
    pub number: i64,
    /// The group.
    pub group: Vec<u8>,
    /// The size of the body and the properties, in bytes.
    pub size: usize,
    /// After a failed attempt, the time of the next one in milliseconds since 1970: `i64::MAX` if there is none.
    pub retry_at: Option<i64>,
}

/// The update of a row after a failed attempt.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Failed {
    /// The row's number.
    pub number: i64,
    /// The new number of failed attempts.
    pub attempts: i32,
    /// The new status.
    pub status: Status,
    /// The time of the next attempt, in milliseconds since 1970.
    pub next_attempt: i64,
    /// The error message.
    pub reason: String,
}

/// The database operations of an outbox. This crate implements them for [`Postgres`](crate::Postgres),
/// [`MySql`](crate::MySql) and [`Sqlite`](crate::Sqlite). Implement this trait to use another database.
///
/// The outbox cancels operations that take too long. If the database can issue a committed row's number again, as after a
/// failover, override [`select`](Self::select) and [`record_outcomes`](Self::record_outcomes): their defaults identify
/// rows by number alone.
pub trait Store: Send + Sync + 'static {
    /// The connection of the caller's transaction.
    type Connection: Send;

    /// Creates the tables if they are missing.
    fn create(&self) -> impl Future<Output = Result<(), DatabaseError>> + Send;

    /// Inserts a row in the caller's transaction, and returns its number.
    fn insert(
        &self,
        connection: &mut Self::Connection,
        outbox: &str,
        row: &Row,
    ) -> impl Future<Output = Result<i64, DatabaseError>> + Send;

    /// Returns up to `most` of the rows with these numbers that are committed and have no failed attempt, in ascending
    /// order.
    fn committed(&self, numbers: &[i64], most: i64) -> impl Future<Output = Result<Vec<Row>, DatabaseError>> + Send;

    /// Like [`committed`](Self::committed), but only rows of this outbox. A store must override this if its
    /// database reuses the number of a row that was rolled back, because another outbox may get that number.
    fn committed_in(
        &self,
        outbox: &str,
        numbers: &[i64],
        most: i64,
    ) -> impl Future<Output = Result<Vec<Row>, DatabaseError>> + Send {
        let _ = outbox;
        self.committed(numbers, most)
    }

    /// Returns up to `most` rows that are due at `now`, oldest first. Fewer rows may be returned to save memory.
    fn due(&self, outbox: &str, now: i64, most: i64) -> impl Future<Output = Result<Vec<Row>, DatabaseError>> + Send;

    /// Deletes the confirmed rows, and records the failed attempts.
    fn settle(&self, confirmed: &[i64], failed: &[Failed]) -> impl Future<Output = Result<(), DatabaseError>> + Send;

    /// Returns the number of rows with each status.
    fn count(&self, outbox: &str) -> impl Future<Output = Result<BTreeMap<Status, i64>, DatabaseError>> + Send;

    /// Returns up to `most` rows with this status, oldest first.
    fn list(
        &self,
        outbox: &str,
        status: Status,
        most: i64,
    ) -> impl Future<Output = Result<Vec<Row>, DatabaseError>> + Send;

    /// Resets all rows with this status so that they are sent again, and returns their number.
    fn redrive(&self, outbox: &str, status: Status) -> impl Future<Output = Result<u64, DatabaseError>> + Send;

    /// Deletes a row that has failed at least once. Returns whether such a row existed.
    fn discard(&self, outbox: &str, number: i64) -> impl Future<Output = Result<bool, DatabaseError>> + Send;

    /// Returns the row with the lowest number. Its body may be left out.
    fn oldest(&self, outbox: &str) -> impl Future<Output = Result<Option<Row>, DatabaseError>> + Send {
        async move {
            let mut first = Vec::new();
            for status in Status::ALL {
                first.extend(self.list(outbox, status, 1).await?);
            }
            Ok(first.into_iter().min_by_key(|row| row.number))
        }
    }

    /// Fails with [`UnsafeSetup`] if the tables or the database's settings are unsuitable for this outbox.
    fn check(&self, _outbox: &str) -> impl Future<Output = Result<(), DatabaseError>> + Send {
        async { Ok(()) }
    }

    /// Returns committed rows with their versions, ordered by number.
    fn select(
        &self,
        selection: Selection<'_>,
    ) -> impl Future<Output = Result<Vec<VersionedRow>, DatabaseError>> + Send {
        selection::without_versions(self, selection)
    }

    /// Returns the highest number in the table, at which a pass over the due rows ends. Override this together with
    /// [`select`](Self::select), or retries wait for as long as new rows fill every page.
    fn last_number(&self) -> impl Future<Output = Result<i64, DatabaseError>> + Send {
        async { Ok(i64::MAX) }
    }

    /// Returns the numbers of those rows that still exist and are not locked, once they are on disk. Only these are sent.
    fn claim(&self, ids: &[RowId]) -> impl Future<Output = Result<Vec<i64>, DatabaseError>> + Send {
        std::future::ready(Ok(ids.iter().map(|id| id.number).collect()))
    }

    /// Like [`settle`](Self::settle), but skips rows that have another version or are locked. Those are sent again.
    fn record_outcomes(&self, outcomes: &[Outcome]) -> impl Future<Output = Result<(), DatabaseError>> + Send {
        let confirmed: Vec<i64> = outcomes.iter().filter(|it| it.failed.is_none()).map(|it| it.id.number).collect();
        let failed: Vec<Failed> = outcomes.iter().filter_map(|it| it.failed.clone()).collect();
        async move { self.settle(&confirmed, &failed).await }
    }

    /// Summarizes the unsent rows. The cost of the default grows with their number.
    fn summary(&self, outbox: &str, has_groups: bool) -> impl Future<Output = Result<Summary, DatabaseError>> + Send {
        async move {
            let counts = self.count(outbox).await?;
            let oldest = self.oldest(outbox).await?;
            let blocked_groups = if has_groups { self.blocked_groups(outbox).await? } else { 0 };
            let last_number = oldest.as_ref().map_or(0, |row| row.number);
            Ok(Summary { counts, blocked_groups, is_capped: false, oldest, last_number })
        }
    }

    /// Whether the store supports the methods below. If not, groups are not kept in order, and the broker elects the
    /// relay.
    fn has_groups(&self) -> impl Future<Output = Result<bool, DatabaseError>> + Send {
        async { Ok(false) }
    }

    /// Like [`insert`](Self::insert), for a row of a group.
    fn insert_in_group(
        &self,
        _connection: &mut Self::Connection,
        _outbox: &str,
        _group: &str,
        _row: &Row,
    ) -> impl Future<Output = Result<(), DatabaseError>> + Send {
        unsupported()
    }

    /// Like [`committed_in`](Self::committed_in), without the rows of groups. A store must override this if its database
    /// reuses numbers.
    fn committed_without_group(
        &self,
        outbox: &str,
        numbers: &[i64],
        most: i64,
    ) -> impl Future<Output = Result<Vec<Row>, DatabaseError>> + Send {
        self.committed_in(outbox, numbers, most)
    }

    /// Like [`due`](Self::due), without the rows of groups.
    fn due_without_group(
        &self,
        _outbox: &str,
        _now: i64,
        _most: i64,
    ) -> impl Future<Output = Result<Vec<Row>, DatabaseError>> + Send {
        unsupported()
    }

    /// Describes up to `most` rows of the groups after the group `after`, ordered by group and number.
    fn grouped(
        &self,
        _outbox: &str,
        _after: &[u8],
        _most: i64,
    ) -> impl Future<Output = Result<Vec<GroupedRow>, DatabaseError>> + Send {
        unsupported()
    }

    /// Returns the rows with these numbers, once they are on disk.
    fn load(&self, _numbers: &[i64]) -> impl Future<Output = Result<Vec<Row>, DatabaseError>> + Send {
        unsupported()
    }

    /// Returns the number of groups that have a row with a failed attempt.
    fn blocked_groups(&self, _outbox: &str) -> impl Future<Output = Result<i64, DatabaseError>> + Send {
        unsupported()
    }

    /// Returns a value that the processes of this database share.
    fn state(&self, _name: &str) -> impl Future<Output = Result<Option<String>, DatabaseError>> + Send {
        unsupported()
    }

    /// Sets such a value if it still is `old`. Returns whether it was.
    fn replace_state(
        &self,
        _name: &str,
        _old: Option<&str>,
        _new: &str,
    ) -> impl Future<Output = Result<bool, DatabaseError>> + Send {
        unsupported()
    }
}

async fn unsupported<T>() -> Result<T, DatabaseError> {
    Err("the store does not support groups".into())
}
