//! Validates a parsed policy. Errors name the key, so that the caller can point at its line.

use std::collections::BTreeSet;

use warren_types::Lag;

use super::definition::{self, Definition, PolicySettings};
use super::distribution::Distribution;
use super::limits::{Limits, LimitsSource, Millis};
use super::link::{Link, RemoteSource};
use super::matching::typed_keys;
use super::prepared::{self, Prepared, PreparedSource};
use super::sites::{MultiActiveSource, Scope, Sites};
use super::source::{
    ApplyToSource, ClientsSource, FailBackSource, LagSource, LeadersSource, MirrorSource, ModeSource, PolicySource,
    PrimaryBackupSource, PromoteSource, ReplicationSource, UNCLEAN_AFTER,
};
use super::{
    Archiving, Clients, FailBack, Leaders, MinInSync, Mirror, Mode, Policy, PrimaryBackup, Replicas, SlowReplicas,
};

/// The default of `max-lag`, which bounds the data lost in a failure of the primary.
const MAX_LAG: Lag = Lag { messages: 10_000, bytes: 64 << 20, micros: 2_000_000 };

/// A validation error in a policy.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
pub enum PolicyError {
    /// An error in a key of the `definition`.
    #[error("`{key}` {problem}")]
    Definition {
        /// The key, as RabbitMQ names it.
        key: String,
        /// A description of the problem.
        problem: String,
    },
    /// An invalid setting.
    #[error("`{key}`: {problem}")]
    Invalid {
        /// The key.
        key: &'static str,
        /// A description of the problem.
        problem: String,
    },
}

impl PolicyError {
    /// The path of the key that the error is about, outer tables first.
    #[must_use]
    pub fn path(&self) -> Vec<&str> {
        match self {
            Self::Definition { key, .. } => vec!["definition", key],
            Self::Invalid { key, .. } => key.split('.').collect(),
        }
    }
}

impl TryFrom<PolicySource> for Policy {
    type Error = PolicyError;

