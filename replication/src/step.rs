//! The inputs and outputs of a replica. Its driver must:
//!
//! 1. Pass all events of a replica from one place, in order.
//! 2. Perform the actions of a step in order. `Write`s must reach the store in that order, and `Event::Persisted` must
//!    be reported in the same order.
//! 3. Send `Event::Persisted` only after the store has fsynced. If [`crate::Replica::counts_received`] is true when the
//!    write is issued, it is enough that the store has accepted the write. If a write fails, the process must exit: a
//!    failed fsync is never retried (§1).
//! 4. Answer every `Read` with `Event::LogRead`. The result may be short or empty.
//! 5. Pass assignments only as `Event::Assigned`, in catalog order.
//! 6. Call [`crate::Replica::seal`] at the end of each turn, and run a turn at the time that [`crate::Replica::due`]
//!    returns.

use std::collections::BTreeSet;
use std::ops::Range;
use std::sync::Arc;

use bytes::Bytes;
use warren_message::{Message, RemoteQueue, Sender};
use warren_types::{Assignment, Boot, Confirm, Damage, Index, LogEnd, Member, NodeId, Offset, Process, Session};

use crate::exit::Exit;
use crate::keys::Key;
use crate::message::MirrorMessage;
use crate::notes::Note;
use crate::room::Room;

/// An input of a replica.
#[derive(Clone, Debug, PartialEq, Eq, Hash)]
pub enum Event {
    /// The applied catalog has a new assignment for the queue.
    Assigned(Arc<Assignment>),
    /// A message from a peer.
    Mirror {
        /// The sender, as identified in the link's handshake.
        from: Process,
        /// The message.
        message: MirrorMessage,
    },
    /// A link to a peer's process came up. Messages sent earlier may have been lost. Only a leader uses this event; it
    /// assumes that a link is up until `LinkDown`.
    LinkUp(Process),
    /// The link to a node broke. This comes before the next `LinkUp` of that node.
    LinkDown(NodeId),
    /// All writes up to and including this ordinal count as durable: they are on disk, or in the
    /// store if that is enough (§5.7). The first `Action::Write` of this replica has ordinal 1.
    Persisted(u64),
    /// The answer to `Action::Read`: entries without gaps, beginning at the requested index.
    LogRead {
        /// The mirror for which the entries were read, or this node itself.
        reader: NodeId,
        /// The first entry's index.
        first: Index,
        /// Encoded entries.
        entries: Vec<Bytes>,
    },
    /// An entry fails its checksum or cannot be read at all (§5.4). This is for reads other than
    /// `Action::Read`.
    Damaged(Index),
    /// Time has passed. Ticks come at least every 100 ms.
    Tick,
    /// The replica has been idle for a while. This optional event lets an empty queue release its log (§3).
    Idle,
}

