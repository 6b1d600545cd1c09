//! Streams whose replicas a client chooses: their number, their nodes, and how many must be in sync. A policy with a
//! replication mode takes precedence, so a choice that contradicts it is refused.
//!
//! An operator can also reassign a quorum queue. Its arguments stay unchanged, because clients declare it again, so
//! its plan holds the number of replicas. It has no preferred leader.
//!
//! Assigned nodes are the stream's target, and [`Leaders::Assigned`] keeps rebalances from changing it. A
//! *reassignment* replaces the target, and proceeds like a change of policy (§6.6).

use std::collections::BTreeSet;
use std::num::NonZeroU32;
use std::sync::Arc;

use serde::{Deserialize, Serialize};
use warren_policy::{Leaders, Placement, Plan, QueueType, Replicas};
use warren_types::plural;
use warren_types::{NodeId, QueueId};

use super::arguments::group_size;
use super::balance::current_replicas;
use super::streams::{self, CLUSTER_SIZE};
use super::{Arguments, Capability, Change, DeclareQueue, Node, Outcome, Queue, Refusal, Resource, State, Value};

/// A reassignment in progress, with the state that cancelling it restores.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Reassignment {
    target: Vec<NodeId>,
    plan: Arc<Plan>,
    size: Option<Value>,
}

impl Reassignment {
    /// The nodes that get a replica of the stream. [`Queue::leaving`] has those that lose theirs.
    pub fn adding<'a>(&'a self, stream: &'a Queue) -> impl Iterator<Item = NodeId> + 'a {
        stream.target.iter().copied().filter(|node| !self.target.contains(node))
    }

    /// Whether the new replicas have caught up, and the old ones have left.
    pub(super) fn is_complete(&self, stream: &Queue) -> bool {
        let is_current = |node| current_replicas(&stream.assignment).any(|current| current == node);
        stream.leaving().next().is_none() && self.adding(stream).all(is_current)
    }
}

impl Queue {
    /// The number of replicas that an operator has given a quorum queue.
    #[must_use]
    pub fn assigned_size(&self) -> Option<NonZeroU32> {
        let Placement::Mirrored(Replicas::Count(size)) = self.plan.placement else { return None };
        NonZeroU32::new(size).filter(|_| self.plan.leaders == Leaders::Assigned && !self.is_stream())
    }
}

/// Whether a plan leaves the choice of nodes to the broker, and thereby to a client.
pub(super) const fn is_assignable(plan: &Plan) -> bool {
    matches!(plan.placement, Placement::Mirrored(Replicas::Count(_) | Replicas::All))
        && !matches!(plan.leaders, Leaders::First | Leaders::Primary)
}

fn below_minimum(queue: &Resource, minimum: u32) -> Refusal {
    Refusal::Policy(format!("{queue} needs {minimum} replicas (topology.min-quorum-replicas)"))
}

fn with_size(arguments: &Arguments, size: Option<Value>) -> Arguments {
    let mut arguments = arguments.clone();
    match size {
        Some(size) => arguments.insert(CLUSTER_SIZE.to_owned(), size),
        None => arguments.remove(CLUSTER_SIZE),
    };
    arguments
}

impl State {
    /// The nodes that count for the replicas of a new stream, including those that are down or drained.
    pub fn hosts(&self) -> impl Iterator<Item = &Node> {
        self.nodes().filter(|node| !node.only_votes() && !self.balancing.decommissions().contains_key(&node.id()))
    }

    /// The reassignment of a stream, while it is in progress.
    #[must_use]
    pub fn reassignment(&self, stream: QueueId) -> Option<&Reassignment> {
        self.reassignments.get(&stream)
    }

