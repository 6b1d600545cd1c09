//! The stored form of a policy in the catalog's log and snapshots. That format has no optional fields, and nodes of
//! several versions read it. All settings added after the first version are therefore in an enum variant that the first
//! version cannot decode. A node of that version then waits for its upgrade, and never misreads a policy.

use std::collections::BTreeSet;

use serde::{Deserialize, Serialize};
use warren_types::capability::Capability;

use super::{
    ApplyTo, Archiving, DelayedRetry, Distribution, Limits, Link, Matching, Mode, Policy, Prepared, Sites, SlowReplicas,
};

/// The fields of the first version, in their order.
#[derive(Serialize, Deserialize)]
pub(super) struct Stored {
    name: String,
    vhost: String,
    pattern: String,
    priority: i64,
    apply_to: ApplyTo,
    mode: Option<Mode>,
    limits: Limits,
    link: Option<StoredLink>,
    operator: bool,
}

#[derive(Serialize, Deserialize)]
enum StoredLink {
    Upstream(String),
    UpstreamSet(String),
    Shovel(String),
    Sites(Sites),
    /// Since version 1 of the catalog: any link, and all settings without a field.
    More(Option<Link>, Vec<Further>),
}

/// A setting without a field of its own. New ones must come last.
#[derive(Serialize, Deserialize)]
enum Further {
    AlternateExchange(String),
    MaxAge(u64),
    ConsumerTimeout(u64),
    /// Since version 3 of the catalog.
    Trace,
    /// Since version 3 of the catalog.
    Prepared(Prepared),
    /// Since version 4 of the catalog.
    DelayedRetry(DelayedRetry),
    /// Since version 8 of the catalog.
    KeepsDeadLetters,
    /// Since version 8 of the catalog.
    Distribution(Distribution),
    /// Since version 9 of the catalog.
    AllowsSingleCopy,
    /// Since version 10 of the catalog.
    WaitsForSlowReplicas,
    /// Since version 10 of the catalog.
    DisconnectedTimeout(u64),
    /// Since version 10 of the catalog.
    Archiving(Archiving),
    /// Since version 11 of the catalog.
    MatchesAsRabbitMq,
    /// Since version 11 of the catalog.
    TypedKeys(BTreeSet<String>),
    /// Since version 11 of the catalog.
    BypassesAllSlowReplicas,
}

impl From<Policy> for Stored {
    fn from(policy: Policy) -> Self {
        let further = [
            policy.alternate_exchange.map(Further::AlternateExchange),
            policy.max_age.map(Further::MaxAge),
            policy.consumer_timeout.map(Further::ConsumerTimeout),
            policy.trace.then_some(Further::Trace),
            policy.prepared.map(Further::Prepared),
            (!policy.delayed_retry.is_empty()).then_some(Further::DelayedRetry(policy.delayed_retry)),
            policy.keeps_dead_letters.then_some(Further::KeepsDeadLetters),
            (!policy.distribution.is_empty()).then_some(Further::Distribution(policy.distribution)),
            policy.allows_single_copy.then_some(Further::AllowsSingleCopy),
            (policy.slow_replicas == SlowReplicas::Wait).then_some(Further::WaitsForSlowReplicas),
            (policy.slow_replicas == SlowReplicas::BypassAll).then_some(Further::BypassesAllSlowReplicas),
            policy.disconnected_timeout.map(Further::DisconnectedTimeout),
            policy.archiving.map(Further::Archiving),
            (policy.matching == Matching::RabbitMq).then_some(Further::MatchesAsRabbitMq),
            (!policy.typed_keys.is_empty()).then_some(Further::TypedKeys(policy.typed_keys)),
        ];
        let further: Vec<Further> = further.into_iter().flatten().collect();
        let link = match policy.link {
            link if !further.is_empty() || looks_around(&policy.pattern) => Some(StoredLink::More(link, further)),
            None => None,
            Some(Link::Upstream(name)) => Some(StoredLink::Upstream(name)),
            Some(Link::UpstreamSet(name)) => Some(StoredLink::UpstreamSet(name)),
            Some(Link::Shovel(keys)) => Some(StoredLink::Shovel(keys)),
            Some(Link::Sites(sites)) => Some(StoredLink::Sites(sites)),
            link @ Some(Link::UpstreamPattern(_)) => Some(StoredLink::More(link, further)),
        };
        Self {
            name: policy.name,
            vhost: policy.vhost,
            pattern: policy.pattern,
            priority: policy.priority,
            apply_to: policy.apply_to,
            mode: policy.mode,
            limits: policy.limits,
            link,
            operator: policy.operator,
        }
    }
}

