//! Primary-backup groups: all queues of a policy are led by the same node, their primary. The
//! primary belongs to the group and not to its queues, so they move together, and a new queue
//! follows the others.

use std::collections::{BTreeMap, BTreeSet};

use warren_policy::{Clients, FailBack, Group, PrimaryBackup};
use warren_types::plural;
use warren_types::{Epoch, NodeId, Process, QueueId};

use super::State;
use super::command::Command;
use super::nodes::Node;
use super::outcome::{Change, Outcome};
use super::refusal::Refusal;
use super::replication::Electable;

impl State {
    /// The node that leads the queues of a group.
    #[must_use]
    pub fn primary(&self, group: &Group) -> Option<&Node> {
        self.nodes.get(self.primaries.get(group)?)
    }

    /// All groups with their settings and their primary.
    pub fn groups(&self) -> impl Iterator<Item = (&Group, &PrimaryBackup, NodeId)> {
        self.primaries.iter().filter_map(|(group, primary)| Some((group, self.policies.group(group)?, *primary)))
    }

    /// If this node rejects clients of a vhost, returns the responsible group and its primary. Only a policy that wins for all
    /// queues of the vhost can have this effect, and only on nodes that are not the primary of any group that restricts
    /// its clients to the primary.
    #[must_use]
    pub fn rejecting_group(&self, vhost: &str, node: NodeId) -> Option<(&Group, Option<&Node>)> {
        let is_restricted = |(group, settings, _): &(&Group, &PrimaryBackup, NodeId)| {
            group.vhost == vhost && settings.clients == Clients::Primary
        };
        if self.groups().filter(is_restricted).any(|(_, _, primary)| primary == node) {
            return None;
        }
        let policy = self.policies.restricting(vhost)?;
        let closed = self.groups().filter(is_restricted).find(|(group, ..)| group.policy == policy.name);
        closed.map(|(group, ..)| (group, self.primary(group)))
    }

    /// Whether this node is the only one for the clients of some groups of a vhost, but none of their queues has a leader.
    /// That is the state of a backup that was not in sync when its primary failed.
    #[must_use]
    pub fn is_primary_without_leaders(&self, vhost: &str, node: NodeId) -> bool {
        let is_own = |(group, settings, primary): &(&Group, &PrimaryBackup, NodeId)| {
            group.vhost == vhost && settings.clients == Clients::Primary && *primary == node
        };
        let mut queues = self.groups().filter(is_own).flat_map(|(group, ..)| self.queues_of(group)).peekable();
        // The first condition spares a healthy cluster the pass over its queues.
        self.down().next().is_some() && queues.peek().is_some() && queues.all(|(_, it)| it.assignment.leader.is_none())
    }

    fn queues_of(&self, group: &Group) -> impl Iterator<Item = (QueueId, &super::Queue)> {
        self.queues().filter(move |(_, queue)| queue.plan.group.as_ref() == Some(group))
    }

    /// The number of a group's queues in which the process is in sync, and the total number of the group's queues.
    fn in_sync(&self, group: &Group, process: &Process) -> (usize, usize) {
        let member = process.member();
        self.count(group, |queue| queue.assignment.isr.contains(&member))
    }

    /// Like `in_sync`, but also counts the queues in which the process trails within `max-lag`.
    fn in_sync_or_trailing(&self, group: &Group, process: &Process) -> (usize, usize) {
        let member = process.member();
        self.count(group, |queue| queue.assignment.isr.contains(&member) || queue.assignment.trailing.contains(&member))
    }

    fn count(&self, group: &Group, is: impl Fn(&super::Queue) -> bool) -> (usize, usize) {
        self.queues_of(group).fold((0, 0), |(some, all), (_, queue)| (some + usize::from(is(queue)), all + 1))
    }

    /// The node that becomes the group's primary as soon as it has caught up (§6.5).
    #[must_use]
    pub fn next_primary(&self, group: &Group) -> Option<NodeId> {
        self.moving.get(group).copied()
    }

