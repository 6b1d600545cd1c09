//! Chooses the next moves off decommissioned and lost nodes. There is no stored plan: every replica goes to
//! the best node at the time when it moves.

use std::collections::BTreeMap;

use warren_types::{NodeId, QueueId};

use super::departure::wants_all;
use super::moves::is_in_sync;
use super::steps::{Slots, leader_of};
use super::{Conditions, QueueMove};
use crate::{Queue, State};

/// After this many moves without a free slot, the other queues of a node are not examined.
const MAX_POSTPONED: usize = 64;

/// The replicas and leaders that a node will have when the active moves are complete.
#[derive(Clone, Copy, Default)]
struct Counts {
    replicas: usize,
    leaders: usize,
}

pub(super) struct Evacuation<'a> {
    state: &'a State,
    conditions: &'a Conditions,
    counts: BTreeMap<NodeId, Counts>,
    /// The nodes that can take a replica.
    hosts: Vec<NodeId>,
    moves: BTreeMap<QueueId, QueueMove>,
}

impl<'a> Evacuation<'a> {
    pub(super) fn new(state: &'a State, conditions: &'a Conditions) -> Self {
        let nodes = || state.nodes.keys().copied();
        let counts = |node| (node, Counts { replicas: state.hosted_by(node), leaders: state.led_by(node) });
        let mut counts: BTreeMap<NodeId, Counts> = nodes().map(counts).collect();
        for step in state.balancing.active() {
            let leader = state.queue(step.queue).and_then(leader_of);
            if let Some(to) = step.leader.filter(|to| leader != Some(*to)) {
                counts.entry(to).or_default().leaders += 1;
            }
        }
        let hosts = nodes().filter(|node| conditions.has_room(state, *node)).collect();
        Self { state, conditions, counts, hosts, moves: BTreeMap::new() }
    }

    pub(super) fn next_moves(mut self, slots: &mut Slots) -> Vec<QueueMove> {
        let state = self.state;
        for node in state.balancing.lost.iter().chain(state.balancing.decommissions.keys()) {
            let mut postponed = 0;
            for (id, queue) in state.durable_on(*node) {
                let is_free = !state.balancing.active.contains_key(&id) && !self.moves.contains_key(&id);
                let is_due = is_free && queue.target.contains(node) && state.may_leave(queue, *node);
                let Some(leader) = leader_of(queue).filter(|_| is_due) else { continue };
                let Some(step) = self.plan(id, queue, leader) else { continue };
                if slots.try_take(&step, leader) {
                    step.add.iter().for_each(|node| self.counts.entry(*node).or_default().replicas += 1);
                    step.leader.iter().for_each(|node| self.counts.entry(*node).or_default().leaders += 1);
                    self.moves.insert(id, step);
                } else if postponed < MAX_POSTPONED {
                    postponed += 1;
                } else {
                    break;
                }
            }
        }
        self.moves.into_values().collect()
    }

    /// Plans the replacement of each departing replica of a queue for which a new node is available.
    fn plan(&self, id: QueueId, queue: &Queue, leader: NodeId) -> Option<QueueMove> {
        let state = self.state;
        let leaves = |node: &NodeId| state.is_departing(*node) && state.may_leave(queue, *node);
        let (departing, mut target): (Vec<NodeId>, Vec<NodeId>) = queue.target.iter().copied().partition(leaves);
        let siblings = self.siblings(id);
        let of = |counts: &BTreeMap<NodeId, Counts>, node: &NodeId| counts.get(node).copied().unwrap_or_default();
        let mut step = QueueMove { queue: id, add: Vec::new(), drop: Vec::new(), leader: None };
        for node in departing {
            if !wants_all(queue) {
                let hosts = self.hosts.iter().filter(|host| !target.contains(host));
                let best = hosts.min_by_key(|host| {
                    let zone = state.zone(**host);
                    let neighbours = target.iter().filter(|other| !zone.is_empty() && state.zone(**other) == zone);
                    (neighbours.count(), of(&siblings, host).replicas, of(&self.counts, host).replicas)
                });
                let Some(best) = best.copied() else { break };
                step.add.push(best);
                target.push(best);
            }
            step.drop.push(node);
        }
        if step.drop.contains(&leader) {
            let can_lead = |node: &&NodeId| {
                let will_be_in_sync = step.add.contains(node) || is_in_sync(queue, **node);
                will_be_in_sync && self.conditions.is_available(state, **node)
            };
            let candidates = target.iter().filter(can_lead);
            step.leader =
                candidates.min_by_key(|node| (of(&siblings, node).leaders, of(&self.counts, node).leaders)).copied();
        }
        (!step.drop.is_empty() && !target.is_empty()).then_some(step)
    }

    /// Counts the other partitions of the same queue, as they will be placed after their moves.
    fn siblings(&self, id: QueueId) -> BTreeMap<NodeId, Counts> {
        let mut counts: BTreeMap<NodeId, Counts> = BTreeMap::new();
        for (sibling, queue) in self.state.siblings(id) {
            let chosen = self.moves.get(&sibling);
            for node in queue.target.iter().chain(chosen.into_iter().flat_map(|step| &step.add)) {
                counts.entry(*node).or_default().replicas += 1;
            }
            let step = chosen.or(self.state.balancing.active.get(&sibling).map(|active| &active.step));
            if let Some(leader) = step.and_then(|step| step.leader).or(leader_of(queue)) {
                counts.entry(leader).or_default().leaders += 1;
            }
        }
        counts
    }
}
