//! Translates RabbitMQ's policy keys (`definition = { "ha-mode" = "exactly", … }`) into Warren's modes and limits, so
//! that existing policies work unchanged.

use std::collections::BTreeMap;
use std::fmt;

use serde::{Deserialize, Serialize};
use warren_types::Durability;

use super::distribution::Distribution;
use super::keys::policy_key;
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

impl Setting {
    fn is(&self, word: &str) -> bool {
        matches!(self, Self::Text(text) if text == word)
    }

    fn text(&self) -> Option<String> {
        if let Self::Text(text) = self { Some(text.clone()) } else { None }
    }

    /// The value, if it is a non-negative number.
    fn number(&self) -> Option<u64> {
        if let Self::Number(number) = self { u64::try_from(*number).ok() } else { None }
    }

    /// Like [`Self::number`], for a count that never reaches `u32::MAX`.
    fn count(&self) -> Option<u32> {
        self.number().map(|number| u32::try_from(number).unwrap_or(u32::MAX))
    }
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

/// Keys for the number of members of a queue that is replicated because of its type.
const GROUP_SIZES: &[&str] = &["initial-cluster-size", "quorum-initial-group-size", "target-group-size"];

/// The keys of a definition that have no effect in Warren, each with the reason.
pub fn idle(definition: &Definition) -> impl Iterator<Item = (&str, &'static str)> {
    definition.keys().filter_map(|key| {
        let reason = policy_key(key)?.ignored_because;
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
    let mut message_groups = None;
    let mut group_key = None;
    let mut partitions = None;
    let mut archive = false;
    let mut local_bytes = None;
    let mut unclean_after = None;
    let mut unclean_after_stop = None;
    let mut synchronization = Synchronization::default();
    let linked = ["federation-upstream", "federation-upstream-set", "federation-upstream-pattern"];
    let mut linked = linked.iter().filter(|key| definition.contains_key(**key));
    if let (Some(first), Some(second)) = (linked.next(), linked.next()) {
        return Err(invalid_key(second, &format!("cannot be combined with {first}")));
    }
    for (key, value) in definition {
        check(key, value)?;
        match key.as_str() {
            "ha-sync-mode" if value.is("manual") => synchronization = Synchronization::Manual,
            "ha-promote-on-shutdown" => unclean_after_stop = value.is("always").then_some(0),
            "ha-promote-on-failure" => unclean_after = value.is("always").then_some(UNCLEAN_AFTER),
            "queue-master-locator" | "queue-leader-locator" => {
                leaders = Some(if value.is("client-local") { Leaders::ClientLocal } else { Leaders::Balanced });
            }
            size if GROUP_SIZES.contains(&size) => members = members.max(value.count().map(|count| count.max(1))),
            "message-ttl" => limits.message_ttl = value.number(),
            "expires" => limits.expires = value.number(),
            "max-length" => limits.max_length = value.number(),
            "max-length-bytes" => limits.max_length_bytes = value.number(),
            // A negative limit means none, which is the default here.
            "delivery-limit" => limits.delivery_limit = value.count(),
            "overflow" => limits.overflow = value.text().as_deref().and_then(Overflow::parse),
            "dead-letter-exchange" => limits.dead_letter_exchange = value.text(),
            "dead-letter-routing-key" => limits.dead_letter_routing_key = value.text(),
            "dead-letter-strategy" => meaning.keeps_dead_letters = value.is("at-least-once"),
            "consumer-timeout" => meaning.consumer_timeout = value.number(),
            "consumer-disconnected-timeout" => meaning.disconnected_timeout = value.number(),
            "delayed-retry-type" => {
                meaning.delayed_retry.kind = RetryType::ALL.into_iter().find(|kind| value.is(kind.as_str()));
            }
            "delayed-retry-min" => meaning.delayed_retry.min = value.number(),
            "delayed-retry-max" => meaning.delayed_retry.max = value.number(),
            "delayed-retry-multiplier" => meaning.delayed_retry.multiplier = value.number(),
            "trace" => meaning.trace = *value == Setting::Flag(true),
            "message-groups" => message_groups = Some(*value == Setting::Flag(true)),
            "message-group-key" => group_key = value.text(),
            "partitions" => match value {
                Setting::Number(count) => partitions = Some(*count),
                _ => return Err(invalid_key(key, &format!("is {value}, expected a number"))),
            },
            "archive" => archive = *value == Setting::Flag(true),
            "local-bytes" => local_bytes = value.number().or_else(|| measure::bytes(&value.text()?)),
            "alternate-exchange" => meaning.alternate_exchange = value.text(),
            "max-age" => meaning.max_age = value.text().as_deref().and_then(measure::age),
            "federation-upstream" => meaning.link = value.text().map(Link::Upstream),
            "federation-upstream-set" => meaning.link = value.text().map(Link::UpstreamSet),
            "federation-upstream-pattern" => meaning.link = value.text().map(Link::UpstreamPattern),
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

/// Checks a key and its value against the table of keys.
fn check(name: &str, value: &Setting) -> Result<(), PolicyError> {
    match policy_key(name).and_then(|key| key.values) {
        None => Err(invalid_key(name, "is not recognised: there is no such policy key")),
        Some(values) if values.accepts(value) => Ok(()),
        Some(values) => Err(invalid_key(name, &format!("is {value}, expected {values}"))),
    }
}

fn invalid_key(key: &str, problem: &str) -> PolicyError {
    PolicyError::Definition { key: key.to_owned(), problem: problem.to_owned() }
}
