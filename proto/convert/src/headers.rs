//! AMQP 0-9-1 headers from and for protocols whose headers have no types, or other ones.

use std::borrow::Cow;

use bytes::Bytes;
use warren_amqp::Value;

/// The header for a value that consists of bytes. As in RabbitMQ, it is a string. Some clients decode every string as
/// text, so bytes that they would damage become a byte array.
pub(crate) fn of_bytes(bytes: Bytes) -> Value {
    if str::from_utf8(&bytes).is_ok() { Value::LongStr(bytes) } else { Value::Octets(bytes) }
}

/// The bytes of a header's value, with numbers and booleans as text. The outer `None` means that the value is a table or
/// an array, and the inner one that it is null.
pub(crate) fn as_bytes(value: &Value) -> Option<Option<Cow<'_, [u8]>>> {
    let text = match value {
        Value::LongStr(bytes) | Value::Octets(bytes) => return Some(Some(Cow::Borrowed(bytes))),
        Value::Void => return Some(None),
        Value::Bool(truth) => truth.to_string(),
        Value::F32(number) => number.to_string(),
        Value::F64(number) => number.to_string(),
        Value::Decimal { scale, value } => format!("{value}e-{scale}"),
        Value::Timestamp(seconds) => seconds.to_string(),
        other => other.as_i64()?.to_string(),
    };
    Some(Some(Cow::Owned(text.into_bytes())))
}
