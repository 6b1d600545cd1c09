//! Outgoing messages and deliveries.

use std::collections::BTreeMap;
use std::time::{Duration, SystemTime};

use bytes::Bytes;
use serde::{Deserialize, Serialize};
use serde_json::Value as Json;
use warren_amqp::{FieldArray, FieldTable, Properties, PropertiesBuilder, ShortStr, TooLong, Value};

use crate::trace;

/// The header with the delay for a delayed-message exchange, in milliseconds.
const DELAY: &str = "x-delay";
/// The header that makes Warren refuse a message that it would deliver without its delay.
pub(crate) const DELAY_REQUIRED: &str = "x-delay-required";
/// The header with the deduplication key.
const DEDUPLICATION: &str = "x-deduplication-header";
/// The header that names a message's group.
const GROUP: &str = "x-group-id";
/// The W3C trace context, as OpenTelemetry's AMQP conventions name it.
pub(crate) const TRACE_PARENT: &str = "traceparent";
/// The header that identifies the body's schema.
const SCHEMA: &str = "schema-id";

/// The message is invalid. Sending it again cannot succeed.
#[derive(Debug, thiserror::Error)]
pub enum MessageError {
    /// A name or property exceeds AMQP's limit of 255 bytes.
    #[error("{what} has {length} bytes; AMQP allows 255")]
    TooLong {
        /// A description of the name or property.
        what: &'static str,
        /// Its length in bytes.
        length: usize,
    },
    /// The body cannot be encoded.
    #[error("the body cannot be encoded: {0}")]
    Body(Box<dyn std::error::Error + Send + Sync>),
}

impl From<serde_json::Error> for MessageError {
    fn from(error: serde_json::Error) -> Self {
        Self::Body(error.into())
    }
}

/// The delivery guarantee that the sender wants.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "lowercase")]
pub(crate) enum Kind {
    /// Sending completes when the broker confirms that a queue has stored and replicated the message.
    #[default]
    Confirmed,
    /// Sending completes when the message is queued on a connection. The message may be lost.
    Rapid,
}

/// An outgoing message. Create one with [`Message::to`] or [`Message::to_queue`]:
///
/// ```
/// # fn main() -> Result<(), warren_client::MessageError> {
/// use std::time::Duration;
/// use warren_client::Message;
///
/// let message = Message::to("orders", "order.created")
///     .json(&serde_json::json!({"order": 17}))?
///     .header("tenant", "acme")
///     .expires_after(Duration::from_secs(3600));
/// # let _ = message;
/// # Ok(())
/// # }
/// ```
///
/// Every message gets a unique id, with which consumers can recognize duplicates.
#[derive(Clone, Debug, PartialEq)]
pub struct Message {
    pub(crate) exchange: String,
    pub(crate) routing_key: String,
    pub(crate) kind: Kind,
    pub(crate) fields: Fields,
    pub(crate) body: Bytes,
}

/// A message's properties. This is also the form in which an outbox stores them, as JSON.
#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize)]
#[serde(default, deny_unknown_fields)]
pub(crate) struct Fields {
    pub(crate) message_id: String,
    #[serde(skip_serializing_if = "Option::is_none")]
    pub(crate) content_type: Option<String>,
    #[serde(skip_serializing_if = "Option::is_none")]
    pub(crate) content_encoding: Option<String>,
    #[serde(skip_serializing_if = "Option::is_none")]
    pub(crate) priority: Option<u8>,
    #[serde(skip_serializing_if = "Option::is_none")]
    pub(crate) correlation_id: Option<String>,
    #[serde(skip_serializing_if = "Option::is_none")]
    pub(crate) reply_to: Option<String>,
    /// Milliseconds.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub(crate) expiration: Option<u64>,
    #[serde(skip_serializing_if = "Option::is_none", rename = "type")]
    pub(crate) kind: Option<String>,
    /// Seconds since 1970.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub(crate) timestamp: Option<u64>,
    #[serde(skip_serializing_if = "std::ops::Not::not")]
    pub(crate) transient: bool,
    #[serde(skip_serializing_if = "BTreeMap::is_empty")]
    pub(crate) headers: BTreeMap<String, Json>,
}

