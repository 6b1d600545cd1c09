//! The cluster's nodes: their registration at each boot (§1), and what happens to queues when a
//! node registers or is forgotten (§5.5, §6.1).

use std::collections::BTreeSet;
use std::net::SocketAddr;

use serde::{Deserialize, Serialize};
use warren_types::plural;
use warren_types::{Assignment, Damage, Member, NodeId, Process, QueueId};

use super::outcome::{Change, Outcome};
use super::refusal::Refusal;
use super::replication::{Electable, set_isr};
use super::{Capability, State};

/// A node's zone and the addresses on which it listens. Each address is a `host:port` that other
/// nodes and clients can use.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Addresses {
    /// The rack, room or data centre that may fail as a whole; empty if unknown.
    pub zone: String,
    /// For other nodes (gRPC).
    pub peer: String,
    /// For AMQP clients.
    pub amqp: String,
    /// For operators (HTTP).
    pub http: String,
    /// For gossip (UDP).
    pub gossip: String,
}

impl Addresses {
    /// The address that clients can use for one of the node's listeners. A listener on all interfaces is reached at
    /// the host where the other nodes reach this node.
    #[must_use]
    pub fn reachable(&self, listener: &str) -> String {
        match (listener.parse::<SocketAddr>(), self.peer.rsplit_once(':')) {
            (Ok(address), Some((host, _))) if address.ip().is_unspecified() => format!("{host}:{}", address.port()),
            _ => listener.to_owned(),
        }
    }
}

/// A node that belongs to the cluster.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Node {
    /// Its configured name.
    pub name: String,
    /// Its latest registered process.
    pub process: Process,
    /// The random number that this process generated at startup.
    pub nonce: u64,
    /// The addresses on which it listens.
    pub addresses: Addresses,
    /// Whether it votes in the catalog.
    pub voter: bool,
    /// Whether an operator has drained the node: it should not lead and gets no new copies (§6.5).
    pub drained: bool,
    /// Whether that process is about to stop.
    pub stopping: bool,
}

/// The zone of a witness node, which only votes: it has no replicas and no clients.
pub const VOTES_ONLY: &str = "votes only";

impl Node {
    /// Whether the node is configured as a witness. This has no effect before cluster version 5.
    #[must_use]
    pub fn only_votes(&self) -> bool {
        self.addresses.zone == VOTES_ONLY
    }

    /// Its id.
    #[must_use]
    pub const fn id(&self) -> NodeId {
        self.process.node
    }

    /// Whether it may be given queues to lead.
    #[must_use]
    pub const fn is_willing(&self) -> bool {
        !self.drained && !self.stopping
    }

    /// Whether `process` has certainly exited, because a later boot of the same disk is registered (§6.7). A
    /// registration of another disk proves nothing: the old process may still run on the old disk.
    #[must_use]
    pub fn outlived(&self, process: &Process) -> bool {
        self.process.incarnation == process.incarnation && self.process.boot > process.boot
    }
}

impl State {
    pub(super) fn register(
        &mut self,
        mut node: Node,
        damaged: &[(QueueId, Damage)],
        changes: &mut Vec<Change>,
    ) -> Result<Outcome, Refusal> {
        let Node { name, process, .. } = &node;
        let refuse = |why: String| Err(Refusal::Node(why));
        if self.retired.contains(&process.member()) {
            return refuse(format!(
                "the data directory of node '{name}' is obsolete: the node was deleted, or rejoined with \
                 another directory; empty it to join again"
            ));
        }
        let known = self.nodes.get(&process.node);
        if let Some(known) = known {
            if known.name != *name {
                return refuse(format!("the names '{name}' and '{}' have the same id; rename one node", known.name));
            }
            let same_disk = known.process.incarnation == process.incarnation;
            if known.process == *process && known.nonce == node.nonce {
                return Ok(Outcome::Done);
            }
            if same_disk && known.process.boot >= process.boot {
                return Err(Refusal::OldDisk(format!(
                    "boot {} of node '{name}' was seen before (the latest is {}): its data directory was \
                     copied or rolled back",
                    process.boot, known.process.boot
                )));
            }
        }
        let only_votes = |node: &Node| self.supports(Capability::WitnessNodes) && node.only_votes();
        let drained = only_votes(&node)
            || known.is_some_and(|known| known.drained && !only_votes(known))
            || self.balancing.decommissions().contains_key(&process.node);
        // A node that is new or has changed its zone affects the placement of queues.
        let moves = known.is_none_or(|known| known.addresses.zone != node.addresses.zone);
        let joins = known.is_none();
        let before = known.map(|known| known.process);
        let process = *process;
        node.drained = drained;
        self.nodes.insert(process.node, node);
        let is_new = joins && self.supports(Capability::ReplicaMoves) && !self.queues.is_empty();
        let was_lost = self.balancing.registered(process.node, is_new);
        if let Some(before) = before {
            self.impairments.remove(&before);
            self.drop_process(&before, changes);
            if before.member() != process.member() {
                self.retired.insert(before.member());
                self.drop_member(before.member(), changes);
            }
        }
        for (id, damage) in damaged {
            self.mark_damaged(*id, &process, Some(*damage), changes);
        }
        if joins {
            self.regroup(changes);
        }
        if moves || was_lost {
            self.replan_all(changes);
        }
        changes.push(Change::Node(process.node, process.incarnation, process.boot));
        Ok(Outcome::Done)
    }

