//! What goes into a shard and what comes out of one turn of it.

use std::collections::{BTreeMap, BTreeSet};
use std::ops::Range;
use std::sync::Arc;

use bytes::Bytes;
use serde::{Deserialize, Serialize};
use warren_queue::{Reason, Rules};
use warren_queue_messages::{Closing, ConsumerKey, ConsumerSpec, QueueMessage, Share};
use warren_replication::message::{Message, SettleReason};
use warren_replication::reserved::Reservation;
use warren_replication::step::Write;
use warren_replication::types::{
    Assignment, Boot, Damage, Epoch, Index, Lag, LogEnd, Member, Moment, NodeId, Offset, Process, QueueId, Session,
};

use crate::standby::Update;

/// A queue's entry in the applied catalog, as far as a shard cares.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct QueueInfo {
    /// Which queue.
    pub queue: QueueId,
    /// Its leader, in-sync set and replicas.
    pub assignment: Arc<Assignment>,
    /// The node to which its leader is to hand it over (§6.5).
    pub handover: Option<NodeId>,
    /// Takeovers after which messages may be missing, by the epoch that each began, with the
    /// members that had the whole log before (§6.3).
    pub witnesses: BTreeMap<Epoch, BTreeSet<Member>>,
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
    /// These [`Transfer`]s are done: all target queues have confirmed the messages, or there were
    /// no targets. Meant for the leader of this epoch.
    Transferred(QueueId, Epoch, Vec<Offset>),
    /// These [`Transfer`]s cannot be completed now. The leader of this epoch retries them later.
    Deferred(QueueId, Epoch, Vec<Deferral>),
    /// The mover has dropped this many of the queue's messages. They are also reported as
    /// [`Input::Transferred`].
    Discarded(QueueId, Discard, u64),
    /// Answer to a [`ReadRequest`].
    Read {
        /// [`ReadRequest::request`].
        request: u64,
        /// Consecutive entries from the requested index on; fewer than requested, or none, if the
        /// log ends.
        entries: Vec<Bytes>,
    },
    /// A queue was created or changed in the applied catalog.
    Queue(QueueInfo),
    /// A queue is gone from the applied catalog.
    Deleted(QueueId),
    /// The processes that membership considers live, including this one.
    Live(BTreeSet<Process>),
    /// The catalog has registered this boot of a node. If it is later than the predecessor's boot,
    /// the wait for the predecessor's lease ends (§6.7).
    Registered(NodeId, Boot),
    /// A node has left the cluster for good, so nothing waits for it.
    Forgotten(NodeId),
    /// An operator has given these sites up. Messages reserved for them are available to everybody
    /// again (§4.9).
    LostSites(BTreeSet<Bytes>),
    /// The node's lease runs until this moment (§6.7). `Moment(0)` means that it was given up.
    Lease(Moment),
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

/// A channel's request to one queue.
#[derive(Clone, Debug)]
pub enum Local {
    /// Publishes of one session, in order of their sequence numbers.
    Publish {
        /// The channel's session.
        session: Session,
        /// Each message with its sequence number, which counts from 1 across the whole channel.
        messages: Vec<(u64, Message)>,
    },
    /// The channel is closed. Its consumers are cancelled, its unacknowledged messages are
    /// returned, and its session ends once no publish is pending.
    ChannelClosed {
        /// The channel's session.
        session: Session,
    },
    /// `basic.consume`.
    Consume {
        /// The consumer's options.
        spec: ConsumerSpec,
        /// `x-cancel-on-ha-failover`: cancel the consumer when the queue gets another leader.
        cancel_on_failover: bool,
    },
    /// `basic.cancel`.
    Cancel(ConsumerKey),
    /// This many deliveries to the consumer were written to its socket.
    Written(ConsumerKey, u32),
    /// This many deliveries to this consumer of a stream were acknowledged.
    Credit(ConsumerKey, u32),
    /// The consumer's part of its channel's prefetch has changed.
    Share(ConsumerKey, Option<Share>),
    /// `basic.ack`, or reject without requeue.
    Settle(Vec<Offset>, SettleReason),
    /// Messages go back to the queue, such as by `basic.nack` with requeue.
    Return(Vec<Offset>),
    /// Messages go back to the queue although no client has returned them. They do not rest before
    /// they are delivered again.
    GiveBack(Vec<Offset>),
    /// `basic.get` under this key.
    Get(ConsumerKey),
    /// `queue.purge`.
    Purge {
        /// The connection that asks.
        connection: u64,
        /// The channel that asks.
        channel: u16,
        /// Echoed in the answer.
        request: u64,
    },
    /// Asks for the numbers of ready messages and consumers.
    Count {
        /// The connection that asks.
        connection: u64,
        /// The channel that asks.
        channel: u16,
        /// Echoed in the answer.
        request: u64,
    },
    /// Answered like `Count`, once everything said to the queue before has taken effect. Does not
    /// count as use of the queue (`x-expires`).
    Barrier {
        /// The connection that asks.
        connection: u64,
        /// The channel that asks.
        channel: u16,
        /// Echoed in the answer.
        request: u64,
    },
    /// `queue.delete` with conditions: closes the queue if they hold.
    Close {
        /// The connection that asks.
        connection: u64,
        /// The channel that asks.
        channel: u16,
        /// Echoed in the answer.
        request: u64,
        /// Only if it has no consumers.
        if_unused: bool,
        /// Only if it has no ready messages.
        if_empty: bool,
    },
}

