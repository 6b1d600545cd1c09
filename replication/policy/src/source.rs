//! A policy as written in the policy file.

use serde::Deserialize;
use warren_types::Durability;

use super::counts::{MinInSyncSource, ReplicasSource};
use super::definition::Definition;
use super::limits::{ByteSize, LimitsSource, Millis};
use super::link::RemoteSource;
use super::prepared::PreparedSource;
use super::sites::MultiActiveSource;
use super::{ApplyTo, Matching, SlowReplicas, Synchronization};

/// One `[[policy]]` table, with the key names of the file.
#[derive(Debug, Default, Deserialize)]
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
    /// `warren` (default) or `rabbitmq`.
    #[serde(default)]
    pub matching: Matching,
    /// `mirror`, `primary-backup`, `remote` or `multi-active`. Without a mode, the policy does not affect the placement
    /// of queues.
    #[serde(default)]
    pub mode: Option<ModeSource>,
    /// Settings of mode `mirror`.
    #[serde(default)]
    pub mirror: Option<MirrorSource>,
    /// Settings of mode `primary-backup`.
    #[serde(default)]
    pub primary_backup: Option<PrimaryBackupSource>,
    /// The length and time limits of queues.
    #[serde(default)]
    pub limits: Option<LimitsSource>,
    /// RabbitMQ's keys, instead of a mode and limits.
    #[serde(default)]
    pub definition: Option<Definition>,
    /// Whether this is an operator policy, which caps limits and sets a minimum of replicas.
    #[serde(default)]
    pub operator: bool,
    /// Settings of mode `remote`. `mirror` may be set too, for the placement of queues.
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
    /// Makes the policy's queues hold prepared messages.
    #[serde(default)]
    pub prepared: Option<PreparedSource>,
    /// Whether the messages of a group are delivered one at a time, in publish order.
    #[serde(default)]
    pub message_groups: Option<bool>,
    /// `routing-key` or `header:NAME`.
    #[serde(default)]
    pub message_group_key: Option<String>,
    /// The number of partitions of each queue.
    #[serde(default)]
    pub partitions: Option<i64>,
    /// Whether the queues are archived in the bucket.
    #[serde(default)]
    pub archive: bool,
    /// How much of each archived queue stays on local disks.
    #[serde(default)]
    pub local_bytes: Option<ByteSize>,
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
    /// Whether any replica may lead if no complete replica returns.
    #[serde(default)]
    pub unclean: bool,
    /// How long to wait for a complete replica.
    #[serde(default)]
    pub unclean_after: Option<Millis>,
    /// `when-synced` or `always`. If it is missing, a planned stop is treated like a failure.
    #[serde(default)]
    pub promote_on_shutdown: Option<PromoteSource>,
    /// `automatic` (default) or `manual`.
    #[serde(default)]
    pub synchronization: SynchronizationSource,
    /// `bypass` (default), `bypass-all` or `wait`.
    #[serde(default)]
    pub slow_replicas: SlowReplicas,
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
    /// Whether any replica may lead if no complete replica returns.
    #[serde(default)]
    pub unclean: bool,
    /// How long to wait for a complete replica.
    #[serde(default)]
    pub unclean_after: Option<Millis>,
    /// `when-synced` or `always`. If it is missing, a planned stop is treated like a failure.
    #[serde(default)]
    pub promote_on_shutdown: Option<PromoteSource>,
    /// `automatic` (default) or `manual`.
    #[serde(default)]
    pub synchronization: SynchronizationSource,
    /// `bypass` (default), `bypass-all` or `wait`.
    #[serde(default)]
    pub slow_replicas: SlowReplicas,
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

/// `max-lag = { messages, bytes, time }`. Omitted bounds are unlimited.
#[derive(Clone, Copy, Debug, Deserialize)]
#[serde(rename_all = "kebab-case", deny_unknown_fields)]
pub struct LagSource {
    /// Number of messages.
    #[serde(default)]
    pub messages: Option<u64>,
    /// Bytes of log.
    #[serde(default)]
    pub bytes: Option<ByteSize>,
    /// How long a backup may lag behind what is confirmed.
    #[serde(default)]
    pub time: Option<Millis>,
}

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
    /// Replicas are rebuilt immediately.
    #[default]
    Automatic,
    /// An operator starts rebuilds.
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
    /// A confirm waits until the replicas have received the message. They sync it later.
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
    /// Any replica may lead, immediately.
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
