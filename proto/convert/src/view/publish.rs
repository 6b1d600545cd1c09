//! A published message whose properties are its view.

use bytes::{Bytes, BytesMut};
use warren_amqp::ShortStr;
use warren_message::Message;

use crate::{Incoming, Metadata};

/// A message that consists of a view and a body, as AMQP 0-9-1, STOMP, HTTP and Kafka's exchange topics publish it.
#[derive(Clone, Debug, Default)]
pub struct Publish {
    /// The exchange; empty for the default exchange.
    pub exchange: ShortStr,
    /// The routing key.
    pub routing_key: ShortStr,
    /// The encoded properties.
    pub properties: Bytes,
    /// The body.
    pub body: Bytes,
    /// Whether the message is returned to the client if it reaches no queue.
    pub mandatory: bool,
}

impl Incoming for Publish {
    #[inline]
    fn address(&self) -> (&ShortStr, &ShortStr) {
        (&self.exchange, &self.routing_key)
    }

    #[inline]
    fn size(&self) -> usize {
        self.body.len()
    }

    #[inline]
    fn is_mandatory(&self) -> bool {
        self.mandatory
    }

    #[inline]
    fn properties(&self) -> Option<&Bytes> {
        Some(&self.properties)
    }

    fn set_properties(&mut self, properties: Bytes) {
        self.properties = properties;
    }

    fn metadata(&self) -> Metadata {
        Metadata::parse(&self.properties).unwrap_or_default()
    }

    /// The shard derives the envelope, because nodes with storage format 2 cannot read one.
    #[inline]
    fn into_message(self, _: &mut BytesMut) -> Message {
        Message::bare(self.exchange.into_bytes(), self.routing_key.into_bytes(), self.properties, self.body)
    }
}
