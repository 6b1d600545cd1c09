//! Queues: declaring, comparing and deleting them. Their replicas are in `replication.rs`, their
//! arguments in `arguments.rs`.

use std::borrow::Cow;
use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

use serde::{Deserialize, Serialize};
use warren_policy::{Leaders, Placement, Plan, QueueType, Replicas, Synchronization};
use warren_types::{Assignment, Epoch, Member, NodeId, Process, QueueId, Version};

use super::arguments;
use super::command::{DeclareExchange, DeclareQueue, Owner};
use super::outcome::{Change, Outcome};
use super::refusal::{Refusal, Resource};
use super::retries;
use super::streams;
use super::topology::is_reserved;
use super::unclean::Takeover;
use super::value::Arguments;
use super::{Capability, State};
use crate::placement;

/// A queue.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Queue {
    /// The vhost.
    pub vhost: String,
    /// Its name.
    pub name: String,
    /// Whether it was declared durable.
    pub durable: bool,
    /// The connection that an exclusive queue belongs to.
    pub exclusive: Option<Owner>,
    /// Whether it is deleted with its last consumer.
    pub auto_delete: bool,
    /// The arguments that it was declared with.
    pub arguments: Arc<Arguments>,
    /// For a queue with plan `local`: the process that it is deleted with.
    pub local: Option<Process>,
    /// The plan that its policies give it, or the default plan.
    pub plan: Arc<Plan>,
    /// The nodes that the plan selects, best leader first. The assignment's `replicas` are these, followed by the nodes
    /// that are leaving (§6.6).
    pub target: Vec<NodeId>,
    /// Its leader, replicas and in-sync set.
    pub assignment: Arc<Assignment>,
    /// The last takeover by a replica that may have lacked messages (§6.3).
    pub takeover: Option<Takeover>,
    /// The in-sync member that the leader is to hand the queue over to (§6.5).
    pub handover: Option<NodeId>,
    /// Under manual synchronization: the members that an operator has allowed to copy the queue, until they have caught
    /// up (§5.3).
    pub called: BTreeSet<Member>,
    /// Earlier unacknowledged takeovers, oldest first. Stored separately, like the two fields below; see `version.rs`.
    #[serde(skip)]
    pub earlier_takeovers: Vec<Takeover>,
    /// Whether an operator has allowed any replica to lead. Reset when the queue has a leader
    /// (§6.3).
    #[serde(skip)]
    pub forced: bool,
    /// By the epoch of a takeover: the members that were complete before it and have not yet reported where their log
    /// ended.
    #[serde(skip)]
    pub witnesses: BTreeMap<Epoch, BTreeSet<Member>>,
    /// Increases when a leader may have delivered to processes that its successor's log does not list. That invalidates
    /// the log's note of recipients (§6.7). Stored separately.
    #[serde(skip)]
    pub generation: u32,
    /// The exchanges that have a binding to it.
    pub bound_to: BTreeSet<String>,
    /// Set if this is the hidden queue of a delayed-message or recent-history exchange: the exchange's
    /// name. Clients cannot use such a queue, and it is created and deleted with its exchange.
    pub hidden_queue_of: Option<String>,
}

impl Queue {
    /// `queue 'x' in vhost '/'`.
    #[must_use]
    pub fn resource(&self) -> Resource {
        Resource::queue(&self.vhost, &self.name)
    }

    /// Its type.
    #[must_use]
    pub fn kind(&self) -> QueueType {
        arguments::queue_type(&self.arguments)
    }

    /// Whether it is a stream.
    #[must_use]
    pub fn is_stream(&self) -> bool {
        streams::is_stream(&self.arguments)
    }

    /// Whether it is the hidden queue of a delayed-message exchange.
    #[must_use]
    pub fn is_delay_queue(&self) -> bool {
        self.hidden_queue_of.is_some() && !self.is_stream()
    }

    /// Whether it is the hidden stream of a recent-history exchange.
    #[must_use]
    pub fn is_history(&self) -> bool {
        self.hidden_queue_of.is_some() && self.is_stream()
    }

