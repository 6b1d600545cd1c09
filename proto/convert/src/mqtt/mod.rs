//! MQTT messages.
//!
//! A message of [`Format::MQTT`] has one encoded [`Publication`] as its body, which never changes. Its routing key is the
//! translation of its topic. As with AMQP 1.0, its properties are empty unless the broker acts on its headers or has
//! changed them. They then hold its AMQP 0-9-1 form, the *view*.
//!
//! The conversions from and to AMQP 0-9-1 follow RabbitMQ, and other formats convert through AMQP 0-9-1.

mod from_091;
mod publication;
mod publish;
mod request;
#[cfg(test)]
#[allow(clippy::unwrap_used)]
mod tests;
mod to_091;

use std::borrow::Cow;

use bytes::{Bytes, BytesMut};
use warren_amqp::Properties;
use warren_message::{EncodedEnvelope, Envelope, Format, Message, Sender};
use warren_mqtt::{Property, PropertyIter, topic};

pub use from_091::from_091;
pub use publication::{Expiry, Publication, publisher_id};
pub use publish::MqttPublish;
pub(crate) use request::Request;
pub(crate) use to_091::to_091;
pub use to_091::view;

use crate::amqp091;
use crate::view::delivery;

/// The header for the response topic, which is translated like a routing key.
const RESPONSE_TOPIC: &str = "x-reply-to-topic";
/// The header for correlation data that is binary or too long for `correlation-id`.
const CORRELATION: &str = "x-correlation-id";
/// The header for a topic that cannot be derived from the routing key.
const TOPIC: &str = "x-mqtt-topic";

fn user_properties(encoded: &[u8]) -> impl Iterator<Item = (&str, &str)> {
    PropertyIter::new(encoded)
        .filter_map(|it| if let Property::User(name, value) = it { Some((name, value)) } else { None })
}

/// Whether a user property may be a header that the broker acts on. Such a message is stored with its [`view`], so that
/// it is treated exactly as a 0-9-1 message with these headers.
#[inline]
#[must_use]
pub fn needs_view(publication: &Publication<'_>) -> bool {
    user_properties(publication.properties).any(|(name, _)| name.starts_with("x-"))
}

/// The envelope of a message. `view` is empty unless the message has one.
#[inline]
#[must_use]
pub fn envelope(publication: &Publication<'_>, view: &Bytes, sender: Sender) -> EncodedEnvelope {
    static PLAIN: [u8; 2] = [Format::MQTT.0, 0];
    if view.is_empty() && publication.expiry.is_none() && sender == Sender::default() {
        return EncodedEnvelope::from_bytes(Bytes::from_static(&PLAIN));
    }
    // A view replaces the expiry, because a dead letter loses its time to live.
    let mut envelope = match view.is_empty() {
        true => Envelope { ttl: publication.expiry.map(Expiry::ttl), ..Envelope::default() },
        false => amqp091::envelope(view),
    };
    envelope.format = Format::MQTT;
    envelope.annotations.sender = sender;
    envelope.encode()
}

/// The original topic of an MQTT message. `None` if the message has another format, or if dead-lettering has replaced its
/// routing key. MQTT subscriptions then match the routing key.
#[must_use]
pub fn topic_of(message: &Message) -> Option<&str> {
    let body = (message.envelope.format() == Format::MQTT).then_some(&message.body)?;
    topic_in(body, &message.routing_key)
}

pub(crate) fn topic_in<'a>(body: &'a [u8], routing_key: &[u8]) -> Option<&'a str> {
    Some(Publication::parse(body)?.topic).filter(|topic| topic::to_short_key(topic).as_bytes() == routing_key)
}

/// The encoded [`Publication`] that subscribers receive for a message of any format. A dead letter has no expiry, and
/// its topic follows its routing key. `None` if that key is not a valid topic.
#[inline]
#[must_use]
pub fn for_delivery(message: &Message) -> Option<Bytes> {
    if message.envelope.format() != Format::MQTT {
        let mut message = message.clone();
        delivery::prepare(&mut message, None, &mut BytesMut::new());
        return from_091(&message);
    }
    if message.properties.is_empty() {
        return Some(message.body.clone());
    }
    let original = Publication::parse(&message.body)?;
    let topic = match topic_of(message) {
        Some(topic) => Cow::Borrowed(topic),
        None => Cow::Owned(topic::from_key(std::str::from_utf8(&message.routing_key).ok()?)?),
    };
    let expires = |_: &Expiry| Properties::parse(&message.properties).is_ok_and(|view| view.expiration().is_some());
    let current = Publication { topic: &topic, expiry: original.expiry.filter(expires), ..original };
    let is_unchanged = (current.topic, current.expiry) == (original.topic, original.expiry);
    Some(if is_unchanged { message.body.clone() } else { current.encode() })
}

/// The first user property with this name, in the body of a message.
pub(crate) fn header<'a>(body: &'a [u8], name: &str) -> Option<Cow<'a, [u8]>> {
    let (_, value) = user_properties(Publication::parse(body)?.properties).find(|(own, _)| *own == name)?;
    Some(Cow::Borrowed(value.as_bytes()))
}
