//! The messages that nodes exchange about a queue. An *entry node* is the node to which a client is connected. It sends
//! publishes, consumer changes and acknowledgements to the queue's leader (§4.8, §6.8). Replication between the leader
//! and its mirrors has its own messages, which use the same links.

mod consumer;
mod fetch;
mod import;
mod named;
mod to_entry;
mod to_leader;

use warren_replication::message::MirrorMessage;
use warren_types::Epoch;

pub use consumer::{
    ClaimedMessage, ConsumerKey, ConsumerSpec, Declined, Flow, ReadFrom, Reading, Share, Standing, StreamFilter,
    Subscriber,
};
pub use fetch::{Bounds, Fetch, Fetched, Isolation, Start, Stored};
pub use import::Import;
pub use named::{Expected, NamedAnswer, NamedRequest, ProducerInfo, TransactionId};
pub use to_entry::{Closing, ConsumeOutcome, Delivery, ToEntry};
pub use to_leader::{ONLY_WAITS, ToLeader};

/// A message about one queue, sent over a peer link.
#[derive(Clone, Debug, PartialEq, Eq, Hash)]
pub enum QueueMessage {
    /// Replication in either direction. The message contains its epoch.
    Mirror(MirrorMessage),
    /// Entry node to leader.
    ToLeader(Epoch, ToLeader),
    /// Leader to entry node.
    ToEntry(Epoch, ToEntry),
}