    /// Whether it is a classic queue, the default type.
    #[must_use]
    pub fn is_classic(&self) -> bool {
        !self.is_stream() && !arguments::is_quorum(&self.arguments)
    }

    /// Checks that a connection may use the queue: an exclusive queue is for its owner only.
    pub fn check_owner(&self, owner: &Owner) -> Result<(), Refusal> {
        match self.exclusive {
            Some(owned_by) if owned_by != *owner => Err(Refusal::Locked(self.resource())),
            _ => Ok(()),
        }
    }

    /// The replicas that are no longer in the target (§6.6).
    pub fn leaving(&self) -> impl Iterator<Item = NodeId> {
        self.assignment.replicas.iter().filter(|node| !self.target.contains(node)).copied()
    }

    /// The `min-in-sync` that the plan asks for. The minimum in force can be lower for a while.
    #[must_use]
    pub fn planned_min(&self) -> u32 {
        planned_min(&self.plan, self.target.len())
    }
}

/// The `min-in-sync` of a plan for a queue on `target` nodes. If the plan lists its nodes, the majority is computed
/// from the whole list, including nodes that have yet to join.
fn planned_min(plan: &Plan, target: usize) -> u32 {
    plan.min_in_sync.of(match &plan.placement {
        Placement::Mirrored(Replicas::Nodes(names)) => names.len(),
        Placement::Mirrored(_) => target,
        Placement::Local => 1,
    })
}

/// Secondary indexes of the queues, so that elections and closed connections need no full scan.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Index {
    /// The queues with a replica on each node.
    pub(super) hosted: BTreeMap<NodeId, BTreeSet<QueueId>>,
    /// The queues that each process leads.
    pub(super) led: BTreeMap<Process, BTreeSet<QueueId>>,
    /// The queues without a leader.
    pub(super) down: BTreeSet<QueueId>,
    /// The queues with replicas outside their target.
    pub(super) moving: BTreeSet<QueueId>,
    /// The exclusive queues of each connection.
    pub(super) owned: BTreeMap<Owner, BTreeSet<QueueId>>,
    /// The queues that are deleted with each process.
    pub(super) local: BTreeMap<Process, BTreeSet<QueueId>>,
}

fn add_to<K: Ord>(sets: &mut BTreeMap<K, BTreeSet<QueueId>>, key: K, id: QueueId) {
    sets.entry(key).or_default().insert(id);
}

fn remove_from<K: Ord>(sets: &mut BTreeMap<K, BTreeSet<QueueId>>, key: &K, id: QueueId) {
    if let Some(set) = sets.get_mut(key) {
        set.remove(&id);
        if set.is_empty() {
            sets.remove(key);
        }
    }
}

impl Index {
    /// Builds the index of all queues.
    pub(super) fn of(queues: &BTreeMap<QueueId, Box<Queue>>) -> Self {
        let mut index = Self::default();
        queues.iter().for_each(|(id, queue)| index.insert(*id, queue));
        index
    }

    pub(super) fn insert(&mut self, id: QueueId, queue: &Queue) {
        for node in &queue.assignment.replicas {
            add_to(&mut self.hosted, *node, id);
        }
        match queue.assignment.leader {
            Some(leader) => add_to(&mut self.led, leader, id),
            None => {
                self.down.insert(id);
            }
        }
        if queue.leaving().next().is_some() {
            self.moving.insert(id);
        }
        if let Some(owner) = queue.exclusive {
            add_to(&mut self.owned, owner, id);
        }
        if let Some(process) = queue.local {
            add_to(&mut self.local, process, id);
        }
    }

    pub(super) fn remove(&mut self, id: QueueId, queue: &Queue) {
        for node in &queue.assignment.replicas {
            remove_from(&mut self.hosted, node, id);
        }
        match queue.assignment.leader {
            Some(leader) => remove_from(&mut self.led, &leader, id),
            None => {
                self.down.remove(&id);
            }
        }
        self.moving.remove(&id);
        if let Some(owner) = queue.exclusive {
            remove_from(&mut self.owned, &owner, id);
        }
        if let Some(process) = queue.local {
            remove_from(&mut self.local, &process, id);
        }
    }

