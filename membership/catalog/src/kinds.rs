//! Exchange types: their names, their arguments, and what is valid in a binding to them. Error
//! texts are those of RabbitMQ and its plugins.

use serde::{Deserialize, Serialize};

use super::queues::Queue;
use super::refusal::{Refusal, Resource};
use super::value::{Arguments, Value};
use super::{deduplication, history, jms};

/// The type of an exchange: how it routes messages.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Hash, Serialize, Deserialize)]
pub enum ExchangeKind {
    /// To bindings whose key equals the routing key.
    Direct,
    /// To all bindings.
    Fanout,
    /// To bindings whose key is a pattern of words that matches the routing key.
    Topic,
    /// To bindings whose arguments match the message's headers.
    Headers,
    /// To one destination, chosen by a hash of the routing key, a header or a property.
    ConsistentHash,
    /// To one destination, chosen at random.
    Random,
    /// Like another type, but only after the delay in the message's `x-delay` header.
    Delayed,
    /// To all bindings, but only one message for each value of a header.
    Deduplicating,
    /// To one queue on the publisher's node, chosen at random.
    LocalRandom,
    /// To one destination, chosen by the hash of the routing key modulo their number.
    ModulusHash,
    /// To all bindings. A new binding also gets the latest messages.
    RecentHistory,
    /// To bindings whose JMS selector matches the message's headers.
    JmsTopic,
}

/// The argument with the type by whose rules a delayed-message exchange routes.
const DELAYED_TYPE: &str = "x-delayed-type";
/// The arguments that make a consistent-hash exchange use a header or a property instead of the
/// routing key.
const HASH_HEADER: &str = "hash-header";
const HASH_PROPERTY: &str = "hash-property";

/// The input of a consistent-hash exchange's hash function.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum HashOn {
    /// The routing key.
    RoutingKey,
    /// The header of this name.
    Header(String),
    /// `correlation_id`
    CorrelationId,
    /// `message_id`
    MessageId,
    /// `timestamp`
    Timestamp,
}

impl ExchangeKind {
    const ALL: [Self; 12] = [
        Self::Direct,
        Self::Fanout,
        Self::Topic,
        Self::Headers,
        Self::ConsistentHash,
        Self::Random,
        Self::Delayed,
        Self::Deduplicating,
        Self::LocalRandom,
        Self::ModulusHash,
        Self::RecentHistory,
        Self::JmsTopic,
    ];

    /// The name that clients use.
    #[must_use]
    pub const fn name(self) -> &'static str {
        match self {
            Self::Direct => "direct",
            Self::Fanout => "fanout",
            Self::Topic => "topic",
            Self::Headers => "headers",
            Self::ConsistentHash => "x-consistent-hash",
            Self::Random => "x-random",
            Self::Delayed => "x-delayed-message",
            Self::Deduplicating => "x-message-deduplication",
            Self::LocalRandom => "x-local-random",
            Self::ModulusHash => "x-modulus-hash",
            Self::RecentHistory => "x-recent-history",
            Self::JmsTopic => "x-jms-topic",
        }
    }

    /// The catalog version that introduced this type.
    #[must_use]
    pub const fn version(self) -> u32 {
        match self {
            Self::JmsTopic => 9,
            Self::LocalRandom | Self::ModulusHash | Self::RecentHistory => 8,
            _ => 0,
        }
    }

    /// Finds the type by the name that clients use.
    #[must_use]
    pub fn parse(name: &str) -> Option<Self> {
        Self::ALL.into_iter().find(|kind| kind.name() == name)
    }

    /// The type by whose rules an exchange of this type with these arguments routes.
    #[must_use]
    pub fn routes_as(self, arguments: &Arguments) -> Self {
        match self {
            Self::Delayed => {
                arguments.get(DELAYED_TYPE).and_then(Value::as_str).and_then(Self::parse).unwrap_or(Self::Direct)
            }
            kind => kind,
        }
    }
}

impl HashOn {
    /// Reads it from the arguments of a consistent-hash exchange.
    #[must_use]
    pub fn of(arguments: &Arguments) -> Self {
        if let Some(header) = arguments.get(HASH_HEADER).and_then(Value::as_str) {
            return Self::Header(header.to_owned());
        }
        match arguments.get(HASH_PROPERTY).and_then(Value::as_str) {
            Some("correlation_id") => Self::CorrelationId,
            Some("message_id") => Self::MessageId,
            Some("timestamp") => Self::Timestamp,
            _ => Self::RoutingKey,
        }
    }
}