    /// Drains all witness nodes. Called when the cluster reaches the version that supports them.
    pub(super) fn drain_witnesses(&mut self) {
        for node in self.nodes.values_mut().filter(|node| node.only_votes()) {
            node.drained = true;
        }
    }

    /// Deletes the exclusive queues of a process that has exited, and the queues that existed only in it
    /// (docs/internals/PROOF.md, point 31).
    pub(super) fn drop_process(&mut self, process: &Process, changes: &mut Vec<Change>) {
        let owned = self.index.owned.iter().filter(|(owner, _)| owner.process == *process);
        let mut gone: BTreeSet<QueueId> = owned.flat_map(|(_, queues)| queues).copied().collect();
        gone.extend(self.index.local.get(process).into_iter().flatten());
        for id in gone {
            self.remove_queue(id, changes);
        }
    }

    /// Removes a permanently lost disk from every in-sync and eligible set (§1). If it was the last in-sync member, the
    /// eligible members replace it, because each of them has all committed entries. If there are none, it stays in the
    /// set, and the queue is down until an operator intervenes.
    fn drop_member(&mut self, gone: Member, changes: &mut Vec<Change>) {
        for id in self.index.hosted.get(&gone.node).cloned().unwrap_or_default() {
            let held = |queue: &super::Queue| queue.assignment.counts(&gone);
            if self.queue(id).is_some_and(held) {
                self.amend(id, changes, |_, assignment| leave_sets(assignment, |member| *member == gone));
            }
            self.end_epoch_of(id, gone, changes);
        }
    }

    /// Ends the epoch of a leader that was removed from the in-sync set, because a leader must be in sync.
    fn end_epoch_of(&mut self, id: QueueId, gone: Member, changes: &mut Vec<Change>) {
        let led = |queue: &super::Queue| queue.assignment.leader.is_some_and(|leader| leader.member() == gone);
        if self.queue(id).is_some_and(led) {
            self.elect_one(id, &Electable::new(), &BTreeSet::new(), false, changes);
        }
    }

    /// Records the damage of a process's replica, or its repair.
    pub(super) fn damaged(
        &mut self,
        id: QueueId,
        process: &Process,
        damage: Option<Damage>,
        changes: &mut Vec<Change>,
    ) -> Result<Outcome, Refusal> {
        if !self.is_registered(process) {
            return Err(Refusal::Stale("another process of the node is registered".into()));
        }
        self.mark_damaged(id, process, damage, changes);
        Ok(Outcome::Done)
    }

    /// §5.4: a process with a damaged replica is not elected until the replica is repaired. A lost replica leaves the
    /// sets like a lost disk.
    fn mark_damaged(&mut self, id: QueueId, process: &Process, damage: Option<Damage>, changes: &mut Vec<Change>) {
        let known = |queue: &super::Queue| queue.assignment.damaged.get(process) == damage.as_ref();
        if self.queue(id).is_none_or(known) {
            return;
        }
        self.amend(id, changes, |_, assignment| {
            match damage {
                Some(damage) => assignment.damaged.insert(*process, damage),
                None => assignment.damaged.remove(process),
            };
            if damage.is_some_and(|damage| damage.lost) {
                leave_sets(assignment, |member| *member == process.member());
            }
        });
        let counts = |queue: &super::Queue| queue.assignment.isr.contains(&process.member());
        if !self.queue(id).is_some_and(counts) {
            self.end_epoch_of(id, process.member(), changes);
        }
    }

