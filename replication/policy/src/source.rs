//! A policy as written in the policy file. Errors about unknown keys and about invalid settings
//! name the key, so that whoever reads the file can point at the line.

use serde::Deserialize;
use warren_replication::types::{Durability, Lag};

use super::counts::{MinInSyncSource, ReplicasSource};
use super::definition::{self, Definition, Meaning};
use super::limits::{Limits, LimitsSource, Millis, Octets};
use super::link::{Link, RemoteSource};
use super::prepared::{self, Prepared, PreparedSource};
use super::sites::{MultiActiveSource, Scope, Sites};
use super::{
    ApplyTo, Clients, FailBack, Leaders, MinInSync, Mirror, Mode, Policy, PrimaryBackup, Replicas, Synchronization,
};

/// One `[[policy]]` table, with the key names of the file.
#[derive(Debug, Deserialize)]
#[serde(rename_all = "kebab-case", deny_unknown_fields)]
pub struct PolicySource {
    /// Unique in its vhost.
    pub name: String,
    /// Default `/`.
    #[serde(default = "root")]
    pub vhost: String,
    /// Regular expression.
    pub pattern: String,
    /// Default 0.
    #[serde(default)]
    pub priority: i64,
    /// `all` (default), `exchanges`, `queues`, or queues of one type.
    #[serde(default)]
    pub apply_to: ApplyToSource,
    /// `mirror`, `primary-backup`, `remote` or `multi-active`. Without a mode the policy does not say where
    /// queues live.
    #[serde(default)]
    pub mode: Option<ModeSource>,
    /// Settings of mode `mirror`.
    #[serde(default)]
    pub mirror: Option<MirrorSource>,
    /// Settings of mode `primary-backup`.
    #[serde(default)]
    pub primary_backup: Option<PrimaryBackupSource>,
    /// What queues keep, and for how long.
    #[serde(default)]
    pub limits: Option<LimitsSource>,
    /// RabbitMQ's keys, instead of a mode and limits.
    #[serde(default)]
    pub definition: Option<Definition>,
    /// Whether this is an operator policy, which caps limits and sets a minimum of replicas.
    #[serde(default)]
    pub operator: bool,
    /// Settings of mode `remote`. `mirror` may be set too, and says where queues live.
    #[serde(default)]
    pub remote: Option<RemoteSource>,
    /// Settings of mode `multi-active`.
    #[serde(default)]
    pub multi_active: Option<MultiActiveSource>,
    /// The exchange that gets the messages that an exchange cannot route.
    #[serde(default)]
    pub alternate_exchange: Option<String>,
    /// Whether the path of each message is recorded.
    #[serde(default)]
    pub trace: bool,
    /// Makes its queues ones for prepared messages.
    #[serde(default)]
    pub prepared: Option<PreparedSource>,
}

fn root() -> String {
    "/".to_owned()
}

/// `mode`.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Deserialize)]
#[serde(rename_all = "kebab-case")]
pub enum ModeSource {
    /// Mirrors on any nodes of one cluster.
    Mirror,
    /// One primary, and backups that follow it.
    PrimaryBackup,
    /// Linked with another broker.
    Remote,
    /// Shared by several clusters.
    MultiActive,
}

/// `apply-to`.
#[derive(Clone, Copy, Debug, Default, Deserialize)]
#[serde(rename_all = "kebab-case")]
pub enum ApplyToSource {
    /// Queues and exchanges.
    #[default]
    All,
    /// Queues only.
    Queues,
    /// Exchanges only.
    Exchanges,
    /// Classic queues only, in RabbitMQ's spelling.
    #[serde(rename = "classic_queues", alias = "classic-queues")]
    ClassicQueues,
    /// Quorum queues only.
    #[serde(rename = "quorum_queues", alias = "quorum-queues")]
    QuorumQueues,
    /// Streams only.
    Streams,
}

impl From<ApplyToSource> for ApplyTo {
    fn from(source: ApplyToSource) -> Self {
        match source {
            ApplyToSource::All => Self::All,
            ApplyToSource::Queues => Self::Queues,
            ApplyToSource::Exchanges => Self::Exchanges,
            ApplyToSource::ClassicQueues => Self::ClassicQueues,
            ApplyToSource::QuorumQueues => Self::QuorumQueues,
            ApplyToSource::Streams => Self::Streams,
        }
    }
}

