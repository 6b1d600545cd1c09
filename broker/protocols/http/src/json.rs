//! Converts arguments of queues, exchanges and bindings between the JSON of RabbitMQ's API and the
//! typed tables of the catalog.

use bytes::Bytes;
use serde_json::{Map, Number, Value as Json};
use warren_catalog::{Arguments, Value};

/// JSON's `null`, which arguments must not contain.
#[derive(Clone, Copy, Debug, PartialEq, Eq, thiserror::Error)]
#[error("null_not_allowed")]
pub(super) struct Null;

/// Converts a JSON object to arguments. Whole numbers become `long`, others `double`.
pub(super) fn arguments(object: &Map<String, Json>) -> Result<Arguments, Null> {
    object.iter().map(|(name, value)| Ok((name.clone(), typed(value)?))).collect()
}

fn typed(value: &Json) -> Result<Value, Null> {
    Ok(match value {
        Json::Null => return Err(Null),
        Json::Bool(truth) => Value::Bool(*truth),
        Json::Number(number) => match number.as_i64() {
            Some(whole) => Value::I64(whole),
            None => Value::F64(number.as_f64().unwrap_or_default().to_bits()),
        },
        Json::String(text) => Value::text(text),
        Json::Array(values) => Value::Array(values.iter().map(typed).collect::<Result<_, _>>()?),
        Json::Object(object) => Value::Table(arguments(object)?),
    })
}

/// Converts arguments to a JSON object. Bytes that are not valid UTF-8 are replaced.
pub(super) fn shown(arguments: &Arguments) -> Json {
    Json::Object(arguments.iter().map(|(name, value)| (name.clone(), untyped(value))).collect())
}

fn untyped(value: &Value) -> Json {
    let text = |octets: &Bytes| Json::String(String::from_utf8_lossy(octets).into_owned());
    let float = |number: f64| Number::from_f64(number).map_or(Json::Null, Json::Number);
    match value {
        Value::Void => Json::Null,
        Value::Bool(truth) => Json::Bool(*truth),
        Value::F32(bits) => float(f32::from_bits(*bits).into()),
        Value::F64(bits) => float(f64::from_bits(*bits)),
        Value::Decimal(places, digits) => float(f64::from(*digits) / 10f64.powi((*places).into())),
        Value::Text(octets) | Value::Binary(octets) => text(octets),
        Value::Timestamp(seconds) => (*seconds).into(),
        Value::Array(values) => Json::Array(values.iter().map(untyped).collect()),
        Value::Table(table) => shown(table),
        whole => whole.as_integer().into(),
    }
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;

    #[test]
    fn what_json_can_say_comes_back_as_it_was() {
        let said = json!({"a": 1, "b": 1.5, "c": "x", "d": [true, {"e": -1}]});
        let typed = said.as_object().map(arguments);
        assert_eq!(typed.map(|typed| typed.map(|typed| shown(&typed))), Some(Ok(said)));
        assert_eq!(json!({"a": [null]}).as_object().map(arguments), Some(Err(Null)));
    }
}
