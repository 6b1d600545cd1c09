//! Moves queues to their target replicas (§6.6). Each step removes one replica outside the target, and only while
//! enough target replicas are in sync and enough copies remain. The leader goes last, after a handover.

use std::collections::BTreeSet;

use warren_types::{NodeId, Process, QueueId};

use super::State;
use super::command::Command;
use super::outcome::{Change, Outcome};
use super::queues::Queue;
use super::refusal::Refusal;
use super::replication::{Compared, set_isr};

/// Returns the next step for every queue whose replicas differ from its plan, and for every group, up to `limit`
/// commands. The controller proposes them, and calls this again when they are applied.
#[must_use]
pub fn next_reconfiguration(state: &State, live: &BTreeSet<Process>, limit: usize) -> Vec<Command> {
    let queues = state.index.moving.iter().filter_map(|id| Some((*id, state.queue(*id)?)));
    let steps = queues.filter_map(|(id, queue)| next_step(state, id, queue, live));
    steps.chain(state.group_steps(live)).take(limit).collect()
}

fn next_step(state: &State, id: QueueId, queue: &Queue, live: &BTreeSet<Process>) -> Option<Command> {
    let assignment = &queue.assignment;
    let leader = assignment.leader?;
    if !is_target_in_sync(queue) {
        return None;
    }
    let epoch = assignment.epoch;
    let version = assignment.version;
    let mut mirrors = queue.leaving().filter(|node| *node != leader.node);
    if let Some(node) = mirrors.find(|node| can_retire(state, id, queue, *node)) {
        return Some(Command::Retire { queue: id, epoch, version, node });
    }
    // A move chooses its own leader.
    if queue.target.contains(&leader.node) || queue.handover.is_some() || state.balancing.active_move(id).is_some() {
        return None;
    }
    let to = state.successor(queue, live)?;
    Some(Command::PlanHandovers { moves: vec![(id, epoch, to)] })
}

/// Whether enough target replicas are in sync to serve alone: the plan's `min-in-sync`, and at least one. Until then
/// all old replicas stay (docs/internals/PROOF.md, point 35).
fn is_target_in_sync(queue: &Queue) -> bool {
    let in_sync = queue.assignment.isr.iter().filter(|member| queue.target.contains(&member.node)).count();
    in_sync >= queue.planned_min().max(1) as usize
}

/// Whether the planned number of copies remains without this node's. A new replica may take long to catch up, and an
/// existing one may fail meanwhile.
fn can_retire(state: &State, id: QueueId, queue: &Queue, node: NodeId) -> bool {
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
        if leads || wanted || !is_target_in_sync(queue) || !can_retire(self, id, queue, node) {
            return Err(Refusal::Stale(format!("{} cannot leave queue {id} now", self.name_of(node))));
        }
        self.amend(id, changes, |_, assignment| {
            let has_other_leader = assignment.leader.is_some_and(|leader| leader.node != node);
            assert!(has_other_leader, "a replica retires only while another one leads");
            let isr = assignment.isr.iter().filter(|member| member.node != node).copied().collect();
            set_isr(assignment, isr);
            assignment.eligible.retain(|member| member.node != node);
            assignment.trailing.retain(|member| member.node != node);
            assignment.replicas.retain(|replica| *replica != node);
        });
        Ok(Outcome::Done)
    }
}