impl Message {
    /// Creates a message for an exchange and a routing key. With an empty exchange name, the routing key is the name of
    /// a queue.
    #[must_use]
    pub fn to(exchange: impl Into<String>, routing_key: impl Into<String>) -> Self {
        let now = SystemTime::now().duration_since(SystemTime::UNIX_EPOCH).unwrap_or_default();
        let fields = Fields {
            message_id: uuid::Uuid::now_v7().to_string(),
            timestamp: Some(now.as_secs()),
            headers: trace::inherited(),
            ..Fields::default()
        };
        let exchange = exchange.into();
        let routing_key = routing_key.into();
        Self { exchange, routing_key, kind: Kind::default(), fields, body: Bytes::new() }
    }

    /// Creates a message for a queue, which is sent through the default exchange.
    #[must_use]
    pub fn to_queue(queue: impl Into<String>) -> Self {
        Self::to("", queue)
    }

    /// Sets the body.
    #[must_use]
    pub fn body(mut self, body: impl Into<Bytes>) -> Self {
        self.body = body.into();
        self
    }

    /// Sets the media type of the body.
    #[must_use]
    pub fn content_type(mut self, media_type: impl Into<String>) -> Self {
        self.fields.content_type = Some(media_type.into());
        self
    }

    /// Names the encoding that the application has applied to the body, such as `gzip`.
    #[must_use]
    pub fn content_encoding(mut self, encoding: impl Into<String>) -> Self {
        self.fields.content_encoding = Some(encoding.into());
        self
    }

    /// Sets the message id, with which consumers and [deduplicating queues](crate::Topology::takes_once) recognize
    /// duplicates. The default is a random id. Set your own if the application may build the same message again, for
    /// example after a restart.
    #[must_use]
    pub fn id(mut self, id: impl Into<String>) -> Self {
        self.fields.message_id = id.into();
        self
    }

    /// Sets both the message id and the deduplication key. A [deduplicating queue](crate::Topology::takes_once) stores
    /// only one message per key within its window. Duplicates are confirmed to the sender, but not stored.
    #[must_use]
    pub fn idempotency_key(self, key: impl Into<String>) -> Self {
        let key = key.into();
        self.header(DEDUPLICATION, key.as_str()).id(key)
    }

    /// Gives the message a new deduplication key, so that a deduplicating queue accepts it although another message has
    /// the same id.
    pub(crate) fn with_new_deduplication_key(self) -> Self {
        self.header(DEDUPLICATION, uuid::Uuid::now_v7().to_string())
    }

    /// The deduplication key to add to a message that has none, which is its id. A rapid message needs no key, because
    /// it is never resent.
    fn default_deduplication_key(&self) -> Option<Value> {
        let Fields { message_id, headers, .. } = &self.fields;
        let needs_one = self.kind == Kind::Confirmed && !message_id.is_empty() && !headers.contains_key(DEDUPLICATION);
        needs_one.then(|| Value::text(message_id.as_str()))
    }

    /// Adds a header.
    #[must_use]
    pub fn header(mut self, name: impl Into<String>, value: impl Into<Json>) -> Self {
        self.fields.headers.insert(name.into(), value.into());
        self
    }

    /// Sets the message group, in the header `x-group-id`. A queue with
    /// [message groups](crate::Topology::message_groups) delivers each group's messages one at a time, in order. An
    /// [outbox](crate::outbox) sends them in the order of their commits.
    #[must_use]
    pub fn group(self, name: impl Into<String>) -> Self {
        self.header(GROUP, name.into())
    }

    /// Sets the id of the body's schema, in the header `schema-id`.
    #[must_use]
    pub fn schema(self, id: impl Into<String>) -> Self {
        self.header(SCHEMA, id.into())
    }

    /// Sets the W3C trace context, in the header `traceparent`. By default, a message that is built inside a handler
    /// inherits the context of the message that is being handled.
    #[must_use]
    pub fn trace_parent(self, context: impl Into<String>) -> Self {
        self.header(TRACE_PARENT, context.into())
    }

    /// Sets the priority, for queues with `x-max-priority`.
    #[must_use]
    pub fn priority(mut self, priority: u8) -> Self {
        self.fields.priority = Some(priority);
        self
    }

    /// Sets the correlation id, which usually identifies a related message.
    #[must_use]
    pub fn correlation_id(mut self, id: impl Into<String>) -> Self {
        self.fields.correlation_id = Some(id.into());
        self
    }

