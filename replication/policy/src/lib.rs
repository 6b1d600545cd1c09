//! Policies, and their effect on a queue: its placement, the meaning of a confirm, and failover. No other code depends
//! on the name of a policy's mode.
//!
//! A [`Policy`] is an operator's validated configuration. [`Policy::plan`] and [`Plan::unnamed`] derive the [`Plan`]
//! that the catalog stores with each queue. The catalog decides whether a policy's pattern matches a queue's name.

use std::collections::BTreeSet;
use std::fmt;

use serde::{Deserialize, Serialize};
use warren_replication::types::{Durability, Lag, Span};

mod archiving;
mod counts;
mod definition;
mod distribution;
pub mod keys;
mod limits;
mod link;
mod matching;
pub mod measure;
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

/// The effective policy settings of one queue.
#[derive(Clone, Debug, PartialEq, Eq, Hash, Serialize, Deserialize)]
pub struct Plan {
    /// The name of the policy in effect, if any.
    pub policy: Option<String>,
    /// The nodes that hold the queue.
    pub placement: Placement,
    /// The number of members that must be in sync for a confirm.
    pub min_in_sync: MinInSync,
    /// Whether a confirm waits for the members' disks (§5.7).
    pub durability: Durability,
    /// The choice of the initial leader.
    pub leaders: Leaders,
    /// The group of queues that one node leads together, if this queue is in one.
    pub group: Option<Group>,
    /// How far replicas may lag behind what is confirmed (§4.2). `None`: a confirm waits for every in-sync
    /// replica.
    pub max_lag: Option<Lag>,
    /// The time without a leader, in milliseconds, after which any replica may lead even if it lacks messages (§6.3).
    /// `None` means never.
    pub unclean_after: Option<u64>,
    /// Like `unclean_after`, after a planned shutdown of the leader's node, which may stay down for long.
    pub unclean_after_stop: Option<u64>,
    /// When replicas are rebuilt.
    pub synchronization: Synchronization,
    /// The length and time limits.
    pub limits: Limits,
}

/// The queues of a primary-backup policy, which share one primary.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord, Hash, Serialize, Deserialize)]
pub struct Group {
    /// The policy's vhost.
    pub vhost: String,
    /// The policy's name.
    pub policy: String,
}

/// The nodes that hold a queue.
#[derive(Clone, Debug, PartialEq, Eq, Hash, Serialize, Deserialize)]
pub enum Placement {
    /// Only the declaring node. The queue does not outlive that node's process.
    Local,
    /// On nodes of the cluster.
    Mirrored(Replicas),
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

impl Plan {
    /// The plan of a queue without a policy: up to three mirrors if it is `lasting` (durable and not
    /// exclusive), otherwise the declaring node alone.
    #[must_use]
    pub fn unnamed(lasting: bool) -> Self {
        let mirror = Mirror::default();
        Self {
            policy: None,
            placement: if lasting { Placement::Mirrored(mirror.replicas) } else { Placement::Local },
            min_in_sync: mirror.min_in_sync,
            durability: if lasting { mirror.durability } else { Durability::Transient },
            leaders: if lasting { mirror.leaders } else { Leaders::ClientLocal },
            group: None,
            max_lag: None,
            unclean_after: None,
            unclean_after_stop: None,
            synchronization: Synchronization::default(),
            limits: Limits::default(),
        }
    }

    /// `mirror`, `primary-backup` or `local`, for display.
    #[must_use]
    pub const fn mode(&self) -> &'static str {
        match (&self.placement, &self.group) {
            (Placement::Local, _) => "local",
            (Placement::Mirrored(_), None) => "mirror",
            (Placement::Mirrored(_), Some(_)) => "primary-backup",
        }
    }

    /// The guarantee of a confirm, as a phrase for [`Self::explain`].
    const fn confirm_phrase(&self) -> &'static str {
        match self.durability {
            Durability::Fsync => "written to disk on",
            Durability::Memory | Durability::Transient => "received by",
        }
    }

    /// Explains this plan to an operator, in sentences.
    #[must_use]
    pub fn explain(&self) -> String {
        let origin = match &self.policy {
            Some(name) => format!("Policy '{name}' applies"),
            None => "No policy matches; the default applies".to_owned(),
        };
        let body = match &self.placement {
            Placement::Local => {
                "the queue exists only on the node that declared it, and is lost when that node stops. A confirm \
             means: received by that node."
                    .to_owned()
            }
            Placement::Mirrored(replicas) if self.group.is_some() && !replicas.is_one() => format!(
                "the queue is replicated on {replicas}. The first node is the primary for all queues of the \
                 policy; if it fails, the next node {} takes over. A confirm means: {}",
                if self.max_lag.is_some() { "within max-lag" } else { "that is in sync" },
                match &self.max_lag {
                    None => {
                        format!("{} every in-sync node (at least {}).", self.confirm_phrase(), self.min_in_sync)
                    }
                    Some(max_lag) => format!(
                        "{} the primary, and no backup lags by more than {max_lag}: that much can be lost if \
                         the primary fails. At the limit, confirms wait for the backup.",
                        self.confirm_phrase()
                    ),
                },
            ),
            Placement::Mirrored(replicas) if replicas.is_one() => format!(
                "the queue is stored on {replicas} only. A confirm means: {} that node. If the node fails, \
                 the queue is unavailable until it returns.",
                self.confirm_phrase(),
            ),
            Placement::Mirrored(replicas) => format!(
                "the queue is mirrored on {replicas}; {}. A confirm means: {} every in-sync replica (at \
                 least {}). If the leader fails, the first running in-sync mirror takes over.",
                match self.leaders {
                    Leaders::Balanced => "the initial leader is the node that leads the fewest queues",
                    Leaders::ClientLocal => "the initial leader is the node of the declaring client",
                    Leaders::First | Leaders::Primary => "the initial leader is the first running node in the list",
                    Leaders::Assigned => "a client has assigned the nodes, and the first is the preferred leader",
                },
                self.confirm_phrase(),
                self.min_in_sync,
            ),
        };
        let durability = match self.durability {
            Durability::Memory => {
                " Disk writes are asynchronous: a message can be lost if all nodes that received it crash."
            }
            Durability::Fsync | Durability::Transient => "",
        };
        let unclean = self.unclean_after.map_or_else(String::new, |after| {
            format!(
                " If no in-sync replica returns within {}, an out-of-sync replica is elected, and the \
                 messages that it lacks are lost.",
                Span(after)
            )
        });
        let stop = match (self.unclean_after, self.unclean_after_stop) {
            (_, Some(0)) => {
                " A planned shutdown of the leader's node does not wait for mirrors to catch up: if none is \
                 in sync, an out-of-sync replica is elected immediately, and the messages that it lacks are \
                 lost."
            }
            (Some(_), None) => " After a planned shutdown of the leader's node, the queue waits for that node instead.",
            _ => "",
        };
        let synchronization = match self.synchronization {
            Synchronization::Automatic => "",
            Synchronization::Manual => {
                " A mirror that needs a full copy is synchronized only by `warren queues sync`, when the \
                 older messages have been consumed, or when fewer than min-in-sync replicas are in sync."
            }
        };
        let limits: Vec<String> = self.limits.listed().iter().map(|(key, value)| format!("{key} {value}")).collect();
        let limits = if limits.is_empty() { String::new() } else { format!(" Limits: {}.", limits.join(", ")) };
        format!("{origin}: {body}{durability}{unclean}{stop}{synchronization}{limits}")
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
