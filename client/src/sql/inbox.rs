//! The inbox store, and the store for prepared messages, of all SQL databases. An attempt's record is a row of the inbox.

use sha2::{Digest, Sha256};

use super::answer::Record;
use super::{Dialect, PAGE};
use crate::outbox::{DatabaseError, Store as _, in_time};
use crate::{inbox, prepared};

/// The consumer and the fingerprints in the records of attempts.
const ATTEMPTS: &str = "warren.prepared";
const COMMITTED: &[u8] = &[1];
const TOMBSTONE: &[u8] = &[0];

/// The statements of [`Dialect::insert_id`].
#[cfg(any(feature = "postgres", feature = "sqlite"))]
pub(super) const INSERT_ID: &str = "insert into warren_inbox (consumer, message_id, fingerprint, received) \
                                    values ($1, $2, $3, $4) on conflict do nothing";
#[cfg(any(feature = "postgres", feature = "sqlite"))]
pub(super) const FINGERPRINT: &str = "select fingerprint from warren_inbox where consumer = $1 and message_id = $2";

impl<D: Dialect> inbox::Store for D {
    type Connection = <D as Dialect>::Connection;

    async fn create(&self) -> Result<(), DatabaseError> {
        self.create_tables().await
    }

    async fn admit(
        &self,
        connection: &mut <D as Dialect>::Connection,
        consumer: &str,
        id: &str,
        fingerprint: &[u8],
        now: i64,
    ) -> Result<Option<Vec<u8>>, DatabaseError> {
        D::insert_id(connection, consumer, id, fingerprint, now).await
    }

    async fn forget(&self, consumer: &str, before: i64) -> Result<u64, DatabaseError> {
        let is_old = format!("consumer = {} and received < {before}", D::text(consumer));
        let mut forgotten = 0;
        loop {
            let page = format!("select message_id from warren_inbox where {is_old} order by received limit {PAGE}");
            let ids = in_time(self.run(page)).await?.map(|id| D::text(id.bytes()));
            if ids.is_empty() {
                return Ok(forgotten);
            }
            let delete = D::delete_by_key("warren_inbox", "message_id", &ids);
            match in_time(self.run(format!("{delete} and {is_old}"))).await?.changed {
                // Another process is doing the same.
                0 => return Ok(forgotten),
                deleted => forgotten += deleted,
            }
        }
    }

    async fn consumers(&self) -> Result<Vec<String>, DatabaseError> {
        let mut consumers = Vec::new();
        let mut condition = String::new();
        // One index lookup per consumer, where `distinct` would read every row.
        loop {
            let next = format!("select consumer from warren_inbox {condition} order by consumer limit 1");
            let Some(name) = in_time(self.run(next)).await?.map(Record::bytes).pop() else { return Ok(consumers) };
            let following = format!("where consumer > {}", D::text(&name));
            // SQLite sorts a name that was stored as a blob after every text.
            if following == condition {
                return Ok(consumers);
            }
            condition = following;
            if let Ok(name) = String::from_utf8(name)
                && name != ATTEMPTS
            {
                consumers.push(name);
            }
        }
    }
}

fn is_attempt<D: Dialect>(attempt: &str) -> String {
    format!("consumer = '{ATTEMPTS}' and message_id = {}", D::text(attempt))
}

impl<D: Dialect> prepared::Store for D {
    type Connection = <D as Dialect>::Connection;

    async fn identify(&self) -> Result<String, DatabaseError> {
        self.create_tables().await?;
        // A copy of the database inherits this row, but looks for another.
        let location = in_time(self.run(D::LOCATION.to_owned())).await?.first().bytes();
        let name = format!("database:{:x}", Sha256::digest(location));
        loop {
            if let Some(id) = in_time(self.state(&name)).await? {
                return Ok(id);
            }
            in_time(self.replace_state(&name, None, &uuid::Uuid::now_v7().to_string())).await?;
        }
    }

    async fn record(
        &self,
        connection: &mut <D as Dialect>::Connection,
        attempt: &str,
        now: i64,
    ) -> Result<(), DatabaseError> {
        D::insert_id(connection, ATTEMPTS, attempt, COMMITTED, now).await.map(drop)
    }

    async fn has_record(&self, attempt: &str) -> Result<bool, DatabaseError> {
        let found =
            self.run(format!("select fingerprint from warren_inbox where {}", is_attempt::<D>(attempt))).await?;
        Ok(found.first().bytes() == COMMITTED)
    }

    async fn has_committed(&self, attempt: &str, now: i64) -> Result<bool, DatabaseError> {
        // A record can be visible before it is on disk. The update flushes it.
        let sql = format!(
            "insert into warren_inbox (consumer, message_id, fingerprint, received) \
             values ('{ATTEMPTS}', {id}, {tombstone}, {now}) {skip_duplicate}; \
             update warren_inbox set received = received + 1 where {is_attempt}; \
             select fingerprint from warren_inbox where {is_attempt}",
            id = D::text(attempt),
            tombstone = D::binary(TOMBSTONE),
            skip_duplicate = D::SKIP_DUPLICATE,
            is_attempt = is_attempt::<D>(attempt),
        );
        Ok(self.run_durably(sql).await?.first().bytes() == COMMITTED)
    }

    async fn forget_attempts(&self, before: i64) -> Result<(), DatabaseError> {
        inbox::Store::forget(self, ATTEMPTS, before).await.map(drop)
    }
}
