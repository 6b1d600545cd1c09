//! Messages that wait in delayed-message exchanges, and dead letters that go back.

use std::collections::BTreeMap;

use serde::{Deserialize, Serialize};

/// `GET /api/exchanges/{vhost}/{name}/scheduled`: some of the messages that wait, by the time at
/// which they are due.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct ScheduledPage {
    /// The messages.
    pub messages: Vec<ScheduledRow>,
    /// The value of `after` for the next page; absent on the last one.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub next: Option<String>,
}

/// A message that waits.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct ScheduledRow {
    /// Its `message-id`. Without one it cannot be cancelled or moved.
    pub id: Option<String>,
    /// When it is due: milliseconds since 1970.
    pub due: u64,
    /// Its routing key.
    pub routing_key: String,
    /// The bytes of its body.
    pub payload_bytes: u64,
}

/// `PUT /api/exchanges/{vhost}/{name}/scheduled/{id}`: the new time of a message, in one of two ways.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Rescheduling {
    /// Milliseconds from now.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub delay: Option<u64>,
    /// Milliseconds since 1970.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub at: Option<u64>,
}

/// `POST /api/queues/{vhost}/{name}/redrive`: which messages go where.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct RedriveOrder {
    /// The queue that gets them; absent: each goes back to where it died first.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub to: Option<String>,
    /// The maximum number of messages; all if absent.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub count: Option<u64>,
}

/// The answer to it, and to `POST /api/queues/{vhost}/{name}/move`.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct RedriveRow {
    /// Messages that were moved.
    pub moved: u64,
    /// Messages that stay, by reason.
    pub left: BTreeMap<String, u64>,
    /// Messages that this request had no time for. After a failure it is 0, and `left` counts them.
    pub more: u64,
}
