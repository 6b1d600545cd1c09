//! Converts between one record and one AMQP 0-9-1 message.

use bytes::Bytes;
use warren_amqp::{FieldTable, Properties, PropertiesBuilder, Value};
use warren_kafka::batch::{Builder, Record, RecordSet};
use warren_message::Message;

use crate::headers::as_bytes;
use crate::keys::{self, KEY, TOMBSTONE};

/// The header that counts the headers that did not fit.
const DROPPED: &str = "x-kafka-dropped-headers";
/// The maximum size of the converted headers in bytes. All properties must fit into one frame of the usual 128 KiB.
const MAX_HEADERS: usize = 100_000;
/// The longest header name or string property, in bytes.
const SHORT: usize = u8::MAX as usize;

/// The string properties that records carry as headers, with the names of those headers.
fn string_properties(builder: &mut PropertiesBuilder) -> [(&'static [u8], &mut Option<Bytes>); 7] {
    [
        (b"content-type", &mut builder.content_type),
        (b"content-encoding", &mut builder.content_encoding),
        (b"correlation-id", &mut builder.correlation_id),
        (b"reply-to", &mut builder.reply_to),
        (b"message-id", &mut builder.message_id),
        (b"type", &mut builder.kind),
        (b"app-id", &mut builder.app_id),
    ]
}

fn header_value(records: &RecordSet, value: Option<&[u8]>) -> Value {
    value.map_or(Value::Void, |bytes| crate::headers::of_bytes(records.share(bytes)))
}

/// The encoded properties and the body of a record from `records`. The message is persistent.
#[must_use]
pub fn to_amqp(records: &RecordSet, record: &Record<'_>) -> (Bytes, Bytes) {
    let timestamp = u64::try_from(record.timestamp).ok().map(|millis| millis / 1_000);
    let mut builder = PropertiesBuilder { delivery_mode: Some(2), timestamp, ..PropertiesBuilder::default() };
    let mut headers = Vec::new();
    let mut room = MAX_HEADERS;
    let mut dropped = 0;
    let key = record.key.map(|key| (KEY.as_bytes(), Some(key)));
    // A header with the name of the key would give the record another key in other protocols.
    let own = record.headers.clone().filter(|(name, _)| key.is_none() || *name != KEY.as_bytes());
    for (name, value) in key.into_iter().chain(own) {
        let text = value.filter(|value| value.len() <= SHORT && std::str::from_utf8(value).is_ok());
        let property =
            string_properties(&mut builder).into_iter().find(|(known, slot)| *known == name && slot.is_none());
        // A field also has a type and two lengths.
        let size = name.len() + value.map_or(0, <[u8]>::len) + 6;
        match (property, text) {
            (Some((_, slot)), Some(text)) => *slot = Some(records.share(text)),
            _ if name.len() > SHORT || size > room || std::str::from_utf8(name).is_err() => dropped += 1,
            _ => {
                room -= size;
                headers.push((Bytes::copy_from_slice(name), header_value(records, value)));
            }
        }
    }
    headers.extend(record.value.is_none().then(|| (TOMBSTONE.into(), Value::Bool(true))));
    headers.extend((dropped > 0).then(|| (DROPPED.into(), Value::I32(dropped))));
    builder.headers = (!headers.is_empty()).then(|| headers.into_iter().collect::<FieldTable>());
    (builder.encode(), records.share(record.value.unwrap_or_default()))
}

/// Appends a bare 0-9-1 message to a batch. The timestamp is in milliseconds since 1970.
pub(super) fn push(batch: &mut Builder, offset_delta: u32, timestamp: i64, message: &Message) {
    let mut properties = Properties::parse(&message.properties).map(|parsed| parsed.to_builder()).unwrap_or_default();
    let fields: Vec<_> = properties.headers.iter().flat_map(FieldTable::iter).collect();
    let key = keys::key(message);
    let is_tombstone = keys::is_tombstone(message);
    let value = (!is_tombstone).then_some(&message.body[..]);
    let own = fields.iter().filter(|(name, _)| name != KEY && !(is_tombstone && name == TOMBSTONE));
    // Kafka clients decode a name as UTF-8.
    let own = own.filter(|(name, _)| str::from_utf8(name).is_ok());
    let headers: Vec<_> = own.filter_map(|(name, field)| Some((&name[..], as_bytes(field)?))).collect();
    let strings = string_properties(&mut properties);
    let strings = strings.iter().filter_map(|(name, slot)| Some((*name, Some(slot.as_deref()?))));
    let headers: Vec<_> = strings.chain(headers.iter().map(|(name, bytes)| (*name, bytes.as_deref()))).collect();
    batch.push(offset_delta, timestamp, key.as_deref(), value, &headers);
}
