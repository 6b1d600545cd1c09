//! The cluster version: the features that all nodes support. All nodes apply the same log, so a new command, state
//! field or rule can be used only when no node runs a release that lacks it. The controller then raises the cluster
//! version. It is never lowered.

use std::collections::{BTreeMap, BTreeSet};

use serde::{Deserialize, Serialize};
use warren_policy::Policy;
use warren_types::capability::{FORMAT_3, FORMAT_4, FORMAT_6};
use warren_types::{Epoch, Member, QueueId};

use super::balance::Balancing;
use super::command::Command;
use super::outcome::{Change, Outcome};
use super::partitions::Partitions;
use super::queues::Queue;
use super::unclean::Takeover;
use super::{Capability, State};

/// The highest cluster version that this program supports. [`Capability`] lists the additions of each version.
pub const VERSION: u32 = 11;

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

    /// Whether all nodes have this capability.
    #[inline]
    #[must_use]
    pub const fn supports(&self, capability: Capability) -> bool {
        capability.is_in(self.version)
    }

    /// The version for the rules of queues. That of format 5 adds nothing that a shard asks for, so reaching it does not
    /// report the queues as changed.
    #[must_use]
    pub fn rules_version(&self) -> u32 {
        if self.version >= FORMAT_6 { FORMAT_6 } else { self.version.min(FORMAT_4) }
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

    pub(super) fn raise_version(&mut self, to: u32, changes: &mut Vec<Change>) -> Outcome {
        if to > self.version {
            // Version 0 is a new cluster or release 0.1.0. Both have policies from files only.
            let may_have_orphans = self.version > 0 && !self.supports(Capability::VhostCleanup);
            let reaches_eight = self.version < FORMAT_3 && to >= FORMAT_3;
            let changes_format = [FORMAT_3, FORMAT_4, FORMAT_6].iter().any(|it| (self.version + 1..=to).contains(it));
            if self.version < FORMAT_4 && to >= FORMAT_4 {
                self.remove_unchecked_taps();
                self.bind_prefixed_subscriptions(changes);
            }
            let records_keys = !self.supports(Capability::PolicyMatching) && Capability::PolicyMatching.is_in(to);
            let gains_spares = !self.supports(Capability::SpareCopies) && Capability::SpareCopies.is_in(to);
            let followed_4_3 = self.follows_4_3();
            self.version = to;
            self.report_semantics(followed_4_3, changes);
            if may_have_orphans && self.supports(Capability::VhostCleanup) {
                self.remove_orphaned_policies(changes);
            }
            if reaches_eight {
                self.activate_dead_letter_strategy(changes);
                self.regroup(changes);
            }
            if records_keys {
                self.record_typed_keys(changes);
            }
            self.create_event_exchanges(changes);
            if self.supports(Capability::WitnessNodes) {
                self.drain_witnesses();
            }
            // The routes and rules of delayed-message exchanges depend on the version, and the storage format concerns all queues.
            changes.push(Change::Policies);
            let is_affected = |queue: &Queue| changes_format || queue.hidden_queue_of.is_some();
            let affected = self.queues.iter().filter(|(_, queue)| is_affected(queue));
            changes.extend(affected.map(|(queue, _)| Change::Queue(*queue)));
            // The new version may have other rules for planning queues.
            self.replan_all(changes);
            if gains_spares {
                self.review_slow_replicas(changes);
            }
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
                queue.earlier_takeovers = earlier_takeovers;
                queue.forced = forced;
                queue.witnesses = witnesses;
            }
        }
        self
    }
}
