//! Plans a rebalance. The goals, in order of priority:
//!
//! 1. Policies and zones hold.
//! 2. The partitions of a queue are spread evenly: their leaders, then their replicas (`partitions.rs`).
//! 3. Nodes have equal numbers of replicas and of leaders (`counts.rs`).
//! 4. Disk use and traffic are close to the mean (`weights.rs`).
//!
//! The planner works on a compact copy of the placement, so the catalog is locked only while it is copied.

mod counts;
mod partitions;
mod weights;

use std::collections::BTreeMap;

use warren_policy::{Leaders, Placement, Replicas};
use warren_types::{NodeId, QueueId};

use super::departure::is_manual;
use super::moves::is_in_sync;
use super::steps::leader_of;
use super::{Conditions, QueueMove, Weights};
use crate::{Queue, State};

/// The queues and roles that a rebalance may move.
#[derive(Clone, Copy, Debug, Default)]
pub struct Scope<'a> {
    /// Only the queues of this virtual host are counted and moved.
    pub vhost: Option<&'a str>,
    /// Whether replicas stay where they are.
    pub leaders_only: bool,
    /// Whether no operator asked for it. Replicas under manual synchronization then stay.
    pub automatic: bool,
    /// Whether the plan only evens out the numbers. Later rounds of a rebalance do not chase rates that
    /// have changed since the first.
    pub counts_only: bool,
}

/// A node's role in a queue. Both are balanced in the same way.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Role {
    Replica,
    Leader,
}

/// Bytes, and messages per second.
type Measures = [f64; 2];

/// A node. Everything else refers to it by its position in [`Planner::hosts`].
#[derive(Debug)]
struct Host {
    id: NodeId,
    /// Nodes of one zone have the same number; a node without a zone has its own.
    zone: usize,
    /// Whether it is running and not drained. Nothing moves to or from other nodes.
    is_available: bool,
    /// Whether it can take replicas.
    has_room: bool,
    /// By [`Role`].
    counts: [usize; 2],
    weights: [Measures; 2],
}

/// A queue.
#[derive(Debug)]
struct Item {
    id: QueueId,
    replicas: Vec<usize>,
    leader: usize,
    /// The replicas and the leader before the rebalance. The replicas are copied at their first move.
    old_replicas: Option<Box<[usize]>>,
    old_leader: usize,
    /// Replicas that cannot take over, because they are out of sync.
    lagging: Box<[usize]>,
    weight: Measures,
    /// Its position in [`Planner::groups`], if it is one of several partitions.
    group: Option<usize>,
    moves_replicas: bool,
    moves_leader: bool,
}

impl Item {
    fn holds(&self, role: Role, host: usize) -> bool {
        match role {
            Role::Replica => self.replicas.contains(&host),
            Role::Leader => self.leader == host,
        }
    }

    /// Whether the node had this role before the rebalance, so that returning there costs nothing.
    fn held(&self, role: Role, host: usize) -> bool {
        match role {
            Role::Replica => self.old_replicas.as_deref().unwrap_or(&self.replicas).contains(&host),
            Role::Leader => self.old_leader == host,
        }
    }
}

/// The partitions of one queue.
#[derive(Debug)]
struct Group {
    items: Vec<usize>,
    /// By node, then by [`Role`].
    counts: Vec<[u32; 2]>,
}

/// A copy of the placement, which [`Planner::plan`] rearranges.
#[derive(Debug)]
pub struct Planner {
    hosts: Vec<Host>,
    items: Vec<Item>,
    groups: Vec<Group>,
    counts_only: bool,
}

