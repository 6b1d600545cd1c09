//! Request and response between MQTT and AMQP 1.0, where a response topic is the address `/exchanges/EXCHANGE/KEY`.

use bytes::Bytes;
use percent_encoding::{percent_decode, percent_encode};
use warren_amqp::{FieldTable, Value};
use warren_mqtt::topic;

use super::{CORRELATION, RESPONSE_TOPIC};
use crate::amqp10::RESERVED;

/// The parts of an MQTT request that are headers in AMQP 0-9-1, but properties in AMQP 1.0.
pub(crate) struct Request {
    pub(crate) reply_to: String,
    /// Correlation data that has no 0-9-1 `correlation-id`.
    pub(crate) correlation: Option<Bytes>,
}

impl Request {
    /// `None` if the headers have no response topic.
    #[inline]
    pub(crate) fn of(exchange: &Bytes, headers: &FieldTable) -> Option<Self> {
        let bytes = |name| match headers.get(name)? {
            Value::LongStr(bytes) | Value::Octets(bytes) => Some(bytes),
            _ => None,
        };
        let key = bytes(RESPONSE_TOPIC)?;
        // The requester subscribes at the exchange that it published to, which a dead letter has left.
        let exchange = bytes("x-first-death-exchange").unwrap_or_else(|| exchange.clone());
        let [exchange, key] = [&exchange, &key].map(|part| percent_encode(part, RESERVED));
        let reply_to = format!("/exchanges/{exchange}/{key}");
        Some(Self { reply_to, correlation: bytes(CORRELATION) })
    }
}

/// The topic in a reply address, if the address names the exchange that the request was published to.
pub(super) fn response_topic(exchange: &[u8], address: &[u8]) -> Option<String> {
    let (named, key) = str::from_utf8(address).ok()?.strip_prefix("/exchanges/")?.split_once('/')?;
    let key = percent_decode(key.as_bytes()).decode_utf8().ok()?;
    topic::from_key(&key).filter(|_| percent_decode(named.as_bytes()).eq(exchange.iter().copied()))
}
