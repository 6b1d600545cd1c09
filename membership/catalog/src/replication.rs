//! Leaders and in-sync sets: the catalog's part of the replication protocol (§1, §4.3, §6.1–6.5).
//! All decisions are made while a command is applied, from the sets as they are at that moment.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

use warren_types::{Assignment, Boot, Epoch, Member, NodeId, Process, QueueId, Version, mutate};

use super::bypass::Bypass;
use super::outcome::{Change, Outcome};
use super::queues::{IndexedFields, Queue};
use super::refusal::Refusal;
use super::{Capability, State};
use super::{synchronization, unclean};

/// The processes that can be elected, by node: live, registered and not excluded.
pub(super) type Electable = BTreeMap<NodeId, Process>;

/// The epoch and version that a command expects the queue to have (§4.3).
#[derive(Clone, Copy)]
pub(super) struct Compared {
    pub(super) epoch: Epoch,
    pub(super) version: Version,
}

/// Replaces the in-sync set and updates the eligible set to match (§1). Below `min-in-sync` nothing
/// is committed, so members that leave then can still lead safely. At or above it, the eligible set
/// is empty.
pub(super) fn set_isr(assignment: &mut Assignment, isr: BTreeSet<Member>) {
    let mut eligible = std::mem::take(&mut assignment.eligible);
    if isr.len() < assignment.min_in_sync as usize {
        eligible.extend(assignment.isr.difference(&isr));
        eligible.retain(|member| !isr.contains(member));
        assignment.eligible = eligible;
    }
    assignment.isr = isr;
}

/// Adjusts `min-in-sync` to the plan. It is lowered immediately (§6.6), but raised only up to the number of in-sync
/// members. So a change of plan or a new node never stops a queue that could continue under the old minimum.
pub(super) fn set_min_in_sync(assignment: &mut Assignment, planned: u32) {
    let in_sync = u32::try_from(assignment.isr.len()).unwrap_or(u32::MAX);
    assignment.min_in_sync = planned.min(in_sync.max(assignment.min_in_sync));
    if in_sync >= assignment.min_in_sync {
        assignment.eligible.clear();
    }
}

impl State {
    /// The live, registered processes by node, without the nodes in `unwilling`.
    pub(super) fn electable(&self, live: &[Process], unwilling: &[NodeId]) -> Electable {
        let may = |process: &&Process| self.is_registered(process) && !unwilling.contains(&process.node);
        live.iter().filter(may).map(|process| (process.node, *process)).collect()
    }

    /// Changes a queue and its assignment, raises its version (§1) and updates the index.
    pub(super) fn amend(
        &mut self,
        id: QueueId,
        changes: &mut Vec<Change>,
        change: impl FnOnce(&mut Queue, &mut Assignment),
    ) {
        let has_notes = self.supports(Capability::Notes);
        let drops_lost = self.supports(Capability::LostWitnesses);
        mutate!(KeepLostWitness: let drops_lost = false);
        let Some(queue) = self.queues.get_mut(&id) else { return };
        let before = IndexedFields::from(&**queue);
        let current = queue.assignment.epoch;
        let mut assignment = Assignment::clone(&queue.assignment);
        assignment.version = assignment.version.next();
        change(queue, &mut assignment);
        // A damage report ends with its process: the node's next process reports its own (§5.4).
        assignment.damaged.retain(|process, _| self.nodes.get(&process.node).is_some_and(|n| n.process == *process));
        queue.forced &= assignment.leader.is_none();
        unclean::update_assignment(queue, &mut assignment, &self.nodes, &self.primaries, &self.moving);
        Bypass { impairments: &self.impairments, nodes: &self.nodes, policies: &self.policies, version: self.version }
            .update_assignment(queue, &mut assignment);
        synchronization::update_assignment(queue, &mut assignment, &self.nodes);
        // A planned handover is valid in one epoch only, and its target must be in sync (§6.5).
        let epoch = assignment.epoch;
        let isr = &assignment.isr;
        let is_valid = |to: &NodeId| epoch == current && isr.iter().any(|member| member.node == *to);
        queue.handover = queue.handover.filter(is_valid);
        // A member that drops its copy and gets a new one is no longer a witness. Neither is a member that has lost
        // entries: its damage report ends when it discards the rest, and its log is then shorter than it was.
        let lost = assignment.damaged.iter().filter(|(_, damage)| damage.lost && drops_lost);
        queue.witnesses.retain(|_, members| {
            members.retain(|member| {
                let keeps_copy = assignment.keeps(*member);
                mutate!(KeepDroppedWitness: let keeps_copy = true);
                keeps_copy && lost.clone().all(|(process, _)| process.member() != *member)
            });
            !members.is_empty()
        });
        if has_notes && (queue.assignment.is_short() || assignment.unclean != queue.assignment.unclean) {
            queue.generation = queue.generation.wrapping_add(1);
        }
        let previous = std::mem::replace(&mut queue.assignment, Arc::new(assignment));
        self.index.amend(id, &before, queue);
        self.balancing.queue_changed(id, queue);
        if self.reassignments.get(&id).is_some_and(|reassignment| reassignment.is_complete(queue)) {
            self.reassignments.remove(&id);
        }
        self.update_home(id, &previous);
        self.share(id);
        changes.push(Change::Queue(id));
    }

