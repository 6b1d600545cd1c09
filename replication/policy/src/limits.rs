//! The length and time limits of a policy, which are independent of its mode. They correspond to RabbitMQ's policy
//! keys.

use std::fmt;

use serde::de::{self, Unexpected, Visitor};
use serde::{Deserialize, Deserializer, Serialize};

use super::keys;
use super::measure::{bytes, millis};
use super::retry::{DelayedRetry, RetryType};

/// The limits of a queue. `None` means no limit.
#[derive(Clone, Debug, Default, PartialEq, Eq, Hash, Serialize, Deserialize)]
pub struct Limits {
    /// How long a message may wait, in milliseconds.
    pub message_ttl: Option<u64>,
    /// After how many milliseconds without use the queue is deleted.
    pub expires: Option<u64>,
    /// The maximum number of ready messages.
    pub max_length: Option<u64>,
    /// The maximum total size of the bodies of ready messages, in bytes.
    pub max_length_bytes: Option<u64>,
    /// The behaviour when the queue is full.
    pub overflow: Option<Overflow>,
    /// The exchange for dead-lettered messages.
    pub dead_letter_exchange: Option<String>,
    /// The routing key for dead-lettered messages.
    pub dead_letter_routing_key: Option<String>,
    /// How often a message may be returned.
    pub delivery_limit: Option<u32>,
}

/// `overflow`.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Hash, Serialize, Deserialize)]
#[serde(rename_all = "kebab-case")]
pub enum Overflow {
    /// The oldest messages are dropped.
    DropHead,
    /// New messages are refused.
    RejectPublish,
    /// New messages are refused and dead-lettered.
    RejectPublishDlx,
}

impl Limits {
    /// Combines these limits with an operator policy's.
    #[must_use]
    pub fn under(&self, operator: &Self) -> Self {
        Self {
            message_ttl: keys::MESSAGE_TTL.under_operator(self.message_ttl, operator.message_ttl),
            expires: keys::EXPIRES.under_operator(self.expires, operator.expires),
            max_length: keys::MAX_LENGTH.under_operator(self.max_length, operator.max_length),
            max_length_bytes: keys::MAX_LENGTH_BYTES.under_operator(self.max_length_bytes, operator.max_length_bytes),
            overflow: keys::OVERFLOW.under_operator(self.overflow, operator.overflow),
            dead_letter_exchange: self.dead_letter_exchange.clone(),
            dead_letter_routing_key: self.dead_letter_routing_key.clone(),
            delivery_limit: keys::DELIVERY_LIMIT.under_operator(self.delivery_limit, operator.delivery_limit),
        }
    }

    /// The limits that are set, with the names of RabbitMQ's policy keys.
    #[must_use]
    pub fn listed(&self) -> Vec<(&'static str, String)> {
        let number = |n: Option<u64>| n.map(|n| n.to_string());
        [
            ("message-ttl", number(self.message_ttl)),
            ("expires", number(self.expires)),
            ("max-length", number(self.max_length)),
            ("max-length-bytes", number(self.max_length_bytes)),
            ("overflow", self.overflow.map(|overflow| overflow.as_str().to_owned())),
            ("dead-letter-exchange", self.dead_letter_exchange.clone()),
            ("dead-letter-routing-key", self.dead_letter_routing_key.clone()),
            ("delivery-limit", self.delivery_limit.map(|n| n.to_string())),
        ]
        .into_iter()
        .filter_map(|(key, value)| Some((key, value?)))
        .collect()
    }
}

impl Overflow {
    /// The behaviour with this name.
    #[must_use]
    pub fn parse(name: &str) -> Option<Self> {
        [Self::DropHead, Self::RejectPublish, Self::RejectPublishDlx].into_iter().find(|known| known.as_str() == name)
    }

    /// The name in policies and arguments.
    #[must_use]
    pub const fn as_str(self) -> &'static str {
        match self {
            Self::DropHead => "drop-head",
            Self::RejectPublish => "reject-publish",
            Self::RejectPublishDlx => "reject-publish-dlx",
        }
    }
}

