//! The results of SQL requests, in one form for all databases.

use futures_util::TryStreamExt;
use futures_util::stream::BoxStream;
use sqlx::Either;

/// The results of all statements of a request.
#[derive(Debug, Default)]
pub struct Answer {
    pub(super) records: Vec<Record>,
    /// The number of changed rows.
    pub(super) changed: u64,
}

impl Answer {
    pub(super) async fn collect<Done, R: sqlx::Row>(
        mut results: BoxStream<'_, Result<Either<Done, R>, sqlx::Error>>,
        changed: fn(&Done) -> u64,
        cell: fn(&R, usize) -> Result<Cell, sqlx::Error>,
    ) -> Result<Self, sqlx::Error> {
        let mut answer = Self::default();
        while let Some(result) = results.try_next().await? {
            match result {
                Either::Left(done) => answer.changed += changed(&done),
                Either::Right(row) => {
                    let cells: Result<Vec<Cell>, _> = (0..row.len()).map(|column| cell(&row, column)).collect();
                    answer.records.push(Record(cells?.into_iter()));
                }
            }
        }
        Ok(answer)
    }

    /// The first record. Without one, all columns read as null.
    pub(super) fn first(self) -> Record {
        self.records.into_iter().next().unwrap_or_default()
    }

    pub(super) fn map<T>(mut self, read: impl FnMut(&mut Record) -> T) -> Vec<T> {
        self.records.iter_mut().map(read).collect()
    }
}

/// A value, or null. Numbers are in decimal notation.
pub(super) type Cell = Option<Vec<u8>>;

/// A result row. Each method reads the next column. Decoding is lenient, because one row that another program has written
/// must not stop the others.
#[derive(Debug, Default)]
pub(super) struct Record(std::vec::IntoIter<Cell>);

impl Record {
    pub(super) fn bytes(&mut self) -> Vec<u8> {
        self.0.next().flatten().unwrap_or_default()
    }

    pub(super) fn optional_text(&mut self) -> Option<String> {
        self.0.next().flatten().map(|bytes| String::from_utf8_lossy(&bytes).into_owned())
    }

    pub(super) fn text(&mut self) -> String {
        self.optional_text().unwrap_or_default()
    }

    pub(super) fn optional_integer(&mut self) -> Option<i64> {
        self.optional_text()?.parse().ok()
    }

    pub(super) fn integer(&mut self) -> i64 {
        self.optional_integer().unwrap_or_default()
    }
}
