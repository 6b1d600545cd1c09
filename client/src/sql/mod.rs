//! The stores for SQL databases, which are implemented once for every [`Dialect`].
//!
//! Outside the caller's transaction, each request to a server is plain SQL text that holds a whole transaction. It needs
//! no prepared statement, so a pooler may pass it to any connection, and a process that freezes holds no lock.

mod answer;
mod inbox;
#[cfg(feature = "mysql")]
pub(crate) mod mysql;
mod outbox;
#[cfg(feature = "postgres")]
pub(crate) mod postgres;
mod schema;
#[cfg(any(feature = "mysql", feature = "postgres"))]
mod server;
#[cfg(feature = "sqlite")]
pub(crate) mod sqlite;

use self::answer::Answer;
use crate::outbox::{DatabaseError, Outcome, Row, RowId};

/// Without a transaction, a row would stay even if the caller's work then failed.
const NO_TRANSACTION: &str = "this call requires a connection that is in a transaction";
/// The maximum number of rows that one request changes.
const PAGE: usize = 200;

/// The differences between the databases. Other crates cannot name this trait.
pub trait Dialect: Send + Sync + 'static {
    /// The connection of the caller's transaction.
    type Connection: Send;

    /// The expression for the size of an outbox row.
    const SIZE: &str;
    /// The expression for [`RowId::version`].
    const VERSION: &str;
    /// The outbox table, with a hint to read it by its primary key.
    const BY_NUMBER: &str;
    /// The query for a [`schema::Schema`].
    const SCHEMA: &str;
    /// The query for the outbox's columns: the name, and 1 if it defaults to null.
    const COLUMNS: &str;
    /// The query for a text that a failover keeps, and that differs in a copy of the database.
    const LOCATION: &str;
    /// The clause with which an insert into the inbox skips a duplicate.
    const SKIP_DUPLICATE: &str;

    /// The literal for a text. It is safe in every SQL mode.
    fn text(text: impl AsRef<[u8]>) -> String;

    /// The literal for binary data.
    fn binary(bytes: &[u8]) -> String {
        format!("x'{}'", hex(bytes))
    }

    /// The condition that an index's first column has this value, in a query for a range of its second column.
    fn index_prefix(column: &str, literal: &str) -> String {
        format!("{column} = {literal}")
    }

    /// Deletes the rows whose key `column` has one of these literals. Callers can append conditions with `and`.
    fn delete_by_key(table: &str, column: &str, keys: &[String]) -> String {
        format!("delete from {table} where {column} in ({})", list(keys))
    }

    /// Runs one statement.
    fn run(&self, sql: String) -> impl Future<Output = Result<Answer, DatabaseError>> + Send;

    /// Runs statements in one transaction. If they write, all commits that they have seen are then on disk.
    fn run_durably(&self, sql: String) -> impl Future<Output = Result<Answer, DatabaseError>> + Send;

    /// Creates or upgrades the tables.
    fn create_tables(&self) -> impl Future<Output = Result<(), DatabaseError>> + Send;

    /// The checks of [`Store::check`](crate::outbox::Store::check) that only this database needs.
    fn check_setup(&self, _outbox: &str) -> impl Future<Output = Result<(), DatabaseError>> + Send {
        async { Ok(()) }
    }

    /// The statements for [`Store::claim`](crate::outbox::Store::claim), which write and return numbers.
    fn claiming(ids: &[&RowId]) -> String;

    /// [`Store::record_outcomes`](crate::outbox::Store::record_outcomes) for one page.
    fn record_page(&self, outcomes: &[Outcome]) -> impl Future<Output = Result<(), DatabaseError>> + Send;

    /// Inserts an outbox row in the caller's transaction, and returns its number.
    fn insert_row(
        connection: &mut Self::Connection,
        outbox: &str,
        group: Option<&str>,
        row: &Row,
    ) -> impl Future<Output = Result<i64, DatabaseError>> + Send;

    /// See [`Store::admit`](crate::inbox::Store::admit).
    fn insert_id(
        connection: &mut Self::Connection,
        consumer: &str,
        id: &str,
        fingerprint: &[u8],
        now: i64,
    ) -> impl Future<Output = Result<Option<Vec<u8>>, DatabaseError>> + Send;
}

fn hex(bytes: &[u8]) -> String {
    let digits = bytes.iter().flat_map(|byte| [byte >> 4, byte & 0xf]);
    digits.filter_map(|digit| char::from_digit(digit.into(), 16)).collect()
}

/// The items, separated by commas.
fn list(items: impl IntoIterator<Item = impl ToString>) -> String {
    Vec::from_iter(items.into_iter().map(|item| item.to_string())).join(", ")
}
