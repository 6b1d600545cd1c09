//! Converts between messages and rows, sends rows, and records the results.

use std::sync::Arc;
use std::time::{Duration, SystemTime};

use futures_util::FutureExt;
use futures_util::future::BoxFuture;
use sha2::{Digest, Sha256};
use tokio::task::unconstrained;
use tokio::time::{Instant, timeout_at};

use super::window::{OVERDUE, Slot};
use super::{Failed, GRACE, MAX_BATCH, Outcome, Row, RowId, Shared, Status, Store, VersionedRow, claimed};
use crate::broker::Deadline;
use crate::message::{Fields, Kind, Message};
use crate::publisher::Origin;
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

/// Why a row was not sent.
#[derive(Debug, thiserror::Error)]
enum RowError {
    #[error("the column properties is invalid: {0}")]
    Properties(serde_json::Error),
    #[error(transparent)]
    Send(SendError),
    #[error("a queue is unavailable")]
    Unavailable,
}

/// A row whose message is in flight to the broker.
pub(super) struct Flight {
    id: RowId,
    attempts: i32,
    slot: Slot,
    /// The broker's count of confirms when the message was sent.
    confirmed_before: u64,
    result: BoxFuture<'static, Result<(), RowError>>,
}

impl<S: Store> Shared<S> {
    /// Keeps the rows that may be sent now. Returns `None` if the database fails.
    pub(super) async fn admit(&self, mut rows: Vec<VersionedRow>) -> Option<Vec<VersionedRow>> {
        rows.retain(|versioned| self.window.admits(&versioned.row));
        if rows.is_empty() {
            return Some(rows);
        }
        self.attempt("cannot claim messages", claimed(&self.store, rows)).await
    }

    /// Starts sending a row. The message gets `group` unless it names one.
    pub(super) async fn begin(&self, versioned: VersionedRow, group: Option<&str>, deadline: Deadline) -> Flight {
        let VersionedRow { id, row } = versioned;
        let slot = self.window.enter(&row);
        let confirmed_before = self.broker.stats().confirmed;
        let result = match message(&row) {
            Ok(message) => {
                let message = match group {
                    Some(group) if message.group_name().is_none() => message.group(group),
                    _ => message,
                };
                let sending = self.broker.begin_measured(&message, deadline, Origin::Outbox).await;
                async move { sending.end().await.map_err(RowError::Send) }.boxed()
            }
            Err(error) => std::future::ready(Err(RowError::Properties(error))).boxed(),
        };
        Flight { id, attempts: row.attempts, slot, confirmed_before, result }
    }

    /// Starts sending rows without a group, in order.
    pub(super) async fn begin_batch(&self, rows: Vec<VersionedRow>, send_timeout: Duration) -> Vec<Flight> {
        let deadline = Deadline::after(send_timeout);
        let mut flights = Vec::with_capacity(rows.len());
        for versioned in rows {
            // The fast path and the relay may both have claimed a row whose grace period is ending.
            if self.window.admits(&versioned.row) {
                flights.push(self.begin(versioned, None, deadline).await);
            }
        }
        flights
    }

    /// Records the outcomes of a batch. Overdue messages do not hold up the others.
    pub(super) async fn finish_batch(self: Arc<Self>, mut flights: Vec<Flight>) {
        while !flights.is_empty() {
            let deadline = Instant::now() + OVERDUE;
            let mut outcomes = Vec::new();
            // Rows stay in the window until they are settled, or the relay would select them again.
            let mut slots = Vec::new();
            for mut flight in std::mem::take(&mut flights) {
                match self.outcome(&mut flight, deadline).await {
                    Some(outcome) => {
                        outcomes.push(outcome);
                        slots.push(flight.slot);
                    }
                    None => flights.push(flight),
                }
            }
            self.settle(&outcomes).await;
        }
    }

    /// Waits for the outcome, which ends the flight. At the deadline, the message becomes overdue instead.
    pub(super) async fn outcome(&self, flight: &mut Flight, deadline: Instant) -> Option<Outcome> {
        // After the deadline, a forced yield to the scheduler would look like a missing confirm.
        let Ok(result) = timeout_at(deadline, unconstrained(&mut flight.result)).await else {
            flight.slot.mark_overdue();
            return None;
        };
        let failed = match result {
            Ok(()) => None,
            Err(error) => Some(self.failed(flight, error)),
        };
        Some(Outcome { id: flight.id.clone(), failed })
    }

    /// Records outcomes in the database. Returns false if that fails; the messages are then sent again with the same ids.
    pub(super) async fn settle(&self, outcomes: &[Outcome]) -> bool {
        let failed: Vec<&Failed> = outcomes.iter().filter_map(|outcome| outcome.failed.as_ref()).collect();
        if let Some(first) = failed.first() {
            tracing::warn!(outbox = self.name, messages = failed.len(), reason = first.reason, "not sent");
        }
        for batch in outcomes.chunks(MAX_BATCH as usize) {
            let record = self.store.record_outcomes(batch);
            if self.attempt("cannot record what was sent, so it is sent again", record).await.is_none() {
                return false;
            }
        }
        true
    }

    /// The update of a row after another failure.
    fn failed(&self, flight: &Flight, error: RowError) -> Failed {
        let error = match error {
            // A nack has no reason. A full queue refuses immediately, and an unavailable one after the broker's timeout.
            RowError::Send(SendError::Refused) if flight.slot.is_overdue() => RowError::Unavailable,
            other => other,
        };
        let is_outage = match &error {
            RowError::Properties(_) => false,
            RowError::Send(error) => error.is_outage(),
            RowError::Unavailable => true,
        };
        if is_outage && self.broker.stats().confirmed == flight.confirmed_before {
            self.give_way();
        }
        // An outage does not count as an attempt.
        let attempts = if is_outage { flight.attempts } else { flight.attempts.saturating_add(1) };
        let status = match error {
            RowError::Properties(_) | RowError::Send(SendError::Message(_)) => Status::GivenUp,
            _ if is_outage || attempts < self.retries.attempts => Status::Sending,
            RowError::Send(SendError::Unroutable) => Status::Unroutable,
            _ => Status::GivenUp,
        };
        let wait = self.retries.backoff.after(if is_outage { 1 } else { attempts.unsigned_abs() });
        Failed { number: flight.id.number, attempts, status, next_attempt: after(wait), reason: error.to_string() }
    }
}
