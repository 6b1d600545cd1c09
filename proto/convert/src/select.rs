//! Evaluates selectors for messages of any format.

use bytes::Bytes;
use warren_amqp::{FieldTable, Properties, Value as Header};
use warren_amqp10::section::{header, property};
use warren_amqp10::{Sections, Value as Amqp10};
use warren_kafka::compression::small_size;
use warren_message::{Format, GROUP_HEADER, Message};
use warren_selector::{Field, Selector, Value};

use crate::{amqp091, batch};

/// The priority of a message that has none, in JMS and AMQP 1.0.
pub(crate) const DEFAULT_PRIORITY: u8 = 4;

/// The bytes of a message that one step of a selector searches or converts.
const BYTES_PER_STEP: usize = 4;

/// Whether a message matches, or any message of a batch. `now` is in milliseconds since 1970. A batch that is
/// [large](batch::is_large) or unreadable matches, so that it reaches the consumer's node, which filters or reports it.
#[must_use]
pub fn matches(selector: &Selector, message: &Message, now: u64) -> bool {
    evaluate(selector, message, now, &mut 0)
}

/// Like [`matches()`], and adds the cost to `steps`. See [`Selector::evaluate`].
pub fn evaluate(selector: &Selector, message: &Message, now: u64, steps: &mut usize) -> bool {
    // Each field is found by a linear search of `searched` bytes.
    let mut with_fields = |searched: usize, read: &dyn Fn(&Field) -> Option<Value>| {
        let value = |field: &Field| match field {
            Field::JmsClientId => message.envelope.decode()?.annotations.client.map(Value::Bytes),
            _ => read(field),
        };
        let values: Vec<_> = selector.fields().iter().map(|it| value(it).unwrap_or_default()).collect();
        *steps += values.len().max(1) * searched / BYTES_PER_STEP;
        selector.evaluate(&values, now, steps)
    };
    match message.envelope.format() {
        _ if batch::is_large(message) => {
            *steps += small_size(message.body.len()) / BYTES_PER_STEP;
            true
        }
        _ if message.envelope.is_batch() => {
            batch::messages(message).collect::<Result<Vec<_>, _>>().ok().is_none_or(|all| {
                *steps += all.iter().map(|(_, message)| message.weight()).sum::<usize>() / BYTES_PER_STEP;
                all.iter().any(|(_, message)| evaluate(selector, message, now, steps))
            })
        }
        Format::AMQP_10 => {
            let sections = Sections::parse(&message.body).unwrap_or_default();
            let searched = message.body.len() - sections.body.len() + message.properties.len();
            // The broker adds headers such as `x-death` to the 0-9-1 view.
            with_fields(searched, &|field| of_amqp10(&message.body, &sections, field).or_else(|| added(message, field)))
        }
        Format::AMQP_091 => {
            let properties = Properties::parse(&message.properties).ok();
            let headers = properties.as_ref().and_then(Properties::headers).unwrap_or_default();
            with_fields(message.properties.len(), &|field| of_amqp091(properties.as_ref()?, &headers, field))
        }
        _ => {
            *steps += message.weight() / BYTES_PER_STEP;
            evaluate(selector, &amqp091::converted(message.clone()), now, steps)
        }
    }
}

fn added(message: &Message, field: &Field) -> Option<Value> {
    let Field::Property(name) = field else { return None };
    of_header(Properties::parse(&message.properties).ok()?.headers()?.get(name)?)
}

fn delivery_mode(is_persistent: bool) -> Value {
    Value::Bytes(if is_persistent { "PERSISTENT" } else { "NON_PERSISTENT" }.into())
}

/// JMS clients mark a message ID that lacks their prefix.
fn jms_message_id(id: Bytes) -> Value {
    Value::Bytes(if id.starts_with(b"ID:") { id } else { [b"ID:AMQP_NO_PREFIX:", &id[..]].concat().into() })
}

fn of_amqp091(properties: &Properties, headers: &FieldTable, field: &Field) -> Option<Value> {
    let created = || properties.timestamp().map(|seconds| i128::from(seconds) * 1_000);
    let text = match field {
        Field::Property(name) => return of_header(headers.get(name)?),
        Field::Priority => return Some(Value::Integer(properties.priority().unwrap_or(DEFAULT_PRIORITY).into())),
        Field::CreationTime => return created().map(Value::Integer),
        Field::JmsDeliveryMode => return Some(delivery_mode(properties.is_persistent())),
        Field::JmsMessageId => return properties.message_id().map(jms_message_id),
        Field::GroupId => {
            return headers.get(GROUP_HEADER).or(properties.app_id().map(Header::LongStr)).and_then(of_header);
        }
        Field::MessageId => properties.message_id(),
        Field::CorrelationId | Field::JmsCorrelationId => properties.correlation_id(),
        Field::UserId => properties.user_id(),
        Field::ReplyTo => properties.reply_to(),
        Field::ContentType => properties.content_type(),
        Field::ContentEncoding => properties.content_encoding(),
        Field::JmsType => properties.kind(),
        Field::To
        | Field::Subject
        | Field::AbsoluteExpiryTime
        | Field::GroupSequence
        | Field::ReplyToGroupId
        | Field::JmsClientId => None,
    };
    text.map(Value::Bytes)
}

/// The selector's form of an AMQP 0-9-1 header; `None` for void and for compound values.
#[must_use]
pub fn of_header(header: Header) -> Option<Value> {
    Some(match header {
        Header::Bool(truth) => Value::Bool(truth),
        Header::F32(number) => Value::Float(number.into()),
        Header::F64(number) => Value::Float(number),
        Header::Decimal { scale, value } => Value::Float(f64::from(value) / 10_f64.powi(scale.into())),
        Header::LongStr(bytes) | Header::Octets(bytes) => Value::Bytes(bytes),
        Header::Timestamp(seconds) => Value::Integer(i128::from(seconds) * 1_000),
        other => Value::Integer(other.as_i64()?.into()),
    })
}