    /// Returns the queue if its epoch and version are still the expected ones.
    pub(super) fn compared(&self, id: QueueId, compared: Compared) -> Result<&Queue, Refusal> {
        let queue = self.queue(id).ok_or_else(|| Refusal::Stale(format!("queue {id} is gone")))?;
        let Compared { epoch, version } = compared;
        let now = &queue.assignment;
        if now.epoch == epoch && now.version == version {
            return Ok(queue);
        }
        let why = format!("queue {id} is at epoch {} version {}, not {epoch} and {version}", now.epoch, now.version);
        Err(Refusal::Stale(why))
    }

    pub(super) fn change_isr(
        &mut self,
        id: QueueId,
        compared: Compared,
        isr: &BTreeSet<Member>,
        trailing: &BTreeSet<Member>,
        changes: &mut Vec<Change>,
    ) -> Result<Outcome, Refusal> {
        let queue = self.compared(id, compared)?;
        let assignment = &queue.assignment;
        let fault = self.isr_fault(assignment, isr, trailing);
        let planned = queue.planned_min();
        let follows = assignment.predecessor.is_some_and(|predecessor| {
            // A former leader that rejoins has reported in this epoch. So its process no longer leads, and there is no
            // need to wait for its lease.
            let member = predecessor.member();
            self.is_registered(&predecessor) && isr.contains(&member) && !assignment.isr.contains(&member)
        });
        let refused = fault.is_some();
        // A refused change also raises the version, so that the proposal is resolved (§4.3).
        self.amend(id, changes, |_, assignment| {
            if !refused {
                let has_leader = assignment.leader.is_some_and(|leader| isr.contains(&leader.member()));
                assert!(has_leader, "a new in-sync set includes the leader");
                set_isr(assignment, isr.clone());
                assignment.trailing.clone_from(trailing);
                set_min_in_sync(assignment, planned);
                assignment.predecessor_released |= follows;
            }
        });
        fault.map_or(Ok(Outcome::Done), |why| Err(Refusal::Stale(why)))
    }

    /// Returns why these sets are not valid, or `None` if they are (§4.3, §4.4).
    fn isr_fault(
        &self,
        assignment: &Assignment,
        isr: &BTreeSet<Member>,
        trailing: &BTreeSet<Member>,
    ) -> Option<String> {
        let Some(leader) = assignment.leader else {
            return Some("the queue has no leader".into());
        };
        if !isr.contains(&leader.member()) {
            return Some("the leader is always in sync".into());
        }
        if !isr.is_disjoint(trailing) {
            return Some("a replica cannot be both in sync and trailing".into());
        }
        let known = |member: &&Member| assignment.isr.contains(member) || assignment.trailing.contains(member);
        let invalid = isr.iter().chain(trailing).filter(|member| !known(member)).find(|member| {
            // A process that is about to stop is not added again: commits would wait for it.
            let stays = |node: &super::Node| node.process.member() == **member && !node.stopping;
            let current = self.nodes.get(&member.node).is_some_and(stays);
            !current || !assignment.replicas.contains(&member.node)
        });
        invalid.map(|member| format!("{} is not a replica, or its disk was replaced", self.name_of(member.node)))
    }

