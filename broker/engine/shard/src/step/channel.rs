//! The contract between a shard and the channels of its node, for every protocol.

use warren_message::{Annotation, Message};
use warren_queue_messages::{Closing, ConsumerKey, ConsumerSpec, Fetch, Fetched, NamedAnswer, NamedRequest, Share};
use warren_replication::message::SettleReason;
use warren_replication::reserved::Reservation;
use warren_types::{Confirm, Offset, QueueId, Session};

/// A channel's request to one queue.
///
/// Requests about a delivery go to the ID that the delivery names, which may be that of a partition. A partitioned
/// queue gives a consumer's whole credit to each partition, has no named producers, and reports no offsets in confirms.
#[derive(Clone, Debug)]
pub enum Local {
    /// Publishes of one session, in order of their sequence numbers.
    Publish {
        /// The channel's session.
        session: Session,
        /// Each message with its sequence number, which counts from 1 across the whole channel. A batch
        /// occupies one number per message, from the given one on.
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
        spec: Box<ConsumerSpec>,
        /// `x-cancel-on-ha-failover`: cancel the consumer when the queue gets another leader.
        cancel_on_failover: bool,
    },
    /// `basic.cancel`.
    Cancel(ConsumerKey),
    /// This many deliveries to the consumer were written to its socket.
    Written(ConsumerKey, u32),
    /// This many deliveries to this consumer of a stream were acknowledged.
    Acknowledged(ConsumerKey, u32),
    /// Replaces the credit of a consumer. Deliveries in flight count against it, and still arrive if it is lowered.
    /// Requires [`warren_queue::Capability::Envelopes`].
    Flow {
        /// The consumer.
        consumer: ConsumerKey,
        /// How many more messages it may receive, in addition to the deliveries of earlier turns.
        credit: u32,
        /// The part of the previous credit for which the channel has seen no delivery, or 0. Deliveries of earlier
        /// turns that have used it are still on their way to the channel, so they count against the new credit.
        unused: u32,
        /// Gives up the credit that cannot be used now; answered by [`ToChannel::Drained`].
        drain: bool,
    },
    /// A request about a named consumer or producer. Requires [`warren_queue::Capability::StreamState`].
    Named {
        /// The requesting connection.
        connection: u64,
        /// The requesting channel.
        channel: u16,
        /// Echoed in the answer.
        request: u64,
        /// The request.
        named: Box<NamedRequest>,
    },
    /// Reads a stream once. Requires [`warren_queue::Capability::StreamState`].
    Fetch {
        /// The requesting connection.
        connection: u64,
        /// The requesting channel.
        channel: u16,
        /// Echoed in the answer.
        request: u64,
        /// The start and the limits.
        fetch: Fetch,
    },
    /// A [`Local::Named`] or [`Local::Fetch`] is no longer awaited. It is not repeated, but may still take effect.
    Withdraw {
        /// The requesting connection.
        connection: u64,
        /// The requesting channel.
        channel: u16,
        /// The number of the request.
        request: u64,
    },
    /// The consumer's part of its channel's prefetch has changed.
    Share(ConsumerKey, Option<Share>),
    /// `basic.ack`, or reject without requeue.
    Settle(Vec<Offset>, SettleReason),
    /// A client requeues messages whose delivery has failed, such as by `basic.reject`.
    Return(Vec<Offset>),
    /// A client requeues messages without reporting a failure, such as by `basic.nack`.
    Requeue(Vec<Offset>),
    /// The broker requeues messages, without a retry delay.
    GiveBack(Vec<Offset>),
    /// `basic.recover`. Unlike [`Self::GiveBack`], it can exceed a delivery limit.
    Recover(Vec<Offset>),
    /// Requeues messages as if they had not been delivered. Requires storage format 3.
    Release(Vec<Offset>),
    /// A consumer gives up on messages. They are rejected if the queue has a dead-letter exchange, and otherwise
    /// requeued for other consumers. Before storage format 4, they stay with the consumer until its channel closes.
    Decline {
        /// The consumer.
        consumer: ConsumerKey,
        /// The messages.
        offsets: Vec<Offset>,
        /// Whether their deliveries count.
        is_counted: bool,
    },
    /// Adds annotations to a delivered message, before it is returned or rejected. Requires
    /// [`warren_queue::Capability::Envelopes`].
    Annotate(Offset, Vec<Annotation>),
    /// `basic.get` under this key.
    Get(ConsumerKey),
    /// `queue.purge`.
    Purge {
        /// The requesting connection.
        connection: u64,
        /// The requesting channel.
        channel: u16,
        /// Echoed in the answer.
        request: u64,
    },
    /// Asks for the numbers of ready messages and consumers.
    Count {
        /// The requesting connection.
        connection: u64,
        /// The requesting channel.
        channel: u16,
        /// Echoed in the answer.
        request: u64,
    },
    /// Answered like `Count`, once all earlier requests to the queue have taken effect. Does not count as use of the
    /// queue (`x-expires`).
    Barrier {
        /// The requesting connection.
        connection: u64,
        /// The requesting channel.
        channel: u16,
        /// Echoed in the answer.
        request: u64,
    },
    /// `queue.delete` with conditions: closes the queue if they hold.
    Close {
        /// The requesting connection.
        connection: u64,
        /// The requesting channel.
        channel: u16,
        /// Echoed in the answer.
        request: u64,
        /// Only if it has no consumers.
        if_unused: bool,
        /// Only if it has no ready messages.
        if_empty: bool,
    },
}

