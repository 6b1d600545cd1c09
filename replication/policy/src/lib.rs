//! Policies, and their effect on a queue: its placement, the meaning of a confirm, and failover. No other code depends
//! on the name of a policy's mode.
//!
//! A [`Policy`] is an operator's validated configuration. [`Policy::plan`] and [`Plan::unnamed`] derive the [`Plan`]
//! that the catalog stores with each queue. The catalog decides whether a policy's pattern matches a queue's name.

use std::collections::BTreeSet;
use std::fmt;

use serde::{Deserialize, Serialize};
use warren_types::{Durability, Lag};

mod archiving;
mod counts;
mod definition;
mod distribution;
pub mod keys;
mod limits;
mod link;
mod matching;
pub mod measure;
mod plan;
mod prepared;
mod retry;
mod sites;
mod slow_replicas;
mod source;
mod stored;
mod to_definition;
mod validate;

pub use archiving::Archiving;
pub use definition::{Definition, Setting, idle};
pub use distribution::{Distribution, PARTITIONS};
pub use limits::{Limits, Overflow};
pub use link::{Link, RemoteSource};
pub use matching::{Matching, typed_keys};
pub use plan::{Group, Placement, Plan};
pub use prepared::{End, Prepared, PreparedSource};
pub use retry::{DelayedRetry, RetryType};
pub use sites::{Credentials, MultiActiveSource, Scope, Site, Sites};
pub use slow_replicas::SlowReplicas;
pub use source::PolicySource;
pub use stored::looks_around;
pub use validate::PolicyError;
pub use warren_message::GroupKey;

/// A valid `[[policy]]` of the policy file. The default has no name and no settings.
#[derive(Clone, Debug, Default, PartialEq, Eq, Hash, Serialize, Deserialize)]
#[serde(from = "stored::Stored", into = "stored::Stored")]
pub struct Policy {
    /// Its name, unique in its vhost.
    pub name: String,
    /// The vhost that it applies to.
    pub vhost: String,
    /// A regular expression that may match any part of a queue's name.
    pub pattern: String,
    /// The policy with the highest priority wins. Ties go to the first name.
    pub priority: i64,
    /// The resources that it applies to.
    pub apply_to: ApplyTo,
    /// The placement and leadership of queues. With `None`, the defaults apply.
    pub mode: Option<Mode>,
    /// The length and time limits of queues.
    pub limits: Limits,
    /// The links of its queues or exchanges to other brokers or sites.
    pub link: Option<Link>,
    /// Whether this is an operator policy. As in RabbitMQ, an operator policy applies in addition to the regular one:
    /// it caps the limits, and sets a minimum number of replicas.
    pub operator: bool,
    /// The exchange that gets the messages that an exchange cannot route.
    pub alternate_exchange: Option<String>,
    /// How long streams keep messages, in milliseconds.
    pub max_age: Option<u64>,
    /// How long a client may hold a delivery, in milliseconds; 0 means no limit.
    pub consumer_timeout: Option<u64>,
    /// How long the clients of an unreachable node keep the messages of a quorum queue at least, in milliseconds.
    pub disconnected_timeout: Option<u64>,
    /// Whether the path of each message is recorded for tracing.
    pub trace: bool,
    /// Set if its queues are for prepared messages.
    pub prepared: Option<Prepared>,
    /// The delay before returned messages are redelivered.
    pub delayed_retry: DelayedRetry,
    /// `dead-letter-strategy` is `at-least-once`.
    pub keeps_dead_letters: bool,
    /// Whether it sets `mirror.min-in-sync = 1` itself. RabbitMQ's `ha-mode` implies the same value, but only for classic queues.
    pub allows_single_copy: bool,
    /// Whether confirms wait for the replicas on slow nodes (§6.13).
    pub slow_replicas: SlowReplicas,
    /// Message groups and partitions.
    pub distribution: Distribution,
    /// Set if its queues are archived in the bucket.
    pub archiving: Option<Archiving>,
    /// Whether it matches queues whose type lacks one of its `typed_keys`.
    pub matching: Matching,
    /// Those of its keys that some type of queue lacks in RabbitMQ, including keys without effect.
    pub typed_keys: BTreeSet<String>,
}

/// Which resources a policy applies to.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Hash, Serialize, Deserialize)]
pub enum ApplyTo {
    /// Queues and exchanges.
    #[default]
    All,
    /// Queues of all types.
    Queues,
    /// Exchanges only.
    Exchanges,
    /// Classic queues only.
    ClassicQueues,
    /// Quorum queues only.
    QuorumQueues,
    /// Streams only.
    Streams,
}

impl ApplyTo {
    /// Whether this includes queues of this type.
    #[must_use]
    pub fn includes(self, queue: QueueType) -> bool {
        match self {
            Self::All | Self::Queues => true,
            Self::Exchanges => false,
            Self::ClassicQueues => queue == QueueType::Classic,
            Self::QuorumQueues => queue == QueueType::Quorum,
            Self::Streams => queue == QueueType::Stream,
        }
    }