    /// Updates the index after a queue was changed. Only the entries that differ are touched, because an election
    /// changes many queues but moves few.
    pub(super) fn amend(&mut self, id: QueueId, before: &IndexedFields, queue: &Queue) {
        let was = &before.assignment;
        let is = &queue.assignment;
        if was.replicas != is.replicas {
            was.replicas.iter().for_each(|node| remove_from(&mut self.hosted, node, id));
            is.replicas.iter().for_each(|node| add_to(&mut self.hosted, *node, id));
        }
        if was.leader != is.leader {
            was.leader.iter().for_each(|leader| remove_from(&mut self.led, leader, id));
            is.leader.iter().for_each(|leader| add_to(&mut self.led, *leader, id));
            set(&mut self.down, id, is.leader.is_none());
        }
        if before.local != queue.local {
            before.local.iter().for_each(|process| remove_from(&mut self.local, process, id));
            queue.local.iter().for_each(|process| add_to(&mut self.local, *process, id));
        }
        set(&mut self.moving, id, queue.leaving().next().is_some());
    }
}

fn set(queues: &mut BTreeSet<QueueId>, id: QueueId, is_in: bool) {
    if is_in {
        queues.insert(id);
    } else {
        queues.remove(&id);
    }
}

/// The indexed fields of a queue before a change.
pub(super) struct IndexedFields {
    assignment: Arc<Assignment>,
    local: Option<Process>,
}

impl From<&Queue> for IndexedFields {
    fn from(queue: &Queue) -> Self {
        Self { assignment: Arc::clone(&queue.assignment), local: queue.local }
    }
}

impl DeclareQueue {
    /// Refuses a name that is reserved for the broker, even if the broker generated it for an earlier declaration. This
    /// is checked before everything else, including permissions.
    pub fn check_name(&self) -> Result<(), Refusal> {
        if is_reserved(&self.name) && !self.server_named {
            return Err(Refusal::Reserved(Resource::queue(&self.vhost, &self.name)));
        }
        Ok(())
    }
}

impl State {
    /// Checks a declaration without applying it. Returns the ID of an existing queue with the same properties, `None`
    /// if the queue would be created, or the reason for a refusal. Channels call this on their own node first, because
    /// most declarations need no command.
    pub fn check_declare_queue(&self, declare: &DeclareQueue) -> Result<Option<QueueId>, Refusal> {
        declare.check_name()?;
        let resource = || Resource::queue(&declare.vhost, &declare.name);
        let found = self.vhost(&declare.vhost)?.queues.get(&declare.name);
        let Some((id, queue)) = found.and_then(|id| Some((*id, self.queue(*id)?))) else {
            self.check_room(&declare.vhost, &declare.name)?;
            arguments::check_queue(declare)?;
            if self.supports(Capability::RetryDelays) {
                retries::check(declare)?;
            }
            if self.supports(Capability::GroupsAndPartitions) {
                crate::distribution::check(declare, &self.policies)?;
                self.first_partitions(declare)?;
            }
            return Ok(None);
        };
        let owner = declare.exclusive.then_some(declare.owner);
        if queue.exclusive != owner {
            return Err(Refusal::Locked(resource()));
        }
        // An exclusive queue is deleted with its connection, so its `durable` flag is irrelevant.
        if !declare.exclusive {
            arguments::check_same_property(resource, "durable", declare.durable, queue.durable)?;
        }
        arguments::check_same_property(resource, "auto_delete", declare.auto_delete, queue.auto_delete)?;
        // A reassignment changes a stream's size, and its clients must still be able to declare it.
        let may_be_resized = self.supports(Capability::AssignedReplicas) && queue.is_stream();
        for keys in arguments::QUEUE_ARGUMENTS.split(|key| may_be_resized && *key == streams::CLUSTER_SIZE) {
            arguments::check_same_arguments(resource, keys, &declare.arguments, &queue.arguments)?;
        }
        if self.supports(Capability::RetryDelays) {
            arguments::check_same_arguments(resource, retries::ARGUMENTS, &declare.arguments, &queue.arguments)?;
        }
        if self.supports(Capability::GroupsAndPartitions) {
            arguments::check_same_arguments(
                resource,
                crate::distribution::ARGUMENTS,
                &declare.arguments,
                &queue.arguments,
            )?;
        }
        Ok(Some(id))
    }