/// Why a queue has not accepted a publish.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Refusal {
    /// It has reached a length limit.
    Full,
    /// It was deleted, or has not answered in time.
    Unavailable,
}

/// An event for a channel of this node.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum ToChannel {
    /// The queue has committed these publishes, so they can be confirmed.
    Confirmed(QueueId, Vec<Confirm>),
    /// The queue has refused these publishes (ranges of sequence numbers), so they are nacked.
    Refused(QueueId, Vec<(u64, u64)>, Refusal),
    /// These publishes (ranges of sequence numbers) were schedule commands that found no waiting message.
    Missed(QueueId, Vec<(u64, u64)>),
    /// A delivery for a consumer.
    Deliver {
        /// The queue or partition, needed for the acknowledgement.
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
        /// ([`warren_queue::Rules::counted`]).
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
    /// The broker has cancelled the consumer: its queue was deleted, or got another leader and the consumer asked for
    /// that (`x-cancel-on-ha-failover`). Its unacknowledged messages are returned.
    Cancelled {
        /// The consumer's number.
        consumer: u64,
    },
    /// A draining consumer has no credit left. This follows all deliveries under that credit.
    Drained {
        /// The consumer's number.
        consumer: u64,
    },
    /// A [`Subscriber`](warren_queue_messages::Subscriber) has become the active member of its group, or is no longer.
    /// A quorum queue of RabbitMQ 4.3 reports the same about its single active consumers that use credit.
    Activity {
        /// The consumer's number.
        consumer: u64,
        /// Whether it is active now.
        is_active: bool,
    },
    /// Answer to [`Local::Named`].
    Named {
        /// The number of the request.
        request: u64,
        /// The result.
        answer: NamedAnswer,
    },
    /// Answer to [`Local::Fetch`].
    Fetched {
        /// The number of the request.
        request: u64,
        /// The result.
        fetched: Box<Fetched>,
    },
    /// Answer to `basic.get`.
    Got {
        /// The get's number.
        get: u64,
        /// The queue or partition, needed for the acknowledgement.
        queue: QueueId,
        /// The delivery count, as in `Deliver`.
        count: Option<u32>,
        /// Offset, redelivered flag, message, and number of ready messages left; `None` if the queue is empty.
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
