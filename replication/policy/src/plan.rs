//! The plan of a queue: the settings that result from its policy, and their explanation for operators.

use serde::{Deserialize, Serialize};
use warren_types::{Durability, Lag, Span};

use crate::{Leaders, Limits, MinInSync, Mirror, Replicas, Synchronization};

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