    pub(super) fn declare_queue(
        &mut self,
        declare: &DeclareQueue,
        changes: &mut Vec<Change>,
    ) -> Result<Outcome, Refusal> {
        if let Some(queue) = self.take_over_buffer(declare, changes) {
            return Ok(Outcome::Queue { queue, created: false });
        }
        if let Some(queue) = self.check_declare_queue(declare)? {
            return Ok(Outcome::Queue { queue, created: false });
        }
        let partitions = self.first_partitions(declare)?;
        let queue = self.make_queue(self.next_queue(), declare, None, changes)?;
        if let Some(vhost) = self.vhosts.get_mut(&declare.vhost) {
            vhost.queues.insert(declare.name.clone(), queue);
        }
        self.partition_new_queue(queue, partitions, &declare.live, changes);
        Ok(Outcome::Queue { queue, created: true })
    }

    /// Creates the hidden queue in which a new exchange keeps messages. It is not listed among the
    /// queues of its vhost, so clients cannot find it.
    pub(super) fn make_hidden_queue(
        &mut self,
        declare: &DeclareExchange,
        arguments: Arguments,
        changes: &mut Vec<Change>,
    ) -> Result<QueueId, Refusal> {
        let queue = DeclareQueue {
            vhost: declare.vhost.clone(),
            name: format!("{}:{}", declare.kind.name(), declare.name),
            server_named: true,
            durable: true,
            exclusive: false,
            auto_delete: false,
            arguments,
            owner: declare.owner,
            live: declare.live.clone(),
        };
        self.make_queue(self.next_queue(), &queue, Some(&declare.name), changes)
    }

    pub(super) fn make_queue(
        &mut self,
        id: QueueId,
        declare: &DeclareQueue,
        hidden_queue_of: Option<&str>,
        changes: &mut Vec<Change>,
    ) -> Result<QueueId, Refusal> {
        let plan = self.first_plan(declare);
        let primary = plan.group.as_ref().and_then(|group| self.primaries.get(group)).copied();
        let local = primary.unwrap_or(declare.owner.process.node);
        let mut fit = declare.live.clone();
        fit.retain(|process| self.impairment_under(process.node, &declare.vhost, &plan).is_none());
        let mut target = self.first_target(id, &plan, &fit, local);
        self.add_drained_hosts(declare, &plan, &mut target);
        self.insert_queue(id, declare, hidden_queue_of, (plan, target), changes)
    }

