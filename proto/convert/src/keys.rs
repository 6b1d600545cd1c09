//! The keys by which streams are compacted. A message has the key that a Kafka consumer sees.

use warren_amqp::encoded_header;
use warren_message::{Format, Malformed, Message, VisitKey};

use crate::{amqp091, kafka};

/// The header for a message's key. Without it, the key is the routing key, unless the exchange is the default one.
pub(crate) const KEY: &str = "x-kafka-key";
/// The header that makes a message with an empty body a tombstone.
pub(crate) const TOMBSTONE: &str = "x-kafka-tombstone";

pub(crate) fn keys(message: &Message, visit: VisitKey<'_>) -> Result<(), Malformed> {
    match message.envelope.format() {
        Format::KAFKA_BATCH => return kafka::keys(message, visit),
        Format::AMQP_091 => visit_amqp(message, visit),
        // A batch of the stream protocol cannot lose single messages, because their offsets are implicit.
        _ if message.envelope.is_batch() => {}
        _ => visit_amqp(&amqp091::converted(message.clone()), visit),
    }
    Ok(())
}

fn visit_amqp(message: &Message, visit: VisitKey<'_>) {
    let Message { exchange, routing_key, properties, body, .. } = message;
    let is_tombstone = body.is_empty() && matches!(encoded_header(properties, TOMBSTONE), Some([b't', 1..=255]));
    match encoded_header(properties, KEY) {
        Some(_) => visit(0, amqp091::header(properties, KEY).as_deref(), is_tombstone),
        None => visit(0, (!exchange.is_empty() && !routing_key.is_empty()).then_some(routing_key), is_tombstone),
    }
}

#[cfg(test)]
mod tests {
    use warren_amqp::{FieldTable, PropertiesBuilder, Value};

    use super::*;

    fn key_of(exchange: &'static str, headers: FieldTable, body: &'static str) -> Vec<(Option<Vec<u8>>, bool)> {
        let properties = PropertiesBuilder { headers: Some(headers), ..Default::default() }.encode();
        let (message, mut seen) = (Message::bare(exchange.into(), "route".into(), properties, body.into()), Vec::new());
        assert_eq!(
            keys(&message, &mut |_, key, is_tombstone| seen.push((key.map(<[u8]>::to_vec), is_tombstone))),
            Ok(())
        );
        seen
    }

    #[test]
    fn the_header_or_else_the_routing_key_is_the_key() {
        assert_eq!(key_of("", FieldTable::default(), ""), [(None, false)]);
        assert_eq!(key_of("x", FieldTable::default(), ""), [(Some(b"route".into()), false)]);
        let deleting = || FieldTable::from([(KEY, Value::from(7)), (TOMBSTONE, Value::Bool(true))]);
        assert_eq!(key_of("x", deleting(), ""), [(Some(b"7".into()), true)]);
        assert_eq!(key_of("", deleting(), "body"), [(Some(b"7".into()), false)]);
    }
}
