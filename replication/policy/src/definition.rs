//! Translates RabbitMQ's policy keys (`definition = { "ha-mode" = "exactly", … }`) into Warren's modes and limits, so
//! that existing policies work unchanged.

use std::collections::BTreeMap;
use std::fmt;

use serde::{Deserialize, Serialize};
use warren_replication::types::Durability;

use super::distribution::Distribution;
use super::limits::{Limits, Overflow};
use super::link::Link;
use super::measure;
use super::retry::{DelayedRetry, RetryType};
use super::source::UNCLEAN_AFTER;
use super::{Archiving, Leaders, MinInSync, Mirror, Mode, PolicyError, Prepared, Replicas, Synchronization};

/// A policy's definition, from RabbitMQ's JSON or our TOML.
pub type Definition = BTreeMap<String, Setting>;

/// The value of one key.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(untagged)]
pub enum Setting {
    /// `true`
    Flag(bool),
    /// `3`
    Number(i64),
    /// `"all"`
    Text(String),
    /// `["a", "b"]`
    List(Vec<String>),
}

impl fmt::Display for Setting {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::Flag(flag) => flag.fmt(f),
            Self::Number(n) => n.fmt(f),
            Self::Text(text) => write!(f, "{text:?}"),
            Self::List(items) => write!(f, "{items:?}"),
        }
    }
}

/// The settings that a definition specifies. `mode` is `None` if no key affects it.
#[derive(Clone, Debug, Default, PartialEq)]
pub(super) struct PolicySettings {
    pub(super) mode: Option<Mode>,
    pub(super) limits: Limits,
    pub(super) link: Option<Link>,
    pub(super) alternate_exchange: Option<String>,
    pub(super) max_age: Option<u64>,
    pub(super) consumer_timeout: Option<u64>,
    pub(super) disconnected_timeout: Option<u64>,
    pub(super) trace: bool,
    /// Only policy files can set this.
    pub(super) prepared: Option<Prepared>,
    pub(super) delayed_retry: DelayedRetry,
    pub(super) keeps_dead_letters: bool,
    pub(super) distribution: Distribution,
    pub(super) archiving: Option<Archiving>,
}

/// Keys that are accepted but have no effect, each with the reason.
const IGNORED: &[(&str, &str)] = &[
    ("ha-sync-batch-size", "mirrors synchronize while the queue stays available"),
    ("max-in-memory-bytes", "all queues on a node share its memory, and every message is in the log"),
    ("max-in-memory-length", "all queues on a node share its memory, and every message is in the log"),
    ("queue-mode", "every queue stores its messages in the log and keeps few of them in memory"),
    ("queue-version", "all queues use the same storage format"),
    ("stream-filter-size-bytes", "stream filters are exact and need no Bloom filter"),
    ("stream-max-segment-size-bytes", "streams are not stored in segments"),
];

/// Keys for the number of members of a queue that is replicated because of its type.
const GROUP_SIZES: &[&str] = &["initial-cluster-size", "quorum-initial-group-size", "target-group-size"];

/// The other keys that have an effect.
const ACTIVE: &[&str] = &[
    "ha-mode",
    "ha-params",
    "ha-sync-mode",
    "ha-promote-on-shutdown",
    "ha-promote-on-failure",
    "queue-master-locator",
    "queue-leader-locator",
    "message-ttl",
    "expires",
    "max-length",
    "max-length-bytes",
    "delivery-limit",
    "overflow",
    "dead-letter-exchange",
    "dead-letter-routing-key",
    "dead-letter-strategy",
    "consumer-timeout",
    "consumer-disconnected-timeout",
    "delayed-retry-type",
    "delayed-retry-min",
    "delayed-retry-max",
    "delayed-retry-multiplier",
    "trace",
    "message-groups",
    "message-group-key",
    "partitions",
    "archive",
    "local-bytes",
    "alternate-exchange",
    "max-age",
    "federation-upstream",
    "federation-upstream-set",
    "federation-upstream-pattern",
];

/// Every key that a definition accepts. A key without effect comes with the reason.
pub fn definition_keys() -> impl Iterator<Item = (&'static str, Option<&'static str>)> {
    let active = ACTIVE.iter().chain(GROUP_SIZES).map(|key| (*key, None));
    active.chain(IGNORED.iter().map(|(key, reason)| (*key, Some(*reason))))
}

/// The keys of a definition that have no effect in Warren, each with the reason.
pub fn idle(definition: &Definition) -> impl Iterator<Item = (&str, &'static str)> {
    definition.keys().filter_map(|key| {
        let reason = IGNORED.iter().find(|(idle, _)| idle == key).map(|(_, reason)| *reason);
        let counted = definition.contains_key("ha-mode") && GROUP_SIZES.contains(&key.as_str());
        Some((key.as_str(), reason.or(counted.then_some("`ha-mode` sets the number of replicas"))?))
    })
}

