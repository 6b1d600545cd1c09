//! Returns leaders after a fault (§6.13). A queue's *home* is the node on which its declaration, a rebalance or an
//! operator has last placed its leader. The catalog records it only while the leader is *displaced* from there.
//!
//! A return only reverses a remedy, so it restores the earlier balance and contradicts no deliberate placement.

use std::collections::BTreeSet;

use warren_policy::{Leaders, Placement, Replicas};
use warren_types::{Assignment, Epoch, NodeId, Process, QueueId};

use super::Balance;
use super::steps::leader_of;
use crate::{Capability, Command, Node, Queue, State};

/// Whether a handover could return the queue's leader. A group follows its `fail-back`, and no asynchronous mirror is in sync.
fn can_return(queue: &Queue) -> bool {
    queue.target.len() > 1 && queue.plan.group.is_none() && queue.plan.max_lag.is_none()
}

impl State {
    /// The number of queues that are not led by their home.
    #[must_use]
    pub fn displaced_leaders(&self) -> usize {
        self.homes.len()
    }

    /// The handovers that return leaders to these processes, so that at most `limit` are in progress.
    #[must_use]
    pub fn next_returns(&self, healthy: &BTreeSet<Process>, limit: usize) -> Option<Command> {
        if self.balancing.running().is_some() {
            return None;
        }
        let in_progress = self.displaced().filter(|(_, queue, _)| queue.handover.is_some()).count();
        let due = self.displaced().filter(|(id, queue, home)| {
            queue.handover.is_none()
                && queue.assignment.leader.is_some()
                && self.balancing.active_move(*id).is_none()
                && self.is_fit_to_lead(*home)
                && self.handover_candidates(queue, healthy).any(|node| node == *home)
        });
        let moves = due.map(|(id, queue, home)| (id, queue.assignment.epoch, home));
        let moves: Vec<_> = moves.take(limit.saturating_sub(in_progress)).collect();
        (!moves.is_empty()).then_some(Command::PlanHandovers { moves })
    }

    /// The command that sets these homes; `None` if there are none, or the cluster cannot record them yet.
    #[must_use]
    pub fn homes_command(&self, homes: Vec<(QueueId, NodeId)>) -> Option<Command> {
        (!homes.is_empty() && self.supports(Capability::LeaderHomes))
            .then_some(Command::Balance(Balance::SetHomes(homes)))
    }

    /// The displaced queues that a rebalance of the selected ones settles, each with its leader. The rebalance gives their
    /// homes other queues instead, so a later return would unbalance the cluster again.
    pub fn superseded_returns(&self, is_selected: impl Fn(&Queue) -> bool) -> Vec<(QueueId, NodeId)> {
        let superseded = self.displaced().filter(|(_, queue, home)| self.is_fit_to_lead(*home) && is_selected(queue));
        superseded.filter_map(|(id, queue, _)| Some((id, queue.handover.or(leader_of(queue))?))).collect()
    }

    /// The commands for handovers between fit nodes that are to be reversed later.
    pub(crate) fn temporary_handovers(&self, moves: Vec<(QueueId, Epoch, NodeId)>) -> Vec<Command> {
        let home = |id: QueueId| self.homes.get(&id).copied().or_else(|| leader_of(self.queue(id)?));
        let homes = moves.iter().filter_map(|(id, ..)| Some((*id, home(*id)?))).collect();
        let handovers = (!moves.is_empty()).then_some(Command::PlanHandovers { moves });
        handovers.into_iter().chain(self.homes_command(homes)).collect()
    }

    /// A handover away from a fit leader is deliberate, so it moves the home too.
    pub(crate) fn note_planned_handover(&mut self, id: QueueId, to: NodeId) {
        if self.queue(id).and_then(leader_of).is_some_and(|leader| self.is_fit_to_lead(leader)) {
            self.set_home(id, to);
        }
    }

    /// Records or forgets the home of a queue whose assignment has changed.
    pub(crate) fn update_home(&mut self, id: QueueId, before: &Assignment) {
        let Some(queue) = self.queue(id) else { return };
        let is_ordered =
            queue.plan.leaders == Leaders::First || (queue.plan.leaders == Leaders::Assigned && queue.is_stream());
        let newly_preferred = queue.target.first().filter(|first| is_ordered && before.replicas.first() != Some(first));
        let recorded = self.homes.get(&id).map(|home| *newly_preferred.unwrap_or(home));
        if let Some(home) = recorded.or(before.leader.map(|leader| leader.node)) {
            self.set_home(id, home);
        }
    }

    /// Gives a replica's node that cannot lead now its share of the new queues, for later.
    pub(crate) fn choose_first_home(&mut self, id: QueueId, live: &[Process]) {
        let Some(queue) = self.queue(id).filter(|queue| can_return(queue)) else { return };
        let home = match (queue.plan.leaders, &queue.plan.placement) {
            (Leaders::First, Placement::Mirrored(Replicas::Nodes(names))) => {
                self.listed_nodes(names).next().map(Node::id)
            }
            (Leaders::Balanced, _) => {
                let nodes: BTreeSet<NodeId> = queue.target.iter().copied().collect();
                let turn = (id.base().0 + u64::from(id.partition())) % nodes.len() as u64;
                nodes.into_iter().nth(usize::try_from(turn).unwrap_or(0))
            }
            _ => None,
        };
        let can_lead = |node: NodeId| self.is_fit_to_lead(node) && live.iter().any(|process| process.node == node);
        if let Some(home) = home.filter(|home| !can_lead(*home)) {
            self.set_home(id, home);
        }
    }

    pub(super) fn set_home(&mut self, id: QueueId, home: NodeId) {
        let is_displaced =
            |queue: &Queue| leader_of(queue) != Some(home) && queue.target.contains(&home) && can_return(queue);
        if self.supports(Capability::LeaderHomes) && self.queue(id).is_some_and(is_displaced) {
            self.homes.insert(id, home);
        } else {
            self.homes.remove(&id);
        }
    }

    fn displaced(&self) -> impl Iterator<Item = (QueueId, &Queue, NodeId)> {
        self.homes.iter().filter_map(|(id, home)| Some((*id, self.queue(*id)?, *home)))
    }

    fn is_fit_to_lead(&self, node: NodeId) -> bool {
        self.is_willing(node) && self.impairment(node).is_none()
    }
}