    fn try_from(source: PolicySource) -> Result<Self, PolicyError> {
        let invalid = |key, problem: &str| Err(PolicyError::Invalid { key, problem: problem.to_owned() });
        if source.name.is_empty() {
            return invalid("name", "must not be empty");
        }
        let own = source.mode.is_some() || source.limits.is_some() || source.alternate_exchange.is_some();
        let own = own || source.trace || source.prepared.is_some();
        let distribution =
            Distribution::new(source.message_groups, source.message_group_key.as_deref(), source.partitions)
                .map_err(|(key, problem)| PolicyError::Invalid { key, problem })?;
        let has_definition = source.definition.is_some();
        let has_limits = source.limits.is_some();
        let archiving = Archiving::new(source.archive, source.local_bytes.map(|size| size.0))
            .map_err(|(key, problem)| PolicyError::Invalid { key, problem: problem.to_owned() })?;
        let outer_key = distribution.listed().next().map(|(key, _)| key).or(archiving.map(|_| "archive"));
        if let Some(key) = outer_key.filter(|_| has_definition) {
            return invalid(key, "cannot be combined with `definition`: move the key into the definition");
        }
        let is_definition_empty = source.definition.as_ref().is_none_or(Definition::is_empty);
        let written_keys = source.definition.as_ref().map(|definition| typed_keys(definition.keys()));
        let slow_replicas = [
            source.mirror.as_ref().map(|it| it.slow_replicas),
            source.primary_backup.as_ref().map(|it| it.slow_replicas),
        ];
        let slow_replicas = slow_replicas.into_iter().flatten().next().unwrap_or_default();
        if slow_replicas != SlowReplicas::default() && source.operator {
            return invalid("mirror.slow-replicas", "cannot be set by an operator policy");
        }
        let meaning = match source.definition {
            Some(_) if own => {
                return invalid(
                    "definition",
                    "cannot be combined with `mode`, `limits`, `trace`, `prepared` or `alternate-exchange`",
                );
            }
            Some(definition) => definition::compile(&definition)?,
            None => {
                let link = match sites(source.mode, source.multi_active, source.apply_to)? {
                    Some(_) if source.remote.is_some() => {
                        return invalid("mode", "\"multi-active\" cannot be combined with `remote`");
                    }
                    Some(sites) if sites.scope == Scope::Exchange && source.mirror.is_some() => {
                        return invalid("mirror", "applies to queues, but the scope is \"exchange\"");
                    }
                    Some(sites) => Some(Link::Sites(sites)),
                    None => link(source.mode, source.remote)?,
                };
                // A link does not affect the placement of queues, so `mirror` can be set as well.
                let local = source.mirror.is_some().then_some(ModeSource::Mirror);
                let name = if link.is_some() { local } else { source.mode };
                let limits = source.limits.unwrap_or_default();
                let prepared = prepared(source.prepared, source.apply_to, &limits)?;
                // The broker's internal consumer holds undecided messages without a time limit.
                let unlimited = prepared.as_ref().map(|_| 0);
                let delayed_retry = limits.delayed_retry();
                if delayed_retry.multiplier == Some(0) {
                    return invalid("limits.delayed-retry-multiplier", "must be at least 1");
                }
                if limits.expires.is_some_and(|expires| expires.0 == 0) {
                    return invalid("limits.expires", "must be at least 1 ms; without the key, queues never expire");
                }
                PolicySettings {
                    mode: mode(name, source.mirror, source.primary_backup)?,
                    link,
                    alternate_exchange: source.alternate_exchange,
                    max_age: limits.max_age.map(|age| age.0),
                    consumer_timeout: limits.consumer_timeout.map(|timeout| timeout.0).or(unlimited),
                    disconnected_timeout: limits.consumer_disconnected_timeout.map(|timeout| timeout.0),
                    trace: source.trace,
                    prepared,
                    delayed_retry,
                    distribution,
                    archiving,
                    keeps_dead_letters: limits.keeps_dead_letters(),
                    limits: limits.into(),
                }
            }
        };
        meaning.distribution.check(&meaning, source.apply_to.into()).map_err(
            |(key, problem)| match has_definition {
                true => PolicyError::Definition { key: key.to_owned(), problem },
                false => PolicyError::Invalid { key, problem },
            },
        )?;
        if meaning.archiving.is_some() && matches!(source.apply_to, ApplyToSource::Exchanges) {
            return invalid("apply-to", "`archive` is for queues and streams: expected apply-to = \"queues\"");
        }
        let mode = meaning.mode.clone().filter(|mode| !matches!(mode, Mode::Mirror(_)));
        if source.operator
            && (PolicySettings { limits: Limits::default(), mode, ..meaning.clone() }) != PolicySettings::default()
        {
            return invalid("operator", "an operator policy can only set limits and mirroring");
        }
        // Limits with their default values still override a policy of lower priority.
        if is_definition_empty && !has_limits && meaning == PolicySettings::default() {
            return invalid("mode", "is missing: a policy needs a `mode`, `limits`, or a `definition`");
        }
        let is_single =
            matches!(&meaning.mode, Some(Mode::Mirror(mirror)) if mirror.min_in_sync == MinInSync::Count(1));
        let mut policy = Self {
            matching: source.matching,
            typed_keys: BTreeSet::new(),
            allows_single_copy: is_single && !has_definition && !source.operator,
            slow_replicas,
            name: source.name,
            vhost: source.vhost,
            pattern: source.pattern,
            priority: source.priority,
            apply_to: source.apply_to.into(),
            mode: meaning.mode,
            limits: meaning.limits,
            link: meaning.link,
            operator: source.operator,
            alternate_exchange: meaning.alternate_exchange,
            max_age: meaning.max_age,
            consumer_timeout: meaning.consumer_timeout,
            disconnected_timeout: meaning.disconnected_timeout,
            trace: meaning.trace,
            prepared: meaning.prepared,
            delayed_retry: meaning.delayed_retry,
            keeps_dead_letters: meaning.keeps_dead_letters,
            distribution: meaning.distribution,
            archiving: meaning.archiving,
        };
        policy.typed_keys = written_keys.unwrap_or_else(|| typed_keys(policy.evident_definition().keys()));
        Ok(policy)
    }
}

fn prepared(
    settings: Option<PreparedSource>,
    apply_to: ApplyToSource,
    limits: &LimitsSource,
) -> Result<Option<Prepared>, PolicyError> {
    let Some(settings) = settings else { return Ok(None) };
    if matches!(apply_to, ApplyToSource::Exchanges | ApplyToSource::Streams) {
        let problem = "`prepared` is for queues: expected apply-to = \"queues\"".to_owned();
        return Err(PolicyError::Invalid { key: "apply-to", problem });
    }
    prepared::check_limits(limits)?;
    Prepared::try_from(settings).map(Some)
}

