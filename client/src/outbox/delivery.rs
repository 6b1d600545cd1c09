//! Converts between messages and rows, sends rows, and records the results.

use std::sync::atomic::Ordering::Relaxed;
use std::time::{Duration, SystemTime};

use sha2::{Digest, Sha256};

use super::{Failed, GRACE, Row, Shared, Status, Store};
use crate::broker::Batch;
use crate::message::{Fields, Kind, Message};
use crate::{MessageError, SendError};

/// The size of the column `message_group` in bytes.
const MAX_GROUP: usize = 255;

pub(super) fn row(message: &Message) -> Result<Row, MessageError> {
    Ok(Row {
        number: 0,
        exchange: message.exchange.clone(),
        routing_key: message.routing_key.clone(),
        properties: serde_json::to_string(&message.fields)?,
        body: message.body.clone(),
        attempts: 0,
        status: Status::Sending,
        next_attempt: after(GRACE),
        reason: None,
    })
}

fn message(row: &Row) -> Result<Message, serde_json::Error> {
    let mut properties: serde_json::Map<_, _> = serde_json::from_str(&row.properties)?;
    properties.retain(|_, value| !value.is_null());
    Ok(Message {
        exchange: row.exchange.clone(),
        routing_key: row.routing_key.clone(),
        kind: Kind::Confirmed,
        fields: serde_json::from_value::<Fields>(properties.into())?,
        body: row.body.clone(),
    })
}

/// The value of the column `message_group`. A name that not every database can store is replaced by its hash.
pub(super) fn group(message: &Message) -> Option<String> {
    let name = message.group_name()?;
    Some(if name.len() > MAX_GROUP || name.contains('\0') { format!("{:x}", Sha256::digest(name)) } else { name })
}

/// The current time plus `wait`, in milliseconds since 1970.
pub(crate) fn after(wait: Duration) -> i64 {
    let time = SystemTime::now().duration_since(SystemTime::UNIX_EPOCH).unwrap_or_default() + wait;
    i64::try_from(time.as_millis()).unwrap_or(i64::MAX)
}

/// Messages in flight to the broker, with the numbers and attempt counts of their rows.
pub(super) struct InFlightBatch {
    rows: Vec<(i64, i32)>,
    batch: Batch,
    /// The rows that could not be converted to messages.
    failed: Vec<Failed>,
}

/// The results of sending rows.
#[derive(Debug, Default)]
pub(super) struct Results {
    pub(super) confirmed: Vec<i64>,
    pub(super) failed: Vec<Failed>,
}

impl Results {
    pub(super) fn append(&mut self, mut other: Self) {
        self.confirmed.append(&mut other.confirmed);
        self.failed.append(&mut other.failed);
    }
}

impl<S: Store> Shared<S> {
    /// Starts sending messages as one batch, in order. They get `group` unless they name one.
    pub(super) async fn begin(&self, rows: &[Row], group: Option<&str>, send_timeout: Duration) -> InFlightBatch {
        let (mut sent, mut messages, mut failed) = (Vec::new(), Vec::new(), Vec::new());
        for row in rows {
            match message(row) {
                Ok(message) => {
                    sent.push((row.number, row.attempts));
                    messages.push(match group {
                        Some(group) if message.group_name().is_none() => message.group(group),
                        _ => message,
                    });
                }
                Err(error) => failed.push(Failed {
                    number: row.number,
                    attempts: row.attempts.saturating_add(1),
                    status: Status::GivenUp,
                    next_attempt: 0,
                    reason: format!("the column properties is invalid: {error}"),
                }),
            }
        }
        InFlightBatch { rows: sent, batch: self.broker.begin_all(messages, send_timeout).await, failed }
    }

    /// Waits for the confirms.
    pub(super) async fn end(&self, InFlightBatch { rows, batch, failed }: InFlightBatch) -> Results {
        let mut results = Results { confirmed: Vec::with_capacity(rows.len()), failed };
        for ((number, attempts), result) in rows.into_iter().zip(batch.end().await) {
            self.is_cut_off.store(result.as_ref().is_err_and(SendError::is_outage), Relaxed);
            match result {
                Ok(()) => results.confirmed.push(number),
                Err(error) => results.failed.push(self.failed(number, attempts, &error)),
            }
        }
        results
    }

    /// Records results in the database. Returns false if that fails; the messages are then sent again with the same ids.
    pub(super) async fn settle(&self, Results { confirmed, failed }: Results) -> bool {
        if let Some(first) = failed.first() {
            tracing::warn!(outbox = self.name, messages = failed.len(), reason = first.reason, "not sent");
        }
        let settled = self.store.settle(&confirmed, &failed).await;
        self.note("cannot record what was sent, so it is sent again", settled).is_some()
    }

    /// The update of a row after another failure.
    fn failed(&self, number: i64, before: i32, error: &SendError) -> Failed {
        // An outage of the broker does not count as an attempt.
        let is_outage = error.is_outage();
        let attempts = before.saturating_add(i32::from(!is_outage));
        let status = match error {
            SendError::Message(_) => Status::GivenUp,
            _ if is_outage || attempts < self.retries.attempts => Status::Sending,
            SendError::Unroutable => Status::Unroutable,
            _ => Status::GivenUp,
        };
        let wait = self.retries.backoff.after(if is_outage { 1 } else { attempts.unsigned_abs() });
        Failed { number, attempts, status, next_attempt: after(wait), reason: error.to_string() }
    }
}