/// `mirror = { … }`.
#[derive(Debug, Default, Deserialize)]
#[serde(rename_all = "kebab-case", deny_unknown_fields)]
pub struct MirrorSource {
    /// A number, `"all"`, or a list of node names.
    #[serde(default)]
    pub replicas: Option<ReplicasSource>,
    /// A number, or `"majority"`.
    #[serde(default)]
    pub min_in_sync: Option<MinInSyncSource>,
    /// `fsync` (default) or `memory`.
    #[serde(default)]
    pub durability: DurabilitySource,
    /// `balanced`, `client-local` or `first`.
    #[serde(default)]
    pub leaders: Option<LeadersSource>,
    /// Whether any replica may lead if no complete one comes back.
    #[serde(default)]
    pub unclean: bool,
    /// How long to wait for a complete one.
    #[serde(default)]
    pub unclean_after: Option<Millis>,
    /// `when-synced` or `always`. If it is missing, a planned stop is treated like a failure.
    #[serde(default)]
    pub promote_on_shutdown: Option<PromoteSource>,
    /// `automatic` (default) or `manual`.
    #[serde(default)]
    pub synchronization: SynchronizationSource,
}

/// `primary-backup = { … }`.
#[derive(Debug, Deserialize)]
#[serde(rename_all = "kebab-case", deny_unknown_fields)]
pub struct PrimaryBackupSource {
    /// The nodes' names, preferred primary first.
    pub nodes: Vec<String>,
    /// A number (default 1), or `"majority"`.
    #[serde(default)]
    pub min_in_sync: Option<MinInSyncSource>,
    /// `fsync` (default) or `memory`.
    #[serde(default)]
    pub durability: DurabilitySource,
    /// `sync` (default) or `async`.
    #[serde(default)]
    pub replication: ReplicationSource,
    /// With `async`: how far a backup may lag.
    #[serde(default)]
    pub max_lag: Option<LagSource>,
    /// Whether any replica may lead if no complete one comes back.
    #[serde(default)]
    pub unclean: bool,
    /// How long to wait for a complete one.
    #[serde(default)]
    pub unclean_after: Option<Millis>,
    /// `when-synced` or `always`. If it is missing, a planned stop is treated like a failure.
    #[serde(default)]
    pub promote_on_shutdown: Option<PromoteSource>,
    /// `automatic` (default) or `manual`.
    #[serde(default)]
    pub synchronization: SynchronizationSource,
    /// `manual` (default) or `auto`.
    #[serde(default)]
    pub fail_back: FailBackSource,
    /// `primary` (default) or `any`.
    #[serde(default)]
    pub clients: ClientsSource,
}

/// `replication`.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Deserialize)]
#[serde(rename_all = "kebab-case")]
pub enum ReplicationSource {
    /// A confirm waits for every in-sync backup.
    #[default]
    Sync,
    /// A confirm waits for the primary. Backups may lag.
    Async,
}

/// `max-lag = { messages, bytes, time }`. What is missing is not limited.
#[derive(Clone, Copy, Debug, Deserialize)]
#[serde(rename_all = "kebab-case", deny_unknown_fields)]
pub struct LagSource {
    /// Number of messages.
    #[serde(default)]
    pub messages: Option<u64>,
    /// Bytes of log.
    #[serde(default)]
    pub bytes: Option<Octets>,
    /// How long a backup may lag behind what is confirmed.
    #[serde(default)]
    pub time: Option<Millis>,
}

/// The default of `max-lag`: the most that a failure of the primary can cost.
const MAX_LAG: Lag = Lag { messages: 10_000, bytes: 64 << 20, micros: 2_000_000 };
/// The default of `unclean-after`, in milliseconds.
pub(super) const UNCLEAN_AFTER: u64 = 10_000;

/// `fail-back`.
#[derive(Clone, Copy, Debug, Default, Deserialize)]
#[serde(rename_all = "kebab-case")]
pub enum FailBackSource {
    /// An operator switches back to the preferred node.
    #[default]
    Manual,
    /// The preferred node becomes the primary again automatically.
    Auto,
}

/// `synchronization`.
#[derive(Clone, Copy, Debug, Default, Deserialize)]
#[serde(rename_all = "kebab-case")]
pub enum SynchronizationSource {
    /// New copies are made at once.
    #[default]
    Automatic,
    /// An operator starts new copies.
    Manual,
}

impl From<SynchronizationSource> for Synchronization {
    fn from(source: SynchronizationSource) -> Self {
        match source {
            SynchronizationSource::Automatic => Self::Automatic,
            SynchronizationSource::Manual => Self::Manual,
        }
    }
}

