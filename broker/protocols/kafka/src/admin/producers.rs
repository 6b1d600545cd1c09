//! DescribeProducers.

use futures_util::future::join_all;
use warren_catalog::Verb;
use warren_client_layer::streams::{ProducerInfo, StreamError};
use warren_kafka::ErrorCode;
use warren_kafka::messages::describe_producers::{PartitionResult, Producer, Request, Response, TopicResult};

use crate::distinct::distinct_partitions;
use crate::error::Failure;
use crate::session::Call;

/// The number of partitions that are asked at a time. Each may remember 16,384 producers of Kafka, and more of others.
const CONCURRENCY: usize = 32;
/// A response takes no further partition once it has this many producers, which need 37 bytes each.
const MAX_PRODUCERS: usize = 1 << 20;

/// `None` for the named producers of other protocols. A stream keeps no timestamp or coordinator epoch per producer.
fn producer(info: &ProducerInfo) -> Option<Producer> {
    Some(Producer {
        producer_id: warren_message::Producer::number_of(&info.name)?.cast_signed(),
        producer_epoch: i32::try_from(info.epoch).ok()?,
        // Kafka's sequence numbers wrap around after 31 bits.
        last_sequence: info.last_sequence.map_or(-1, |sequence| sequence as i32 & i32::MAX),
        current_txn_start_offset: info.open_since.map_or(-1, |offset| offset.0.cast_signed()),
        ..Default::default()
    })
}

/// After this code, clients look the leader up and repeat the request for the partition.
fn retry(message: impl ToString) -> Failure {
    Failure::new(ErrorCode::NOT_LEADER_OR_FOLLOWER, message)
}

pub(crate) async fn describe(Call { session, .. }: Call, request: Request) -> Response {
    let mut response = Response::default();
    let mut count = 0;
    let named: Vec<_> = request.topics.into_iter().map(|topic| (topic.name, topic.partition_indexes)).collect();
    for (name, indexes) in distinct_partitions(named, |index| *index) {
        let topic = session.topic(&name).await;
        let mut partitions = Vec::new();
        for indexes in indexes.chunks(CONCURRENCY) {
            let mut asked = Vec::new();
            for &index in indexes {
                let stream = match count < MAX_PRODUCERS {
                    true => session.open(&topic, index, Verb::Read).await,
                    false => Err(retry("the response is full")),
                };
                asked.push(async move {
                    stream?.producers().await.map_err(|error| match error {
                        StreamError::Unavailable => retry(error),
                        other => other.into(),
                    })
                });
            }
            for (&partition_index, result) in indexes.iter().zip(join_all(asked).await) {
                let (error_code, error_message) = Failure::fields(&result);
                let active_producers: Vec<_> = result.iter().flatten().filter_map(producer).collect();
                count += active_producers.len();
                partitions.push(PartitionResult { partition_index, error_code, error_message, active_producers });
            }
        }
        response.topics.push(TopicResult { name, partitions });
    }
    response
}