/// An event for a channel of this node.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum ToChannel {
    /// The queue has committed these publishes (ranges of sequence numbers), so they can be
    /// confirmed.
    Confirmed(QueueId, Vec<(u64, u64)>),
    /// The queue will not take these publishes (ranges of sequence numbers), so they are nacked.
    Refused(QueueId, Vec<(u64, u64)>),
    /// These publishes (ranges of sequence numbers) were to change messages of a waiting room, and no
    /// such message waits. They changed nothing.
    Missed(QueueId, Vec<(u64, u64)>),
    /// A delivery for a consumer.
    Deliver {
        /// The queue, needed for the acknowledgement.
        queue: QueueId,
        /// The consumer's number in this process.
        consumer: u64,
        /// The message's offset, needed for the acknowledgement.
        offset: Offset,
        /// No message below this offset is left in the queue.
        floor: Offset,
        /// Whether it may have been delivered before.
        redelivered: bool,
        /// For a link of another site: the number of the reservation (§4.9).
        reservation: Option<Reservation>,
        /// How often it was delivered and returned before, if the queue reports that
        /// ([`Rules::counted`]).
        count: Option<u32>,
        /// The message.
        message: Message,
    },
    /// Messages for a consumer of a stream.
    Read {
        /// The queue.
        queue: QueueId,
        /// The consumer's number in this process.
        consumer: u64,
        /// By ascending offset.
        messages: Vec<(Offset, Message)>,
    },
    /// The result of `basic.consume`.
    Consuming {
        /// The consumer's number.
        consumer: u64,
        /// False if another consumer has the queue exclusively (error 403).
        attached: bool,
    },
    /// The queue has applied a contended [`Share`], or its backlog has begun or ended.
    Demand {
        /// The consumer's number.
        consumer: u64,
        /// The limit of the share in force.
        limit: u32,
        /// Whether messages are waiting that the consumer could get with a larger share.
        has_backlog: bool,
    },
    /// The broker has cancelled the consumer: its queue was deleted, or got another leader and the
    /// consumer asked for that (`x-cancel-on-ha-failover`). Its unacknowledged messages are
    /// returned.
    Cancelled {
        /// The consumer's number.
        consumer: u64,
    },
    /// Answer to `basic.get`.
    Got {
        /// The get's number.
        get: u64,
        /// The queue.
        queue: QueueId,
        /// The delivery count, as in `Deliver`.
        count: Option<u32>,
        /// Offset, redelivered flag, message, and number of ready messages left; `None` if the
        /// queue is empty.
        found: Option<(Offset, bool, Message, u64)>,
    },
    /// Answer to purge.
    Purged {
        /// The number of the request.
        request: u64,
        /// How many messages were removed.
        messages: u64,
    },
    /// Answer to `Count` and `Barrier`.
    Counted {
        /// The number of the request.
        request: u64,
        /// Ready messages.
        ready: u64,
        /// Consumers.
        consumers: u32,
    },
    /// Answer to close.
    Closed {
        /// The number of the request.
        request: u64,
        /// Whether the queue is closed.
        closing: Closing,
    },
    /// The queue was deleted while a consume, get, purge, count or close was waiting (error 404).
    Gone {
        /// The consumer's or get's number, or the request.
        request: u64,
    },
}

/// What a shard requests of the catalog.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum CatalogRequest {
    /// Changes the in-sync set or the trailing set (§4.3). Repeated until a higher (epoch, version)
    /// is applied.
    Isr {
        /// Takes effect only if this is still the queue's assignment.
        from: Arc<Assignment>,
        /// The new in-sync set.
        isr: BTreeSet<Member>,
        /// The new trailing set (§4.2).
        trailing: BTreeSet<Member>,
    },
    /// Offers this node's copy as the next leader's log, although messages may be missing from it
    /// (§6.3).
    Offer {
        /// The assignment, which names no leader.
        to: Arc<Assignment>,
        /// The end of the log here.
        end: LogEnd,
    },
    /// Reports how far the copy here went before a takeover after which messages may be missing.
    Witness {
        /// The epoch that began with the takeover.
        epoch: Epoch,
        /// The offset that the next message would have had.
        next: Offset,
    },
    /// Asks for another election, as this process will not lead (§4.6).
    Resign(Arc<Assignment>),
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
    /// Gives the planned handover up, as the successor takes too long: this leader goes on (§6.5).
    KeepLeading(Arc<Assignment>),
    /// Deletes the queue, provided that its assignment in the catalog is still this one. It is an
    /// auto-delete queue without its last consumer, or was unused for longer than `x-expires`
    /// allows.
    DeleteUnused(Arc<Assignment>),
}

