//! Converts an AMQP 0-9-1 message to MQTT.

use bytes::Bytes;
use warren_amqp::{FieldTable, Properties, Sequence};
use warren_message::Message;
use warren_mqtt::{Property, topic};

use super::{CORRELATION, Publication, RESPONSE_TOPIC, request};
use crate::headers::as_bytes;
use crate::view::origin;

/// The encoded [`Publication`] for a bare 0-9-1 message. `None` if its routing key is not a valid topic.
#[must_use]
pub fn from_091(message: &Message) -> Option<Bytes> {
    let topic = topic::from_key(str::from_utf8(&message.routing_key).ok()?)?;
    let parsed = Properties::parse(&message.properties).ok();
    let qos = u8::from(parsed.as_ref().is_some_and(Properties::is_persistent));
    let properties = parsed.as_ref().map(|parsed| properties(&message.exchange, parsed)).unwrap_or_default();
    let publication =
        Publication { topic: &topic, qos, properties: &properties, payload: &message.body, ..Publication::default() };
    Some(publication.encode())
}

/// The text in these bytes, if every MQTT client accepts it.
fn text(bytes: &[u8]) -> Option<&str> {
    str::from_utf8(bytes).ok().filter(|text| topic::is_portable(text))
}

fn properties(exchange: &[u8], parsed: &Properties) -> Vec<u8> {
    let mut out = Vec::new();
    if let Some(content_type) = parsed.content_type().as_deref().and_then(text) {
        Property::ContentType(content_type).encode(&mut out);
    }
    // A repeated Correlation Data or Response Topic would be a protocol error.
    let mut has_correlation = false;
    let mut has_response_topic = false;
    if let Some(id) = parsed.correlation_id() {
        Property::CorrelationData(&id).encode(&mut out);
        has_correlation = true;
    }
    if let Some(topic) = parsed.reply_to().and_then(|address| request::response_topic(exchange, &address)) {
        Property::ResponseTopic(&topic).encode(&mut out);
        has_response_topic = true;
    }
    for (name, value) in parsed.headers().iter().flat_map(FieldTable::iter) {
        let (Some(name), Some(Some(value))) = (text(&name), as_bytes(&value)) else { continue };
        match name {
            CORRELATION if !has_correlation && value.len() <= usize::from(u16::MAX) => {
                Property::CorrelationData(&value).encode(&mut out);
                has_correlation = true;
            }
            RESPONSE_TOPIC if !has_response_topic => {
                let topic = text(&value).and_then(topic::from_key);
                topic.iter().for_each(|topic| Property::ResponseTopic(topic).encode(&mut out));
                has_response_topic = true;
            }
            // A queue would have removed these, but direct subscribers have none.
            origin::HEADER | Sequence::HEADER => {}
            _ => text(&value).into_iter().for_each(|value| Property::User(name, value).encode(&mut out)),
        }
    }
    out
}
