//! Planned changes of leadership (§6.5): away from nodes that should not lead, and to spread leaders evenly. A planned
//! handover is a mark on the queue. The queue's leader completes it with `Handover` or cancels it with `KeepLeading`.
//! Only an in-sync member can become the next leader.
//!
//! A node is *willing* to lead if it is neither drained nor stopping.

use std::collections::BTreeSet;

use serde::Serialize;
use warren_policy::{Group, Placement};
use warren_types::{Epoch, NodeId, Process, QueueId};

use super::balance::{Conditions, Planner, Scope, Weights};
use super::command::Command;
use super::health::Impairment;
use super::nodes::Node;
use super::outcome::{Change, Outcome};
use super::queues::Queue;
use super::refusal::Refusal;
use super::replication::Compared;
use super::{Capability, State};

/// A planned change of a queue's leader.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub struct Move {
    /// The queue.
    pub queue: QueueId,
    /// The epoch that the plan is for.
    pub epoch: Epoch,
    /// The current leader.
    pub from: NodeId,
    /// The next leader.
    pub to: NodeId,
}

/// The queues that a node leads, counted by whether another node can take them over.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize)]
pub struct Led {
    /// Queues that another replica could take over: it is live, willing and in sync.
    pub movable: usize,
    /// Queues with another live and willing replica that is not in sync yet. Queues that any
    /// replica may lead as soon as this node has stopped do not count.
    pub waiting: usize,
    /// The other queues with several replicas: there is no replica to wait for.
    pub stuck: usize,
}

/// Returns the commands that move leadership away from nodes that should not lead. Groups whose primary is such a node
/// get a new primary, and queues are handed over, at most `limit` per node at a time.
#[must_use]
pub fn next_handovers(state: &State, live: &BTreeSet<Process>, limit: usize) -> Vec<Command> {
    let mut commands = state.primaries_to_move(live, |_, primary, _| !state.is_willing(primary));
    let mut moves = Vec::new();
    // The leaders of a decommissioned node move with its replicas, which spares them a second handover.
    let is_decommissioned = |node: &Node| !node.stopping && state.balancing.decommissions().contains_key(&node.id());
    for node in state.nodes().filter(|node| !node.is_willing() && !is_decommissioned(node)) {
        let Some(led) = state.index.led.get(&node.process) else { continue };
        let led = led.iter().filter_map(|id| Some((*id, state.queue(*id)?)));
        let (in_progress, due): (Vec<_>, Vec<_>) = led.partition(|(_, queue)| queue.handover.is_some());
        let due = due.into_iter().filter_map(|(id, queue)| {
            let to = state.successor(queue, live)?;
            Some((id, queue.assignment.epoch, to))
        });
        moves.extend(due.take(limit.saturating_sub(in_progress.len())));
    }
    if !moves.is_empty() {
        commands.push(Command::PlanHandovers { moves });
    }
    commands
}

/// Returns the handovers that spread leaders evenly, as far as plans and in-sync sets allow. No replica
/// moves, so this works in clusters of any version.
#[must_use]
pub fn rebalance(state: &State, live: &BTreeSet<Process>) -> Vec<Move> {
    let conditions = Conditions { live: live.clone(), ..Conditions::default() };
    let scope = Scope { leaders_only: true, ..Scope::default() };
    let moves = Planner::new(state, &conditions, &Weights::default(), scope).plan();
    let handovers = moves.into_iter().filter_map(|step| {
        let assignment = &state.queue(step.queue)?.assignment;
        Some(Move { queue: step.queue, epoch: assignment.epoch, from: assignment.leader?.node, to: step.leader? })
    });
    handovers.collect()
}

impl State {
    /// Whether a node may be given queues to lead.
    pub(super) fn is_willing(&self, node: NodeId) -> bool {
        self.nodes.get(&node).is_some_and(Node::is_willing)
    }

    /// Whether an operator has drained a node.
    pub(super) fn is_drained(&self, node: NodeId) -> bool {
        self.nodes.get(&node).is_some_and(|node| node.drained)
    }