/// A request to add something to the leader's log. `Replica::seal` turns the proposals of a turn into one entry (§4.1).
#[derive(Clone, Debug, PartialEq, Eq, Hash)]
pub enum Proposal {
    /// Publishes messages of one session, in order (§4.8).
    Publish {
        /// The publisher's session.
        session: Session,
        /// The session's floor: no lower sequence will be resent.
        floor: u64,
        /// The sequence number that precedes the first message.
        prev: u64,
        /// Sequence numbers and messages. A batch occupies one number per message, from the given one on.
        messages: Vec<(u64, Message)>,
        /// The conditions for accepting new messages. With `None`, all are accepted.
        terms: Option<Box<Terms>>,
    },
    /// Like `Publish` without terms, for messages that are encoded already.
    Block(PublishedBlock),
    /// Settles these messages permanently.
    Settle {
        /// Ascending.
        offsets: Vec<Offset>,
        /// The reason.
        exit: Exit,
    },
    /// Settles whole ranges of offsets, however many messages they hold.
    SettleRanges {
        /// Ascending.
        ranges: Vec<Range<u64>>,
        /// The reason.
        exit: Exit,
    },
    /// Returns messages to their places in the queue.
    Return {
        /// Offsets with the new delivery counts.
        offsets: Vec<(Offset, u32)>,
    },
    /// Reserves messages for a site. Once this is committed, only links of that site may get them
    /// (§4.9).
    Reserve {
        /// The site.
        site: Bytes,
        /// In the order of their reservation numbers.
        offsets: Vec<Offset>,
    },
    /// Ends the reservation of these messages.
    Reclaim {
        /// Their offsets.
        offsets: Vec<Offset>,
    },
    /// No message at or above this offset was delivered before this record commits.
    Watermark(Offset),
    /// The session has ended.
    EndSession(Session),
    /// This queue of another site will send nothing more.
    EndOrigin(RemoteQueue),
    /// The next message gets at least this offset. The gap is not recorded in the log until that message is.
    SkipTo(Offset),
    /// Raises the numbers by which other sites deduplicate messages to values derived from the time (§4.8), so that a
    /// cluster that is restored from disk snapshots reuses none of them. It is proposed when an epoch begins.
    NumberByTime {
        /// Whether offsets are raised too, and not only the numbers of reservations.
        offsets: bool,
    },
    /// Records a decision for the next leader.
    Note(Note),
    /// Sets the expiry times of deduplication keys that were copied from another queue, and removes expired keys.
    Keys {
        /// Each key with its expiry time, in milliseconds since 1970.
        keys: Vec<(Key, u64)>,
        /// The maximum number of keys that the queue remembers.
        max_keys: u32,
    },
    /// Writes an entry even if nothing else is proposed. It carries the counters, and its commit shows that
    /// this process still leads.
    Flush,
}

/// Publishes of one session as an entry node has encoded them.
#[derive(Clone, Debug, PartialEq, Eq, Hash, serde::Serialize, serde::Deserialize)]
pub struct PublishedBlock {
    /// The publisher's session.
    pub session: Session,
    /// The session's floor: no lower sequence will be resent.
    pub floor: u64,
    /// The sequence number that precedes the first message.
    pub prev: u64,
    /// One sequence number per message, as ascending inclusive ranges.
    pub runs: Vec<(u64, u64)>,
    /// The messages.
    pub block: warren_message::block::Block,
}

/// The limits and deduplication rules for new messages (§4.8). They do not apply to resent publishes.
#[derive(Clone, Debug, Default, PartialEq, Eq, Hash)]
pub struct Terms {
    /// The room that the queue has. Messages that do not fit are refused.
    pub room: Option<Room>,
    /// For each message, the bytes that it needs of `room`. Empty if no message needs any.
    pub payload_sizes: Vec<u64>,
    /// Whether refused messages are kept in order to be dead-lettered.
    pub keep: bool,
    /// For each message, its deduplication keys with their windows in milliseconds. Empty without deduplication.
    pub keys: Vec<Vec<(Key, u64)>>,
    /// The keys of the messages that are in the queue. If set, a message's first key ignores its window: it marks a
    /// duplicate while it is uncommitted or in this set.
    pub queued: Option<BTreeSet<Key>>,
    /// The maximum number of keys that the queue remembers.
    pub max_keys: u32,
    /// For each message, its origin and its named producer. A message that was accepted before under one of
    /// them is confirmed without being stored again. Empty if no message has either.
    pub senders: Vec<Sender>,
    /// Whether batches are refused, because consumers settle single messages.
    pub refuses_batches: bool,
    /// The positions of the messages that are refused because they belong to another partition (§6.11).
    pub misrouted: BTreeSet<usize>,
    /// The position from which all messages are refused, without being kept.
    pub refused_from: Option<usize>,
    /// The positions of the messages that are confirmed without being stored, because the queue's selector rejects them.
    pub unwanted: BTreeSet<usize>,
    /// Whether the messages are copied from another stream. They keep their offsets and times, unless the log already has
    /// later ones. No other terms apply than `keys`, `max_keys`, `senders` and `unwanted`.
    pub copies_stream: bool,
}

