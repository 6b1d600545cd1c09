//! Converts an AMQP 1.0 message to AMQP 0-9-1.

use bytes::Bytes;
use warren_amqp::{FieldTable, PropertiesBuilder, Value as Field};
use warren_amqp10::section::{header, property};
use warren_amqp10::{Sections, Value};
use warren_message::Message;

use super::values::{Converter, is_short, seconds, uuid_urn};
use super::{CC, ENCODED_BODY, EXCHANGE, ROUTING_KEY, TYPE};
use crate::Metadata;

/// Headers beyond this many bytes are dropped, because 0-9-1 delivers all properties in one frame.
pub(super) const MAX_HEADERS: usize = 120 << 10;

/// Replaces the sections in a message's body by 0-9-1 properties and a 0-9-1 body. Stream clients may publish bytes that
/// are not AMQP 1.0; these remain the body.
pub(crate) fn to_091(message: &mut Message) {
    let source = message.body.clone();
    let Ok(sections) = Sections::parse(&source) else {
        message.properties = PropertiesBuilder::default().encode();
        return;
    };
    if message.properties.is_empty() {
        message.properties = view(&source, &sections);
        // Only stream clients can set the route in this way. Other messages with these annotations have a view.
        for (part, name) in [(&mut message.exchange, EXCHANGE), (&mut message.routing_key, ROUTING_KEY)] {
            if let Some(value) = sections.annotations.get(name).and_then(|value| short(&source, value)) {
                *part = value;
            }
        }
    }
    let data = || sections.body_values().filter_map(|it| if let Value::Binary(data) = it { Some(data) } else { None });
    message.body = match data().nth(1) {
        _ if sections.has_typed_body => source.slice_ref(sections.body),
        None => source.slice_ref(data().next().unwrap_or_default()),
        Some(_) => data().collect::<Vec<_>>().concat().into(),
    };
}

/// The encoded 0-9-1 properties of a message. `sections` must be parsed from `source`.
#[must_use]
pub fn view(source: &Bytes, sections: &Sections<'_>) -> Bytes {
    let Sections { header, properties, annotations, .. } = *sections;
    let short_property = |index| short(source, properties.field(index));
    let kind = sections.has_typed_body.then(|| ENCODED_BODY.into());
    metadata(source, sections).encode(PropertiesBuilder {
        delivery_mode: match header.field(header::DURABLE) {
            Value::Bool(durable) => Some(1 + u8::from(durable)),
            _ => None,
        },
        priority: if let Value::U8(priority) = header.field(header::PRIORITY) { Some(priority) } else { None },
        content_type: short_property(property::CONTENT_TYPE),
        content_encoding: short_property(property::CONTENT_ENCODING),
        app_id: short_property(property::GROUP_ID),
        kind: kind.or_else(|| short(source, annotations.get(TYPE)?)),
        ..PropertiesBuilder::default()
    })
}

pub(super) fn metadata(source: &Bytes, sections: &Sections<'_>) -> Metadata {
    let Sections { header, properties, annotations, application_properties, .. } = *sections;
    let short_property = |index| short(source, properties.field(index));
    // As in RabbitMQ, only a binary ID is always a byte array.
    let converter = Converter { space: MAX_HEADERS, binary: Field::Octets };
    let mut headers = Headers { source, fields: Vec::new(), converter };
    let message_id = headers.id("x-message-id", properties.field(property::MESSAGE_ID));
    let correlation_id = headers.id("x-correlation-id", properties.field(property::CORRELATION_ID));
    headers.converter.binary = crate::headers::of_bytes;
    annotations.fields().for_each(|(name, value)| headers.annotation(name, value));
    for (name, value) in application_properties.fields() {
        // In 0-9-1 these headers add routing keys, which only the annotation `x-cc` may do here.
        if name != b"CC" && name != b"BCC" {
            headers.add(source.slice_ref(name), value);
        }
    }
    Metadata {
        headers: headers.finish(),
        message_id,
        correlation_id,
        timestamp: match properties.field(property::CREATION_TIME) {
            Value::Timestamp(time) => Some(seconds(time)),
            _ => None,
        },
        expiration: if let Value::U32(ttl) = header.field(header::TTL) { Some(ttl.to_string().into()) } else { None },
        reply_to: short_property(property::REPLY_TO).map(reply_queue).filter(|queue| is_short(queue)),
        user_id: short_property(property::USER_ID),
    }
}

fn short(source: &Bytes, value: Value<'_>) -> Option<Bytes> {
    let (Value::String(bytes) | Value::Symbol(bytes) | Value::Binary(bytes)) = value else { return None };
    is_short(bytes).then(|| source.slice_ref(bytes))
}

/// The 0-9-1 form of a message ID or correlation ID; `None` if it is binary or too long.
pub(super) fn id(source: &Bytes, id: Value<'_>) -> Option<Bytes> {
    match id {
        Value::String(_) | Value::Symbol(_) => short(source, id),
        Value::U64(number) => Some(number.to_string().into()),
        Value::Uuid(uuid) => Some(uuid_urn(uuid)),
        _ => None,
    }
}

/// The queue in an address of the form `/queues/NAME`, or else the address.
fn reply_queue(address: Bytes) -> Bytes {
    match address.strip_prefix(b"/queues/") {
        Some(name) => percent_encoding::percent_decode(name).collect(),
        None => address,
    }
}

/// The headers of the converted message.
struct Headers<'a> {
    source: &'a Bytes,
    fields: Vec<(Bytes, Field)>,
    converter: Converter,
}

impl Headers<'_> {
    /// Converts an ID, or moves it to a header if it is binary or too long.
    fn id(&mut self, header: &'static str, value: Value<'_>) -> Option<Bytes> {
        let converted = id(self.source, value);
        if converted.is_none() && matches!(value, Value::String(_) | Value::Symbol(_) | Value::Binary(_)) {
            self.add(header.into(), value);
        }
        converted
    }

    fn annotation(&mut self, name: &[u8], value: Value<'_>) {
        let is_internal =
            name.starts_with(b"x-basic-") || name == EXCHANGE.as_bytes() || name == ROUTING_KEY.as_bytes();
        if name == CC.as_bytes() {
            self.add("CC".into(), value);
        } else if name.starts_with(b"x-") && !is_internal {
            self.add(self.source.slice_ref(name), value);
        }
    }

    /// Adds a header, unless it has no 0-9-1 form or does not fit.
    fn add(&mut self, name: Bytes, value: Value<'_>) {
        let mut converter = self.converter;
        if let Some(field) = converter.named(&name, value, 0) {
            self.fields.push((name, field));
            self.converter = converter;
        }
    }

    /// The table, sorted by name and without repeated names.
    fn finish(mut self) -> Option<FieldTable> {
        self.fields.sort_by(|one, other| one.0.cmp(&other.0));
        self.fields.dedup_by(|later, earlier| later.0 == earlier.0);
        (!self.fields.is_empty()).then(|| self.fields.into_iter().collect())
    }
}
