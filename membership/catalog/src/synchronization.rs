//! Manual synchronization (§5.3): a replica that needs a full copy receives it only when an operator allows that. The
//! permission is stored with the queue until the copy is complete, so it survives a failover.

use std::collections::{BTreeMap, BTreeSet};

use warren_policy::Synchronization;
use warren_types::{Assignment, Member, NodeId, Process, QueueId};

use super::State;
use super::nodes::Node;
use super::outcome::{Change, Outcome};
use super::queues::Queue;
use super::refusal::Refusal;

/// Updates which replicas may receive a copy. They do not wait for an operator while the in-sync set is smaller than
/// the plan's `min-in-sync`, or while the leader's node is drained or stopping and no other member could lead.
pub(super) fn update_assignment(queue: &mut Queue, assignment: &mut Assignment, nodes: &BTreeMap<NodeId, Node>) {
    let current = |member: &Member| nodes.get(&member.node).is_some_and(|node| node.process.member() == *member);
    queue.called.retain(|member| is_behind(assignment, member) && current(member));
    let willing = |node: NodeId| nodes.get(&node).is_some_and(Node::is_willing);
    let needed = assignment.isr.len() < queue.planned_min() as usize
        || assignment.leader.is_some_and(|leader| {
            let next = |member: &Member| member.node != leader.node && willing(member.node);
            !willing(leader.node) && !assignment.isr.iter().chain(&assignment.trailing).any(next)
        });
    let manual = queue.plan.synchronization == Synchronization::Manual && !needed;
    assignment.manual = manual.then(|| queue.called.clone());
}

/// Whether the member is a replica that has yet to catch up.
fn is_behind(assignment: &Assignment, member: &Member) -> bool {
    assignment.replicas.contains(&member.node)
        && !assignment.isr.contains(member)
        && !assignment.trailing.contains(member)
}

impl State {
    /// Starts or cancels synchronization. Starting it lets all live replicas receive a copy. After cancelling, replicas
    /// that need a full copy wait again.
    pub(super) fn synchronize(
        &mut self,
        id: QueueId,
        on: bool,
        live: &[Process],
        changes: &mut Vec<Change>,
    ) -> Result<Outcome, Refusal> {
        let queue = self.queue(id).ok_or_else(|| Refusal::Stale(format!("queue {id} is gone")))?;
        let assignment = &queue.assignment;
        let processes = live.iter().filter(|process| self.is_registered(process)).map(|process| process.member());
        let called: BTreeSet<Member> = processes.filter(|member| is_behind(assignment, member)).collect();
        let automatic = queue.plan.synchronization == Synchronization::Automatic;
        if automatic && on {
            return Ok(Outcome::Planned(u32::try_from(called.len()).unwrap_or(u32::MAX)));
        }
        if automatic {
            let text = format!("{} synchronizes automatically: there is nothing to cancel", queue.resource());
            return Err(Refusal::Policy(text));
        }
        let before = queue.called.len();
        let planned = if on { called.len() } else { before };
        if on && !called.is_subset(&queue.called) {
            self.amend(id, changes, |queue, _| queue.called.extend(called));
        } else if !on && before > 0 {
            self.amend(id, changes, |queue, _| queue.called.clear());
        }
        Ok(Outcome::Planned(u32::try_from(planned).unwrap_or(u32::MAX)))
    }

    /// Re-evaluates the queues on a node whose willingness to lead has changed. That decides whether they need a replica
    /// that waits for manual synchronization, or is slow.
    pub(super) fn update_needed_replicas(&mut self, node: NodeId, changes: &mut Vec<Change>) {
        for id in self.index.hosted.get(&node).cloned().unwrap_or_default() {
            let may_need =
                |queue: &Queue| queue.plan.synchronization == Synchronization::Manual || self.has_slow_replica(queue);
            if self.queue(id).is_some_and(may_need) {
                self.amend(id, changes, |_, _| {});
            }
        }
    }
}
