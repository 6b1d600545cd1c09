//! DescribeQuorum and ListConfigResources.

use warren_broker::ports::Quorum;
use warren_kafka::ErrorCode;
use warren_kafka::messages::{RESOURCE_BROKER, RESOURCE_TOPIC, describe_quorum, list_config_resources};
use warren_types::NodeId;

use crate::error::Failure;
use crate::session::{Call, broker_id, check_visible};

/// The topic whose only partition stands for the catalog's log.
const METADATA_TOPIC: &str = "__cluster_metadata";
/// The types of resources that Kafka can configure and Warren cannot: loggers, client metrics and groups.
const UNCONFIGURED_TYPES: [i8; 3] = [8, 16, 32];

/// Describes the catalog's Raft group. The response lists no nodes, because Raft has no listener that clients could use.
pub(crate) async fn describe_quorum(
    Call { session, .. }: Call,
    request: describe_quorum::Request,
) -> describe_quorum::Response {
    use describe_quorum::{PartitionResult, TopicResult};
    // Only the first mention is described, so that a small request cannot ask for a large response.
    let mut quorum = Some(session.broker().quorum());
    let mut response = describe_quorum::Response::default();
    for describe_quorum::Topic { topic_name, partitions } in request.topics {
        let describe = |describe_quorum::Partition { partition_index }| {
            let found = match quorum.take_if(|_| topic_name == METADATA_TOPIC && partition_index == 0) {
                Some(Some(quorum)) => Ok(quorum),
                Some(None) => Err(Failure::new(ErrorCode::NOT_LEADER_OR_FOLLOWER, "the catalog has no leader")),
                None => Err(Failure::new(ErrorCode::UNKNOWN_TOPIC_OR_PARTITION, "not the metadata partition")),
            };
            let (error_code, error_message) = Failure::fields(&found);
            PartitionResult { partition_index, error_code, error_message, ..found.map(partition).unwrap_or_default() }
        };
        let partitions = partitions.into_iter().map(describe).collect();
        response.topics.push(TopicResult { topic_name, partitions });
    }
    response
}

fn partition(quorum: Quorum) -> describe_quorum::PartitionResult {
    let replica = |(node, length): (NodeId, Option<u64>)| describe_quorum::Replica {
        replica_id: broker_id(node),
        log_end_offset: length.map_or(-1, u64::cast_signed),
        ..Default::default()
    };
    describe_quorum::PartitionResult {
        leader_id: broker_id(quorum.leader),
        leader_epoch: i32::try_from(quorum.term).unwrap_or(i32::MAX),
        high_watermark: quorum.applied.cast_signed(),
        current_voters: quorum.voters.into_iter().map(replica).collect(),
        observers: quorum.learners.into_iter().map(replica).collect(),
        ..Default::default()
    }
}

pub(crate) async fn list_config_resources(
    Call { session, version, .. }: Call,
    request: list_config_resources::Request,
) -> list_config_resources::Response {
    let types = request.resource_types;
    let mut response = list_config_resources::Response::default();
    if types.iter().any(|it| ![RESOURCE_TOPIC, RESOURCE_BROKER].contains(it) && !UNCONFIGURED_TYPES.contains(it)) {
        response.error_code = ErrorCode::UNSUPPORTED_VERSION;
        return response;
    }
    let is_wanted = |resource_type| version > 0 && (types.is_empty() || types.contains(&resource_type));
    let mut add = |resource_type, resource_name| {
        response.config_resources.push(list_config_resources::Resource { resource_name, resource_type });
    };
    if is_wanted(RESOURCE_BROKER) {
        session.endpoints().iter().for_each(|endpoint| add(RESOURCE_BROKER, broker_id(endpoint.node).to_string()));
    }
    if is_wanted(RESOURCE_TOPIC) {
        for topic in session.look_up(|ops| ops.topics()) {
            if session.operate(|ops| check_visible(ops, &topic)).await.is_ok() {
                add(RESOURCE_TOPIC, topic.name);
            }
        }
    }
    response
}