/// `limits = { … }`, as written in a policy file.
#[derive(Clone, Debug, Default, Deserialize)]
#[serde(rename_all = "kebab-case", deny_unknown_fields)]
pub struct LimitsSource {
    #[serde(default)]
    pub(super) message_ttl: Option<Millis>,
    #[serde(default)]
    pub(super) expires: Option<Millis>,
    #[serde(default)]
    pub(super) max_length: Option<u64>,
    #[serde(default)]
    pub(super) max_length_bytes: Option<ByteSize>,
    #[serde(default)]
    pub(super) overflow: Option<Overflow>,
    #[serde(default)]
    dead_letter_exchange: Option<String>,
    #[serde(default)]
    dead_letter_routing_key: Option<String>,
    #[serde(default)]
    dead_letter_strategy: Option<DeadLetterStrategy>,
    #[serde(default, deserialize_with = "delivery_limit")]
    pub(super) delivery_limit: Option<u32>,
    /// How long streams keep messages.
    #[serde(default)]
    pub(super) max_age: Option<Millis>,
    /// How long a client may hold a delivery.
    #[serde(default)]
    pub(super) consumer_timeout: Option<Millis>,
    /// How long the clients of an unreachable node keep their deliveries.
    #[serde(default)]
    pub(super) consumer_disconnected_timeout: Option<Millis>,
    /// Which returned messages are delayed before redelivery.
    #[serde(default)]
    delayed_retry_type: Option<RetryType>,
    /// The first delay.
    #[serde(default)]
    delayed_retry_min: Option<Millis>,
    /// The maximum delay.
    #[serde(default)]
    delayed_retry_max: Option<Millis>,
    /// The factor by which each delay exceeds the previous one.
    #[serde(default)]
    delayed_retry_multiplier: Option<u64>,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq, Deserialize)]
#[serde(rename_all = "kebab-case")]
enum DeadLetterStrategy {
    AtMostOnce,
    AtLeastOnce,
}

/// A negative limit means none.
fn delivery_limit<'de, D: Deserializer<'de>>(deserializer: D) -> Result<Option<u32>, D::Error> {
    let limit = Option::<i64>::deserialize(deserializer)?.filter(|limit| *limit >= 0);
    Ok(limit.map(|limit| u32::try_from(limit).unwrap_or(u32::MAX)))
}

impl LimitsSource {
    pub(super) fn keeps_dead_letters(&self) -> bool {
        self.dead_letter_strategy == Some(DeadLetterStrategy::AtLeastOnce)
    }

    /// The delayed-retry settings.
    pub(super) fn delayed_retry(&self) -> DelayedRetry {
        DelayedRetry {
            kind: self.delayed_retry_type,
            min: self.delayed_retry_min.map(|pause| pause.0),
            max: self.delayed_retry_max.map(|pause| pause.0),
            multiplier: self.delayed_retry_multiplier,
        }
    }
}

impl From<LimitsSource> for Limits {
    fn from(source: LimitsSource) -> Self {
        Self {
            message_ttl: source.message_ttl.map(|millis| millis.0),
            expires: source.expires.map(|millis| millis.0),
            max_length: source.max_length,
            max_length_bytes: source.max_length_bytes.map(|size| size.0),
            overflow: source.overflow,
            dead_letter_exchange: source.dead_letter_exchange,
            dead_letter_routing_key: source.dead_letter_routing_key,
            delivery_limit: source.delivery_limit,
        }
    }
}

/// Milliseconds, or a number with a unit.
#[derive(Clone, Copy, Debug)]
pub struct Millis(pub u64);

/// Bytes, or a number with a unit.
#[derive(Clone, Copy, Debug)]
pub struct ByteSize(pub u64);

struct Measure {
    read: fn(&str) -> Option<u64>,
    expected: &'static str,
}

impl Visitor<'_> for Measure {
    type Value = u64;

    fn expecting(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(self.expected)
    }

    fn visit_u64<E: de::Error>(self, n: u64) -> Result<u64, E> {
        Ok(n)
    }

    fn visit_i64<E: de::Error>(self, n: i64) -> Result<u64, E> {
        u64::try_from(n).map_err(|_| E::invalid_value(Unexpected::Signed(n), &self))
    }

    fn visit_str<E: de::Error>(self, text: &str) -> Result<u64, E> {
        (self.read)(text).ok_or_else(|| E::invalid_value(Unexpected::Str(text), &self))
    }
}

impl<'de> Deserialize<'de> for Millis {
    fn deserialize<D: Deserializer<'de>>(deserializer: D) -> Result<Self, D::Error> {
        let expected = "milliseconds, or a time like \"30s\" or \"1h\"";
        deserializer.deserialize_any(Measure { read: millis, expected }).map(Self)
    }
}

impl<'de> Deserialize<'de> for ByteSize {
    fn deserialize<D: Deserializer<'de>>(deserializer: D) -> Result<Self, D::Error> {
        let expected = "bytes, or a size like \"64KiB\" or \"1GB\"";
        deserializer.deserialize_any(Measure { read: bytes, expected }).map(Self)
    }
}
