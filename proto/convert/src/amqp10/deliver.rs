//! Encodes a stored message for an AMQP 1.0 consumer.

use bytes::{Buf, Bytes, BytesMut};
use warren_amqp::{FieldTable, Properties};
use warren_amqp10::section::{self, header};
use warren_amqp10::{Encode, Sections, Value, encode};
use warren_message::{Format, Message};

use super::from_091::{annotation, encode_head};
use super::values::{distinct, text};
use super::{EXCHANGE, ROUTING_KEY, deaths};
use crate::intercept::{RECEIVED_TIME, SENT_TIME};
use crate::view::counts::Reported;

const STREAM_OFFSET: &str = "x-stream-offset";
const DELIVERY_COUNT: &str = "x-delivery-count";
const ACQUIRED_COUNT: &str = "x-acquired-count";

/// The facts about a delivery that the consumer receives in the header and the annotations.
#[derive(Clone, Copy, Debug, Default)]
pub struct Delivered {
    /// Whether another consumer may have had the message.
    pub redelivered: bool,
    /// The number of failed deliveries.
    pub count: u32,
    /// The earlier deliveries from this queue.
    pub earlier: Reported,
    /// The message's offset, if it is in a stream.
    pub offset: Option<u64>,
    /// When a node has received a converted message, in milliseconds since 1970, if an interceptor reports it.
    pub received_time: Option<i64>,
    /// The time of the delivery, likewise.
    pub sent_time: Option<i64>,
}