    /// Assigns a primary to new groups, and removes groups that no longer exist. A primary that its policy still lists
    /// is kept, so a policy change alone moves nothing.
    pub(super) fn regroup(&mut self, changes: &mut Vec<Change>) {
        let mut primaries = BTreeMap::new();
        for (group, settings) in self.policies.groups() {
            let named = || self.listed_nodes(&settings.nodes).map(Node::id);
            let stays = self.primaries.get(&group).copied().filter(|primary| named().any(|node| node == *primary));
            if let Some(primary) = stays.or_else(|| named().next()) {
                primaries.insert(group, primary);
            }
        }
        self.moving.retain(|group, node| primaries.get(group).is_some_and(|primary| primary != node));
        if primaries != self.primaries {
            self.primaries = primaries;
            changes.push(Change::Primaries);
        }
    }

    /// Replaces primaries that cannot be elected. The next primary is the node that is in sync or trailing in the most
    /// queues of the group; ties go to the first in the policy. Returns all queues of these groups, which all need an
    /// election so that they move together.
    pub(super) fn replace_dead_primaries(
        &mut self,
        electable: &Electable,
        changes: &mut Vec<Change>,
    ) -> BTreeSet<QueueId> {
        let mut moved = BTreeMap::new();
        for (group, settings, primary) in self.groups() {
            if electable.contains_key(&primary) {
                continue;
            }
            let named = self.listed_nodes(&settings.nodes);
            let mut best = None;
            for process in named.filter_map(|node| electable.get(&node.id())) {
                let (in_sync, _) = self.in_sync_or_trailing(group, process);
                if best.is_none_or(|(most, _)| in_sync > most) {
                    best = Some((in_sync, process.node));
                }
            }
            if let Some((_, node)) = best {
                moved.insert(group.clone(), node);
            }
        }
        if moved.is_empty() {
            return BTreeSet::new();
        }
        let queues = moved.keys().flat_map(|group| self.queues_of(group)).map(|(id, _)| id).collect();
        self.moving.retain(|group, _| !moved.contains_key(group));
        self.primaries.extend(moved);
        changes.push(Change::Primaries);
        queues
    }

    /// Whether the primary of a group is dead while another of its nodes is alive.
    pub(super) fn needs_primary(&self, live: &BTreeSet<Process>) -> bool {
        let is_live = |node: &Node| live.contains(&node.process);
        self.groups().any(|(group, settings, _)| {
            self.primary(group).is_none_or(|primary| !is_live(primary))
                && self.listed_nodes(&settings.nodes).any(is_live)
        })
    }

    /// Moves a group to another primary, as planned. A node that trails within `max-lag` catches up
    /// first. Any other node must be in sync in all queues of the group.
    pub(super) fn move_primary(
        &mut self,
        group: &Group,
        to: NodeId,
        live: &[Process],
        changes: &mut Vec<Change>,
    ) -> Result<Outcome, Refusal> {
        let Some(settings) = self.policies.group(group) else {
            return Err(Refusal::Policy(format!("'{}' is not a primary-backup policy", group.policy)));
        };
        let Some(node) = self.nodes.get(&to).filter(|node| self.is_listed(&settings.nodes, node)) else {
            return Err(Refusal::Policy(format!("{} is not listed in policy '{}'", self.name_of(to), group.policy)));
        };
        if !live.contains(&node.process) {
            return Err(Refusal::Stale(format!("node '{}' is down", node.name)));
        }
        let (in_sync, all) = self.in_sync(group, &node.process);
        let trails = settings.max_lag.is_some() && self.in_sync_or_trailing(group, &node.process) == (all, all);
        let name = &node.name;
        let electable = Electable::from([(to, node.process)]);
        if self.primaries.get(group) == Some(&to) && self.moving.contains_key(group) {
            self.set_moving(group, None, changes);
            return Ok(Outcome::Done);
        }
        if in_sync < all && trails {
            // The node trails, so it has to catch up first. Until then confirms wait for it.
            self.set_moving(group, Some(to), changes);
            return Ok(Outcome::Done);
        }
        if in_sync < all {
            let manual = self.queues_of(group).any(|(_, queue)| queue.assignment.manual.is_some());
            let hint = if manual { "; run `warren queues sync` to synchronize it" } else { "" };
            return Err(Refusal::Stale(format!(
                "node '{name}' is in sync for only {in_sync} of {}{hint}",
                plural(all, "queue")
            )));
        }
        if !node.is_willing() {
            return Err(Refusal::Policy(format!("node '{}' is drained", node.name)));
        }
        let elsewhere = |queue: &super::Queue| queue.assignment.leader.is_none_or(|leader| leader.node != to);
        let misplaced: Vec<(QueueId, Epoch, bool)> = self
            .queues_of(group)
            .filter(|(_, queue)| elsewhere(queue))
            .map(|(id, queue)| (id, queue.assignment.epoch, queue.assignment.leader.is_some()))
            .collect();
        if self.primaries.insert(group.clone(), to) != Some(to) {
            changes.push(Change::Primaries);
        }
        self.moving.remove(group);
        // Queues that the new primary already leads may still wait for all backups because of the move. Restore their
        // plan.
        let waits = |queue: &super::Queue| queue.assignment.max_lag != queue.plan.max_lag;
        let there = self.queues_of(group).filter(|(_, queue)| !elsewhere(queue) && waits(queue));
        for id in there.map(|(id, _)| id).collect::<Vec<_>>() {
            self.amend(id, changes, |_, _| {});
        }
        for (id, epoch, led) in misplaced {
            if led {
                self.plan_handovers(&[(id, epoch, to)], changes);
            } else {
                self.elect_one(id, &electable, &BTreeSet::new(), false, changes);
            }
        }
        Ok(Outcome::Done)
    }

