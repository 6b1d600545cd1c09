//! The parts of a message that exchanges read: its routing keys and its metadata.

use std::cell::OnceCell;

use warren_catalog::Arguments;
use warren_convert::Metadata;
use warren_convert::view::delay;
use warren_fields::{FieldTable, Value};
use warren_mqtt::topic;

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
