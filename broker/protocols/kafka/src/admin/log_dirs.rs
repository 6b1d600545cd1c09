//! DescribeLogDirs and AlterReplicaLogDirs. A node is a broker with one log directory, its data directory.

use std::collections::{BTreeMap, BTreeSet};
use std::path::Path;

use warren_broker::authorization::Tag;
use warren_broker::operations::Topic;
use warren_catalog::Verb;
use warren_kafka::ErrorCode;
use warren_kafka::messages::{alter_replica_log_dirs, describe_log_dirs};
use warren_types::QueueId;

use crate::distinct::distinct_partitions;
use crate::error::Failure;
use crate::session::{Call, Session, check_visible};

/// The indexes and streams of the partitions that have a replica on this node.
fn local_replicas(session: &Session, topic: &Topic) -> BTreeMap<i32, QueueId> {
    let node = session.broker().process().node;
    let catalog = session.broker().catalog();
    let partitions = catalog.numbered_partitions(&session.access.vhost, &topic.name);
    let local = partitions.filter(|(.., queue)| queue.assignment.replicas.contains(&node));
    local.map(|(index, stream, _)| (index as i32, stream)).collect()
}

/// As in Kafka, the response omits the partitions that do not exist or have no replica here.
pub(crate) async fn describe(
    Call { session, .. }: Call,
    request: describe_log_dirs::Request,
) -> describe_log_dirs::Response {
    use describe_log_dirs::{Directory, PartitionResult, TopicResult};
    let wanted = request.topics.map(|topics| {
        let mut wanted = BTreeMap::<_, BTreeSet<_>>::new();
        topics.into_iter().for_each(|it| wanted.entry(it.topic).or_default().extend(it.partitions));
        wanted
    });
    let mut replicas = Vec::new();
    let topics = match &wanted {
        None => session.look_up(|ops| ops.topics()),
        Some(wanted) => wanted.keys().filter_map(|name| session.look_up(|ops| ops.topic(name))).collect(),
    };
    for topic in topics {
        let mut local = local_replicas(&session, &topic);
        if let Some(indexes) = wanted.as_ref().and_then(|wanted| wanted.get(&topic.name)) {
            local.retain(|index, _| indexes.contains(index));
        }
        if session.operate(|ops| check_visible(ops, &topic)).await.is_ok() && !local.is_empty() {
            replicas.push((topic.name, local));
        }
    }
    let streams = replicas.iter().flat_map(|(_, local)| local.values().copied()).collect();
    let storage = session.broker().storage(streams).await;
    let partition = |(partition_index, stream): (i32, QueueId)| {
        let partition_size = storage.logs.get(&stream)?.cast_signed();
        Some(PartitionResult { partition_index, partition_size, ..Default::default() })
    };
    let topic = |(name, local): (String, BTreeMap<_, _>)| TopicResult {
        name,
        partitions: local.into_iter().filter_map(partition).collect(),
    };
    let space = storage.space.filter(|_| session.require(Tag::Monitoring).is_ok());
    let directory = Directory {
        error_code: ErrorCode::NONE,
        log_dir: storage.directory.display().to_string(),
        topics: replicas.into_iter().map(topic).collect(),
        total_bytes: space.map_or(-1, |space| space.total.cast_signed()),
        usable_bytes: space.map_or(-1, |space| space.available().cast_signed()),
    };
    describe_log_dirs::Response { results: vec![directory], ..Default::default() }
}

/// Succeeds only for a replica that is already in the requested directory.
pub(crate) async fn alter(
    Call { session, .. }: Call,
    request: alter_replica_log_dirs::Request,
) -> alter_replica_log_dirs::Response {
    use alter_replica_log_dirs::{PartitionResult, TopicResult};
    let directory = session.broker().storage(Vec::new()).await.directory;
    let mut named = Vec::new();
    for wanted in request.dirs {
        let exists = Path::new(&wanted.path) == directory;
        for topic in wanted.topics {
            named.push((topic.name, topic.partitions.into_iter().map(|index| (index, exists)).collect::<Vec<_>>()));
        }
    }
    let mut response = alter_replica_log_dirs::Response::default();
    for (topic_name, wanted) in distinct_partitions(named, |(index, _)| *index) {
        let topic = session.topic(&topic_name).await;
        let mut partitions = Vec::new();
        let local = topic.as_ref().map(|topic| local_replicas(&session, topic)).unwrap_or_default();
        for (partition_index, exists) in wanted {
            let error_code = match Failure::fields(&session.open(&topic, partition_index, Verb::Configure).await).0 {
                ErrorCode::NONE | ErrorCode::UNKNOWN_TOPIC_OR_PARTITION if !exists => ErrorCode::LOG_DIR_NOT_FOUND,
                ErrorCode::NONE if !local.contains_key(&partition_index) => ErrorCode::REPLICA_NOT_AVAILABLE,
                other => other,
            };
            partitions.push(PartitionResult { partition_index, error_code });
        }
        response.results.push(TopicResult { topic_name, partitions });
    }
    response
}