    /// Sets the queue for replies.
    #[must_use]
    pub fn reply_to(mut self, queue: impl Into<String>) -> Self {
        self.fields.reply_to = Some(queue.into());
        self
    }

    /// Sets the event name, in the AMQP property `type`. Consumers use it to distinguish several kinds of events in one
    /// queue.
    #[must_use]
    pub fn event(mut self, name: impl Into<String>) -> Self {
        self.fields.kind = Some(name.into());
        self
    }

    /// Sets the time to live, which limits how long the message may wait in a queue.
    #[must_use]
    pub fn expires_after(mut self, time: Duration) -> Self {
        self.fields.expiration = Some(millis(time));
        self
    }

    /// Delays the routing of the message. Unless the exchange is of the type `x-delayed-message`, Warren refuses the
    /// message.
    #[must_use]
    pub fn delayed_by(self, time: Duration) -> Self {
        self.header(DELAY, millis(time)).header(DELAY_REQUIRED, true)
    }

    /// Makes the message fire-and-forget, so it may be lost. Sending does not wait for a confirm, and blocks only while
    /// 1,024 other messages are queued for the connection. The message is transient: it need not survive a restart of
    /// its queue's nodes.
    #[must_use]
    pub fn rapid(mut self) -> Self {
        self.kind = Kind::Rapid;
        self.fields.transient = true;
        self
    }

    /// The message's id.
    #[must_use]
    pub fn message_id(&self) -> &str {
        &self.fields.message_id
    }

    /// The exchange.
    #[must_use]
    pub fn exchange(&self) -> &str {
        &self.exchange
    }

    /// The routing key.
    #[must_use]
    pub fn routing_key(&self) -> &str {
        &self.routing_key
    }

    /// The message as a consumer of `queue` would receive it, to examine its body and properties, or to test a handler.
    #[must_use]
    pub fn to_delivery(&self, queue: impl Into<String>) -> Delivery {
        let Self { exchange, routing_key, fields, body, .. } = self.clone();
        Delivery { queue: queue.into(), exchange, routing_key, redelivered: false, body, fields }
    }

    /// The group, as a queue reads it from the header.
    pub(crate) fn group_name(&self) -> Option<String> {
        match self.fields.headers.get(GROUP)? {
            Json::String(name) => (!name.is_empty()).then(|| name.clone()),
            other => other.as_i64().map(|number| number.to_string()),
        }
    }

    /// Encodes the message for AMQP.
    pub(crate) fn encode(&self) -> Result<Encoded, MessageError> {
        let text = |what, text: &Option<String>| text.as_ref().map(|text| short(what, text)).transpose();
        let fields = &self.fields;
        let headers = fields.headers.iter().map(|(name, value)| header(name, value));
        let default_deduplication_key =
            self.default_deduplication_key().map(|key| Ok((ShortStr::from_static(DEDUPLICATION), key)));
        let headers: FieldTable = headers.chain(default_deduplication_key).collect::<Result<_, _>>()?;
        let raw = |short: Option<ShortStr>| short.map(ShortStr::into_bytes);
        let properties = PropertiesBuilder {
            // Consumers would take all messages with an empty id for duplicates.
            message_id: Some(short("the message's id", &fields.message_id)?.into_bytes()).filter(|id| !id.is_empty()),
            content_type: raw(text("the content type", &fields.content_type)?),
            content_encoding: raw(text("the content encoding", &fields.content_encoding)?),
            correlation_id: raw(text("the correlation id", &fields.correlation_id)?),
            reply_to: raw(text("the queue for replies", &fields.reply_to)?),
            kind: raw(text("the event's name", &fields.kind)?),
            priority: fields.priority,
            timestamp: fields.timestamp,
            expiration: fields.expiration.map(|time| time.to_string().into()),
            delivery_mode: Some(if fields.transient { 1 } else { 2 }),
            headers: (!headers.is_empty()).then_some(headers),
            ..PropertiesBuilder::default()
        };
        Ok(Encoded {
            exchange: short("the exchange's name", &self.exchange)?,
            routing_key: short("the routing key", &self.routing_key)?,
            properties: properties.encode(),
            body: self.body.clone(),
        })
    }
}