impl Planner {
    /// Copies the placement. Queues that are already moving count at their destination, and are not moved again.
    #[must_use]
    pub fn new(state: &State, conditions: &Conditions, weights: &Weights, scope: Scope<'_>) -> Self {
        let mut zones = BTreeMap::new();
        let hosts = state.nodes().enumerate().map(|(nth, node)| Host {
            id: node.id(),
            zone: if node.addresses.zone.is_empty() { nth } else { *zones.entry(&node.addresses.zone).or_insert(nth) },
            is_available: conditions.is_available(state, node.id()),
            has_room: conditions.has_room(state, node.id()),
            counts: [0; 2],
            weights: [[0.0; 2]; 2],
        });
        let hosts = hosts.collect();
        let counts_only = scope.counts_only;
        let mut planner = Self { hosts, items: Vec::new(), groups: Vec::new(), counts_only };
        let mut groups = BTreeMap::new();
        for (id, queue) in state.queues().filter(|(_, queue)| scope.vhost.is_none_or(|vhost| vhost == queue.vhost)) {
            let Some(mut item) = planner.item(state, id, queue, scope) else { continue };
            let weight = weights.of(id);
            item.weight = [weight.bytes as f64, weight.rate as f64];
            if id != id.base() || state.siblings(id).next().is_some() {
                let group = *groups.entry(id.base()).or_insert_with(|| {
                    planner.groups.push(Group { items: Vec::new(), counts: vec![[0; 2]; planner.hosts.len()] });
                    planner.groups.len() - 1
                });
                planner.groups[group].items.push(planner.items.len());
                item.group = Some(group);
            }
            let nth = planner.items.len();
            let leader = item.leader;
            let replicas = item.replicas.len();
            planner.items.push(item);
            planner.count(Role::Leader, nth, leader, true);
            (0..replicas).for_each(|slot| planner.count(Role::Replica, nth, planner.items[nth].replicas[slot], true));
        }
        planner
    }

    fn item(&self, state: &State, id: QueueId, queue: &Queue, scope: Scope<'_>) -> Option<Item> {
        let position = |node: &NodeId| self.hosts.binary_search_by_key(node, |host| host.id).ok();
        let active = state.balancing.active_move(id);
        let old_leader =
            position(&active.and_then(|active| active.step.leader).or(queue.handover).or(leader_of(queue))?)?;
        let replicas: Vec<usize> = queue.target.iter().filter_map(position).collect();
        let lagging: Box<[usize]> =
            queue.target.iter().filter(|node| !is_in_sync(queue, **node)).filter_map(position).collect();
        let is_settled = active.is_none() && queue.handover.is_none() && queue.local.is_none();
        // Only streams have a preferred leader among their assigned nodes.
        let has_fixed_replicas = queue.plan.leaders == Leaders::Assigned && !queue.is_stream();
        let is_free = is_settled
            && (has_fixed_replicas || matches!(queue.plan.leaders, Leaders::Balanced | Leaders::ClientLocal))
            && replicas.contains(&old_leader);
        // If there is a preferred leader, that node leads again, or else the next one in the list that can.
        let can_lead =
            |host: &usize| *host == old_leader || (self.hosts[*host].is_available && !lagging.contains(host));
        let is_ordered = matches!(queue.plan.leaders, Leaders::First | Leaders::Assigned) && !has_fixed_replicas;
        let first = replicas.iter().copied().find(can_lead).filter(|_| is_settled && is_ordered);
        Some(Item {
            id,
            leader: first.unwrap_or(old_leader),
            old_replicas: None,
            old_leader,
            weight: [0.0; 2],
            group: None,
            moves_replicas: is_free
                && !has_fixed_replicas
                && !scope.leaders_only
                && matches!(queue.plan.placement, Placement::Mirrored(Replicas::Count(_)))
                && !(scope.automatic && is_manual(queue)),
            // Under `max-lag` no mirror is in sync, so the leader moves only with its replica.
            moves_leader: is_free && queue.plan.max_lag.is_none(),
            replicas,
            lagging,
        })
    }

    /// Computes the moves, in the order of the queues' IDs.
    #[must_use]
    pub fn plan(mut self) -> Vec<QueueMove> {
        (0..self.groups.len()).for_each(|group| self.spread_partitions(group));
        for role in [Role::Replica, Role::Leader] {
            self.level_counts(role);
            if !self.counts_only {
                self.level_weights(role);
            }
        }
        self.items.iter().filter_map(|item| self.difference(item)).collect()
    }