    pub(super) fn forget(
        &mut self,
        node: NodeId,
        live: &[Process],
        force: bool,
        changes: &mut Vec<Change>,
    ) -> Result<Outcome, Refusal> {
        let Some(known) = self.nodes.get(&node) else {
            return Err(Refusal::Node(Refusal::NO_SUCH_NODE.into()));
        };
        let name = known.name.clone();
        let process = known.process;
        if live.contains(&process) {
            return Err(Refusal::Node(format!("node '{name}' is running: stop it before deleting it")));
        }
        let hosted = self.index.hosted.get(&node).cloned().unwrap_or_default();
        let last: Vec<QueueId> = hosted.iter().copied().filter(|id| self.is_last_copy(*id, node)).collect();
        if let (Some(first), false) = (last.first(), force) {
            let example = self.queue(*first).map_or("", |queue| &queue.name);
            return Err(Refusal::Node(format!(
                "node '{name}' has the last in-sync replica of {}, including '{example}'; start the node \
                 until they are mirrored elsewhere, or use force to delete those queues",
                plural(last.len(), "queue")
            )));
        }
        self.nodes.remove(&node);
        self.balancing.forget(node);
        self.impairments.remove(&process);
        self.retired.insert(process.member());
        self.drop_process(&process, changes);
        let (lost_partitions, lost): (Vec<_>, Vec<_>) = last.iter().partition(|id| self.partitioning(**id).count() > 1);
        for id in lost {
            self.remove_queue(id, changes);
        }
        self.regroup(changes);
        let electable = self.electable(live, &[]);
        for id in hosted {
            self.amend(id, changes, |queue, assignment| {
                leave_sets(assignment, |member| member.node == node);
                assignment.eligible.retain(|member| member.node != node);
                assignment.replicas.retain(|replica| *replica != node);
                queue.target.retain(|replica| *replica != node);
            });
            self.replan(id, changes);
            let leaderless = |queue: &super::Queue| queue.assignment.leader.is_none_or(|leader| leader.node == node);
            if self.queue(id).is_some_and(leaderless) {
                self.elect_one(id, &electable, &BTreeSet::new(), false, changes);
            }
        }
        lost_partitions.into_iter().for_each(|id| self.restart_lost_partition(id, changes));
        changes.push(Change::NodeForgotten(node));
        Ok(Outcome::Done)
    }

    /// Refuses the removal of a node if the other copies of one of its queues are all on nodes that are down. The sets
    /// still list those copies, but their disks may be lost. This is no part of [`Command::Forget`](crate::Command),
    /// because all releases must apply that in the same way.
    ///
    /// # Errors
    /// The reason, with one such queue and the nodes to start.
    pub fn check_running_copies(&self, node: NodeId, live: &[Process]) -> Result<(), String> {
        let hosted = self.index.hosted.get(&node).into_iter().flatten();
        for queue in hosted.filter(|id| !self.is_last_copy(**id, node)).filter_map(|id| self.queue(*id)) {
            let Assignment { isr, eligible, trailing, .. } = &*queue.assignment;
            let (own, others): (Vec<&Member>, Vec<_>) =
                isr.iter().chain(eligible).chain(trailing).partition(|member| member.node == node);
            let is_running = |member: &&Member| live.iter().any(|process| process.member() == **member);
            if !own.is_empty() && !others.is_empty() && !others.iter().any(is_running) {
                let names: Vec<&str> = others.iter().filter_map(|it| Some(&*self.nodes.get(&it.node)?.name)).collect();
                return Err(format!(
                    "no running node has another in-sync replica of queue '{}'; start {} first",
                    queue.name,
                    names.join(" or ")
                ));
            }
        }
        Ok(())
    }

    /// Whether no other node has an in-sync, eligible or trailing copy. False for queues that are
    /// deleted with the node's process anyway.
    fn is_last_copy(&self, id: QueueId, node: NodeId) -> bool {
        self.queue(id).is_some_and(|queue| {
            let mut holders =
                queue.assignment.isr.iter().chain(&queue.assignment.eligible).chain(&queue.assignment.trailing);
            queue.local.is_none_or(|home| home.node != node) && holders.all(|member| member.node == node)
        })
    }
}

/// Removes members from the in-sync, eligible and trailing sets. If no member that could lead would
/// be left, the in-sync set stays as it is.
fn leave_sets(assignment: &mut Assignment, leaves: impl Fn(&Member) -> bool) {
    let stay = |set: &BTreeSet<Member>| -> BTreeSet<Member> { set.iter().filter(|m| !leaves(m)).copied().collect() };
    assignment.trailing.retain(|member| !leaves(member));
    let mut isr = stay(&assignment.isr);
    if isr.is_empty() {
        // Nothing was committed since these members left, so they have all committed entries (§1).
        isr = stay(&assignment.eligible);
    }
    if isr.is_empty() {
        return;
    }
    set_isr(assignment, isr);
    assignment.eligible.retain(|member| !leaves(member));
}
