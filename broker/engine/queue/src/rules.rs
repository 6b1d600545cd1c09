//! The rules of a queue: its `x-…` arguments and the keys of its policy, compiled once whenever the catalog changes.

use bytes::Bytes;
use serde::{Deserialize, Serialize};
use warren_message::{Codec, GroupKey, Message};
use warren_selector::Selector;
use warren_types::capability::Capability;

use crate::partition::Partition;
use crate::retry::Retry;
use crate::returns::Returns;

/// The rules of one queue. The default is a plain queue.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Rules {
    /// Whether it is an ordinary queue, a delay queue or a stream.
    pub kind: Kind,
    /// `x-message-ttl`: milliseconds that a message may wait in the queue.
    pub message_ttl: Option<u64>,
    /// `x-expires`: the queue is deleted after this many milliseconds without consumers, gets and declares.
    pub expires: Option<u64>,
    /// `x-max-length`: the maximum number of ready messages.
    pub max_length: Option<u64>,
    /// `x-max-length-bytes`: the limit on the body bytes of ready messages, or on the size of a stream's log.
    pub max_bytes: Option<u64>,
    /// The action when a length limit is exceeded.
    pub overflow: Overflow,
    /// The destination of messages that are rejected, expired, over a length limit, or delivered too often.
    pub dead_letter: Option<DeadLetter>,
    /// The effect of message priorities.
    pub priorities: Priorities,
    /// `x-message-groups`: a message is delivered only when all earlier messages of its group have left the queue.
    pub groups: Option<GroupRules>,
    /// The queue's place among the partitions that share its name.
    pub partition: Partition,
    /// `x-selector`: publishes that do not match are confirmed without being stored.
    pub selector: Option<Selector>,
    /// `x-single-active-consumer`.
    pub single_active: bool,
    /// In a quorum queue, a consumer with a higher priority replaces the single active one, and requests for exclusive
    /// use are ignored.
    pub is_quorum: bool,
    /// `x-consumer-disconnected-timeout`: how long the clients of an unreachable node keep their messages at least, in
    /// milliseconds.
    pub disconnected_timeout: u64,
    /// Which returns are failed deliveries.
    pub returns: Returns,
    /// `x-delivery-limit`: a message with more failed deliveries is dead-lettered or dropped.
    pub delivery_limit: Option<u32>,
    /// A message that was returned more often than this goes to the back of the queue, so that it
    /// cannot block the others. Set for quorum queues without a delivery limit.
    pub max_returns_in_place: Option<u32>,
    /// Returned messages are delivered before all others, in the order of their return, as in RabbitMQ 4.3.
    pub returns_first: bool,
    /// `x-delayed-retry-…`: messages that a client returns are delayed before their next delivery.
    pub retry: Option<Retry>,
    /// Deliveries carry the number of earlier ones (`x-delivery-count`). Set for quorum queues and for queues with a
    /// delivery limit.
    pub counted: bool,
    /// `x-message-deduplication`: a message is dropped if its `x-deduplication-header` equals that of an earlier one.
    pub deduplicate: Option<QueueDedup>,
    /// The cluster version, as far as it concerns queues. See [`Self::supports`].
    pub cluster_version: u32,
    /// The queue buffers messages for a link of another cluster, which recognizes them by their offsets.
    pub is_link_buffer: bool,
    /// Consumers drop messages that may have been delivered, so a backlog must stay unmarked even if the queue has been
    /// below `min-in-sync`. In return, it gets no first consumer there (§6.8).
    pub keeps_backlog_unmarked: bool,
    /// A message does not expire once its delivery has begun, because MQTT must resend it.
    pub completes_deliveries: bool,
    /// The queue belongs to a standby site. It refuses publishes, and no message expires or is transferred or
    /// delivered.
    pub standby: bool,
    /// An operator has paused the deliveries to consumers, gets and other sites. Browsers are served.
    pub paused: bool,
    /// Set if the log is archived in the bucket.
    pub archive: Option<ArchiveRules>,
    /// The events of each message are traced.
    pub traced: bool,
    /// The same as `deduplicate` for messages that come through a deduplicating exchange. Empty for most queues.
    pub exchange_dedups: Vec<ExchangeDedup>,
}

impl Rules {
    /// Whether all nodes have this capability.
    #[inline]
    #[must_use]
    pub const fn supports(&self, capability: Capability) -> bool {
        // Every caller names a constant, so optimized code has no check.
        assert!(
            capability.since() != warren_types::capability::FORMAT_5,
            "the catalog's `rules_version` skips the version of format 5"
        );
        capability.is_in(self.cluster_version)
    }

    /// The rules that only streams have. Other kinds get the defaults, which have no effect.
    #[inline]
    #[must_use]
    pub fn stream(&self) -> StreamRules {
        if let Kind::Stream(stream) = self.kind { stream } else { StreamRules::default() }
    }

