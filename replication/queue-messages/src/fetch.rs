//! Fetches: single reads of a stream, for which its leader keeps no state afterwards (§4.13). Nodes exchange them in
//! postcard's encoding, so variants may only be appended.

use serde::{Deserialize, Serialize};
use warren_message::Message;
use warren_types::Offset;

use crate::consumer::StreamFilter;

/// A request for the messages of a stream.
#[derive(Clone, Debug, PartialEq, Eq, Hash, Serialize, Deserialize)]
pub struct Fetch {
    /// Where to begin.
    pub from: Start,
    /// The maximum number of bytes to return. The first message is returned even if it is larger. With 0, no message is
    /// returned.
    pub max_bytes: u32,
    /// How long to wait if there is no message, in milliseconds.
    pub wait_ms: u32,
    /// Which messages of transactions are returned.
    pub isolation: Isolation,
    /// Set to return only the matching messages, and the batches that may contain one.
    pub filter: Option<Box<StreamFilter>>,
}

impl Fetch {
    /// A fetch of up to 1 MiB of visible messages that does not wait.
    #[must_use]
    pub const fn new(from: Start) -> Self {
        Self { from, max_bytes: 1 << 20, wait_ms: 0, isolation: Isolation::Visible, filter: None }
    }
}

/// The start of a fetch. The batch that contains this position is returned in full.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash, Serialize, Deserialize)]
pub enum Start {
    /// The oldest message.
    First,
    /// The newest message that the isolation allows.
    Last,
    /// The position after all messages that the isolation allows.
    Next,
    /// This offset, which must be within the [`Bounds`].
    Offset(Offset),
    /// The first message that was appended at this time or later, in milliseconds since 1970.
    Appended(u64),
    /// The first message whose [`Stored::timestamp`] is at least this.
    Timestamp(u64),
    /// No position. The fetch returns no message, and waits until [`Bounds::version`] differs from this. Requires storage
    /// format 4.
    Change(u64),
}

/// How a fetch treats transactions (§4.12).
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash, Serialize, Deserialize)]
pub enum Isolation {
    /// All messages and markers.
    Uncommitted,
    /// All messages and markers before the stable offset. The reader must drop those of [`Fetched::aborted`].
    Committed,
    /// The messages before the stable offset, without markers and aborted messages.
    Visible,
}

/// The committed extent of a stream.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Hash, Serialize, Deserialize)]
pub struct Bounds {
    /// The oldest offset that is retained.
    pub first: Offset,
    /// The first offset of an open transaction, or else `end`.
    pub stable: Offset,
    /// The offset of the next message.
    pub end: Offset,
    /// No message has a higher [`Stored::timestamp`].
    pub max_timestamp: u64,
}

impl Bounds {
    /// The offset up to which a fetch with this isolation reads.
    #[must_use]
    pub fn limit(&self, isolation: Isolation) -> Offset {
        if isolation == Isolation::Uncommitted { self.end } else { self.stable }
    }

    /// A number that changes with any of the offsets, because they only grow.
    #[must_use]
    pub const fn version(&self) -> u64 {
        self.first.0.wrapping_add(self.stable.0).wrapping_add(self.end.0)
    }
}

/// A message or batch in a stream.
#[derive(Clone, Debug, PartialEq, Eq, Hash, Serialize, Deserialize)]
pub struct Stored {
    /// Its first offset.
    pub offset: Offset,
    /// When it was appended, in milliseconds since 1970.
    pub time: u64,
    /// Slices of its log entry.
    pub message: Message,
}

impl Stored {
    /// The offset after its last message.
    #[must_use]
    pub fn end(&self) -> Offset {
        Offset(self.offset.0 + self.message.span())
    }

    /// The highest timestamp that its producer gave it, or else the time at which it was appended.
    #[must_use]
    pub fn timestamp(&self) -> u64 {
        self.message.envelope.max_timestamp().unwrap_or(self.time)
    }
}

/// The answer to a [`Fetch`].
#[derive(Clone, Debug, Default, PartialEq, Eq, Hash, Serialize, Deserialize)]
pub struct Fetched {
    /// By ascending offset.
    pub messages: Vec<Stored>,
    /// Where the next fetch continues. It may advance without messages.
    pub next: Offset,
    /// The stream's bounds at the time of the answer.
    pub bounds: Bounds,
    /// With [`Isolation::Committed`]: the producer and first offset of each aborted transaction among the messages.
    pub aborted: Vec<(u64, Offset)>,
}
