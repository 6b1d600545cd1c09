//! The inputs of a shard, and the effects of its turns.

mod alarm;
mod archive;
mod channel;
mod job;
mod listing;
mod memory;

pub use job::Job;
mod status;
mod transfer;

use std::collections::{BTreeMap, BTreeSet};
use std::ops::Range;
use std::sync::Arc;

use bytes::Bytes;
use serde::{Deserialize, Serialize};
use warren_queue::{Reason, Rules};
use warren_queue_messages::{ConsumerKey, QueueMessage};
use warren_replication::archive::{Change, Run};
use warren_replication::exit::Exit;
use warren_replication::message::SettleReason;
use warren_replication::step::Write;
use warren_types::lease::LeaseExtension;
use warren_types::{
    Assignment, Boot, Damage, Epoch, Index, LogEnd, Member, Moment, NodeId, Offset, Position, Process, QueueId, Session,
};

use crate::message_index::IndexRequest;
use crate::standby::Update;
pub use alarm::{AlarmKind, IncidentKind};
pub use archive::{ArchiveProgress, ArchiveStatus};
pub use channel::{Local, Refusal, ToChannel};
pub use listing::{Listed, MessageState, Selection};
pub use memory::{MemoryUse, Outlet};
pub use status::{
    BacklogStatus, GroupBlocker, GroupWait, Holdups, Lagging, Pin, PinCause, QueueStatus, SiteStatus, SoleConsumer,
    Tables, Totals,
};
pub use transfer::{Deferral, Obstacle, Progress, Resumption, Transfer, Transfers, exit_of};
pub use warren_queue::{GroupSummary, TopGroups};

/// The part of a queue's entry in the applied catalog that a shard needs.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct QueueInfo {
    /// Which queue.
    pub queue: QueueId,
    /// Its leader, in-sync set and replicas.
    pub assignment: Arc<Assignment>,
    /// The node to which its leader is to hand it over (§6.5).
    pub handover: Option<NodeId>,
    /// The mirrors that must stay out of its in-sync set (§6.13).
    pub avoided: Vec<Process>,
    /// The number of in-sync members that it keeps even if they are slow (§6.13).
    pub bypass_floor: u32,
    /// Takeovers after which messages may be missing, by the epoch that each began, with the
    /// members that had the whole log before (§6.3).
    pub witnesses: BTreeMap<Epoch, BTreeSet<Member>>,
    /// Notes of recipients from another generation are void (§6.7).
    pub generation: u32,
    /// Whether the queue is deleted when its last consumer is gone.
    pub auto_delete: bool,
    /// Limits, priorities, expiry and the like.
    pub rules: Arc<Rules>,
}

