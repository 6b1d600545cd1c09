//! Moves queues to the replicas that their plans want (§6.6). Each step removes one replica that is
//! no longer wanted, and only while enough of the wanted ones are in sync and enough copies remain.
//! The leader goes last, after a handover.

use std::collections::BTreeSet;

use warren_replication::types::{NodeId, Process, QueueId};

use super::State;
use super::command::{Change, Command, Outcome};
use super::queues::Queue;
use super::refusal::Refusal;
use super::replication::{Compared, set_isr};

/// Returns the next step of every queue whose replicas differ from its plan, and of every group, up
/// to `most` commands. The controller proposes them and asks again when they are applied.
#[must_use]
pub fn next_reconfiguration(state: &State, live: &BTreeSet<Process>, most: usize) -> Vec<Command> {
    let queues = state.index.moving.iter().filter_map(|id| Some((*id, state.queue(*id)?)));
    let steps = queues.filter_map(|(id, queue)| next_step(state, id, queue, live));
    steps.chain(state.group_steps(live)).take(most).collect()
}

fn next_step(state: &State, id: QueueId, queue: &Queue, live: &BTreeSet<Process>) -> Option<Command> {
    let assignment = &queue.assignment;
    let leader = assignment.leader?;
    if !enough(queue) {
        return None;
    }
    let (epoch, version) = (assignment.epoch, assignment.version);
    let mut mirrors = queue.leaving().filter(|node| *node != leader.node);
    if let Some(node) = mirrors.find(|node| can_be_spared(state, id, queue, *node)) {
        return Some(Command::Retire { queue: id, epoch, version, node });
    }
    // A move chooses its own leader.
    if queue.target.contains(&leader.node) || queue.handover.is_some() || state.balancing.active_move(id).is_some() {
        return None;
    }
    let to = state.successor(queue, live)?;
    Some(Command::PlanHandovers { moves: vec![(id, epoch, to)] })
}

/// Whether enough of the wanted replicas are in sync to serve alone: as many as the plan's
/// `min-in-sync`, and at least one. Until then all old replicas stay (docs/PROOF.md, point 35).
fn enough(queue: &Queue) -> bool {
    let in_sync = queue.assignment.isr.iter().filter(|member| queue.target.contains(&member.node)).count();
    in_sync >= queue.planned_min().max(1) as usize
}

/// Whether as many copies as the plan wants remain without this node's. A new replica may take long
/// to catch up, and an existing one may fail meanwhile.
fn can_be_spared(state: &State, id: QueueId, queue: &Queue, node: NodeId) -> bool {
    if let Some(active) = state.balancing.active_move(id).filter(|active| active.step.drop.contains(&node)) {
        return active.can_drop(queue, node);
    }
    let assignment = &queue.assignment;
    let copies = || assignment.isr.iter().chain(&assignment.trailing);
    let stay = copies().filter(|member| member.node != node).count();
    stay >= queue.target.len() || copies().count() == stay
}

impl State {
    pub(super) fn retire(
        &mut self,
        id: QueueId,
        compared: Compared,
        node: NodeId,
        changes: &mut Vec<Change>,
    ) -> Result<Outcome, Refusal> {
        let queue = self.compared(id, compared)?;
        let leads = queue.assignment.leader.is_none_or(|leader| leader.node == node);
        let wanted = !queue.leaving().any(|leaving| leaving == node);
        if leads || wanted || !enough(queue) || !can_be_spared(self, id, queue, node) {
            return Err(Refusal::Stale(format!("node {node} cannot leave queue {id} now")));
        }
        self.amend(id, changes, |_, assignment| {
            let isr = assignment.isr.iter().filter(|member| member.node != node).copied().collect();
            set_isr(assignment, isr);
            assignment.eligible.retain(|member| member.node != node);
            assignment.trailing.retain(|member| member.node != node);
            assignment.replicas.retain(|replica| *replica != node);
        });
        Ok(Outcome::Done)
    }
}
