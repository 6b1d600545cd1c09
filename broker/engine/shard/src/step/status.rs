//! A shard's reports about a queue.

use serde::{Deserialize, Serialize};
use warren_queue_messages::ConsumerKey;
use warren_replication::counters::{Counters, EngineCounters};
use warren_replication::exit::Exits;
use warren_replication::replica::Replica;
use warren_types::{Damage, Lag, NodeId, QueueId};

use super::ArchiveStatus;

/// A queue as one shard sees it, for status.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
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
    /// All messages that the committed log has not settled. It also covers those that are in transit to another queue.
    pub live: u64,
    /// Bytes of all messages. The size of a long backlog from before this process led is estimated.
    pub bytes: u64,
    /// The bytes that count against a quota: an estimate that also includes properties, and is at least `bytes`.
    pub stored: u64,
    /// The bytes of the log from the section that holds the oldest message, including offloaded entries.
    pub log_bytes: u64,
    /// Set if the queue is archived, or has offloaded entries.
    pub archive: Option<ArchiveStatus>,
    /// Leader only: the causes that keep the log from shrinking.
    pub pins: Vec<Pin>,
    /// Leader only: dead letters, due messages and notifications that wait for a target queue, a route or replicas.
    pub deferred: u64,
    /// Leader only: the message groups that have messages in the queue.
    pub groups: u64,
    /// The sizes of the tables that named clients grow.
    pub tables: Tables,
    /// Consumers on all nodes.
    pub consumers: u32,
    /// Consumers are waiting and no message is ready (leader only).
    pub wanting: bool,
    /// Leader only: the exclusive or the single active consumer.
    pub sole_consumer: Option<Box<SoleConsumer>>,
    /// Leader only: the property `timestamp` of the next message, once that has been read.
    pub head_timestamp: Option<u64>,
    /// Leader only: how well the consumers keep up.
    pub backlog: BacklogStatus,
    /// Leader only: the other sites that share the queue.
    pub sites: Vec<SiteStatus>,
    /// Last index, durable index and commit index here.
    pub log: (u64, u64, u64),
    /// The last entry that the checkpoint covers and the log no longer holds.
    pub checkpoint: u64,
    /// The part of the copy here that cannot be read (§5.4).
    pub damage: Option<Damage>,
    /// Whether the copy here has moved to another node, and is only retained (§6.6).
    pub is_retained: bool,
    /// Leader only: the mirrors that are neither in sync nor trailing.
    pub lagging: Vec<Lagging>,
    /// Leader only: how far each trailing mirror is behind what is confirmed (§4.2).
    pub lags: Vec<(NodeId, Lag)>,
    /// The queue's counters. A mirror has those of the last entry that it has applied.
    pub totals: Totals,
    /// The part of `totals` that earlier leaders counted.
    pub inherited: Totals,
}

impl QueueStatus {
    /// The approximate bytes of the log on this node's disk.
    #[must_use]
    pub fn disk_bytes(&self) -> u64 {
        self.archive.map_or(self.log_bytes, |archive| archive.local_bytes)
    }
}

/// A part of a log that cannot be released.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Pin {
    /// The reason.
    pub cause: PinCause,
    /// An estimate of the most bytes that the end of the cause would free on each replica.
    pub bytes: u64,
}

/// The reasons for a [`Pin`]. The first four are states of a queue's oldest message, which settled messages follow.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum PinCause {
    /// A consumer or another site holds it.
    UnacknowledgedMessage,
    /// It waits for its delivery time or the end of a retry delay.
    ScheduledMessage,
    /// It waits for a target queue or a route.
    DeferredMessage,
    /// It is ready, and later messages have overtaken it.
    WaitingMessage,
    /// Retention and key compaction stop at an open transaction.
    OpenTransaction,
    /// Expired tombstones stay for a replica that is out of sync.
    LaggingReplica,
    /// Entries wait for their upload.
    StalledArchive,
    /// The stream has neither limits nor key compaction.
    NoRetention,
    /// Key compaction cannot rewrite a batch, or entries that are offloaded.
    BlockedCompaction,
    /// Markers, or emptied entries that cannot be merged, follow the oldest record of a compacted stream.
    OldestRecord,
}

/// The signs of a backlog, and of its cause.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct BacklogStatus {
    /// The milliseconds since the oldest message was stored. Messages that wait for their delivery time do not count.
    /// `None` for streams, delay queues and empty queues.
    pub oldest_age: Option<u64>,
    /// The same for the oldest ready message.
    pub ready_age: Option<u64>,
    /// The microseconds of this epoch in which a new message would have been delivered immediately.
    pub capacity_time: u64,
    /// Whether that is so now.
    pub has_capacity: bool,
    /// The messages that clients hold. Unlike `unacked`, it excludes those that are delayed or wait for another site.
    pub held: u64,
    /// The offset of the message that was returned most often, and how often.
    pub most_returned: Option<(u64, u32)>,
    /// The shortest TTL of a single message that this leader has seen, in milliseconds.
    pub shortest_ttl: Option<u64>,
    /// Whether the queue has a consumer. Unlike `consumers`, every partition reports it.
    pub has_consumers: bool,
    /// Whether an operator has paused the deliveries.
    pub is_paused: bool,
    /// The mechanisms that withhold messages from consumers.
    pub holdups: Holdups,
}

