//! The contract between a shard and its node's mover.

use std::sync::Arc;

use serde::{Deserialize, Serialize};
use warren_message::Message;
use warren_queue::Reason;
use warren_replication::exit::Exit;
use warren_types::{Epoch, Offset, QueueId};

/// A message for the mover: a dead letter, a delayed message that is due, or a message whose publisher has requested a
/// notification (`x-notify`). It stays in the queue, unavailable to consumers, until [`super::Input::Transferred`]. A
/// message that is only reported as [`Reason::Waiting`] stays available.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Transfer {
    /// Its offset in the queue.
    pub offset: Offset,
    /// Why it moves.
    pub reason: Reason,
    /// How often it was delivered and returned.
    pub count: u32,
    /// The message.
    pub message: Message,
    /// No message below this offset is left in the queue. Set if all nodes can read envelopes, so that the
    /// mover can give the message an origin by which targets recognize a repeated transfer.
    pub floor: Option<Offset>,
    /// Set if the transfer was deferred before.
    pub resumption: Option<Box<Resumption>>,
}

/// Why a transfer cannot be completed now.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
pub enum Obstacle {
    /// This target queue is full or unavailable.
    Queue(QueueId),
    /// The message has no route, or is too large for a target queue even when that is empty.
    NoRoute,
}

/// The exit of a message that has left its queue for this reason, and goes to no exchange.
#[must_use]
pub const fn exit_of(reason: Reason) -> Exit {
    match reason {
        // No message is settled for `Waiting`.
        Reason::Acknowledged | Reason::Waiting => Exit::Acknowledged,
        Reason::Purged => Exit::Purged,
        Reason::Rejected => Exit::Rejected,
        Reason::Expired => Exit::Expired,
        Reason::MaxLength => Exit::MaxLength,
        Reason::DeliveryLimit => Exit::DeliveryLimit,
        Reason::Due => Exit::Moved,
    }
}

/// How far a deferred transfer has come.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Progress {
    /// The message itself has arrived, and only its publisher's notification is left.
    pub is_notice: bool,
    /// The queues that have confirmed the message or have it in their backlog.
    pub routed: Arc<[QueueId]>,
    /// Why the mover has dropped the message, if its notification is left.
    pub dropped: Option<Exit>,
}

/// A transfer that the mover hands back to its leader.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Deferral {
    /// The message.
    pub offset: Offset,
    /// At least one. The transfer is retried separately for each.
    pub obstacles: Vec<Obstacle>,
    /// Returned in the [`Resumption`].
    pub progress: Progress,
}

/// Where the mover resumes a deferred transfer.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Resumption {
    /// The obstacle that this attempt is for.
    pub obstacle: Obstacle,
    /// As in the [`Deferral`].
    pub progress: Progress,
    /// Whether the transfer has no other obstacle left.
    pub is_last: bool,
}

/// A leader's message to the node's mover, which publishes transferred messages to their exchange.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Transfers {
    /// Transfers these messages. `Settings` bounds their number and size. They are in queue order for each reason.
    Move(Epoch, Vec<Transfer>),
    /// The backlog for this target queue is cleared, so new messages may be published to it again.
    Unblocked(QueueId),
    /// This process no longer leads the queue, so the mover drops its transfers.
    Over,
}