/// Translates a definition. The mode stays unset if no key affects it.
///
/// With `ha-mode`, `min-in-sync` is 1, because a mirrored queue of RabbitMQ continues with the mirrors that are in
/// sync, down to the last one. Mirrors synchronize automatically unless `ha-sync-mode` is `manual`. Unlike in RabbitMQ,
/// synchronization does not block the queue. A replica that may lack confirmed messages is elected only if a key is set
/// to `always`: with `ha-promote-on-failure` if no complete replica has returned in time, and with
/// `ha-promote-on-shutdown` after a planned shutdown of the leader's node.
///
/// # Errors
/// A key is unknown, or a value is invalid.
pub(super) fn compile(definition: &Definition) -> Result<PolicySettings, PolicyError> {
    let mut meaning = PolicySettings::default();
    let limits = &mut meaning.limits;
    let mut leaders = None;
    let mut members = None;
    let (mut message_groups, mut group_key, mut partitions) = (None, None, None);
    let (mut archive, mut local_bytes) = (false, None);
    let mut unclean_after = None;
    let mut unclean_after_stop = None;
    let mut synchronization = Synchronization::default();
    let linked = ["federation-upstream", "federation-upstream-set", "federation-upstream-pattern"];
    let mut linked = linked.iter().filter(|key| definition.contains_key(**key));
    if let (Some(first), Some(second)) = (linked.next(), linked.next()) {
        return Err(invalid_key(second, &format!("cannot be combined with {first}")));
    }
    for (key, value) in definition {
        match key.as_str() {
            unknown if !definition_keys().any(|(known, _)| known == unknown) => {
                return Err(invalid_key(key, "is not recognised: there is no such policy key"));
            }
            "ha-sync-mode" => {
                one_of(key, value, &["automatic", "manual"])?;
                if is_text(value, "manual") {
                    synchronization = Synchronization::Manual;
                }
            }
            "ha-promote-on-shutdown" => {
                one_of(key, value, &["when-synced", "always"])?;
                unclean_after_stop = is_text(value, "always").then_some(0);
            }
            "ha-promote-on-failure" => {
                one_of(key, value, &["when-synced", "always"])?;
                unclean_after = is_text(value, "always").then_some(UNCLEAN_AFTER);
            }
            "queue-master-locator" | "queue-leader-locator" => {
                one_of(key, value, &["client-local", "balanced", "least-leaders", "min-masters", "random"])?;
                leaders = Some(if is_text(value, "client-local") { Leaders::ClientLocal } else { Leaders::Balanced });
            }
            size if GROUP_SIZES.contains(&size) => {
                let count = u32::try_from(number(key, value)?).unwrap_or(u32::MAX);
                members = members.max(Some(count.max(1)));
            }
            "message-ttl" => limits.message_ttl = Some(number(key, value)?),
            "expires" => limits.expires = Some(number(key, value)?.max(1)),
            "max-length" => limits.max_length = Some(number(key, value)?),
            "max-length-bytes" => limits.max_length_bytes = Some(number(key, value)?),
            // A negative limit means none, which is the default here.
            "delivery-limit" if matches!(value, Setting::Number(..0)) => {}
            "delivery-limit" => {
                limits.delivery_limit = Some(u32::try_from(number(key, value)?).unwrap_or(u32::MAX));
            }
            "overflow" => {
                let known = [Overflow::DropHead, Overflow::RejectPublish, Overflow::RejectPublishDlx];
                one_of(key, value, &known.map(Overflow::as_str))?;
                limits.overflow = known.into_iter().find(|overflow| is_text(value, overflow.as_str()));
            }
            "dead-letter-exchange" => limits.dead_letter_exchange = Some(text(key, value)?),
            "dead-letter-routing-key" => limits.dead_letter_routing_key = Some(text(key, value)?),
            "dead-letter-strategy" => {
                one_of(key, value, &["at-most-once", "at-least-once"])?;
                meaning.keeps_dead_letters = is_text(value, "at-least-once");
            }
            "consumer-timeout" => meaning.consumer_timeout = Some(number(key, value)?),
            "consumer-disconnected-timeout" => meaning.disconnected_timeout = Some(number(key, value)?),
            "delayed-retry-type" => {
                one_of(key, value, &RetryType::ALL.map(RetryType::as_str))?;
                meaning.delayed_retry.kind = RetryType::ALL.into_iter().find(|kind| is_text(value, kind.as_str()));
            }
            "delayed-retry-min" => meaning.delayed_retry.min = Some(number(key, value)?),
            "delayed-retry-max" => meaning.delayed_retry.max = Some(number(key, value)?),
            "delayed-retry-multiplier" => meaning.delayed_retry.multiplier = Some(number(key, value)?),
            "trace" => meaning.trace = flag(key, value)?,
            "message-groups" => message_groups = Some(flag(key, value)?),
            "message-group-key" => group_key = Some(text(key, value)?),
            "partitions" => partitions = Some(number(key, value)?.cast_signed()),
            "archive" => archive = flag(key, value)?,
            "local-bytes" => local_bytes = Some(size(key, value)?),
            "alternate-exchange" => meaning.alternate_exchange = Some(text(key, value)?),
            "max-age" => {
                let age = measure::age(&text(key, value)?);
                let expected =
                    || invalid_key(key, &format!("is {value}, expected a number and Y, M, D, h, m or s: \"7D\""));
                meaning.max_age = Some(age.ok_or_else(expected)?);
            }
            "federation-upstream" => meaning.link = Some(Link::Upstream(text(key, value)?)),
            "federation-upstream-set" => meaning.link = Some(Link::UpstreamSet(text(key, value)?)),
            "federation-upstream-pattern" => meaning.link = Some(Link::UpstreamPattern(text(key, value)?)),
            // `ha-mode` and `ha-params` are read below; the remaining keys have no effect.
            _ => {}
        }
    }
    let replicas = match (definition.get("ha-mode"), definition.get("ha-params")) {
        (None, None) => None,
        (None, Some(_)) => return Err(invalid_key("ha-params", "requires ha-mode")),
        (Some(mode), params) => Some(replicas(mode, params)?),
    };
    let takeovers = unclean_after.is_some() || unclean_after_stop.is_some();
    let manual = synchronization == Synchronization::Manual;
    let is_placed = replicas.is_some() || members.is_some() || leaders.is_some();
    meaning.mode = (is_placed || takeovers || manual).then(|| {
        let (replicas, min_in_sync) = match replicas {
            Some(replicas) => (replicas, MinInSync::Count(1)),
            None => (members.map_or_else(Replicas::default, Replicas::Count), MinInSync::default()),
        };
        let leaders = leaders.unwrap_or_default();
        let durability = Durability::Fsync;
        Mode::Mirror(Mirror {
            replicas,
            min_in_sync,
            durability,
            leaders,
            synchronization,
            unclean_after,
            unclean_after_stop,
        })
    });
    if meaning.delayed_retry.multiplier == Some(0) {
        return Err(invalid_key("delayed-retry-multiplier", "is 0, expected at least 1"));
    }
    meaning.distribution = Distribution::new(message_groups, group_key.as_deref(), partitions)
        .map_err(|(key, problem)| invalid_key(key, &problem))?;
    meaning.archiving = Archiving::new(archive, local_bytes).map_err(|(key, problem)| invalid_key(key, problem))?;
    Ok(meaning)
}

