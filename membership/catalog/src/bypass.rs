//! Decides which impaired mirrors stay out of a queue's in-sync set (§6.13). They keep following its log.

use std::collections::BTreeMap;

use warren_policy::{MinInSync, SlowReplicas};
use warren_types::{Assignment, NodeId, Process};

use super::health::Impairment;
use super::impairments::Impairments;
use super::nodes::Node;
use super::policies::Policies;
use super::queues::Queue;
use super::replication::set_isr;
use super::{Capability, State};

/// See [`State::bypass_floor`].
pub(super) fn floor(queue: &Queue, policies: &Policies) -> u32 {
    let minimum = queue.planned_min();
    let with_spare = MinInSync::Majority.of(queue.target.len()).max(2);
    let needs_spare = minimum < with_spare
        && queue.target.len() > 1
        && queue.plan.max_lag.is_none()
        && policies.slow_replicas(&queue.vhost, &queue.plan) != SlowReplicas::BypassAll;
    if needs_spare { with_spare } else { minimum }
}

/// The parts of the state that a bypass depends on, apart from its queue.
pub(super) struct Bypass<'a> {
    pub(super) impairments: &'a Impairments,
    pub(super) nodes: &'a BTreeMap<NodeId, Node>,
    pub(super) policies: &'a Policies,
    pub(super) version: u32,
}

/// A replica, and the condition of its node.
struct Replica<'a> {
    node: &'a Node,
    impairment: Option<Impairment>,
    is_leader: bool,
    is_in_sync: bool,
    is_sound: bool,
}

impl Replica<'_> {
    /// Whether it is a complete copy that is going to stay in the set.
    fn is_lasting_copy(&self) -> bool {
        self.is_in_sync && self.is_sound && !self.node.stopping && self.impairment.is_none_or(Impairment::is_serving)
    }

    fn is_impaired_mirror(&self) -> bool {
        self.impairment.is_some() && !self.is_leader
    }
}

impl Bypass<'_> {
    /// See [`State::avoided`].
    pub(super) fn avoided(&self, queue: &Queue, assignment: &Assignment) -> Vec<Process> {
        let is_moving = || assignment.replicas.iter().any(|node| !queue.target.contains(node));
        let is_exempt = self.impairments.is_empty() || queue.plan.max_lag.is_some() || is_moving();
        let Some(leader) = assignment.leader.filter(|_| !is_exempt) else { return Vec::new() };
        let nodes = assignment.replicas.iter().filter_map(|node| self.nodes.get(node));
        let replicas = nodes.map(|node| Replica {
            node,
            impairment: self.impairments.under(&node.process, &queue.vhost, &queue.plan, self.policies),
            is_leader: node.id() == leader.node,
            is_in_sync: assignment.isr.iter().any(|member| member.node == node.id()),
            is_sound: assignment.is_sound(&node.process),
        });
        let replicas: Vec<Replica<'_>> = replicas.collect();
        let minimum = queue.planned_min().max(assignment.min_in_sync);
        if Capability::SpareCopies.is_in(self.version) {
            dispensable(&replicas, minimum, floor(queue, self.policies).max(minimum))
        } else {
            dispensable_in_version_10(&replicas, minimum)
        }
    }

    /// Removes the avoided replicas from the in-sync set.
    pub(super) fn update_assignment(&self, queue: &Queue, assignment: &mut Assignment) {
        for process in self.avoided(queue, assignment) {
            let isr = assignment.isr.iter().filter(|member| member.node != process.node).copied().collect();
            set_isr(assignment, isr);
        }
    }
}

/// The slow mirrors without which `floor` copies remain, and the unreachable ones without which `minimum` copies remain.
fn dispensable(replicas: &[Replica<'_>], minimum: u32, floor: u32) -> Vec<Process> {
    // An impaired leader does not count, because a mirror may have to replace it.
    let mut kept: Vec<_> = replicas.iter().filter(|it| it.impairment.is_none() && it.is_lasting_copy()).collect();
    let has_willing_leader = replicas.iter().any(|it| it.is_leader && it.node.is_willing());
    let lasting_copies = replicas.iter().filter(|it| it.is_lasting_copy()).count();
    let mut impaired: Vec<_> = replicas.iter().filter(|it| it.is_impaired_mirror()).collect();
    // A recovering mirror replaces a slow one, but only once it has rejoined.
    impaired.sort_by_key(|it| (it.impairment != Some(Impairment::Recovering), !it.is_in_sync));
    let mut avoided = Vec::new();
    for mirror in impaired {
        // A leader that is drained or stopping needs a successor, even a slow one.
        let lacks_successor = !has_willing_leader && !kept.iter().any(|it| it.node.is_willing());
        let is_needed = if mirror.impairment.is_some_and(Impairment::is_serving) {
            kept.len() < floor as usize || lacks_successor
        } else {
            lasting_copies < minimum as usize
        };
        if !is_needed {
            avoided.push(mirror.node.process);
        } else if mirror.is_lasting_copy() {
            kept.push(mirror);
        }
    }
    avoided
}

/// The rule that nodes of release 0.5.0 apply to the same log: all impaired mirrors leave if `minimum` other members remain.
fn dispensable_in_version_10(replicas: &[Replica<'_>], minimum: u32) -> Vec<Process> {
    let fit = || replicas.iter().filter(|it| it.is_in_sync && it.impairment.is_none());
    let has_future = replicas.iter().any(|it| it.is_leader && it.node.is_willing()) || fit().any(|it| !it.is_leader);
    if !has_future || fit().count() < minimum as usize {
        return Vec::new();
    }
    replicas.iter().filter(|it| it.is_impaired_mirror()).map(|it| it.node.process).collect()
}

impl State {
    pub(super) const fn bypass(&self) -> Bypass<'_> {
        Bypass { impairments: &self.impairments, nodes: &self.nodes, policies: &self.policies, version: self.version }
    }

    /// The impaired mirrors that a queue can do without. They follow its log, but are kept out of its in-sync set.
    #[must_use]
    pub fn avoided(&self, queue: &Queue) -> Vec<Process> {
        self.bypass().avoided(queue, &queue.assignment)
    }

    /// The number of in-sync members that a queue keeps even if they are slow.
    #[must_use]
    pub fn bypass_floor(&self, queue: &Queue) -> u32 {
        floor(queue, &self.policies)
    }
}
