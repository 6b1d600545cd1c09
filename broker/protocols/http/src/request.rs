//! Query strings and the JSON bodies of Warren's own routes.

use std::collections::BTreeMap;

use serde::de::DeserializeOwned;

use crate::error::{ApiError, ApiResult};

/// Parses the body of a route that only Warren has.
pub(crate) fn parse_json<T: DeserializeOwned>(bytes: &[u8]) -> ApiResult<T> {
    serde_json::from_slice(bytes).map_err(|error| ApiError::bad_request(format!("invalid request body: {error}")))
}

/// The fields of a query string by name. If a name occurs several times, the first one counts.
#[derive(Clone, Debug, Default)]
pub(crate) struct Query(BTreeMap<String, String>);

impl Query {
    pub(crate) fn parse(query: Option<&str>) -> Self {
        let mut fields = BTreeMap::new();
        for (name, value) in form_urlencoded::parse(query.unwrap_or_default().as_bytes()) {
            fields.entry(name.into_owned()).or_insert_with(|| value.into_owned());
        }
        Self(fields)
    }

    /// All values of a name that may occur several times.
    pub(crate) fn all<'a>(query: Option<&'a str>, name: &'a str) -> impl Iterator<Item = String> + 'a {
        let fields = form_urlencoded::parse(query.unwrap_or_default().as_bytes());
        fields.filter(move |(found, _)| found == name).map(|(_, value)| value.into_owned())
    }

    /// The field's value, even if it is empty.
    pub(crate) fn raw(&self, name: &str) -> Option<&str> {
        self.0.get(name).map(String::as_str)
    }

    /// The field's value, unless it is empty.
    pub(crate) fn text(&self, name: &str) -> Option<&str> {
        self.0.get(name).map(String::as_str).filter(|text| !text.is_empty())
    }

    pub(crate) fn flag(&self, name: &str) -> bool {
        self.text(name) == Some("true")
    }

    /// A number; `Err` if the value is something else.
    pub(crate) fn number(&self, name: &str) -> Result<Option<u64>, ()> {
        self.text(name).map(|text| text.parse().map_err(drop)).transpose()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_query_is_read_as_a_form() {
        let query = Query::parse(Some("name=a+b%2B&page=x&page=2&sort="));
        assert_eq!((query.text("name"), query.number("page"), query.text("sort")), (Some("a b+"), Err(()), None));
    }
}
