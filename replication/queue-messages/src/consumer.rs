//! Consumers, as their entry node describes them to a queue's leader.

use std::collections::BTreeSet;

use bytes::Bytes;
use serde::{Deserialize, Serialize};
use warren_selector::Selector;
use warren_types::{Offset, Process};

/// Identifies a consumer by its entry node's process, and its connection, channel and number there.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Hash, Serialize, Deserialize)]
pub struct ConsumerKey {
    /// The entry node's process.
    pub process: Process,
    /// The connection on that process.
    pub connection: u64,
    /// The channel number.
    pub channel: u16,
    /// The consumer's number, unique on its process. A `basic.get` has one too.
    pub number: u64,
}

/// The options of a consumer.
#[derive(Clone, Debug, PartialEq, Eq, Hash, Serialize, Deserialize)]
pub struct ConsumerSpec {
    /// The consumer.
    pub key: ConsumerKey,
    /// The consumer tag, for status only.
    pub tag: Bytes,
    /// The maximum number of unacknowledged messages that it may hold; 0 means no limit (`basic.qos`).
    pub prefetch: u32,
    /// Whether messages count as acknowledged once the entry node has written them to the client.
    pub no_ack: bool,
    /// Whether no other consumer may use the queue.
    pub exclusive: bool,
    /// Consumer priority (`x-priority`), higher first.
    pub priority: i32,
    /// Its position, if the queue is a stream or the consumer is a browser, which only receives copies.
    pub reading: Option<Reading>,
    /// The site that this consumer belongs to, if it is a link of another site. It receives only messages that are
    /// reserved for that site (§4.9).
    pub site: Option<Bytes>,
    /// Its rank among the queue's consumers.
    pub standing: Standing,
    /// Set if its channel has a channel-wide prefetch.
    pub share: Option<Share>,
    /// Set if it receives only as many messages as it has credit for. The prefetch applies as well.
    pub flow: Option<Flow>,
    /// Set if it receives only matching messages. Leaders of releases before storage format 3 do not support it.
    pub selector: Option<Selector>,
}

impl ConsumerSpec {
    /// A consumer that acknowledges its messages, without a tag, a limit or any other option.
    #[must_use]
    pub fn new(key: ConsumerKey) -> Self {
        Self {
            key,
            tag: Bytes::new(),
            prefetch: 0,
            no_ack: false,
            exclusive: false,
            priority: 0,
            reading: None,
            site: None,
            standing: Standing::default(),
            share: None,
            flow: None,
            selector: None,
        }
    }

    /// See [`Reading::subscriber`].
    #[must_use]
    pub fn subscriber(&self) -> Option<&Subscriber> {
        self.reading.as_ref()?.subscriber.as_deref()
    }
}

/// A consumer's credit. Leaders of releases before storage format 3 do not support it.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Hash, Serialize, Deserialize)]
pub struct Flow {
    /// Counts the consumer's flows, so that an outdated [`ToEntry::Drained`](crate::ToEntry::Drained) is ignored.
    pub number: u32,
    /// How many more messages it may receive.
    pub credit: u32,
    /// Whether credit that cannot be used immediately is discarded. The consumer is notified when none is left.
    pub drain: bool,
}

/// A consumer's share of a channel-wide prefetch.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash, Serialize, Deserialize)]
pub struct Share {
    /// The maximum number of unacknowledged messages that it may hold. Unlike a prefetch of 0, a limit of 0 pauses the
    /// consumer, even one without acknowledgements.
    pub limit: u32,
    /// The channel has other consumers, and needs [`ToEntry::Demand`](crate::ToEntry::Demand) to
    /// divide its prefetch.
    pub is_contended: bool,
}

/// When a consumer was attached, became the single active one, and joined the end of the round robin.
/// Leaders assign these numbers, which grow across epochs; 0 means never.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Hash, Serialize, Deserialize)]
pub struct Standing {
    /// Of waiting consumers with equal priority, the lowest becomes active first.
    pub attached: u64,
    /// After a failover, the consumer with the highest number stays active.
    pub activated: u64,
    /// Of consumers with equal priority, the lowest gets the next message.
    pub turn: u64,
}

/// The position of a stream's consumer. The entry node keeps it up to date, and sends it to every new leader (§6.8).
#[derive(Clone, Debug, PartialEq, Eq, Hash, Serialize, Deserialize)]
pub struct Reading {
    /// The first message that it has not received yet.
    pub from: ReadFrom,
    /// Messages that it has received and not acknowledged. They count against its prefetch.
    pub unacked: u32,
    /// Set if it wants only some of the messages.
    pub filter: Option<Box<StreamFilter>>,
    /// Set if it reads with fetches. The leader then sends it no messages, and ignores the other fields.
    pub subscriber: Option<Box<Subscriber>>,
}

/// A consumer of a stream that reads with fetches. Leaders of releases before storage format 3 do not support it.
///
/// A member of a group is active while its [`Standing::activated`] is not 0. It confirms a deactivation with
/// [`ToLeader::Acknowledged`](crate::ToLeader::Acknowledged).
#[derive(Clone, Debug, PartialEq, Eq, Hash, Serialize, Deserialize)]
pub struct Subscriber {
    /// The group, of which one member is active; empty for none.
    pub group: Bytes,
    /// The stream's position in its super stream, or 0. It selects the active member.
    pub partition: u32,
}

/// Selects messages of a stream by their header `x-stream-filter-value`.
#[derive(Clone, Debug, PartialEq, Eq, Hash, Serialize, Deserialize)]
pub struct StreamFilter {
    /// `x-stream-filter`: the wanted values.
    pub values: BTreeSet<Bytes>,
    /// `x-stream-match-unfiltered`: messages without a value match too.
    pub match_unfiltered: bool,
}

impl StreamFilter {
    /// Whether a message with this filter value is wanted. RabbitMQ's clients send an empty value for none.
    #[must_use]
    pub fn accepts(&self, value: Option<&Bytes>) -> bool {
        value.is_some_and(|value| self.values.contains(value))
            || self.match_unfiltered && value.is_none_or(Bytes::is_empty)
    }
}

/// `x-stream-offset`.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash, Serialize, Deserialize)]
pub enum ReadFrom {
    /// The oldest retained message.
    First,
    /// The newest message or batch that is neither a transaction marker nor aborted.
    Last,
    /// The next message to be published.
    Next,
    /// This message, or the first retained one after it.
    Offset(Offset),
    /// The first message of that time or later (milliseconds since 1970).
    Time(u64),
}

/// An unacknowledged message that an entry node reports in a claim (§6.8).
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Hash, Serialize, Deserialize)]
pub struct ClaimedMessage {
    /// The message.
    pub offset: Offset,
    /// Its delivery count when it was delivered.
    pub count: u32,
    /// The consumer that has it.
    pub consumer: ConsumerKey,
}

/// Messages that a consumer does not want to receive again. They stay in the queue for other consumers.
#[derive(Clone, Debug, PartialEq, Eq, Hash, Serialize, Deserialize)]
pub struct Declined {
    /// The consumer.
    pub consumer: ConsumerKey,
    /// The messages.
    pub offsets: Vec<Offset>,
}
