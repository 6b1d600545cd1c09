//! A connection's subscriptions, the messages that they hold, and the `MESSAGE` frames.

use std::collections::BTreeSet;

use bytes::BytesMut;
use rustc_hash::FxHashMap;
use warren_client_layer::ChannelError;
use warren_client_layer::channel::Delivery;
use warren_convert::stomp::{HeaderError, ToHeaders};
use warren_fields::ShortStr;
use warren_stomp::{Command, Frame, Output, Version, put_escaped, put_header, put_number};

use crate::fault::Fault;

/// The maximum number of subscriptions of a connection, including its temporary queues.
const MAX_SUBSCRIPTIONS: usize = 10_000;
/// Separates the consumer tag, the session and the delivery tag in a message ID.
const SEPARATOR: &str = "@@";

/// The value of the `ack` header.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum AckMode {
    Auto,
    /// An acknowledgement also covers the subscription's earlier messages.
    Client,
    Individual,
}

impl AckMode {
    pub(crate) fn of(frame: &Frame) -> Result<Self, HeaderError> {
        match frame.header("ack") {
            None | Some(b"auto") => Ok(Self::Auto),
            Some(b"client") => Ok(Self::Client),
            Some(b"client-individual") => Ok(Self::Individual),
            Some(_) => Err(HeaderError::new(b"ack", "is none of auto, client and client-individual")),
        }
    }
}

#[derive(Debug)]
pub(crate) struct Subscription {
    pub(crate) id: Option<Vec<u8>>,
    pub(crate) mode: AckMode,
    /// Empty until the name of a temporary queue is known.
    pub(crate) queue: String,
    /// Whether the queue was declared for this subscription.
    pub(crate) owns_queue: bool,
    /// The tags of the unacknowledged deliveries.
    held: BTreeSet<u64>,
    /// The encoded message ID, without the delivery tag.
    id_prefix: BytesMut,
}

/// A message that an `ACK` or `NACK` names.
#[derive(Clone, Debug)]
pub(crate) struct MessageId {
    consumer: ShortStr,
    tag: u64,
}

/// The subscriptions by consumer tag.
#[derive(Debug)]
pub(crate) struct Subscriptions {
    session: String,
    version: Version,
    by_tag: FxHashMap<ShortStr, Subscription>,
    headers: ToHeaders,
}

/// The consumer tag of the subscription with this ID. Only clients of 1.0 identify it by its destination.
pub(crate) fn consumer_tag(id: Option<&[u8]>, destination: Option<&[u8]>) -> Result<ShortStr, Fault> {
    let (name, prefix, value) = match (id, destination) {
        (Some(id), _) => ("id", "T_", id),
        (None, Some(destination)) => ("destination", "Q_", destination),
        (None, None) => return Err(Fault::new("Missing destination or id", "the header 'id' is required")),
    };
    let tag = std::str::from_utf8(value).ok().and_then(|value| ShortStr::try_from(format!("{prefix}{value}")).ok());
    Ok(tag.ok_or_else(|| HeaderError::new(name.as_bytes(), "is not UTF-8 of at most 253 bytes"))?)
}

impl Subscriptions {
    pub(crate) fn new(session: String, version: Version) -> Self {
        Self { session, version, by_tag: FxHashMap::default(), headers: ToHeaders::default() }
    }

    pub(crate) fn add(&mut self, tag: &ShortStr, id: Option<&[u8]>, mode: AckMode) -> Result<&mut Subscription, Fault> {
        if self.by_tag.contains_key(tag) {
            let detail = format_args!("A subscription identified by '{tag}' already exists.");
            return Err(Fault::fatal("Duplicated subscription identifier", detail));
        }
        if self.by_tag.len() == MAX_SUBSCRIPTIONS {
            let detail = format_args!("a connection may have at most {MAX_SUBSCRIPTIONS} subscriptions");
            return Err(Fault::of_code("NOT_ALLOWED", detail));
        }
        let mut id_prefix = BytesMut::new();
        put_escaped(&mut id_prefix, self.version, format!("{tag}{SEPARATOR}{}{SEPARATOR}", self.session).as_bytes());
        let id = id.map(<[u8]>::to_vec);
        let held = BTreeSet::new();
        let subscription = Subscription { id, mode, queue: String::new(), owns_queue: false, held, id_prefix };
        Ok(self.by_tag.entry(tag.clone()).or_insert(subscription))
    }