    /// A refusal that names the policy which decides a stream's replication.
    fn refused_by_policy(&self, stream: &Resource, kind: QueueType, demand: impl std::fmt::Display) -> Refusal {
        let (Resource::Queue { vhost, name } | Resource::Exchange { vhost, name }) = stream;
        let regular = self.policies.matching(vhost, name, kind).take(1);
        let mut policies = regular.chain(self.policies.operators(vhost, name, kind));
        let policy = policies.find(|policy| policy.mode.is_some()).map_or("default", |policy| &policy.name);
        Refusal::Policy(format!("policy '{policy}' {demand}"))
    }

    /// How many replicas a plan has in this cluster.
    fn replica_count(&self, plan: &Plan) -> usize {
        let wanted = match &plan.placement {
            Placement::Local => 1,
            Placement::Mirrored(Replicas::Count(count)) => *count as usize,
            Placement::Mirrored(Replicas::All) => usize::MAX,
            Placement::Mirrored(Replicas::Nodes(names)) => names.len(),
        };
        wanted.min(self.hosts().count())
    }

    /// Checks that a new stream gets the number of replicas and the minimum in sync that its arguments ask for.
    ///
    /// # Errors
    /// [`Refusal::Policy`] names the policy that demands something else.
    pub fn check_replication(&self, declare: &DeclareQueue) -> Result<(), Refusal> {
        let plan = self.first_plan(declare);
        let resource = Resource::queue(&declare.vhost, &declare.name);
        if let Some(size) = group_size(&declare.arguments) {
            self.check_count(&plan, &resource, QueueType::Stream, size as usize)?;
        }
        self.check_minimum(&plan, &resource, &declare.arguments)
    }

    /// Checks that a stream gets the minimum in sync that these arguments ask for, if they change it.
    ///
    /// # Errors
    /// [`Refusal::Policy`] names the policy that demands more.
    pub fn check_new_minimum(&self, stream: &Queue, arguments: &Arguments) -> Result<(), Refusal> {
        if streams::min_in_sync(arguments) == streams::min_in_sync(&stream.arguments) {
            return Ok(());
        }
        self.check_minimum(&self.plan_with(stream, arguments), &stream.resource(), arguments)
    }

    fn check_minimum(&self, plan: &Plan, stream: &Resource, arguments: &Arguments) -> Result<(), Refusal> {
        let needed = plan.min_in_sync.of(self.replica_count(plan));
        match streams::min_in_sync(arguments)
            .filter(|wanted| *wanted < needed && self.supports(Capability::AssignedReplicas))
        {
            Some(wanted) => Err(self.refused_by_policy(
                stream,
                QueueType::Stream,
                format_args!("needs {needed} replicas of {stream} in sync, not {wanted}"),
            )),
            None => Ok(()),
        }
    }

    fn check_count(&self, plan: &Plan, stream: &Resource, kind: QueueType, wanted: usize) -> Result<(), Refusal> {
        let count = self.replica_count(plan);
        if count == wanted {
            return Ok(());
        }
        let count = plural(count, "replica");
        Err(self.refused_by_policy(stream, kind, format_args!("gives {stream} {count}, not {wanted}")))
    }

    /// Checks that a stream can have its replicas on these nodes, and returns the plan that keeps them there.
    fn assigned(
        &self,
        plan: &Plan,
        stream: &Resource,
        kind: QueueType,
        replicas: &[NodeId],
    ) -> Result<Arc<Plan>, Refusal> {
        let refuse = |why: &str| Err(Refusal::Node(format!("cannot assign the replicas of {stream}: {why}")));
        if !self.supports(Capability::AssignedReplicas) {
            return refuse("some nodes have not been upgraded");
        }
        if replicas.is_empty() {
            return refuse("the list of nodes is empty");
        }
        let mut seen = BTreeSet::new();
        for id in replicas {
            let Some(node) = self.node(*id) else { return refuse("a node is not in the cluster") };
            let obstacle = if !seen.insert(id) {
                "is listed twice"
            } else if node.only_votes() {
                "is a witness"
            } else if self.balancing.decommissions().contains_key(id) {
                "is being decommissioned"
            } else if self.balancing.lost().contains(id) {
                "has been down for so long that its replicas are rebuilt elsewhere"
            } else {
                continue;
            };
            return refuse(&format!("node '{}' {obstacle}", node.name));
        }
        if !is_assignable(plan) {
            return Err(self.refused_by_policy(stream, kind, format_args!("chooses the nodes of {stream}")));
        }
        self.check_count(plan, stream, kind, replicas.len())?;
        Ok(Arc::new(Plan { leaders: Leaders::Assigned, ..plan.clone() }))
    }

