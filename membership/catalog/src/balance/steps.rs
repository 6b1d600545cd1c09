//! The controller's decisions about moves: which to start, which to revert, and when to hand over.

use std::collections::{BTreeMap, BTreeSet};

use warren_types::{Epoch, NodeId, Process, QueueId};

use super::departure::is_manual;
use super::evacuation::Evacuation;
use super::moves::{current_replicas, is_in_sync};
use super::{ActiveMove, Balance, QueueMove};
use crate::{Capability, Command, Queue, State};

/// The maximum number of concurrent moves to one node, and from one leader.
const MAX_INBOUND: usize = 16;
const MAX_OUTBOUND: usize = 32;
/// How many pending moves are examined in one pass.
const MAX_EXAMINED: usize = 4_096;
/// How long a move waits for a node that is down, in milliseconds. A restart takes less time.
const RESTART_GRACE: u64 = 30_000;

/// The state of the nodes, as far as moves depend on it.
#[derive(Clone, Debug, Default)]
pub struct Conditions {
    /// Registered processes that seem alive.
    pub live: BTreeSet<Process>,
    /// Nodes with a memory or disk alarm. They get no new replicas.
    pub alarmed: BTreeSet<NodeId>,
    /// For how many milliseconds each node that is not alive has been down.
    pub down: BTreeMap<NodeId, u64>,
    /// After how many milliseconds the replicas of such a node are rebuilt elsewhere; `None` = never.
    pub rebuild_after: Option<u64>,
    /// For how many milliseconds no node has started or stopped.
    pub stable_for: u64,
}

impl Conditions {
    /// Whether a node is running and may be given queues to lead.
    pub(super) fn is_available(&self, state: &State, node: NodeId) -> bool {
        state.node(node).is_some_and(|node| node.is_willing() && self.live.contains(&node.process))
    }

    /// Whether a node can take a new replica now.
    pub(super) fn has_room(&self, state: &State, node: NodeId) -> bool {
        self.is_available(state, node) && state.accepts_replicas(node) && !self.alarmed.contains(&node)
    }

    /// Whether a node may be restarting, or has just restarted and is not in sync yet. A plan would give it nothing to
    /// lead, although it can lead in a moment.
    #[must_use]
    pub fn expects_recovery(&self, state: &State) -> bool {
        let is_recovering = |queue: &Queue| {
            let is_behind = |node: &NodeId| self.is_available(state, *node) && !is_in_sync(queue, *node);
            let synchronizes = queue.plan.max_lag.is_none() && !is_manual(queue);
            leader_of(queue).is_none() || (synchronizes && queue.target.iter().any(is_behind))
        };
        self.down.keys().any(|node| !self.stays_down(node))
            || (self.stable_for < RESTART_GRACE && state.queues().any(|(_, queue)| is_recovering(queue)))
    }

    fn stays_down(&self, node: &NodeId) -> bool {
        self.down.get(node).is_some_and(|millis| *millis >= RESTART_GRACE)
    }

    /// Whether a move should stop waiting for this node to take a replica or to lead.
    fn is_unusable(&self, state: &State, node: &NodeId) -> bool {
        self.stays_down(node) || !state.accepts_replicas(*node)
    }

    fn cannot_copy(&self, state: &State, step: &QueueMove) -> bool {
        step.add.iter().any(|node| self.is_unusable(state, node) || self.alarmed.contains(node))
    }
}

/// Counts the active moves of each node.
#[derive(Default)]
pub(super) struct Slots {
    inbound: BTreeMap<NodeId, usize>,
    outbound: BTreeMap<NodeId, usize>,
}

impl Slots {
    fn take(&mut self, step: &QueueMove, leader: Option<NodeId>) {
        receivers(step).for_each(|node| *self.inbound.entry(node).or_default() += 1);
        leader.into_iter().for_each(|node| *self.outbound.entry(node).or_default() += 1);
    }

    /// Counts a new move, unless one of its nodes is fully occupied.
    pub(super) fn try_take(&mut self, step: &QueueMove, leader: NodeId) -> bool {
        let is_free = self.outbound.get(&leader).is_none_or(|moves| *moves < MAX_OUTBOUND)
            && receivers(step).all(|node| self.inbound.get(&node).is_none_or(|moves| *moves < MAX_INBOUND));
        if is_free {
            self.take(step, Some(leader));
        }
        is_free
    }
}

fn receivers(step: &QueueMove) -> impl Iterator<Item = NodeId> + '_ {
    step.add.iter().copied().chain(step.leader.filter(|leader| !step.add.contains(leader)))
}