fn sites(
    mode: Option<ModeSource>,
    settings: Option<MultiActiveSource>,
    apply_to: ApplyToSource,
) -> Result<Option<Sites>, PolicyError> {
    let invalid = |key, problem: &str| Err(PolicyError::Invalid { key, problem: problem.to_owned() });
    match (mode, settings) {
        (Some(ModeSource::MultiActive), Some(settings)) => {
            let sites = Sites::try_from(settings)?;
            match (sites.scope, apply_to) {
                (Scope::Exchange, ApplyToSource::Exchanges) | (Scope::Queue, ApplyToSource::Queues) => Ok(Some(sites)),
                (Scope::Exchange, _) => {
                    invalid("apply-to", "scope \"exchange\" is for exchanges: expected apply-to = \"exchanges\"")
                }
                (Scope::Queue, _) => {
                    invalid("apply-to", "scope \"queue\" is for queues: expected apply-to = \"queues\"")
                }
            }
        }
        (Some(ModeSource::MultiActive), None) => invalid("multi-active", "is missing: it lists the other sites"),
        (_, Some(_)) => invalid("multi-active", "requires mode = \"multi-active\""),
        (_, None) => Ok(None),
    }
}

fn link(mode: Option<ModeSource>, remote: Option<RemoteSource>) -> Result<Option<Link>, PolicyError> {
    let invalid = |problem: &str| Err(PolicyError::Invalid { key: "remote", problem: problem.to_owned() });
    match (mode, remote) {
        (Some(ModeSource::Remote), Some(remote)) => Link::try_from(remote).map(Some),
        (Some(ModeSource::Remote), None) => invalid("is missing: it selects the upstream or shovel"),
        (_, Some(_)) => invalid("requires mode = \"remote\""),
        (_, None) => Ok(None),
    }
}

fn mode(
    name: Option<ModeSource>,
    mirror: Option<MirrorSource>,
    primary_backup: Option<PrimaryBackupSource>,
) -> Result<Option<Mode>, PolicyError> {
    let invalid = |key, problem: &str| Err(PolicyError::Invalid { key, problem: problem.to_owned() });
    if mirror.is_some() && name != Some(ModeSource::Mirror) {
        return invalid("mirror", "requires mode = \"mirror\"");
    }
    if primary_backup.is_some() && name != Some(ModeSource::PrimaryBackup) {
        return invalid("primary-backup", "requires mode = \"primary-backup\"");
    }
    match name {
        // Links are parsed elsewhere, and do not affect the placement of queues.
        None | Some(ModeSource::Remote | ModeSource::MultiActive) => Ok(None),
        Some(ModeSource::Mirror) => {
            let mirror = mirror.unwrap_or_default();
            let unclean_after = unclean("mirror.unclean-after", mirror.unclean, mirror.unclean_after)?;
            let mirror = Mirror {
                replicas: mirror.replicas.map_or_else(Replicas::default, |given| given.0),
                min_in_sync: mirror.min_in_sync.map_or_else(MinInSync::default, |given| given.0),
                durability: mirror.durability.into(),
                leaders: match mirror.leaders {
                    None | Some(LeadersSource::Balanced) => Leaders::Balanced,
                    Some(LeadersSource::ClientLocal) => Leaders::ClientLocal,
                    Some(LeadersSource::First) => Leaders::First,
                },
                unclean_after,
                unclean_after_stop: after_stop(mirror.promote_on_shutdown, unclean_after),
                synchronization: mirror.synchronization.into(),
            };
            check(&mirror)?;
            Ok(Some(Mode::Mirror(mirror)))
        }
        Some(ModeSource::PrimaryBackup) => {
            let Some(given) = primary_backup else {
                return invalid("primary-backup", "is missing: it lists the nodes, preferred primary first");
            };
            let max_lag = max_lag(given.replication, given.max_lag)?;
            let unclean_after = unclean("primary-backup.unclean-after", given.unclean, given.unclean_after)?;
            let settings = PrimaryBackup {
                nodes: given.nodes,
                min_in_sync: given.min_in_sync.map_or(MinInSync::Count(1), |given| given.0),
                durability: given.durability.into(),
                fail_back: match given.fail_back {
                    FailBackSource::Manual => FailBack::Manual,
                    FailBackSource::Auto => FailBack::Auto,
                },
                clients: match given.clients {
                    ClientsSource::Primary => Clients::Primary,
                    ClientsSource::Any => Clients::Any,
                },
                max_lag,
                unclean_after,
                unclean_after_stop: after_stop(given.promote_on_shutdown, unclean_after),
                synchronization: given.synchronization.into(),
            };
            if max_lag.is_some() && given.promote_on_shutdown == Some(PromoteSource::WhenSynced) {
                return invalid(
                    "primary-backup.promote-on-shutdown",
                    "\"when-synced\" cannot be combined with replication = \"async\", where a lagging backup \
                     takes over",
                );
            }
            if max_lag.is_some() && settings.min_in_sync != MinInSync::Count(1) {
                return invalid(
                    "primary-backup.min-in-sync",
                    "has no meaning with replication = \"async\": only the primary is in sync",
                );
            }
            check_nodes("primary-backup.nodes", &settings.nodes)?;
            check_minimum(
                "primary-backup.min-in-sync",
                settings.min_in_sync,
                u32::try_from(settings.nodes.len()).ok(),
            )?;
            Ok(Some(Mode::PrimaryBackup(settings)))
        }
    }
}

