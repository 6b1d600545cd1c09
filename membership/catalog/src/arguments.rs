//! The arguments of `queue.declare` and their valid values, and the equivalence check of a repeated declaration. Error
//! texts are those of RabbitMQ.

use std::fmt::Display;

use warren_policy::QueueType;
use warren_policy::keys::{self, DEAD_LETTER_STRATEGIES, OVERFLOWS};

use super::command::DeclareQueue;
use super::refusal::{Inequivalence, Refusal, Resource};
use super::streams;
use super::value::{Arguments, Value};

/// The arguments that are compared when a queue is redeclared. Others have no meaning and are ignored, as in RabbitMQ.
pub(super) const QUEUE_ARGUMENTS: &[&str] = &[
    "x-queue-type",
    "x-queue-mode",
    "x-queue-version",
    "x-queue-leader-locator",
    "x-queue-master-locator",
    "x-expires",
    "x-message-ttl",
    "x-dead-letter-exchange",
    "x-dead-letter-routing-key",
    "x-dead-letter-strategy",
    "x-max-length",
    "x-max-length-bytes",
    "x-max-in-memory-length",
    "x-max-in-memory-bytes",
    "x-max-priority",
    "x-overflow",
    "x-single-active-consumer",
    "x-delivery-limit",
    "x-quorum-initial-group-size",
    "x-initial-cluster-size",
    "x-max-age",
    "x-stream-max-segment-size-bytes",
    "x-stream-filter-size-bytes",
];

/// The maximum of `x-expires` and `x-message-ttl`, in milliseconds: ten years.
pub const MAX_TIME: i64 = 315_360_000_000;

/// The arguments that are compared when an exchange is declared again.
pub(super) const EXCHANGE_ARGUMENTS: &[&str] = &["alternate-exchange"];

/// The supported queue types.
const TYPES: &[&str] = &["classic", "quorum", "stream"];

/// RabbitMQ's strategies for placing a queue's leader.
const LOCATORS: &[&str] = &["client-local", "balanced", "min-masters", "random"];

/// Whether the arguments declare a quorum queue.
pub(super) fn is_quorum(arguments: &Arguments) -> bool {
    queue_type(arguments) == QueueType::Quorum
}

/// The queue type that the arguments declare.
#[must_use]
pub fn queue_type(arguments: &Arguments) -> QueueType {
    match arguments.get("x-queue-type").and_then(Value::as_str) {
        Some("quorum") => QueueType::Quorum,
        Some("stream") => QueueType::Stream,
        _ => QueueType::Classic,
    }
}

/// The number of replicas that a quorum queue or a stream asks for.
pub(super) fn group_size(arguments: &Arguments) -> Option<u32> {
    let key = match queue_type(arguments) {
        QueueType::Classic => return None,
        QueueType::Quorum => "x-quorum-initial-group-size",
        QueueType::Stream => streams::CLUSTER_SIZE,
    };
    arguments.get(key).and_then(Value::as_integer).map(|size| u32::try_from(size).unwrap_or(u32::MAX))
}

/// Whether the arguments ask for a leader on the client's node (`true`) or for balanced leaders (`false`); `None` if
/// they have no locator.
pub(super) fn client_local(arguments: &Arguments) -> Option<bool> {
    let locator = arguments.get("x-queue-leader-locator").or_else(|| arguments.get("x-queue-master-locator"));
    locator.and_then(Value::as_str).map(|name| name == "client-local")
}

impl DeclareQueue {
    /// Replaces a newer name of a leader locator by an equivalent that all versions of the catalog accept. Every node
    /// must get the same result from a command, both during an upgrade and when it replays old log entries. So the
    /// catalog must keep refusing any value that it has ever refused.
    #[must_use]
    pub fn with_compatible_locator(mut self) -> Self {
        if !streams::is_stream(&self.arguments)
            && let Some(locator) = self.arguments.get_mut("x-queue-leader-locator")
            && locator.as_str() == Some("least-leaders")
        {
            *locator = Value::text("balanced");
        }
        self
    }
}