    /// Whether this includes exchanges.
    #[must_use]
    pub const fn includes_exchanges(self) -> bool {
        matches!(self, Self::All | Self::Exchanges)
    }

    /// The name in the policy file.
    #[must_use]
    pub const fn name(self) -> &'static str {
        match self {
            Self::All => "all",
            Self::Queues => "queues",
            Self::Exchanges => "exchanges",
            Self::ClassicQueues => "classic_queues",
            Self::QuorumQueues => "quorum_queues",
            Self::Streams => "streams",
        }
    }
}

/// The type that a queue was declared with (`x-queue-type`).
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub enum QueueType {
    /// The default.
    #[default]
    Classic,
    /// Confirms by a majority.
    Quorum,
    /// A log that many consumers can read.
    Stream,
}

impl QueueType {
    /// All types.
    pub const ALL: [Self; 3] = [Self::Classic, Self::Quorum, Self::Stream];

    /// The term for queues of this type.
    #[must_use]
    pub const fn plural(self) -> &'static str {
        match self {
            Self::Classic => "classic queues",
            Self::Quorum => "quorum queues",
            Self::Stream => "streams",
        }
    }

    /// The value of `x-queue-type`.
    #[must_use]
    pub const fn name(self) -> &'static str {
        match self {
            Self::Classic => "classic",
            Self::Quorum => "quorum",
            Self::Stream => "stream",
        }
    }
}

/// A policy's mode with its settings.
#[derive(Clone, Debug, PartialEq, Eq, Hash, Serialize, Deserialize)]
pub enum Mode {
    /// Mirrors on any nodes of one cluster. A confirm waits for every in-sync mirror.
    Mirror(Mirror),
    /// An ordered list of nodes. The first eligible node leads all queues of the policy, and they fail over together.
    PrimaryBackup(PrimaryBackup),
}

impl Mode {
    /// The name in the policy file.
    #[must_use]
    pub const fn name(&self) -> &'static str {
        match self {
            Self::Mirror(_) => "mirror",
            Self::PrimaryBackup(_) => "primary-backup",
        }
    }
}

/// `primary-backup = { nodes, replication, max-lag, min-in-sync, durability, fail-back, clients, synchronization,
/// unclean, promote-on-shutdown }`.
#[derive(Clone, Debug, PartialEq, Eq, Hash, Serialize, Deserialize)]
pub struct PrimaryBackup {
    /// The nodes' names, preferred primary first.
    pub nodes: Vec<String>,
    /// How many in-sync members a commit needs.
    pub min_in_sync: MinInSync,
    /// As [`Plan::durability`], for queues that survive a restart.
    pub durability: Durability,
    /// Whether the preferred node becomes primary again automatically.
    pub fail_back: FailBack,
    /// Which clients the backups serve.
    pub clients: Clients,
    /// How far backups may lag behind what is confirmed; `None`: not at all.
    pub max_lag: Option<Lag>,
    /// As [`Plan::synchronization`].
    pub synchronization: Synchronization,
    /// As [`Plan::unclean_after`].
    pub unclean_after: Option<u64>,
    /// As [`Plan::unclean_after_stop`].
    pub unclean_after_stop: Option<u64>,
}

/// The behaviour when a node that is preferred to the current primary is back in sync.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Hash, Serialize, Deserialize)]
pub enum FailBack {
    /// The node stays a backup until an operator promotes it.
    #[default]
    Manual,
    /// The node becomes the primary automatically.
    Auto,
}

/// Which clients the backups serve.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Hash, Serialize, Deserialize)]
pub enum Clients {
    /// None: backups close AMQP connections to the vhost, and name the primary.
    #[default]
    Primary,
    /// All.
    Any,
}

/// When a replica that cannot catch up from its own log is rebuilt.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Hash, Serialize, Deserialize)]
pub enum Synchronization {
    /// Immediately.
    #[default]
    Automatic,
    /// When an operator requests it, when no message older than the replica is left, or when the queue needs the
    /// replica (§5.3).
    Manual,
}

/// `mirror = { replicas, min-in-sync, durability, leaders, synchronization, unclean, promote-on-shutdown }`.
#[derive(Clone, Debug, Default, PartialEq, Eq, Hash, Serialize, Deserialize)]
pub struct Mirror {
    /// How many replicas there are, or on which nodes.
    pub replicas: Replicas,
    /// How many in-sync members a commit needs.
    pub min_in_sync: MinInSync,
    /// As [`Plan::durability`], for queues that survive a restart.
    pub durability: Durability,
    /// Which node leads a new queue.
    pub leaders: Leaders,
    /// As [`Plan::synchronization`].
    pub synchronization: Synchronization,
    /// As [`Plan::unclean_after`].
    pub unclean_after: Option<u64>,
    /// As [`Plan::unclean_after_stop`].
    pub unclean_after_stop: Option<u64>,
}

/// The number of replicas, or their nodes.
#[derive(Clone, Debug, PartialEq, Eq, Hash, Serialize, Deserialize)]
pub enum Replicas {
    /// This many, or one per node if there are fewer nodes.
    Count(u32),
    /// Every node, including those that join later.
    All,
    /// The nodes with these names, best leader first.
    Nodes(Vec<String>),
}