fn replicas(mode: &Setting, params: Option<&Setting>) -> Result<Replicas, PolicyError> {
    let Setting::Text(mode) = mode else {
        return Err(invalid_key("ha-mode", "must be \"all\", \"exactly\" or \"nodes\""));
    };
    match (mode.as_str(), params) {
        ("all", None) => Ok(Replicas::All),
        ("all", Some(_)) => Err(invalid_key("ha-params", "has no meaning with ha-mode \"all\"")),
        ("exactly", Some(Setting::Number(n))) if *n > 0 => Ok(Replicas::Count(u32::try_from(*n).unwrap_or(u32::MAX))),
        ("exactly", _) => Err(invalid_key("ha-params", "must be a number above 0 with ha-mode \"exactly\"")),
        // RabbitMQ's node names look like `rabbit@host`, and ours may, too.
        ("nodes", Some(Setting::List(names))) if !names.is_empty() => Ok(Replicas::Nodes(names.clone())),
        ("nodes", _) => Err(invalid_key("ha-params", "must be a list of node names with ha-mode \"nodes\"")),
        _ => Err(invalid_key("ha-mode", "must be \"all\", \"exactly\" or \"nodes\"")),
    }
}

fn is_text(value: &Setting, text: &str) -> bool {
    matches!(value, Setting::Text(value) if value == text)
}

fn one_of(key: &str, value: &Setting, known: &[&str]) -> Result<(), PolicyError> {
    if matches!(value, Setting::Text(text) if known.contains(&text.as_str())) {
        return Ok(());
    }
    let known: Vec<String> = known.iter().map(|name| format!("{name:?}")).collect();
    Err(invalid_key(key, &format!("is {value}, expected {}", known.join(" or "))))
}

fn flag(key: &str, value: &Setting) -> Result<bool, PolicyError> {
    match value {
        Setting::Flag(flag) => Ok(*flag),
        _ => Err(invalid_key(key, &format!("is {value}, expected true or false"))),
    }
}

fn number(key: &str, value: &Setting) -> Result<u64, PolicyError> {
    match value {
        Setting::Number(n) => u64::try_from(*n).ok(),
        _ => None,
    }
    .ok_or_else(|| invalid_key(key, &format!("is {value}, expected a non-negative number")))
}

fn size(key: &str, value: &Setting) -> Result<u64, PolicyError> {
    match value {
        Setting::Text(text) => measure::bytes(text),
        _ => number(key, value).ok(),
    }
    .ok_or_else(|| invalid_key(key, &format!("is {value}, expected a number of bytes or a size such as \"1GB\"")))
}

fn text(key: &str, value: &Setting) -> Result<String, PolicyError> {
    match value {
        Setting::Text(text) => Ok(text.clone()),
        _ => Err(invalid_key(key, &format!("is {value}, expected a string"))),
    }
}

fn invalid_key(key: &str, problem: &str) -> PolicyError {
    PolicyError::Definition { key: key.to_owned(), problem: problem.to_owned() }
}