/// A message that moves from its queue to an exchange, because it is dead or because its delay is
/// over, or that leaves it otherwise and whose publisher wants to hear of that (`x-notify`). It
/// stays in the queue, unavailable to consumers, until [`Input::Transferred`]. If it is only
/// reported as [`Reason::Waiting`], nothing else happens to it.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Transfer {
    /// Its offset in the queue.
    pub offset: Offset,
    /// Why it moves.
    pub reason: Reason,
    /// How often it was delivered and returned.
    pub count: u32,
    /// The message.
    pub message: Message,
    /// Set if the transfer was deferred before.
    pub resumption: Option<Box<Resumption>>,
}

/// Why a transfer cannot be completed now.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
pub enum Obstacle {
    /// This target queue is full or unavailable.
    Queue(QueueId),
    /// The message has no route, or is too large for a target queue even when that is empty.
    NoRoute,
}

/// How far a deferred transfer has come.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Progress {
    /// The message itself has arrived, and only the notice for its publisher is left.
    pub is_notice: bool,
    /// The queues that have confirmed the message or have it in their backlog.
    pub routed: Arc<[QueueId]>,
}

/// A transfer that the mover hands back to its leader.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Deferral {
    /// The message.
    pub offset: Offset,
    /// At least one. The transfer is retried separately for each.
    pub obstacles: Vec<Obstacle>,
    /// Returned in the [`Resumption`].
    pub progress: Progress,
}

/// Where the mover resumes a deferred transfer.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Resumption {
    /// The obstacle that this attempt is for.
    pub obstacle: Obstacle,
    /// As in the [`Deferral`].
    pub progress: Progress,
    /// Whether the transfer has no other obstacle left.
    pub is_last: bool,
}

/// What a leader tells the node's mover, which publishes such messages to their exchange.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Transfers {
    /// Move these messages. Their number and size are bounded by `Settings`; they are in queue
    /// order for each reason.
    Move(Epoch, Vec<Transfer>),
    /// The backlog for this target queue is cleared, so new messages may be published to it again.
    Unblocked(QueueId),
    /// This process no longer leads the queue, so forget its transfers.
    Over,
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
}

/// A message in a waiting room, and where it is in the log.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub struct Scheduled {
    /// When it is due: milliseconds since 1970.
    pub due: u64,
    /// Its offset in the waiting room.
    pub offset: u64,
    /// An entry of the log, at or before the one that holds it.
    pub entry: Index,
}

/// A queue as one shard sees it, for status.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct QueueStatus {
    /// The queue.
    pub queue: QueueId,
    /// Whether this process leads it.
    pub leading: bool,
    /// `running`, or why it is not: a word and a sentence.
    pub state: (&'static str, String),
    /// Ready messages on the leader; live messages elsewhere.
    pub ready: u64,
    /// Delivered and unacknowledged.
    pub unacked: u64,
    /// Bytes of all messages. The size of a long backlog from before this process led is estimated.
    pub bytes: u64,
    /// Leader only: dead letters, due messages and notices that wait for a target queue or a route.
    pub deferred: u64,
    /// Consumers on all nodes.
    pub consumers: u32,
    /// Consumers are waiting and no message is ready (leader only).
    pub wanting: bool,
    /// Leader only: the exclusive or the single active consumer.
    pub sole_consumer: Option<Box<SoleConsumer>>,
    /// Leader only: the property `timestamp` of the next message, once that has been read.
    pub head_timestamp: Option<u64>,
    /// Leader only: the other sites that share the queue.
    pub sites: Vec<SiteStatus>,
    /// Last index, durable index and commit index here.
    pub log: (u64, u64, u64),
    /// The last entry that the checkpoint covers and the log no longer holds.
    pub checkpoint: u64,
    /// The part of the copy here that cannot be read (§5.4).
    pub damage: Option<Damage>,
    /// Leader only: the mirrors that are neither in sync nor trailing.
    pub lagging: Vec<Lagging>,
    /// Leader only: how far each trailing mirror is behind what is confirmed (§4.2).
    pub lags: Vec<(NodeId, Lag)>,
    /// Message counts since this process became the leader.
    pub totals: Totals,
}

/// The only consumer of a queue that gets messages.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct SoleConsumer {
    /// Which one it is.
    pub key: ConsumerKey,
    /// Its tag.
    pub tag: String,
    /// Whether it has asked for that. Otherwise it is the single active consumer.
    pub is_exclusive: bool,
}

