//! The file format: JSON with one line per setting and per list item, and without default values.

use std::path::Path;

use serde::de::{self, DeserializeOwned};
use serde::{Deserialize, Deserializer, Serialize, Serializer, ser};
use serde_json::{Map, Value};

use crate::History;

pub(crate) type Fields = Map<String, Value>;

/// Serializes only the fields of a struct that differ from its default, so that new fields leave stored histories
/// valid. Unknown fields are an error.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Sparse<T>(pub T);

fn all_fields(value: &impl Serialize) -> serde_json::Result<Fields> {
    serde_json::from_value(serde_json::to_value(value)?)
}

pub(crate) fn to_fields<T: Default + Serialize>(value: &T) -> serde_json::Result<Fields> {
    let mut fields = all_fields(value)?;
    let defaults = all_fields(&T::default())?;
    fields.retain(|name, value| defaults.get(name) != Some(value));
    Ok(fields)
}

pub(crate) fn from_fields<T: Default + Serialize + DeserializeOwned>(fields: Fields) -> serde_json::Result<T> {
    let mut all = all_fields(&T::default())?;
    for (name, value) in fields {
        let Some(field) = all.get_mut(&name) else { return Err(de::Error::custom(format!("unknown field `{name}`"))) };
        *field = value;
    }
    serde_json::from_value(all.into())
}

impl<T: Default + Serialize> Serialize for Sparse<T> {
    fn serialize<S: Serializer>(&self, serializer: S) -> Result<S::Ok, S::Error> {
        to_fields(&self.0).map_err(ser::Error::custom)?.serialize(serializer)
    }
}

impl<'de, T: Default + Serialize + DeserializeOwned> Deserialize<'de> for Sparse<T> {
    fn deserialize<D: Deserializer<'de>>(deserializer: D) -> Result<Self, D::Error> {
        from_fields(Fields::deserialize(deserializer)?).map(Self).map_err(de::Error::custom)
    }
}

/// The content of a history's file.
#[must_use]
pub fn to_text(history: &impl History) -> String {
    let mut fields: Vec<_> = to_fields(history).expect("a history is a map").into_iter().collect();
    fields.sort_by_key(|(name, value)| (value.is_array(), name.clone()));
    let lines = fields.iter().map(|(name, value)| match value {
        Value::Array(items) => {
            let items: Vec<String> = items.iter().map(|item| format!("    {item}")).collect();
            format!("  \"{name}\": [\n{}\n  ]", items.join(",\n"))
        }
        _ => format!("  \"{name}\": {value}"),
    });
    format!("{{\n{}\n}}\n", lines.collect::<Vec<_>>().join(",\n"))
}

/// Parses the content of a history's file.
///
/// # Errors
/// If it is malformed, or has an unknown field.
pub fn from_text<H: History>(text: &str) -> Result<H, String> {
    serde_json::from_str(text).and_then(from_fields).map_err(|error| error.to_string())
}

pub(crate) fn read<H: History>(path: &Path) -> Result<H, String> {
    from_text(&std::fs::read_to_string(path).map_err(|error| error.to_string())?)
}

/// The history in the file that `WARREN_HISTORY` names, if the variable is set.
#[must_use]
pub fn from_environment<H: History>() -> Option<H> {
    let path = std::env::var("WARREN_HISTORY").ok()?;
    Some(read(path.as_ref()).unwrap_or_else(|error| panic!("{path}: {error}")))
}
