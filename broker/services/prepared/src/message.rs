//! Parses the messages that applications send to a queue for prepared messages, and builds the broker's own.

use bytes::Bytes;
use warren_amqp::{FieldTable, Properties, PropertiesBuilder, ShortStr, Value};
use warren_convert::view::delay;

/// The routing key of the message once it is committed.
const ROUTING_KEY: &str = "x-routing-key";
/// Carries a decision, or marks a check-back.
const PREPARED: &str = warren_broker::catalog::staging::HEADER;
/// Distinguishes the attempts to prepare a message with the same `message_id`.
const ATTEMPT: &str = "x-prepared-attempt";
/// The number of a check-back.
const CHECK: &str = "x-check";
/// Why a message is held for an operator.
const HELD: &str = "x-held";
/// Headers that are removed from check-backs and held messages. They are replaced, would route the copy or its notices
/// to other queues, or would get the copy rejected.
const NOT_COPIED: [&str; 8] = [PREPARED, CHECK, HELD, "CC", "BCC", "x-notify", "x-check-after", delay::REQUIRED];

/// Identifies a prepared message. The attempts of one message are adjacent in the order of identities.
#[derive(Clone, Debug, Default, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub(crate) struct Identity {
    pub(crate) message_id: Bytes,
    /// Empty if the application names none.
    pub(crate) attempt: Bytes,
}

impl Identity {
    pub(crate) fn of(properties: &Properties) -> Self {
        let attempt = match properties.headers().and_then(|headers| headers.get(ATTEMPT)) {
            Some(Value::LongStr(attempt)) => attempt,
            _ => Bytes::new(),
        };
        Self { message_id: properties.message_id().unwrap_or_default(), attempt }
    }
}

/// A message from the staging queue.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub(crate) struct Message {
    pub(crate) id: Identity,
    /// The routing key to use on commit.
    pub(crate) key: ShortStr,
    pub(crate) properties: Bytes,
    pub(crate) body: Bytes,
}

/// A decision by the application.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Decision {
    Commit,
    Rollback,
}

/// The request in a message from an application.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) enum Request {
    /// A message to keep until its decision arrives.
    Prepared(Message),
    /// The decision for the prepared message with this identity.
    Decision(Identity, Decision),
    /// An invalid request, with the reason.
    Invalid(Message, &'static str),
}

/// Parses a message from the staging queue.
pub(crate) fn read(properties: Bytes, body: Bytes) -> Request {
    let Ok(parsed) = Properties::parse(&properties) else {
        let message = Message { properties, body, ..Message::default() };
        return Request::Invalid(message, "its properties are malformed");
    };
    let id = Identity::of(&parsed);
    let headers = parsed.headers().unwrap_or_default();
    let key = match headers.get(ROUTING_KEY) {
        Some(Value::LongStr(key)) => ShortStr::try_from(key).ok(),
        _ => None,
    };
    let decision = headers.get(PREPARED);
    let message = Message { id, key: key.clone().unwrap_or_default(), properties, body };
    if message.id.message_id.is_empty() {
        return Request::Invalid(message, "it has no message_id");
    }
    match (decision.as_ref().map(Value::as_str), key) {
        (None, Some(_)) => Request::Prepared(message),
        (None, None) => Request::Invalid(message, "it has no routing key in the header x-routing-key"),
        (Some(Some("commit")), _) => Request::Decision(message.id, Decision::Commit),
        (Some(Some("rollback")), _) => Request::Decision(message.id, Decision::Rollback),
        (Some(_), _) => Request::Invalid(message, "its header x-prepared is neither commit nor rollback"),
    }
}

impl Message {
    /// Its approximate size in bytes.
    pub(crate) fn size(&self) -> usize {
        self.properties.len() + self.body.len()
    }

    /// A copy that does not keep the read buffer alive.
    pub(crate) fn detached(&self) -> Self {
        Self {
            id: Identity {
                message_id: Bytes::copy_from_slice(&self.id.message_id),
                attempt: Bytes::copy_from_slice(&self.id.attempt),
            },
            key: self.key.detached(),
            properties: Bytes::copy_from_slice(&self.properties),
            body: Bytes::copy_from_slice(&self.body),
        }
    }

    /// The properties of the committed message: those of the prepared one. Its delay was checked when it was prepared.
    pub(crate) fn committed(&self) -> Bytes {
        self.change(|properties| {
            let headers =
                properties.headers.take().map(|headers| without(&headers, &[ROUTING_KEY, HELD, delay::REQUIRED]));
            properties.headers = headers.filter(|headers| !headers.is_empty());
        })
    }

