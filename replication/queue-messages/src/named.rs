//! Requests about named consumers, named producers and the bounds of a stream (§4.10). A leader answers each once a
//! corresponding record is committed. Nodes exchange them in postcard's encoding, so variants may only be appended.

use bytes::Bytes;
use serde::{Deserialize, Serialize};
use warren_message::{Part, Producer};
use warren_replication::positions::{Author, StoredPosition};
use warren_replication::producers::Verdict;
use warren_types::Offset;

use crate::fetch::Bounds;
use crate::import::Import;

/// A request. Leaders of releases before storage format 3 do not support these.
#[derive(Clone, Debug, PartialEq, Eq, Hash, Serialize, Deserialize)]
pub enum NamedRequest {
    /// Stores or removes a consumer's position.
    StorePosition {
        /// The consumer.
        name: Bytes,
        /// The condition on the newest position, committed or not.
        expected: Expected,
        /// The next offset to read, and metadata. `None` removes the position.
        position: Option<(Offset, Bytes)>,
    },
    /// Looks up a consumer's position.
    Position(Bytes),
    /// Lists the positions whose names have this prefix.
    Positions(Bytes),
    /// Looks up a producer, or lists all.
    Producers(Option<Bytes>),
    /// Asks for the verdict that a producer's message would get, in order to explain a refusal.
    Judge {
        /// The message's producer.
        producer: Producer,
        /// The number of its offsets.
        span: u32,
        /// Its role, if it is transactional.
        part: Option<Part>,
    },
    /// Begins a transaction in a stream (§4.12).
    Begin(TransactionId),
    /// Asks for the bounds of a stream.
    Bounds,
    /// Removes a stream's messages before this offset, unless the offset is beyond its end.
    Truncate(Offset),
    /// Completes a stream's restore with an encoded [`StreamState`](warren_replication::stream_state::StreamState).
    Restore(Bytes),
    /// Adds deduplication keys from a backup, each with its expiry in milliseconds since 1970. Requires storage format 4.
    RestoreKeys(Vec<(u128, u64)>),
    /// Like `StorePosition`, subject to the author's permissions and quota of names. Requires storage format 4.
    StorePositionAs {
        /// The consumer.
        name: Bytes,
        /// The condition on the newest position that the author's role can see.
        expected: Expected,
        /// The next offset to read, and metadata. `None` removes the position.
        position: Option<(Offset, Bytes)>,
        /// The author of the request.
        author: Author,
    },
    /// Looks up a position, unless a user who may only read has stored it. Requires storage format 4.
    GroupPosition(Bytes),
    /// Asks for the size of the table of positions. Requires storage format 4.
    PositionTotals,
    /// Appends a part of another system's log to a stream. The answer is `Bounds`, or `Conflict` if the stream has other
    /// messages. Requires storage format 4.
    Import(Box<Import>),
    /// Answers a lookup without adding a record to the log. The answer is current only if the sender's catalog was brought
    /// up to date first (§4.10). Requires storage format 4.
    Unlogged(Box<NamedRequest>),
}

/// The condition for storing a position.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash, Serialize, Deserialize)]
pub enum Expected {
    /// No condition.
    Any,
    /// No position has the name.
    Absent,
    /// The position has this offset.
    Offset(Offset),
}

/// Identifies a transaction.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash, Serialize, Deserialize)]
pub struct TransactionId {
    /// The number of a [numbered](Producer::numbered) producer.
    pub producer: u64,
    /// The producer's epoch.
    pub epoch: u64,
    /// Grows with each transaction of the producer, across its epochs.
    pub number: u64,
}

/// The state of a named producer.
#[derive(Clone, Debug, PartialEq, Eq, Hash, Serialize, Deserialize)]
pub struct ProducerInfo {
    /// Its name.
    pub name: Bytes,
    /// Its highest epoch.
    pub epoch: u64,
    /// Its highest sequence number in that epoch. It does not wrap around.
    pub last_sequence: Option<u64>,
    /// The number of its open transaction.
    pub open_transaction: Option<u64>,
    /// The offset of that transaction's first message.
    pub open_since: Option<Offset>,
}

/// The answer to a [`NamedRequest`]. It reflects everything that was committed before the request.
#[derive(Clone, Debug, PartialEq, Eq, Hash, Serialize, Deserialize)]
pub enum NamedAnswer {
    /// The position is committed.
    Stored,
    /// The queue belongs to a standby site, does not use storage format 3 yet, or is not a stream.
    Unsupported,
    /// A name or its metadata is too long, or the queue has too many positions or transactions.
    LimitReached,
    /// The position is not the expected one.
    Conflict,
    /// The positions that were found.
    Positions(#[serde(with = "without_authors")] Vec<(Bytes, StoredPosition)>),
    /// The producers that were found.
    Producers(Vec<ProducerInfo>),
    /// The decision on a message, or on the beginning of a transaction.
    Verdict(Verdict),
    /// The stream's bounds.
    Bounds(Bounds),
    /// The position belongs to a group, and the author may only read.
    Protected,
    /// The size of the table of positions.
    PositionTotals {
        /// Their number.
        count: u64,
        /// The bytes of their metadata.
        bytes: u64,
    },
}

/// The encoding of positions that nodes with storage format 3 expect. Only leaders need the authors.
mod without_authors {
    use serde::{Deserialize, Deserializer, Serializer};

    use super::{Author, Bytes, Offset, StoredPosition};

    pub(super) fn serialize<S: Serializer>(all: &[(Bytes, StoredPosition)], to: S) -> Result<S::Ok, S::Error> {
        to.collect_seq(all.iter().map(|(name, it)| (name, it.offset, &it.metadata, it.time)))
    }

    pub(super) fn deserialize<'de, D: Deserializer<'de>>(from: D) -> Result<Vec<(Bytes, StoredPosition)>, D::Error> {
        let position = |(name, offset, metadata, time)| {
            (name, StoredPosition { offset, metadata, time, author: Author::default() })
        };
        Ok(Vec::<(Bytes, Offset, Bytes, u64)>::deserialize(from)?.into_iter().map(position).collect())
    }
}
