//! Nodes whose replicas move elsewhere: decommissioned nodes, and nodes that stay down.

use std::collections::BTreeSet;

use serde::{Deserialize, Serialize};
use warren_policy::{Placement, Replicas};
use warren_types::plural;
use warren_types::{NodeId, Process, QueueId};

use super::QueueMove;
use crate::{Change, Node, Queue, Refusal, State};

/// A node that is being removed from the cluster.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Decommission {
    /// How many replicas the node had at the start.
    pub replicas: u64,
    /// Bytes per second that each node may send to new replicas.
    pub bandwidth: Option<u64>,
    /// Whether the node has no replicas left and has to stop. The controller then removes it.
    pub dismissed: bool,
}

impl State {
    /// The queues with a replica on a node, except those that are deleted with its process.
    pub(super) fn durable_on(&self, node: NodeId) -> impl Iterator<Item = (QueueId, &Queue)> {
        let hosted = self.index.hosted.get(&node).into_iter().flatten().filter_map(|id| Some((*id, self.queue(*id)?)));
        hosted.filter(move |(_, queue)| queue.local.is_none_or(|home| home.node != node))
    }

    /// How many replicas have to leave a node before it can be removed.
    #[must_use]
    pub fn replicas_to_evacuate(&self, node: NodeId) -> usize {
        self.hosted_by(node).saturating_sub(self.transient_on(node))
    }

    /// The number of exclusive and transient queues that are deleted with a node's process.
    #[must_use]
    pub fn transient_on(&self, node: NodeId) -> usize {
        self.index.local.iter().filter(|(home, _)| home.node == node).map(|(_, queues)| queues.len()).sum()
    }

    /// Whether a decommissioned node has no replicas left, and waits to be dismissed.
    #[must_use]
    pub fn is_evacuated(&self, node: NodeId) -> bool {
        let waits = self.balancing.decommissions.get(&node).is_some_and(|decommission| !decommission.dismissed);
        waits && self.durable_on(node).next().is_none()
    }

    /// Checks that these nodes can be removed, in addition to those that are already being decommissioned.
    fn check_decommission(&self, nodes: &BTreeSet<NodeId>, live: &[Process]) -> Result<(), Refusal> {
        let name = |id: &NodeId| self.nodes.get(id).map(|node| format!("'{}'", node.name));
        let names: Vec<String> =
            nodes.iter().map(name).collect::<Option<_>>().ok_or(Refusal::Node(Refusal::NO_SUCH_NODE.into()))?;
        let leaving: BTreeSet<NodeId> = nodes.iter().chain(self.balancing.decommissions.keys()).copied().collect();
        match leaving.iter().find_map(|node| self.removal_obstacle(*node, &leaving, live)) {
            Some(obstacle) => Err(Refusal::Node(format!("cannot decommission {}: {obstacle}", names.join(", ")))),
            None => Ok(()),
        }
    }

    /// Why the catalog's majority or a policy cannot be kept without one of the `leaving` nodes.
    fn removal_obstacle(&self, node: NodeId, leaving: &BTreeSet<NodeId>, live: &[Process]) -> Option<String> {
        let remaining: Vec<&Node> = self.nodes.values().filter(|node| !leaving.contains(&node.id())).collect();
        let all = remaining.len();
        let running = remaining.iter().filter(|node| live.contains(&node.process)).count();
        if all < 2 {
            return Some("at least two nodes must remain to keep the catalog's majority".to_owned());
        }
        if running * 2 <= all {
            return Some(format!("only {running} of the {all} remaining nodes are running, which is not a majority"));
        }
        let hosts = remaining.iter().filter(|node| self.accepts_replicas(node.id())).count();
        let known = self.nodes.get(&node)?;
        self.durable_on(node).find_map(|(_, queue)| self.policy_obstacle(queue, known, &remaining, hosts))
    }

    /// The condition that currently blocks the decommissioning of a node, if any.
    #[must_use]
    pub fn decommission_obstacle(&self, node: NodeId, live: &[Process]) -> Option<String> {
        let is_down = |other: &&Node| other.id() != node && !live.contains(&other.process);
        let leaving = self.balancing.decommissions.keys().copied().collect();
        self.removal_obstacle(node, &leaving, live).or_else(|| {
            let down: Vec<&Node> = self.nodes.values().filter(is_down).collect();
            self.durable_on(node).find_map(|(_, queue)| {
                let absent = down.iter().find(|other| queue.target.contains(&other.id()));
                match (queue.assignment.leader, absent) {
                    (None, _) => Some(format!("{} has no leader", queue.resource())),
                    (_, Some(absent)) if !queue.target.contains(&node) => {
                        Some(format!("{} waits for node '{}', which is down", queue.resource(), absent.name))
                    }
                    _ => None,
                }
            })
        })
    }

