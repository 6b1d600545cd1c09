//! What nodes send each other about a queue. An entry node is where a client is connected;
//! it talks to the queue's leader about publishes, consumers and acknowledgements (§4.8, §6.8).
//! Replication between leader and mirrors has messages of its own, which travel with these.

mod consumer;
mod fetch;
mod named;
mod to_entry;
mod to_leader;

use warren_replication::message::MirrorMessage;
use warren_replication::types::Epoch;

pub use consumer::{
    ConsumerKey, ConsumerSpec, Flow, Held, ReadFrom, Reading, Share, Standing, StreamFilter, Subscriber,
};
pub use fetch::{Bounds, Fetch, Fetched, Isolation, Start, Stored};
pub use named::{Expected, NamedAnswer, NamedRequest, ProducerInfo, TransactionId};
pub use to_entry::{Closing, ConsumeOutcome, Delivery, ToEntry};
pub use to_leader::{ONLY_WAITS, ToLeader};

/// One message about one queue, as it travels in a peer link's turn.
#[derive(Clone, Debug, PartialEq, Eq, Hash)]
pub enum QueueMessage {
    /// Replication, either way; the epoch is inside.
    Mirror(MirrorMessage),
    /// Entry node to leader.
    ToLeader(Epoch, ToLeader),
    /// Leader to entry node.
    ToEntry(Epoch, ToEntry),
}