    /// The nodes that could take over from the queue's leader, best first. They are in the queue's target, live,
    /// willing and in sync.
    pub(super) fn handover_candidates<'a>(
        &'a self,
        queue: &'a Queue,
        live: &'a BTreeSet<Process>,
    ) -> impl Iterator<Item = NodeId> + 'a {
        let assignment = &queue.assignment;
        queue.target.iter().copied().filter(move |node| {
            let process = self.nodes.get(node).filter(|node| node.is_willing()).map(|node| node.process);
            let leads = assignment.leader.is_some_and(|leader| leader.node == *node);
            let able =
                |p: Process| live.contains(&p) && assignment.isr.contains(&p.member()) && assignment.is_sound(&p);
            !leads && process.is_some_and(able)
        })
    }

    /// The node to which the leader could hand the queue over. Queues of a group go to its primary
    /// only.
    pub(super) fn successor(&self, queue: &Queue, live: &BTreeSet<Process>) -> Option<NodeId> {
        let primary = queue.plan.group.as_ref().and_then(|group| self.primaries.get(group));
        let candidates = self.handover_candidates(queue, live).filter(|node| primary.is_none_or(|it| it == node));
        candidates.min_by_key(|node| self.impairment_under(*node, &queue.vhost, &queue.plan))
    }

    /// The command that starts a new epoch of a queue; `None` if it has no leader. It is a handover if another replica
    /// can lead: the `preferred` one, if possible. Otherwise, or if the leader itself is preferred, the leader resigns,
    /// and the controller holds an election.
    #[must_use]
    pub fn restart(&self, id: QueueId, preferred: Option<NodeId>, live: &BTreeSet<Process>) -> Option<Command> {
        let queue = self.queue(id)?;
        let leader = queue.assignment.leader?;
        let epoch = queue.assignment.epoch;
        let version = queue.assignment.version;
        let is_possible =
            |to: &NodeId| queue.plan.group.is_none() && self.handover_candidates(queue, live).any(|node| node == *to);
        let next = preferred.filter(is_possible).or_else(|| self.successor(queue, live));
        Some(match next.filter(|_| preferred != Some(leader.node)) {
            Some(to) => Command::PlanHandovers { moves: vec![(id, epoch, to)] },
            None => Command::Resign { queue: id, epoch, version, live: vec![leader], released: false },
        })
    }

    /// Counts the queues that a node leads by whether others could lead them. Queues that exist
    /// only in one process do not count.
    #[must_use]
    pub fn led_of(&self, node: NodeId, live: &BTreeSet<Process>) -> Led {
        let mut of = Led::default();
        let Some(known) = self.nodes.get(&node) else { return of };
        let process = known.process;
        let stopping = known.stopping;
        for queue in self.index.led.get(&process).into_iter().flatten().filter_map(|id| self.queue(*id)) {
            if self.handover_candidates(queue, live).next().is_some() {
                of.movable += 1;
            } else if self.has_other_host(queue, node, live) && !(stopping && queue.plan.unclean_after_stop == Some(0))
            {
                of.waiting += 1;
            } else if queue.target.len() > 1 {
                of.stuck += 1;
            }
        }
        of
    }

    /// Whether another live and willing node is in the queue's target.
    fn has_other_host(&self, queue: &Queue, node: NodeId, live: &BTreeSet<Process>) -> bool {
        let is_up = |other: &NodeId| live.iter().any(|process| process.node == *other);
        queue.target.iter().any(|other| *other != node && self.is_willing(*other) && is_up(other))
    }

    /// The queues that a node leads and that no other node can take over, even later: they are unavailable while the
    /// node is stopped. Excludes queues that are deleted with the node's process.
    #[must_use]
    pub fn stuck_on(&self, node: NodeId, live: &BTreeSet<Process>) -> Vec<QueueId> {
        let Some(process) = self.nodes.get(&node).map(|node| node.process) else { return Vec::new() };
        let led = self.index.led.get(&process).into_iter().flatten().copied();
        let stuck = |id: &QueueId| {
            self.queue(*id).is_some_and(|queue| {
                queue.plan.placement != Placement::Local
                    && self.handover_candidates(queue, live).next().is_none()
                    && !self.has_other_host(queue, node, live)
            })
        };
        led.filter(stuck).collect()
    }

    /// Returns moves for the groups in which `is_better(group, primary, other)` holds for another node. The next primary is
    /// in sync in all queues of the group, or else trails within `max-lag` and catches up first (§4.2).
    pub(super) fn primaries_to_move(
        &self,
        live: &BTreeSet<Process>,
        is_better: impl Fn(&Group, NodeId, NodeId) -> bool,
    ) -> Vec<Command> {
        let settled = self.groups().filter(|(group, ..)| self.next_primary(group).is_none());
        let moves = settled.filter_map(|(group, settings, primary)| {
            let named = self.listed_nodes(&settings.nodes).filter(|node| is_better(group, primary, node.id()));
            let able: Vec<_> = named.filter(|node| node.is_willing() && live.contains(&node.process)).collect();
            let whole = able.iter().find(|node| self.is_in_sync_in_all(group, &node.process));
            let can_catch_up =
                settings.max_lag.is_some() && self.impairment(primary).is_none_or(Impairment::is_serving);
            let trails = |node: &&&Node| can_catch_up && self.is_in_sync_or_trailing_in_all(group, &node.process);
            let to = whole.or_else(|| able.iter().find(trails))?;
            Some(Command::MovePrimary { group: group.clone(), to: to.id(), live: live.iter().copied().collect() })
        });
        moves.collect()
    }

    /// Drains or undrains a node (§6.5). Undraining also cancels a decommissioning.
    pub(super) fn drain(&mut self, node: NodeId, drained: bool, changes: &mut Vec<Change>) -> Result<Outcome, Refusal> {
        let was_decommissioned = !drained && self.cancel_decommission(node, changes)?;
        let Some(known) = self.nodes.get_mut(&node) else {
            return Err(Refusal::Node(Refusal::NO_SUCH_NODE.into()));
        };
        if known.drained == drained || (was_decommissioned && known.only_votes()) {
            return Ok(Outcome::Done);
        }
        if Capability::WitnessNodes.is_in(self.version) && known.only_votes() {
            return Err(Refusal::Node(format!("node '{}' is a witness (node.votes-only)", known.name)));
        }
        known.drained = drained;
        changes.push(Change::Drained(node));
        self.update_needed_replicas(node, changes);
        if drained {
            self.cancel_handovers_to(node, changes);
        } else {
            // The node may now receive the replicas that it was denied while drained.
            self.replan_all(changes);
        }
        Ok(Outcome::Done)
    }

    /// Marks a process as about to stop: it is given no more queues to lead.
    pub(super) fn stop(&mut self, process: &Process, changes: &mut Vec<Change>) -> Result<Outcome, Refusal> {
        let Some(known) = self.nodes.get_mut(&process.node).filter(|node| node.process == *process) else {
            return Err(Refusal::Stale("another process of the node is registered".into()));
        };
        if !known.stopping {
            known.stopping = true;
            changes.push(Change::Drained(process.node));
            self.cancel_handovers_to(process.node, changes);
            self.update_needed_replicas(process.node, changes);
        }
        Ok(Outcome::Done)
    }

    /// Removes a stopping process from the in-sync sets that others lead, so that commits do not
    /// wait for it when it is gone.
    pub(super) fn depart(&mut self, process: &Process, changes: &mut Vec<Change>) -> Result<Outcome, Refusal> {
        self.stop(process, changes)?;
        for id in self.index.hosted.get(&process.node).cloned().unwrap_or_default() {
            self.shrink(id, process.member(), changes);
        }
        Ok(Outcome::Done)
    }

    /// Cancels all planned handovers to this node.
    fn cancel_handovers_to(&mut self, node: NodeId, changes: &mut Vec<Change>) {
        let hosted = self.index.hosted.get(&node).into_iter().flatten().copied();
        let is_planned = |id: &QueueId| self.queue(*id).is_some_and(|queue| queue.handover == Some(node));
        let planned: Vec<QueueId> = hosted.filter(is_planned).collect();
        for id in planned {
            self.amend(id, changes, |queue, _| queue.handover = None);
        }
    }

    /// Marks queues to be handed over. Skips those that are in another epoch or whose next leader
    /// is not able to lead.
    pub(super) fn plan_handovers(&mut self, moves: &[(QueueId, Epoch, NodeId)], changes: &mut Vec<Change>) -> Outcome {
        let mut planned = 0;
        for (id, epoch, to) in moves {
            let fits = self.queue(*id).is_some_and(|queue| {
                let assignment = &queue.assignment;
                let member = self.nodes.get(to).filter(|node| node.is_willing()).map(|node| node.process.member());
                assignment.epoch == *epoch
                    && queue.handover != Some(*to)
                    && assignment.leader.is_some_and(|leader| leader.node != *to)
                    && queue.target.contains(to)
                    && member.is_some_and(|member| assignment.isr.contains(&member))
            });
            if fits {
                self.note_planned_handover(*id, *to);
                self.amend(*id, changes, |queue, _| queue.handover = Some(*to));
                planned += 1;
            }
        }
        Outcome::Planned(planned)
    }

    /// Cancels a handover that did not finish in time, so that the leader continues. The version increases, so any
    /// `Handover` that the leader proposed earlier is refused if it still arrives.
    pub(super) fn keep_leading(
        &mut self,
        id: QueueId,
        compared: Compared,
        changes: &mut Vec<Change>,
    ) -> Result<Outcome, Refusal> {
        self.compared(id, compared)?;
        self.amend(id, changes, |queue, _| queue.handover = None);
        Ok(Outcome::Done)
    }
}