    /// Why a queue's policy prevents the removal of a node. `hosts` of the `remaining` nodes accept new replicas.
    fn policy_obstacle(&self, queue: &Queue, node: &Node, remaining: &[&Node], hosts: usize) -> Option<String> {
        let Placement::Mirrored(replicas) = &queue.plan.placement else { return None };
        let is_kept = |other: &&NodeId| {
            !self.accepts_replicas(**other) && remaining.iter().any(|remaining| remaining.id() == **other)
        };
        let available = hosts + queue.target.iter().filter(is_kept).count();
        let needed = match replicas {
            Replicas::Nodes(names) if self.is_listed(names, node) => {
                let policy = queue.plan.policy.as_deref().unwrap_or_default();
                return Some(format!(
                    "policy '{policy}' lists node '{}' for {}; change the policy first",
                    node.name,
                    queue.resource()
                ));
            }
            Replicas::Nodes(_) | Replicas::Count(_) => queue.target.len(),
            Replicas::All => queue.plan.min_in_sync.of(available).max(1) as usize,
        };
        (available < needed).then(|| {
            format!(
                "{} needs {}, but only {} could hold one; add or undrain a node, or lower the number in its policy",
                queue.resource(),
                plural(needed, "replica"),
                plural(available, "remaining node"),
            )
        })
    }

    pub(super) fn decommission(
        &mut self,
        nodes: &BTreeSet<NodeId>,
        bandwidth: Option<u64>,
        live: &[Process],
        changes: &mut Vec<Change>,
    ) -> Result<(), Refusal> {
        self.check_decommission(nodes, live)?;
        for node in nodes {
            let replicas = self.replicas_to_evacuate(*node) as u64;
            let decommission = Decommission { replicas, bandwidth, dismissed: false };
            self.balancing.decommissions.entry(*node).or_insert(decommission).bandwidth = bandwidth;
            self.drain(*node, true, changes)?;
        }
        self.report_bandwidth_change(changes);
        Ok(())
    }

    /// Cancels the decommissioning of a node, if there is one, and reverts the moves that are still copying.
    pub(crate) fn cancel_decommission(&mut self, node: NodeId, changes: &mut Vec<Change>) -> Result<bool, Refusal> {
        if self.balancing.is_dismissed(node) {
            return Err(Refusal::Node("the node is decommissioned and is being removed".into()));
        }
        if self.balancing.decommissions.remove(&node).is_none() {
            return Ok(false);
        }
        let moves = self.balancing.active.values().filter(|active| !active.rebalances);
        let moves = moves.filter(|active| active.step.drop.contains(&node)).map(|active| active.step.queue);
        for id in moves.collect::<Vec<_>>() {
            self.revert_move(id, changes);
        }
        Ok(true)
    }

    pub(super) fn dismiss(&mut self, node: NodeId, changes: &mut Vec<Change>) -> Result<(), Refusal> {
        // Nodes stop one at a time, so that the catalog keeps its majority.
        let is_busy = self.balancing.decommissions.values().any(|decommission| decommission.dismissed);
        if is_busy || !self.is_evacuated(node) {
            return Err(Refusal::Stale(format!("{} cannot be dismissed now", self.name_of(node))));
        }
        self.balancing.decommissions.entry(node).and_modify(|decommission| decommission.dismissed = true);
        changes.push(Change::Drained(node));
        Ok(())
    }

    pub(super) fn set_lost(&mut self, process: &Process, lost: bool, changes: &mut Vec<Change>) {
        if !self.is_registered(process) {
            return;
        }
        if lost {
            self.balancing.lost.insert(process.node);
        } else if self.balancing.lost.remove(&process.node) {
            self.replan_all(changes);
        }
    }

    /// Whether a node's replicas are moved elsewhere.
    pub(super) fn is_departing(&self, node: NodeId) -> bool {
        self.balancing.decommissions.contains_key(&node) || self.balancing.lost.contains(&node)
    }

    pub(super) fn evacuate(&mut self, step: &QueueMove, changes: &mut Vec<Change>) {
        let is_due = self.queue(step.queue).is_some_and(|queue| {
            step.drop.iter().all(|node| self.is_departing(*node) && self.may_leave(queue, *node))
                && step.add.len() == if wants_all(queue) { 0 } else { step.drop.len() }
        });
        if is_due {
            let by_operator = step.drop.iter().any(|node| self.balancing.decommissions.contains_key(node));
            self.begin_move(step, false, by_operator, changes);
        }
    }

    /// Whether the queue's policy lets its replica leave a departing node. The replicas of a lost node stay
    /// if the policy asks for that node, or if new replicas need an operator's permission.
    pub(super) fn may_leave(&self, queue: &Queue, node: NodeId) -> bool {
        let is_decommissioned = self.balancing.decommissions.contains_key(&node);
        match &queue.plan.placement {
            Placement::Local => false,
            Placement::Mirrored(Replicas::Count(_)) => is_decommissioned || !is_manual(queue),
            Placement::Mirrored(Replicas::All) => is_decommissioned,
            Placement::Mirrored(Replicas::Nodes(names)) => {
                is_decommissioned && self.nodes.get(&node).is_some_and(|known| !self.is_listed(names, known))
            }
        }
    }

    /// A node's zone; empty if it has none.
    pub(crate) fn zone(&self, node: NodeId) -> &str {
        self.nodes.get(&node).map_or("", |known| &known.addresses.zone)
    }
}

/// Whether the queue has a replica on every node, so that one that leaves is not replaced.
pub(super) fn wants_all(queue: &Queue) -> bool {
    queue.plan.placement == Placement::Mirrored(Replicas::All)
}

pub(super) fn is_manual(queue: &Queue) -> bool {
    queue.plan.synchronization == warren_policy::Synchronization::Manual
}