fn of_amqp10(source: &Bytes, sections: &Sections<'_>, field: &Field) -> Option<Value> {
    let index = match field {
        Field::Property(name) => {
            let annotation = || sections.annotations.get(name).filter(|_| name.starts_with("x-"));
            return value(source, sections.application_properties.get(name).or_else(annotation)?);
        }
        Field::Priority => {
            let priority = sections.header.field(header::PRIORITY).as_i64();
            return Some(Value::Integer(priority.unwrap_or(DEFAULT_PRIORITY.into()).into()));
        }
        Field::JmsDeliveryMode => {
            return Some(delivery_mode(sections.header.field(header::DURABLE) == Amqp10::Bool(true)));
        }
        Field::JmsClientId => return None,
        Field::MessageId | Field::JmsMessageId => property::MESSAGE_ID,
        Field::UserId => property::USER_ID,
        Field::To => property::TO,
        Field::Subject | Field::JmsType => property::SUBJECT,
        Field::ReplyTo => property::REPLY_TO,
        Field::CorrelationId | Field::JmsCorrelationId => property::CORRELATION_ID,
        Field::ContentType => property::CONTENT_TYPE,
        Field::ContentEncoding => property::CONTENT_ENCODING,
        Field::AbsoluteExpiryTime => property::ABSOLUTE_EXPIRY_TIME,
        Field::CreationTime => property::CREATION_TIME,
        Field::GroupId => property::GROUP_ID,
        Field::GroupSequence => property::GROUP_SEQUENCE,
        Field::ReplyToGroupId => property::REPLY_TO_GROUP_ID,
    };
    let jms = |text: String| Some(Value::Bytes(text.into()));
    match (field, sections.properties.field(index)) {
        (Field::JmsMessageId, Amqp10::String(id)) => Some(jms_message_id(source.slice_ref(id))),
        (Field::JmsMessageId | Field::JmsCorrelationId, id) => match id {
            Amqp10::U64(number) => jms(format!("ID:AMQP_ULONG:{number}")),
            Amqp10::Binary(bytes) => jms(format!("ID:AMQP_BINARY:{:X}", source.slice_ref(bytes))),
            Amqp10::Uuid(uuid) => {
                let hex = format!("{uuid:032x}");
                jms(format!("ID:AMQP_UUID:{}", [0..8, 8..12, 12..16, 16..20, 20..32].map(|part| &hex[part]).join("-")))
            }
            other => value(source, other),
        },
        (_, other) => value(source, other),
    }
}

/// The selector's form of an AMQP 1.0 value that is part of `source`; `None` for null and for compound values.
#[must_use]
pub fn value(source: &Bytes, value: Amqp10<'_>) -> Option<Value> {
    Some(match value {
        Amqp10::Bool(truth) => Value::Bool(truth),
        Amqp10::U64(number) => Value::Integer(number.into()),
        Amqp10::Timestamp(time) => Value::Integer(time.into()),
        Amqp10::F32(number) => Value::Float(number.into()),
        Amqp10::F64(number) => Value::Float(number),
        Amqp10::Char(code) => Value::Bytes(char::from_u32(code)?.to_string().into()),
        Amqp10::Uuid(uuid) => Value::Bytes(uuid.to_be_bytes().to_vec().into()),
        Amqp10::Binary(bytes) | Amqp10::String(bytes) | Amqp10::Symbol(bytes) => Value::Bytes(source.slice_ref(bytes)),
        other => Value::Integer(other.as_i64()?.into()),
    })
}

#[cfg(test)]
#[allow(clippy::unwrap_used)]
mod tests {
    use bytes::BytesMut;
    use warren_amqp::PropertiesBuilder;
    use warren_message::Envelope;
    use warren_selector::Dialect::{Jms, Sql};

    use super::*;

    #[test]
    fn a_message_matches_alike_in_both_amqp_formats() {
        let headers = [("n", Header::I16(7)), ("x-own", Header::from("a")), ("t", Header::Timestamp(2))];
        let properties = PropertiesBuilder {
            headers: Some(headers.into()),
            delivery_mode: Some(2),
            message_id: Some("7".into()),
            correlation_id: Some("request".into()),
            content_type: Some("text/plain".into()),
            timestamp: Some(5),
            ..PropertiesBuilder::default()
        };
        let bare = Message::bare("x".into(), "k".into(), properties.encode(), "body".into());
        let mut sections = BytesMut::new();
        crate::amqp10::encode_from_091(&bare, &mut sections);
        let envelope = Envelope { format: Format::AMQP_10, ..Envelope::default() }.encode();
        let amqp10 = Message { envelope, body: sections.freeze(), ..Message::default() };
        for (dialect, text, expected) in [
            (Jms, r#"n = 7 AND "x-own" = 'a' AND t = 2000 AND JMSPriority = 4 AND JMSTimestamp = 5000"#, true),
            (Jms, "JMSDeliveryMode = 'PERSISTENT' AND JMSCorrelationID = 'request' AND JMSType IS NULL", true),
            (Jms, "JMSMessageID = 'ID:AMQP_NO_PREFIX:7' AND JMSXClientID IS NULL", true),
            (Jms, "n = 8", false),
            (Sql, "p.message_id = '7' AND p.content_type LIKE 'text/%' AND p.creation_time < UTC()", true),
            (Sql, "p.subject IS NOT NULL", false),
        ] {
            let selector = Selector::parse(dialect, text).unwrap();
            assert_eq!([&bare, &amqp10].map(|it| matches(&selector, it, 6_000)), [expected; 2], "{text}");
        }
    }
}
