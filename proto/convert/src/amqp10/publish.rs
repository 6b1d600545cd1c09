//! A message that an AMQP 1.0 client publishes, and its envelope.

use std::borrow::Cow;

use bytes::{Bytes, BytesMut};
use warren_amqp::ShortStr;
use warren_amqp10::section::{header, property};
use warren_amqp10::{Sections, Value};
use warren_message::{Envelope, Format, Message};

use super::annotate::in_sections;
use super::to_091;
use super::values::seconds;
use crate::intercept::TooLarge;
use crate::{Incoming, Metadata, amqp091};

/// The annotation with the time before which a message is not delivered, in milliseconds since 1970.
pub(super) const DELIVERY_TIME: &str = "x-opt-delivery-time";
/// The bytes that the envelopes of several messages share in one allocation.
const SCRATCH: usize = 2048;

/// A published AMQP 1.0 message.
#[derive(Debug)]
pub struct Amqp10Publish<'a> {
    address: (ShortStr, ShortStr),
    source: &'a Bytes,
    sections: &'a Sections<'a>,
    topic_client: Option<Bytes>,
    /// Empty unless the message [needs a view](needs_view).
    view: Bytes,
    /// Replaces `source` if annotations were added.
    annotated: Option<Bytes>,
}

impl<'a> Amqp10Publish<'a> {
    /// `address` is the exchange and the routing key. `sections` must be parsed from `source`.
    ///
    /// `topic_client` is the client's ID if the message goes to a JMS topic. The message then carries the ID for
    /// subscriptions that exclude their own client, and is not mandatory, because a topic need not have subscribers.
    #[inline]
    #[must_use]
    pub fn new(
        address: (ShortStr, ShortStr),
        source: &'a Bytes,
        sections: &'a Sections<'a>,
        topic_client: Option<Bytes>,
    ) -> Self {
        let view = if needs_view(sections) { to_091::view(source, sections) } else { Bytes::new() };
        Self { address, source, sections, topic_client, view, annotated: None }
    }
}