    /// Checks that a new stream can have its replicas on these nodes, and returns its plan.
    ///
    /// # Errors
    /// [`Refusal::Node`] if the nodes cannot hold the stream, and [`Refusal::Policy`] if a policy places it otherwise.
    pub fn check_assignment(&self, declare: &DeclareQueue, replicas: &[NodeId]) -> Result<Arc<Plan>, Refusal> {
        let stream = Resource::queue(&declare.vhost, &declare.name);
        let plan = self.assigned(&self.first_plan(declare), &stream, QueueType::Stream, replicas)?;
        if !declare.live.iter().any(|process| replicas.contains(&process.node)) {
            return Err(Refusal::Node(format!("none of the nodes that are assigned to {stream} is running")));
        }
        Ok(plan)
    }

    pub(super) fn declare_assigned(
        &mut self,
        declare: &DeclareQueue,
        replicas: &[NodeId],
        changes: &mut Vec<Change>,
    ) -> Result<Outcome, Refusal> {
        if let Some(queue) = self.check_declare_queue(declare)? {
            return Ok(Outcome::Queue { queue, created: false });
        }
        let placed = (self.check_assignment(declare, replicas)?, replicas.to_vec());
        let queue = self.insert_queue(self.next_queue(), declare, None, placed, changes)?;
        if let Some(vhost) = self.vhosts.get_mut(&declare.vhost) {
            vhost.queues.insert(declare.name.clone(), queue);
        }
        Ok(Outcome::Queue { queue, created: true })
    }

    /// Adds drained nodes to the target of a new stream that would otherwise have fewer replicas than it asks for.
    pub(super) fn add_drained_hosts(&self, declare: &DeclareQueue, plan: &Plan, target: &mut Vec<NodeId>) {
        let applies = self.supports(Capability::AssignedReplicas)
            && streams::is_stream(&declare.arguments)
            && is_assignable(plan);
        let Some(size) = group_size(&declare.arguments).filter(|_| applies) else { return };
        let missing = self.replica_count(plan).min(size as usize).saturating_sub(target.len());
        let drained = self.hosts().filter(|node| node.drained && !target.contains(&node.id()));
        let added: Vec<NodeId> = drained.map(Node::id).take(missing).collect();
        target.extend(added);
    }

    /// Checks that a stream or quorum queue can move to these nodes, and returns its arguments and plan there.
    ///
    /// # Errors
    /// [`Refusal::Node`] if the nodes cannot hold the queue, and [`Refusal::Policy`] if a policy places it otherwise.
    pub fn check_reassignment(
        &self,
        queue: &Queue,
        replicas: &[NodeId],
    ) -> Result<(Arc<Arguments>, Arc<Plan>), Refusal> {
        let minimum = self.topology_rules().min_quorum_replicas;
        if !queue.is_stream() && replicas.len() < self.hosts().count().min(minimum as usize) {
            return Err(below_minimum(&queue.resource(), minimum));
        }
        let (arguments, plan) = if self.replica_count(&queue.plan) == replicas.len() {
            (Arc::clone(&queue.arguments), Plan::clone(&queue.plan))
        } else {
            // A stream's number of replicas is an argument, so that definitions, backups and standby sites carry it.
            let arguments = match queue.is_stream() {
                true => Arc::new(with_size(&queue.arguments, Some(Value::I64(replicas.len() as i64)))),
                false => Arc::clone(&queue.arguments),
            };
            let plan = self.plan_of_size(queue, &arguments, u32::try_from(replicas.len()).ok());
            (arguments, plan)
        };
        Ok((arguments, self.assigned(&plan, &queue.resource(), queue.kind(), replicas)?))
    }

