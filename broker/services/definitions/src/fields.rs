//! The fields of queries and JSON bodies. Each operation declares its fields: requests are checked
//! against them, and the OpenAPI document describes them.

use serde_json::{Map, Value};

use crate::error::InputError;

/// One field of a query or a body.
#[derive(Clone, Copy, Debug)]
pub struct Field {
    /// Its name.
    pub name: &'static str,
    /// The type of its value.
    pub kind: Kind,
    /// Whether a request without it is refused.
    pub required: bool,
    /// Its description in the OpenAPI document.
    pub description: &'static str,
}

/// The type of a field's value.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Kind {
    /// Text.
    Text,
    /// An integer.
    Number,
    /// `true` or `false`, as a JSON value or as text: tools send both.
    Flag,
    /// An object with any keys. An empty list counts as an empty object, because some tools cannot
    /// tell them apart.
    Object,
    /// A list of strings, or one comma-separated string.
    Texts,
    /// A list of strings and nothing else, where a misunderstanding would do harm.
    List,
    /// Anything.
    Any,
}

/// An optional field.
pub const fn optional(name: &'static str, kind: Kind, description: &'static str) -> Field {
    Field { name, kind, required: false, description }
}

/// A required field.
pub const fn required(name: &'static str, kind: Kind, description: &'static str) -> Field {
    Field { name, kind, required: true, description }
}

/// A JSON body whose fields were checked. Unknown fields are ignored.
#[derive(Clone, Debug, Default)]
pub struct Body(Map<String, Value>);

impl Body {
    /// Parses and checks a body. An empty body and `null` count as an empty object.
    ///
    /// # Errors
    /// The body is not a JSON object, or does not match the fields.
    pub fn read(bytes: &[u8], fields: &[Field]) -> Result<Self, InputError> {
        let value = if bytes.is_empty() { Ok(Value::Null) } else { serde_json::from_slice(bytes) };
        match value {
            Ok(Value::Null) => Self::of(Map::new(), fields),
            Ok(Value::Object(object)) => Self::of(object, fields),
            Ok(_) => Err(InputError::NotJson("expected an object".to_owned())),
            Err(error) => Err(InputError::NotJson(error.to_string())),
        }
    }

    /// Checks the fields of an object that was parsed before.
    ///
    /// # Errors
    /// A required field is missing, or a field has the wrong type.
    pub fn of(mut object: Map<String, Value>, fields: &[Field]) -> Result<Self, InputError> {
        let missing = fields.iter().filter(|field| field.required && !object.contains_key(field.name));
        let missing: Vec<&str> = missing.map(|field| field.name).collect();
        if !missing.is_empty() {
            return Err(InputError::MissingFields(missing));
        }
        for field in fields {
            let Some(value) = object.get_mut(field.name) else { continue };
            *value = normalize(field, value.take())?;
        }
        Ok(Self(object))
    }

    /// Whether the field is present, even as `null`.
    pub fn has(&self, name: &str) -> bool {
        self.0.contains_key(name)
    }

    /// A string; `None` if the field is absent.
    pub fn text(&self, name: &str) -> Option<&str> {
        self.0.get(name).and_then(Value::as_str)
    }

    /// A string; empty if the field is absent.
    pub fn text_or_empty(&self, name: &str) -> &str {
        self.text(name).unwrap_or_default()
    }

    /// An integer.
    pub fn number(&self, name: &str) -> Option<i64> {
        self.0.get(name).and_then(Value::as_i64)
    }

    /// A flag; false if the field is absent.
    pub fn flag(&self, name: &str) -> bool {
        self.0.get(name) == Some(&Value::Bool(true))
    }

    /// An object; empty if the field is absent.
    pub fn object(&self, name: &str) -> Map<String, Value> {
        self.0.get(name).and_then(Value::as_object).cloned().unwrap_or_default()
    }

