//! Messages from a queue's leader to entry nodes.

use serde::{Deserialize, Serialize};
use warren_message::Message;
use warren_replication::reserved::Reservation;
use warren_types::{Confirm, Epoch, Offset, Session, Version};

use crate::consumer::{ConsumerKey, Standing};
use crate::fetch::Fetched;
use crate::named::NamedAnswer;

/// The result of [`ToLeader::Close`](crate::ToLeader::Close).
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash, Serialize, Deserialize)]
pub enum Closing {
    /// It has consumers.
    InUse,
    /// It has messages.
    NotEmpty,
    /// The queue accepts no more messages until the catalog changes it.
    Closed {
        /// The epoch and version that the deletion expects in the catalog.
        at: (Epoch, Version),
        /// Ready messages, which are deleted too.
        messages: u64,
    },
}

/// The result of `basic.consume`.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash, Serialize, Deserialize)]
pub enum ConsumeOutcome {
    /// The consumer is attached to the queue.
    Attached,
    /// Refused (403): the queue has an exclusive consumer, or this consumer is exclusive and the queue has others.
    ExclusiveUse,
}

/// A message for a consumer.
#[derive(Clone, Debug, PartialEq, Eq, Hash, Serialize, Deserialize)]
pub struct Delivery {
    /// The consumer that gets it.
    pub consumer: ConsumerKey,
    /// Its number in the queue.
    pub offset: Offset,
    /// How often it was delivered and returned before.
    pub count: u32,
    /// Whether it may have been delivered before (§2.6).
    pub redelivered: bool,
    /// Its number among the messages reserved for a site, if it goes to that site's link (§4.9).
    pub reservation: Option<Reservation>,
    /// The message.
    pub message: Message,
}

/// From a queue's leader to an entry node, which ignores leaders of earlier epochs (§6.8).
#[derive(Clone, Debug, PartialEq, Eq, Hash, Serialize, Deserialize)]
pub enum ToEntry {
    /// These publishes are committed.
    Confirmed {
        /// The publisher's session.
        session: Session,
        /// The publishes' sequence numbers and offsets.
        confirms: Vec<Confirm>,
    },
    /// These publishes are refused, because of a limit or because the queue is deleted.
    Refused {
        /// The publisher's session.
        session: Session,
        /// The publishes' sequence numbers.
        ranges: Vec<(u64, u64)>,
        /// The number of partitions that the leader knows, at least 1. An entry node that knows fewer ignores the
        /// refusal, because the messages may belong to the new partitions (§6.11).
        partitions: u16,
    },
    /// An earlier publish is missing. The entry node resends all publishes from this number on (§4.8).
    Again {
        /// The publisher's session.
        session: Session,
        /// The number after the last publish that arrived.
        from: u64,
    },
    /// Messages for consumers, and for `basic.get`.
    Deliver {
        /// In order per consumer.
        deliveries: Vec<Delivery>,
        /// All messages below this offset are settled and will not be delivered again.
        floor: Offset,
    },
    /// The next messages for a stream's consumer. This needs no lease, because committed messages
    /// are the same in every epoch (§6.8).
    Read {
        /// The consumer.
        consumer: ConsumerKey,
        /// Where the consumer continues, even if there are no messages here.
        next: Offset,
        /// The messages with their offsets, in order.
        messages: Vec<(Offset, Message)>,
    },
    /// A settle is committed. The entry node forgets these messages.
    Settled {
        /// The settled messages.
        offsets: Vec<Offset>,
    },
    /// A return is committed, or had no effect. The entry node forgets these messages.
    Returned {
        /// The returned messages.
        offsets: Vec<Offset>,
    },
    /// Answer to `basic.consume`.
    Consuming {
        /// The consumer.
        consumer: ConsumerKey,
        /// Whether it was attached.
        outcome: ConsumeOutcome,
    },
    /// The standing of an attached consumer, for the entry node's next claim.
    Standing {
        /// The consumer.
        consumer: ConsumerKey,
        /// Replaces [`ConsumerSpec::standing`](crate::ConsumerSpec::standing).
        standing: Standing,
    },
    /// Confirms a contended [`Share`](crate::Share), after all deliveries under the previous one. It is
    /// sent again whenever `has_backlog` changes.
    Demand {
        /// The consumer.
        consumer: ConsumerKey,
        /// The limit of the share in effect.
        limit: u32,
        /// Whether messages are waiting that the consumer could get with a larger share.
        has_backlog: bool,
    },
    /// A draining consumer has no credit left. It follows all deliveries under that credit.
    Drained {
        /// The consumer.
        consumer: ConsumerKey,
        /// The [number](crate::Flow::number) of the flow.
        flow: u32,
    },
    /// Answer to [`ToLeader::Named`](crate::ToLeader::Named).
    Named {
        /// The number of the request.
        request: u64,
        /// The result.
        answer: NamedAnswer,
    },
    /// Answer to [`ToLeader::Fetch`](crate::ToLeader::Fetch). Like `Read`, it needs no lease.
    Fetched {
        /// The number of the request.
        request: u64,
        /// The result.
        fetched: Box<Fetched>,
    },
    /// `basic.get` found nothing.
    Empty {
        /// The key of the `basic.get`.
        key: ConsumerKey,
        /// Ready messages; always 0, and only here because `basic.get-ok` has the number too.
        ready: u64,
    },
    /// A `basic.get`'s message; `ready` messages remain.
    Got {
        /// The message, addressed to the get's key.
        delivery: Box<Delivery>,
        /// Ready messages that remain.
        ready: u64,
    },
    /// The purge is committed.
    Purged {
        /// The number of the request.
        request: u64,
        /// How many messages were removed.
        messages: u64,
    },
    /// Answer to [`ToLeader::Count`](crate::ToLeader::Count).
    Counted {
        /// The number of the request.
        request: u64,
        /// Ready messages.
        ready: u64,
        /// Consumers on all nodes.
        consumers: u32,
    },
    /// Answer to [`ToLeader::Close`](crate::ToLeader::Close).
    Closed {
        /// The number of the request.
        request: u64,
        /// Whether the queue was closed, or why not.
        closing: Closing,
    },
}
