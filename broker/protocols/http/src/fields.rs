//! The fields of queries and JSON bodies. Each operation declares its fields: requests are checked
//! against them, and the OpenAPI document describes them.

use std::collections::BTreeMap;

use serde_json::{Map, Value};

use super::ApiError;

/// One field of a query or a body.
#[derive(Clone, Copy, Debug)]
pub(super) struct Field {
    /// Its name.
    pub(super) name: &'static str,
    /// The type of its value.
    pub(super) kind: Kind,
    /// Whether a request without it is refused.
    pub(super) needed: bool,
    /// Its description in the OpenAPI document.
    pub(super) says: &'static str,
}

/// The type of a field's value.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Kind {
    /// Text.
    Text,
    /// A whole number.
    Number,
    /// `true` or `false`, as a JSON value or as text: tools send both.
    Flag,
    /// An object with any keys. An empty list counts as an empty object, because some tools cannot
    /// tell them apart.
    Object,
    /// A list of texts, or one text with commas between them.
    Texts,
    /// A list of texts and nothing else, where a misunderstanding would do harm.
    List,
    /// Anything.
    Any,
}

/// An optional field.
pub(super) const fn may(name: &'static str, kind: Kind, says: &'static str) -> Field {
    Field { name, kind, needed: false, says }
}

/// A required field.
pub(super) const fn must(name: &'static str, kind: Kind, says: &'static str) -> Field {
    Field { name, kind, needed: true, says }
}

/// A JSON body whose fields were checked. Unknown fields are ignored.
#[derive(Clone, Debug, Default)]
pub(super) struct Body(Map<String, Value>);

impl Body {
    /// Parses and checks a body. An empty body and `null` count as an empty object.
    pub(super) fn read(bytes: &[u8], fields: &[Field]) -> Result<Self, ApiError> {
        let value = if bytes.is_empty() { Ok(Value::Null) } else { serde_json::from_slice(bytes) };
        match value {
            Ok(Value::Null) => Self::of(Map::new(), fields),
            Ok(Value::Object(object)) => Self::of(object, fields),
            Ok(_) => Err(ApiError::bad_request("not_json: expected an object")),
            Err(error) => Err(ApiError::bad_request(format!("not_json: {error}"))),
        }
    }

    /// Checks the fields of an object that was parsed before.
    pub(super) fn of(mut object: Map<String, Value>, fields: &[Field]) -> Result<Self, ApiError> {
        let missing = fields.iter().filter(|field| field.needed && !object.contains_key(field.name));
        let (terms, missing): (Vec<String>, Vec<String>) = missing
            .map(|Field { name, .. }| (format!("{{key_missing,{name}}}"), format!("`{name}` is missing")))
            .unzip();
        if !missing.is_empty() {
            return Err(ApiError::bad_request(format!("[{}]", terms.join(","))).detailed(missing.join(", ")));
        }
        for field in fields {
            let Some(value) = object.get_mut(field.name) else { continue };
            *value = fit(field, value.take())?;
        }
        Ok(Self(object))
    }

    /// Whether the field is present, even as `null`.
    pub(super) fn has(&self, name: &str) -> bool {
        self.0.contains_key(name)
    }

    /// A text; `None` if the field is absent.
    pub(super) fn text(&self, name: &str) -> Option<&str> {
        self.0.get(name).and_then(Value::as_str)
    }

    /// A text; empty if the field is absent.
    pub(super) fn text_or_empty(&self, name: &str) -> &str {
        self.text(name).unwrap_or_default()
    }

    /// A whole number.
    pub(super) fn number(&self, name: &str) -> Option<i64> {
        self.0.get(name).and_then(Value::as_i64)
    }

    /// A flag; false if the field is absent.
    pub(super) fn flag(&self, name: &str) -> bool {
        self.0.get(name) == Some(&Value::Bool(true))
    }

    /// An object; empty if the field is absent.
    pub(super) fn object(&self, name: &str) -> Map<String, Value> {
        self.0.get(name).and_then(Value::as_object).cloned().unwrap_or_default()
    }

    /// A list of texts; `None` if the field is absent.
    pub(super) fn texts(&self, name: &str) -> Option<Vec<String>> {
        let texts = self.0.get(name)?.as_array()?;
        Some(texts.iter().filter_map(Value::as_str).map(str::to_owned).collect())
    }

    /// The value as it was sent; `null` if the field is absent.
    pub(super) fn any(&self, name: &str) -> Value {
        self.0.get(name).cloned().unwrap_or_default()
    }
}