/// An encoded message.
#[derive(Clone, Debug, Default)]
pub(crate) struct Encoded {
    pub(crate) exchange: ShortStr,
    pub(crate) routing_key: ShortStr,
    pub(crate) properties: Bytes,
    pub(crate) body: Bytes,
}

/// Converts a name to an AMQP short string.
pub(crate) fn short(what: &'static str, text: &str) -> Result<ShortStr, MessageError> {
    text.try_into().map_err(|TooLong(length)| MessageError::TooLong { what, length })
}

pub(crate) fn millis(time: Duration) -> u64 {
    u64::try_from(time.as_millis()).unwrap_or(u64::MAX)
}

/// Converts a header, or an argument of an exchange or a queue, to AMQP's types.
pub(crate) fn header(name: &str, value: &Json) -> Result<(ShortStr, Value), MessageError> {
    Ok((short("the name of a header or argument", name)?, wire(value)?))
}

fn wire(value: &Json) -> Result<Value, MessageError> {
    Ok(match value {
        Json::Null => Value::Void,
        Json::Bool(flag) => Value::Bool(*flag),
        Json::Number(n) => n.as_i64().map_or_else(|| Value::F64(n.as_f64().unwrap_or_default()), Value::I64),
        Json::String(text) => Value::text(text.as_str()),
        Json::Array(values) => Value::Array(values.iter().map(wire).collect::<Result<FieldArray, _>>()?),
        Json::Object(fields) => {
            Value::Table(fields.iter().map(|(name, value)| header(name, value)).collect::<Result<_, _>>()?)
        }
    })
}

/// Converts an AMQP value to JSON. Invalid UTF-8 is replaced.
fn json(value: &Value) -> Json {
    match value {
        Value::Void => Json::Null,
        Value::Bool(flag) => (*flag).into(),
        Value::F32(n) => f64::from(*n).into(),
        Value::F64(n) => (*n).into(),
        Value::Timestamp(seconds) => (*seconds).into(),
        Value::Decimal { scale, value } => (f64::from(*value) / 10f64.powi(i32::from(*scale))).into(),
        Value::LongStr(raw) | Value::Octets(raw) => String::from_utf8_lossy(raw).into(),
        Value::Array(values) => values.iter().map(|value| json(&value)).collect(),
        Value::Table(fields) => Json::Object(headers(fields).into_iter().collect()),
        number => number.as_i64().into(),
    }
}

fn headers(table: &FieldTable) -> BTreeMap<String, Json> {
    table.iter().map(|(name, value)| (String::from_utf8_lossy(&name).into_owned(), json(&value))).collect()
}

/// A message that a consumer has received.
#[derive(Clone, Debug)]
pub struct Delivery {
    /// The queue that it came from.
    pub queue: String,
    /// The exchange that it was published to.
    pub exchange: String,
    /// The routing key that it was published with.
    pub routing_key: String,
    /// Whether it may have been delivered before.
    pub redelivered: bool,
    /// The body.
    pub body: Bytes,
    pub(crate) fields: Fields,
}

impl Delivery {
    pub(crate) fn new(
        queue: &str,
        exchange: &str,
        routing_key: &str,
        redelivered: bool,
        content: (Bytes, Bytes),
    ) -> Self {
        let (properties, body) = content;
        let parsed = Properties::parse(&properties).map(|properties| properties.to_builder()).unwrap_or_default();
        let text = |raw: Option<Bytes>| raw.map(|raw| String::from_utf8_lossy(&raw).into_owned());
        let fields = Fields {
            message_id: text(parsed.message_id).unwrap_or_default(),
            content_type: text(parsed.content_type),
            content_encoding: text(parsed.content_encoding),
            priority: parsed.priority,
            correlation_id: text(parsed.correlation_id),
            reply_to: text(parsed.reply_to),
            expiration: text(parsed.expiration).and_then(|time| time.parse().ok()),
            kind: text(parsed.kind),
            timestamp: parsed.timestamp,
            transient: parsed.delivery_mode != Some(2),
            headers: parsed.headers.as_ref().map(headers).unwrap_or_default(),
        };
        Self {
            queue: queue.to_owned(),
            exchange: exchange.to_owned(),
            routing_key: routing_key.to_owned(),
            redelivered,
            body,
            fields,
        }
    }

    /// The message's id; empty if the publisher set none.
    #[must_use]
    pub fn message_id(&self) -> &str {
        &self.fields.message_id
    }

