//! What exchanges read of a message: its routing keys and properties. There are several keys if
//! headers name more (see `copies`).

use std::cell::OnceCell;

use bytes::Bytes;
use warren_amqp::{FieldTable, Properties, PropertiesBuilder, Value};
use warren_catalog::Arguments;
use warren_convert::amqp091::{delay, schedule};
use warren_mqtt::topic;

use super::copies;
use crate::arguments::from_wire;
use crate::ports::Addressed;

/// A message that is being routed. Its headers are decoded at most once, and only if an exchange reads them.
pub(super) struct Routed<'m> {
    pub(super) keys: &'m [&'m str],
    pub(super) properties: Option<&'m Properties>,
    topic: Option<&'m str>,
    translated_key: OnceCell<Option<String>>,
    headers: OnceCell<Option<FieldTable>>,
    arguments: OnceCell<Arguments>,
}

impl<'m> Routed<'m> {
    pub(super) fn new(Addressed { keys, topic, properties }: Addressed<'m>) -> Self {
        let (translated_key, headers, arguments) = Default::default();
        Self { keys, properties, topic, translated_key, headers, arguments }
    }

    /// The topic that MQTT subscriptions match. `CC` and `BCC` do not count, because a subscriber must receive a topic
    /// that matches its filter.
    pub(super) fn topic(&self) -> Option<&str> {
        self.topic.or_else(|| self.translated_key.get_or_init(|| topic::from_key(self.keys.first()?)).as_deref())
    }

    pub(super) fn headers(&self) -> Option<&FieldTable> {
        self.headers.get_or_init(|| self.properties?.headers()).as_ref()
    }

    /// The headers, in the form in which they are compared with binding arguments.
    pub(super) fn arguments(&self) -> &Arguments {
        self.arguments.get_or_init(|| self.headers().map(from_wire).unwrap_or_default())
    }

    /// Whether a delayed-message exchange has to hold it back.
    pub(super) fn is_delayed(&self) -> bool {
        self.headers().is_some_and(|headers| delay::read(headers).is_some())
    }

    /// Whether a recent-history exchange has to keep it.
    pub(super) fn is_for_history(&self) -> bool {
        self.headers().and_then(|headers| headers.get("x-recent-history-no-store")) != Some(Value::Bool(true))
    }

    /// Whether it changes messages that a delayed-message exchange holds back.
    pub(super) fn is_order(&self) -> bool {
        let read = |properties: &&Properties| matches!(schedule::read(properties), Ok(Some(_)));
        self.properties.filter(|properties| schedule::is_likely(properties.as_bytes())).is_some_and(|it| read(&it))
    }
}

/// The properties of a message whose delay is over. As RabbitMQ's plugin does, this negates
/// `x-delay`, so that the message is not delayed again. The result is an integer, whatever type the
/// header had.
#[must_use]
pub fn no_longer_delayed(properties: &Properties) -> Option<Bytes> {
    let headers = properties.headers()?;
    let over = -i64::from(delay::read(&headers)?);
    let over = i32::try_from(over).map_or(Value::I64(over), Value::I32);
    let negated = headers.iter().map(|(name, value)| {
        let is_delay = name == delay::HEADER;
        (name, if is_delay { over.clone() } else { value })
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
    fn what_was_delayed_says_so_and_is_not_delayed_again() {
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
