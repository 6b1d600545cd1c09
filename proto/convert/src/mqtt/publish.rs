//! A message that an MQTT client publishes.

use bytes::{Bytes, BytesMut};
use warren_amqp::ShortStr;
use warren_message::{Message, Sender};
use warren_mqtt::topic;

use super::{Publication, envelope, needs_view, to_091};
use crate::{Incoming, Metadata};

/// A published MQTT message.
#[derive(Debug)]
pub struct MqttPublish<'a> {
    exchange: &'a ShortStr,
    routing_key: ShortStr,
    publication: Publication<'a>,
    sender: Sender,
    is_repeat: bool,
    /// Empty unless the message [needs a view](needs_view).
    view: Bytes,
}

impl<'a> MqttPublish<'a> {
    /// The publication must have a valid topic name. Queues deduplicate the message by `sender`. See also
    /// [`Incoming::is_repeat`].
    #[inline]
    #[must_use]
    pub fn new(exchange: &'a ShortStr, publication: Publication<'a>, sender: Sender, is_repeat: bool) -> Self {
        // The key is short enough, so the conversion cannot fail.
        let routing_key = ShortStr::try_from(topic::to_short_key(publication.topic)).unwrap_or_default();
        let view = if needs_view(&publication) { to_091::view(&publication) } else { Bytes::new() };
        Self { exchange, routing_key, publication, sender, is_repeat, view }
    }
}

impl Incoming for MqttPublish<'_> {
    #[inline]
    fn address(&self) -> (&ShortStr, &ShortStr) {
        (self.exchange, &self.routing_key)
    }

    #[inline]
    fn topic(&self) -> Option<&str> {
        Some(self.publication.topic)
    }

    #[inline]
    fn size(&self) -> usize {
        self.publication.payload.len()
    }

    #[inline]
    fn is_repeat(&self) -> bool {
        self.is_repeat
    }

    #[inline]
    fn properties(&self) -> Option<&Bytes> {
        Some(&self.view).filter(|view| !view.is_empty())
    }

    fn set_properties(&mut self, properties: Bytes) {
        self.view = properties;
    }

    fn view(&self) -> Bytes {
        self.properties().cloned().unwrap_or_else(|| to_091::view(&self.publication))
    }

    fn metadata(&self) -> Metadata {
        match self.properties() {
            Some(view) => Metadata::parse(view).unwrap_or_default(),
            None => to_091::metadata(&self.publication),
        }
    }

    #[inline]
    fn into_message(self, _: &mut BytesMut) -> Message {
        Message {
            exchange: self.exchange.clone().into_bytes(),
            routing_key: self.routing_key.into_bytes(),
            envelope: envelope(&self.publication, &self.view, self.sender),
            properties: self.view,
            body: self.publication.encode(),
        }
    }
}