fn max_lag(replication: ReplicationSource, given: Option<LagSource>) -> Result<Option<Lag>, PolicyError> {
    let invalid = |problem: &str| Err(PolicyError::Invalid { key: "primary-backup.max-lag", problem: problem.into() });
    match (replication, given) {
        (ReplicationSource::Sync, None) => Ok(None),
        (ReplicationSource::Sync, Some(_)) => invalid("requires replication = \"async\""),
        (ReplicationSource::Async, None) => Ok(Some(MAX_LAG)),
        (ReplicationSource::Async, Some(LagSource { messages: None, bytes: None, time: None })) => {
            invalid("sets no limit: expected `messages`, `bytes` or `time`")
        }
        (ReplicationSource::Async, Some(given)) => Ok(Some(Lag {
            messages: given.messages.unwrap_or(u64::MAX),
            bytes: given.bytes.map_or(u64::MAX, |bytes| bytes.0),
            micros: given.time.map_or(u64::MAX, |time| time.0.saturating_mul(1_000)),
        })),
    }
}

fn unclean(key: &'static str, unclean: bool, after: Option<Millis>) -> Result<Option<u64>, PolicyError> {
    match (unclean, after) {
        (true, after) => Ok(Some(after.map_or(UNCLEAN_AFTER, |after| after.0))),
        (false, None) => Ok(None),
        (false, Some(_)) => Err(PolicyError::Invalid { key, problem: "requires unclean = true".into() }),
    }
}

/// How long after a planned stop of the leader's node any replica may lead; `None`: never.
fn after_stop(promote: Option<PromoteSource>, unclean_after: Option<u64>) -> Option<u64> {
    match promote {
        Some(PromoteSource::Always) => Some(0),
        Some(PromoteSource::WhenSynced) => None,
        None => unclean_after,
    }
}

fn check(mirror: &Mirror) -> Result<(), PolicyError> {
    let invalid = |key, problem: String| Err(PolicyError::Invalid { key, problem });
    let maximum = match &mirror.replicas {
        Replicas::Count(0) => return invalid("mirror.replicas", "must be at least 1".into()),
        Replicas::Count(n) => Some(*n),
        Replicas::All => None,
        Replicas::Nodes(names) => {
            check_nodes("mirror.replicas", names)?;
            u32::try_from(names.len()).ok()
        }
    };
    if mirror.leaders == Leaders::First && !matches!(mirror.replicas, Replicas::Nodes(_)) {
        return invalid("mirror.leaders", "\"first\" requires `replicas` to be a list of node names".into());
    }
    check_minimum("mirror.min-in-sync", mirror.min_in_sync, maximum)
}

fn check_nodes(key: &'static str, names: &[String]) -> Result<(), PolicyError> {
    let invalid = |problem: String| Err(PolicyError::Invalid { key, problem });
    if names.is_empty() {
        return invalid("must list at least one node".into());
    }
    match names.iter().enumerate().find(|(i, name)| names[..*i].contains(name)) {
        Some((_, twice)) => invalid(format!("lists '{twice}' twice")),
        None => Ok(()),
    }
}

fn check_minimum(key: &'static str, minimum: MinInSync, maximum: Option<u32>) -> Result<(), PolicyError> {
    let invalid = |problem: String| Err(PolicyError::Invalid { key, problem });
    match (minimum, maximum) {
        (MinInSync::Count(0), _) => invalid("must be at least 1".into()),
        (MinInSync::Count(min), Some(maximum)) if min > maximum => {
            invalid(format!("{min} exceeds the number of replicas, {maximum}"))
        }
        _ => Ok(()),
    }
}