/// Checks the arguments of a new exchange of this type.
pub(super) fn check_exchange(
    resource: &Resource,
    kind: ExchangeKind,
    arguments: &Arguments,
    version: u32,
) -> Result<(), Refusal> {
    if let Some(other) = arguments.get("alternate-exchange").filter(|value| !matches!(value, Value::Text(_))) {
        let kind = other.kind();
        return Err(Refusal::Argument(format!("invalid type '{kind}' for arg 'alternate-exchange' in {resource}")));
    }
    match kind {
        _ if kind.version() > version => Err(Refusal::UnknownExchangeType(kind.name().to_owned())),
        ExchangeKind::RecentHistory => history::check(arguments),
        ExchangeKind::ConsistentHash => check_hash(arguments),
        ExchangeKind::Deduplicating => deduplication::check(arguments),
        ExchangeKind::Delayed => match arguments.get(DELAYED_TYPE) {
            Some(Value::Text(text)) if text == ExchangeKind::Delayed.name() => Err(Refusal::Argument(
                "Invalid argument, 'x-delayed-message' can't be used for 'x-delayed-type'".to_owned(),
            )),
            Some(Value::Text(text)) => {
                let text = String::from_utf8_lossy(text);
                let inner =
                    ExchangeKind::parse(&text).ok_or_else(|| Refusal::UnknownExchangeType(text.into_owned()))?;
                check_exchange(resource, inner, arguments, version)?;
                if inner == ExchangeKind::RecentHistory {
                    // An exchange has only one hidden queue.
                    let text = "Invalid argument, 'x-recent-history' can't be used for 'x-delayed-type'";
                    return Err(Refusal::Argument(text.to_owned()));
                }
                Ok(())
            }
            _ => Err(Refusal::Argument(
                "Invalid argument, 'x-delayed-type' must be an existing exchange type".to_owned(),
            )),
        },
        _ => Ok(()),
    }
}

fn check_hash(arguments: &Arguments) -> Result<(), Refusal> {
    let refused = |text: String| Err(Refusal::Argument(text));
    match (arguments.get(HASH_HEADER), arguments.get(HASH_PROPERTY)) {
        (Some(_), Some(_)) => refused(format!("{HASH_HEADER} and {HASH_PROPERTY} are mutually exclusive")),
        // RabbitMQ closes the connection with an internal error in this case.
        (Some(value), None) if value.as_str().is_none() => {
            refused(format!("{HASH_HEADER} must be a string, not {}", value.kind()))
        }
        (None, Some(value)) => match value.as_str() {
            Some("correlation_id" | "message_id" | "timestamp") => Ok(()),
            _ => refused(format!("Unsupported property: {value}")),
        },
        _ => Ok(()),
    }
}

/// Checks a new binding of an exchange that routes as this type. `queue` is the destination, unless
/// that is an exchange.
pub(super) fn check_binding(
    kind: ExchangeKind,
    routing_key: &str,
    arguments: &Arguments,
    queue: Option<&Queue>,
) -> Result<(), Refusal> {
    match kind {
        ExchangeKind::LocalRandom => check_local_binding(routing_key, queue),
        ExchangeKind::JmsTopic => jms::binding_selector(arguments).map(drop),
        ExchangeKind::Headers => check_headers_binding(arguments),
        ExchangeKind::ConsistentHash => hash_weight(routing_key).map(drop),
        _ => Ok(()),
    }
}

fn check_local_binding(routing_key: &str, queue: Option<&Queue>) -> Result<(), Refusal> {
    Err(Refusal::Argument(match queue {
        _ if !routing_key.is_empty() => format!("Non empty binding '{routing_key}' key not permitted"),
        None => "Destination not found".to_owned(),
        Some(queue) if queue.is_classic() => return Ok(()),
        Some(queue) => format!("Queue type rabbit_{}_queue not valid for this exchange type", queue.kind().name()),
    }))
}

/// The weight that is the binding key of a consistent-hash exchange.
fn hash_weight(routing_key: &str) -> Result<u64, Refusal> {
    let refused = |text: String| Err(Refusal::Argument(text));
    match routing_key.parse::<i128>() {
        Ok(weight) if weight <= 0 => refused("The binding key must be greater than 0".to_owned()),
        Ok(weight) => Ok(u64::try_from(weight).unwrap_or(u64::MAX)),
        Err(_) if routing_key.is_empty() => refused("The binding key must be an integer: <<>>".to_owned()),
        Err(_) => refused(format!("The binding key must be an integer: <<\"{routing_key}\">>")),
    }
}

/// Checks the arguments of a binding to a headers exchange.
///
/// # Errors
/// `x-match` is invalid.
pub fn check_headers_binding(arguments: &Arguments) -> Result<(), Refusal> {
    const MATCHES: [&str; 4] = ["all", "any", "all-with-x", "any-with-x"];
    match arguments.get("x-match") {
        None => Ok(()),
        Some(value @ Value::Text(_)) if value.as_str().is_some_and(|text| MATCHES.contains(&text)) => Ok(()),
        Some(value @ Value::Text(_)) => Err(Refusal::Argument(format!(
            "Invalid x-match field value <<\"{value}\">>; expected all, any, all-with-x, or any-with-x"
        ))),
        Some(value) => Err(Refusal::Argument(format!(
            "Invalid x-match field type {} (value {value}); expected longstr",
            value.kind()
        ))),
    }
}
