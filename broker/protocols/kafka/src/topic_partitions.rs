//! DescribeTopicPartitions: the topics of Metadata, ordered by name and split into pages.

use std::collections::BTreeSet;

use warren_kafka::messages::describe_topic_partitions::{Cursor, Partition, Request, Response, Topic};
use warren_kafka::messages::metadata;
use warren_kafka::{ErrorCode, Nullable};

use crate::metadata::View;
use crate::session::{Call, Session, broker_id};

/// The maximum number of partitions in a response, which is also Kafka's default.
const MAX_PAGE: i32 = 2000;

fn failed(name: String, error_code: ErrorCode) -> Topic {
    Topic { error_code, name: Some(name), ..Topic::default() }
}

pub(crate) async fn describe(Call { session, .. }: Call, request: Request) -> Response {
    let mut names: BTreeSet<String> = request.topics.into_iter().map(|topic| topic.name).collect();
    let lists_all = names.is_empty();
    let mut response = Response::default();
    if let Some(cursor) = &request.cursor.0
        && (cursor.partition_index < 0 || !(lists_all || names.contains(&cursor.topic_name)))
    {
        response.topics = names.into_iter().map(|name| failed(name, ErrorCode::INVALID_REQUEST)).collect();
        return response;
    }
    if lists_all {
        names =
            session.look_up(|ops| ops.catalog.topic_names(&ops.access.vhost).into_iter().map(str::to_owned).collect());
    }
    let options = metadata::Request {
        allow_auto_topic_creation: false,
        include_topic_authorized_operations: true,
        ..Default::default()
    };
    let view = View::new(&session, &options);
    let start = request.cursor.0.unwrap_or_default();
    let mut room = request.response_partition_limit.clamp(1, MAX_PAGE) as usize;
    for name in names.split_off(&start.topic_name) {
        let found = match view.find(&metadata::RequestTopic { name: Some(name.clone()), ..Default::default() }).await {
            Ok(found) => found,
            Err(failure) => {
                response.topics.extend((!lists_all).then(|| failed(name, failure.code)));
                continue;
            }
        };
        let first = if name == start.topic_name { start.partition_index as usize } else { 0 };
        let end = first + room;
        let count = found.partitions.len();
        if room > 0 {
            let page = page(&session, &name, found, first..end);
            room -= page.partitions.len();
            response.topics.push(page);
        }
        if end < count {
            response.next_cursor = Nullable(Some(Cursor { topic_name: name, partition_index: end as i32 }));
            break;
        }
    }
    response
}

/// The partitions of a topic that are in this range.
fn page(session: &Session, name: &str, topic: metadata::Topic, range: std::ops::Range<usize>) -> Topic {
    let streams = session.look_up(|ops| ops.topic(name));
    let convert = |partition: metadata::Partition| {
        let stream = streams.as_ref().and_then(|it| it.partition(partition.partition_index as usize));
        Partition {
            error_code: ErrorCode::NONE,
            partition_index: partition.partition_index,
            leader_id: partition.leader_id,
            leader_epoch: partition.leader_epoch,
            replica_nodes: partition.replica_nodes,
            isr_nodes: partition.isr_nodes,
            eligible_leader_replicas: Some(stream.into_iter().flat_map(|it| it.eligible()).map(broker_id).collect()),
            last_known_elr: Some(Vec::new()),
            offline_replicas: partition.offline_replicas,
        }
    };
    Topic {
        error_code: topic.error_code,
        name: topic.name,
        topic_id: topic.topic_id,
        is_internal: topic.is_internal,
        partitions: topic.partitions.into_iter().take(range.end).skip(range.start).map(convert).collect(),
        topic_authorized_operations: topic.topic_authorized_operations,
    }
}
