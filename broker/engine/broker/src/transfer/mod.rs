//! Moves messages out of their queues: dead messages to the queue's dead-letter exchange, and
//! delayed messages that have come due back to the exchange that delayed them. Also tells publishers
//! who want to hear what becomes of their messages.
//!
//! The leaders on this node list the messages to move (`Effects::transfers`) and keep each one
//! until they are told that it has arrived. The mover publishes them like any other publisher, with
//! one session for all queues (§4.8). A message has arrived when every queue that it is routed to
//! has confirmed it. So no failure loses a message, but a new leader lists its messages again, and
//! some may then arrive twice.
//!
//! If a target is full or unavailable, the mover hands the transfer back as deferred, and the leader
//! retries it later. Meanwhile messages for other targets pass.
//!
//! - `mover.rs`: the messages under way; `task.rs`: the task that drives the mover
//! - `death.rs`: the headers of dead messages, and how cycles are found
//! - `notice.rs`: what publishers are told
//!
//! Memory is bounded: leaders limit how many messages of a queue are under way, and these share
//! their bodies with the log entries.

mod death;
mod mover;
mod notice;
mod task;
#[cfg(test)]
#[allow(clippy::unwrap_used, clippy::expect_used, clippy::panic)]
mod tests;

use tokio::sync::mpsc;
use warren_queue::DeadLetter;
use warren_replication::types::QueueId;
use warren_shard::step::{Input, Transfers};

pub use task::run;

/// The messages that one leader wants moved.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Moves {
    /// The leader's queue.
    pub queue: QueueId,
    /// The queue's dead-letter exchange and routing key, as the leader knows them.
    pub dead_letter: Option<DeadLetter>,
    /// The messages to move.
    pub transfers: Transfers,
}

/// Takes the transfers of each turn from the shards, without blocking them.
pub type ToMover = mpsc::UnboundedSender<Vec<Moves>>;

/// The results of transfers, for the leaders of their source queues.
pub type Reports = Vec<(QueueId, Input)>;
