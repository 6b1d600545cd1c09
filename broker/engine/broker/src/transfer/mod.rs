//! Moves messages out of their queues: dead letters to the queue's dead-letter exchange, and delayed messages that are
//! due back to the exchange that delayed them. Also publishes the outcome notifications that publishers request.
//!
//! The leaders on this node list the messages to move (`Effects::transfers`), and keep each one until the mover reports
//! that it has arrived. The mover publishes them like any other publisher, with one session for all queues (§4.8). A
//! message has arrived when every queue that it is routed to has confirmed it. So no failure loses a message, but a new
//! leader lists its messages again, and some may then arrive twice.
//!
//! If a target is full or unavailable, the mover reports the transfer as deferred, and the leader retries it later.
//! Messages for other targets are not held up.
//!
//! - `mover.rs`: the transfers in flight; `task.rs`: the task that drives the mover
//! - `death.rs`: the headers of dead letters, and cycle detection
//! - `notice.rs`: outcome notifications
//! - `copy.rs`: stores the messages of an operator's move in their targets
//! - `redrive.rs`: restores a dead letter for its origin; `first_death.rs`: finds that origin
//! - `history.rs`: the replay of recent-history exchanges
//! - `local_channel.rs`: the channel of moves, replays and the broker's own publishes
//!
//! Memory is bounded: leaders limit the number of transfers in flight per queue, and these share their bodies with the
//! log entries.

pub mod copy;
mod death;
pub(crate) mod first_death;
pub mod history;
pub mod local_channel;
mod mover;
mod notice;
mod redrive;
mod task;
#[cfg(test)]
#[allow(clippy::unwrap_used, clippy::expect_used, clippy::panic)]
mod tests;

use tokio::sync::mpsc;
use warren_membership::clock;
use warren_message::{Envelope, History};
use warren_queue::DeadLetter;
use warren_shard::step::{Input, Transfers};
use warren_types::QueueId;

pub use task::run;

/// The transfers that one leader requests.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Moves {
    /// The leader's queue.
    pub queue: QueueId,
    /// The queue's dead-letter exchange and routing key, as the leader knows them.
    pub dead_letter: Option<DeadLetter>,
    /// The messages to move.
    pub transfers: Transfers,
}

/// Passes the transfers of each turn from the shards to the mover, without blocking.
pub type ToMover = mpsc::UnboundedSender<Vec<Moves>>;

/// The results of transfers, for the leaders of their source queues.
pub type Reports = Vec<(QueueId, Input)>;

/// Makes the target store a moved message even if it knows the message's deduplication key, for example from the
/// message's own earlier stay. The source removes the message on the confirm, so a duplicate's confirm would destroy it.
/// Requires storage format 4.
fn exempt_from_deduplication(envelope: &mut Envelope) {
    if envelope.annotations.deduplication_value.is_some() {
        envelope.annotations.sender.history = Some(moved_now());
    }
}

/// The mark of a message that comes from another queue, and counts as stored now (§4.8).
pub(crate) fn moved_now() -> Box<History> {
    Box::new(History { time: clock::wall(), ..History::default() })
}