/// The mechanisms that withhold a queue's messages from its consumers.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Holdups {
    /// The messages that were returned at least once.
    pub returned: u64,
    /// Those of the oldest 1,000 of them that have at least [`Self::MANY_RETURNS`] returns.
    pub failing: u64,
    /// The messages in a retry delay. Beyond 1,000 returned messages, this is an upper bound.
    pub retrying: u64,
    /// The other delayed messages, which wait for their delivery time.
    pub scheduled: u64,
    /// The ready messages that wait for their group.
    pub blocked: u64,
    /// Set if the oldest ready message is one of them.
    pub group_blocker: Option<GroupBlocker>,
    /// Whether there are fewer consumers than message groups.
    pub has_spare_groups: bool,
    /// Whether messages could be delivered, but no consumer selects them.
    pub has_unselected: bool,
    /// Whether deliveries wait for the leader, which has to read or examine the messages first.
    pub awaits_leader: bool,
    /// Whether the clients of an unreachable node hold messages.
    pub awaits_node: bool,
    /// The prefetch to which the node limits every consumer, because unacknowledged messages fill its memory.
    pub forced_prefetch: Option<u32>,
}

impl Holdups {
    /// A message counts as failing after this many returns.
    pub const MANY_RETURNS: u32 = 5;
}

/// The first message of a group, which the group's other messages wait for.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct GroupBlocker {
    /// Its offset.
    pub offset: u64,
    /// The event that it waits for.
    pub wait: GroupWait,
}

/// The event that the first message of a group waits for.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum GroupWait {
    /// The client that holds it settles it.
    Acknowledgement,
    /// Its retry delay ends, or its delivery time comes.
    Delay,
    /// Its removal is committed. A dead letter must reach its target first.
    Removal,
    /// The lower partitions have no more messages of the groups that have moved to this one.
    LowerPartitions,
}

/// The numbers of rows in the tables of §4.10 and §4.12.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Tables {
    /// Stored positions. In a coordinator stream, these are Kafka's groups and transactional IDs.
    pub positions: u32,
    /// Kafka's producers.
    pub numbered_producers: u32,
    /// Producers that have chosen their names.
    pub named_producers: u32,
    /// Aborted transactions whose markers are retained, and have not expired in a compacted stream.
    pub aborted: u32,
}

/// The only consumer of a queue that gets messages.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct SoleConsumer {
    /// Which one it is.
    pub key: ConsumerKey,
    /// Its tag.
    pub tag: String,
    /// Whether it is exclusive. Otherwise it is the single active consumer.
    pub is_exclusive: bool,
}

/// Messages of a queue, counted by its leader.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Totals {
    /// Accepted from publishers.
    pub published: u64,
    /// Delivered to consumers, browsers and other sites, or fetched by `basic.get`.
    pub delivered: u64,
    /// Removed for any reason.
    pub settled: u64,
    /// Delivered to consumers with `no-ack`, and to browsers.
    pub delivered_no_ack: u64,
    /// Fetched by `basic.get`.
    pub got: u64,
    /// Calls of `basic.get` that found the queue empty.
    pub got_nothing: u64,
    /// Delivered with the redelivered flag.
    pub redelivered: u64,
    /// Removed or not stored again, by reason.
    pub exits: Exits,
}

impl Totals {
    /// The counters that the replication core does not keep itself. Their order is part of storage format 3.
    pub(crate) const fn to_log(self) -> EngineCounters {
        [self.delivered, self.delivered_no_ack, self.redelivered, self.got, self.got_nothing]
    }

    pub(crate) fn from_log(&[delivered, delivered_no_ack, redelivered, got, got_nothing]: &EngineCounters) -> Self {
        Self { delivered, delivered_no_ack, redelivered, got, got_nothing, ..Self::default() }
    }

    /// All counters of a leader, or the last ones in a mirror's log.
    pub(crate) fn of(replica: &Replica) -> Self {
        let state = replica.queue_state();
        let noted = || {
            let counters = state.notes()?.counters()?;
            Some((counters, counters.stored.saturating_sub(state.live().len())))
        };
        let known = replica.counters().map(|(current, _)| (*current, replica.settled())).or_else(noted);
        let Some((Counters { published, exits, engine, .. }, settled)) = known else { return Self::default() };
        Self { published, settled, exits, ..Self::from_log(&engine) }
    }
}

/// A mirror that is not in sync.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Lagging {
    /// The mirror's node.
    pub node: NodeId,
    /// The state of its synchronization: a word and a sentence.
    pub state: (&'static str, String),
    /// The last entry that it is known to have on disk; compare [`QueueStatus::log`].
    pub durable: u64,
}

impl Lagging {
    /// The word in `state` for a copy that waits for an operator (§5.3).
    pub const WAITS: &'static str = "unsynchronised";
    /// The word for a copy that is up to date, but on an impaired node (§6.13).
    pub const BYPASSED: &'static str = "bypassed";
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
    /// Messages that the site has taken over in this epoch.
    pub moved: u64,
}
