//! Requests about named consumers and producers, whose state is committed in a queue's log (§4.10).

use bytes::Bytes;
use serde::{Deserialize, Serialize};
use warren_replication::types::Offset;

/// A request about a name. Leaders of releases before storage format 3 do not know these.
#[derive(Clone, Debug, PartialEq, Eq, Hash, Serialize, Deserialize)]
pub enum NamedRequest {
    /// Stores or removes a consumer's position.
    StorePosition(Bytes, Option<Offset>),
    /// Looks up a consumer's position.
    Position(Bytes),
    /// Looks up a producer.
    Producer(Bytes),
}

/// The answer to a [`NamedRequest`]. It reflects everything that was committed before the request.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash, Serialize, Deserialize)]
pub enum NamedAnswer {
    /// The position is committed.
    Stored,
    /// The position was not stored: the name is too long, the queue has too many, belongs to a standby site,
    /// or does not use storage format 3 yet.
    Refused,
    /// No position or producer has this name.
    Unknown,
    /// The stored position.
    Position(Offset),
    /// The producer's state.
    Producer {
        /// Its highest epoch.
        epoch: u64,
        /// Its highest sequence number in that epoch.
        last_sequence: u64,
    },
}
