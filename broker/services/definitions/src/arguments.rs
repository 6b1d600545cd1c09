//! Converts arguments of queues, exchanges and bindings between the JSON of RabbitMQ's API and the
//! typed tables of the catalog.

use bytes::Bytes;
use serde_json::{Map, Number, Value as Json};
use warren_catalog::{Arguments, Value};

use crate::error::InputError;

/// Converts a JSON object to arguments. Integers become `long`, others `double`.
///
/// # Errors
/// A value is `null`.
pub fn from_json(object: &Map<String, Json>) -> Result<Arguments, InputError> {
    object.iter().map(|(name, value)| Ok((name.clone(), typed(value)?))).collect()
}

fn typed(value: &Json) -> Result<Value, InputError> {
    Ok(match value {
        Json::Null => return Err(InputError::NullArgument),
        Json::Bool(truth) => Value::Bool(*truth),
        Json::Number(number) => match number.as_i64() {
            Some(whole) => Value::I64(whole),
            // JavaScript rounds the largest `long` up to 2^63 or slightly above.
            None if number.is_u64() => Value::I64(i64::MAX),
            None => Value::F64(number.as_f64().unwrap_or_default().to_bits()),
        },
        Json::String(text) => Value::text(text),
        Json::Array(values) => Value::Array(values.iter().map(typed).collect::<Result<_, _>>()?),
        Json::Object(object) => Value::Table(from_json(object)?),
    })
}

/// Converts arguments to a JSON object. Bytes that are not valid UTF-8 are replaced.
#[must_use]
pub fn to_json(arguments: &Arguments) -> Json {
    Json::Object(arguments.iter().map(|(name, value)| (name.clone(), untyped(value))).collect())
}

fn untyped(value: &Value) -> Json {
    let text = |bytes: &Bytes| Json::String(String::from_utf8_lossy(bytes).into_owned());
    let float = |number: f64| Number::from_f64(number).map_or(Json::Null, Json::Number);
    match value {
        Value::Void => Json::Null,
        Value::Bool(truth) => Json::Bool(*truth),
        Value::F32(bits) => float(f32::from_bits(*bits).into()),
        Value::F64(bits) => float(f64::from_bits(*bits)),
        Value::Decimal(places, digits) => float(f64::from(*digits) / 10f64.powi((*places).into())),
        Value::Text(bytes) | Value::Binary(bytes) => text(bytes),
        Value::Timestamp(seconds) => (*seconds).into(),
        Value::Array(values) => Json::Array(values.iter().map(untyped).collect()),
        Value::Table(table) => to_json(table),
        whole => whole.as_integer().into(),
    }
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;

    #[test]
    fn json_values_round_trip() {
        let parse = |json: &Json| json.as_object().map(from_json);
        let json = json!({"a": 1, "b": 1.5, "c": "x", "d": [true, {"e": -1}]});
        assert!(matches!(parse(&json), Some(Ok(typed)) if to_json(&typed) == json));
        assert!(matches!(parse(&json!({"a": [null]})), Some(Err(InputError::NullArgument))));
    }
}
