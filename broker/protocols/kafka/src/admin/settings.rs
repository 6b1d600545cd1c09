//! A topic's configuration, which is kept in the arguments of its streams.
//!
//! Each value that a client sets is stored as `x-kafka-NAME`, and the arguments that streams act on are derived from
//! these. A stream that another protocol created has only the latter, which are then read in their place.

use std::collections::BTreeMap;

use warren_catalog::{Arguments, Capability, State, Value, retention};
use warren_kafka::ErrorCode;
use warren_policy::measure;

use super::keys::{
    CLEANUP_POLICY, KEYS, Key, Kind, MAX_COMPACTION_LAG, MIN_COMPACTION_LAG, REMOTE_STORAGE, RETENTION_BYTES,
    RETENTION_MS,
};
use crate::error::Failure;

const PREFIX: &str = "x-kafka-";
/// The longest value, in bytes. The catalog stores it once per partition.
const MAX_VALUE: usize = 4096;

/// The keys that are set for a topic, with their values.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub(super) struct Settings {
    values: BTreeMap<&'static str, String>,
    /// Whether retention follows Kafka's rules. They may remove more, so an existing stream adopts them only when a
    /// client sets its retention.
    kafka_retention: bool,
}

fn invalid(message: impl ToString) -> Failure {
    Failure::new(ErrorCode::INVALID_CONFIG, message)
}

fn find(name: &str) -> Result<&'static Key, Failure> {
    KEYS.iter().find(|key| key.name == name).ok_or_else(|| invalid(format_args!("unknown topic config '{name:.300}'")))
}

/// The items of a comma-separated list.
fn items(list: &str) -> impl Iterator<Item = &str> {
    list.split(',').map(str::trim).filter(|item| !item.is_empty())
}

/// The list without repeated items.
fn join<'a>(items: impl Iterator<Item = &'a str>) -> String {
    crate::distinct::distinct(items.collect()).join(",")
}

/// The value as Kafka reports it, or else a description of the valid values.
fn normalize(kind: Kind, value: &str) -> Result<String, String> {
    let integer = |min: i64, max: i64| {
        let number = value.parse::<i64>().ok().filter(|number| (min..=max).contains(number));
        number.map(|number| number.to_string()).ok_or_else(|| format!("an integer from {min} to {max}"))
    };
    let valid = |is_valid: bool, value: String, expected: &str| is_valid.then_some(value).ok_or(expected.to_owned());
    match kind {
        Kind::Int(min, max) => integer(min.into(), max.into()),
        Kind::Long(min) => integer(min, i64::MAX),
        Kind::GzipLevel => integer(-1, -1).or_else(|_| integer(1, 9)).map_err(|range| format!("-1, or {range}")),
        Kind::Boolean => {
            let lower = value.to_ascii_lowercase();
            valid(lower == "true" || lower == "false", lower, "true or false")
        }
        Kind::Ratio => {
            let ratio = value.parse().unwrap_or(f64::NAN);
            valid((0.0..=1.0).contains(&ratio), format!("{ratio:?}"), "a number from 0 to 1")
        }
        Kind::Text => Ok(value.to_owned()),
        Kind::OneOf(words) => valid(words.contains(&value), value.to_owned(), &format!("one of {}", words.join(", "))),
        Kind::Version => {
            let is_version = value.split_once('.').is_some_and(|(major, _)| major.parse::<u8>().is_ok());
            valid(is_version, value.to_owned(), "a version such as 3.0-IV1")
        }
        Kind::CleanupPolicy => {
            let is_policy = |item| item == "delete" || item == "compact";
            valid(items(value).all(is_policy), join(items(value)), "delete, compact or both")
        }
        Kind::Replicas => {
            let is_number = |text: &str| text.parse::<u32>().is_ok();
            let is_replica = |item: &str| item.split_once(':').is_some_and(|(a, b)| is_number(a) && is_number(b));
            valid(value == "*" || items(value).all(is_replica), join(items(value)), "* or a list of PARTITION:BROKER")
        }
    }
}

impl Settings {
    pub(super) fn of(arguments: &Arguments) -> Self {
        let value = |key: &Key| {
            let verbatim = arguments.get(&format!("{PREFIX}{}", key.name));
            let value = verbatim.or_else(|| arguments.get(key.argument?))?;
            match value.as_str() {
                Some(age) if key.name == RETENTION_MS && verbatim.is_none() => {
                    measure::age(age).map(|millis| millis.min(i64::MAX as u64).to_string())
                }
                Some(text) => Some(text.to_owned()),
                None => value.as_integer().map(|number| number.to_string()),
            }
        };
        let values = KEYS.iter().filter_map(|key| Some((key.name, value(key)?))).collect();
        Self { values, kafka_retention: retention::follows_kafka(arguments) }
    }