    fn difference(&self, item: &Item) -> Option<QueueMove> {
        let old = item.old_replicas.as_deref().unwrap_or(&item.replicas);
        let only_in = |these: &[usize], those: &[usize]| -> Vec<NodeId> {
            these.iter().filter(|host| !those.contains(host)).map(|host| self.hosts[*host].id).collect()
        };
        let add = only_in(&item.replicas, old);
        let drop = only_in(old, &item.replicas);
        let leader = (item.leader != item.old_leader).then(|| self.hosts[item.leader].id);
        (leader.is_some() || !add.is_empty()).then_some(QueueMove { queue: item.id, add, drop, leader })
    }

    /// Adds a queue to the sums of a node, or removes it.
    fn count(&mut self, role: Role, item: usize, host: usize, is_added: bool) {
        let item = &self.items[item];
        let sign = if is_added { 1_i8 } else { -1 };
        if let Some(group) = item.group {
            let count = &mut self.groups[group].counts[host][role as usize];
            *count = count.saturating_add_signed(sign.into());
        }
        let Host { counts, weights, .. } = &mut self.hosts[host];
        counts[role as usize] = counts[role as usize].saturating_add_signed(sign.into());
        weights[role as usize].iter_mut().zip(item.weight).for_each(|(sum, weight)| *sum += f64::from(sign) * weight);
    }

    /// Whether policies, zones and the state of the nodes allow this move.
    fn is_possible(&self, role: Role, item: usize, from: usize, to: usize) -> bool {
        let item = &self.items[item];
        if role == Role::Leader {
            let can_lead = self.hosts[to].is_available && item.replicas.contains(&to) && !item.lagging.contains(&to);
            return item.moves_leader && item.leader == from && from != to && can_lead;
        }
        let neighbours = |of: usize| {
            let others = item.replicas.iter().filter(|host| **host != from);
            others.filter(|host| self.hosts[**host].zone == self.hosts[of].zone).count()
        };
        item.moves_replicas
            && self.hosts[to].has_room
            && item.replicas.contains(&from)
            && !item.replicas.contains(&to)
            && neighbours(to) <= neighbours(from)
    }

    /// Whether the move is possible and leaves the partitions of the queue at least as evenly spread.
    fn is_allowed(&self, role: Role, item: usize, from: usize, to: usize) -> bool {
        self.is_possible(role, item, from, to)
            && self.items[item].group.is_none_or(|group| {
                let counts = &self.groups[group].counts;
                let keeps_spread = |role: Role| counts[to][role as usize] < counts[from][role as usize];
                keeps_spread(role) && (self.items[item].leader != from || keeps_spread(Role::Leader))
            })
    }

    /// Moves a replica or a leader. The leadership follows the leader's replica.
    fn shift(&mut self, role: Role, item: usize, from: usize, to: usize) {
        let moved = &mut self.items[item];
        if role == Role::Replica {
            moved.old_replicas.get_or_insert_with(|| moved.replicas.as_slice().into());
            moved.replicas.iter_mut().filter(|host| **host == from).for_each(|host| *host = to);
            self.count(Role::Replica, item, from, false);
            self.count(Role::Replica, item, to, true);
        }
        if self.items[item].leader == from {
            self.items[item].leader = to;
            self.count(Role::Leader, item, from, false);
            self.count(Role::Leader, item, to, true);
        }
    }

    /// The nodes that take part in the rebalance.
    fn available(&self) -> impl Iterator<Item = usize> + Clone + '_ {
        (0..self.hosts.len()).filter(|host| self.hosts[*host].is_available)
    }

    /// The mean weight of these nodes.
    fn mean_weight(&self, role: Role) -> Measures {
        let sum = |measure: usize| self.available().map(|host| self.hosts[host].weights[role as usize][measure]).sum();
        [0, 1].map(|measure| -> f64 { sum(measure) }).map(|sum| sum / self.available().count().max(1) as f64)
    }

    /// For each node, the queues in which it has this role and the role may move.
    fn movable(&self, role: Role) -> Vec<Vec<usize>> {
        let mut lists = vec![Vec::new(); self.hosts.len()];
        for (nth, item) in self.items.iter().enumerate() {
            match role {
                Role::Replica if item.moves_replicas => item.replicas.iter().for_each(|host| lists[*host].push(nth)),
                Role::Leader if item.moves_leader => lists[item.leader].push(nth),
                Role::Replica | Role::Leader => {}
            }
        }
        lists
    }
}