    /// A list of strings; `None` if the field is absent.
    pub fn texts(&self, name: &str) -> Option<Vec<String>> {
        let texts = self.0.get(name)?.as_array()?;
        Some(texts.iter().filter_map(Value::as_str).map(str::to_owned).collect())
    }

    /// The value as it was sent; `null` if the field is absent.
    pub fn any(&self, name: &str) -> Value {
        self.0.get(name).cloned().unwrap_or_default()
    }
}

/// Converts a field's value to the one form in which it is read, or fails if it has another type.
fn normalize(field: &Field, value: Value) -> Result<Value, InputError> {
    let wrong = |code, expected, value| InputError::WrongType { field: field.name, value, expected, code };
    Ok(match (field.kind, value) {
        // `null` counts as absent.
        (kind, Value::Null) if kind != Kind::Any => Value::Null,
        (Kind::Any, value) | (Kind::Text, value @ Value::String(_)) | (Kind::Object, value @ Value::Object(_)) => value,
        (Kind::Flag, value @ Value::Bool(_)) => value,
        (Kind::Flag, Value::String(text)) if text == "true" || text == "false" => Value::Bool(text == "true"),
        (Kind::Flag, other) => return Err(wrong("not_boolean", "true or false", other)),
        (Kind::Number, value) if value.is_i64() => value,
        (Kind::Number, Value::String(text)) if text.parse::<i64>().is_ok() => text.parse::<i64>().ok().into(),
        (Kind::Number, other) => return Err(wrong("not_integer", "an integer", other)),
        (Kind::Text, other) => return Err(wrong("not_string", "a string", other)),
        (Kind::Object, Value::Array(items)) if items.is_empty() => Value::Object(Map::new()),
        (Kind::Object, other) => return Err(wrong("not_object", "an object", other)),
        (Kind::Texts, Value::String(text)) => {
            text.split(',').map(str::trim).filter(|text| !text.is_empty()).collect::<Vec<_>>().into()
        }
        (Kind::Texts | Kind::List, Value::Array(items)) if items.iter().all(Value::is_string) => Value::Array(items),
        (Kind::Texts | Kind::List, other) => return Err(wrong("not_list", "a list of strings", other)),
    })
}

#[cfg(test)]
#[allow(clippy::unwrap_used)]
mod tests {
    use super::*;

    const FIELDS: &[Field] = &[
        required("name", Kind::Text, ""),
        optional("durable", Kind::Flag, ""),
        optional("tags", Kind::Texts, ""),
        optional("arguments", Kind::Object, ""),
        required("count", Kind::Number, ""),
    ];

    #[test]
    fn fields_are_taken_in_every_form_that_tools_send() {
        let text = br#"{"name":"a","durable":"true","tags":"x, y,","arguments":[],"count":"5","more":1}"#;
        let body = Body::read(text, FIELDS).unwrap();
        assert_eq!((body.text("name"), body.flag("durable"), body.number("count")), (Some("a"), true, Some(5)));
        assert_eq!(body.texts("tags").unwrap(), ["x", "y"]);
        assert!(body.object("arguments").is_empty());
    }

    #[test]
    fn errors_name_the_field() {
        let complaint = |text: &str| Body::read(text.as_bytes(), FIELDS).unwrap_err().to_string();
        let rabbitmq_reason = |text: &str| Body::read(text.as_bytes(), FIELDS).unwrap_err().rabbitmq_reason().unwrap();
        assert_eq!(rabbitmq_reason(""), "[{key_missing,name},{key_missing,count}]");
        assert_eq!(rabbitmq_reason(r#"{"name":"a","count":"x"}"#), "not_integer: `count` is x");
        assert_eq!(complaint(""), "`name` is missing, `count` is missing");
        assert_eq!(
            complaint(r#"{"name":"a","count":1,"durable":"yes"}"#),
            "`durable` is \"yes\", expected true or false"
        );
        assert!(complaint("{").starts_with("invalid JSON: "));
        assert_eq!(complaint("[]"), "invalid JSON: expected an object");
    }
}