    /// The event name, if the publisher set one.
    #[must_use]
    pub fn event(&self) -> Option<&str> {
        self.fields.kind.as_deref()
    }

    /// The media type of the body.
    #[must_use]
    pub fn content_type(&self) -> Option<&str> {
        self.fields.content_type.as_deref()
    }

    /// The encoding of the body, such as `gzip`.
    #[must_use]
    pub fn content_encoding(&self) -> Option<&str> {
        self.fields.content_encoding.as_deref()
    }

    /// The correlation id.
    #[must_use]
    pub fn correlation_id(&self) -> Option<&str> {
        self.fields.correlation_id.as_deref()
    }

    /// The queue for replies.
    #[must_use]
    pub fn reply_to(&self) -> Option<&str> {
        self.fields.reply_to.as_deref()
    }

    /// The value of a header.
    #[must_use]
    pub fn header(&self, name: &str) -> Option<&Json> {
        self.fields.headers.get(name)
    }

    /// The message group, if the publisher set the header `x-group-id` to a string.
    #[must_use]
    pub fn group(&self) -> Option<&str> {
        self.header(GROUP)?.as_str()
    }

    /// The id of the body's schema, if the publisher set one.
    #[must_use]
    pub fn schema(&self) -> Option<&str> {
        self.header(SCHEMA)?.as_str()
    }

    /// The W3C trace context, if the publisher set one.
    #[must_use]
    pub fn trace_parent(&self) -> Option<&str> {
        self.header(TRACE_PARENT)?.as_str()
    }
}

#[cfg(test)]
#[allow(clippy::unwrap_used)]
mod tests {
    use super::*;

    #[test]
    fn a_message_round_trips() {
        let message = Message::to("x", "a.b")
            .json(&[1, 2])
            .unwrap()
            .header("nested", serde_json::json!({"a": [1, true, null, "b"], "n": 2.5}))
            .trace_parent("00-1-2-01")
            .priority(3)
            .content_encoding("identity")
            .group("customer-7")
            .expires_after(Duration::from_secs(2))
            .event("made");
        let Encoded { exchange, routing_key, properties, body } = message.encode().unwrap();
        let got = Delivery::new("q", exchange.as_str(), routing_key.as_str(), true, (properties, body));
        // The id is also the default deduplication key.
        let sent = message.clone().header(DEDUPLICATION, message.message_id());
        assert_eq!(got.fields, sent.fields);
        assert_eq!((got.event(), got.json::<Vec<u8>>().unwrap()), (Some("made"), vec![1, 2]));
        assert_eq!((got.group(), got.header("x-group-id")), (Some("customer-7"), Some(&"customer-7".into())));
        // The properties also survive the JSON form in which an outbox stores them.
        let kept = serde_json::to_string(&message.fields).unwrap();
        assert_eq!(serde_json::from_str::<Fields>(&kept).unwrap(), message.fields);
    }

    #[test]
    fn a_name_that_is_too_long_is_identified_in_the_error() {
        let long = "ä".repeat(200);
        let refused = |message: Message| message.encode().unwrap_err().to_string();
        assert_eq!(refused(Message::to(&long, "k")), "the exchange's name has 400 bytes; AMQP allows 255");
        assert_eq!(refused(Message::to("x", "k").id(&long)), "the message's id has 400 bytes; AMQP allows 255");
        assert!(refused(Message::to("x", "k").header(&long, 1)).starts_with("the name of a header"));
        let nested = serde_json::json!([{ &long: 1 }]);
        assert!(refused(Message::to("x", "k").header("nested", nested)).starts_with("the name of a header"));
    }

    #[test]
    fn a_message_that_may_be_resent_has_a_deduplication_key() {
        let key = |message: Message| {
            let sent = message.encode().unwrap();
            Delivery::new("q", "", "q", false, (sent.properties, sent.body)).header(DEDUPLICATION).cloned()
        };
        let message = || Message::to_queue("q").id("17");
        assert_eq!(key(message()), Some("17".into()));
        assert_eq!(key(message().idempotency_key("order 17").id("18")), Some("order 17".into()));
        assert_eq!(key(message().id("")), None);
        assert_eq!(key(message().rapid()), None);
        let own = key(message().with_new_deduplication_key());
        assert!(own.is_some() && own != Some("17".into()), "{own:?}");
    }
}
