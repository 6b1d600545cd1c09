//! AMQP 0-9-1 messages.

mod envelope;

use bytes::Bytes;
use warren_amqp::uri::Uri;
use warren_amqp::{FieldTable, PropertiesBuilder, Value};
use warren_message::{EncodedEnvelope, Format, GROUP_HEADER, Message};

use crate::CODEC;
use crate::view::mark;

pub use envelope::envelope;
pub(crate) use envelope::header;

/// The longest exchange name, routing key and message ID, in bytes.
const SHORT: usize = u8::MAX as usize;

/// Converts a message to a bare 0-9-1 message, whose properties may then be changed freely.
///
/// A message of a format without a conversion of its own keeps its body, and gets the attributes of its envelope as
/// properties. An ID or a routing key that is too long for 0-9-1 moves to the header `x-message-id` or `x-routing-key`.
#[inline]
pub fn convert(message: &mut Message) {
    match message.envelope.format() {
        Format::AMQP_10 => crate::amqp10::to_091(message),
        Format::MQTT => crate::mqtt::to_091(message),
        _ if !message.fits_bare() => translate(message),
        _ => {}
    }
    message.envelope = EncodedEnvelope::default();
}

/// The result of [`convert`].
#[must_use]
pub fn converted(mut message: Message) -> Message {
    convert(&mut message);
    message
}

/// The host and port in a broker's URI, without the credentials; `None` if the URI is invalid.
#[must_use]
pub fn authority(uri: &str) -> Option<String> {
    uri.parse::<Uri>().ok().map(|uri| uri.authority)
}

#[cold]
fn translate(message: &mut Message) {
    let envelope = CODEC.envelope_of(message);
    let mut added: Vec<(&'static str, Bytes)> = Vec::new();
    let own = warren_amqp::Properties::parse(&message.properties).ok().filter(|_| envelope.format == Format::AMQP_091);
    let mut builder = own.map(|own| own.to_builder()).unwrap_or_else(|| {
        let id = envelope.id.clone();
        let long_id = envelope.id.filter(|id| id.len() > SHORT);
        added.extend(envelope.group.map(|group| (GROUP_HEADER, group)));
        added.extend(envelope.annotations.filter_value.map(|value| (envelope::FILTER_VALUE, value)));
        added.extend(long_id.map(|id| ("x-message-id", id)));
        PropertiesBuilder {
            delivery_mode: Some(2),
            priority: Some(envelope.priority).filter(|priority| *priority > 0),
            expiration: envelope.ttl.map(|ttl| ttl.to_string().into()),
            message_id: id.filter(|id| id.len() <= SHORT),
            timestamp: envelope.timestamp,
            ..PropertiesBuilder::default()
        }
    });
    if message.routing_key.len() > SHORT {
        added.push(("x-routing-key", message.routing_key.clone()));
    }
    shorten(&mut message.exchange);
    shorten(&mut message.routing_key);
    if !added.is_empty() {
        let added = added.into_iter().map(|(name, value)| (Bytes::from(name), Value::LongStr(value)));
        builder.headers = Some(builder.headers.unwrap_or_default().iter().chain(added).collect::<FieldTable>());
    }
    let is_marked = envelope.format == Format::AMQP_091 && mark::is_set(&message.properties);
    message.properties = if is_marked { mark::set(&builder.encode()) } else { builder.encode() };
}

/// Cuts a name to the length of a short string, between two UTF-8 characters.
fn shorten(name: &mut Bytes) {
    let is_boundary = |at: &usize| name.get(*at).is_none_or(|byte| byte & 0xc0 != 0x80);
    let end = (0..=SHORT).rev().find(is_boundary).unwrap_or(SHORT);
    name.truncate(end);
}

#[cfg(test)]
#[allow(clippy::unwrap_used)]
mod tests {
    use warren_amqp::{Properties, Sequence};
    use warren_message::{Annotations, Envelope, Origin, RemoteQueue};

    use super::*;

    #[test]
    fn a_message_of_the_same_protocol_keeps_its_bytes() {
        let properties = PropertiesBuilder { priority: Some(9), ..PropertiesBuilder::default() }.encode();
        let bare = Message::bare("x".into(), "k".into(), properties, "body".into());
        let mut sealed = [(1, bare.clone())];
        CODEC.seal(&mut sealed, false);
        assert!(sealed[0].1.envelope.is_special());
        let delivered = converted(sealed[0].1.clone());
        assert_eq!((delivered.properties.as_ptr(), &delivered), (bare.properties.as_ptr(), &bare));
    }

    #[test]
    fn a_message_of_another_format_keeps_its_envelope_and_body() {
        let neutral = Envelope {
            ttl: Some(60_000),
            priority: 3,
            id: Some("id".into()),
            group: Some("group".into()),
            timestamp: Some(1_700_000_000),
            annotations: Annotations { filter_value: Some("red".into()), ..Annotations::default() },
            ..Envelope::default()
        };
        let topic = Bytes::from("é".repeat(200));
        let delivered = converted(Message {
            envelope: Envelope { format: Format(9), ..neutral.clone() }.encode(),
            ..Message::bare("x".into(), topic.clone(), "not AMQP".into(), "body".into())
        });
        assert_eq!((envelope(&delivered.properties), &delivered.body[..]), (neutral, &b"body"[..]));
        assert_eq!(delivered.routing_key, "é".repeat(127));
        let headers = Properties::parse(&delivered.properties).unwrap().headers().unwrap();
        assert_eq!(headers.get("x-routing-key"), Some(Value::LongStr(topic)));
    }

    #[test]
    fn sealing_moves_each_sequence_number_into_its_own_envelope() {
        let plain = PropertiesBuilder::default().encode();
        let numbered = |number| Sequence { session: 7, number, floor: 1 }.write(&plain, &mut bytes::BytesMut::new());
        let all = [numbered(1), plain.clone(), plain.clone(), numbered(2), numbered(2)];
        let mut messages = all.map(|properties| (0, Message { properties, ..Message::default() }));
        CODEC.seal(&mut messages, false);
        assert!(messages.iter().all(|(_, message)| message.properties == plain));
        let origins = messages.map(|(_, mut message)| message.envelope.take_sender()?.origin);
        let origin = |sequence| Some(Origin { queue: RemoteQueue::session(7), sequence, floor: 1 });
        assert_eq!(origins, [origin(1), None, None, origin(2), origin(2)]);
    }
}