    /// Whether a deduplication key holds only while its message is in the queue.
    #[inline]
    #[must_use]
    pub fn releases_keys(&self) -> bool {
        self.deduplicate.is_some_and(|dedup| dedup.releases_keys)
    }

    /// The part of a message that names its group, if the queue has groups.
    #[inline]
    #[must_use]
    pub fn group_key(&self) -> Option<&GroupKey> {
        self.groups.as_ref().map(|groups| &groups.key)
    }

    /// The hash of a message's group; `None` if the message or the queue has none.
    #[must_use]
    pub fn group_of(&self, codec: &dyn Codec, message: &Message) -> Option<u64> {
        codec.group_hash(self.group_key()?, message)
    }

    /// Whether consumers learn if they are the single active one. Partitions would each give their own answer.
    #[must_use]
    pub fn reports_activity(&self) -> bool {
        self.single_active && self.follows_4_3() && self.partition.count <= 1
    }

    /// Whether a length limit removes the oldest messages.
    #[must_use]
    pub fn drops_when_full(&self) -> bool {
        self.has_length_limit() && self.overflow == Overflow::DropHead
    }

    /// Whether a length limit refuses publishes. Such a limit never removes a message: returned messages or a lowered
    /// limit leave the queue above it.
    #[must_use]
    pub fn refuses_when_full(&self) -> bool {
        self.has_length_limit() && self.overflow != Overflow::DropHead
    }

    /// How many bytes of archived entries stay on each replica's disk; `None` if all do.
    #[must_use]
    pub fn local_bytes(&self) -> Option<u64> {
        self.archive?.local_bytes
    }

    fn has_length_limit(&self) -> bool {
        self.max_length.is_some() || self.max_bytes.is_some()
    }
}

/// The rules of an archived queue.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct ArchiveRules {
    /// How many bytes of archived entries stay on each replica's disk; `None` if all do. The catalog clears it for
    /// queues whose features need the whole log.
    pub local_bytes: Option<u64>,
    /// Whether the cluster has [`Capability::MessageIndexes`].
    pub is_indexed: bool,
}

/// The priority schemes.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum Priorities {
    /// `x-max-priority`: strict priorities up to this one; 0 = no priorities.
    UpTo(u8),
    /// A quorum queue's normal (0) and high (1). High messages get two of three deliveries.
    NormalAndHigh,
    /// A quorum queue of RabbitMQ 4.3: strict priorities up to 31. A message without a priority has 4.
    Quorum43,
}

impl Default for Priorities {
    fn default() -> Self {
        Self::UpTo(0)
    }
}

impl Priorities {
    /// The highest strict priority; 0 if there are none.
    #[inline]
    #[must_use]
    pub const fn max_strict(self) -> u8 {
        match self {
            Self::UpTo(max) => max,
            Self::NormalAndHigh => 0,
            Self::Quorum43 => 31,
        }
    }

    /// The priority in the queue of a message whose envelope has the priority `stated`.
    #[inline]
    #[must_use]
    pub fn rank(self, stated: u8, codec: &dyn Codec, message: &Message) -> u8 {
        self.rank_with(stated, || codec.has_priority(message), || codec.implied_priority(message))
    }

    /// Like [`Self::rank`], with the results of [`Codec::has_priority`] and [`Codec::implied_priority`].
    #[inline]
    #[must_use]
    pub fn rank_with(self, stated: u8, is_set: impl FnOnce() -> bool, implied: impl FnOnce() -> u8) -> u8 {
        const NORMAL: u8 = 4;
        match self {
            Self::NormalAndHigh => u8::from(stated > NORMAL),
            Self::Quorum43 if stated == 0 && !is_set() => NORMAL,
            Self::UpTo(max @ 1..) if stated == 0 => implied().min(max),
            _ => stated.min(self.max_strict()),
        }
    }
}

/// The rules of a queue with message groups.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct GroupRules {
    /// The part of a message that names its group.
    pub key: GroupKey,
    /// No message that has a group is delivered.
    pub is_held: bool,
}

impl From<GroupKey> for GroupRules {
    fn from(key: GroupKey) -> Self {
        Self { key, is_held: false }
    }
}

/// Deduplication of all messages of a queue.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct QueueDedup {
    /// The limits of the queue's cache.
    pub cache: DedupCache,
    /// A key holds only while its message is in the queue. Set if the queue has no `x-cache-ttl`.
    pub releases_keys: bool,
}

impl From<DedupCache> for QueueDedup {
    fn from(cache: DedupCache) -> Self {
        Self { cache, releases_keys: false }
    }
}

