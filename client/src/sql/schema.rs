//! Examines the tables that a database has.

use super::Dialect;
use super::answer::{Answer, Record};
use crate::outbox::{DatabaseError, UnsafeSetup, in_time};

/// The columns that the outbox has in every release.
const REQUIRED: [&str; 10] = [
    "number",
    "outbox",
    "exchange",
    "routing_key",
    "properties",
    "body",
    "status",
    "attempts",
    "next_attempt",
    "reason",
];

/// Which tables a database has.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) struct Schema {
    /// Whether the outbox and the inbox exist.
    has_tables: bool,
    /// Whether the outbox exists without the column `message_group`.
    pub(super) lacks_column: bool,
    /// Whether `warren_state` exists, which the scripts create last.
    has_state: bool,
    /// Whether PostgreSQL's trigger is that of 0.5.0.
    has_old_trigger: bool,
}

impl Schema {
    pub(super) async fn read<D: Dialect>(database: &D) -> Result<Self, DatabaseError> {
        in_time(database.run(D::SCHEMA.to_owned())).await.map(Self::of)
    }

    /// Reads the answer to [`Dialect::SCHEMA`].
    pub(super) fn of(answer: Answer) -> Self {
        let mut counts = answer.first();
        let has_outbox = counts.integer() > 0;
        let has_inbox = counts.integer() > 0;
        let has_state = counts.integer() > 0;
        let has_column = counts.integer() > 0;
        let has_old_trigger = counts.integer() > 0;
        Self {
            has_tables: has_outbox && has_inbox,
            lacks_column: has_outbox && !has_column,
            has_state,
            has_old_trigger,
        }
    }

    pub(super) const fn has_groups(self) -> bool {
        self.has_tables && !self.lacks_column && self.has_state
    }

    pub(super) const fn is_current(self) -> bool {
        self.has_groups() && !self.has_old_trigger
    }

    /// Runs the scripts if necessary. Older tables keep working if the upgrade lacks a privilege or waits for a lock.
    pub(super) async fn upgrade(
        self,
        scripts: impl Future<Output = Result<(), sqlx::Error>>,
    ) -> Result<(), DatabaseError> {
        /// An upgrade may have to index a backlog.
        const TIMEOUT: std::time::Duration = std::time::Duration::from_secs(300);
        // Even `create … if not exists` needs a privilege that applications may lack. It also waits for all open
        // writers, and blocks new ones meanwhile.
        if self.is_current() {
            return Ok(());
        }
        let upgraded = tokio::time::timeout(TIMEOUT, scripts).await;
        match upgraded.map_err(|_| "creating the tables has timed out: apply the scripts in client/schema")? {
            Err(error @ sqlx::Error::Database(_)) if self.has_tables => {
                tracing::warn!(%error, "cannot upgrade the tables: apply the scripts in client/schema");
                Ok(())
            }
            other => Ok(other?),
        }
    }
}

/// Rejects an outbox table whose rows would never be sent. `columns` is the answer to [`Dialect::COLUMNS`].
pub(super) fn check_columns(columns: Answer) -> Result<(), UnsafeSetup> {
    let columns = columns.map(|column: &mut Record| (column.text().to_lowercase(), column.integer() == 1));
    for required in REQUIRED {
        let cause = match columns.iter().find(|(name, _)| name == required) {
            None => format!("warren_outbox has no column {required}"),
            Some((_, true)) if required == "status" => "warren_outbox.status defaults to null instead of 0".to_owned(),
            Some(_) => continue,
        };
        return Err(UnsafeSetup::new(cause, "define the column as in client/schema"));
    }
    Ok(())
}