impl Incoming for Amqp10Publish<'_> {
    #[inline]
    fn address(&self) -> (&ShortStr, &ShortStr) {
        (&self.address.0, &self.address.1)
    }

    #[inline]
    fn size(&self) -> usize {
        self.source.len()
    }

    #[inline]
    fn is_mandatory(&self) -> bool {
        self.topic_client.is_none()
    }

    #[inline]
    fn raw_user_id(&self) -> Option<&[u8]> {
        // Every message with a user ID has a view.
        match self.properties().map(|_| self.sections.properties.field(property::USER_ID))? {
            Value::Binary(user) | Value::String(user) => Some(user),
            _ => None,
        }
    }

    #[inline]
    fn properties(&self) -> Option<&Bytes> {
        Some(&self.view).filter(|view| !view.is_empty())
    }

    fn set_properties(&mut self, properties: Bytes) {
        self.view = properties;
    }

    fn view(&self) -> Bytes {
        self.properties().cloned().unwrap_or_else(|| to_091::view(self.source, self.sections))
    }

    fn annotate(&mut self, annotations: &[(&[u8], Value<'_>)], max_size: usize) -> Result<(), TooLarge> {
        let annotated = if annotations.is_empty() { None } else { in_sections(self.source, annotations) };
        if let Some(size) = annotated.as_ref().map(Bytes::len).filter(|size| *size > max_size) {
            return Err(TooLarge { part: "message", size, max_size });
        }
        self.annotated = annotated;
        Ok(())
    }

    fn metadata(&self) -> Metadata {
        match self.properties() {
            Some(view) => Metadata::parse(view).unwrap_or_default(),
            None => to_091::metadata(self.source, self.sections),
        }
    }

    #[inline]
    fn into_message(self, scratch: &mut BytesMut) -> Message {
        let Self { address: (exchange, routing_key), source, sections, topic_client, view, annotated } = self;
        if scratch.capacity() < SCRATCH / 8 {
            scratch.reserve(SCRATCH);
        }
        let mut envelope = envelope(source, sections, &view);
        envelope.annotations.client = topic_client;
        envelope.annotations.is_routed = true;
        Message {
            exchange: exchange.into_bytes(),
            routing_key: routing_key.into_bytes(),
            envelope: envelope.encode_into(scratch),
            properties: view,
            body: annotated.unwrap_or_else(|| source.clone()),
        }
    }
}

/// Whether the message has a user ID, which must be checked, or a header that the broker may act on. Such a message is
/// stored with its [`view`](super::view), so that it is treated exactly as a 0-9-1 message with these headers.
#[inline]
#[must_use]
pub fn needs_view(sections: &Sections<'_>) -> bool {
    let is_instruction = |(name, _): (&[u8], _)| name.starts_with(b"x-") && !name.starts_with(b"x-opt-");
    sections.properties.field(property::USER_ID) != Value::Null
        || sections.annotations.fields().any(is_instruction)
        || sections.application_properties.fields().any(is_instruction)
}

/// The envelope of a message. `sections` must be parsed from `source`, and `view` is empty unless the message has one.
#[inline]
#[must_use]
pub fn envelope(source: &Bytes, sections: &Sections<'_>, view: &Bytes) -> Envelope {
    let mut envelope = if view.is_empty() { Envelope::default() } else { amqp091::envelope(view) };
    envelope.format = Format::AMQP_10;
    // A view replaces the header, because a dead letter loses its time to live.
    for (index, field) in sections.header.enumerate().filter(|_| view.is_empty()) {
        match (index, field) {
            (header::PRIORITY, Value::U8(priority)) => envelope.priority = priority,
            (header::TTL, Value::U32(ttl)) => envelope.ttl = Some(ttl.into()),
            _ => {}
        }
    }
    for (index, field) in sections.properties.enumerate() {
        match (index, field) {
            (property::MESSAGE_ID, id) => envelope.id = to_091::id(source, id),
            (property::CREATION_TIME, Value::Timestamp(time)) => envelope.timestamp = Some(seconds(time)),
            (property::GROUP_ID, Value::String(group)) => {
                _ = envelope.group.get_or_insert_with(|| source.slice_ref(group))
            }
            _ => {}
        }
    }
    envelope.annotations.delivery_time = sections.annotations.get(DELIVERY_TIME).and_then(delivery_time);
    envelope
}

/// Whether neither the header of a stored message nor its view has a priority.
pub(crate) fn omits_priority(message: &Message) -> bool {
    Sections::parse_head(&message.body).is_ok_and(|sections| sections.header.field(header::PRIORITY) == Value::Null)
        && warren_amqp::Properties::parse(&message.properties).ok().and_then(|view| view.priority()).is_none()
}

/// The bare message and the footer of an encoded message.
pub(crate) fn bare_message(message: &[u8]) -> Option<&[u8]> {
    Sections::parse_head(message).ok().map(|sections| sections.bare)
}

/// Reads the value of [`DELIVERY_TIME`].
#[inline]
pub(super) fn delivery_time(value: Value<'_>) -> Option<u64> {
    if let Value::Timestamp(time) = value { time } else { value.as_i64()? }.try_into().ok()
}

/// The string in what AMQP 0-9-1 calls a header, or the decimal digits of its integer.
pub(crate) fn header<'a>(message: &'a [u8], name: &str) -> Option<Cow<'a, [u8]>> {
    let sections = Sections::parse(message).ok()?;
    match sections.annotations.get(name).or_else(|| sections.application_properties.get(name))? {
        Value::String(bytes) | Value::Symbol(bytes) | Value::Binary(bytes) => Some(Cow::Borrowed(bytes)),
        other => Some(Cow::Owned(other.as_i64()?.to_string().into_bytes())),
    }
}
