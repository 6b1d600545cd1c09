//! The messages between leader and mirrors (§4, §5). The broker encodes them for the network.

use bytes::Bytes;
use serde::{Deserialize, Serialize};
use warren_types::{Epoch, Index, Position, Version};

/// A message between replicas. `epoch` is the highest epoch that the sender knows. A receiver that knows a higher one
/// replies with [`MirrorMessage::Fenced`] (§5.1).
#[derive(Clone, Debug, PartialEq, Eq, Hash)]
pub enum MirrorMessage {
    /// From leader to mirror: the entries that follow `prev`. An empty append makes the first contact, requests a
    /// reply, or carries a newer commit index.
    Append {
        /// The leader's epoch.
        epoch: Epoch,
        /// The catalog version that the leader has applied, which names the mirror as a replica.
        version: Version,
        /// The entry before the first one sent; the mirror must hold it.
        prev: Position,
        /// The leader's commit index.
        commit: Index,
        /// The last epoch start in the leader's log that is marked unclean, or 0 if there is none
        /// (§5.2).
        unclean: Position,
        /// Whether the leader's process has had all committed entries since it started. If not, its disk may have lost
        /// some (§5.2). `None` from earlier releases.
        proven: Option<bool>,
        /// Encoded entries, without gaps from `prev.index + 1` on. They are stored byte for byte. A merged entry (§3)
        /// may begin earlier.
        entries: Vec<Bytes>,
    },
    /// From leader to mirror: a checkpoint that replaces the mirror's data (§5.3). Only a replica outside the in-sync,
    /// eligible and trailing sets installs it.
    Install {
        /// The leader's epoch.
        epoch: Epoch,
        /// As in `Append`.
        version: Version,
        /// The encoded checkpoint: the state at the base of the leader's log, which continues from
        /// there.
        checkpoint: Bytes,
        /// Set if an unclean election came after the last entry that both logs share. The mirror then drops even
        /// applied entries, and sets them aside (§5.2).
        reset: Option<UncleanReset>,
    },
    /// From mirror to leader: everything up to this index matches the leader's log and survives a
    /// power loss (§1, durable index).
    Durable {
        /// The epoch in which the logs were found to match.
        epoch: Epoch,
        /// The highest catalog version that this replica has received from a leader (§6.6).
        version: Version,
        /// The durable index.
        index: Index,
        /// Whether the entries may be unsynced, and so may be lost if this process crashes (§5.7).
        received: bool,
    },
    /// From mirror to leader: the mirror does not hold `prev`, or keeps entries that conflict with the leader's (§5.2).
    Diverged {
        /// The epoch that the mirror knows.
        epoch: Epoch,
        /// Where the mirror's log ends.
        last: Position,
        /// The index before the first entry that the mirror's log holds.
        base: Index,
        /// The last entry that the mirror knows to be committed; 0 from earlier releases.
        committed: Position,
        /// Whether an unclean election has dropped entries that the mirror has applied, so that it must be rebuilt
        /// (§5.2).
        left_behind: bool,
        /// The first index of each epoch in the mirror's log, oldest first.
        history: Vec<Position>,
    },
    /// To leader or mirror: the sender knows a higher epoch (§5.1).
    Fenced {
        /// The higher epoch.
        epoch: Epoch,
    },
    /// To any replica: a request for entries that the sender can no longer read (§5.4). It needs no epoch, because an
    /// entry is identified by its position.
    Fetch {
        /// The position of the first entry.
        first: Position,
        /// The index of the last entry.
        last: Index,
    },
    /// The reply to `Fetch`.
    Fetched {
        /// Encoded entries, without gaps from the first requested one on.
        entries: Vec<Bytes>,
    },
}

/// The unclean election because of which a mirror drops even applied entries (§5.2).
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub struct UncleanReset {
    /// The last epoch start in the leader's log that is marked unclean.
    pub unclean: Position,
    /// The last entry that both logs share.
    pub common: Index,
}

/// The reason why messages leave the queue permanently (§3, `Settle`).
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Hash, Serialize, Deserialize)]
pub enum SettleReason {
    /// A consumer acknowledged them, or rejected them and they are not dead-lettered.
    Acked,
    /// They have expired.
    Expired,
    /// A length limit was exceeded.
    Dropped,
    /// All dead-letter targets have confirmed them.
    DeadLettered,
    /// `queue.purge`.
    Purged,
    /// A consumer rejected them without requeue. Only an entry node gives this reason. The leader
    /// decides whether the messages are dead-lettered or dropped.
    Rejected,
}