/// An input of a shard.
#[derive(Clone, Debug)]
pub enum Input {
    /// A request of a channel of this node.
    Local(QueueId, Local),
    /// One turn's messages from a peer, in order.
    Peer {
        /// The sender, as given in the link's handshake.
        from: Process,
        /// Grouped by queue.
        messages: Vec<(QueueId, QueueMessage)>,
    },
    /// The link to this peer's process is up, in both directions. Messages sent before may be lost.
    /// If any may have been lost on a link, both ends get `LinkDown` and then `LinkUp`, and nothing
    /// that one end sent before its own `LinkUp` arrives after the other end's.
    LinkUp(Process),
    /// The link to a peer broke. Nothing sent over it arrives after this.
    LinkDown(NodeId),
    /// The link to that node has room, so more queues may start to use it (`Shard::greeting`).
    Greet(NodeId),
    /// The store has synced all writes to disk, up to the effects with this ticket.
    Persisted(u64),
    /// The store has accepted these writes without a sync, which is enough for memory plans (§5.7).
    Taken(u64),
    /// Like [`Input::Persisted`], but the store is still busy with the writes of these queues.
    PersistedExcept(u64, Vec<QueueId>),
    /// The same for [`Input::Taken`].
    TakenExcept(u64, Vec<QueueId>),
    /// These [`Transfer`]s are done: all target queues have confirmed the messages, or the mover has dropped them for
    /// the given reason. Meant for the leader of this epoch.
    Transferred(QueueId, Epoch, Vec<Offset>, Option<Exit>),
    /// These [`Transfer`]s cannot be completed now. The leader of this epoch retries them later.
    Deferred(QueueId, Epoch, Vec<Deferral>),
    /// An operator deletes these messages, or has moved them. It is ignored unless this process leads the queue and may
    /// deliver, so the sender repeats it until [`Shard::list`](crate::Shard::list) no longer has them.
    Remove(QueueId, Vec<Offset>, Exit),
    /// Proposes a change of the queue's archive (§7). It is ignored unless this process leads the queue in this epoch.
    Archive(QueueId, Epoch, Change),
    /// Answer to a [`ReadRequest`].
    Read {
        /// [`ReadRequest::request`].
        request: u64,
        /// Consecutive entries from the requested index on; fewer than requested, or none, if the log ends.
        entries: Vec<Bytes>,
    },
    /// A reader outside the shard has found this entry damaged in the store (§5.4).
    EntryDamaged(QueueId, Position),
    /// The same for the queue's checkpoint.
    CheckpointDamaged(QueueId),
    /// A queue was created or changed in the applied catalog.
    Queue(QueueInfo),
    /// A queue is gone from the applied catalog.
    Deleted(QueueId),
    /// A snapshot has replaced the applied catalog. This follows the [`Input::Queue`] of each of its queues (§5.6).
    SnapshotApplied {
        /// The next ID that the catalog assigns.
        next_queue: QueueId,
    },
    /// The processes that membership considers live, including this one.
    Live(BTreeSet<Process>),
    /// The catalog has registered this boot of a node. If it is later than the predecessor's boot,
    /// the wait for the predecessor's lease ends (§6.7).
    Registered(NodeId, Boot),
    /// A node has left the cluster permanently, so nothing waits for it.
    Forgotten(NodeId),
    /// An operator has declared these sites lost. Messages reserved for them become ready again (§4.9).
    LostSites(BTreeSet<Bytes>),
    /// The node's lease is valid until this moment (§6.7). `Moment(0)` means that it was released.
    Lease(Moment),
    /// The applied catalog has this extension of all leases (§6.7). It must precede later elections.
    LeaseExtension(LeaseExtension),
    /// Mirrors and the disk may exceed their timeouts by this many microseconds, because the cluster is slow (§6.14).
    Allowance(u64),
    /// These outlets have no room, so bodies for them must wait in the log.
    Congested(Vec<Outlet>),
    /// Whether this node's disk is too full to retain replicas that have moved away (§6.6).
    DiskLow(bool),
    /// A queue of a standby site follows its source. It is ignored unless this process leads the queue.
    Follow(QueueId, Box<Update>),
    /// A status query.
    Status {
        /// Echoed in [`Effects::statuses`].
        request: u64,
        /// The queues to report.
        queues: Vec<QueueId>,
    },
    /// Time passed.
    Tick,
}

/// A request of a shard to the catalog.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum CatalogRequest {
    /// Changes the in-sync set or the trailing set (§4.3). Repeated until a higher (epoch, version) is applied.
    Isr {
        /// Takes effect only if this is still the queue's assignment.
        from: Arc<Assignment>,
        /// The new in-sync set.
        isr: BTreeSet<Member>,
        /// The new trailing set (§4.2).
        trailing: BTreeSet<Member>,
    },
    /// Offers this node's copy as the next leader's log, although messages may be missing from it (§6.3).
    Offer {
        /// The assignment, which names no leader.
        to: Arc<Assignment>,
        /// The end of the log here.
        end: LogEnd,
    },
    /// Reports the end of this node's log before a takeover after which messages may be missing.
    Witness {
        /// The epoch that began with the takeover.
        epoch: Epoch,
        /// The offset that the next message would have had.
        next: Offset,
    },
    /// Asks for another election, as this process will not lead (§4.6).
    Resign(Arc<Assignment>),
    /// Asks for the election of this node, because the leader's disk may have lost entries that are here (§5.2).
    Contest(Arc<Assignment>),
    /// Reports that part of the copy here cannot be read, so that this node is not elected; `None`
    /// once it is readable again (§5.4).
    Damaged(Option<Damage>),
    /// Asks for the election of the planned successor, which has the whole log. This leader has
    /// stopped delivering (§6.5). Repeated until a higher (epoch, version) is applied.
    HandOver {
        /// Takes effect only if this is still the queue's assignment.
        from: Arc<Assignment>,
        /// The planned successor.
        to: NodeId,
    },
    /// Cancels the planned handover, because the successor takes too long. This leader continues (§6.5).
    KeepLeading(Arc<Assignment>),
    /// Deletes the queue, provided that its assignment in the catalog is still this one. It is an auto-delete queue
    /// without its last consumer, or was unused for longer than `x-expires` allows.
    DeleteUnused(Arc<Assignment>),
    /// Raises the number of partitions to this count. Repeated until the catalog shows it (§6.11).
    AddPartitions(u16),
    /// Reports that this partition has no messages of groups that belong elsewhere under this count. Repeated until
    /// the catalog shows it.
    PartitionClear(u16),
}

