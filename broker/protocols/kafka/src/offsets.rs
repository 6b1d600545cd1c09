//! ListOffsets, OffsetForLeaderEpoch and DeleteRecords.

use futures_util::StreamExt;
use warren_catalog::{Verb, retention};
use warren_client_layer::streams::{Fetch, Isolation, Offset, Start, Stream};
use warren_kafka::ErrorCode;
use warren_kafka::batch::Batch;
use warren_kafka::messages::{delete_records, list_offsets, offset_for_leader_epoch};
use warren_message::Format;

use crate::audit::Audit;
use crate::concurrent::in_order;
use crate::distinct::distinct_partitions;
use crate::error::Failure;
use crate::fetch::isolation;
use crate::session::{Call, partition_of};

/// An offset and its record's timestamp; -1 stands for none.
type Found = (i64, i64);
const NOT_FOUND: Found = (-1, -1);
/// A search by time examines at most this many batches. It then returns the next offset, which skips no matching record.
const MAX_BATCHES: usize = 32;

pub(crate) async fn list_offsets(Call { session, .. }: Call, request: list_offsets::Request) -> list_offsets::Response {
    let mut response = list_offsets::Response::default();
    let named: Vec<_> = request.topics.into_iter().map(|topic| (topic.name, topic.partitions)).collect();
    for (name, wanted) in distinct_partitions(named, |partition| partition.partition_index) {
        let topic = session.topic(&name).await;
        let mut searches = Vec::new();
        for partition in wanted {
            let stream = session.open(&topic, partition.partition_index, Verb::Read).await;
            searches.push((partition.partition_index, partition.timestamp, stream));
        }
        let level = isolation(request.isolation_level);
        let run = |(index, timestamp, stream): (i32, i64, Result<Stream, Failure>)| async move {
            (index, async { search(stream?, timestamp, level).await }.await)
        };
        let results: Vec<_> = in_order(searches, run).collect().await;
        let mut partitions = Vec::new();
        for (partition_index, result) in results {
            let error_code = retriable(&result);
            let (offset, timestamp) = result.unwrap_or(NOT_FOUND);
            // The log does not record which leader wrote a record, and a committed offset is valid in every later epoch.
            let partition = partition_of(&topic, partition_index).ok();
            let epoch = partition.filter(|_| offset >= 0).and_then(|it| i32::try_from(it.epoch()).ok());
            partitions.push(list_offsets::PartitionResponse {
                partition_index,
                error_code,
                timestamp,
                offset,
                leader_epoch: epoch.unwrap_or(-1),
            });
        }
        response.topics.push(list_offsets::TopicResponse { name, partitions });
    }
    response
}

/// The error code of a read. Not all clients retry after a timeout, but all do after a change of the leader.
fn retriable<T>(result: &Result<T, Failure>) -> ErrorCode {
    match Failure::fields(result).0 {
        ErrorCode::REQUEST_TIMED_OUT => ErrorCode::NOT_LEADER_OR_FOLLOWER,
        other => other,
    }
}

async fn search(stream: Stream, timestamp: i64, isolation: Isolation) -> Result<Found, Failure> {
    let bounds = stream.look_up_bounds().await?;
    let bound = |offset: Offset| Ok((offset.0.cast_signed(), -1));
    match timestamp {
        list_offsets::LATEST if isolation == Isolation::Committed => bound(bounds.stable),
        list_offsets::LATEST => bound(bounds.end),
        list_offsets::EARLIEST | list_offsets::EARLIEST_LOCAL => bound(bounds.first),
        list_offsets::LATEST_TIERED => Ok(NOT_FOUND),
        list_offsets::MAX_TIMESTAMP => first_since(&stream, bounds.max_timestamp, isolation).await,
        0.. => first_since(&stream, timestamp.cast_unsigned(), isolation).await,
        _ => Err(Failure::new(ErrorCode::UNSUPPORTED_VERSION, "unknown special timestamp")),
    }
}

