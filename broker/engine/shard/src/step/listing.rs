//! The messages of a queue, as operators see them.

use warren_message::Annotation;
use warren_queue_messages::ConsumerKey;
use warren_types::Index;

/// Which messages of a queue are listed. All but `Only` give at most `limit`, beginning with the offset `from`.
#[derive(Clone, Debug, PartialEq, Eq)]
#[allow(missing_docs)]
pub enum Selection {
    /// Messages in any state.
    All { from: u64, limit: usize },
    /// Ready messages.
    Ready { from: u64, limit: usize },
    /// Messages that are delivered and not acknowledged.
    Held { from: u64, limit: usize },
    /// Those of these ascending offsets whose removal is not committed.
    Only(Vec<u64>),
}

/// A message of a queue, without its contents.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Listed {
    /// Its offset.
    pub offset: u64,
    /// Its state.
    pub state: MessageState,
    /// How often it was returned to the queue.
    pub returns: u32,
    /// The annotations that consumers have added.
    pub annotations: Vec<Annotation>,
    /// An entry of the log, at or before the one that holds it.
    pub entry: Index,
}

/// The state of a message on its leader.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum MessageState {
    /// It waits for a consumer.
    Ready,
    /// This consumer or get has it.
    Held(ConsumerKey),
    /// It waits for its delivery time, or for the end of a retry delay.
    Delayed,
    /// It belongs to another site (§4.9).
    Reserved,
    /// It is acknowledged or dead, and its removal is not committed.
    Leaving,
}
