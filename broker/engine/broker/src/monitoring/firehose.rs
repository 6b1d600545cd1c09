//! The firehose: while a virtual host is traced, copies of the messages that its clients publish and receive go to the
//! exchange `amq.rabbitmq.trace`, with the keys `publish.EXCHANGE` and `deliver.QUEUE` and with RabbitMQ's headers. The
//! client's connection makes the copies.

use bytes::Bytes;
use warren_convert::view::{self, Generated};
use warren_fields::{FieldArray, FieldTable, ShortStr, Value};
use warren_message::{EncodedEnvelope, Message};

use crate::routing::copies;

/// The exchange that gets the copies.
const EXCHANGE: &str = "amq.rabbitmq.trace";

/// The client whose messages are copied.
#[derive(Clone, Debug)]
pub struct Traced {
    /// The node that serves the client.
    pub node: String,
    /// The virtual host.
    pub vhost: String,
    /// The connection's name.
    pub connection: String,
    /// The user; empty for the node's own links.
    pub user: String,
}

impl Traced {
    /// The copy of a message that was published on a channel and reached these queues; `None` if
    /// the message is itself a copy.
    #[must_use]
    pub fn published(&self, channel: u16, message: &Message, queues: &[String]) -> Option<Message> {
        let queues: FieldArray = queues.iter().map(|name| Value::text(name.as_str())).collect();
        let key = format!("publish.{}", String::from_utf8_lossy(&message.exchange));
        self.copy(&key, channel, message, ("routed_queues", queues.into()))
    }

    /// The copy of a message that a queue delivered on a channel; `None` if the message is itself a copy.
    #[must_use]
    pub fn delivered(&self, channel: u16, message: &Message, queue: &str, redelivered: bool) -> Option<Message> {
        self.copy(&format!("deliver.{queue}"), channel, message, ("redelivered", i32::from(redelivered).into()))
    }

    fn copy(&self, key: &str, channel: u16, message: &Message, more: (&'static str, Value)) -> Option<Message> {
        if message.exchange == EXCHANGE {
            return None;
        }
        let text = |bytes: &Bytes| Value::LongStr(bytes.clone());
        let headers = view::headers(&message.properties);
        let others = headers.and_then(|headers| copies::keys(&headers).ok()).unwrap_or_default();
        let keys = std::iter::once(&message.routing_key).chain(&others).map(text);
        let user = if self.user.is_empty() { "none" } else { &self.user };
        let headers = FieldTable::from([
            ("exchange_name", text(&message.exchange)),
            ("routing_keys", Value::Array(keys.collect())),
            ("properties", Value::Table(view::to_table(&message.properties))),
            ("node", Value::text(self.node.as_str())),
            ("vhost", Value::text(self.vhost.as_str())),
            ("connection", Value::text(self.connection.as_str())),
            ("channel", i32::from(channel).into()),
            ("user", Value::text(user)),
            more,
        ]);
        Some(Message {
            envelope: EncodedEnvelope::default(),
            exchange: EXCHANGE.into(),
            routing_key: ShortStr::truncated(key).into_bytes(),
            properties: Generated { headers, ..Generated::default() }.encode(),
            body: message.body.clone(),
        })
    }
}