    /// Elects a leader for every queue that needs one, and removes dead processes from the in-sync
    /// sets of other queues (§6.2). Each queue is decided independently.
    pub(super) fn elect(
        &mut self,
        dead: &[Process],
        live: &[Process],
        unwilling: &[NodeId],
        listed: &[(QueueId, Epoch)],
        changes: &mut Vec<Change>,
    ) -> Outcome {
        let electable = self.electable(live, unwilling);
        // If a node has registered a later boot, a report that its earlier process died is
        // outdated.
        let dead: BTreeSet<Process> = dead.iter().filter(|process| self.is_registered(process)).copied().collect();
        let gone: BTreeSet<Member> = dead.iter().map(|process| process.member()).collect();

        let led_by_gone =
            self.index.led.iter().filter(|(leader, _)| dead.contains(leader) || !self.is_registered(leader));
        let mut due: BTreeSet<QueueId> = led_by_gone.flat_map(|(_, queues)| queues).copied().collect();
        due.extend(&self.index.down);
        due.extend(self.replace_dead_primaries(&electable, changes));
        let in_epoch = |(id, epoch): &&(QueueId, Epoch)| self.queue(*id).is_some_and(|q| q.assignment.epoch == *epoch);
        due.extend(listed.iter().filter(in_epoch).map(|(id, _)| *id));

        let mut led = 0;
        let mut down = 0;
        for id in &due {
            match self.elect_one(*id, &electable, &gone, false, changes) {
                Some(_) => led += 1,
                None => down += 1,
            }
        }
        for process in &dead {
            let hosted = self.index.hosted.get(&process.node).cloned().unwrap_or_default();
            for id in hosted.difference(&due) {
                self.shrink(*id, process.member(), changes);
            }
        }
        Outcome::Elected { led, down }
    }

    /// Removes a dead replica from a queue's in-sync or trailing set, but never the last in-sync
    /// member (§1).
    pub(super) fn shrink(&mut self, id: QueueId, gone: Member, changes: &mut Vec<Change>) {
        let Some(queue) = self.queue(id) else { return };
        let assignment = &queue.assignment;
        let leads = assignment.leader.is_some_and(|leader| leader.member() == gone);
        if assignment.leader.is_some() && assignment.trailing.contains(&gone) {
            return self.amend(id, changes, |_, assignment| {
                assignment.trailing.remove(&gone);
            });
        }
        if leads || assignment.isr.len() < 2 || !assignment.isr.contains(&gone) {
            return;
        }
        self.amend(id, changes, |_, assignment| {
            let mut isr = assignment.isr.clone();
            isr.remove(&gone);
            assert!(!isr.is_empty(), "the last in-sync member is never removed");
            set_isr(assignment, isr);
        });
    }

    /// Starts a new epoch for one queue. The leader is the first electable replica that is in sync, or else the first
    /// eligible one; otherwise the queue has no leader (§6.2, §6.3). If the queue had no leader and gets none, nothing
    /// changes.
    pub(super) fn elect_one(
        &mut self,
        id: QueueId,
        electable: &Electable,
        gone: &BTreeSet<Member>,
        released: bool,
        changes: &mut Vec<Change>,
    ) -> Option<Process> {
        let queue = self.queue(id)?;
        let old = &queue.assignment;
        let candidate = |set: &BTreeSet<Member>| {
            let processes = old.replicas.iter().filter_map(|node| electable.get(node));
            let candidates = processes.filter(|process| set.contains(&process.member()) && old.is_sound(process));
            // A node that is impaired, draining or stopping may lead if no other can (§6.5, §6.13).
            let reluctance = |process: &&Process| {
                let impairment = self.impairment_under(process.node, &queue.vhost, &queue.plan);
                (impairment.is_some_and(|it| !it.is_serving()), !self.is_willing(process.node), impairment)
            };
            candidates.min_by_key(reluctance).copied()
        };
        // The primary of the queue's group comes first if it is in sync.
        let primary = queue.plan.group.as_ref().and_then(|group| electable.get(self.primaries.get(group)?));
        let primary = primary.filter(|process| old.isr.contains(&process.member()) && old.is_sound(process)).copied();
        let chosen = primary.or_else(|| candidate(&old.isr)).or_else(|| candidate(&old.eligible));
        if chosen.is_none() && old.leader.is_none() {
            return None;
        }
        if let Some(leader) = &chosen {
            let is_complete = old.isr.contains(&leader.member()) || old.eligible.contains(&leader.member());
            assert!(is_complete, "a clean election chooses an in-sync or eligible replica");
            assert!(old.is_sound(leader), "a clean election never chooses a damaged replica");
        }
        let (predecessor, predecessor_released) = self.fence(old, chosen, released);
        self.amend(id, changes, |_, assignment| {
            assignment.epoch = assignment.epoch.next();
            assignment.leader = chosen;
            assignment.predecessor = predecessor;
            assignment.predecessor_released = predecessor_released;
            if let Some(leader) = chosen {
                // Without a new leader the in-sync set stays as it was. An elected eligible member
                // replaces it (§1).
                let stays = assignment.isr.contains(&leader.member());
                let mut isr: BTreeSet<Member> =
                    assignment.isr.iter().filter(|m| stays && !gone.contains(m)).copied().collect();
                isr.insert(leader.member());
                set_isr(assignment, isr);
                assignment.trailing.retain(|member| !gone.contains(member));
            }
        });
        chosen
    }