    /// Validates the complete configuration of a request.
    pub(super) fn parse<'a>(pairs: impl IntoIterator<Item = (&'a str, Option<&'a str>)>) -> Result<Self, Failure> {
        let mut settings = Self { kafka_retention: true, ..Self::default() };
        pairs.into_iter().try_for_each(|(name, value)| settings.set(name, value))?;
        settings.check_lags()?;
        Ok(settings)
    }

    pub(super) fn get(&self, name: &str) -> Option<&str> {
        self.values.get(name).map(String::as_str)
    }

    pub(super) fn number(&self, name: &str) -> Option<i64> {
        self.get(name)?.parse().ok()
    }

    pub(super) fn has_kafka_retention(&self) -> bool {
        self.kafka_retention
    }

    /// Whether the cleanup policy includes `delete`.
    pub(super) fn deletes(&self) -> bool {
        self.get(CLEANUP_POLICY).is_none_or(|policy| policy.contains("delete"))
    }

    pub(super) fn set(&mut self, name: &str, value: Option<&str>) -> Result<(), Failure> {
        let key = find(name)?;
        let value = value.ok_or_else(|| invalid(format_args!("'{name}' has no value")))?.trim();
        if value.len() > MAX_VALUE {
            return Err(invalid(format_args!("the value of {name} is longer than {MAX_VALUE} bytes")));
        }
        let value = normalize(key.kind, value).map_err(|expected| {
            invalid(format_args!("invalid value '{value:.300}' for {name}: expected {expected}"))
        })?;
        if name == REMOTE_STORAGE && value == "true" {
            return Err(invalid(format_args!(
                "{name} must be false: for tiered storage, set `archive` and `local-bytes` in a policy"
            )));
        }
        self.kafka_retention |= [CLEANUP_POLICY, RETENTION_BYTES, RETENTION_MS].contains(&name);
        self.values.insert(key.name, value);
        Ok(())
    }

    /// Restores a key's default. As in Kafka, the key need not be known.
    pub(super) fn unset(&mut self, name: &str) {
        self.values.remove(name);
    }

    /// Adds items to a list, or removes them from it.
    pub(super) fn edit_list(&mut self, name: &str, given: &str, adds: bool) -> Result<(), Failure> {
        let key = find(name)?;
        if !matches!(key.kind, Kind::CleanupPolicy | Kind::Replicas) {
            return Err(invalid(format_args!("'{name}' is not a list, so it can only be set or deleted")));
        }
        if given.len() > MAX_VALUE {
            return Err(invalid(format_args!("the value of {name} is longer than {MAX_VALUE} bytes")));
        }
        let current = items(self.get(name).unwrap_or(key.default));
        let list = match adds {
            true => join(current.chain(items(given))),
            false => join(current.filter(|item| items(given).all(|other| other != *item))),
        };
        self.set(name, Some(&list))
    }

    /// Checks that the lags of compaction do not contradict each other.
    pub(super) fn check_lags(&self) -> Result<(), Failure> {
        match (self.number(MIN_COMPACTION_LAG), self.number(MAX_COMPACTION_LAG)) {
            (Some(min), Some(max)) if min > max => {
                Err(invalid(format_args!("{MIN_COMPACTION_LAG} ({min}) exceeds {MAX_COMPACTION_LAG} ({max})")))
            }
            _ => Ok(()),
        }
    }

    /// Checks that every node applies these values. During an upgrade, some would ignore them.
    pub(super) fn check_supported(&self, catalog: &State) -> Result<(), Failure> {
        let is_new = |key: &&Key| {
            self.get(key.name).is_some_and(|value| match key.kind {
                Kind::CleanupPolicy => value.is_empty(),
                _ => key.needs_format_4 && value != key.default,
            })
        };
        match KEYS.iter().find(is_new).filter(|_| !catalog.supports(Capability::TopicSettings)) {
            Some(key) => Err(invalid(format_args!("this value of {} needs release 0.4.0 on all nodes", key.name))),
            None => Ok(()),
        }
    }

    /// Replaces the configuration in a stream's arguments.
    pub(super) fn apply(&self, arguments: &mut Arguments) {
        let mut replace = |name: &str, value: Option<Value>| match value {
            Some(value) => drop(arguments.insert(name.to_owned(), value)),
            None => drop(arguments.remove(name)),
        };
        replace(retention::RULES, self.kafka_retention.then(|| Value::text(retention::KAFKA)));
        for key in KEYS {
            let value = self.get(key.name);
            replace(&format!("{PREFIX}{}", key.name), value.map(Value::text));
            let Some(argument) = key.argument else { continue };
            // As in Kafka, the retention limits apply only under the policy `delete`.
            let is_active = self.deletes() || ![RETENTION_BYTES, RETENTION_MS].contains(&key.name);
            let derive = |value: &str| match value.parse::<i64>() {
                Ok(..0) => None,
                Ok(millis) if key.name == RETENTION_MS => {
                    Some(Value::text(&retention::age_argument(millis.cast_unsigned())))
                }
                Ok(number) => Some(Value::I64(number)),
                Err(_) => (!value.is_empty()).then(|| Value::text(value)),
            };
            replace(argument, value.filter(|_| is_active).and_then(derive));
        }
    }
}

