//! Derives a message's envelope from its properties.

use std::borrow::Cow;

use bytes::Bytes;
use warren_amqp::{FieldTable, Properties, Value};
use warren_message::{Annotations, Envelope, GROUP_HEADER, Notify};

use crate::view::{delay, mark, notify, schedule};

pub(super) const FILTER_VALUE: &str = "x-stream-filter-value";

/// The envelope of a message with these properties. Invalid values count as missing; channels refuse them
/// where RabbitMQ does.
#[must_use]
pub fn envelope(properties: &Bytes) -> Envelope {
    let Ok(parsed) = Properties::parse(properties) else { return Envelope::default() };
    // Most headers are the application's own, so one pass decides whether any lookup is needed.
    let headers = parsed.headers();
    let mut has_group = false;
    let mut has_annotations = false;
    for name in headers.iter().flat_map(FieldTable::names).filter(|name| name.starts_with(b"x-")) {
        *(if name == GROUP_HEADER.as_bytes() { &mut has_group } else { &mut has_annotations }) = true;
    }
    let group = has_group.then(|| header(properties, GROUP_HEADER)).flatten().map(|group| match group {
        Cow::Borrowed(text) => properties.slice_ref(text),
        Cow::Owned(digits) => digits.into(),
    });
    let headers = headers.filter(|_| has_annotations);
    Envelope {
        ttl: parsed.expiration().and_then(|ttl| std::str::from_utf8(&ttl).ok()?.parse().ok()),
        priority: parsed.priority().unwrap_or(0),
        id: parsed.message_id(),
        group,
        timestamp: parsed.timestamp(),
        annotations: headers.map(|headers| annotations(&parsed, &headers)).unwrap_or_default(),
        ..Envelope::default()
    }
}

/// The string in a header, or the decimal digits of its integer.
pub(crate) fn header<'a>(properties: &'a [u8], name: &str) -> Option<Cow<'a, [u8]>> {
    let (kind, value) = warren_amqp::encoded_header(properties, name)?.split_first()?;
    let number: i64 = match (kind, value) {
        (b'S' | b'x', _) => return value.get(4..).map(Cow::Borrowed),
        (b'b', &[byte]) => byte.cast_signed().into(),
        (b'B', &[byte]) => byte.into(),
        (b's', _) => i16::from_be_bytes(value.try_into().ok()?).into(),
        (b'u', _) => u16::from_be_bytes(value.try_into().ok()?).into(),
        (b'I', _) => i32::from_be_bytes(value.try_into().ok()?).into(),
        (b'i', _) => u32::from_be_bytes(value.try_into().ok()?).into(),
        (b'l' | b'L', _) => i64::from_be_bytes(value.try_into().ok()?),
        _ => return None,
    };
    Some(Cow::Owned(number.to_string().into_bytes()))
}

fn annotations(properties: &Properties, headers: &FieldTable) -> Annotations {
    // The mark says that the publisher may name a queue for notifications.
    let request = mark::is_set(properties.as_bytes()).then(|| notify::read(headers).ok().flatten()).flatten();
    let deduplication_value = headers.get("x-deduplication-header").and_then(deduplication_value);
    let ttl = || headers.get("x-cache-ttl")?.as_i64()?.try_into().ok();
    Annotations {
        delay: delay::read(headers),
        schedule: schedule::read(headers, properties.message_id().as_deref()).ok().flatten(),
        deduplication_ttl: deduplication_value.as_ref().and_then(|_| ttl()),
        deduplication_value,
        notify: request.map(|request| Notify { check_after: request.check_after }),
        filter_value: string(headers, FILTER_VALUE),
        ..Annotations::default()
    }
}

fn string(headers: &FieldTable, name: &str) -> Option<Bytes> {
    if let Value::LongStr(value) = headers.get(name)? { Some(value) } else { None }
}

/// A letter for the value's type, followed by its bytes. Logs contain hashes of these, so this must never change.
fn deduplication_value(value: Value) -> Option<Bytes> {
    let tagged = |kind: u8, bytes: &[u8]| Some([&[kind], bytes].concat().into());
    match value {
        Value::Void => None,
        Value::LongStr(text) => tagged(b'S', &text),
        Value::Bool(truth) => tagged(b't', &[u8::from(truth)]),
        other => match other.as_i64() {
            Some(number) => tagged(b'l', &number.to_le_bytes()),
            None => tagged(b'?', format!("{other:?}").as_bytes()),
        },
    }
}

#[cfg(test)]
mod tests {
    use warren_amqp::PropertiesBuilder;
    use warren_message::{GroupKey, Message, ScheduleCommand, group_hash};

    use super::*;
    use crate::CODEC;

    #[test]
    fn a_group_has_the_same_hash_whichever_part_names_it() {
        let integers = [Value::I8(7), Value::U8(7), Value::I16(7), Value::U16(7), Value::I32(7), Value::U32(7)];
        let named = integers.into_iter().chain([Value::I64(7), Value::from("7")]).map(|value| (value, Some("7")));
        let others = [(Value::I16(-7), Some("-7")), (Value::from(""), None), (Value::Bool(true), None)];
        for (value, name) in named.chain(others) {
            let headers = FieldTable::from([("tenant", value.clone()), (GROUP_HEADER, value)]);
            let properties = PropertiesBuilder { headers: Some(headers), ..Default::default() }.encode();
            let bare = Message::bare("x".into(), name.unwrap_or_default().into(), properties, Bytes::new());
            let sealed = Message { envelope: envelope(&bare.properties).encode(), ..bare };
            for key in [GroupKey::Id, GroupKey::Header("tenant".into()), GroupKey::RoutingKey] {
                assert_eq!(CODEC.group_hash(&key, &sealed), name.map(|name| group_hash(name.as_bytes())), "{key}");
            }
            assert_eq!(CODEC.group_hash(&GroupKey::Header("other".into()), &sealed), None);
        }
    }

    #[test]
    fn headers_become_annotations_and_notifications_need_the_mark() {
        let headers = FieldTable::from([
            ("x-delay", Value::from("7")),
            ("x-scheduled", Value::from("move")),
            ("x-deduplication-header", Value::I8(5)),
            ("x-cache-ttl", Value::from(9)),
            ("x-notify", Value::from("outcomes")),
            ("x-stream-filter-value", Value::from(1)),
        ]);
        let builder = PropertiesBuilder { headers: Some(headers), message_id: Some("id".into()), ..Default::default() };
        let unmarked = Annotations {
            delay: Some(7),
            schedule: Some(ScheduleCommand::Move(7)),
            deduplication_value: Some(Bytes::from_static(b"l\x05\0\0\0\0\0\0\0")),
            deduplication_ttl: Some(9),
            ..Annotations::default()
        };
        assert_eq!(envelope(&builder.encode()).annotations, unmarked);
        let marked = Annotations { notify: Some(Notify { check_after: None }), ..unmarked };
        assert_eq!(envelope(&mark::set(&builder.encode())).annotations, marked);
        assert_eq!(envelope(&Bytes::from_static(&[0xff])), Envelope::default());
    }
}
