//! Messages and how they are built.

use std::collections::BTreeMap;
use std::time::{Duration, SystemTime};

use bytes::Bytes;
use serde::{Deserialize, Serialize};
use serde_json::Value as Json;
use warren_amqp::{FieldArray, FieldTable, Properties, PropertiesBuilder, ShortStr, TooLong, Value};

use crate::trace;

/// The header by which a delayed-message exchange knows how long to keep a message, in
/// milliseconds.
const DELAY: &str = "x-delay";
/// The header whose values a de-duplicating queue or exchange remembers.
const DEDUPLICATION: &str = "x-deduplication-header";
/// The header that names a message's group.
const GROUP: &str = "x-group-id";
/// The W3C trace context, as OpenTelemetry's AMQP conventions name it.
pub(crate) const TRACE_PARENT: &str = "traceparent";
/// Which schema the body follows.
const SCHEMA: &str = "schema-id";

/// Why a message cannot be sent at all. Sending it again does not help.
#[derive(Debug, thiserror::Error)]
pub enum MessageError {
    /// A name or property exceeds what AMQP can carry.
    #[error("{what} has {length} octets; AMQP allows 255")]
    TooLong {
        /// Which one.
        what: &'static str,
        /// Its length.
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

/// What the sender wants to know of a message.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "lowercase")]
pub(crate) enum Kind {
    /// Sending ends when the broker has confirmed the message: it is stored and replicated, and a
    /// queue has it.
    #[default]
    Confirmed,
    /// Sending ends when the message is on its way. It may be lost.
    Rapid,
}

/// A message. [`Message::to`] begins one:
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
/// Every message has an id of its own, which consumers know it by when it comes twice.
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
    /// A message to an exchange with a routing key. With an empty exchange the key is a queue's
    /// name.
    #[must_use]
    pub fn to(exchange: impl Into<String>, routing_key: impl Into<String>) -> Self {
        let now = SystemTime::now().duration_since(SystemTime::UNIX_EPOCH).unwrap_or_default();
        let fields = Fields {
            message_id: uuid::Uuid::now_v7().to_string(),
            timestamp: Some(now.as_secs()),
            headers: trace::inherited(),
            ..Fields::default()
        };
        let (exchange, routing_key) = (exchange.into(), routing_key.into());
        Self { exchange, routing_key, kind: Kind::default(), fields, body: Bytes::new() }
    }

    /// A message to a queue.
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

    /// Says what the body is, as a media type.
    #[must_use]
    pub fn content_type(mut self, media_type: impl Into<String>) -> Self {
        self.fields.content_type = Some(media_type.into());
        self
    }

    /// Sets the id by which consumers recognise a message that comes twice, and so do queues that
    /// [take each key once](crate::Topology::takes_once). Without it the id is random. Use it if the
    /// application may build the same message again, for example after a restart.
    #[must_use]
    pub fn id(mut self, id: impl Into<String>) -> Self {
        self.fields.message_id = id.into();
        self
    }

    /// The same, and the broker takes only one message with this key within the window of a queue
    /// that [takes each key once](crate::Topology::takes_once). The sender of another one is told
    /// that it is confirmed.
    #[must_use]
    pub fn idempotency_key(self, key: impl Into<String>) -> Self {
        let key = key.into();
        self.header(DEDUPLICATION, key.as_str()).id(key)
    }

    /// Makes this a message of its own, although it has the id of another one: a queue that takes
    /// each key once takes both.
    pub(crate) fn with_a_key_of_its_own(self) -> Self {
        self.header(DEDUPLICATION, uuid::Uuid::now_v7().to_string())
    }

    /// The value by which queues that take each key once know this message when it is sent again. Its
    /// id, unless it has a key. A message that may be lost is not sent again.
    fn own_key(&self) -> Option<Value> {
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
    /// [message groups](crate::Topology::message_groups) delivers each group's messages one at a time, in order.
    #[must_use]
    pub fn group(self, name: impl Into<String>) -> Self {
        self.header(GROUP, name.into())
    }

    /// Names the schema that the body follows, in the header `schema-id`.
    #[must_use]
    pub fn schema(self, id: impl Into<String>) -> Self {
        self.header(SCHEMA, id.into())
    }

    /// Passes a W3C trace context on, in the header `traceparent`. A message that is built while
    /// another one is handled has the context of that one, unless this says otherwise.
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

    /// Names the message that this one belongs to.
    #[must_use]
    pub fn correlation_id(mut self, id: impl Into<String>) -> Self {
        self.fields.correlation_id = Some(id.into());
        self
    }

    /// Names the queue for replies.
    #[must_use]
    pub fn reply_to(mut self, queue: impl Into<String>) -> Self {
        self.fields.reply_to = Some(queue.into());
        self
    }

    /// Names the kind of event, for consumers that take several from one queue.
    #[must_use]
    pub fn event(mut self, name: impl Into<String>) -> Self {
        self.fields.kind = Some(name.into());
        self
    }

    /// Limits how long the message may wait in a queue.
    #[must_use]
    pub fn expires_after(mut self, time: Duration) -> Self {
        self.fields.expiration = Some(millis(time));
        self
    }

    /// Has the exchange keep the message for that long first. It must be of the type
    /// `x-delayed-message`.
    #[must_use]
    pub fn delayed_by(self, time: Duration) -> Self {
        self.header(DELAY, millis(time))
    }

    /// Lets the message be lost: sending it only waits while 1,024 others wait for a connection, and
    /// it is not kept over a restart of its queue's nodes.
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

    /// The message as AMQP carries it.
    pub(crate) fn encode(&self) -> Result<Encoded, MessageError> {
        let text = |what, text: &Option<String>| text.as_ref().map(|text| short(what, text)).transpose();
        let fields = &self.fields;
        let headers = fields.headers.iter().map(|(name, value)| header(name, value));
        let own_key = self.own_key().map(|key| Ok((ShortStr::from_static(DEDUPLICATION), key)));
        let headers: FieldTable = headers.chain(own_key).collect::<Result<_, _>>()?;
        let octets = |short: Option<ShortStr>| short.map(ShortStr::into_bytes);
        let properties = PropertiesBuilder {
            message_id: Some(short("the message's id", &fields.message_id)?.into_bytes()),
            content_type: octets(text("the content type", &fields.content_type)?),
            correlation_id: octets(text("the correlation id", &fields.correlation_id)?),
            reply_to: octets(text("the queue for replies", &fields.reply_to)?),
            kind: octets(text("the event's name", &fields.kind)?),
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

/// A message ready for the wire.
#[derive(Clone, Debug, Default)]
pub(crate) struct Encoded {
    pub(crate) exchange: ShortStr,
    pub(crate) routing_key: ShortStr,
    pub(crate) properties: Bytes,
    pub(crate) body: Bytes,
}

/// A name as AMQP carries it.
pub(crate) fn short(what: &'static str, text: &str) -> Result<ShortStr, MessageError> {
    text.try_into().map_err(|TooLong(length)| MessageError::TooLong { what, length })
}

pub(crate) fn millis(time: Duration) -> u64 {
    u64::try_from(time.as_millis()).unwrap_or(u64::MAX)
}

/// A header, or an argument of an exchange or a queue, in AMQP's types.
pub(crate) fn header(name: &str, value: &Json) -> Result<(ShortStr, Value), MessageError> {
    Ok((short("the name of a header or argument", name)?, wire(value)?))
}

fn wire(value: &Json) -> Result<Value, MessageError> {
    Ok(match value {
        Json::Null => Value::Void,
        Json::Bool(truth) => Value::Bool(*truth),
        Json::Number(n) => n.as_i64().map_or_else(|| Value::F64(n.as_f64().unwrap_or_default()), Value::I64),
        Json::String(text) => Value::text(text.as_str()),
        Json::Array(values) => Value::Array(values.iter().map(wire).collect::<Result<FieldArray, _>>()?),
        Json::Object(fields) => {
            Value::Table(fields.iter().map(|(name, value)| header(name, value)).collect::<Result<_, _>>()?)
        }
    })
}

/// The other way. Octets that are no text are shown as far as they are.
fn json(value: &Value) -> Json {
    match value {
        Value::Void => Json::Null,
        Value::Bool(truth) => (*truth).into(),
        Value::F32(n) => f64::from(*n).into(),
        Value::F64(n) => (*n).into(),
        Value::Timestamp(seconds) => (*seconds).into(),
        Value::Decimal { scale, value } => (f64::from(*value) / 10f64.powi(i32::from(*scale))).into(),
        Value::LongStr(octets) | Value::Octets(octets) => String::from_utf8_lossy(octets).into(),
        Value::Array(values) => values.iter().map(|value| json(&value)).collect(),
        Value::Table(fields) => Json::Object(headers(fields).into_iter().collect()),
        number => number.as_i64().into(),
    }
}

fn headers(table: &FieldTable) -> BTreeMap<String, Json> {
    table.iter().map(|(name, value)| (String::from_utf8_lossy(&name).into_owned(), json(&value))).collect()
}

/// A message that a consumer has got.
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
        let said = Properties::parse(&properties).map(|properties| properties.to_builder()).unwrap_or_default();
        let text = |octets: Option<Bytes>| octets.map(|octets| String::from_utf8_lossy(&octets).into_owned());
        let fields = Fields {
            message_id: text(said.message_id).unwrap_or_default(),
            content_type: text(said.content_type),
            priority: said.priority,
            correlation_id: text(said.correlation_id),
            reply_to: text(said.reply_to),
            expiration: text(said.expiration).and_then(|time| time.parse().ok()),
            kind: text(said.kind),
            timestamp: said.timestamp,
            transient: said.delivery_mode != Some(2),
            headers: said.headers.as_ref().map(headers).unwrap_or_default(),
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

    /// The message's id; empty if its publisher gave it none.
    #[must_use]
    pub fn message_id(&self) -> &str {
        &self.fields.message_id
    }

    /// The kind of event, if the publisher named it.
    #[must_use]
    pub fn event(&self) -> Option<&str> {
        self.fields.kind.as_deref()
    }

    /// What the body is, as a media type.
    #[must_use]
    pub fn content_type(&self) -> Option<&str> {
        self.fields.content_type.as_deref()
    }

    /// The message that this one belongs to.
    #[must_use]
    pub fn correlation_id(&self) -> Option<&str> {
        self.fields.correlation_id.as_deref()
    }

    /// The queue that its sender wants replies in.
    #[must_use]
    pub fn reply_to(&self) -> Option<&str> {
        self.fields.reply_to.as_deref()
    }

    /// A header.
    #[must_use]
    pub fn header(&self, name: &str) -> Option<&Json> {
        self.fields.headers.get(name)
    }

    /// The message group, if the publisher set the header `x-group-id` to a string.
    #[must_use]
    pub fn group(&self) -> Option<&str> {
        self.header(GROUP)?.as_str()
    }

    /// The schema that the body follows, if the publisher named it.
    #[must_use]
    pub fn schema(&self) -> Option<&str> {
        self.header(SCHEMA)?.as_str()
    }

    /// The W3C trace context that the publisher passed on.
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
    fn what_is_built_arrives() {
        let message = Message::to("x", "a.b")
            .json(&[1, 2])
            .unwrap()
            .header("nested", serde_json::json!({"a": [1, true, null, "b"], "n": 2.5}))
            .trace_parent("00-1-2-01")
            .priority(3)
            .group("customer-7")
            .expires_after(Duration::from_secs(2))
            .event("made");
        let Encoded { exchange, routing_key, properties, body } = message.encode().unwrap();
        let got = Delivery::new("q", exchange.as_str(), routing_key.as_str(), true, (properties, body));
        // Its id is also the key by which queues know it again.
        let sent = message.clone().header(DEDUPLICATION, message.message_id());
        assert_eq!(got.fields, sent.fields);
        assert_eq!((got.event(), got.json::<Vec<u8>>().unwrap()), (Some("made"), vec![1, 2]));
        assert_eq!((got.group(), got.header("x-group-id")), (Some("customer-7"), Some(&"customer-7".into())));
        // The same as an outbox keeps it.
        let kept = serde_json::to_string(&message.fields).unwrap();
        assert_eq!(serde_json::from_str::<Fields>(&kept).unwrap(), message.fields);
    }

    #[test]
    fn what_amqp_cannot_carry_is_named() {
        let long = "ä".repeat(200);
        let refused = |message: Message| message.encode().unwrap_err().to_string();
        assert_eq!(refused(Message::to(&long, "k")), "the exchange's name has 400 octets; AMQP allows 255");
        assert_eq!(refused(Message::to("x", "k").id(&long)), "the message's id has 400 octets; AMQP allows 255");
        assert!(refused(Message::to("x", "k").header(&long, 1)).starts_with("the name of a header"));
        let nested = serde_json::json!([{ &long: 1 }]);
        assert!(refused(Message::to("x", "k").header("nested", nested)).starts_with("the name of a header"));
    }

    #[test]
    fn what_is_sent_again_has_a_key() {
        let key = |message: Message| {
            let sent = message.encode().unwrap();
            Delivery::new("q", "", "q", false, (sent.properties, sent.body)).header(DEDUPLICATION).cloned()
        };
        let message = || Message::to_queue("q").id("17");
        assert_eq!(key(message()), Some("17".into()));
        assert_eq!(key(message().idempotency_key("order 17").id("18")), Some("order 17".into()));
        assert_eq!(key(message().id("")), None);
        assert_eq!(key(message().rapid()), None);
        let own = key(message().with_a_key_of_its_own());
        assert!(own.is_some() && own != Some("17".into()), "{own:?}");
    }
}
