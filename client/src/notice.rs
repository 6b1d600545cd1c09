//! Notices, with which the broker reports the outcome of a message after the confirm. They require Warren;
//! docs/applications/delivery.md describes the headers.

use std::time::Duration;

use crate::message::{Delivery, Message, millis};

const NOTIFY: &str = "x-notify";
const CHECK_AFTER: &str = "x-check-after";

/// The outcome of a message in a queue.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
#[non_exhaustive]
pub enum Outcome {
    /// A consumer has acknowledged it.
    Acknowledged,
    /// A consumer has rejected it.
    Rejected,
    /// It expired before it was consumed.
    Expired,
    /// The queue exceeded its length limit, or the message exceeded its delivery limit.
    Dropped,
    /// The queue was purged.
    Purged,
    /// It is still in the queue after the time set with [`Message::check_after`]. Another notice follows when it leaves
    /// the queue.
    Waiting,
}

/// The broker's report on the outcome of a message. The same notice may be delivered twice.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Notice {
    /// The message's id.
    pub message_id: String,
    /// The message's outcome.
    pub outcome: Outcome,
    /// The queue that held the message. A message that reaches several queues causes a notice from each.
    pub queue: String,
}

impl Message {
    /// Requests a [`Notice`] in `queue` when the message is acknowledged, or leaves its queue for another reason. Read
    /// it with [`Delivery::notice`]. This requires Warren.
    #[must_use]
    pub fn notify(self, queue: impl Into<String>) -> Self {
        self.header(NOTIFY, queue.into())
    }

    /// Like [`notify`](Self::notify), with an additional notice if the message is still in its queue after `time`.
    #[must_use]
    pub fn check_after(self, time: Duration, queue: impl Into<String>) -> Self {
        self.notify(queue).header(CHECK_AFTER, millis(time))
    }
}

impl Delivery {
    /// Parses this delivery as a notice. Returns `None` if it is not one.
    #[must_use]
    pub fn notice(&self) -> Option<Notice> {
        let outcome = match self.header("x-outcome")?.as_str()? {
            "acknowledged" => Outcome::Acknowledged,
            "rejected" => Outcome::Rejected,
            "expired" => Outcome::Expired,
            "dropped" => Outcome::Dropped,
            "purged" => Outcome::Purged,
            "waiting" => Outcome::Waiting,
            _ => return None,
        };
        let queue = self.header("x-queue")?.as_str()?.to_owned();
        Some(Notice { message_id: self.correlation_id().unwrap_or_default().to_owned(), outcome, queue })
    }
}
