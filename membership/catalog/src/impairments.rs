//! The impaired nodes that the controller has recorded, and their effect on leaders (§6.13).

use std::collections::{BTreeMap, BTreeSet};

use serde::{Deserialize, Serialize};
use warren_policy::{Group, Plan, SlowReplicas};
use warren_types::{NodeId, Process, QueueId};

use super::bypass::Bypass;
use super::command::Command;
use super::health::Impairment;
use super::nodes::Node;
use super::outcome::{Change, Outcome};
use super::policies::Policies;
use super::queues::Queue;
use super::{Capability, State};

/// For how many milliseconds a primary must be slow without interruption before its group switches over. Unlike a
/// handover, that disconnects clients.
const SWITCHOVER_AFTER: u64 = 30_000;

/// The part of the state that exists since cluster version 10. It names only registered processes.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct Impairments {
    processes: BTreeMap<Process, Impairment>,
    /// How often queues were deleted because a process seemed to have exited.
    drops: BTreeMap<Process, u32>,
}

impl Impairments {
    /// Forgets a process that is no longer registered.
    pub(super) fn remove(&mut self, process: &Process) {
        self.processes.remove(process);
        self.drops.remove(process);
    }

    /// The impairment of a process, unless queues with this plan disregard it.
    pub(super) fn under(&self, process: &Process, vhost: &str, plan: &Plan, policies: &Policies) -> Option<Impairment> {
        let impairment = *self.processes.get(process)?;
        let is_tolerated = impairment.is_serving() && policies.slow_replicas(vhost, plan) == SlowReplicas::Wait
            // Asynchronous replication is meant for slow networks.
            || impairment == Impairment::SlowNetwork && plan.max_lag.is_some();
        (!is_tolerated).then_some(impairment)
    }

    /// Whether no process is impaired.
    pub(super) fn is_empty(&self) -> bool {
        self.processes.is_empty()
    }
}

/// Whether a leader or primary with the first impairment should give way to a node with the second.
fn should_yield(own: Option<Impairment>, theirs: Option<Impairment>) -> bool {
    match own {
        None | Some(Impairment::Recovering) => false,
        Some(own) if own.is_serving() => theirs.is_none(),
        Some(_) => theirs.is_none_or(Impairment::is_serving),
    }
}

impl State {
    /// The recorded impairments.
    #[must_use]
    pub const fn impairments(&self) -> &BTreeMap<Process, Impairment> {
        &self.impairments.processes
    }

    /// The recorded impairment of a node's registered process.
    #[must_use]
    pub fn impairment(&self, node: NodeId) -> Option<Impairment> {
        self.impairments.processes.get(&self.nodes.get(&node)?.process).copied()
    }

    /// The impairment of a node, unless queues with this plan disregard it.
    pub(super) fn impairment_under(&self, node: NodeId, vhost: &str, plan: &Plan) -> Option<Impairment> {
        self.impairments.under(&self.nodes.get(&node)?.process, vhost, plan, &self.policies)
    }

    /// The impairment of a node, unless the queues of this group disregard it.
    pub(super) fn impairment_in(&self, node: NodeId, group: &Group) -> Option<Impairment> {
        self.impairment(node)?;
        let policy = self.policies.iter().find(|policy| !policy.operator && policy.group() == *group)?;
        self.impairment_under(node, &group.vhost, &policy.plan(true))
    }

    /// The nodes that have a slow disk or network. CPU starvation does not count: the load would follow a switchover.
    pub fn slow_nodes(&self) -> impl Iterator<Item = NodeId> {
        let slow =
            self.impairments().iter().filter(|(_, it)| matches!(it, Impairment::SlowDisk | Impairment::SlowNetwork));
        slow.map(|(process, _)| process.node)
    }

    /// Whether one of the queue's replicas is slow, so that a change of the node or the policy may affect its role.
    pub(super) fn has_slow_replica(&self, queue: &Queue) -> bool {
        let is_slow = |node: &NodeId| self.impairment(*node).is_some_and(Impairment::is_serving);
        !self.impairments.processes.is_empty() && queue.assignment.replicas.iter().any(is_slow)
    }

    /// Re-evaluates all queues with a slow replica, after a change of the policies or the cluster version.
    pub(super) fn review_slow_replicas(&mut self, changes: &mut Vec<Change>) {
        let affected = self.queues().filter(|(_, queue)| self.has_slow_replica(queue));
        for id in affected.map(|(id, _)| id).collect::<Vec<_>>() {
            self.amend(id, changes, |_, _| {});
        }
    }

    /// How often the cluster has deleted queues of this process because it seemed to have exited.
    #[must_use]
    pub fn times_dropped(&self, process: &Process) -> u32 {
        self.impairments.drops.get(process).copied().unwrap_or(0)
    }

    pub(super) fn count_drop(&mut self, process: Process) {
        if self.supports(Capability::Impairments) && self.is_registered(&process) {
            let drops = self.impairments.drops.entry(process).or_default();
            *drops = drops.wrapping_add(1);
        }
    }

