//! Sender-selected distribution: the headers `CC` and `BCC` name further routing keys. Everybody
//! may see `CC`. `BCC` is hidden from clients but stays in force: as in RabbitMQ, a dead letter
//! that keeps its routing key is routed by all of them again.
//!
//! So stored messages keep their `BCC`, and an otherwise unused bit of the property flags marks
//! them. To find out whether something must be hidden from a client, only that bit is checked. The
//! same mark tells a queue's leader that a publisher wants to hear of its message
//! ([`warren_convert::amqp091::notify`]), and covers the hidden record of a message's first death.

use bytes::{Bytes, BytesMut};
use warren_amqp::{FieldTable, Properties, PropertiesBuilder, Sequence, Value};
use warren_convert::amqp091::{mark, notify};

use crate::arguments::value_from_wire;
use crate::first_death;

const CC: &str = "CC";
const BCC: &str = "BCC";

/// A `CC` or `BCC` that is not an array.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
#[error("invalid message: {{unacceptable_type_in_header,\"{header}\",{kind}}}")]
pub struct UnacceptableHeader {
    header: &'static str,
    kind: &'static str,
}

/// Whether the headers name further routing keys, or the mark is set.
#[must_use]
pub fn are_asked_for(properties: &Properties) -> bool {
    mark::is_set(properties.as_bytes())
        || properties.headers().is_some_and(|headers| headers.iter().any(|(name, _)| name == CC || name == BCC))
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

/// The routing keys in `CC`, which everybody may see.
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
pub fn is_one(header: &[u8]) -> bool {
    header == CC.as_bytes() || header == BCC.as_bytes()
}

/// Whether clients never see this header.
fn is_hidden(header: &[u8]) -> bool {
    header == BCC.as_bytes() || header == first_death::HEADER.as_bytes()
}

/// Whether messages with these headers are marked.
fn are_special(headers: &FieldTable) -> bool {
    headers.iter().any(|(name, _)| is_hidden(&name) || name == notify::HEADER)
}

/// The properties to store for a message from a client. If the client has set the mark itself, it is removed.
#[must_use]
pub fn kept(properties: &Properties) -> Bytes {
    let special = properties.headers().is_some_and(|headers| are_special(&headers));
    match (special, mark::is_set(properties.as_bytes())) {
        (true, _) => mark::set(properties.as_bytes()),
        (false, true) => properties.to_builder().encode(),
        (false, false) => properties.as_bytes().clone(),
    }
}

/// Encodes properties with changed headers. They stay marked if `before` was and the headers that matter are still there.
#[must_use]
pub fn with_headers(before: &Bytes, properties: PropertiesBuilder) -> Bytes {
    let special = mark::is_set(before) && properties.headers.as_ref().is_some_and(are_special);
    let encoded = properties.encode();
    if special { mark::set(&encoded) } else { encoded }
}

/// The properties to show to clients; `None` if nothing has to be hidden.
#[must_use]
pub fn shown(properties: &Bytes) -> Option<Bytes> {
    if !mark::is_set(properties) {
        return None;
    }
    let parsed = Properties::parse(properties).ok()?;
    let headers = parsed.headers().map(|headers| headers.iter().filter(|(name, _)| !is_hidden(name)).collect());
    Some(PropertiesBuilder { headers, ..parsed.to_builder() }.encode())
}

/// The properties to show of a message that has passed no queue, such as a direct reply or a traced
/// publish. These still have the publisher's session, which a queue would have removed.
#[must_use]
pub fn shown_unqueued(properties: &Bytes) -> Bytes {
    let mut properties = shown(properties).unwrap_or_else(|| properties.clone());
    Sequence::take(&mut properties, &mut BytesMut::new());
    properties
}

#[cfg(test)]
#[allow(clippy::unwrap_used, clippy::expect_used, clippy::panic)]
mod tests {
    use warren_amqp::FieldArray;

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
    fn senders_select_further_keys() {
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
    fn blind_copies_are_kept_and_not_shown() {
        let both = FieldTable::from([("BCC", array(&[Value::from("d")])), ("CC", array(&[Value::from("b")]))]);
        let published = properties(&both);
        assert!(are_asked_for(&published));
        let kept = kept(&published);
        assert_eq!(Properties::parse(&kept).unwrap().headers(), Some(both.clone()));
        let shown = Properties::parse(&shown(&kept).unwrap()).unwrap();
        assert_eq!(shown.headers(), Some(FieldTable::from([("CC", array(&[Value::from("b")]))])));
        assert_eq!((shown.priority(), super::shown(shown.as_bytes())), (Some(3), None));
        // Changed headers hide `BCC` as well, as long as it is among them.
        let other = |headers: &FieldTable| with_headers(&kept, properties(headers).to_builder());
        assert!(super::shown(&other(&both)).is_some());
        assert_eq!(super::shown(&other(&FieldTable::from([("x", Value::from(1))]))), None);
    }

    #[test]
    fn wishes_for_notices_are_marked_and_clients_see_them_without_the_mark() {
        let asking = properties(&FieldTable::from([(notify::HEADER, Value::from("q"))]));
        let kept = kept(&asking);
        assert!(mark::is_set(&kept) && mark::is_set(&with_headers(&kept, asking.to_builder())));
        assert_eq!(shown(&kept).as_ref(), Some(asking.as_bytes()));
    }

    #[test]
    fn a_client_cannot_make_the_broker_hide_or_rewrite_anything() {
        let plain = properties(&FieldTable::from([("x", Value::from(1))]));
        assert!(!are_asked_for(&plain));
        let odd = Properties::parse(&mark::set(plain.as_bytes())).unwrap();
        assert!(are_asked_for(&odd));
        assert_eq!(kept(&odd), *plain.as_bytes());
    }
}
