//! The stores for SQL databases. sqlx has no practical way to be generic over databases, so the shared code is in macros.

mod inbox;
#[cfg(feature = "mysql")]
pub(crate) mod mysql;
mod outbox;
#[cfg(feature = "postgres")]
pub(crate) mod postgres;
#[cfg(feature = "sqlite")]
pub(crate) mod sqlite;

use crate::outbox::{DatabaseError, Status};
use crate::publisher::UNROUTABLE;

/// Without a transaction, a row would stay even if the caller's work then failed.
const NO_TRANSACTION: &str = "this call requires a connection that is in a transaction";

/// Which tables a database has.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
struct Schema {
    /// Whether the outbox and the inbox exist.
    has_tables: bool,
    /// Whether the outbox exists without the column `message_group`.
    lacks_column: bool,
    /// Whether `warren_state` exists, which the scripts create last.
    has_state: bool,
}

impl Schema {
    /// Reads the counts of the tables `warren_outbox`, `warren_inbox` and `warren_state`, and of the column.
    const fn of((outbox, inbox, state, column): (i64, i64, i64, i64)) -> Self {
        Self { has_tables: outbox > 0 && inbox > 0, lacks_column: outbox > column, has_state: state > 0 }
    }

    const fn is_current(self) -> bool {
        self.has_tables && !self.lacks_column && self.has_state
    }

    /// The result of creating the tables. Older ones keep working if the upgrade lacks a privilege or times out.
    fn tolerate(self, created: Result<(), sqlx::Error>) -> Result<(), DatabaseError> {
        match created {
            Err(error @ sqlx::Error::Database(_)) if self.has_tables => {
                tracing::warn!(%error, "cannot upgrade the tables: apply the scripts in client/schema");
                Ok(())
            }
            other => Ok(other?),
        }
    }
}

/// The SQL condition for the rows that have a status. An unroutable row has the stored status 0 while it is retried.
fn has_status(status: Status) -> String {
    match status {
        Status::Sending => format!("(status = 0 and coalesce(reason, '') <> '{UNROUTABLE}')"),
        Status::Unroutable => format!("(status = 1 or status = 0 and reason = '{UNROUTABLE}')"),
        Status::GivenUp => "status not in (0, 1)".to_owned(),
    }
}

/// The status of a row with this stored status and reason.
fn status(stored: i16, reason: Option<&str>) -> Status {
    if stored == 0 && reason == Some(UNROUTABLE) { Status::Unroutable } else { Status::of(stored) }
}