pub(super) fn leader_of(queue: &Queue) -> Option<NodeId> {
    queue.assignment.leader.map(|leader| leader.node)
}

/// The commands that advance all moves by one step. [`crate::next_reconfiguration`] drops the old replicas.
#[must_use]
pub fn next_steps(state: &State, conditions: &Conditions) -> Vec<Command> {
    if !state.supports(Capability::ReplicaMoves) {
        return Vec::new();
    }
    let mut slots = Slots::default();
    let mut abandoned = Vec::new();
    let mut handovers = Vec::new();
    for (id, active) in &state.balancing.active {
        let Some(queue) = state.queue(*id) else { continue };
        slots.take(&active.step, leader_of(queue));
        if is_stuck(state, conditions, queue, active) {
            abandoned.push(*id);
        } else {
            handovers.extend(handover(state, conditions, queue, active));
        }
    }
    // Evacuations get the free slots first, because they may restore redundancy.
    let evacuated = Evacuation::new(state, conditions).next_moves(&mut slots);
    let mut begun = Vec::new();
    let pending = state.balancing.running().into_iter().flat_map(|rebalance| &rebalance.pending);
    for (id, step) in pending.take(MAX_EXAMINED) {
        let leader = state.queue(*id).and_then(leader_of);
        let is_unusable = |node: &NodeId| conditions.is_unusable(state, node);
        match leader.filter(|_| !conditions.cannot_copy(state, step) && !step.leader.iter().any(is_unusable)) {
            None => abandoned.push(*id),
            Some(leader) => {
                let is_ready = !state.balancing.active.contains_key(id)
                    && receivers(step).all(|node| conditions.is_available(state, node));
                if is_ready && slots.try_take(step, leader) {
                    begun.push(*id);
                }
            }
        }
    }
    let batches = [
        (!abandoned.is_empty()).then_some(Balance::Abandon(abandoned)),
        (!evacuated.is_empty()).then_some(Balance::Evacuate(evacuated)),
        (!begun.is_empty()).then_some(Balance::Begin(begun)),
    ];
    let balance = lost_nodes(state, conditions).chain(batches.into_iter().flatten()).map(Command::Balance);
    balance.chain((!handovers.is_empty()).then_some(Command::PlanHandovers { moves: handovers })).collect()
}

/// Marks the nodes that have been down for too long, and unmarks those that are back.
fn lost_nodes<'a>(state: &'a State, conditions: &'a Conditions) -> impl Iterator<Item = Balance> + 'a {
    state.nodes().filter_map(|node| {
        let is_lost = state.balancing.lost.contains(&node.id());
        let is_overdue =
            conditions.down.get(&node.id()).zip(conditions.rebuild_after).is_some_and(|(d, after)| *d >= after);
        let changes = if is_lost { conditions.live.contains(&node.process) } else { is_overdue };
        changes.then_some(Balance::SetLost { process: node.process, lost: !is_lost })
    })
}

/// Whether a move cannot complete with the nodes that are left.
fn is_stuck(state: &State, conditions: &Conditions, queue: &Queue, active: &ActiveMove) -> bool {
    let is_gone = |node: &NodeId| conditions.stays_down(node) || state.balancing.lost.contains(node);
    if queue.assignment.leader.is_none() {
        return queue.assignment.replicas.iter().any(is_gone);
    }
    if !active.is_copied(queue) {
        return conditions.cannot_copy(state, &active.step);
    }
    if let Some(to) = active.step.leader.filter(|to| leader_of(queue) != Some(*to)) {
        return conditions.is_unusable(state, &to) || (queue.assignment.manual.is_some() && !is_in_sync(queue, to));
    }
    // The old replicas cannot leave if the queue has lost another one meanwhile. Replacing that takes a new move.
    let kept = current_replicas(&queue.assignment).filter(|node| queue.target.contains(node)).count();
    kept < active.floor(queue) && queue.target.iter().any(is_gone)
}

/// The handover of a queue whose new replicas are in sync.
fn handover(
    state: &State,
    conditions: &Conditions,
    queue: &Queue,
    active: &ActiveMove,
) -> Option<(QueueId, Epoch, NodeId)> {
    let leader = leader_of(queue).filter(|_| queue.handover.is_none() && active.is_copied(queue))?;
    let to = match active.step.leader {
        Some(to) => state.handover_candidates(queue, &conditions.live).find(|node| *node == to),
        None if queue.target.contains(&leader) => None,
        None => state.successor(queue, &conditions.live),
    };
    Some((active.step.queue, queue.assignment.epoch, to?))
}
