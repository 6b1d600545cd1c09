//! Streams (`x-queue-type: stream`): their valid properties and arguments. Error texts are those of
//! RabbitMQ.

use warren_policy::{QueueType, keys, measure};

use super::arguments::QUEUE_ARGUMENTS;
use super::command::DeclareQueue;
use super::refusal::{Refusal, Resource};
use super::value::{Arguments, Value};

/// RabbitMQ's limit of `x-stream-max-segment-size-bytes`.
const MAX_SEGMENT: i64 = 3_000_000_000;

/// Whether the arguments declare a stream.
#[must_use]
pub fn is_stream(arguments: &Arguments) -> bool {
    arguments.get("x-queue-type").and_then(Value::as_str) == Some("stream")
}

/// The argument that selects key compaction, with the values of Kafka's `cleanup.policy`.
pub const CLEANUP_POLICY: &str = "x-cleanup-policy";
/// The argument for how long tombstones stay, in milliseconds.
pub const DELETE_RETENTION: &str = "x-delete-retention-ms";
/// The argument for how long records are exempt from compaction, in milliseconds.
pub const MIN_COMPACTION_LAG: &str = "x-min-compaction-lag-ms";

/// The argument for the number of replicas.
pub const CLUSTER_SIZE: &str = "x-initial-cluster-size";
/// The argument with a topic's `min.insync.replicas`, as text.
pub const MIN_IN_SYNC: &str = "x-kafka-min.insync.replicas";

/// How many in-sync replicas are enough for a stream, if it says so.
pub(super) fn min_in_sync(arguments: &Arguments) -> Option<u32> {
    let text = arguments.get(MIN_IN_SYNC).filter(|_| is_stream(arguments))?.as_str()?;
    text.parse().ok().filter(|count| *count > 0)
}

/// Whether the arguments declare a stream with key compaction.
#[must_use]
pub fn is_compacted(arguments: &Arguments) -> bool {
    let policy = arguments.get(CLEANUP_POLICY).and_then(Value::as_str);
    is_stream(arguments) && matches!(policy, Some("compact" | "compact,delete" | "delete,compact"))
}

/// How long a topic that allows unclean elections waits for a complete replica, in milliseconds. Policies have the same
/// default.
const UNCLEAN_AFTER: u64 = 10_000;

/// The time without a leader after which any replica may lead, if the stream's topic configuration allows that.
pub(super) fn unclean_after(arguments: &Arguments) -> Option<u64> {
    let enabled = arguments.get("x-kafka-unclean.leader.election.enable").and_then(Value::as_str);
    (is_stream(arguments) && enabled == Some("true")).then_some(UNCLEAN_AFTER)
}

/// Checks the arguments of key compaction. Earlier releases accept any value, so this happens before a command is
/// proposed and not when it is applied.
///
/// # Errors
/// A stream has an invalid value.
pub fn check_compaction(resource: &Resource, arguments: &Arguments) -> Result<(), Refusal> {
    for (key, value) in arguments.iter().filter(|_| is_stream(arguments)) {
        let expected = match key.as_str() {
            CLEANUP_POLICY if value.as_str() != Some("delete") && !is_compacted(arguments) => {
                "'delete', 'compact' or 'compact,delete'"
            }
            DELETE_RETENTION | MIN_COMPACTION_LAG if value.as_integer().is_none_or(|n| n < 0) => "milliseconds",
            _ => continue,
        };
        return Err(Refusal::Argument(format!("invalid arg '{key}' for {resource}: expected {expected}")));
    }
    Ok(())
}

/// Checks the properties and arguments of a new stream.
pub(super) fn check(declare: &DeclareQueue) -> Result<(), Refusal> {
    let resource = Resource::queue(&declare.vhost, &declare.name);
    let invalid = [
        ("auto-delete", declare.auto_delete),
        ("exclusive-owner", declare.exclusive),
        ("non-durable", !declare.durable),
    ];
    if let Some((property, _)) = invalid.into_iter().find(|(_, given)| *given) {
        return Err(Refusal::Argument(format!("invalid property '{property}' for {resource}")));
    }
    check_arguments(&resource, &declare.arguments)
}

/// Checks the arguments of a stream.
pub(super) fn check_arguments(resource: &Resource, arguments: &Arguments) -> Result<(), Refusal> {
    for (key, value) in arguments {
        // Later arguments are checked only from the version that has introduced them.
        if QUEUE_ARGUMENTS.contains(&key.as_str()) && keys::refuses_argument(QueueType::Stream, key) {
            return Err(Refusal::Argument(format!(
                "invalid arg '{key}' for {resource} of queue type rabbit_stream_queue"
            )));
        }
        if let Some(fault) = fault(key, value) {
            return Err(Refusal::Argument(format!("invalid arg '{key}' for {resource}: {fault}")));
        }
    }
    let segment = arguments.get("x-stream-max-segment-size-bytes").and_then(Value::as_integer);
    if segment.is_some_and(|bytes| bytes > MAX_SEGMENT) {
        return Err(Refusal::Argument("Exceeded max value for x-stream-max-segment-size-bytes".to_owned()));
    }
    Ok(())
}

/// Validates the value of an argument. Returns the error text, if any.
fn fault(key: &str, value: &Value) -> Option<String> {
    match (key, value) {
        ("x-max-age", Value::Text(_)) => {
            value.as_str().and_then(measure::age).is_none().then(|| "invalid_max_age".to_owned())
        }
        ("x-queue-leader-locator", Value::Text(_)) => {
            const LOCATORS: &[&str] = &["client-local", "balanced", "least-leaders", "random"];
            let known = value.as_str().is_some_and(|text| LOCATORS.contains(&text));
            (!known).then(|| "invalid_queue_locator_arg".to_owned())
        }
        ("x-max-age" | "x-queue-leader-locator", other) => Some(format!("{{unacceptable_type,{}}}", other.kind())),
        ("x-max-length-bytes" | "x-stream-max-segment-size-bytes" | "x-initial-cluster-size", _) => {
            match value.as_integer() {
                None => Some(format!("\"expected integer, got {}\"", value.kind())),
                Some(n) if n < 0 => Some(format!("{{value_negative,{n}}}")),
                Some(0) if key == "x-initial-cluster-size" => Some("{value_zero,0}".to_owned()),
                Some(_) => None,
            }
        }
        _ => None,
    }
}