    /// Creates a queue with this plan on these nodes. The first live one leads.
    pub(super) fn insert_queue(
        &mut self,
        id: QueueId,
        declare: &DeclareQueue,
        hidden_queue_of: Option<&str>,
        (plan, target): (Arc<Plan>, Vec<NodeId>),
        changes: &mut Vec<Change>,
    ) -> Result<QueueId, Refusal> {
        if !self.is_registered(&declare.owner.process) {
            // A late proposal from a process that has exited: nothing would ever delete its exclusive queues.
            return Err(Refusal::Stale("the declaring node has been restarted or deleted".into()));
        }
        // Processes that are about to stop do not count as in sync: commits would wait for them.
        let stays =
            |process: &&Process| self.nodes.get(&process.node).is_some_and(|n| n.process == **process && !n.stopping);
        let live: Vec<Process> = declare.live.iter().filter(stays).copied().collect();
        let process = |node: &NodeId| live.iter().chain([&declare.owner.process]).find(|p| p.node == *node).copied();
        // The live replicas of a new queue are in sync. Only now does an empty log prove that (§1).
        let isr: BTreeSet<Member> = target.iter().filter_map(process).map(|p| p.member()).collect();
        let Some(leader) = target.iter().find_map(process) else {
            return Err(Refusal::NoReplica(Resource::queue(&declare.vhost, &declare.name)));
        };
        let enough = isr.len() >= planned_min(&plan, target.len()) as usize;
        let manual = plan.synchronization == Synchronization::Manual && enough;
        let queue = Queue {
            vhost: declare.vhost.clone(),
            name: declare.name.clone(),
            durable: declare.durable,
            exclusive: declare.exclusive.then_some(declare.owner),
            auto_delete: declare.auto_delete,
            arguments: Arc::new(declare.arguments.clone()),
            local: (plan.placement == Placement::Local).then_some(declare.owner.process),
            assignment: Arc::new(Assignment {
                epoch: Epoch(1),
                version: Version(1),
                leader: Some(leader),
                replicas: target.clone(),
                isr,
                min_in_sync: planned_min(&plan, target.len()),
                predecessor_released: true,
                durability: plan.durability,
                max_lag: plan.max_lag,
                last_resort: plan.unclean_after.is_some(),
                manual: manual.then(BTreeSet::new),
                ..Assignment::default()
            }),
            plan,
            takeover: None,
            earlier_takeovers: Vec::new(),
            forced: false,
            generation: 0,
            witnesses: BTreeMap::new(),
            target,
            handover: None,
            called: BTreeSet::new(),
            bound_to: BTreeSet::new(),
            hidden_queue_of: hidden_queue_of.map(str::to_owned),
        };
        self.last_queue = self.last_queue.max(id.base());
        self.index.insert(id, &queue);
        self.queues.insert(id, Box::new(queue));
        self.share(id);
        self.choose_first_home(id, &live);
        changes.extend([Change::QueueDeclared(id), Change::Queue(id)]);
        if self.queue(id).is_some_and(|queue| self.has_slow_replica(queue)) {
            self.amend(id, changes, |_, _| {});
        }
        Ok(id)
    }

    /// Chooses the nodes for a new queue. Drained nodes are used only if the plan needs them.
    fn first_target(&self, id: QueueId, plan: &Plan, live: &[Process], local: NodeId) -> Vec<NodeId> {
        let mut candidates = self.candidates(live);
        if self.supports(Capability::ReplicaMoves) {
            self.rank_for(id, &mut candidates);
        }
        let plan = &self.with_stand_ins(plan, &candidates, &[]);
        let near =
            self.supports(Capability::LocalLeaders).then(|| placement::near_client(plan, &candidates, local)).flatten();
        let mut plan = near.map_or(Cow::Borrowed(&**plan), Cow::Owned);
        if id != id.base() && plan.leaders == Leaders::ClientLocal {
            // Only the first partition is led by the client's node.
            plan.to_mut().leaders = Leaders::Balanced;
        }
        let turn = self.last_queue.0 + u64::from(id.partition());
        let anywhere = placement::place(&plan, &candidates, local, turn);
        let all = candidates.len();
        candidates.retain(|candidate| !self.is_drained(candidate.node));
        if candidates.len() == all {
            return anywhere;
        }
        let elsewhere = placement::place(&plan, &candidates, local, turn);
        let enough = elsewhere.len() >= planned_min(&plan, anywhere.len()).max(1) as usize;
        if enough && plan.placement != Placement::Local { elsewhere } else { anywhere }
    }