impl Delivered {
    /// Writes the header section.
    #[inline]
    pub(super) fn encode_header(self, out: &mut BytesMut, [durable, priority, ttl]: [Value<'_>; 3], has_died: bool) {
        encode::descriptor(out, section::HEADER);
        encode::list(out, |out| {
            [durable, priority, ttl].iter().for_each(|field| field.encode(out));
            (!self.redelivered && !has_died && self.earlier == Reported::default()).encode(out);
            self.count.encode(out);
            header::DELIVERY_COUNT + 1
        });
    }

    /// Writes the annotations that the broker adds, and returns the number of items.
    #[inline]
    pub(super) fn encode_annotations(self, out: &mut BytesMut, message: &Message) -> usize {
        let Reported { deliveries, acquisitions } = self.earlier;
        let mut add = |name: &str, value| encode::entry(out, Value::Symbol(name.as_bytes()), &value);
        add(EXCHANGE, text(&message.exchange))
            + add(ROUTING_KEY, text(&message.routing_key))
            + if deliveries > 0 { add(DELIVERY_COUNT, Value::I64(deliveries.into())) } else { 0 }
            + if acquisitions > 0 { add(ACQUIRED_COUNT, Value::I64(acquisitions.into())) } else { 0 }
            + self.offset.map_or(0, |offset| add(STREAM_OFFSET, Value::I64(offset.try_into().unwrap_or(i64::MAX))))
            + self.received_time.map_or(0, |time| add(RECEIVED_TIME, Value::Timestamp(time)))
            + self.sent_time.map_or(0, |time| add(SENT_TIME, Value::I64(time)))
    }

    /// Whether [`Self::encode_annotations`] writes this annotation.
    pub(super) fn replaces(self, name: &[u8]) -> bool {
        name == EXCHANGE.as_bytes()
            || name == ROUTING_KEY.as_bytes()
            || self.earlier.deliveries > 0 && name == DELIVERY_COUNT.as_bytes()
            || self.earlier.acquisitions > 0 && name == ACQUIRED_COUNT.as_bytes()
            || self.offset.is_some() && name == STREAM_OFFSET.as_bytes()
            || self.received_time.is_some() && name == RECEIVED_TIME.as_bytes()
            || self.sent_time.is_some() && name == SENT_TIME.as_bytes()
    }
}

/// Appends the first part of a delivery's payload to `head`, and returns the rest, which is not copied. The message
/// must be an AMQP 1.0 or a bare 0-9-1 message. The bare message and the footer of the former are unchanged.
#[inline]
pub fn encode_for_delivery(message: Message, delivered: Delivered, head: &mut BytesMut) -> Bytes {
    if message.envelope.format() != Format::AMQP_10 {
        encode_head(&message, delivered, head);
        return message.body;
    }
    let sections = match delivered.offset {
        None => Sections::parse_head(&message.body).ok(),
        // Stream clients may publish bytes that are not AMQP 1.0. They are delivered as data.
        Some(_) => Sections::parse(&message.body).ok().filter(|it| !message.body.is_empty() && it.validate().is_ok()),
    };
    let Some(sections) = sections else {
        let message = Message { properties: Bytes::new(), ..message };
        encode_head(&message, delivered, head);
        return message.body;
    };
    if message.properties.is_empty() {
        encode_own_head(&message, &sections, delivered, head);
    } else {
        encode_viewed_head(&message, delivered, head);
    }
    let start = message.body.len() - sections.bare.len();
    let mut bare = message.body;
    bare.advance(start);
    bare
}

#[inline]
fn encode_own_head(message: &Message, sections: &Sections<'_>, delivered: Delivered, out: &mut BytesMut) {
    let mut header = sections.header;
    delivered.encode_header(out, std::array::from_fn(|_| header.next().unwrap_or_default()), false);
    encode::descriptor(out, section::MESSAGE_ANNOTATIONS);
    encode::map(out, |out| {
        let own =
            sections.annotations.pairs().filter(|(key, _)| !key.as_text().is_some_and(|it| delivered.replaces(it)));
        own.map(|(key, value)| encode::entry(out, key, &value)).sum::<usize>()
            + delivered.encode_annotations(out, message)
    });
}

/// Applies the changes that the broker has made to the view.
#[cold]
fn encode_viewed_head(message: &Message, delivered: Delivered, out: &mut BytesMut) {
    let sections = Sections::parse(&message.body).unwrap_or_default();
    let headers_of = |view: &Bytes| Properties::parse(view).ok().and_then(|it| it.headers()).unwrap_or_default();
    let before = headers_of(&super::view(&message.body, &sections));
    let after = distinct(&headers_of(&message.properties));
    let is_changed = |name: &[u8]| {
        let value = |headers: &FieldTable| headers.iter().find(|(own, _)| own == name).map(|(_, value)| value);
        value(&before) != value(&after)
    };
    // Most views are unchanged, and comparing them by name takes quadratic time.
    let changed: Vec<Bytes> = match before == after {
        true => Vec::new(),
        false => {
            after.iter().map(|(name, _)| name).filter(|name| is_written_by_broker(name) && is_changed(name)).collect()
        }
    };
    let is_replaced = |name: &[u8]| {
        let header = if name == deaths::ANNOTATION { deaths::HEADER } else { name };
        delivered.replaces(name) || changed.iter().any(|changed| changed == header)
    };
    let has_ttl = Properties::parse(&message.properties).is_ok_and(|view| view.expiration().is_some());
    let ttl = if has_ttl { sections.header.field(header::TTL) } else { Value::Null };
    let fields = [sections.header.field(header::DURABLE), sections.header.field(header::PRIORITY), ttl];
    delivered.encode_header(out, fields, deaths::are_in(&after));
    encode::descriptor(out, section::MESSAGE_ANNOTATIONS);
    encode::map(out, |out| {
        let own = sections.annotations.pairs().filter(|(key, _)| !key.as_text().is_some_and(is_replaced));
        let added = after.iter().filter(|(name, _)| changed.contains(name));
        own.map(|(key, value)| encode::entry(out, key, &value)).sum::<usize>()
            + added.map(|(name, value)| annotation(out, &name, &value)).sum::<usize>()
            + delivered.encode_annotations(out, message)
    });
}

/// Whether dead-lettering or a delayed-message exchange sets this header.
fn is_written_by_broker(name: &[u8]) -> bool {
    let parts = name.strip_prefix(b"x-first-death-").or_else(|| name.strip_prefix(b"x-last-death-"));
    matches!(parts, Some(b"queue" | b"reason" | b"exchange")) || name == deaths::HEADER || name == b"x-delay"
}
