//! STOMP's headers. A STOMP message has no format of its own: as in RabbitMQ, it is stored as an AMQP 0-9-1 message.
//!
//! Successive messages of a connection usually have the same headers, so both directions reuse their last result.

use std::str::FromStr;

use bytes::{Bytes, BytesMut};
use warren_amqp::{FieldTable, Properties, PropertiesBuilder, Value};
use warren_message::Message;
use warren_stomp::{Frame, REPLY_QUEUE, Version, escape_name, put_header};

/// The headers that describe a frame and not its message.
const FRAME_HEADERS: [&[u8]; 8] = [
    b"destination",
    b"receipt",
    b"content-length",
    b"transaction",
    b"message-id",
    b"subscription",
    b"ack",
    b"redelivered",
];

/// A header of a `SEND` frame that cannot be converted.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
#[error("the header '{name}' {reason}")]
pub struct HeaderError {
    name: String,
    reason: &'static str,
}

impl HeaderError {
    /// An error in the header with this name. `reason` continues the sentence.
    #[must_use]
    pub fn new(name: &[u8], reason: &'static str) -> Self {
        Self { name: String::from_utf8_lossy(&name[..name.len().min(64)]).into_owned(), reason }
    }
}

/// Parses a header's value as a number, which white space may surround.
///
/// # Errors
/// It is not a number in the range of `T`.
pub fn number<T: FromStr>(name: &[u8], value: &[u8]) -> Result<T, HeaderError> {
    let parsed = std::str::from_utf8(value.trim_ascii()).ok().and_then(|text| text.parse().ok());
    parsed.ok_or_else(|| HeaderError::new(name, "is not a whole number in the valid range"))
}

/// Converts the headers of `SEND` frames to AMQP 0-9-1 properties.
#[derive(Debug, Default)]
pub struct ToProperties {
    /// The names and values of the last frame, each followed by a NUL byte, which no header contains.
    last: Vec<u8>,
    current: Vec<u8>,
    properties: Option<Bytes>,
}

impl ToProperties {
    /// The encoded properties. `reply_to` replaces the value of that header.
    ///
    /// # Errors
    /// A name or a property is longer than 255 bytes, or a numeric property is invalid.
    pub fn convert(&mut self, frame: &Frame, reply_to: Option<&[u8]>) -> Result<Bytes, HeaderError> {
        let headers = || {
            let stored = frame.headers().filter(|(name, _)| !FRAME_HEADERS.contains(name));
            stored.map(|(name, value)| (name, reply_to.filter(|_| name == b"reply-to").unwrap_or(value)))
        };
        self.current.clear();
        for part in headers().flat_map(|(name, value)| [name, value]) {
            self.current.extend_from_slice(part);
            self.current.push(0);
        }
        if let Some(properties) = self.properties.as_ref().filter(|_| self.current == self.last) {
            return Ok(properties.clone());
        }
        let properties = encode(headers())?;
        std::mem::swap(&mut self.last, &mut self.current);
        Ok(self.properties.insert(properties).clone())
    }
}

fn encode<'a>(headers: impl Iterator<Item = (&'a [u8], &'a [u8])>) -> Result<Bytes, HeaderError> {
    let mut builder = PropertiesBuilder::default();
    let mut table = Vec::new();
    for (name, value) in headers {
        let short = |text: &[u8], reason| match text.len() {
            0..=255 => Ok(Bytes::copy_from_slice(text)),
            _ => Err(HeaderError::new(name, reason)),
        };
        let text = || short(value, "is longer than 255 bytes").map(Some);
        match name {
            b"content-type" => builder.content_type = text()?,
            b"content-encoding" => builder.content_encoding = text()?,
            b"persistent" => builder.delivery_mode = matches!(value, b"true" | b"True").then_some(2),
            // A queue treats every priority above its maximum alike.
            b"priority" => builder.priority = Some(number::<i64>(name, value)?.clamp(0, 255) as u8),
            b"correlation-id" => builder.correlation_id = text()?,
            b"reply-to" => builder.reply_to = text()?,
            b"expiration" => builder.expiration = text()?,
            b"amqp-message-id" => builder.message_id = text()?,
            b"timestamp" => builder.timestamp = Some(number(name, value)?),
            b"type" => builder.kind = text()?,
            b"user-id" => builder.user_id = text()?,
            b"app-id" => builder.app_id = text()?,
            _ => {
                let name = short(name, "has a name of more than 255 bytes")?;
                table.push((name, Value::LongStr(Bytes::copy_from_slice(value))));
            }
        }
    }
    builder.headers = (!table.is_empty()).then(|| FieldTable::from_iter(table));
    Ok(builder.encode())
}

/// Converts the route and the properties of AMQP 0-9-1 messages to the headers of `MESSAGE` frames.
#[derive(Debug, Default)]
pub struct ToHeaders {
    /// Copies of the last message's exchange, routing key and properties.
    last: [Vec<u8>; 3],
    lines: BytesMut,
}