impl Replicas {
    /// Whether there is only one replica, so that no other can take over.
    fn is_one(&self) -> bool {
        match self {
            Self::Count(count) => *count == 1,
            Self::All => false,
            Self::Nodes(names) => names.len() == 1,
        }
    }
}

impl Default for Replicas {
    fn default() -> Self {
        Self::Count(3)
    }
}

/// How many members must be in sync, according to the catalog, before anything is committed.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Hash, Serialize, Deserialize)]
pub enum MinInSync {
    /// This many. If there are fewer nodes, the queue waits for more.
    Count(u32),
    /// More than half of the replicas.
    #[default]
    Majority,
    /// A majority, or this many if that is fewer. Streams ask for it; policies cannot. Since version 9 of the catalog.
    MajorityUpTo(u32),
}

impl MinInSync {
    /// The number for a queue with this many replicas; at least 1.
    #[must_use]
    pub fn of(self, replicas: usize) -> u32 {
        let replicas = u32::try_from(replicas).unwrap_or(u32::MAX).max(1);
        match self {
            Self::Count(n) => n.max(1),
            Self::Majority => replicas / 2 + 1,
            Self::MajorityUpTo(n) => n.clamp(1, replicas / 2 + 1),
        }
    }
}

/// Which node leads a new queue.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Hash, Serialize, Deserialize)]
pub enum Leaders {
    /// The node that leads the fewest queues.
    #[default]
    Balanced,
    /// The node that the declaring client is connected to.
    ClientLocal,
    /// The first live node in the order of the list.
    First,
    /// The primary of the group ([`Plan::group`]).
    Primary,
    /// The first of the nodes that a client has assigned. Rebalances leave the replicas on these nodes. Policies
    /// cannot ask for it. Since version 9 of the catalog.
    Assigned,
}

impl Policy {
    /// The plan of a queue to which this policy applies. `lasting` is as in [`Plan::unnamed`].
    #[must_use]
    pub fn plan(&self, lasting: bool) -> Plan {
        let plan = Plan { policy: Some(self.name.clone()), limits: self.limits.clone(), ..Plan::unnamed(lasting) };
        // A queue that does not survive a restart need not wait for disks.
        let durability = |wanted| if lasting { wanted } else { Durability::Memory };
        match &self.mode {
            None => plan,
            Some(Mode::Mirror(mirror)) => Plan {
                placement: Placement::Mirrored(mirror.replicas.clone()),
                min_in_sync: mirror.min_in_sync,
                durability: durability(mirror.durability),
                leaders: mirror.leaders,
                unclean_after: mirror.unclean_after,
                unclean_after_stop: mirror.unclean_after_stop,
                synchronization: mirror.synchronization,
                ..plan
            },
            Some(Mode::PrimaryBackup(settings)) => Plan {
                placement: Placement::Mirrored(Replicas::Nodes(settings.nodes.clone())),
                min_in_sync: settings.min_in_sync,
                durability: durability(settings.durability),
                leaders: Leaders::Primary,
                group: Some(self.group()),
                max_lag: settings.max_lag,
                unclean_after: settings.unclean_after,
                unclean_after_stop: settings.unclean_after_stop,
                synchronization: settings.synchronization,
                ..plan
            },
        }
    }

    /// Whether its `min-in-sync` also applies to quorum queues and streams, which otherwise need a majority.
    #[must_use]
    pub fn decides_min_in_sync(&self) -> bool {
        match &self.mode {
            Some(Mode::Mirror(mirror)) => self.allows_single_copy || mirror.min_in_sync != MinInSync::Count(1),
            Some(Mode::PrimaryBackup(_)) => true,
            None => false,
        }
    }

    /// The group that the policy's queues form if it is a primary-backup policy.
    #[must_use]
    pub fn group(&self) -> Group {
        Group { vhost: self.vhost.clone(), policy: self.name.clone() }
    }

    /// Its settings as a primary-backup policy, if it is one.
    #[must_use]
    pub const fn primary_backup(&self) -> Option<&PrimaryBackup> {
        match &self.mode {
            Some(Mode::PrimaryBackup(settings)) => Some(settings),
            _ => None,
        }
    }

    /// Whether this policy takes precedence over another one that matches the same queue.
    #[must_use]
    pub fn beats(&self, other: &Self) -> bool {
        (other.priority, &self.name) < (self.priority, &other.name)
    }
}

impl fmt::Display for Replicas {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::Count(1) => f.write_str("one node"),
            Self::Count(n) => write!(f, "up to {n} nodes"),
            Self::All => f.write_str("all nodes"),
            Self::Nodes(names) if names.len() == 1 => write!(f, "the node {}", names.join("")),
            Self::Nodes(names) => write!(f, "the nodes {}", names.join(", ")),
        }
    }
}

impl fmt::Display for MinInSync {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::Count(n) => n.fmt(f),
            Self::Majority => f.write_str("a majority of the replicas"),
            Self::MajorityUpTo(n) => write!(f, "{n}, or a majority of the replicas if that is fewer"),
        }
    }
}

#[cfg(test)]
mod tests;
