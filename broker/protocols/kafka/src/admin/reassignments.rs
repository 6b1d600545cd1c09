//! AlterPartitionReassignments and ListPartitionReassignments.

use warren_broker::operations::{Operations, PLACEMENT_TAG, Partition, Topic};
use warren_broker::ports::ProposalError;
use warren_catalog::Refusal;
use warren_kafka::ErrorCode;
use warren_kafka::messages::{alter_partition_reassignments as alter, list_partition_reassignments as list};
use warren_types::NodeId;

use crate::audit::Audit;
use crate::distinct::distinct_partitions;
use crate::error::Failure;
use crate::session::{Call, Session, broker_id, check_visible, partition_of};

/// The nodes with these broker IDs.
pub(super) fn nodes_of(ops: Operations<'_>, brokers: &[i32]) -> Result<Vec<NodeId>, Failure> {
    let find = |broker: &i32| {
        ops.catalog.nodes().map(|node| node.id()).find(|node| broker_id(*node) == *broker).ok_or_else(|| {
            Failure::new(ErrorCode::INVALID_REPLICA_ASSIGNMENT, format_args!("no broker has the ID {broker}"))
        })
    };
    brokers.iter().map(find).collect()
}

/// The indexes of the partitions that a request names, by topic. If it names none, those of all topics.
pub(super) fn named_or_all(
    session: &Session,
    named: Option<impl Iterator<Item = (String, Vec<i32>)>>,
) -> Vec<(String, Vec<i32>)> {
    let all = |topic: Topic| {
        let existing = (0..topic.partition_count()).filter(|number| topic.partition(*number).is_some());
        let indexes = existing.map(|number| number as i32).collect();
        (topic.name, indexes)
    };
    match named {
        Some(named) => distinct_partitions(named, |index| *index),
        None => session.look_up(|ops| ops.topics()).into_iter().map(all).collect(),
    }
}

async fn reassign(
    session: &Session,
    partition: &Partition,
    brokers: Option<&[i32]>,
    may_resize: bool,
) -> Result<(), Failure> {
    let plan = |ops: Operations<'_>| {
        let nodes = brokers.map(|brokers| nodes_of(ops, brokers)).transpose()?;
        let command = ops.reassign(partition, nodes.as_deref())?;
        let factor = ops.catalog.queue_named(&ops.access.vhost, &partition.stream)?.1.target.len();
        match nodes.filter(|nodes| !may_resize && nodes.len() != factor) {
            Some(nodes) => Err(Failure::new(
                ErrorCode::INVALID_REPLICATION_FACTOR,
                format_args!("the request forbids changing the replication factor from {factor} to {}", nodes.len()),
            )),
            None => Ok(command),
        }
    };
    let command = session.operate(plan).await?;
    match session.broker().propose(&session.access.user, command).await {
        Err(ProposalError::Refused(Refusal::Stale(why))) => {
            Err(Failure::new(ErrorCode::NO_REASSIGNMENT_IN_PROGRESS, why))
        }
        outcome => Ok(outcome.map(drop)?),
    }
}

pub(crate) async fn alter_reassignments(Call { session, .. }: Call, request: alter::Request) -> alter::Response {
    let may_resize = request.allow_replication_factor_change;
    let mut audit = Audit::new(&session, "AlterPartitionReassignments");
    let (error_code, error_message) = Failure::fields(&session.require(PLACEMENT_TAG));
    let mut response = alter::Response {
        allow_replication_factor_change: may_resize,
        error_code,
        error_message,
        ..Default::default()
    };
    if error_code != ErrorCode::NONE {
        request.topics.iter().for_each(|topic| audit.record(&topic.name, error_code));
        return response;
    }
    let topics = request.topics.into_iter().map(|topic| (topic.name, topic.partitions));
    for (name, wanted) in distinct_partitions(topics, |partition| partition.partition_index) {
        let topic = session.topic(&name).await;
        let mut partitions = Vec::new();
        for alter::Partition { partition_index, replicas } in wanted {
            let result = match partition_of(&topic, partition_index) {
                Ok(partition) => reassign(&session, partition, replicas.as_deref(), may_resize).await,
                Err(failure) => Err(failure),
            };
            let (error_code, error_message) = Failure::fields(&result);
            audit.record(format_args!("{name}:{partition_index}"), error_code);
            partitions.push(alter::PartitionResult { partition_index, error_code, error_message });
        }
        response.responses.push(alter::TopicResult { name, partitions });
    }
    response
}

/// The reassignments among these partitions of a topic; `None` if the topic is missing or hidden from the user.
fn in_progress(ops: Operations<'_>, name: &str, indexes: &[i32]) -> Option<Vec<list::Partition>> {
    check_visible(ops, &ops.topic(name)?).ok()?;
    let streams = ops.catalog.topic(&ops.access.vhost, name);
    let describe = |index: &i32| {
        let (id, stream) = streams.get(usize::try_from(*index).ok()?)?.as_ref()?;
        Some(list::Partition {
            partition_index: *index,
            adding_replicas: ops.catalog.reassignment(*id)?.adding(stream).map(broker_id).collect(),
            removing_replicas: stream.leaving().map(broker_id).collect(),
            replicas: stream.assignment.replicas.iter().copied().map(broker_id).collect(),
        })
    };
    Some(indexes.iter().filter_map(describe).collect())
}

pub(crate) async fn list_reassignments(Call { session, .. }: Call, request: list::Request) -> list::Response {
    let named = request.topics.map(|topics| topics.into_iter().map(|topic| (topic.name, topic.partition_indexes)));
    let mut response = list::Response::default();
    for (name, indexes) in named_or_all(&session, named) {
        let partitions = session.operate(|ops| in_progress(ops, &name, &indexes)).await.unwrap_or_default();
        if !partitions.is_empty() {
            response.topics.push(list::Topic { name, partitions });
        }
    }
    response
}
