//! Which returns of a message count as failed deliveries, and which are delayed.

use serde::{Deserialize, Serialize};

use crate::rules::Rules;

/// How a queue judges the returns of its messages.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub enum Returns {
    /// Every return is a failed delivery, and those that a client requests are delayed.
    #[default]
    AllFail,
    /// As in a quorum queue of RabbitMQ 4.3, an excused return does not count towards the delivery limit.
    Excusable {
        /// Whether failed deliveries are delayed.
        delays_failed: bool,
        /// Whether the excused returns of clients are delayed.
        delays_excused: bool,
    },
}

/// Why a message returns to its queue.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
pub enum Cause {
    /// The channel that held it was closed, or has given up all its messages.
    Abandoned,
    /// The broker has taken it back, or its holder's node has failed.
    Revoked,
    /// A client has requeued it and reported a failure, as with `basic.reject`.
    Failed,
    /// A client has requeued it without reporting a failure, as with `basic.nack`.
    Requeued,
}

impl Cause {
    /// The cause with these properties.
    #[must_use]
    pub const fn new(is_by_client: bool, is_excusable: bool) -> Self {
        match (is_by_client, is_excusable) {
            (false, false) => Self::Abandoned,
            (false, true) => Self::Revoked,
            (true, false) => Self::Failed,
            (true, true) => Self::Requeued,
        }
    }

    /// Whether a client has requested the return.
    #[must_use]
    pub const fn is_by_client(self) -> bool {
        matches!(self, Self::Failed | Self::Requeued)
    }

    /// Whether the return is no evidence against the message.
    #[must_use]
    pub const fn is_excusable(self) -> bool {
        matches!(self, Self::Revoked | Self::Requeued)
    }
}

impl Rules {
    /// Whether the queue behaves like a quorum queue of RabbitMQ 4.3.
    #[must_use]
    pub fn follows_4_3(&self) -> bool {
        self.returns != Returns::AllFail
    }

    /// Whether such a return does not count as a failed delivery.
    #[must_use]
    pub fn excuses(&self, cause: Cause) -> bool {
        cause.is_excusable() && self.follows_4_3()
    }

    /// The delay of a returned message in milliseconds, if it has one. `failures` includes this return if it is one.
    #[must_use]
    pub fn retry_delay(&self, cause: Cause, failures: u32) -> Option<u64> {
        let is_delayed = match (self.returns, cause) {
            (Returns::AllFail, cause) => cause.is_by_client(),
            (Returns::Excusable { .. }, Cause::Revoked) => false,
            (Returns::Excusable { delays_failed, .. }, Cause::Abandoned | Cause::Failed) => delays_failed,
            (Returns::Excusable { delays_excused, .. }, Cause::Requeued) => delays_excused,
        };
        self.retry.filter(|_| is_delayed).map(|retry| retry.pause(failures.max(1)))
    }
}