    /// Sets or clears the next primary of a group, and updates the group's queues accordingly.
    fn set_moving(&mut self, group: &Group, to: Option<NodeId>, changes: &mut Vec<Change>) {
        match to {
            Some(to) => self.moving.insert(group.clone(), to),
            None => self.moving.remove(group),
        };
        let queues: Vec<QueueId> = self.queues_of(group).map(|(id, _)| id).collect();
        for id in queues {
            self.amend(id, changes, |_, _| {});
        }
    }

    /// Returns the commands that bring groups to their intended state. A preferred node becomes the primary again if
    /// the policy enables fail-back, and queues that another node leads are handed over to their primary once it is in
    /// sync.
    pub(super) fn group_steps<'a>(&'a self, live: &'a BTreeSet<Process>) -> impl Iterator<Item = Command> + 'a {
        self.groups().flat_map(move |(group, settings, primary)| {
            let named = self.listed_nodes(&settings.nodes);
            let preferred = named.take_while(|node| node.id() != primary).find(|node| {
                let (in_sync, all) = self.in_sync_or_trailing(group, &node.process);
                settings.fail_back == FailBack::Auto
                    && node.is_willing()
                    && self.impairment_in(node.id(), group).is_none()
                    && live.contains(&node.process)
                    && in_sync == all
            });
            let live: Vec<Process> = live.iter().copied().collect();
            if let Some(to) = self.moving.get(group).and_then(|to| self.nodes.get(to)) {
                let (in_sync, all) = self.in_sync(group, &to.process);
                let settled = in_sync == all && live.contains(&to.process);
                // Complete the move, or cancel it if the node is gone.
                let to = if settled { to.id() } else { primary };
                let due = settled || !live.contains(&self.nodes[&self.moving[group]].process);
                return if due { vec![Command::MovePrimary { group: group.clone(), to, live }] } else { Vec::new() };
            }
            if let Some(to) = preferred {
                return vec![Command::MovePrimary { group: group.clone(), to: to.id(), live }];
            }
            let known: BTreeSet<Process> = live.iter().copied().collect();
            let misplaced = self.queues_of(group).filter_map(|(id, queue)| {
                let assignment = &queue.assignment;
                let elsewhere = assignment.leader.is_some_and(|leader| leader.node != primary);
                let to = self.successor(queue, &known).filter(|_| elsewhere && queue.handover.is_none())?;
                Some((id, assignment.epoch, to))
            });
            let moves: Vec<_> = misplaced.collect();
            if moves.is_empty() { Vec::new() } else { vec![Command::PlanHandovers { moves }] }
        })
    }

    /// Whether a process is in sync in all queues of a group.
    pub(super) fn is_in_sync_in_all(&self, group: &Group, process: &Process) -> bool {
        let (in_sync, all) = self.in_sync(group, process);
        in_sync == all
    }

    /// Whether a process is in sync or trails within `max-lag` in all queues of a group.
    pub(super) fn is_in_sync_or_trailing_in_all(&self, group: &Group, process: &Process) -> bool {
        let (in_sync_or_trailing, all) = self.in_sync_or_trailing(group, process);
        in_sync_or_trailing == all
    }
}