/// Converts a field's value to the one form in which it is read, or fails if it has another type.
fn fit(field: &Field, value: Value) -> Result<Value, ApiError> {
    let wrong = |what: &str, expected: &str, value: &Value| {
        let shown = value.as_str().map_or_else(|| value.to_string(), str::to_owned);
        ApiError::bad_request(format!("{what}: `{}` is {shown}", field.name))
            .detailed(format!("`{}` is {value}, expected {expected}", field.name))
    };
    Ok(match (field.kind, value) {
        // `null` counts as absent.
        (kind, Value::Null) if kind != Kind::Any => Value::Null,
        (Kind::Any, value) | (Kind::Text, value @ Value::String(_)) | (Kind::Object, value @ Value::Object(_)) => value,
        (Kind::Flag, value @ Value::Bool(_)) => value,
        (Kind::Flag, Value::String(text)) if text == "true" || text == "false" => Value::Bool(text == "true"),
        (Kind::Flag, other) => return Err(wrong("not_boolean", "true or false", &other)),
        (Kind::Number, value) if value.is_i64() => value,
        (Kind::Number, Value::String(text)) if text.parse::<i64>().is_ok() => text.parse::<i64>().ok().into(),
        (Kind::Number, other) => return Err(wrong("not_integer", "an integer", &other)),
        (Kind::Text, other) => return Err(wrong("not_string", "a string", &other)),
        (Kind::Object, Value::Array(items)) if items.is_empty() => Value::Object(Map::new()),
        (Kind::Object, other) => return Err(wrong("not_object", "an object", &other)),
        (Kind::Texts, Value::String(text)) => {
            text.split(',').map(str::trim).filter(|text| !text.is_empty()).collect::<Vec<_>>().into()
        }
        (Kind::Texts | Kind::List, Value::Array(items)) if items.iter().all(Value::is_string) => Value::Array(items),
        (Kind::Texts | Kind::List, other) => return Err(wrong("not_list", "a list of strings", &other)),
    })
}

/// The fields of a query string by name. If a name occurs several times, the first one counts.
#[derive(Clone, Debug, Default)]
pub(super) struct Query(BTreeMap<String, String>);

impl Query {
    pub(super) fn parse(query: Option<&str>) -> Self {
        let mut fields = BTreeMap::new();
        for (name, value) in form_urlencoded::parse(query.unwrap_or_default().as_bytes()) {
            fields.entry(name.into_owned()).or_insert_with(|| value.into_owned());
        }
        Self(fields)
    }

    /// All values of a name that may occur several times.
    pub(super) fn all<'a>(query: Option<&'a str>, name: &'a str) -> impl Iterator<Item = String> + 'a {
        let fields = form_urlencoded::parse(query.unwrap_or_default().as_bytes());
        fields.filter(move |(found, _)| found == name).map(|(_, value)| value.into_owned())
    }

    /// The field's value, even if it is empty.
    pub(super) fn said(&self, name: &str) -> Option<&str> {
        self.0.get(name).map(String::as_str)
    }

    /// The field's value, unless it is empty.
    pub(super) fn text(&self, name: &str) -> Option<&str> {
        self.0.get(name).map(String::as_str).filter(|text| !text.is_empty())
    }

    pub(super) fn flag(&self, name: &str) -> bool {
        self.text(name) == Some("true")
    }

    /// A number; `Err` if the value is something else.
    pub(super) fn number(&self, name: &str) -> Result<Option<u64>, ()> {
        self.text(name).map(|text| text.parse().map_err(drop)).transpose()
    }
}

#[cfg(test)]
#[allow(clippy::unwrap_used)]
mod tests {
    use super::*;

    const FIELDS: &[Field] = &[
        must("name", Kind::Text, ""),
        may("durable", Kind::Flag, ""),
        may("tags", Kind::Texts, ""),
        may("arguments", Kind::Object, ""),
        must("count", Kind::Number, ""),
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
    fn what_does_not_fit_is_named() {
        let complaint = |text: &str| Body::read(text.as_bytes(), FIELDS).unwrap_err().reason().to_owned();
        assert!(format!("{:?}", Body::read(b"", FIELDS)).contains("[{key_missing,name},{key_missing,count}]"));
        assert_eq!(complaint(""), "`name` is missing, `count` is missing");
        assert_eq!(
            complaint(r#"{"name":"a","count":1,"durable":"yes"}"#),
            "`durable` is \"yes\", expected true or false"
        );
        assert!(complaint("{").starts_with("invalid JSON: "));
        assert_eq!(complaint("[]"), "invalid JSON: expected an object");
    }

    #[test]
    fn a_query_is_read_as_a_form() {
        let query = Query::parse(Some("name=a+b%2B&page=x&page=2&sort="));
        assert_eq!((query.text("name"), query.number("page"), query.text("sort")), (Some("a b+"), Err(()), None));
    }
}