/// `durability`.
#[derive(Clone, Copy, Debug, Default, Deserialize)]
#[serde(rename_all = "kebab-case")]
pub enum DurabilitySource {
    /// A confirm waits for the disks.
    #[default]
    Fsync,
    /// A confirm waits until the replicas have received the message. The disks follow.
    Memory,
}

impl From<DurabilitySource> for Durability {
    fn from(source: DurabilitySource) -> Self {
        match source {
            DurabilitySource::Fsync => Self::Fsync,
            DurabilitySource::Memory => Self::Memory,
        }
    }
}

/// `promote-on-shutdown`.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Deserialize)]
#[serde(rename_all = "kebab-case")]
pub enum PromoteSource {
    /// Only a complete replica may lead.
    WhenSynced,
    /// Any replica may lead, at once.
    Always,
}

/// `clients`.
#[derive(Clone, Copy, Debug, Default, Deserialize)]
#[serde(rename_all = "kebab-case")]
pub enum ClientsSource {
    /// Clients connect to the primary only.
    #[default]
    Primary,
    /// Clients connect to any node.
    Any,
}

/// `leaders`.
#[derive(Clone, Copy, Debug, Deserialize)]
#[serde(rename_all = "kebab-case")]
pub enum LeadersSource {
    /// The node that leads the fewest queues.
    Balanced,
    /// The node that the client is connected to.
    ClientLocal,
    /// The first live node in the order of the list.
    First,
}

/// What is wrong with a policy that was parsed.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
pub enum PolicyError {
    /// An error in a key of the `definition`.
    #[error("`{key}` {problem}")]
    Definition {
        /// The key, as RabbitMQ names it.
        key: String,
        /// What is wrong.
        problem: String,
    },
    /// An invalid setting.
    #[error("`{key}`: {problem}")]
    Invalid {
        /// The key.
        key: &'static str,
        /// What is wrong.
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
        let says_nothing = source.definition.as_ref().is_none_or(Definition::is_empty);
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
                // A link does not say where queues live, so `mirror` can be set as well.
                let local = source.mirror.is_some().then_some(ModeSource::Mirror);
                let name = if link.is_some() { local } else { source.mode };
                let limits = source.limits.unwrap_or_default();
                let prepared = prepared(source.prepared, source.apply_to, &limits)?;
                // Undecided messages stay with the broker's own client for as long as it takes.
                let patience = prepared.as_ref().map(|_| 0);
                let delayed_retry = limits.delayed_retry();
                if delayed_retry.multiplier == Some(0) {
                    return invalid("limits.delayed-retry-multiplier", "must be at least 1");
                }
                Meaning {
                    mode: mode(name, source.mirror, source.primary_backup)?,
                    link,
                    alternate_exchange: source.alternate_exchange,
                    max_age: limits.max_age.map(|age| age.0),
                    consumer_timeout: limits.consumer_timeout.map(|timeout| timeout.0).or(patience),
                    trace: source.trace,
                    prepared,
                    delayed_retry,
                    keeps_dead_letters: limits.keeps_dead_letters(),
                    limits: limits.into(),
                }
            }
        };
        let mode = meaning.mode.clone().filter(|mode| !matches!(mode, Mode::Mirror(_)));
        if source.operator && (Meaning { limits: Limits::default(), mode, ..meaning.clone() }) != Meaning::default() {
            return invalid("operator", "an operator policy can only set limits and mirroring");
        }
        if says_nothing && meaning == Meaning::default() {
            return invalid("mode", "is missing: a policy needs a `mode`, `limits`, or a `definition`");
        }
        Ok(Self {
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
            trace: meaning.trace,
            prepared: meaning.prepared,
            delayed_retry: meaning.delayed_retry,
            keeps_dead_letters: meaning.keeps_dead_letters,
        })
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
        // Links are read elsewhere, and do not say where queues live.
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
    let most = match &mirror.replicas {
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
    check_minimum("mirror.min-in-sync", mirror.min_in_sync, most)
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

fn check_minimum(key: &'static str, minimum: MinInSync, most: Option<u32>) -> Result<(), PolicyError> {
    let invalid = |problem: String| Err(PolicyError::Invalid { key, problem });
    match (minimum, most) {
        (MinInSync::Count(0), _) => invalid("must be at least 1".into()),
        (MinInSync::Count(min), Some(most)) if min > most => {
            invalid(format!("{min} exceeds the number of replicas, {most}"))
        }
        _ => Ok(()),
    }
}