    /// Returns the process whose lease the new leader must wait for, and whether it can skip the wait (§6.7). Besides
    /// the replaced leader, an earlier one may still hold a lease, if its successor was replaced before it had finished
    /// waiting. The wait can be skipped only if neither of them can hold a lease.
    pub(super) fn fence(&self, old: &Assignment, chosen: Option<Process>, released: bool) -> (Option<Process>, bool) {
        if released {
            // A leader can release its lease only after all earlier leases have expired.
            return (old.leader.or(old.predecessor), true);
        }
        let holds = |process: &Process| {
            chosen != Some(*process) && !self.nodes.get(&process.node).is_some_and(|node| node.outlived(process))
        };
        let last = old.leader.filter(holds);
        let earlier = old.predecessor.filter(|process| !old.predecessor_released && holds(process));
        match (last, earlier) {
            (None, None) => (old.leader.or(old.predecessor), true),
            (Some(one), None) | (None, Some(one)) => (Some(one), false),
            // Both may hold a lease, but only one process can be recorded. Record a boot number that is never reached,
            // so that no registration can end the wait early.
            (Some(last), Some(_)) => (Some(Process { boot: Boot(u64::MAX), ..last }), false),
        }
    }

    pub(super) fn hand_over(
        &mut self,
        id: QueueId,
        compared: Compared,
        to: Option<NodeId>,
        live: &[Process],
        released: bool,
        changes: &mut Vec<Change>,
    ) -> Result<Outcome, Refusal> {
        let assignment = &self.compared(id, compared)?.assignment;
        let mut unwilling: Vec<NodeId> = assignment.leader.iter().map(|leader| leader.node).collect();
        unwilling.extend(self.nodes().filter(|node| !node.is_willing()).map(super::Node::id));
        let mut electable = self.electable(live, &unwilling);
        // A planned handover goes only to an in-sync member (§6.5), and to the named one if there
        // is one.
        electable.retain(|node, process| {
            let can_lead = assignment.isr.contains(&process.member()) && assignment.is_sound(process);
            can_lead && to.is_none_or(|to| to == *node)
        });
        if electable.is_empty() {
            return Err(Refusal::Stale(format!("no other in-sync replica of queue {id} is available")));
        }
        self.elect_one(id, &electable, &BTreeSet::new(), released, changes);
        Ok(Outcome::Elected { led: 1, down: 0 })
    }

    pub(super) fn depose(
        &mut self,
        id: QueueId,
        compared: Compared,
        live: &[Process],
        changes: &mut Vec<Change>,
    ) -> Result<Outcome, Refusal> {
        let leader = self.compared(id, compared)?.assignment.leader;
        let electable = self.electable(live, leader.map(|leader| leader.node).as_slice());
        let gone = leader.iter().map(|leader| leader.member()).collect();
        let led = self.elect_one(id, &electable, &gone, false, changes).is_some();
        Ok(Outcome::Elected { led: led.into(), down: (!led).into() })
    }

    pub(super) fn resign(
        &mut self,
        id: QueueId,
        compared: Compared,
        live: &[Process],
        released: bool,
        changes: &mut Vec<Change>,
    ) -> Result<Outcome, Refusal> {
        let assignment = &self.compared(id, compared)?.assignment;
        let unwilling: Vec<NodeId> = assignment.leader.iter().map(|leader| leader.node).collect();
        let electable = self.electable(live, &unwilling);
        let led = self.elect_one(id, &electable, &BTreeSet::new(), released, changes).is_some();
        Ok(Outcome::Elected { led: led.into(), down: (!led).into() })
    }
}
