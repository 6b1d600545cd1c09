//! The retention limits of a stream, from its arguments and its policy.
//!
//! A stream follows RabbitMQ's rules unless it has the argument [`RULES`]. Topics of release 0.3.0 lack it, so an
//! upgrade removes none of their records.

use warren_policy::keys::{self, Key, Precedence};
use warren_policy::measure;

use super::arguments::queue_type;
use super::streams::{CLEANUP_POLICY, is_stream};
use super::value::{Arguments, Value};

/// The argument that selects Kafka's rules, with the value [`KAFKA`].
pub const RULES: &str = "x-retention-rules";
/// The value of [`RULES`] for Kafka's rules.
pub const KAFKA: &str = "kafka";
/// The argument for the age limit, such as `7D`. Its smallest unit is a second.
pub const MAX_AGE: &str = "x-max-age";
/// The argument for the size limit, in bytes.
pub const MAX_BYTES: &str = "x-max-length-bytes";

fn text<'a>(arguments: &'a Arguments, name: &str) -> Option<&'a str> {
    arguments.get(name).and_then(Value::as_str)
}

/// Whether the arguments declare a stream whose retention follows Kafka's rules.
#[must_use]
pub fn follows_kafka(arguments: &Arguments) -> bool {
    is_stream(arguments) && text(arguments, RULES) == Some(KAFKA)
}

/// Whether the stream's cleanup policy includes `delete`, which is the default.
#[must_use]
pub fn deletes(arguments: &Arguments) -> bool {
    let policy = text(arguments, CLEANUP_POLICY).or_else(|| text(arguments, "x-kafka-cleanup.policy"));
    policy.is_none_or(|policy| policy.contains("delete"))
}

/// The [`MAX_AGE`] that is closest to this many milliseconds without being shorter.
#[must_use]
pub fn age_argument(millis: u64) -> String {
    format!("{}s", millis.div_ceil(1_000).max(1))
}

/// The limit in force. Under Kafka's rules it is the lower one, because clients can change a topic's own limit, and no
/// limit applies to a stream that is only compacted.
fn in_force(key: &Key, arguments: &Arguments, own: Option<u64>, policy: Option<u64>) -> Option<u64> {
    if follows_kafka(arguments) {
        return Precedence::Lower.choose(policy, own).filter(|_| deletes(arguments));
    }
    key.in_force(queue_type(arguments), policy, own)
}

/// The age limit in force, in milliseconds. `policy` is the limit of the stream's policy.
#[must_use]
pub fn max_age(arguments: &Arguments, policy: Option<u64>) -> Option<u64> {
    let rounded = text(arguments, MAX_AGE);
    // Someone who edits exported definitions may have changed only `x-max-age`.
    let exact = text(arguments, "x-kafka-retention.ms").and_then(|millis| millis.parse().ok());
    let exact = exact.filter(|millis| follows_kafka(arguments) && rounded == Some(age_argument(*millis).as_str()));
    in_force(&keys::MAX_AGE, arguments, exact.or_else(|| measure::age(rounded?)), policy)
}

/// The size limit in force, in bytes. `policy` is the limit of the stream's policy.
#[must_use]
pub fn max_bytes(arguments: &Arguments, policy: Option<u64>) -> Option<u64> {
    let own = arguments.get(MAX_BYTES).and_then(Value::as_integer).and_then(|bytes| u64::try_from(bytes).ok());
    in_force(&keys::MAX_LENGTH_BYTES, arguments, own, policy)
}

#[cfg(test)]
mod tests {
    use super::*;

    fn stream(pairs: &[(&str, &str)]) -> Arguments {
        let all = pairs.iter().chain(&[("x-queue-type", "stream")]);
        all.map(|(name, value)| ((*name).to_owned(), Value::text(value))).collect()
    }

    #[test]
    fn only_kafkas_rules_use_the_exact_age() {
        let exact = ("x-kafka-retention.ms", "1500");
        assert_eq!(max_age(&stream(&[exact, (MAX_AGE, "2s")]), None), Some(2_000));
        assert_eq!(max_age(&stream(&[exact, (MAX_AGE, "2s"), (RULES, KAFKA)]), None), Some(1_500));
        assert_eq!(max_age(&stream(&[exact, (MAX_AGE, "2s"), (RULES, KAFKA)]), Some(9)), Some(9));
        assert_eq!(max_age(&stream(&[exact, (MAX_AGE, "1h"), (RULES, KAFKA)]), None), Some(3_600_000));
    }

    #[test]
    fn a_policy_extends_a_stream_but_not_a_topic() {
        let limits = |pairs: &[(&str, &str)]| {
            let mut arguments = stream(pairs);
            arguments.insert(MAX_BYTES.to_owned(), Value::I64(7));
            (max_age(&arguments, Some(9_000)), max_bytes(&arguments, Some(70)))
        };
        assert_eq!(limits(&[(MAX_AGE, "2s")]), (Some(9_000), Some(70)));
        assert_eq!(limits(&[(MAX_AGE, "2s"), (RULES, KAFKA)]), (Some(2_000), Some(7)));
    }

    #[test]
    fn a_policy_does_not_limit_a_topic_that_is_only_compacted() {
        let limits = |pairs: &[(&str, &str)]| (max_age(&stream(pairs), Some(5)), max_bytes(&stream(pairs), Some(7)));
        assert_eq!(limits(&[(CLEANUP_POLICY, "compact"), (RULES, KAFKA)]), (None, None));
        assert_eq!(limits(&[("x-kafka-cleanup.policy", ""), (RULES, KAFKA)]), (None, None));
        assert_eq!(limits(&[(CLEANUP_POLICY, "compact,delete"), (RULES, KAFKA)]), (Some(5), Some(7)));
        assert_eq!(limits(&[(CLEANUP_POLICY, "compact")]), (Some(5), Some(7)));
    }
}
