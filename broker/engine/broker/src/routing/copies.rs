//! Sender-selected distribution: the headers `CC` and `BCC` add routing keys. Consumers see `CC`, but not `BCC`. As in
//! RabbitMQ, a dead letter that keeps its routing key is routed by all keys again.

use bytes::Bytes;
use warren_convert::view::hidden::BCC;
use warren_convert::view::mark;
use warren_fields::{FieldTable, Value};

use crate::catalog::arguments::value_from_wire;

const CC: &str = "CC";

/// A `CC` or `BCC` that is not an array.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
#[error("invalid message: {{unacceptable_type_in_header,\"{header}\",{kind}}}")]
pub struct UnacceptableHeader {
    header: &'static str,
    kind: &'static str,
}

/// Whether the headers name further routing keys, or the mark is set.
#[must_use]
pub fn is_requested(properties: &[u8], headers: &FieldTable) -> bool {
    mark::is_set(properties) || headers.names().any(is_header)
}

/// The distinct routing keys in `CC` and `BCC`. Values that are not text are ignored.
///
/// # Errors
/// One of the two is not an array.
pub fn keys(headers: &FieldTable) -> Result<Vec<Bytes>, UnacceptableHeader> {
    let mut keys = visible_keys(headers)?;
    keys.append(&mut keys_of(headers, BCC)?);
    // Each repetition of a key would find all of its queues again.
    let mut seen = rustc_hash::FxHashSet::default();
    keys.retain(|key| seen.insert(key.clone()));
    Ok(keys)
}

/// The routing keys in `CC`, which consumers may see.
///
/// # Errors
/// As [`keys`].
pub fn visible_keys(headers: &FieldTable) -> Result<Vec<Bytes>, UnacceptableHeader> {
    keys_of(headers, CC)
}

fn keys_of(headers: &FieldTable, header: &'static str) -> Result<Vec<Bytes>, UnacceptableHeader> {
    match headers.get(header) {
        None => Ok(Vec::new()),
        Some(Value::Array(values)) => {
            let text = |value| if let Value::LongStr(key) = value { Some(key) } else { None };
            Ok(values.iter().filter_map(text).collect())
        }
        Some(other) => Err(UnacceptableHeader { header, kind: value_from_wire(other).kind() }),
    }
}

/// Whether this is the name of one of the two headers.
#[must_use]
pub fn is_header(header: &[u8]) -> bool {
    header == CC.as_bytes() || header == BCC.as_bytes()
}

#[cfg(test)]
#[allow(clippy::unwrap_used, clippy::expect_used, clippy::panic)]
mod tests {
    use warren_amqp::{FieldArray, Properties, PropertiesBuilder};
    use warren_convert::view::hidden::{self, for_storage, visible};
    use warren_convert::view::{Editor, notify};

    use super::*;

    fn properties(headers: &FieldTable) -> Properties {
        let headers = Some(headers.clone());
        let builder = PropertiesBuilder { headers, priority: Some(3), ..PropertiesBuilder::default() };
        Properties::parse(&builder.encode()).unwrap()
    }

    fn array(values: &[Value]) -> Value {
        Value::Array(values.iter().cloned().collect::<FieldArray>())
    }

    #[test]
    fn cc_and_bcc_add_routing_keys() {
        let headers = FieldTable::from([
            ("BCC", array(&[Value::from("d")])),
            ("CC", array(&[Value::from("b"), Value::from(5), Value::from("c")])),
        ]);
        assert_eq!(keys(&headers).unwrap(), ["b", "c", "d"]);
        assert_eq!(visible_keys(&headers).unwrap(), ["b", "c"]);
        assert_eq!(keys(&FieldTable::default()), Ok(vec![]));
        let text = keys(&FieldTable::from([("CC", Value::from("b"))])).unwrap_err().to_string();
        assert_eq!(text, "invalid message: {unacceptable_type_in_header,\"CC\",longstr}");
    }

    #[test]
    fn blind_copies_are_stored_but_hidden() {
        let both = FieldTable::from([("BCC", array(&[Value::from("d")])), ("CC", array(&[Value::from("b")]))]);
        let published = properties(&both);
        assert!(is_requested(published.as_bytes(), &published.headers().unwrap()));
        let stored = for_storage(published.as_bytes().clone());
        assert_eq!(Properties::parse(&stored).unwrap().headers(), Some(both.clone()));
        let visible = Properties::parse(&visible(&stored).unwrap()).unwrap();
        assert_eq!(visible.headers(), Some(FieldTable::from([("CC", array(&[Value::from("b")]))])));
        assert_eq!((visible.priority(), hidden::visible(visible.as_bytes())), (Some(3), None));
        // Changed headers hide `BCC` as well, as long as it is among them.
        let other = |headers: &FieldTable| Editor::parse(&stored).unwrap().encode(Some(headers.clone()));
        assert!(hidden::visible(&other(&both)).is_some());
        assert_eq!(hidden::visible(&other(&FieldTable::from([("x", Value::from(1))]))), None);
    }

    #[test]
    fn notification_requests_are_stored_with_the_mark_and_delivered_without_it() {
        let requesting = properties(&FieldTable::from([(notify::HEADER, Value::from("q"))]));
        let stored = for_storage(requesting.as_bytes().clone());
        assert!(mark::is_set(&stored) && mark::is_set(&Editor::parse(&stored).unwrap().encode(requesting.headers())));
        assert_eq!(visible(&stored).as_ref(), Some(requesting.as_bytes()));
    }

    #[test]
    fn a_mark_that_a_client_has_set_is_removed() {
        let plain = properties(&FieldTable::from([("x", Value::from(1))]));
        assert!(!is_requested(plain.as_bytes(), &plain.headers().unwrap()));
        let marked = Properties::parse(&mark::set(plain.as_bytes())).unwrap();
        assert!(is_requested(marked.as_bytes(), &marked.headers().unwrap()));
        assert_eq!(for_storage(marked.as_bytes().clone()), *plain.as_bytes());
    }
}
