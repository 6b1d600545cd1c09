//! The ways in which a message leaves a queue, or is confirmed without being stored (§5.9). A proposal to settle
//! messages must name one, and the leader counts it.

use std::ops::{Index, IndexMut};

use serde::{Deserialize, Serialize};

use crate::message::SettleReason;

/// Why a message has left its queue, or was not stored again.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Hash, Serialize, Deserialize)]
pub enum Exit {
    /// A consumer acknowledged it.
    Acknowledged,
    /// It was a dead letter, a due delayed message or moved by an operator, and all of its targets have stored it.
    Moved,
    /// A client purged the queue, deleted the message, truncated the stream or cancelled the scheduled message.
    Purged,
    /// It was a copy whose original is gone, or a schedule command that has been carried out.
    Obsolete,
    /// Its time to live, or a stream's maximum age, was over.
    Expired,
    /// The queue or stream exceeded a length limit.
    MaxLength,
    /// It was returned more often than the delivery limit allows.
    DeliveryLimit,
    /// A client rejected it without requeue.
    Rejected,
    /// It was a dead letter or a delayed message, and had no route.
    Unroutable,
    /// It was a dead letter whose only routes formed a cycle without a rejection.
    Cycle,
    /// It was not stored, because its deduplication key was known.
    Duplicate,
    /// It was not stored, because its origin or producer had sent it before (§4.8, §4.10).
    Repeated,
}

impl Exit {
    /// All exits, in the order of declaration.
    pub const ALL: [Self; 12] = [
        Self::Acknowledged,
        Self::Moved,
        Self::Purged,
        Self::Obsolete,
        Self::Expired,
        Self::MaxLength,
        Self::DeliveryLimit,
        Self::Rejected,
        Self::Unroutable,
        Self::Cycle,
        Self::Duplicate,
        Self::Repeated,
    ];

    /// The name in metrics and in the HTTP API.
    #[must_use]
    pub const fn as_str(self) -> &'static str {
        match self {
            Self::Acknowledged => "acknowledged",
            Self::Moved => "moved",
            Self::Purged => "purged",
            Self::Obsolete => "obsolete",
            Self::Expired => "expired",
            Self::MaxLength => "maxlen",
            Self::DeliveryLimit => "delivery_limit",
            Self::Rejected => "rejected",
            Self::Unroutable => "unroutable",
            Self::Cycle => "cycle",
            Self::Duplicate => "duplicate",
            Self::Repeated => "repeated",
        }
    }

    /// Whether a rule or a rejection has dropped the message, so that no consumer processes it.
    #[must_use]
    pub const fn is_discard(self) -> bool {
        !matches!(self, Self::Acknowledged | Self::Moved | Self::Purged | Self::Obsolete | Self::Repeated)
    }

    /// Whether the message had an offset in the queue.
    #[must_use]
    pub const fn was_stored(self) -> bool {
        !matches!(self, Self::Duplicate | Self::Repeated)
    }

    /// The coarser reason that the log's record has room for.
    #[must_use]
    pub const fn in_log(self) -> SettleReason {
        match self {
            Self::Acknowledged => SettleReason::Acked,
            Self::Moved | Self::Unroutable | Self::Cycle => SettleReason::DeadLettered,
            Self::Purged => SettleReason::Purged,
            Self::Expired => SettleReason::Expired,
            Self::Rejected => SettleReason::Rejected,
            Self::Obsolete | Self::MaxLength | Self::DeliveryLimit | Self::Duplicate | Self::Repeated => {
                SettleReason::Dropped
            }
        }
    }
}

/// A number of messages for each [`Exit`].
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Hash, Serialize, Deserialize)]
pub struct Exits([u64; Exit::ALL.len()]);

impl Exits {
    /// All exits with their numbers, including zeros.
    pub fn iter(&self) -> impl Iterator<Item = (Exit, u64)> + use<> {
        Exit::ALL.into_iter().zip(self.0)
    }

    /// The exits that have occurred, with their numbers.
    pub fn taken(&self) -> impl Iterator<Item = (Exit, u64)> + use<> {
        self.iter().filter(|(_, count)| *count > 0)
    }
}

impl Index<Exit> for Exits {
    type Output = u64;

    fn index(&self, exit: Exit) -> &u64 {
        &self.0[exit as usize]
    }
}

impl IndexMut<Exit> for Exits {
    fn index_mut(&mut self, exit: Exit) -> &mut u64 {
        &mut self.0[exit as usize]
    }
}

impl FromIterator<(Exit, u64)> for Exits {
    fn from_iter<T: IntoIterator<Item = (Exit, u64)>>(counts: T) -> Self {
        let mut exits = Self::default();
        counts.into_iter().for_each(|(exit, count)| exits[exit] += count);
        exits
    }
}