#[cfg(test)]
#[allow(clippy::unwrap_used)]
mod tests {
    use super::*;

    fn stream() -> Arguments {
        Arguments::from([("x-queue-type".to_owned(), Value::text("stream"))])
    }

    #[test]
    fn retention_is_kept_but_inactive_while_a_topic_is_only_compacted() {
        let mut arguments = stream();
        arguments.insert(retention::MAX_AGE.to_owned(), Value::text("2m"));
        let mut settings = Settings::of(&arguments);
        assert_eq!(settings.get(RETENTION_MS), Some("120000"));
        settings.set(CLEANUP_POLICY, Some("compact")).unwrap();
        settings.apply(&mut arguments);
        assert_eq!((arguments.get(retention::MAX_AGE), &Settings::of(&arguments)), (None, &settings));
        settings.edit_list(CLEANUP_POLICY, "delete, compact", true).unwrap();
        settings.set(RETENTION_MS, Some("1001")).unwrap();
        settings.apply(&mut arguments);
        assert_eq!(arguments.get(retention::MAX_AGE), Some(&Value::text("2s")));
        assert_eq!(retention::max_age(&arguments, None), Some(1_001));
        assert_eq!(arguments.get("x-cleanup-policy"), Some(&Value::text("compact,delete")));
        settings.edit_list(CLEANUP_POLICY, "delete,compact", false).unwrap();
        settings.apply(&mut arguments);
        assert_eq!((arguments.get("x-cleanup-policy"), retention::max_age(&arguments, Some(5))), (None, None));
        Settings::default().apply(&mut arguments);
        assert_eq!(arguments, stream());
    }

    #[test]
    fn a_stream_adopts_kafkas_retention_only_when_its_retention_is_set() {
        let mut arguments = stream();
        arguments.insert(retention::MAX_AGE.to_owned(), Value::text("60s"));
        for (name, value, follows) in
            [("segment.ms", "5", false), (RETENTION_MS, "60000", true), ("flush.ms", "1", true)]
        {
            let mut settings = Settings::of(&arguments);
            settings.unset(RETENTION_BYTES);
            settings.set(name, Some(value)).unwrap();
            settings.apply(&mut arguments);
            assert_eq!(
                (retention::follows_kafka(&arguments), retention::max_age(&arguments, None)),
                (follows, Some(60_000))
            );
        }
    }

    #[test]
    fn every_default_is_valid_and_survives_in_the_arguments() {
        assert!(KEYS.is_sorted_by_key(|key| key.name));
        let defaults = KEYS.iter().filter(|key| !key.default.is_empty()).map(|key| (key.name, Some(key.default)));
        let settings = Settings::parse(defaults.clone()).unwrap();
        let mut arguments = stream();
        settings.apply(&mut arguments);
        assert_eq!(Settings::of(&arguments), settings);
        defaults.for_each(|(name, default)| assert_eq!(settings.get(name), default));
    }

    #[test]
    fn values_are_reported_as_kafka_reports_them() {
        let cases = [
            ("preallocate", " False", "false"),
            ("min.cleanable.dirty.ratio", "1", "1.0"),
            ("min.cleanable.dirty.ratio", ".10", "0.1"),
            (RETENTION_BYTES, "-05", "-5"),
            (CLEANUP_POLICY, "delete, compact,delete", "delete,compact"),
            ("leader.replication.throttled.replicas", "0:1, 1:2", "0:1,1:2"),
        ];
        for (name, given, reported) in cases {
            assert_eq!(Settings::parse([(name, Some(given))]).unwrap().get(name), Some(reported));
        }
    }

    #[test]
    fn invalid_values_are_refused() {
        let long = "0:1,".repeat(MAX_VALUE);
        let refused: [&[(&str, &str)]; 12] = [
            &[("segment.mss", "1")],
            &[("segment.ms", "0")],
            &[("segment.bytes", "2147483648")],
            &[("compression.type", "GZIP")],
            &[("compression.gzip.level", "0")],
            &[("min.cleanable.dirty.ratio", "NaN")],
            &[(RETENTION_MS, "-2")],
            &[(RETENTION_BYTES, "1MB")],
            &[(CLEANUP_POLICY, "delete,keep")],
            &[(REMOTE_STORAGE, "TRUE")],
            &[("leader.replication.throttled.replicas", &long)],
            &[(MIN_COMPACTION_LAG, "2"), (MAX_COMPACTION_LAG, "1")],
        ];
        for pairs in refused {
            let result = Settings::parse(pairs.iter().map(|(name, value)| (*name, Some(*value))));
            assert_eq!(result.unwrap_err().code, ErrorCode::INVALID_CONFIG, "{}", pairs[0].0);
        }
    }
}
