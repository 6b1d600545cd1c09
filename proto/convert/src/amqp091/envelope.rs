//! Derives a message's envelope from its properties.

use bytes::Bytes;
use warren_amqp::{FieldTable, Properties, Value};
use warren_message::{Annotations, Envelope, Notify};

use super::{delay, mark, notify, schedule};

pub(super) const GROUP: &str = "x-group-id";
pub(super) const FILTER_VALUE: &str = "x-stream-filter-value";

/// The envelope of a message with these properties. Invalid values count as missing; channels refuse them
/// where RabbitMQ does.
#[must_use]
pub fn envelope(properties: &Bytes) -> Envelope {
    let Ok(parsed) = Properties::parse(properties) else { return Envelope::default() };
    // Most headers are the application's own, so one pass decides whether any lookup is needed.
    let headers = parsed.headers().filter(|headers| headers.iter().any(|(name, _)| name.starts_with(b"x-")));
    Envelope {
        ttl: parsed.expiration().and_then(|ttl| std::str::from_utf8(&ttl).ok()?.parse().ok()),
        priority: parsed.priority().unwrap_or(0),
        id: parsed.message_id(),
        group: headers.as_ref().and_then(|headers| string(headers, GROUP)),
        timestamp: parsed.timestamp(),
        annotations: headers.map(|headers| annotations(&parsed, &headers)).unwrap_or_default(),
        ..Envelope::default()
    }
}

fn annotations(properties: &Properties, headers: &FieldTable) -> Annotations {
    // The mark says that the publisher may name a queue for notifications.
    let request = mark::is_set(properties.as_bytes()).then(|| notify::read(headers).ok().flatten()).flatten();
    let deduplication_value = headers.get("x-deduplication-header").and_then(deduplication_value);
    let ttl = || headers.get("x-cache-ttl")?.as_i64()?.try_into().ok();
    Annotations {
        delay: delay::read(headers),
        schedule: schedule::read(properties).ok().flatten(),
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
    use warren_message::ScheduleCommand;

    use super::*;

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