impl ToHeaders {
    /// The encoded header lines, beginning with `destination`. `version` and `topic_exchange` must not change.
    pub fn convert(&mut self, message: &Message, version: Version, topic_exchange: &str) -> &[u8] {
        let parts = [&message.exchange[..], &message.routing_key, &message.properties];
        if self.lines.is_empty() || self.last != parts {
            self.last.iter_mut().zip(parts).for_each(|(last, part)| part.clone_into(last));
            self.lines.clear();
            // STOMP headers are UTF-8, but AMQP 0-9-1 clients also put other bytes into strings.
            let mut put = |name: &[u8], value: &[u8]| {
                if str::from_utf8(name).is_ok() && str::from_utf8(value).is_ok() {
                    put_header(&mut self.lines, version, name, value);
                }
            };
            let destination = destination(&message.exchange, &message.routing_key, topic_exchange);
            put(b"destination", String::from_utf8_lossy(&destination).as_bytes());
            // Unreadable properties are rejected when a message is published.
            if let Ok(properties) = Properties::parse(&message.properties) {
                put_properties(&properties, put);
            }
        }
        &self.lines
    }
}

fn destination(exchange: &[u8], routing_key: &[u8], topic_exchange: &str) -> Vec<u8> {
    let mut text = Vec::with_capacity(16 + exchange.len() + routing_key.len());
    if exchange.is_empty() {
        text.extend_from_slice(b"/queue/");
    } else if exchange == topic_exchange.as_bytes() && !routing_key.is_empty() {
        text.extend_from_slice(b"/topic/");
    } else {
        text.extend_from_slice(b"/exchange/");
        escape_name(exchange, &mut text);
        text.extend((!routing_key.is_empty()).then_some(b'/'));
    }
    escape_name(routing_key, &mut text);
    text
}

fn put_properties(properties: &Properties, mut put: impl FnMut(&[u8], &[u8])) {
    let digits = |number: u64| Bytes::from(number.to_string());
    let reply_to = |queue: Bytes| match queue.first() {
        Some(b'/') => queue,
        _ => [REPLY_QUEUE.as_bytes(), &queue].concat().into(),
    };
    let own = [
        ("content-type", properties.content_type()),
        ("content-encoding", properties.content_encoding()),
        ("persistent", properties.delivery_mode().map(|mode| if mode == 2 { "true" } else { "false" }.into())),
        ("priority", properties.priority().map(u64::from).map(digits)),
        ("correlation-id", properties.correlation_id()),
        ("reply-to", properties.reply_to().map(reply_to)),
        ("expiration", properties.expiration()),
        ("amqp-message-id", properties.message_id()),
        ("timestamp", properties.timestamp().map(digits)),
        ("type", properties.kind()),
        ("user-id", properties.user_id()),
        ("app-id", properties.app_id()),
    ];
    let present = || own.iter().filter_map(|(name, value)| Some((name.as_bytes(), value.as_ref()?)));
    present().for_each(|(name, value)| put(name, value));
    for (name, value) in properties.headers().unwrap_or_default().iter() {
        let is_taken = FRAME_HEADERS.contains(&&name[..]) || present().any(|(own, _)| own == name);
        if let Some(text) = text(value).filter(|_| !is_taken && !name.is_empty()) {
            put(&name, &text);
        }
    }
}

/// The text of a header's value, unless it is a table, an array, binary or void.
fn text(value: Value) -> Option<Bytes> {
    let text = match value {
        Value::LongStr(text) => return Some(text),
        Value::Bool(truth) => truth.to_string(),
        Value::F32(number) => number.to_string(),
        Value::F64(number) => number.to_string(),
        Value::Timestamp(seconds) => seconds.to_string(),
        Value::Decimal { scale, value } => {
            let scale = usize::from(scale);
            let mut digits = format!("{value:0>width$}", width = scale + 1);
            if scale > 0 {
                digits.insert(digits.len() - scale, '.');
            }
            digits
        }
        other => other.as_i64()?.to_string(),
    };
    Some(text.into())
}

#[cfg(test)]
#[allow(clippy::unwrap_used)]
mod tests {
    use warren_stomp::FrameReader;

    use super::*;

    fn frame(headers: &str) -> Frame {
        let mut reader = FrameReader::new(0);
        reader.buffer().extend_from_slice(format!("SEND\n{headers}\n\0").as_bytes());
        reader.next_frame().unwrap().unwrap()
    }

    #[test]
    fn each_message_gets_its_own_headers_although_results_are_reused() {
        let mut inbound = ToProperties::default();
        let mut outbound = ToHeaders::default();
        for (key, sent, received) in [
            ("q", "", "destination:/queue/q\n"),
            ("q", "receipt:1\na:bc\n", "destination:/queue/q\na:bc\n"),
            ("a/b", "receipt:2\na:bc\n", "destination:/queue/a%2Fb\na:bc\n"),
            ("q", "ab:c\n", "destination:/queue/q\nab:c\n"),
            ("q", "reply-to:/temp-queue/t\n", "destination:/queue/q\nreply-to:/reply-queue/private\n"),
        ] {
            let properties = inbound.convert(&frame(sent), Some(b"private")).unwrap();
            let message = Message::bare(Bytes::new(), key.into(), properties, Bytes::new());
            assert_eq!(outbound.convert(&message, Version::V1_2, "amq.topic"), received.as_bytes());
        }
    }

    #[test]
    fn values_are_rejected_and_not_truncated() {
        let long = "x".repeat(256);
        let mut inbound = ToProperties::default();
        for headers in
            [format!("type:{long}\n"), format!("{long}:\n"), "priority:high\n".into(), "timestamp:-1\n".into()]
        {
            assert!((0..2).all(|_| inbound.convert(&frame(&headers), None).is_err()), "{headers}");
        }
    }
}