/// A read of a queue's own log.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct ReadRequest {
    /// Echoed in [`Input::Read`].
    pub request: u64,
    /// The queue whose log is read.
    pub queue: QueueId,
    /// The first entry to read.
    pub first: Index,
    /// About how many bytes to read; at least one entry is returned.
    pub max_bytes: usize,
    /// Set if the entries are for a mirror that is not in sync.
    pub mirror: Option<CatchUp>,
    /// Set if `first` is offloaded, so that the bucket must serve the read (§7.4). After a failure, the driver waits and
    /// then answers without entries. The shard asks again if it still needs them.
    pub run: Option<Run>,
    /// If set, so is `run`, and the answer consists of the message indexes of consecutive entries (§7.7). `first` may
    /// then be an archived entry that is still local.
    pub index: Option<IndexRequest>,
    /// Where the bodies will go. The driver delays the read until there is room.
    pub outlet: Option<Outlet>,
}

/// The mirror that a read is for.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct CatchUp {
    /// Its node.
    pub node: NodeId,
    /// Whether it has nearly caught up, so that commits may wait for it (§4.4).
    pub is_close: bool,
}

/// A message in a delay queue, and where it is in the log.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub struct Scheduled {
    /// When it is due: milliseconds since 1970.
    pub due: u64,
    /// Its offset in the delay queue.
    pub offset: u64,
    /// An entry of the log, at or before the one that holds it.
    pub entry: Index,
}

/// An event of messages in a queue whose policy traces them.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Trace {
    /// The messages' offsets; empty if they have none yet.
    pub offsets: Range<u64>,
    /// The `message-id`, if this is about a single message and it is known here.
    pub id: Option<Bytes>,
    /// The event.
    pub event: TraceEvent,
}

/// See [`Trace`].
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum TraceEvent {
    /// Received from this publisher.
    Received(Session),
    /// Committed: all in-sync nodes have it.
    Kept(Arc<Assignment>),
    /// Sent to a consumer.
    Delivered {
        /// The consumer.
        to: ConsumerKey,
        /// Whether it may have been delivered before.
        redelivered: bool,
    },
    /// Returned to its place in the queue.
    Returned,
    /// About to leave the queue permanently, for this reason.
    Leaves(SettleReason),
    /// About to move to an exchange, for this reason.
    MovesOn(Reason),
}

/// The results of one turn. If `leased` is set, the driver checks the lease first. It sends
/// `messages` and `replies` immediately, and passes `writes` to the group commit.
#[derive(Debug, Default)]
pub struct Effects {
    /// Writes for the store, in order. `None` deletes everything stored for the queue.
    pub writes: Vec<(QueueId, Option<Write>)>,
    /// The ticket by which `Input::Taken` and `Input::Persisted` refer to `writes`, if there are any.
    pub ticket: u64,
    /// Whether some of these writes wait for `Input::Taken`.
    pub to_store: bool,
    /// Whether some of these writes wait for `Input::Persisted`.
    pub to_disk: bool,
    /// Whether some of these writes belong to a stream that this node leads, and whose consumers will read them.
    pub expects_reads: bool,
    /// Messages for peers, in order for each peer. One that depends on a write is listed only after
    /// that write is on disk.
    pub messages: Vec<(NodeId, QueueId, QueueMessage)>,
    /// Events for channels of this node, in order: connection, channel, event.
    pub replies: Vec<(u64, u16, ToChannel)>,
    /// Requests to the catalog.
    pub requests: Vec<(QueueId, CatalogRequest)>,
    /// Messages for the node's mover.
    pub transfers: Vec<(QueueId, Transfers)>,
    /// Reads for the store.
    pub reads: Vec<ReadRequest>,
    /// Work for other threads. There is none unless [`Settings::has_jobs`](crate::settings::Settings::has_jobs) is set.
    pub jobs: Vec<Job>,
    /// Answers to status queries.
    pub statuses: Vec<(u64, Vec<QueueStatus>)>,
    /// Whether `messages` or `replies` contain anything that needs a lease (§6.7). If so, check the lease again before
    /// sending, and call `Shard::lease_lost` if it has expired.
    pub leased: bool,
    /// The events of messages in traced queues.
    pub traces: Vec<(QueueId, Trace)>,
    /// Findings that an operator has to know about, each with its description.
    pub alarms: Vec<(QueueId, AlarmKind, String)>,
}
