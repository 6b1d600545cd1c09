//! Converts an MQTT message to AMQP 0-9-1.

use std::collections::BTreeMap;

use bytes::Bytes;
use warren_amqp::{PropertiesBuilder, ShortStr, Value};
use warren_message::Message;
use warren_mqtt::{Property, PropertyIter, topic};

use super::{CORRELATION, Publication, RESPONSE_TOPIC, TOPIC, user_properties};
use crate::Metadata;

/// Headers beyond this many bytes are dropped, because 0-9-1 delivers all properties in one frame.
const MAX_HEADERS: usize = 120 << 10;

/// Replaces the publication in a message's body by 0-9-1 properties and the payload.
pub(crate) fn to_091(message: &mut Message) {
    let publication = Publication::parse(&message.body).unwrap_or_default();
    if message.properties.is_empty() {
        message.properties = view(&publication);
    }
    message.body = message.body.slice_ref(publication.payload);
}

/// The encoded 0-9-1 properties of a message.
#[must_use]
pub fn view(publication: &Publication<'_>) -> Bytes {
    let content_type = PropertyIter::new(publication.properties).filter_map(|property| match property {
        Property::ContentType(text) if is_short(text.as_bytes()) => Some(Bytes::copy_from_slice(text.as_bytes())),
        _ => None,
    });
    metadata(publication).encode(PropertiesBuilder {
        delivery_mode: Some(if publication.qos > 0 { 2 } else { 1 }),
        content_type: content_type.last(),
        ..PropertiesBuilder::default()
    })
}

fn is_short(bytes: &[u8]) -> bool {
    bytes.len() <= ShortStr::MAX && !bytes.contains(&0) && str::from_utf8(bytes).is_ok()
}

pub(super) fn metadata(publication: &Publication<'_>) -> Metadata {
    let expiration = publication.expiry.map(|expiry| expiry.ttl().to_string().into());
    let mut metadata = Metadata { expiration, ..Metadata::default() };
    let mut headers = Headers { fields: BTreeMap::new(), space: MAX_HEADERS };
    if publication.topic.len() > ShortStr::MAX || publication.topic.contains('.') {
        headers.add(TOPIC, publication.topic.as_bytes());
    }
    for property in PropertyIter::new(publication.properties) {
        match property {
            Property::CorrelationData(data) if is_short(data) => {
                metadata.correlation_id = Some(Bytes::copy_from_slice(data));
            }
            Property::CorrelationData(data) => headers.add(CORRELATION, data),
            Property::ResponseTopic(topic) => headers.add(RESPONSE_TOPIC, topic::to_key(topic).as_bytes()),
            _ => {}
        }
    }
    // In 0-9-1, `CC` and `BCC` are lists of further routing keys.
    for (name, value) in user_properties(publication.properties).filter(|(name, _)| !matches!(*name, "CC" | "BCC")) {
        headers.add(name, value.as_bytes());
    }
    if !headers.fields.is_empty() {
        let fields = headers.fields.into_iter().map(|(name, value)| (Bytes::copy_from_slice(name.as_bytes()), value));
        metadata.headers = Some(fields.collect());
    }
    metadata
}

/// The headers of the converted message, sorted by name.
struct Headers<'a> {
    fields: BTreeMap<&'a str, Value>,
    space: usize,
}

impl<'a> Headers<'a> {
    /// Adds a header, unless its name is taken or too long, or it does not fit.
    fn add(&mut self, name: &'a str, value: &[u8]) {
        // A field also has a type and two lengths.
        let Some(space) = self.space.checked_sub(name.len() + value.len() + 6) else { return };
        if name.len() <= ShortStr::MAX && !self.fields.contains_key(name) {
            self.fields.insert(name, crate::headers::of_bytes(Bytes::copy_from_slice(value)));
            self.space = space;
        }
    }
}
