//! The parts of a message that exchanges read: its routing keys and its metadata.

use std::cell::OnceCell;

use bytes::Bytes;
use warren_amqp::{FieldTable, Properties, PropertiesBuilder, Value};
use warren_catalog::Arguments;
use warren_convert::Metadata;
use warren_convert::amqp091::delay;
use warren_mqtt::topic;

use super::copies;
use crate::catalog::arguments::from_wire;
use crate::ports::Addressed;

/// A message that is being routed. Derived values are computed at most once, and only if an exchange reads them.
pub(super) struct RoutingInput<'m> {
    pub(super) keys: &'m [&'m str],
    pub(super) metadata: Option<&'m Metadata>,
    topic: Option<&'m str>,
    translated_key: OnceCell<Option<String>>,
    arguments: OnceCell<Arguments>,
}

impl<'m> RoutingInput<'m> {
    pub(super) fn new(Addressed { keys, topic, metadata }: Addressed<'m>) -> Self {
        Self { keys, metadata, topic, translated_key: OnceCell::new(), arguments: OnceCell::new() }
    }

    /// The topic that MQTT subscriptions match. `CC` and `BCC` do not count, because a subscriber must receive a topic
    /// that matches its filter.
    pub(super) fn topic(&self) -> Option<&str> {
        self.topic.or_else(|| self.translated_key.get_or_init(|| topic::from_key(self.keys.first()?)).as_deref())
    }

    pub(super) fn headers(&self) -> Option<&FieldTable> {
        self.metadata?.headers.as_ref()
    }

    /// The headers, in the form in which they are compared with binding arguments.
    pub(super) fn arguments(&self) -> &Arguments {
        self.arguments.get_or_init(|| self.headers().map(from_wire).unwrap_or_default())
    }

    /// Whether a delayed-message exchange must delay the message.
    pub(super) fn is_delayed(&self) -> bool {
        self.headers().is_some_and(|headers| delay::read(headers).is_some())
    }

    /// Whether a recent-history exchange must store the message.
    pub(super) fn is_for_history(&self) -> bool {
        self.headers().and_then(|headers| headers.get("x-recent-history-no-store")) != Some(Value::Bool(true))
    }

    /// Whether the message cancels or moves delayed messages.
    pub(super) fn is_schedule_command(&self) -> bool {
        self.metadata.is_some_and(|metadata| matches!(metadata.schedule_command(), Ok(Some(_))))
    }
}

/// The properties of a message whose delay has elapsed. As RabbitMQ's plugin does, this negates
/// `x-delay`, so that the message is not delayed again. The result is an integer, whatever type the
/// header had.
#[must_use]
pub fn no_longer_delayed(properties: &Properties) -> Option<Bytes> {
    let headers = properties.headers()?;
    let elapsed = -i64::from(delay::read(&headers)?);
    let elapsed = i32::try_from(elapsed).map_or(Value::I64(elapsed), Value::I32);
    let negated = headers.iter().map(|(name, value)| {
        let is_delay = name == delay::HEADER;
        (name, if is_delay { elapsed.clone() } else { value })
    });
    let headers = Some(negated.collect());
    Some(copies::with_headers(properties.as_bytes(), PropertiesBuilder { headers, ..properties.to_builder() }))
}

#[cfg(test)]
#[allow(clippy::unwrap_used, clippy::expect_used, clippy::panic)]
mod tests {
    use super::*;

    fn properties(headers: FieldTable) -> Properties {
        let builder = PropertiesBuilder { headers: Some(headers), priority: Some(3), ..PropertiesBuilder::default() };
        Properties::parse(&builder.encode()).unwrap()
    }

    #[test]
    fn an_elapsed_delay_is_negated_and_not_applied_again() {
        let longest = -i64::from(u32::MAX);
        for (before, after) in [
            (Value::I32(7), Value::I32(-7)),
            (Value::I64(7), Value::I32(-7)),
            (Value::U32(u32::MAX), Value::I64(longest)),
            (Value::from("7"), Value::I32(-7)),
            (Value::F64(7.5), Value::I32(-7)),
        ] {
            let headers = FieldTable::from([("a", Value::from(1)), ("x-delay", before), ("b", Value::from(2))]);
            let negated = Properties::parse(&no_longer_delayed(&properties(headers)).unwrap()).unwrap();
            let expected = FieldTable::from([("a", Value::from(1)), ("x-delay", after), ("b", Value::from(2))]);
            assert_eq!(negated.headers(), Some(expected.clone()));
            assert_eq!((delay::read(&expected), negated.priority()), (None, Some(3)));
        }
    }
}