impl From<Stored> for Policy {
    fn from(stored: Stored) -> Self {
        let (link, further) = match stored.link {
            None => (None, Vec::new()),
            Some(StoredLink::Upstream(name)) => (Some(Link::Upstream(name)), Vec::new()),
            Some(StoredLink::UpstreamSet(name)) => (Some(Link::UpstreamSet(name)), Vec::new()),
            Some(StoredLink::Shovel(keys)) => (Some(Link::Shovel(keys)), Vec::new()),
            Some(StoredLink::Sites(sites)) => (Some(Link::Sites(sites)), Vec::new()),
            Some(StoredLink::More(link, further)) => (link, further),
        };
        let mut policy = Self {
            name: stored.name,
            vhost: stored.vhost,
            pattern: stored.pattern,
            priority: stored.priority,
            apply_to: stored.apply_to,
            mode: stored.mode,
            limits: stored.limits,
            link,
            operator: stored.operator,
            ..Self::default()
        };
        for setting in further {
            match setting {
                Further::AlternateExchange(name) => policy.alternate_exchange = Some(name),
                Further::MaxAge(age) => policy.max_age = Some(age),
                Further::ConsumerTimeout(timeout) => policy.consumer_timeout = Some(timeout),
                Further::Trace => policy.trace = true,
                Further::Prepared(prepared) => policy.prepared = Some(prepared),
                Further::DelayedRetry(pauses) => policy.delayed_retry = pauses,
                Further::KeepsDeadLetters => policy.keeps_dead_letters = true,
                Further::AllowsSingleCopy => policy.allows_single_copy = true,
                Further::WaitsForSlowReplicas => policy.slow_replicas = SlowReplicas::Wait,
                Further::BypassesAllSlowReplicas => policy.slow_replicas = SlowReplicas::BypassAll,
                Further::DisconnectedTimeout(timeout) => policy.disconnected_timeout = Some(timeout),
                Further::Distribution(distribution) => policy.distribution = distribution,
                Further::Archiving(archiving) => policy.archiving = Some(archiving),
                Further::MatchesAsRabbitMq => policy.matching = Matching::RabbitMq,
                Further::TypedKeys(keys) => policy.typed_keys = keys,
            }
        }
        policy
    }
}

impl Policy {
    /// The policy without the settings that a catalog of this version accepts but ignores. Refusing
    /// them would reject a working policy file during an upgrade.
    #[must_use]
    pub fn for_version(self, version: u32) -> Self {
        // Under Warren's rule, the keys only serve explanations.
        let has_keys = self.matching == Matching::RabbitMq || Capability::PolicyMatching.is_in(version);
        Self {
            typed_keys: if has_keys { self.typed_keys } else { BTreeSet::new() },
            keeps_dead_letters: self.keeps_dead_letters && Capability::DeadLetterStrategy.is_in(version),
            allows_single_copy: self.allows_single_copy && Capability::QuorumOverrides.is_in(version),
            ..self
        }
    }

    /// The catalog version that a node needs in order to read this policy.
    #[must_use]
    pub fn version(&self) -> u32 {
        let typed = matches!(self.apply_to, ApplyTo::ClassicQueues | ApplyTo::QuorumQueues | ApplyTo::Streams);
        match Stored::from(self.clone()).link {
            _ if self.matching == Matching::RabbitMq || !self.typed_keys.is_empty() => {
                Capability::PolicyMatching.since()
            }
            _ if self.slow_replicas == SlowReplicas::BypassAll => Capability::SpareCopies.since(),
            _ if self.archiving.is_some() => Capability::Archives.since(),
            _ if self.slow_replicas == SlowReplicas::Wait || self.disconnected_timeout.is_some() => 10,
            _ if self.allows_single_copy => 9,
            _ if self.keeps_dead_letters || !self.distribution.is_empty() || self.operator && self.mode.is_some() => 8,
            _ if !self.delayed_retry.is_empty() => 4,
            _ if self.trace || self.prepared.is_some() => 3,
            Some(StoredLink::More(..)) => 1,
            _ => u32::from(typed),
        }
    }
}

/// Whether a regular expression may contain look-around or backreferences. Such an expression cannot be matched in one
/// pass over a name, and the first version cannot compile it.
#[must_use]
pub fn looks_around(pattern: &str) -> bool {
    let groups = ["(?=", "(?!", "(?<=", "(?<!", "(?>", "(?("];
    let refers = || pattern.as_bytes().windows(2).any(|two| two[0] == b'\\' && matches!(two[1], b'1'..=b'9' | b'k'));
    groups.iter().any(|group| pattern.contains(group)) || refers()
}
