//! The headers that a node adds to messages, like RabbitMQ's built-in message interceptors.
//!
//! They are added to a message's AMQP 0-9-1 properties, so an AMQP 1.0 or MQTT message is stored with its view. An
//! AMQP 1.0 message also gets them as message annotations.

use bytes::{Bytes, BytesMut};
use warren_amqp::{FieldTable, Properties, Value as Field, with_long_header};
use warren_amqp10::Value;

use crate::Incoming;
use crate::view::mark;

/// The header with the time at which a node has received the message, in milliseconds since 1970.
const TIMESTAMP: &str = "timestamp_in_ms";
/// The same time as an annotation.
pub(crate) const RECEIVED_TIME: &str = "x-opt-rabbitmq-received-time";
/// The header and annotation with the time of the delivery, in milliseconds since 1970.
pub(crate) const SENT_TIME: &str = "x-opt-rabbitmq-sent-time";
const ROUTED_BY: &str = "x-routed-by";
const MQTT_CLIENT_ID: &str = "x-opt-mqtt-client-id";

/// The treatment of a value that the publisher has set.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Existing {
    /// It stays.
    Keep,
    /// It is replaced.
    Overwrite,
}

/// The enabled interceptors of a node. The default enables none.
#[derive(Clone, Debug, Default)]
pub struct Interceptors {
    /// Sets the property `timestamp` and the header `timestamp_in_ms`.
    pub timestamp: Option<Existing>,
    /// Sets the header `x-routed-by` to this name.
    pub routing_node: Option<(Existing, Bytes)>,
    /// Whether messages from MQTT clients get the header `x-opt-mqtt-client-id`.
    pub mqtt_client_id: bool,
    /// Whether deliveries get the header `x-opt-rabbitmq-sent-time`.
    pub sent_time: bool,
}

/// The circumstances of a publish.
#[derive(Clone, Copy, Debug)]
pub struct Reception<'a> {
    /// Milliseconds since 1970.
    pub time: i64,
    /// The publisher's ID, if it is an MQTT client.
    pub client_id: Option<&'a str>,
    /// The limit of [`Incoming::size`], in bytes.
    pub max_message_size: usize,
    /// The limit of the encoded properties, in bytes.
    pub max_properties_size: usize,
}

/// A message has no room for the added headers.
#[derive(Clone, Copy, Debug, PartialEq, Eq, thiserror::Error)]
#[error("{part} size {size} is larger than configured max size {max_size}, including the headers of interceptors")]
pub struct TooLarge {
    pub(crate) part: &'static str,
    pub(crate) size: usize,
    pub(crate) max_size: usize,
}

impl Interceptors {
    /// Whether any interceptor changes published messages.
    #[inline]
    #[must_use]
    pub const fn has_incoming(&self) -> bool {
        self.timestamp.is_some() || self.routing_node.is_some() || self.mqtt_client_id
    }

    /// Adds the headers to a published message. Malformed properties stay as they are, for the router to reject.
    ///
    /// # Errors
    /// The headers would make the message exceed a limit. It is then unchanged.
    pub fn apply(&self, message: &mut dyn Incoming, reception: Reception<'_>) -> Result<(), TooLarge> {
        let client_id = reception.client_id.filter(|_| self.mqtt_client_id);
        if self.timestamp.is_none() && self.routing_node.is_none() && client_id.is_none() {
            return Ok(());
        }
        let before = message.view();
        let Ok(parsed) = Properties::parse(&before) else { return Ok(()) };
        let mut properties = parsed.to_builder();
        let headers = properties.headers.take().unwrap_or_default();
        let sets = |existing: Existing, name: &str| existing == Existing::Overwrite || headers.get(name).is_none();
        let mut added = Vec::new();
        let mut annotations = Vec::new();
        if let Some(existing) = self.timestamp {
            let own = properties.timestamp.filter(|_| existing == Existing::Keep);
            properties.timestamp = own.or(u64::try_from(reception.time / 1000).ok());
            if sets(existing, TIMESTAMP) {
                added.push((TIMESTAMP, Field::I64(reception.time)));
                annotations.push((RECEIVED_TIME.as_bytes(), Value::Timestamp(reception.time)));
            }
        }
        if let Some((_, node)) = self.routing_node.as_ref().filter(|(existing, _)| sets(*existing, ROUTED_BY)) {
            added.push((ROUTED_BY, Field::LongStr(node.clone())));
            annotations.push((ROUTED_BY.as_bytes(), Value::String(node)));
        }
        added.extend(client_id.map(|id| (MQTT_CLIENT_ID, Field::text(id))));
        let kept = headers.iter().filter(|(name, _)| added.iter().all(|(own, _)| name != own));
        let all = kept.chain(added.iter().map(|(name, value)| (Bytes::from(*name), value.clone())));
        properties.headers = Some(all.collect::<FieldTable>());
        let after = mark::carry_over(&before, properties.encode());
        let max_size = reception.max_properties_size;
        // A view may exceed the limit without the added headers, and such a message is accepted.
        if before.len() <= max_size && after.len() > max_size {
            return Err(TooLarge { part: "properties", size: after.len(), max_size });
        }
        message.annotate(&annotations, reception.max_message_size)?;
        message.set_properties(after);
        Ok(())
    }
}

/// The value of the header `timestamp_in_ms` in AMQP 0-9-1 properties.
#[must_use]
pub fn received_time(properties: &Bytes) -> Option<i64> {
    Properties::parse(properties).ok()?.headers()?.get(TIMESTAMP)?.as_i64()
}

/// Adds the time of a delivery to AMQP 0-9-1 properties, unless they would then exceed `max_size` bytes.
pub fn add_sent_time(properties: &mut Bytes, time: i64, max_size: usize, scratch: &mut BytesMut) {
    if let Some(changed) = with_long_header(properties, SENT_TIME, time, scratch).ok().filter(|it| it.len() <= max_size)
    {
        *properties = changed;
    }
}
