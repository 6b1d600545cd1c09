//! Undoes the changes that dead-lettering has made to a message, so that it can start again in a queue.

use warren_convert::Original;
use warren_convert::view::{self, Editor};
use warren_fields::FieldTable;
use warren_message::Message;

use crate::transfer::first_death::{self, FirstDeath};

/// The name of the queue in which a stored message first died, if it is known, and the message as it was then.
pub(super) fn revive(mut message: Message) -> (Option<String>, Message) {
    let original = Original::take(&mut message);
    let origin = view::headers(&message.properties).as_ref().and_then(first_death::read);
    let queue = origin.as_ref().map(|origin| origin.queue.clone());
    (queue, original.restore(restored(&message, origin)))
}

/// Whether a header records deaths or deliveries, which must not count in the new queue.
fn is_history_header(header: &[u8]) -> bool {
    first_death::is_claimed_by(header)
        || header == b"x-delivery-count"
        || header == view::counts::HEADER.as_bytes()
        || header.starts_with(b"x-first-death-")
        || header.starts_with(b"x-last-death-")
}

/// The message as it was before its first death, as far as its headers show. Its expiration is not restored, so that
/// the redriven message does not expire again.
fn restored(message: &Message, origin: Option<FirstDeath>) -> Message {
    let properties = Editor::parse(&message.properties).and_then(|mut editor| {
        let headers: FieldTable = editor.take_headers()?.iter().filter(|(name, _)| !is_history_header(name)).collect();
        Some(editor.encode((!headers.is_empty()).then_some(headers)))
    });
    let FirstDeath { exchange, routing_key, .. } = origin.unwrap_or_default();
    Message::bare(
        exchange.unwrap_or_else(|| message.exchange.clone()),
        routing_key.unwrap_or_else(|| message.routing_key.clone()),
        properties.unwrap_or_else(|| message.properties.clone()),
        message.body.clone(),
    )
}

#[cfg(test)]
#[allow(clippy::unwrap_used)]
mod tests {
    use bytes::Bytes;
    use warren_amqp::{Properties, PropertiesBuilder, Value};

    use super::*;

    fn table(fields: &[(&'static str, Value)]) -> FieldTable {
        fields.iter().map(|(name, value)| (Bytes::from_static(name.as_bytes()), value.clone())).collect()
    }

    fn death(queue: &'static str, exchange: &'static str, key: &'static str) -> Value {
        let keys = Value::Array([Value::from(key)].into_iter().collect());
        Value::Table(table(&[("queue", queue.into()), ("exchange", exchange.into()), ("routing-keys", keys)]))
    }

    fn message(headers: FieldTable) -> Message {
        let properties = PropertiesBuilder { headers: Some(headers), priority: Some(3), ..Default::default() };
        Message::bare("dlx".into(), "dead".into(), properties.encode(), "b".into())
    }

    #[test]
    fn a_dead_letter_is_restored_for_its_first_queue() {
        let deaths = [death("retry", "x", "second"), death("orders", "shop", "paid")];
        let headers = table(&[
            ("mine", 1.into()),
            ("x-death", Value::Array(deaths.into_iter().collect())),
            ("x-first-death-queue", "orders".into()),
            ("x-first-death-reason", "rejected".into()),
            ("x-last-death-queue", "retry".into()),
            ("x-delivery-count", 5.into()),
        ]);
        let found = first_death::read(&headers);
        assert_eq!(found.as_ref().unwrap().queue, "orders");
        let back = restored(&message(headers), found);
        assert_eq!(
            (&back.exchange[..], &back.routing_key[..], &back.body[..]),
            (&b"shop"[..], &b"paid"[..], &b"b"[..])
        );
        let properties = Properties::parse(&back.properties).unwrap();
        assert_eq!((properties.headers(), properties.priority()), (Some(table(&[("mine", 1.into())])), Some(3)));
    }

    #[test]
    fn a_message_that_never_died_has_no_origin_and_is_unchanged() {
        let headers = table(&[("mine", 1.into())]);
        assert_eq!(first_death::read(&headers), None);
        let message = message(headers);
        assert_eq!(restored(&message, None), message);
    }

    #[test]
    fn the_oldest_death_is_used_without_first_death_headers() {
        let deaths = [death("retry", "x", "second"), death("orders", "", "orders")];
        let headers = table(&[("x-death", Value::Array(deaths.into_iter().collect()))]);
        let expected =
            FirstDeath { queue: "orders".into(), exchange: Some(Bytes::new()), routing_key: Some("orders".into()) };
        assert_eq!(first_death::read(&headers), Some(expected));
    }
}