/// Checks the properties and arguments of a new queue.
pub(super) fn check_queue(declare: &DeclareQueue) -> Result<(), Refusal> {
    let kind = queue_type(&declare.arguments);
    if declare.server_named && kind != QueueType::Classic {
        let kind = kind.name();
        return Err(Refusal::Argument(format!("Cannot declare a server-named queue for type rabbit_{kind}_queue")));
    }
    if kind == QueueType::Stream {
        return streams::check(declare);
    }
    let resource = Resource::queue(&declare.vhost, &declare.name);
    for (key, value) in &declare.arguments {
        if keys::refuses_argument(kind, key) {
            let text = format!("invalid arg '{key}' for {resource} of queue type rabbit_{}_queue", kind.name());
            return Err(Refusal::Argument(text));
        }
        let fault = match key.as_str() {
            "x-queue-type" => one_of(value, TYPES, |text| format!("\"unsupported queue type '{text}'\"")),
            "x-queue-mode" => {
                one_of(value, &["default", "lazy"], |text| format!("\"unsupported queue mode '{text}'\""))
            }
            "x-queue-version" => match value.as_integer() {
                Some(1 | 2) => None,
                Some(n) if n < 0 => Some(format!("{{value_negative,{n}}}")),
                Some(n) => Some(format!("\"unsupported queue version '{n}'\"")),
                None => Some(format!("\"expected integer, got {}\"", value.kind())),
            },
            "x-queue-leader-locator" | "x-queue-master-locator" => {
                one_of(value, LOCATORS, |_| "invalid_queue_locator_arg".to_owned())
            }
            "x-expires" => non_negative(value, |n| match n {
                0 => Some("{value_zero,0}".to_owned()),
                n => too_long(n),
            }),
            "x-message-ttl" => non_negative(value, too_long),
            "x-max-length" | "x-max-length-bytes" | "x-max-in-memory-length" | "x-max-in-memory-bytes" => {
                non_negative(value, |_| None)
            }
            "x-max-priority" => non_negative(value, |n| (n > 255).then(|| format!("{{max_value_exceeded,{n}}}"))),
            "x-quorum-initial-group-size" => non_negative(value, |n| (n == 0).then(|| "{value_zero,0}".to_owned())),
            "x-overflow" => one_of(value, OVERFLOWS, |_| "invalid_overflow".to_owned()),
            "x-dead-letter-strategy" => one_of(value, DEAD_LETTER_STRATEGIES, |_| "invalid_dlx_strategy".to_owned()),
            "x-single-active-consumer" => match value {
                Value::Bool(_) => None,
                other => Some(unacceptable(other)),
            },
            "x-dead-letter-exchange" => match value {
                Value::Text(_) => None,
                other => {
                    let kind = other.kind();
                    return Err(Refusal::Argument(format!("invalid type '{kind}' for arg '{key}' in {resource}")));
                }
            },
            "x-dead-letter-routing-key" => match value {
                Value::Text(_) if declare.arguments.contains_key("x-dead-letter-exchange") => None,
                Value::Text(_) => Some("routing_key_but_no_dlx_defined".to_owned()),
                other => Some(unacceptable(other)),
            },
            _ => None,
        };
        if let Some(fault) = fault {
            return Err(Refusal::Argument(format!("invalid arg '{key}' for {resource}: {fault}")));
        }
    }
    if kind == QueueType::Quorum {
        let invalid = [
            ("non-durable", !declare.durable),
            ("exclusive-owner", declare.exclusive),
            ("auto-delete", declare.auto_delete),
        ];
        if let Some((property, _)) = invalid.into_iter().find(|(_, given)| *given) {
            return Err(Refusal::Argument(format!("invalid property '{property}' for {resource}")));
        }
    }
    Ok(())
}

/// Validates a non-negative integer, and applies the further check `fault`. Returns the error text, if any.
pub(super) fn non_negative(value: &Value, fault: impl Fn(i64) -> Option<String>) -> Option<String> {
    match value.as_integer() {
        None => Some(format!("\"expected integer, got {}\"", value.kind())),
        Some(n) if n < 0 => Some(format!("{{value_negative,{n}}}")),
        Some(n) => fault(n),
    }
}

fn too_long(millis: i64) -> Option<String> {
    (millis > MAX_TIME).then(|| format!("{{value_too_large,{millis}}}"))
}

pub(super) fn unacceptable(value: &Value) -> String {
    format!("{{unacceptable_type,{}}}", value.kind())
}

/// Validates a value that must be one of the `known` strings. Returns the error text, if any.
pub(super) fn one_of(value: &Value, known: &[&str], otherwise: impl Fn(&str) -> String) -> Option<String> {
    match value {
        Value::Text(bytes) => {
            let text = String::from_utf8_lossy(bytes);
            (!known.contains(&text.as_ref())).then(|| otherwise(&text))
        }
        other => Some(unacceptable(other)),
    }
}

/// Checks that a property of a repeated declare equals the existing one.
pub(super) fn check_same_property<T: PartialEq + Display>(
    resource: impl Fn() -> Resource,
    name: &str,
    received: T,
    current: T,
) -> Result<(), Refusal> {
    if received == current {
        return Ok(());
    }
    let received = format!("'{received}'");
    let current = format!("'{current}'");
    Err(inequivalent(resource(), name, received, current))
}

/// Checks that the given arguments of a repeated declare equal the existing ones.
pub(super) fn check_same_arguments(
    resource: impl Fn() -> Resource,
    keys: &[&str],
    received: &Arguments,
    current: &Arguments,
) -> Result<(), Refusal> {
    // RabbitMQ names the type of a value only if the other value is missing.
    let describe = |value: Option<&Value>, other: Option<&Value>| match (value, other) {
        (None, _) => "none".to_owned(),
        (Some(value), None) => format!("the value '{value}' of type '{}'", value.kind()),
        (Some(value), Some(_)) => format!("'{value}'"),
    };
    for key in keys {
        let new = received.get(*key);
        let old = current.get(*key);
        let equal = match (new, old) {
            (Some(new), Some(old)) => new.same_as(old),
            (None, None) => true,
            // A queue without a type is a classic one.
            (Some(only), None) | (None, Some(only)) => *key == "x-queue-type" && only.as_str() == Some("classic"),
        };
        if !equal {
            return Err(inequivalent(resource(), key, describe(new, old), describe(old, new)));
        }
    }
    Ok(())
}

fn inequivalent(resource: Resource, argument: &str, received: String, current: String) -> Refusal {
    Refusal::Inequivalent(Box::new(Inequivalence { resource, argument: argument.to_owned(), received, current }))
}