    pub(crate) fn get(&mut self, tag: &ShortStr) -> Option<&mut Subscription> {
        self.by_tag.get_mut(tag)
    }

    /// Removes a subscription, and returns the tags that it held.
    pub(crate) fn remove(&mut self, tag: &ShortStr) -> BTreeSet<u64> {
        self.by_tag.remove(tag).map(|subscription| subscription.held).unwrap_or_default()
    }

    /// Writes a `MESSAGE` frame.
    #[inline]
    pub(crate) fn deliver(&mut self, out: &mut Output, delivery: &Delivery<'_>, topic_exchange: &str) {
        let Some(subscription) = self.by_tag.get_mut(delivery.consumer_tag) else { return };
        let needs_ack = subscription.mode != AckMode::Auto;
        if needs_ack {
            subscription.held.insert(delivery.tag);
        }
        let converted = self.headers.convert(&delivery.message, self.version, topic_exchange);
        out.frame_with(Command::Message, &delivery.message.body, |to| {
            if let Some(id) = &subscription.id {
                put_header(to, self.version, b"subscription", id);
            }
            let has_ack_header = needs_ack && self.version == Version::V1_2;
            for name in ["message-id:", "ack:"].into_iter().take(1 + usize::from(has_ack_header)) {
                to.extend_from_slice(name.as_bytes());
                to.extend_from_slice(&subscription.id_prefix);
                put_number(to, delivery.tag);
                to.extend_from_slice(b"\n");
            }
            to.extend_from_slice(if delivery.redelivered { b"redelivered:true\n" } else { b"redelivered:false\n" });
            to.extend_from_slice(converted);
        });
    }

    /// The message that an `ACK` or `NACK` names.
    ///
    /// # Errors
    /// The header is missing or invalid, or the client does not hold the message.
    #[inline]
    pub(crate) fn identify(&self, frame: &Frame) -> Result<MessageId, Fault> {
        let [name, other] = if self.version == Version::V1_2 { ["id", "message-id"] } else { ["message-id", "id"] };
        let value = frame.header(name).or_else(|| frame.header(other));
        let value =
            value.ok_or_else(|| Fault::new("Missing header", format_args!("the header '{name}' is required")))?;
        // The session keeps an ID from an earlier connection from settling an unrelated message.
        let (consumer, tag) = self.parse_id(value).ok_or_else(|| {
            HeaderError::new(name.as_bytes(), "does not identify a message that this connection has received")
        })?;
        let (consumer, _) = self.by_tag.get_key_value(consumer).ok_or_else(subscription_not_found)?;
        let id = MessageId { consumer: consumer.clone(), tag };
        self.check(&id).map(|()| id)
    }

    fn parse_id<'a>(&self, value: &'a [u8]) -> Option<(&'a [u8], u64)> {
        let (rest, digits) = value.split_at(value.iter().rposition(|byte| !byte.is_ascii_digit())? + 1);
        let suffixes = [SEPARATOR, &self.session, SEPARATOR];
        let consumer = suffixes.into_iter().try_fold(rest, |rest, suffix| rest.strip_suffix(suffix.as_bytes()))?;
        Some((consumer, std::str::from_utf8(digits).ok()?.parse().ok()?))
    }

    /// Checks that the client holds a message.
    #[inline]
    pub(crate) fn check(&self, id: &MessageId) -> Result<(), Fault> {
        let subscription = self.by_tag.get(&id.consumer).ok_or_else(subscription_not_found)?;
        if subscription.held.contains(&id.tag) { Ok(()) } else { Err(ChannelError::UnknownDeliveryTag(id.tag).into()) }
    }

    /// Releases the oldest delivery that an acknowledgement covers, and returns its tag.
    #[inline]
    pub(crate) fn release_next(&mut self, id: &MessageId) -> Option<u64> {
        let Subscription { held, mode, .. } = self.by_tag.get_mut(&id.consumer)?;
        if *mode == AckMode::Client && *held.first()? <= id.tag { held.pop_first() } else { held.take(&id.tag) }
    }

    /// Frees the cached headers.
    pub(crate) fn shrink(&mut self) {
        self.headers = ToHeaders::default();
    }
}

fn subscription_not_found() -> Fault {
    Fault::new("Subscription not found", "the message's subscription has ended, and the message was requeued")
}
