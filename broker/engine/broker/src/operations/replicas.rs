//! Assigns and moves the replicas of topics, and elects their preferred leaders.

use warren_catalog::streams::CLUSTER_SIZE;
use warren_catalog::topics::SuperStreamCommand;
use warren_catalog::{Capability, Command, DeclareQueue, Queue, Refusal, Value, Verb};
use warren_types::{Epoch, NodeId, Process, QueueId};

use super::{OperationError, Operations, Partition};
use crate::authorization::Tag;

/// The tag that a user needs, besides the configure permission, to move the replicas and leaders of existing topics.
/// Moves load the whole cluster, and a user with this tag can also cause them through a policy.
pub const PLACEMENT_TAG: Tag = Tag::Policymaker;

/// The possibility of making a stream's first replica its leader.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Election {
    /// That replica leads already.
    NotNeeded,
    /// It cannot take over, for this reason.
    Unavailable(String),
    /// It can take over by this entry of [`Command::PlanHandovers`].
    Handover((QueueId, Epoch, NodeId)),
}

impl Operations<'_> {
    /// Puts the streams that a command of [`Self::create_topic`] or [`Self::grow_topic`] creates on these nodes. The
    /// first node of each list is the preferred leader.
    ///
    /// # Errors
    /// [`Refusal::Node`] if there is not one valid list for each stream, and [`Refusal::Policy`] if a policy places a
    /// stream otherwise.
    pub fn assign(&self, command: Command, replicas: &[Vec<NodeId>]) -> Result<Command, Refusal> {
        let prepare = |declare: &mut DeclareQueue, nodes: &[NodeId]| {
            declare.arguments.insert(CLUSTER_SIZE.to_owned(), Value::I64(nodes.len() as i64));
            self.catalog.check_assignment(declare, nodes).map(drop)
        };
        let assigned = match (command, replicas) {
            (Command::DeclareQueue(mut declare), [nodes]) => {
                prepare(&mut declare, nodes)?;
                SuperStreamCommand::DeclareAssigned { declare, replicas: nodes.clone() }
            }
            (Command::SuperStream(SuperStreamCommand::AddPartitions { name, existing, mut partitions }), _)
                if partitions.len() == replicas.len() =>
            {
                partitions.iter_mut().zip(replicas).try_for_each(|((declare, _), nodes)| prepare(declare, nodes))?;
                SuperStreamCommand::AddAssigned { name, existing, partitions, replicas: replicas.to_vec() }
            }
            _ => return Err(Refusal::Node("each new partition needs exactly one list of replicas".to_owned())),
        };
        Ok(Command::SuperStream(assigned))
    }

    /// Moves a partition to these nodes. With `None`, it cancels the partition's reassignment.
    ///
    /// # Errors
    /// The user lacks a permission, or some nodes have not been upgraded. The catalog checks the nodes.
    pub fn reassign(&self, partition: &Partition, replicas: Option<&[NodeId]>) -> Result<Command, OperationError> {
        let (stream, _) = self.movable(partition)?;
        if !self.catalog.supports(Capability::AssignedReplicas) {
            return Err(Refusal::Node("partitions can be reassigned only after all nodes are upgraded".into()).into());
        }
        Ok(Command::SuperStream(match replicas {
            Some(replicas) => SuperStreamCommand::Reassign { stream, replicas: replicas.to_vec() },
            None => SuperStreamCommand::CancelReassignment(stream),
        }))
    }

    /// Finds out whether a partition's first replica can become its leader. `live` is
    /// [`crate::ports::CatalogAccess::live`].
    ///
    /// # Errors
    /// The user lacks a permission.
    pub fn elect_preferred(&self, partition: &Partition, live: &[Process]) -> Result<Election, OperationError> {
        let (id, stream) = self.movable(partition)?;
        let assignment = &stream.assignment;
        let unavailable = |why: String| Ok(Election::Unavailable(why));
        let preferred = stream.target.first().and_then(|node| self.catalog.node(*node));
        let (Some(leader), Some(preferred)) = (assignment.leader, preferred) else {
            return unavailable("no replica with all committed records is running".to_owned());
        };
        if leader.node == preferred.id() {
            return Ok(Election::NotNeeded);
        }
        if let Some(group) = &stream.plan.group {
            return unavailable(format!("the primary of policy '{}' leads the partition", group.policy));
        }
        let obstacle = if !live.contains(&preferred.process) {
            "is down"
        } else if !preferred.is_willing() {
            "is drained or stopping"
        } else if !assignment.isr.contains(&preferred.process.member()) {
            "is not in sync"
        } else {
            return Ok(Election::Handover((id, assignment.epoch, preferred.id())));
        };
        unavailable(format!("node '{}' {obstacle}", preferred.name))
    }

    fn movable(&self, partition: &Partition) -> Result<(QueueId, &Queue), OperationError> {
        if !self.access.principal().has(self.catalog, PLACEMENT_TAG) {
            return Err(OperationError::AccessRefused(format!("user '{}' may not move partitions", self.access.user)));
        }
        self.access.check(self.catalog, Verb::Configure, &self.access.queue(&partition.stream))?;
        Ok(self.catalog.queue_named(&self.access.vhost, &partition.stream)?)
    }
}
