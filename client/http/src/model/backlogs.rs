//! The JSON types for finding out why a queue backs up, and for acting on its messages.

use std::collections::BTreeMap;

use serde::{Deserialize, Serialize};
use serde_json::Value;

/// Why messages wait in a queue. Among partitions, an earlier variant takes precedence.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
#[serde(rename_all = "kebab-case")]
pub enum Cause {
    /// The queue has no leader, or its leader may not deliver.
    Unavailable,
    /// An operator has paused it.
    Paused,
    /// It belongs to a standby site, which delivers nothing.
    Standby,
    /// Consumers return several messages again and again.
    RequeueLoop,
    /// Consumers return a message again and again.
    PoisonMessage,
    /// It has no consumer.
    NoConsumer,
    /// The clients of an unreachable node hold messages.
    UnreachableConsumer,
    /// The broker does not read a consumer's acknowledgements, because its connection is blocked.
    BlockedConnection,
    /// Consumers acknowledge nothing while the node limits their prefetch to save memory.
    ForcedPrefetch,
    /// Consumers hold messages, and acknowledge none.
    StuckConsumer,
    /// The same for the single active consumer, which keeps the others waiting.
    StuckActiveConsumer,
    /// Consumers have room, but their selectors match no waiting message.
    NoMatchingConsumer,
    /// Dead letters wait for their target.
    BlockedDeadLetters,
    /// Messages wait for the first message of their group, which does not leave.
    BlockedGroup,
    /// Messages are reserved for a site whose link is down.
    ReservedForSite,
    /// Consumers have returned messages, which wait for their next attempt.
    RetryDelay,
    /// Consumers have room, and wait for the leader to read the messages.
    SlowLeader,
    /// Messages arrive in a group faster than one consumer can process them.
    BusyGroup,
    /// One consumer has prefetched the messages, while others are idle.
    UnevenPrefetch,
    /// Consumers work, but have no room for the waiting messages.
    SlowConsumers,
    /// Consumers hold no messages, and accept none.
    NoCredit,
    /// A new partition holds its groups until the lower partitions have delivered their earlier messages.
    NewPartition,
    /// The queue buffers messages for a link of another cluster.
    LinkBuffer,
    /// Prepared messages wait for their decisions.
    Prepared,
    /// Messages wait for their delivery time.
    Scheduled,
    /// A cause that a later release reports.
    #[serde(other)]
    Other,
}

impl Cause {
    /// The cause in a few words.
    #[must_use]
    pub const fn summary(self) -> &'static str {
        match self {
            Self::Unavailable => "the queue is unavailable",
            Self::Paused => "deliveries are paused",
            Self::Standby => "a standby site delivers nothing",
            Self::RequeueLoop => "several messages are requeued again and again",
            Self::PoisonMessage => "a message is requeued again and again",
            Self::NoConsumer => "no consumer is attached",
            Self::UnreachableConsumer => "the clients of an unreachable node hold messages",
            Self::BlockedConnection => "a consumer's connection is blocked",
            Self::ForcedPrefetch => "the node limits the consumers' prefetch",
            Self::StuckConsumer => "a consumer is stuck",
            Self::StuckActiveConsumer => "the single active consumer is stuck",
            Self::NoMatchingConsumer => "no consumer's selector matches the waiting messages",
            Self::BlockedDeadLetters => "dead letters cannot reach their target",
            Self::BlockedGroup => "a message blocks its group",
            Self::ReservedForSite => "messages are reserved for a site whose link is down",
            Self::RetryDelay => "failed messages wait for their next attempt",
            Self::SlowLeader => "consumers wait for the leader to read the messages",
            Self::BusyGroup => "a message group gets more messages than one consumer can process",
            Self::UnevenPrefetch => "one consumer has prefetched the messages while others are idle",
            Self::SlowConsumers => "the consumers do not keep up",
            Self::NoCredit => "the consumers accept no messages",
            Self::NewPartition => "a new partition waits for the earlier messages of its groups",
            Self::LinkBuffer => "messages wait for the link of another cluster",
            Self::Prepared => "prepared messages wait for their decisions",
            Self::Scheduled => "messages wait for their delivery time",
            Self::Other => "messages are waiting",
        }
    }
}

/// A leader's assessment of its queue's backlog.
#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize)]
#[serde(default)]
pub struct Backlog {
    /// Why messages wait; `None` if they do not.
    pub cause: Option<Cause>,
    /// Whether the backlog grows, or its cause does not end without an operator.
    pub needs_attention: bool,
    /// The seconds since the oldest message was stored; `None` for an empty queue and for a stream.
    pub oldest_message_age: Option<f64>,
    /// The fraction of the last seconds in which a new message would have been delivered immediately.
    pub consumer_capacity: f64,
    /// The seconds for which consumers have held messages without acknowledging any.
    pub stalled_for: f64,
    /// The message that consumers return most often, if requeues are the cause.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub poison_message: Option<PoisonMessage>,
    /// The bytes that the leader's disk can take before its alarm. Only a growing backlog reports it.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub disk_room: Option<u64>,
    /// The messages that are withheld from consumers.
    #[serde(skip_serializing_if = "Withheld::is_empty")]
    pub withheld: Withheld,
    /// The message that the oldest ready one waits for, if its group is the cause.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub blocking_message: Option<BlockingMessage>,
    /// The prefetch to which the leader's node limits every consumer, because unacknowledged messages fill its memory.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub forced_prefetch: Option<u32>,
    /// The shortest TTL that a publisher has given to a message, in seconds. The leader knows the messages that it has
    /// inherited or received.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub shortest_message_ttl: Option<f64>,
}

