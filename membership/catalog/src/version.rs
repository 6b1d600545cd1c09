//! The cluster version: the features that all nodes support. All nodes apply the same log, so a new command, state
//! field or rule can be used only when no node runs a release that lacks it. The controller then raises the cluster
//! version. It is never lowered.

use std::collections::{BTreeMap, BTreeSet};

use serde::{Deserialize, Serialize};
use warren_policy::Policy;
use warren_replication::types::{Epoch, Member, QueueId};

use super::State;
use super::balance::Balancing;
use super::command::Command;
use super::outcome::{Change, Outcome};
use super::partitions::Partitions;
use super::queues::Queue;
use super::unclean::Takeover;

/// The highest cluster version that this program supports.
///
/// | Version | Adds |
/// | --- | --- |
/// | 0 | The features of release 0.1.0 |
/// | 1 | Forced elections, acknowledgements of takeovers, and stand-ins for unknown nodes in policies |
/// | 2 | Parameters that belong to no vhost |
/// | 3 | The exchanges for the broker's events and log; policies that trace messages |
/// | 4 | Retry delays; schedule commands for delayed-message exchanges |
/// | 5 | Witness nodes, which only vote |
/// | 6 | Standby sites; leaders near the declaring client |
/// | 7 | Sessions that publishers resume |
///
/// Version 8 adds the owners of shovels and federation upstreams, and deletes policies with their vhost. It also adds
/// three exchange types, the policy key `dead-letter-strategy`, initial group sizes, message groups and partitions,
/// moves of replicas between nodes, patterns in PCRE syntax, commands for super streams, and the optional prefix
/// `rabbit@` in the node lists of policies.
///
/// Version 9 adds storage format 4, conditional commands, quotas, taps, separate limits for the buffers of links,
/// `min-in-sync` for quorum queues and streams, replicas that clients assign, the exchange type `x-jms-topic`,
/// ActiveMQ's addresses, IDs of proposals, missing partitions of topics, and topology rules.
///
/// Version 10 adds impaired nodes, the policy keys `slow-replicas` and `consumer-disconnected-timeout`, paused queues, the
/// semantics of RabbitMQ 4.3, the order of a user's tags, the creators of queues, RabbitMQ's names for the buffers of links,
/// and the positions of shovels in streams. A data directory with such a catalog has storage format 5.
pub const VERSION: u32 = 10;

/// The first version whose nodes can read storage format 4.
pub const FORMAT_4: u32 = 9;
/// The first version whose nodes can read storage format 5.
pub const FORMAT_5: u32 = 10;

/// The parts of the state that were added in version 1. They are stored after the rest, so that the
/// layout of version 0 stays the same.
#[derive(Debug, Serialize, Deserialize)]
pub(crate) struct SinceOne {
    version: u32,
    /// Only the queues for which any of these fields is set.
    queues: BTreeMap<QueueId, QueueSinceOne>,
}

/// The parts of the state that were added in version 8, stored after those of version 1.
#[derive(Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct SinceEight {
    balancing: Balancing,
    partitioned: BTreeMap<QueueId, Partitions>,
    /// The values of [`Queue::generation`] other than 0.
    generations: BTreeMap<QueueId, u32>,
}

#[derive(Debug, Serialize, Deserialize)]
struct QueueSinceOne {
    earlier_takeovers: Vec<Takeover>,
    forced: bool,
    witnesses: BTreeMap<Epoch, BTreeSet<Member>>,
}

impl State {
    /// The version that all nodes support.
    #[must_use]
    pub const fn version(&self) -> u32 {
        self.version
    }

    /// Whether every node can read the policies in a command. A node that cannot would stop following the log.
    #[must_use]
    pub fn reads_policies_of(&self, command: &Command) -> bool {
        let is_readable = |policy: &Policy| policy.version() <= self.version;
        match command {
            Command::ApplyPolicies { policies, .. } => policies.iter().all(is_readable),
            Command::ChangePolicies(change) => change.set.iter().all(|(policy, _)| is_readable(policy)),
            Command::Conditional { command, .. } => self.reads_policies_of(command),
            _ => true,
        }
    }

