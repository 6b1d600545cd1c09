//! Converts the JSON of parameters to AMQP values.

use bytes::Bytes;
use serde::Deserialize;
use serde_json::{Map, Value as Json};
use warren_amqp::uri::Uri;
use warren_amqp::{FieldArray, FieldTable, Value};

/// The default virtual host.
pub(super) const DEFAULT_VHOST: &str = "/";

/// One string, or a list of strings.
#[derive(Clone, Debug, Deserialize)]
#[serde(untagged)]
pub(super) enum OneOrMany {
    /// One.
    One(String),
    /// A list.
    Many(Vec<String>),
}

/// Reads the URIs of the option `key`. A URI without a path means the virtual host
/// `without_path`.
pub(super) fn uris(key: &str, given: &OneOrMany, without_path: &str) -> Result<Vec<Uri>, String> {
    let texts = match given {
        OneOrMany::One(text) => std::slice::from_ref(text),
        OneOrMany::Many(texts) => texts,
    };
    if texts.is_empty() {
        return Err(format!("{key}: expected at least one URI"));
    }
    texts.iter().map(|text| Uri::read(text, without_path).map_err(|error| format!("{key}: {error}"))).collect()
}

/// A JSON object as a field table.
///
/// # Errors
/// Says which value has no form in AMQP.
pub fn table(object: &Map<String, Json>) -> Result<FieldTable, String> {
    let fields: Result<Vec<(Bytes, Value)>, String> = object
        .iter()
        .map(|(name, json)| {
            if name.len() > 255 {
                return Err(format!("{name:?} is too long for a name"));
            }
            Ok((Bytes::copy_from_slice(name.as_bytes()), value(json)?))
        })
        .collect();
    Ok(fields?.into_iter().collect())
}

fn value(json: &Json) -> Result<Value, String> {
    Ok(match json {
        Json::Null => Value::Void,
        Json::Bool(truth) => Value::Bool(*truth),
        Json::Number(number) => match (number.as_i64(), number.as_f64()) {
            (Some(number), _) => Value::I64(number),
            (None, Some(number)) => Value::F64(number),
            (None, None) => return Err(format!("{number} is out of range for AMQP")),
        },
        Json::String(text) => Value::text(text.as_str()),
        Json::Array(values) => {
            Value::Array(values.iter().map(value).collect::<Result<Vec<_>, _>>()?.into_iter().collect::<FieldArray>())
        }
        Json::Object(object) => Value::Table(table(object)?),
    })
}