    pub(super) fn reassign(
        &mut self,
        id: QueueId,
        replicas: &[NodeId],
        changes: &mut Vec<Change>,
    ) -> Result<(), Refusal> {
        let stream = self.queue(id).filter(|queue| !queue.is_classic());
        let stream = stream.ok_or_else(|| Refusal::Argument(format!("stream {id} has been deleted")))?;
        let (arguments, plan) = self.check_reassignment(stream, replicas)?;
        let before = Reassignment {
            target: stream.target.clone(),
            plan: Arc::clone(&stream.plan),
            size: stream.arguments.get(CLUSTER_SIZE).cloned(),
        };
        // The request includes the permission that manual synchronization asks for (§5.3).
        let added = replicas.iter().filter(|node| !stream.target.contains(node)).filter_map(|node| self.node(*node));
        let called: Vec<_> = added.map(|node| node.process.member()).collect();
        self.balancing.end_move(id, false);
        self.reassignments.entry(id).or_insert(before);
        self.amend(id, changes, |stream, assignment| {
            stream.arguments = arguments;
            stream.plan = plan;
            stream.called.extend(called);
            stream.set_target(assignment, replicas.to_vec());
        });
        Ok(())
    }

    /// A cluster with too few nodes keeps the number, and adds the missing replicas when nodes join.
    pub(super) fn resize(
        &mut self,
        vhost: &str,
        name: &str,
        replicas: Option<NonZeroU32>,
        changes: &mut Vec<Change>,
    ) -> Result<(), Refusal> {
        let (id, queue) = self.queue_named(vhost, name)?;
        let resource = queue.resource();
        let kind = queue.kind();
        if kind != QueueType::Quorum {
            return Err(Refusal::Argument(format!("{resource} is not a quorum queue")));
        }
        if !self.supports(Capability::AssignedReplicas) {
            return Err(Refusal::Node("some nodes have not been upgraded".to_owned()));
        }
        let replicas = replicas.map(u32::from);
        let mut plan = self.unassigned_plan(queue, replicas.or(group_size(&queue.arguments)));
        if let Some(count) = replicas {
            let minimum = self.topology_rules().min_quorum_replicas;
            if count < minimum {
                return Err(below_minimum(&resource, minimum));
            }
            if !is_assignable(&plan) || plan.placement != Placement::Mirrored(Replicas::Count(count)) {
                return Err(self.refused_by_policy(&resource, kind, format_args!("sets the replicas of {resource}")));
            }
            plan.leaders = Leaders::Assigned;
        }
        self.set_plan(id, plan, changes);
        Ok(())
    }

    pub(super) fn cancel_reassignment(&mut self, id: QueueId, changes: &mut Vec<Change>) -> Result<(), Refusal> {
        let Some(Reassignment { mut target, plan, size }) = self.reassignments.get(&id).cloned() else {
            return Err(Refusal::Stale("no reassignment is in progress".to_owned()));
        };
        let count = target.len();
        target.retain(|node| self.nodes.contains_key(node) && !self.balancing.is_dismissed(*node));
        if target.is_empty() {
            return Err(Refusal::Node("the former nodes of the stream have left the cluster".to_owned()));
        }
        self.reassignments.remove(&id);
        self.balancing.end_move(id, false);
        self.amend(id, changes, |stream, assignment| {
            stream.arguments = Arc::new(with_size(&stream.arguments, size));
            stream.plan = plan;
            stream.set_target(assignment, target);
        });
        // Nodes, policies or other arguments may have changed since the start.
        let is_outdated =
            |stream: &Queue| stream.target.len() < count || self.plan_with(stream, &stream.arguments) != *stream.plan;
        if self.queue(id).is_some_and(is_outdated) {
            self.replan(id, changes);
        }
        Ok(())
    }
}