/// Finds the first record whose timestamp is at least `time`, in milliseconds since 1970.
async fn first_since(stream: &Stream, time: u64, isolation: Isolation) -> Result<Found, Failure> {
    let mut fetch = Fetch { max_bytes: 1, isolation, ..Fetch::new(Start::Timestamp(time)) };
    let time = time.cast_signed();
    let mut after = 0;
    for _ in 0..MAX_BATCHES {
        let fetched = stream.fetch(fetch).await?;
        let Some(stored) = fetched.messages.first() else { return Ok(NOT_FOUND) };
        let base = stored.offset.0.cast_signed();
        let first = fetched.bounds.first.0.cast_signed();
        let found = if stored.message.envelope.format() == Format::KAFKA_BATCH {
            let batch = Batch::parse(stored.message.body.clone())?;
            let records = warren_broker::process::heavy::unpack(&stored.message, || batch.records())?;
            let mut all = records.iter().flatten().map(|it| (base + i64::from(it.offset_delta), it.timestamp));
            all.find(|(offset, timestamp)| *offset >= first && *timestamp >= time)
        } else {
            Some((base.max(first), stored.timestamp().cast_signed())).filter(|(_, timestamp)| *timestamp >= time)
        };
        if let Some(found) = found {
            return Ok(found);
        }
        // The matching record was deleted or compacted, or the batch matched by its append time for lack of timestamps.
        after = stored.end().0;
        fetch = Fetch { max_bytes: 1, isolation, ..Fetch::new(Start::Offset(Offset(after))) };
    }
    Ok((after.cast_signed(), time))
}

/// Consumers see only committed records, which no later leader removes. Every epoch therefore ends at the end of the log.
pub(crate) async fn offset_for_leader_epoch(
    Call { session, .. }: Call,
    request: offset_for_leader_epoch::Request,
) -> offset_for_leader_epoch::Response {
    let mut response = offset_for_leader_epoch::Response::default();
    for wanted in request.topics {
        let topic = session.topic(&wanted.topic).await;
        let mut partitions = Vec::new();
        for offset_for_leader_epoch::Partition { partition, leader_epoch, .. } in wanted.partitions {
            let end =
                async { Ok(session.open(&topic, partition, Verb::Read).await?.look_up_bounds().await?.end) }.await;
            let error_code = retriable(&end);
            let (leader_epoch, end_offset) = end.map_or((-1, -1), |end| (leader_epoch, end.0.cast_signed()));
            partitions.push(offset_for_leader_epoch::EpochEndOffset {
                error_code,
                partition,
                leader_epoch,
                end_offset,
            });
        }
        response.topics.push(offset_for_leader_epoch::TopicResult { topic: wanted.topic, partitions });
    }
    response
}

pub(crate) async fn delete_records(
    Call { session, .. }: Call,
    request: delete_records::Request,
) -> delete_records::Response {
    let mut response = delete_records::Response::default();
    let mut audit = Audit::new(&session, "DeleteRecords");
    let named: Vec<_> = request.topics.into_iter().map(|topic| (topic.name, topic.partitions)).collect();
    for (name, wanted) in distinct_partitions(named, |partition| partition.partition_index) {
        let topic = session.topic(&name).await;
        let mut partitions = Vec::new();
        for delete_records::Partition { partition_index, offset } in wanted {
            let first = async {
                let stream = session.open(&topic, partition_index, Verb::Configure).await?;
                if !retention::deletes(&partition_of(&topic, partition_index)?.arguments) {
                    return Err(Failure::new(ErrorCode::POLICY_VIOLATION, "the topic's cleanup.policy lacks delete"));
                }
                truncate(&stream, offset).await
            };
            let first = first.await;
            let error_code = Failure::fields(&first).0;
            let low_watermark = first.unwrap_or(-1);
            let before = low_watermark.max(offset);
            audit.record(format_args!("{name:.300} partition {partition_index} before offset {before}"), error_code);
            partitions.push(delete_records::PartitionResult { partition_index, low_watermark, error_code });
        }
        response.topics.push(delete_records::TopicResult { name, partitions });
    }
    response
}

/// Returns the new start of the log.
async fn truncate(stream: &Stream, offset: i64) -> Result<i64, Failure> {
    let before = match offset {
        -1 => stream.bounds().await?.end,
        0.. => Offset(offset.cast_unsigned()),
        _ => return Err(Failure::new(ErrorCode::OFFSET_OUT_OF_RANGE, "the offset is negative")),
    };
    Ok(stream.truncate(before).await?.first.0.cast_signed())
}
