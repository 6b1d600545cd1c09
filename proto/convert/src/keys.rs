//! The key of a message. Compaction and Kafka consumers both get it from here.

use std::borrow::Cow;

use warren_amqp::{Properties, encoded_header};
use warren_message::{Format, Malformed, Message, VisitKey};

use crate::headers::as_bytes;
use crate::{amqp091, batch, kafka};

/// The header for a message's key. Without it, the key is the routing key, unless the exchange is the default one.
pub(crate) const KEY: &str = "x-kafka-key";
/// The header that makes a message with an empty body a tombstone.
pub(crate) const TOMBSTONE: &str = "x-kafka-tombstone";

pub(crate) fn keys(message: &Message, visit: VisitKey<'_>) -> Result<(), Malformed> {
    let mut visit_bare = |delta, bare: &Message| visit(delta, key(bare).as_deref(), is_tombstone(bare));
    match message.envelope.format() {
        Format::KAFKA_BATCH => return kafka::keys(message, visit),
        _ if message.envelope.is_batch() => {
            for single in batch::messages(message) {
                let (delta, single) = single?;
                visit_bare(delta, &amqp091::converted(single));
            }
        }
        Format::AMQP_091 => visit_bare(0, message),
        _ => visit_bare(0, &amqp091::converted(message.clone())),
    }
    Ok(())
}

/// The key of a 0-9-1 message. A header that is null, a table or an array means that it has none.
pub(crate) fn key(message: &Message) -> Option<Cow<'_, [u8]>> {
    let Message { exchange, routing_key, properties, .. } = message;
    if encoded_header(properties, KEY).is_none() {
        // The default exchange routes by the stream's name, which would be a useless key.
        return (!exchange.is_empty() && !routing_key.is_empty()).then_some(Cow::Borrowed(&routing_key[..]));
    }
    amqp091::header(properties, KEY).or_else(|| {
        let value = Properties::parse(properties).ok()?.headers()?.get(KEY)?;
        Some(Cow::Owned(as_bytes(&value)??.into_owned()))
    })
}

/// Whether a 0-9-1 message deletes its key.
pub(crate) fn is_tombstone(message: &Message) -> bool {
    message.body.is_empty() && matches!(encoded_header(&message.properties, TOMBSTONE), Some([b't', 1..=255]))
}

#[cfg(test)]
mod tests {
    use warren_amqp::{FieldTable, PropertiesBuilder, Value};

    use super::*;

    fn key_of(exchange: &'static str, headers: FieldTable, body: &'static str) -> Vec<(Option<Vec<u8>>, bool)> {
        let properties = PropertiesBuilder { headers: Some(headers), ..Default::default() }.encode();
        let message = Message::bare(exchange.into(), "route".into(), properties, body.into());
        let mut seen = Vec::new();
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
        assert_eq!(key_of("x", FieldTable::from([(KEY, Value::Bool(true))]), ""), [(Some(b"true".into()), false)]);
        assert_eq!(key_of("x", FieldTable::from([(KEY, Value::Void)]), ""), [(None, false)]);
    }
}
