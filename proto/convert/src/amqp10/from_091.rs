//! Converts an AMQP 0-9-1 message to AMQP 1.0.

use bytes::{BufMut, BytesMut};
use percent_encoding::{AsciiSet, NON_ALPHANUMERIC, percent_encode};
use warren_amqp::{FieldTable, Properties, PropertiesBuilder, Value as Field};
use warren_amqp10::{Encode, Sections, Value, encode, section};
use warren_message::Message;

use super::values::{distinct, entry, text, timestamp};
use super::{CC, Delivered, ENCODED_BODY, TYPE, UUID_URN, deaths};
use crate::mqtt;
use crate::view::counts;

/// The bytes that are escaped in an address (RFC 3986).
pub(crate) const RESERVED: &AsciiSet = &NON_ALPHANUMERIC.remove(b'-').remove(b'.').remove(b'_').remove(b'~');

/// The address of a queue, `/queues/NAME`.
#[must_use]
pub fn queue_address(queue: &[u8]) -> String {
    format!("/queues/{}", percent_encode(queue, RESERVED))
}

/// Appends the AMQP 1.0 sections of a bare 0-9-1 message to `out`.
///
/// Headers that begin with `x-` become message annotations, and the others application properties, except for tables
/// and arrays, which application properties cannot hold. Names and properties that AMQP 1.0 cannot express are dropped.
pub fn encode_from_091(message: &Message, out: &mut BytesMut) {
    encode_head(message, Delivered::default(), out);
    out.put_slice(&message.body);
}

/// Appends everything that precedes the bytes of the 0-9-1 body.
pub(super) fn encode_head(message: &Message, delivered: Delivered, out: &mut BytesMut) {
    let properties = Properties::parse(&message.properties).map(|it| it.to_builder()).unwrap_or_default();
    let headers = properties.headers.as_ref().map(distinct).unwrap_or_default();
    let ttl = properties.expiration.as_ref().and_then(|ttl| std::str::from_utf8(ttl).ok()?.parse::<u64>().ok());
    let ttl = ttl.map_or(Value::Null, |ttl| Value::U32(ttl.try_into().unwrap_or(u32::MAX)));
    let durable = properties.delivery_mode == Some(2);
    let priority = properties.priority.map_or(Value::Null, Value::U8);
    let has_deaths = deaths::are_in(&headers);
    delivered.encode_header(out, [Value::Bool(durable), priority, ttl], has_deaths);
    annotations(out, message, delivered, (&headers, has_deaths), properties.kind.as_deref());
    standard_properties(out, &properties, mqtt::Request::of(&message.exchange, &headers));
    let is_simple = |value: &Field| !matches!(value, Field::Array(_) | Field::Table(_));
    let own =
        headers.iter().filter(|(name, value)| !is_annotation(name) && is_simple(value) && str::from_utf8(name).is_ok());
    let start = out.len();
    encode::descriptor(out, section::APPLICATION_PROPERTIES);
    let entries = |out: &mut BytesMut| own.map(|(name, value)| entry(out, Value::String(&name), &value)).sum();
    if encode::map(out, entries) == 0 {
        out.truncate(start);
    }
    if properties.kind.is_none_or(|kind| kind != ENCODED_BODY) || !is_body(&message.body) {
        encode::descriptor(out, section::DATA);
        encode::binary_head(out, message.body.len());
    }
}

/// Whether these bytes are valid body sections of one kind, which a footer may follow.
fn is_body(bytes: &[u8]) -> bool {
    let mut rest = bytes;
    let mut kind = None;
    while let Ok((descriptor, value)) = Value::take_described(&mut rest) {
        let is_valid = match (section::code_of(descriptor), value) {
            (code @ section::DATA, Value::Binary(_))
            | (code @ section::SEQUENCE, Value::List(_))
            | (code @ section::VALUE, _) => *kind.get_or_insert(code) == code,
            (code, _) => code == section::FOOTER,
        };
        if !is_valid || value.validate().is_err() {
            return false;
        }
    }
    kind.is_some() && Sections::parse(bytes).is_ok()
}

/// Whether a header with this name is a message annotation, whose name must be a symbol.
fn is_annotation(name: &[u8]) -> bool {
    name.starts_with(b"x-") && name.is_ascii()
}

fn annotations(
    out: &mut BytesMut,
    message: &Message,
    delivered: Delivered,
    (headers, has_deaths): (&FieldTable, bool),
    kind: Option<&[u8]>,
) {
    let is_replaced = |name: &[u8]| {
        delivered.replaces(name)
            || name == counts::HEADER.as_bytes()
            || name == CC.as_bytes() && matches!(headers.get("CC"), Some(Field::Array(_)))
            || kind.is_some() && name == TYPE.as_bytes()
            || has_deaths && name == deaths::ANNOTATION
    };
    encode::descriptor(out, section::MESSAGE_ANNOTATIONS);
    encode::map(out, |out| {
        let own = headers.iter().filter(|(name, value)| {
            name == "CC" && matches!(value, Field::Array(_)) || is_annotation(name) && !is_replaced(name)
        });
        own.map(|(name, value)| annotation(out, &name, &value)).sum::<usize>()
            + delivered.encode_annotations(out, message)
            + kind.map_or(0, |kind| encode::entry(out, Value::Symbol(TYPE.as_bytes()), &text(kind)))
    });
}

/// Writes a header as an annotation, and returns the number of items.
pub(super) fn annotation(out: &mut BytesMut, name: &[u8], value: &Field) -> usize {
    match (name, value) {
        (b"CC", _) => entry(out, Value::Symbol(CC.as_bytes()), value),
        (deaths::HEADER, Field::Array(all)) => {
            Value::Symbol(deaths::ANNOTATION).encode(out);
            deaths::encode(out, all);
            2
        }
        _ => entry(out, Value::Symbol(name), value),
    }
}

fn standard_properties(out: &mut BytesMut, properties: &PropertiesBuilder, request: Option<mqtt::Request>) {
    let (reply_to, correlation) = request.map(|request| (request.reply_to, request.correlation)).unzip();
    let correlation = correlation.flatten();
    let fields: [&dyn Encode; 11] = [
        &properties.message_id.as_deref().map(id),
        &properties.user_id,
        &Value::Null,
        &Value::Null,
        &properties.reply_to.as_deref().map(queue_address).or(reply_to),
        &properties.correlation_id.as_deref().map(id).or(correlation.as_deref().map(Value::Binary)),
        &properties.content_type.as_deref().filter(|name| name.is_ascii()).map(Value::Symbol),
        &properties.content_encoding.as_deref().filter(|name| name.is_ascii()).map(Value::Symbol),
        &Value::Null,
        &properties.timestamp.map(timestamp),
        &properties.app_id.as_ref().map(|id| String::from_utf8_lossy(id).into_owned()),
    ];
    if fields.iter().any(|field| !field.is_null()) {
        encode::descriptor(out, section::PROPERTIES);
        encode::fields(out, &fields);
    }
}

fn id(id: &[u8]) -> Value<'_> {
    id.strip_prefix(UUID_URN.as_bytes()).and_then(parse_uuid).map_or_else(|| text(id), Value::Uuid)
}

fn parse_uuid(text: &[u8]) -> Option<u128> {
    let groups = || text.split(|byte| *byte == b'-');
    let digit = |uuid: u128, digit: &u8| Some(uuid << 4 | u128::from(char::from(*digit).to_digit(16)?));
    groups().map(<[u8]>::len).eq([8, 4, 4, 4, 12]).then(|| groups().flatten().try_fold(0, digit))?
}