    /// Whether every node that could lead a delay queue supports schedule commands.
    #[must_use]
    pub const fn reschedules(&self) -> bool {
        self.version >= 4
    }

    /// Whether every node that could lead a queue knows the sessions that publishers resume.
    #[must_use]
    pub const fn resumes_sessions(&self) -> bool {
        self.version >= 7
    }

    /// Whether every node can read link parameters that record their owner.
    #[must_use]
    pub const fn records_link_owners(&self) -> bool {
        self.version >= 8
    }

    /// Whether every node can read queue logs of storage format 3, with envelopes and notes.
    #[must_use]
    pub const fn reads_format_3(&self) -> bool {
        self.version >= 8
    }

    /// Whether every node can read storage format 4.
    #[must_use]
    pub const fn reads_format_4(&self) -> bool {
        self.version >= FORMAT_4
    }

    /// Whether the arguments and policy keys for message groups and partitions have an effect.
    #[must_use]
    pub const fn distributes_messages(&self) -> bool {
        self.version >= 8
    }

    /// Whether deleting a vhost deletes its policies.
    #[must_use]
    pub const fn deletes_policies_with_vhost(&self) -> bool {
        self.version >= 8
    }

    /// Whether every node knows the commands that move replicas, and the rules for partitions and ties
    /// in the placement of new queues.
    #[must_use]
    pub const fn moves_replicas(&self) -> bool {
        self.version >= 8
    }

    /// Whether every node knows [`crate::Command::SuperStream`].
    #[must_use]
    pub const fn has_super_stream_commands(&self) -> bool {
        self.version >= 8
    }

    /// Whether every node knows [`crate::Command::Conditional`] and [`crate::Command::ChangePolicies`].
    #[must_use]
    pub const fn has_atomic_updates(&self) -> bool {
        self.version >= 9
    }

    /// Whether every node supports the assignment of a stream's replicas, and its own minimum of in-sync replicas.
    #[must_use]
    pub const fn assigns_replicas(&self) -> bool {
        self.version >= 9
    }

    /// Whether every node understands ActiveMQ's addresses. Until then, they are ordinary names on all nodes.
    #[must_use]
    pub const fn has_activemq_addresses(&self) -> bool {
        self.version >= 9
    }

    /// Whether every node knows [`crate::Command::Identified`].
    #[must_use]
    pub const fn identifies_proposals(&self) -> bool {
        self.version >= 9
    }

    /// Whether a partition of a topic keeps its number while others are [missing](crate::topics::MISSING_PARTITIONS).
    #[must_use]
    pub const fn keeps_partition_numbers(&self) -> bool {
        self.version >= 9
    }

    /// Whether every node knows [`crate::Command::SetImpairments`].
    #[must_use]
    pub const fn records_impairments(&self) -> bool {
        self.version >= FORMAT_5
    }

    /// Whether every node knows the commands with [quotas](crate::Quota).
    pub(crate) const fn has_quotas(&self) -> bool {
        self.version >= 9
    }

    /// Whether a replica that has lost entries stops being a witness of unclean elections (§6.3).
    pub(crate) const fn drops_lost_witnesses(&self) -> bool {
        self.version >= 9
    }

    /// Whether every node routes to [taps](crate::links) and delivers messages to links in their stored form.
    #[must_use]
    pub const fn serves_links(&self) -> bool {
        self.version >= 9
    }

    /// Whether the prefix `rabbit@` is optional in the node lists of policies.
    pub(super) const fn resolves_listed_nodes(&self) -> bool {
        self.version >= 8
    }

    /// Whether every node translates patterns in PCRE syntax.
    pub(super) const fn translates_patterns(&self) -> bool {
        self.version >= 8
    }

