//! One move of a queue: how it starts, when its old replicas may leave, and how it ends.

use std::collections::BTreeSet;

use serde::{Deserialize, Serialize};
use warren_types::{Assignment, Member, NodeId, QueueId};

use super::Balancing;
use crate::replication::set_min_in_sync;
use crate::{Change, Queue, State};

/// A change of a queue's replicas, its leader, or both.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct QueueMove {
    /// The queue.
    pub queue: QueueId,
    /// The nodes that get a replica.
    pub add: Vec<NodeId>,
    /// The nodes whose replica is dropped once the new ones are in sync.
    pub drop: Vec<NodeId>,
    /// The next leader, if the leader changes.
    pub leader: Option<NodeId>,
}

/// A move that has started.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct ActiveMove {
    pub(crate) step: QueueMove,
    /// How many replicas were in sync at the start.
    in_sync: usize,
    /// Whether it belongs to a rebalance and not to an evacuation.
    pub(super) rebalances: bool,
}

/// The replicas that are in sync or trail within `max-lag`.
pub(crate) fn current_replicas(assignment: &Assignment) -> impl Iterator<Item = NodeId> + '_ {
    assignment.isr.iter().chain(&assignment.trailing).map(|member| member.node)
}

pub(super) fn is_in_sync(queue: &Queue, node: NodeId) -> bool {
    queue.assignment.isr.iter().any(|member| member.node == node)
}

impl ActiveMove {
    /// Whether all new replicas are in sync.
    pub(super) fn is_copied(&self, queue: &Queue) -> bool {
        self.step.add.iter().all(|node| is_in_sync(queue, *node))
    }

    /// The minimum number of in-sync replicas that must remain when one is dropped: as many as at the start, unless the
    /// queue's target is smaller.
    pub(super) fn floor(&self, queue: &Queue) -> usize {
        self.in_sync.min(queue.target.len())
    }

    /// Whether this old replica may leave.
    pub(crate) fn can_drop(&self, queue: &Queue, node: NodeId) -> bool {
        let remaining = current_replicas(&queue.assignment).filter(|other| *other != node).count();
        let counts = current_replicas(&queue.assignment).any(|other| other == node);
        self.is_copied(queue) && (remaining >= self.floor(queue) || !counts)
    }

    fn is_complete(&self, queue: &Queue) -> bool {
        let leader = queue.assignment.leader.map(|leader| leader.node);
        // Under `max-lag` only the leader stays in sync after the move, so no handover is possible then.
        let is_led = self.step.leader.is_none_or(|to| leader == Some(to)) || queue.plan.max_lag.is_some();
        is_led && !self.step.drop.iter().any(|node| queue.assignment.replicas.contains(node))
    }

    /// Whether a change of the policy or the nodes has overridden the move.
    fn is_overridden(&self, queue: &Queue) -> bool {
        let QueueMove { add, drop, leader, .. } = &self.step;
        let is_wanted = |node: &NodeId| queue.target.contains(node);
        !add.iter().chain(leader).all(is_wanted) || drop.iter().any(is_wanted)
    }
}

impl Balancing {
    /// Ends the move of a queue that has changed, if the move is complete or overridden.
    pub(crate) fn queue_changed(&mut self, id: QueueId, queue: &Queue) {
        let Some(active) = self.active.get(&id) else { return };
        let is_overridden = active.is_overridden(queue);
        if is_overridden || active.is_complete(queue) {
            self.end_move(id, !is_overridden);
        }
    }

    /// Ends a queue's move, if it has one.
    pub(crate) fn end_move(&mut self, id: QueueId, is_complete: bool) -> Option<QueueMove> {
        let active = self.active.remove(&id)?;
        if let Some(rebalance) = self.running_mut().filter(|_| active.rebalances) {
            *if is_complete { &mut rebalance.done } else { &mut rebalance.skipped } += 1;
        }
        Some(active.step)
    }
}

/// The queue's target, with the nodes of `drop` replaced by those of `add`.
fn replaced(target: &[NodeId], add: &[NodeId], drop: &[NodeId]) -> Vec<NodeId> {
    let mut add = add.iter().copied();
    let kept = target.iter().filter_map(|node| if drop.contains(node) { add.next() } else { Some(*node) });
    let kept: Vec<NodeId> = kept.collect();
    kept.into_iter().chain(add).collect()
}

impl Queue {
    /// Sets the queue's target nodes. Its other replicas are retired step by step (§6.6).
    pub(crate) fn set_target(&mut self, assignment: &mut Assignment, target: Vec<NodeId>) {
        self.target = target;
        let leaving = assignment.replicas.iter().filter(|node| !self.target.contains(node));
        assignment.replicas = self.target.iter().chain(leaving).copied().collect();
        set_min_in_sync(assignment, self.planned_min());
    }
}

impl State {
    /// Whether a node may get new replicas.
    pub(crate) fn accepts_replicas(&self, node: NodeId) -> bool {
        self.nodes.get(&node).is_some_and(|known| !known.drained) && !self.balancing.lost.contains(&node)
    }

    /// Starts a move. Returns `false` if it is not valid for the current queue and nodes.
    pub(super) fn begin_move(
        &mut self,
        step: &QueueMove,
        rebalances: bool,
        by_operator: bool,
        changes: &mut Vec<Change>,
    ) -> bool {
        let Some(queue) = self.queue(step.queue) else { return false };
        let target = replaced(&queue.target, &step.add, &step.drop);
        let is_valid = !self.balancing.active.contains_key(&step.queue)
            && queue.local.is_none()
            && step.drop.iter().all(|node| queue.target.contains(node))
            && step.add.iter().all(|node| !queue.target.contains(node) && self.accepts_replicas(*node))
            && step.leader.is_none_or(|leader| target.contains(&leader))
            && !target.is_empty()
            && target.iter().collect::<BTreeSet<_>>().len() == target.len();
        if !is_valid {
            return false;
        }
        let in_sync = current_replicas(&queue.assignment).count();
        // An operator's command includes the permission that manual synchronization asks for (§5.3).
        let added = step.add.iter().filter_map(|node| self.nodes.get(node)).filter(|_| by_operator);
        let called: Vec<Member> = added.map(|node| node.process.member()).collect();
        self.balancing.active.insert(step.queue, ActiveMove { step: step.clone(), in_sync, rebalances });
        self.amend(step.queue, changes, |queue, assignment| {
            queue.called.extend(called);
            queue.set_target(assignment, target);
        });
        true
    }

    /// Ends a move before it is complete. The queue returns to its old replicas, unless the new ones
    /// are all in sync.
    pub(super) fn revert_move(&mut self, id: QueueId, changes: &mut Vec<Change>) {
        let Some((queue, active)) = self.queue(id).zip(self.balancing.active.get(&id)) else { return };
        let QueueMove { add, drop, .. } = &active.step;
        let can_return = drop.iter().all(|node| queue.assignment.replicas.contains(node));
        let target = (can_return && !active.is_copied(queue)).then(|| replaced(&queue.target, drop, add));
        self.balancing.end_move(id, false);
        self.amend(id, changes, |queue, assignment| {
            if let Some(target) = target {
                queue.set_target(assignment, target);
            }
        });
    }
}