    /// Sets the fields of the candidates that depend on the new queue. The candidates must be sorted by ID.
    fn rank_for(&self, id: QueueId, candidates: &mut [placement::Candidate<'_>]) {
        for candidate in candidates.iter_mut() {
            candidate.tiebreak = placement::scatter(id.0, candidate.node.0);
        }
        for (_, sibling) in self.siblings(id) {
            let leader = sibling.assignment.leader.map(|leader| leader.node);
            for node in &sibling.target {
                if let Ok(nth) = candidates.binary_search_by_key(node, |candidate| candidate.node) {
                    candidates[nth].siblings_hosted += 1;
                    candidates[nth].siblings_led += usize::from(leader == Some(*node));
                }
            }
        }
    }

    /// Deletes a queue with all its partitions and bindings. Does nothing if it is gone.
    pub(super) fn remove_queue(&mut self, id: QueueId, changes: &mut Vec<Change>) {
        // Partition 0 is removed first, because shards treat a queue without it as deleted.
        let count = self.partitioned.remove(&id.base()).map_or(1, |partitions| partitions.count());
        (0..count).for_each(|partition| self.remove_partition(id.with_partition(partition), changes));
    }

    fn remove_partition(&mut self, id: QueueId, changes: &mut Vec<Change>) {
        let Some(queue) = self.queues.remove(&id) else { return };
        self.index.remove(id, &queue);
        self.balancing.end_move(id, false);
        self.reassignments.remove(&id);
        self.declarers.remove(&id);
        self.homes.remove(&id);
        self.unbind_queue(id, &queue, changes);
        match &queue.hidden_queue_of {
            // If the queue was lost with its last copy, its exchange cannot work and is deleted too.
            Some(exchange) => self.remove_exchange(&queue.vhost, exchange, changes),
            None => {
                if let Some(vhost) = self.vhosts.get_mut(&queue.vhost) {
                    vhost.queues.remove(&queue.name);
                }
                self.clear_pause(&queue.vhost, &queue.name, changes);
            }
        }
        changes.push(Change::QueueDeleted { queue: id, vhost: queue.vhost, name: queue.name });
    }

    /// The exclusive queues of a connection.
    pub fn owned_by(&self, owner: &Owner) -> impl Iterator<Item = QueueId> {
        self.index.owned.get(owner).into_iter().flatten().copied()
    }

    pub(super) fn drop_owned(&mut self, owner: &Owner, changes: &mut Vec<Change>) -> Result<Outcome, Refusal> {
        for id in self.index.owned.get(owner).cloned().unwrap_or_default() {
            self.remove_queue(id, changes);
        }
        Ok(Outcome::Done)
    }

    /// The plan with the exact names of its nodes, and with [stand-ins](placement::with_stand_ins) since version 1.
    pub(super) fn with_stand_ins<'a>(
        &self,
        plan: &'a Plan,
        candidates: &[placement::Candidate<'_>],
        current: &[NodeId],
    ) -> Cow<'a, Plan> {
        if !self.supports(Capability::StandIns) {
            return Cow::Borrowed(plan);
        }
        if let Placement::Mirrored(Replicas::Nodes(list)) = &plan.placement {
            let exact = |entry: &String| self.listed_node(list, entry).map_or(entry, |node| &node.name).clone();
            let names: Vec<String> = list.iter().map(exact).collect();
            if names != *list {
                let plan = Plan { placement: Placement::Mirrored(Replicas::Nodes(names)), ..plan.clone() };
                return Cow::Owned(placement::with_stand_ins(&plan, candidates, current).into_owned());
            }
        }
        placement::with_stand_ins(plan, candidates, current)
    }

    /// The nodes as candidates for placement.
    pub(super) fn candidates(&self, live: &[Process]) -> Vec<placement::Candidate<'_>> {
        let with_queues =
            self.nodes.values().filter(|node| !self.supports(Capability::WitnessNodes) || !node.only_votes());
        let mut live = live.to_vec();
        live.sort_unstable();
        let candidates =
            with_queues.filter(|node| !self.balancing.is_dismissed(node.id())).map(|node| placement::Candidate {
                node: node.id(),
                name: &node.name,
                zone: &node.addresses.zone,
                live: live.binary_search(&node.process).is_ok() && node.is_willing(),
                led: self.led_by(node.id()),
                hosted: self.hosted_by(node.id()),
                ..placement::Candidate::default()
            });
        candidates.collect()
    }
}
