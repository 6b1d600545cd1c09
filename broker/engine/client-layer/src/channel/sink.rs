//! The output of a channel.

use bytes::BytesMut;
use warren_convert::view::counts::Counts;
use warren_convert::view::delivery;
use warren_fields::ShortStr;
use warren_message::Message;
use warren_types::{Offset, QueueId};

use super::PositionAnswer;
use crate::confirms::Confirm;

/// Receives the output of a channel, in the order in which the client must see it. A protocol implements this trait by
/// encoding into its output buffer.
pub trait Sink {
    /// Completes the channel's current operation.
    fn reply(&mut self, reply: Reply<'_>);

    /// Converts a stored message to the form that the protocol encodes. `count` is the number of earlier deliveries, if the
    /// queue reports it. The default is AMQP 0-9-1, without the broker's hidden headers.
    #[inline]
    fn prepare(&self, message: &mut Message, count: Option<u32>, scratch: &mut BytesMut) {
        delivery::prepare(message, count, scratch);
    }

    /// Whether a stored message counts as redelivered, given its queue's flag. The queue does not count the releases of
    /// AMQP 1.0, so by default they set the flag here.
    #[inline]
    fn is_redelivered(&self, message: &Message, is_flagged: bool) -> bool {
        is_flagged || Counts::of(&message.properties).releases > 0
    }

    /// Adds the offset to a prepared message of a stream. The default is the header `x-stream-offset`.
    #[inline]
    fn add_stream_offset(&self, message: &mut Message, offset: u64, scratch: &mut BytesMut) {
        delivery::add_stream_offset(message, offset, scratch);
    }

    /// Whether a prepared message has AMQP 0-9-1 properties that the client receives.
    fn delivers_properties(&self) -> bool {
        true
    }

    /// Delivers a message to a consumer.
    fn deliver(&mut self, delivery: Delivery<'_>);

    /// The length of the protocol's output buffer. A protocol with no-ack consumers returns it, so that each of their
    /// messages is settled as soon as its own bytes are written.
    fn buffered_bytes(&self) -> Option<usize> {
        None
    }

    /// Confirms publishes, if [`Channel::enable_confirms`](super::Channel::enable_confirms) was called.
    fn confirm(&mut self, confirm: Confirm);

    /// Rejects the publish with this tag. The default is a [`Confirm::Nack`], which has no room for the cause.
    fn reject(&mut self, tag: u64, _cause: Rejection<'_>) {
        self.confirm(Confirm::Nack { tag });
    }

    /// Returns a mandatory message that reached no queue. The return precedes the message's confirm.
    fn return_unroutable(&mut self, message: Message);

    /// Reports that the node has cancelled a consumer, for example because its queue was deleted.
    fn consumer_cancelled(&mut self, tag: ShortStr);

    /// Whether the sink accepts a delivery. After returning false, the protocol must call
    /// [`Channel::resume`](super::Channel::resume) when it does. Direct replies are delivered regardless.
    fn is_ready(&self) -> bool {
        true
    }

    /// Reports that a drain is complete; see [`Channel::grant`](super::Channel::grant).
    fn drained(&mut self) {}

    /// Reports whether a consumer with credit is its queue's single active one. The report may be repeated.
    fn activity(&mut self, _is_active: bool) {}

    /// Answers [`Channel::request_position`](super::Channel::request_position).
    fn position(&mut self, _answer: PositionAnswer) {}
}

/// Why a publish was rejected.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct Rejection<'a> {
    /// The first queue that has refused it, if that still exists.
    pub queue: Option<&'a str>,
    /// Whether that queue has reached a length limit. Otherwise it is unavailable.
    pub is_full: bool,
}

/// The successful result of an operation.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Reply<'a> {
    /// The operation has no result.
    Done,
    /// The consumer with this tag is attached to its queue.
    Consuming(&'a ShortStr),
    /// The result of a get; `None` if the queue is empty.
    Fetched(Option<Fetched>),
    /// The queue exists.
    QueueDeclared {
        /// The queue's name, which the node may have generated.
        name: &'a str,
        /// The number of ready messages.
        messages: u64,
        /// The number of consumers.
        consumers: u32,
    },
    /// This many messages were purged.
    Purged(u64),
    /// The queue was deleted with this many messages.
    QueueDeleted(u64),
}

/// A message for a consumer.
#[derive(Debug)]
pub struct Delivery<'a> {
    /// The consumer's tag.
    pub consumer_tag: &'a ShortStr,
    /// The tag with which the client settles the message. Tags count from 1 on each channel.
    pub tag: u64,
    /// Whether the message may have been delivered before.
    pub redelivered: bool,
    /// The number of earlier deliveries, if the queue reports it.
    pub count: Option<u32>,
    /// The message's offset, if it is in a stream.
    pub stream_offset: Option<u64>,
    /// Where the message is stored; `None` for a direct reply.
    pub place: Option<Place>,
    /// The message, as [`Sink::prepare`] has converted it.
    pub message: Message,
}

/// The location of a message, which is the same for each delivery on any node.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Place {
    /// The queue or partition.
    pub queue: QueueId,
    /// The message's offset.
    pub offset: Offset,
    /// No message below this offset will be delivered again. It is 0 for streams and browsers.
    pub floor: Offset,
}

/// A message that a client has fetched with a get.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Fetched {
    /// The tag with which the client settles the message.
    pub tag: u64,
    /// Whether the message may have been delivered before.
    pub redelivered: bool,
    /// The message, as [`Sink::prepare`] has converted it.
    pub message: Message,
    /// The number of ready messages that remain in the queue.
    pub remaining: u64,
}