/// An output of a replica.
#[derive(Clone, Debug, PartialEq, Eq, Hash)]
pub enum Action {
    /// A write for the store. Writes are numbered from 1 in the order of their appearance.
    Write(Write),
    /// Send a message to a peer.
    Send {
        /// The peer.
        to: NodeId,
        /// The message.
        message: MirrorMessage,
    },
    /// Read this replica's log. If the reader is this node, the read is for compaction and may have the lowest priority
    /// (§3). Otherwise it is for another replica.
    Read {
        /// The node for which the log is read.
        reader: NodeId,
        /// The index of the first entry.
        first: Index,
        /// The approximate number of bytes to read, but at least one entry.
        max_bytes: usize,
    },
    /// Ask the catalog to change the in-sync set, by compare-and-set on the (epoch, version) of
    /// `from` (§4.3). Repeated until a higher (epoch, version) is applied.
    ProposeIsr {
        /// The assignment on which the change is based.
        from: Arc<Assignment>,
        /// The complete in-sync set wanted.
        isr: BTreeSet<Member>,
        /// The complete trailing set wanted.
        trailing: BTreeSet<Member>,
    },
    /// Report the end of this replica's log to the catalog, so that the replica can be elected although it may lack
    /// committed entries (§6.3). Issued only while the queue has no leader, and repeated until the applied catalog
    /// shows it.
    Offer {
        /// The assignment that leaves the queue without a leader.
        to: Arc<Assignment>,
        /// Where the log ends.
        end: LogEnd,
    },
    /// This process leads the queue from now on, in the assignment's epoch. The queue state is at
    /// the commit index; later entries follow as `Committed`.
    Leading,
    /// This process no longer leads the queue.
    Stepped,
    /// Leader only: an entry is committed. Entries come in log order, each exactly once per epoch.
    /// The queue state already includes the entry.
    Committed(Committed),
    /// Leader only: these publishes were resent, and can be answered immediately (§4.8).
    Repeated {
        /// The publisher's session.
        session: Session,
        /// The publishes whose messages are committed.
        confirmed: Vec<Confirm>,
        /// Sequences that were refused, as inclusive ranges.
        refused: Vec<(u64, u64)>,
    },
    /// Leader only: a publish is missing, so the publisher must resend from that sequence on.
    Again {
        /// The publisher's session.
        session: Session,
        /// The first sequence to resend.
        from: u64,
    },
    /// Report to the catalog that this replica is damaged, or has been repaired (§5.4). Repeated until the applied
    /// catalog shows it.
    Damaged(Option<Damage>),
    /// Ask for another leader, because the disk has stalled or an entry is damaged (§4.6, §5.4). This process no longer
    /// leads. Repeated until a higher epoch is known.
    Resign,
    /// Ask the catalog to elect this replica instead of the leader in this assignment, whose disk may have lost entries
    /// that are here (§5.2). Repeated while the conflict lasts.
    Contest(Arc<Assignment>),
    /// The leader lacks this replica's entries from this index on, and no unclean election explains it (§5.2). The
    /// driver must report this to the operator.
    Conflict(Index, Conflict),
}

/// The outcome of a conflict that the protocol does not explain (§5.2).
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
pub enum Conflict {
    /// The entries are committed, so the leader's disk has lost data. This replica keeps them.
    Kept,
    /// The entries may be committed, but the leader has continued without this replica. They are set aside.
    Overruled,
    /// The entries are committed, and so are the leader's. They are set aside.
    Forked,
}