/// Messages of a queue, counted by its leader.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Totals {
    /// Accepted from publishers.
    pub published: u64,
    /// Delivered to consumers or fetched by `basic.get`.
    pub delivered: u64,
    /// Removed for any reason.
    pub settled: u64,
    /// Delivered to consumers with `no-ack`.
    pub delivered_no_ack: u64,
    /// Fetched by `basic.get`.
    pub got: u64,
    /// Calls of `basic.get` that found the queue empty.
    pub got_nothing: u64,
    /// Delivered with the redelivered flag.
    pub redelivered: u64,
    /// Acknowledged by clients.
    pub acked: u64,
    /// Dropped without reaching another queue, in the order of [`Discard::ALL`].
    pub discarded: [u64; Discard::ALL.len()],
}

impl Totals {
    pub(crate) fn discard(&mut self, why: Discard, messages: u64) {
        self.discarded[why as usize] += messages;
    }
}

/// Why the broker dropped a message.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
pub enum Discard {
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
    /// Its deduplication key was known.
    Duplicate,
}

impl Discard {
    /// All reasons, in the order of declaration.
    pub const ALL: [Self; 7] = [
        Self::Expired,
        Self::MaxLength,
        Self::DeliveryLimit,
        Self::Rejected,
        Self::Unroutable,
        Self::Cycle,
        Self::Duplicate,
    ];

    /// The reason for a message that leaves a queue without a dead-letter exchange; `None` if it is
    /// not dead.
    #[must_use]
    pub fn of(reason: Reason) -> Option<Self> {
        match reason {
            Reason::Expired => Some(Self::Expired),
            Reason::MaxLength => Some(Self::MaxLength),
            Reason::DeliveryLimit => Some(Self::DeliveryLimit),
            Reason::Rejected => Some(Self::Rejected),
            Reason::Due | Reason::Acknowledged | Reason::Purged | Reason::Waiting => None,
        }
    }

    /// The name in metrics and in the HTTP API.
    #[must_use]
    pub fn as_str(self) -> &'static str {
        match self {
            Self::Expired => "expired",
            Self::MaxLength => "maxlen",
            Self::DeliveryLimit => "delivery_limit",
            Self::Rejected => "rejected",
            Self::Unroutable => "unroutable",
            Self::Cycle => "cycle",
            Self::Duplicate => "duplicate",
        }
    }
}

/// A mirror that is not in sync.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Lagging {
    /// The mirror's node.
    pub node: NodeId,
    /// What its leader is doing about it: a word and a sentence.
    pub state: (&'static str, String),
    /// The last entry that it is known to have on disk; compare [`QueueStatus::log`].
    pub durable: u64,
}

impl Lagging {
    /// The word in `state` for a copy that waits for an operator (§5.3).
    pub const WAITS: &'static str = "unsynchronised";
}

/// Another site that shares a queue (§4.9).
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct SiteStatus {
    /// Its name.
    pub site: String,
    /// Messages reserved for it.
    pub reserved: u64,
    /// Whether a link of the site is attached.
    pub linked: bool,
}

/// Something that happened to messages of a queue whose policy traces them.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Trace {
    /// The messages' offsets; empty if they have none yet.
    pub offsets: Range<u64>,
    /// The `message-id`, if this is about a single message and it is known here.
    pub id: Option<Bytes>,
    /// What happened.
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
    /// About to leave the queue for good, for this reason.
    Leaves(SettleReason),
    /// About to move to an exchange, for this reason.
    MovesOn(Reason),
}

/// The results of one turn. If `leased` is set, the driver checks the lease first. It sends
/// `messages` and `replies` at once, and passes `writes` to the group commit.
#[derive(Debug, Default)]
pub struct Effects {
    /// Writes for the store, in order. `None` deletes everything stored for the queue.
    pub writes: Vec<(QueueId, Option<Write>)>,
    /// The ticket by which `Input::Taken` and `Input::Persisted` refer to `writes`, if there are
    /// any.
    pub ticket: u64,
    /// Whether some of these writes wait for `Input::Taken`.
    pub to_store: bool,
    /// Whether some of these writes wait for `Input::Persisted`.
    pub to_disk: bool,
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
    /// Answers to status queries.
    pub statuses: Vec<(u64, Vec<QueueStatus>)>,
    /// Whether `messages` or `replies` contain anything that needs a lease (§6.7). Then check the
    /// lease again before sending; if it has run out, call `Shard::lease_lost` to take those
    /// messages out.
    pub leased: bool,
    /// What happened to messages of traced queues.
    pub traces: Vec<(QueueId, Trace)>,
    /// Broken promises and other things that an operator has to know.
    pub alarms: Vec<(QueueId, String)>,
}