    /// Whether `x-quorum-initial-group-size` and `x-initial-cluster-size` have an effect.
    pub(super) const fn has_group_sizes(&self) -> bool {
        self.version >= 8
    }

    /// Whether the arguments about retries are checked.
    pub(super) const fn checks_retries(&self) -> bool {
        self.version >= 4
    }

    pub(super) fn raise_version(&mut self, to: u32, changes: &mut Vec<Change>) -> Outcome {
        if to > self.version {
            // Version 0 is a new cluster or release 0.1.0. Both have policies from files only.
            let may_have_orphans = self.version > 0 && !self.deletes_policies_with_vhost();
            let reaches_eight = self.version < 8 && to >= 8;
            let changes_format = reaches_eight || (self.version < 9 && to >= 9);
            if self.version < 9 && to >= 9 {
                self.remove_unchecked_taps();
                self.bind_prefixed_subscriptions(changes);
            }
            let followed_4_3 = self.follows_4_3();
            self.version = to;
            self.report_semantics(followed_4_3, changes);
            if may_have_orphans && self.deletes_policies_with_vhost() {
                self.remove_orphaned_policies(changes);
            }
            if reaches_eight {
                self.activate_dead_letter_strategy(changes);
                self.regroup(changes);
            }
            self.create_event_exchanges(changes);
            if to >= 5 {
                self.drain_witnesses();
            }
            // The routes and rules of delayed-message exchanges depend on the version, and the storage format concerns all queues.
            changes.push(Change::Policies);
            let affected = self.queues.iter().filter(|(_, queue)| changes_format || queue.hidden_queue_of.is_some());
            changes.extend(affected.map(|(queue, _)| Change::Queue(*queue)));
            // The new version may have other rules for planning queues.
            self.replan_all(changes);
        }
        Outcome::Done
    }

    /// The part that is stored after the rest of the state; `None` while an earlier release may have to read the state.
    pub(crate) fn since_one(&self) -> Option<SinceOne> {
        if self.version == 0 {
            return None;
        }
        let has_any =
            |queue: &Queue| queue.forced || !queue.earlier_takeovers.is_empty() || !queue.witnesses.is_empty();
        let of = |queue: &Queue| QueueSinceOne {
            earlier_takeovers: queue.earlier_takeovers.clone(),
            forced: queue.forced,
            witnesses: queue.witnesses.clone(),
        };
        let queues = self.queues.iter().filter(|(_, queue)| has_any(queue));
        Some(SinceOne { version: self.version, queues: queues.map(|(id, queue)| (*id, of(queue))).collect() })
    }

    /// The part that is stored last; `None` if it is empty, as it is before version 8.
    pub(crate) fn since_eight(&self) -> Option<SinceEight> {
        let generations = self.queues.iter().map(|(id, queue)| (*id, queue.generation));
        let generations = generations.filter(|(_, generation)| *generation > 0).collect();
        Some(SinceEight { balancing: self.balancing.clone(), partitioned: self.partitioned.clone(), generations })
            .filter(|part| *part != SinceEight::default())
    }

    /// Adds the part that was stored last.
    #[must_use]
    pub(crate) fn with_eight(mut self, SinceEight { balancing, partitioned, generations }: SinceEight) -> Self {
        for (id, generation) in generations {
            if let Some(queue) = self.queues.get_mut(&id) {
                queue.generation = generation;
            }
        }
        Self { balancing, partitioned, ..self }
    }

    /// Adds the part that was stored after the rest of the state.
    #[must_use]
    pub(crate) fn with(mut self, since_one: SinceOne) -> Self {
        let SinceOne { version, queues } = since_one;
        self.version = version;
        for (id, QueueSinceOne { earlier_takeovers, forced, witnesses }) in queues {
            if let Some(queue) = self.queues.get_mut(&id) {
                (queue.earlier_takeovers, queue.forced, queue.witnesses) = (earlier_takeovers, forced, witnesses);
            }
        }
        self
    }
}
