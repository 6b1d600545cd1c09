//! The types with which an outbox selects rows from its [`Store`], and identifies them afterwards.

use super::{DatabaseError, Failed, Row, Store};

/// The identity of a row. Its number is not enough, because a database issues numbers again after a failover or a restore.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct RowId {
    /// The row's number.
    pub number: i64,
    /// A value that differs if the row was changed or replaced. `None` matches every row with the number.
    pub version: Option<String>,
}

/// A row with its identity at the time of reading.
#[derive(Clone, Debug, PartialEq)]
pub struct VersionedRow {
    pub(crate) id: RowId,
    pub(crate) row: Row,
}

impl VersionedRow {
    /// Combines a row and its [version](RowId::version), which one statement must have read.
    #[must_use]
    pub const fn new(row: Row, version: Option<String>) -> Self {
        Self { id: RowId { number: row.number, version }, row }
    }
}

/// The result of sending a row.
#[derive(Clone, Debug, PartialEq, Eq)]
#[non_exhaustive]
pub struct Outcome {
    /// The row that was sent.
    pub id: RowId,
    /// `None` if the message was routed and confirmed.
    pub failed: Option<Failed>,
}

/// Where a message is published.
#[derive(Clone, Debug, PartialEq, Eq, Hash)]
pub struct Destination {
    /// The exchange.
    pub exchange: String,
    /// The routing key.
    pub routing_key: String,
}

/// The argument of [`Store::select`].
#[derive(Clone, Copy, Debug)]
#[non_exhaustive]
pub struct Selection<'a> {
    /// The outbox's name.
    pub outbox: &'a str,
    /// Which of its rows to return.
    pub wanted: Wanted<'a>,
    /// Whether to leave out the rows of groups.
    pub skips_groups: bool,
    /// The maximum number of rows.
    pub limit: i64,
}

/// The rows of a [`Selection`].
#[derive(Clone, Copy, Debug)]
pub enum Wanted<'a> {
    /// The rows with these numbers.
    Numbers(&'a [i64]),
    /// The rows with these numbers that have no failed attempt.
    Untried(&'a [i64]),
    /// The next rows that are due. Fewer than the limit may be returned to save memory.
    Due {
        /// The time, in milliseconds since 1970.
        now: i64,
        /// The last number of the previous page.
        after: Option<i64>,
        /// Numbers to leave out.
        in_flight: &'a [i64],
        /// Destinations to leave out.
        stalled: &'a [Destination],
    },
}

/// The default of [`Store::select`].
pub(super) async fn without_versions<S: Store + ?Sized>(
    store: &S,
    Selection { outbox, wanted, skips_groups, limit }: Selection<'_>,
) -> Result<Vec<VersionedRow>, DatabaseError> {
    let mut rows = match wanted {
        Wanted::Numbers(numbers) => store.load(numbers).await?,
        Wanted::Untried(numbers) if skips_groups => store.committed_without_group(outbox, numbers, limit).await?,
        Wanted::Untried(numbers) => store.committed_in(outbox, numbers, limit).await?,
        // Such a store has only a first page.
        Wanted::Due { after: Some(_), .. } => Vec::new(),
        Wanted::Due { now, .. } if skips_groups => store.due_without_group(outbox, now, limit).await?,
        Wanted::Due { now, .. } => store.due(outbox, now, limit).await?,
    };
    rows.sort_by_key(|row| row.number);
    Ok(rows.into_iter().map(|row| VersionedRow::new(row, None)).collect())
}

/// Keeps the rows that [`Store::claim`] allows to be sent.
pub(crate) async fn claimed<S: Store>(
    store: &S,
    mut rows: Vec<VersionedRow>,
) -> Result<Vec<VersionedRow>, DatabaseError> {
    let ids: Vec<RowId> = rows.iter().map(|row| row.id.clone()).collect();
    let numbers = store.claim(&ids).await?;
    rows.retain(|row| numbers.contains(&row.id.number));
    Ok(rows)
}