    /// The properties of a check-back.
    pub(crate) fn check_back(&self, number: u32) -> Bytes {
        self.copy([(PREPARED, "check".into()), (CHECK, i64::from(number).into())])
    }

    /// The properties of the copy that is held for an operator.
    pub(crate) fn held(&self, reason: &'static str) -> Bytes {
        self.copy([(HELD, reason.into())])
    }

    /// The properties of an internal copy, which must neither expire nor be routed to additional queues.
    fn copy<const N: usize>(&self, added: [(&'static str, Value); N]) -> Bytes {
        self.change(|properties| {
            properties.expiration = None;
            let headers = properties.headers.take().unwrap_or_default();
            let headers = without(&headers, &NOT_COPIED);
            let added = FieldTable::from(added);
            properties.headers = Some(headers.iter().chain(added.iter()).collect());
        })
    }

    fn change(&self, change: impl FnOnce(&mut PropertiesBuilder)) -> Bytes {
        // Malformed properties are dropped, because the broker would reject them.
        let parsed = Properties::parse(&self.properties);
        let mut builder = parsed.map(|properties| properties.to_builder()).unwrap_or_default();
        change(&mut builder);
        builder.encode()
    }
}

fn without(headers: &FieldTable, names: &[&str]) -> FieldTable {
    headers.iter().filter(|(key, _)| !names.iter().any(|name| key == name.as_bytes())).collect()
}

#[cfg(test)]
#[allow(clippy::unwrap_used, clippy::panic)]
mod tests {
    use super::*;

    fn properties(id: &'static str, headers: FieldTable) -> PropertiesBuilder {
        PropertiesBuilder {
            message_id: Some(id.into()),
            headers: Some(headers),
            expiration: Some("9".into()),
            ..Default::default()
        }
    }

    fn headers(properties: &Bytes) -> Vec<(Bytes, Value)> {
        Properties::parse(properties).unwrap().headers().unwrap_or_default().iter().collect()
    }

    #[test]
    fn a_committed_message_keeps_its_properties() {
        let given = FieldTable::from([("a", 1_i64.into()), (ROUTING_KEY, "k".into()), ("CC", "other".into())]);
        let Request::Prepared(message) = read(properties("m", given).encode(), "x".into()) else {
            panic!("not prepared")
        };
        assert_eq!((message.id.message_id.as_ref(), message.key.as_str()), (&b"m"[..], "k"));
        let rest = FieldTable::from([("a", 1_i64.into()), ("CC", "other".into())]);
        assert_eq!(message.committed(), properties("m", rest).encode());
    }

    /// Otherwise write access to the staging queue would grant write access to every queue.
    #[test]
    fn a_check_back_is_routed_only_to_the_check_queue() {
        let given = FieldTable::from([("BCC", "any".into()), (ROUTING_KEY, "k".into()), ("CC", "other".into())]);
        let Request::Prepared(message) = read(properties("m", given).encode(), "x".into()) else {
            panic!("not prepared")
        };
        let check_back = message.check_back(2);
        let expected = FieldTable::from([(ROUTING_KEY, "k".into()), (PREPARED, "check".into()), (CHECK, 2_i64.into())]);
        assert_eq!(headers(&check_back), expected.iter().collect::<Vec<_>>());
        assert_eq!(Properties::parse(&check_back).unwrap().expiration(), None);
    }

    #[test]
    fn an_invalid_request_is_held_with_the_reason() {
        let read = |id, headers| read(properties(id, headers).encode(), Bytes::new());
        let decision = |given: &'static str| FieldTable::from([(PREPARED, given.into())]);
        let id = |attempt: &'static str| Identity { message_id: "m".into(), attempt: attempt.into() };
        assert_eq!(read("m", decision("commit")), Request::Decision(id(""), Decision::Commit));
        let named = FieldTable::from([(PREPARED, "rollback".into()), (ATTEMPT, "a".into())]);
        assert_eq!(read("m", named), Request::Decision(id("a"), Decision::Rollback));
        for (id, headers, expected) in [
            ("", decision("commit"), "message_id"),
            ("m", decision("check"), "neither commit nor rollback"),
            ("m", FieldTable::default(), "x-routing-key"),
        ] {
            let Request::Invalid(message, reason) = read(id, headers) else { panic!("{id} {expected}") };
            assert!(reason.contains(expected), "{reason}");
            assert_eq!(self::headers(&message.held(reason)).last().unwrap().1, reason.into());
        }
    }
}