/// Deduplication of messages that are published to one exchange and come through a deduplicating one.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct ExchangeDedup {
    /// The exchange to which they are published.
    pub exchange: Bytes,
    /// The deduplicating exchange. Each such exchange remembers values separately.
    pub via: Bytes,
    /// The limits of that exchange's cache.
    pub cache: DedupCache,
}

/// The limits of a deduplication cache.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct DedupCache {
    /// `x-cache-ttl`, in milliseconds.
    pub window: u64,
    /// `x-cache-size`.
    pub values: u32,
}

/// The schedule of key compaction. Times are in milliseconds.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct KeyCompaction {
    /// `x-delete-retention-ms`: how long a tombstone stays after the older records of its key were removed.
    pub tombstone_retention: u64,
    /// `x-min-compaction-lag-ms`: younger records neither supersede others nor are removed.
    pub min_lag: u64,
    /// `max.compaction.lag.ms`: the longest time for which a record waits for a pass.
    pub max_lag: Option<u64>,
    /// `min.cleanable.dirty.ratio`: the uncompacted thousandths of the log from which a pass does not wait for more.
    pub dirty_per_mille: Option<u16>,
    /// Unless the stream has retention limits, the offsets before its oldest remaining record are settled.
    pub trims: bool,
}

/// The kinds of queues.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub enum Kind {
    /// Each message goes to one consumer, and leaves the queue when that settles it.
    #[default]
    Queue,
    /// The delay queue of a delayed-message exchange. It has no consumers; each message is published to its exchange
    /// when its `x-delay` has passed.
    Delayed,
    /// `x-queue-type: stream`: an append-only log that many consumers read, each from its own offset.
    Stream(StreamRules),
}

impl Kind {
    /// A stream without compaction that follows RabbitMQ's retention.
    #[must_use]
    pub const fn stream(max_age: Option<u64>) -> Self {
        Self::Stream(StreamRules { max_age, retention: RetentionMode::RabbitMq, compaction: None })
    }
}

/// The rules that only streams have.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct StreamRules {
    /// `x-max-age`: how long messages are kept, in milliseconds.
    pub max_age: Option<u64>,
    /// How the limits apply.
    pub retention: RetentionMode,
    /// Set if the stream keeps only the newest record of each key (`x-cleanup-policy`).
    pub compaction: Option<KeyCompaction>,
}

/// The ways in which a stream's limits apply.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub enum RetentionMode {
    /// Messages age from the time at which they were stored.
    #[default]
    RabbitMq,
    /// Messages age by their producers' timestamps, the newest ones expire too, and at least `max_bytes` remain.
    Kafka,
    /// The stream is the history of an exchange, and retains this many messages.
    History(u64),
}

/// `x-overflow`.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub enum Overflow {
    /// The oldest messages are dropped, or dead-lettered as `maxlen`.
    #[default]
    DropHead,
    /// New messages are refused, and their publishers get a nack.
    RejectPublish,
    /// Like `RejectPublish`, and the refused messages are dead-lettered.
    RejectPublishDeadLetter,
}

/// `x-dead-letter-exchange` and `x-dead-letter-routing-key`.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct DeadLetter {
    /// The exchange, "" = the default one.
    pub exchange: Bytes,
    /// The routing key; `None` keeps each message's own.
    pub routing_key: Option<Bytes>,
    /// `x-dead-letter-strategy: at-least-once`: a dead letter without a route is kept until it has one.
    pub at_least_once: bool,
}

/// The reason why a message is transferred to an exchange, or why its publisher is notified.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Hash, Serialize, Deserialize)]
pub enum Reason {
    /// Rejected or nacked without requeue.
    Rejected,
    /// Its time to live has ended.
    Expired,
    /// The queue exceeded a length limit.
    MaxLength,
    /// Returned more often than the delivery limit allows.
    DeliveryLimit,
    /// Its delay has passed. It is not a dead letter.
    Due,
    /// A consumer acknowledged it.
    Acknowledged,
    /// `queue.purge`.
    Purged,
    /// It is still queued after its `x-check-after`, and stays in the queue.
    Waiting,
}

impl Reason {
    /// Whether such messages go to the queue's dead-letter exchange.
    #[must_use]
    pub fn is_death(self) -> bool {
        matches!(self, Self::Rejected | Self::Expired | Self::MaxLength | Self::DeliveryLimit)
    }

    /// The reason as written in the `x-death` header.
    #[must_use]
    pub fn as_str(self) -> &'static str {
        match self {
            Self::Rejected => "rejected",
            Self::Expired => "expired",
            Self::MaxLength => "maxlen",
            Self::DeliveryLimit => "delivery_limit",
            Self::Due => "due",
            Self::Acknowledged => "acknowledged",
            Self::Purged => "purged",
            Self::Waiting => "waiting",
        }
    }
}
