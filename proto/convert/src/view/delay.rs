//! The header `x-delay`: how long a delayed-message exchange delays a message.

use bytes::Bytes;
use warren_amqp::{FieldTable, Properties, Value};
use warren_message::Message;

use super::{Editor, mark};
use crate::{CODEC, Original};

/// The header with the delay in milliseconds.
pub const HEADER: &str = "x-delay";
/// The header with which a publisher prefers an error to an immediate delivery.
pub const REQUIRED: &str = "x-delay-required";

/// The delay in milliseconds; `None` if it is missing, not a number, or not between 1 and 2³² − 1,
/// as with RabbitMQ's plugin. Text and fractions are accepted, too, as not every client can send an
/// integer.
#[must_use]
pub fn read(headers: &FieldTable) -> Option<u32> {
    let value = headers.get(HEADER)?;
    u32::try_from(number(&value)?).ok().filter(|delay| *delay > 0)
}

/// Whether the message has a delay that has not elapsed, and that must not be ignored.
#[must_use]
pub fn is_required(headers: &FieldTable) -> bool {
    headers.get(REQUIRED) == Some(Value::Bool(true)) && headers.get(HEADER).and_then(|delay| number(&delay)) > Some(0)
}

/// A number as clients write it, without its fraction.
pub(super) fn number(value: &Value) -> Option<i64> {
    value.as_i64().or_else(|| fraction(value).map(|number| number as i64))
}

fn fraction(value: &Value) -> Option<f64> {
    match value {
        Value::F32(number) => Some((*number).into()),
        Value::F64(number) => Some(*number),
        Value::Decimal { scale, value } => Some(f64::from(*value) / 10_f64.powi((*scale).into())),
        Value::LongStr(_) => value.as_str()?.parse().ok(),
        _ => None,
    }
}

/// The delay of a message in milliseconds; 0 if it has none.
#[must_use]
pub fn of(message: &Message) -> u32 {
    CODEC.envelope_of(message).annotations.delay.unwrap_or(0)
}

/// The message with another delay in its envelope, of one millisecond at least. Consumers see the original header.
#[must_use]
pub fn set_remaining(message: Message, millis: u64) -> Message {
    let mut envelope = CODEC.envelope_of(&message);
    envelope.annotations.delay = Some(u32::try_from(millis).unwrap_or(u32::MAX).max(1));
    Message { envelope: envelope.encode(), ..message }
}

/// The message with another delay in its header, of one millisecond at least. Unlike [`set_remaining`], this also works
/// for a message that is stored without its envelope.
#[must_use]
pub fn set(mut message: Message, millis: u64) -> Message {
    let original = Original::take(&mut message);
    let Ok(parsed) = Properties::parse(&message.properties) else { return message };
    let mut builder = parsed.to_builder();
    let others = builder.headers.unwrap_or_default();
    let others = others.iter().filter(|(key, _)| key != HEADER.as_bytes());
    let millis = u32::try_from(millis).unwrap_or(u32::MAX).max(1);
    builder.headers = Some(others.chain([(HEADER.into(), Value::I64(millis.into()))]).collect());
    let properties = mark::carry_over(&message.properties, builder.encode());
    original.restore(Message { properties, ..message })
}

/// The properties of a message whose delay has elapsed. As RabbitMQ's plugin does, this negates
/// `x-delay`, so that the message is not delayed again. The result is an integer, whatever type the
/// header had.
#[must_use]
pub fn negate(view: &Bytes) -> Option<Bytes> {
    let mut editor = Editor::parse(view)?;
    let headers = editor.take_headers()?;
    let elapsed = -i64::from(read(&headers)?);
    let elapsed = i32::try_from(elapsed).map_or(Value::I64(elapsed), Value::I32);
    let negated = headers.iter().map(|(name, value)| {
        let is_delay = name == HEADER;
        (name, if is_delay { elapsed.clone() } else { value })
    });
    Some(editor.encode(Some(negated.collect())))
}

#[cfg(test)]
#[allow(clippy::unwrap_used)]
mod tests {
    use warren_amqp::PropertiesBuilder;

    use super::*;

    fn properties(headers: FieldTable) -> Properties {
        let builder = PropertiesBuilder { headers: Some(headers), priority: Some(3), ..PropertiesBuilder::default() };
        Properties::parse(&builder.encode()).unwrap()
    }

    #[test]
    fn an_elapsed_delay_is_negated_and_not_applied_again() {
        let longest = -i64::from(u32::MAX);
        for (before, after) in [
            (Value::I32(7), Value::I32(-7)),
            (Value::I64(7), Value::I32(-7)),
            (Value::U32(u32::MAX), Value::I64(longest)),
            (Value::from("7"), Value::I32(-7)),
            (Value::F64(7.5), Value::I32(-7)),
        ] {
            let headers = FieldTable::from([("a", Value::from(1)), ("x-delay", before), ("b", Value::from(2))]);
            let negated = Properties::parse(&negate(properties(headers).as_bytes()).unwrap()).unwrap();
            let expected = FieldTable::from([("a", Value::from(1)), ("x-delay", after), ("b", Value::from(2))]);
            assert_eq!(negated.headers(), Some(expected.clone()));
            assert_eq!((read(&expected), negated.priority()), (None, Some(3)));
        }
    }

    #[test]
    fn a_delay_is_a_positive_number_of_any_type() {
        let of = |value: Value| read(&FieldTable::from([(HEADER, value)]));
        let cases = [
            (Value::from(5), Some(5)),
            (Value::I8(5), Some(5)),
            (Value::U32(u32::MAX), Some(u32::MAX)),
            (Value::I64(i64::from(u32::MAX) + 1), None),
            (Value::from(0), None),
            (Value::from(-5), None),
            (Value::F64(1500.9), Some(1500)),
            (Value::F32(5.0), Some(5)),
            (Value::F64(0.5), None),
            (Value::F64(-5.0), None),
            (Value::F64(f64::NAN), None),
            (Value::F64(f64::INFINITY), None),
            (Value::Decimal { scale: 1, value: 55 }, Some(5)),
            (Value::from("1500"), Some(1500)),
            (Value::from("1500.5"), Some(1500)),
            (Value::from("4294967296"), None),
            (Value::from("soon"), None),
            (Value::from(""), None),
            (Value::from(true), None),
        ];
        for (value, expected) in cases {
            assert_eq!(of(value.clone()), expected, "{value:?}");
        }
        assert_eq!(read(&FieldTable::default()), None);
    }
}