/// The numbers of messages that a queue withholds from its consumers.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
pub struct Withheld {
    /// Messages in a retry delay.
    pub retrying: u64,
    /// Messages that wait for their delivery time.
    pub scheduled: u64,
    /// Ready messages that wait for an earlier message of their group.
    pub behind_group: u64,
}

impl Withheld {
    /// Whether no message is withheld.
    #[must_use]
    pub fn is_empty(&self) -> bool {
        *self == Self::default()
    }
}

/// The first message of a group, which the group's other messages wait for.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct BlockingMessage {
    /// See [`QueuedMessage::id`].
    pub id: String,
    /// Whether it waits for a retry or its delivery time. Otherwise a consumer holds it.
    pub is_delayed: bool,
}

/// A message that consumers return again and again.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct PoisonMessage {
    /// See [`QueuedMessage::id`].
    pub id: String,
    /// How often it was returned.
    pub returns: u32,
}

/// The user who paused a queue, and the time of the pause.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct PauseRow {
    /// The user.
    pub by: String,
    /// Milliseconds since 1970.
    pub since: u64,
}

/// `GET /api/queues/{vhost}/{name}/explain`.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
pub struct Diagnosis {
    /// The queue's name.
    pub queue: String,
    /// Its virtual host.
    pub vhost: String,
    /// Why messages wait; `None` if they do not.
    pub cause: Option<Cause>,
    /// The cause and its evidence, in sentences.
    pub explanation: String,
    /// The remedies, best first. None of them destroys a message.
    pub remedies: Vec<String>,
    /// Other mechanisms that hold or take the queue's messages. Nodes of earlier releases do not report them.
    #[serde(default)]
    pub findings: Vec<Finding>,
    /// The forecast at the current rates.
    pub forecast: Option<Forecast>,
    /// Ready messages.
    pub ready: u64,
    /// Unacknowledged messages.
    pub unacked: u64,
    /// Messages per second that were published, averaged over up to a minute.
    pub publish_rate: f64,
    /// The same for messages that have left the queue.
    pub removal_rate: f64,
    /// The same for redeliveries.
    pub redelivery_rate: f64,
    /// The leader's assessment.
    pub backlog: Backlog,
    /// The consumers that the user may see.
    pub consumers: Vec<ConsumerProgress>,
}

/// A mechanism that holds or takes messages, apart from the cause of the backlog.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Finding {
    /// Its name, such as `retry-delay` or `expired`.
    pub mechanism: String,
    /// Its effect, in a sentence.
    pub says: String,
}

/// The next event of a backlog at the current rates.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
pub struct Forecast {
    /// `empty`, `max-length`, `max-length-bytes`, `message-ttl`, `disk`, or `never` if nothing changes.
    pub event: String,
    /// The seconds until then; 0 if a limit has been reached.
    pub seconds: Option<u64>,
    /// The same in a sentence.
    pub says: String,
}

/// One consumer of a queue.
#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize)]
#[serde(default)]
pub struct ConsumerProgress {
    /// Its tag.
    pub consumer_tag: String,
    /// The name that its client has given the connection, or else the connection's own name.
    pub client_name: String,
    /// The name of its connection in the API.
    pub connection_name: String,
    /// False while it waits to become the single active consumer.
    pub active: bool,
    /// Its prefetch limit; 0 means none.
    pub prefetch_count: u32,
    /// The deliveries that it has not acknowledged.
    pub messages_unacknowledged: u64,
    /// The seconds since the first of them.
    pub oldest_delivery_age: Option<f64>,
    /// The seconds since the last of them.
    pub newest_delivery_age: Option<f64>,
    /// The seconds for which it has held messages while its channel has settled none.
    pub stalled_for: Option<f64>,
    /// Its deliveries with the redelivered flag.
    pub redelivered: u64,
    /// Whether the diagnosis concerns it.
    pub is_concerned: bool,
}

/// `GET /api/queues/{vhost}/{name}/messages`.
#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize)]
pub struct MessagePage {
    /// The messages, oldest first within each partition.
    pub messages: Vec<QueuedMessage>,
    /// The value of `after` for the next page; `None` at the end. With a selector, a page before the end may be empty.
    pub next: Option<String>,
}

/// A message in a queue.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
pub struct QueuedMessage {
    /// Its ID, which is never used for another message of this cluster.
    pub id: String,
    /// `ready`, `unacked`, `delayed` or `reserved` (for another site).
    pub state: String,
    /// How often consumers have returned it.
    pub returns: u32,
    /// When it was stored, in milliseconds since 1970.
    pub stored_at: u64,
    /// Its body as JSON, if that is an object or an array and was not truncated. Numbers beyond 64 bits are
    /// rounded; `payload` is exact.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub json: Option<Value>,
    /// The fields of `POST /api/queues/{vhost}/{name}/get`, such as `payload` and `properties`.
    #[serde(flatten)]
    pub fields: serde_json::Map<String, Value>,
}

/// `POST /api/queues/{vhost}/{name}/messages/delete` and `…/messages/move`.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct ChosenMessages {
    /// See [`QueuedMessage::id`].
    pub ids: Vec<String>,
    /// The target queue of a move.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub to: Option<String>,
}

/// The result of deleting or moving chosen messages.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct MessagesRemoved {
    /// The IDs of the messages that were deleted or moved.
    pub done: Vec<String>,
    /// The other IDs, each with the reason.
    pub failed: BTreeMap<String, String>,
    /// Whether a move has stopped at a batch that failed. Moving later messages now would change their order.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub stopped: bool,
}

impl MessagesRemoved {
    /// The reason for the messages that follow a failed batch.
    pub const STOPPED: &str = "the move stopped at an earlier message";

    /// Adds the result for further messages.
    pub fn extend(&mut self, later: Self) {
        self.done.extend(later.done);
        self.failed.extend(later.failed);
        self.stopped |= later.stopped;
    }
}