/// The effects of a committed entry, for deliveries and confirms.
#[derive(Clone, Debug, Default, PartialEq, Eq, Hash)]
pub struct Committed {
    /// The entry's index.
    pub index: Index,
    /// When it was appended ([`crate::record::Entry::time`]).
    pub time: u64,
    /// Whether any of its messages is special ([`warren_message::EncodedEnvelope::is_special`]).
    pub expiring: bool,
    /// The offset of the first new message. The others follow without gaps.
    pub first_offset: Offset,
    /// One weight per new offset; a batch has its weight at its first offset. `record::messages` returns the messages themselves
    /// as slices of the entry.
    pub weights: Vec<u32>,
    /// The encoded entry, if it is still in memory. Otherwise it must be read from the store when
    /// needed. That happens after a restart, or if commits lag by more than `Settings::tail_bytes`.
    pub entry: Option<Bytes>,
    /// The publishes to confirm, by session.
    pub confirmed: Vec<(Session, Vec<Confirm>)>,
    /// The publishes to report as refused: sessions with inclusive ranges of sequences.
    pub refused: Vec<(Session, Vec<(u64, u64)>)>,
    /// The messages settled by this entry, without those that were settled before. They are ranges,
    /// since one entry may settle a million messages.
    pub settled: Vec<Range<u64>>,
    /// The messages returned by this entry, with their delivery counts. Ignored returns are left
    /// out.
    pub returned: Vec<(Offset, u32)>,
    /// Settles and returns that had no effect, because the offset was not live or the count was stale. They must be
    /// reported to the proposer too. The ranges may contain any number of offsets that never existed.
    pub ignored: Vec<Range<u64>>,
    /// The messages reserved by this entry: sites with offsets. Ignored reservations are left out.
    pub reserved: Vec<(Bytes, Vec<u64>)>,
    /// The messages that are no longer reserved, though not settled.
    pub reclaimed: Vec<u64>,
    /// The watermark after this entry.
    pub watermark: Offset,
}

/// One change to a queue's data in the store.
#[derive(Clone, Debug, PartialEq, Eq, Hash)]
pub enum Write {
    /// Store encoded entries, without gaps from `first` on.
    Append {
        /// The index of the first entry.
        first: Index,
        /// Encoded entries.
        entries: Vec<Bytes>,
    },
    /// Drop the entries from an index on (§5.2).
    Truncate {
        /// The first index to drop.
        from: Index,
        /// Whether some of these entries may have been confirmed before an unclean election. They are then set aside
        /// for the operator (§5.2).
        aside: bool,
    },
    /// Drop the whole log and store this checkpoint (§5.3).
    Install {
        /// The encoded checkpoint, after which the log continues.
        checkpoint: Bytes,
        /// The entries from this index on are set aside for the operator (§5.2).
        aside: Option<Index>,
    },
    /// Store the durable epoch (§5.1).
    Epoch(warren_types::Epoch),
    /// Store the process that reports entries as durable on receipt, before they are synced (§5.7). With `None`, the
    /// replica reports only synced entries.
    Received(Option<Boot>),
    /// Replace stored entries by equivalent ones: by compacted entries, without the bodies of
    /// settled messages (§3), or by intact entries instead of damaged ones (§5.4).
    Rewrite {
        /// Ascending.
        entries: Vec<(Index, Bytes)>,
        /// Compaction of the entries from the first to the last of these indices is finished, so
        /// the space of the old ones may be reclaimed.
        over: Option<(Index, Index)>,
    },
    /// Store one merged entry (§3) for these indexes. They are either all in the log, or they follow its last entry. A read
    /// from any of them returns the merged entry, and continues after `last`.
    Merge {
        /// The first index.
        first: Index,
        /// The last index.
        last: Index,
        /// The encoded entry.
        entry: Bytes,
    },
    /// Store a checkpoint, and drop the entries up to and including `release`.
    Checkpoint {
        /// The encoded checkpoint.
        checkpoint: Bytes,
        /// The last index to drop, or `Index(0)` for none.
        release: Index,
    },
}