    pub(super) fn set_impairments(
        &mut self,
        given: &BTreeMap<Process, Impairment>,
        changes: &mut Vec<Change>,
    ) -> Outcome {
        let before = self.impairments.clone();
        self.impairments.processes = given.clone();
        let nodes = &self.nodes;
        self.impairments
            .processes
            .retain(|process, _| nodes.get(&process.node).is_some_and(|it| it.process == *process));
        // The election that follows covers the queues of a process that is down now.
        let has_changed = |node: &&Node| {
            let impairment = self.impairment(node.id());
            impairment != Some(Impairment::Down) && impairment.as_ref() != before.processes.get(&node.process)
        };
        let earlier = Bypass { impairments: &before, ..self.bypass() };
        let mut affected = BTreeSet::new();
        for node in self.nodes().filter(has_changed).map(Node::id) {
            let differs = |queue: &Queue| self.avoided(queue) != earlier.avoided(queue, &queue.assignment);
            // A leader may avoid the node because of any earlier state, and must not do so for ever.
            let is_affected = |id: &&QueueId| self.impairment(node).is_none() || self.queue(**id).is_some_and(differs);
            affected.extend(self.index.hosted.get(&node).into_iter().flatten().filter(is_affected));
        }
        for id in affected {
            self.amend(id, changes, |_, _| {});
        }
        changes.push(Change::Impairments);
        Outcome::Done
    }

    /// The commands that move groups away from impaired primaries. `slow` has the milliseconds for which each node has
    /// been slow.
    pub(super) fn relieve_primaries(&self, live: &BTreeSet<Process>, slow: &BTreeMap<NodeId, u64>) -> Vec<Command> {
        self.primaries_to_move(live, |group, primary, to| {
            let own = self.impairment_in(primary, group);
            let has_lasted = slow.get(&primary).is_some_and(|millis| *millis >= SWITCHOVER_AFTER);
            let is_due = has_lasted || own.is_some_and(|it| !it.is_serving());
            // The groups of an unwilling primary move anyway.
            is_due && self.is_willing(primary) && should_yield(own, self.impairment_in(to, group))
        })
    }

    /// The command that replaces a queue's leader without its cooperation, if a better node may lead.
    pub(super) fn deposition(
        &self,
        id: QueueId,
        live: &BTreeSet<Process>,
        is_better: impl Fn(NodeId) -> bool,
    ) -> Option<Command> {
        let queue = self.queue(id)?;
        let assignment = &queue.assignment;
        let primary = queue.plan.group.as_ref().and_then(|group| self.primaries.get(group));
        let can_lead = |process: &Process| {
            assignment.may_lead(&process.member())
                && assignment.is_sound(process)
                && is_better(process.node)
                && primary.is_none_or(|primary| *primary == process.node)
        };
        let live: Vec<Process> = live.iter().copied().filter(can_lead).collect();
        let epoch = assignment.epoch;
        let version = assignment.version;
        // A successor that could confirm alone first waits for its predecessor, which gives other mirrors time to rejoin.
        let keeps_spare = assignment.isr.len() > 2 || assignment.min_in_sync > 1;
        (!live.is_empty()).then(|| match keeps_spare && self.supports(Capability::Depositions) {
            true => Command::Depose { queue: id, epoch, version, live },
            false => Command::Resign { queue: id, epoch, version, live, released: false },
        })
    }

    /// The commands that take queues away from impaired leaders, at most `limit` per leader at a time. A slow leader hands
    /// over. One that is cut off could not, so it is deposed. It keeps the queues that no other node can lead.
    pub(super) fn relieve_leaders(&self, live: &BTreeSet<Process>, limit: usize) -> Vec<Command> {
        let mut commands = Vec::new();
        let mut moves = Vec::new();
        for (leader, impairment) in self.impairments().iter().filter(|(process, _)| live.contains(process)) {
            let led = self.index.led.get(leader).into_iter().flatten().filter_map(|id| Some((*id, self.queue(*id)?)));
            let is_better = |queue: &Queue, to| {
                let of = |node| self.impairment_under(node, &queue.vhost, &queue.plan);
                should_yield(of(leader.node), of(to))
            };
            if impairment.is_serving() {
                let (in_progress, due): (Vec<_>, Vec<_>) = led.partition(|(_, queue)| queue.handover.is_some());
                let due = due.into_iter().filter_map(|(id, queue)| {
                    Some((id, queue.assignment.epoch, self.successor(queue, live).filter(|to| is_better(queue, *to))?))
                });
                moves.extend(due.take(limit.saturating_sub(in_progress.len())));
                continue;
            }
            let deposition = |(id, queue): (QueueId, &Queue)| self.deposition(id, live, |to| is_better(queue, to));
            commands.extend(led.filter_map(deposition).take(limit));
        }
        commands.extend((!moves.is_empty()).then_some(Command::PlanHandovers { moves }));
        commands
    }
}
