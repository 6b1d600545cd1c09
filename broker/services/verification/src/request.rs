//! The requests to a replica's node. Each is independent of the others, so the node keeps no state for a comparison.

use serde::{Deserialize, Serialize};
use warren_broker::storage::integrity::{EntryPage, Inspector, StateReport};
use warren_broker::storage::offloaded::OffloadedError;
use warren_types::{Index, Position, QueueId};

/// A request about one replica.
#[derive(Clone, Copy, Debug, Serialize, Deserialize)]
#[serde(rename_all = "kebab-case")]
pub enum Request {
    /// See [`Inspector::state`].
    State {
        /// The queue.
        queue: QueueId,
        /// The entry after which the state is wanted; by default the replica's commit index.
        at: Option<Position>,
    },
    /// See [`Inspector::entries`].
    Entries {
        /// The queue.
        queue: QueueId,
        /// The first index.
        first: Index,
        /// The last index.
        last: Index,
        /// Whether each message gets a digest.
        with_messages: bool,
    },
    /// See [`Inspector::offloaded`].
    Offloaded {
        /// The queue.
        queue: QueueId,
        /// The first index.
        first: Index,
    },
}

/// The reply to a [`Request`].
#[derive(Clone, Debug, Serialize, Deserialize)]
#[serde(rename_all = "kebab-case")]
pub enum Reply {
    /// The reply to [`Request::State`].
    State(StateReport),
    /// The reply to [`Request::Entries`] and [`Request::Offloaded`].
    Entries(EntryPage),
    /// The node has no replica of the queue.
    NoReplica,
    /// The node cannot read the replica, for this reason.
    Failed(String),
    /// An offloaded entry is missing or damaged, as described.
    Lost(String),
}

/// The replicas on this node.
pub trait LocalReplicas: Send + Sync {
    /// Answers a request. Blocks on the disk or the bucket.
    fn inspect(&self, request: Request) -> Reply;
}

impl LocalReplicas for Inspector {
    fn inspect(&self, request: Request) -> Reply {
        let reply = match request {
            Request::State { queue, at } => self.state(queue, at).map(|report| report.map(Reply::State)),
            Request::Entries { queue, first, last, with_messages } => {
                self.entries(queue, first..=last, with_messages).map(|page| page.map(Reply::Entries))
            }
            Request::Offloaded { queue, first } => match self.offloaded(queue, first) {
                Ok(page) => Ok(page.map(Reply::Entries)),
                Err(error @ OffloadedError::Lost(..)) => return Reply::Lost(error.to_string()),
                Err(error) => return Reply::Failed(error.to_string()),
            },
        };
        reply.map_or_else(|error| Reply::Failed(error.to_string()), |reply| reply.unwrap_or(Reply::NoReplica))
    }
}
