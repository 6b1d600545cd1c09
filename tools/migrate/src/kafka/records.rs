//! Copies the records of a partition.
//!
//! Only decided transactions are read. Their committed batches are copied without the producer, and the offsets of markers
//! and aborted records stay empty. Warren therefore never has an open transaction or a producer ID of the source.

use std::time::{Duration, Instant};

use warren_kafka::batch::{Batch, BatchError};
use warren_kafka::messages::{fetch, import_records};
use warren_kafka::{ErrorCode, Uuid};
use warren_kafka_client::{Brokers, Committed, committed};

use super::survey::Partition;
use super::{Error, Link};

/// The size of a fetch in bytes. A larger batch is returned alone.
const FETCH_BYTES: i32 = 1 << 20;
/// How long a broker may take for a fetch, in milliseconds. Only existing offsets are fetched, so only a read from tiered
/// storage waits. Kafka before 3.8 interrupts that read when this time is over, which can make the segment unreadable.
const FETCH_WAIT: i32 = 20_000;
/// The longest pause for a quota. It guards against an absurd throttle time.
const MAX_THROTTLE: Duration = Duration::from_secs(300);
/// The offsets that one step advances at most. The other half of the limit is for a batch that begins before them.
const MAX_STEP: i64 = import_records::MAX_OFFSETS / 2;

/// The results of copying, for the user.
#[derive(Debug, Default)]
pub(super) struct Copied {
    pub(super) records: u64,
    pub(super) bytes: u64,
    pub(super) notices: Vec<String>,
}

pub(super) fn unreadable(partition: &Partition, offset: i64, error: &BatchError) -> Error {
    Error::Permanent(format!("partition {} cannot be read from offset {offset}: {error}", partition.index))
}

/// Fetches committed batches from either cluster. A topic ID, if there is one, guards against a topic that was created again.
pub(super) async fn fetch(
    (brokers, leader, topic_id): (&mut Brokers, Option<&str>, Uuid),
    partition: &Partition,
    fetch_offset: i64,
) -> Result<Committed, Error> {
    let wanted = fetch::Partition {
        partition: partition.index,
        fetch_offset,
        partition_max_bytes: FETCH_BYTES,
        ..Default::default()
    };
    let topics = vec![fetch::Topic { topic: partition.topic.name.clone(), topic_id, partitions: vec![wanted] }];
    let max_wait_ms = FETCH_WAIT;
    let max_bytes = FETCH_BYTES;
    let request =
        fetch::Request { max_wait_ms, min_bytes: 1, max_bytes, isolation_level: 1, topics, ..Default::default() };
    let response = brokers.call(leader, &request).await?;
    let throttle = Duration::from_millis(response.throttle_time_ms.try_into().unwrap_or(0)).min(MAX_THROTTLE);
    let data = response.responses.into_iter().flat_map(|topic| topic.partitions).next();
    // A broker that throttles the client leaves the partition out, and ignores the connection for that time (KIP-219).
    if data.is_none() && !throttle.is_zero() {
        tokio::time::sleep(throttle).await;
        return Err(Error::Transient("a quota limits the rate of fetches".to_owned()));
    }
    let data = data.unwrap_or_default();
    committed(data, fetch_offset).map_err(|error| unreadable(partition, fetch_offset, &error))
}

/// Sends an import for the partition, and records the bounds of the copy.
async fn import(target: &mut Brokers, partition: &mut Partition, part: import_records::Request) -> Result<(), Error> {
    let topic = partition.topic.name.clone();
    let source = partition.topic.source.clone();
    let request = import_records::Request { topic, source, partition_index: partition.index, ..part };
    match target.call(partition.target_leader.as_deref(), &request).await {
        Ok(bounds) => {
            partition.target = bounds.log_start_offset..bounds.end_offset;
            Ok(())
        }
        Err(error) if error.code() == Some(ErrorCode::PRODUCER_FENCED) => Err(Error::Permanent(format!(
            "partition {} has records in Warren that were not copied from this topic; delete the topic in Warren to \
             copy it again, or exclude it",
            partition.index
        ))),
        Err(error) => Err(error.into()),
    }
}

/// Reads the bounds of the copy, and checks that nothing else has written it.
pub(super) async fn locate(target: &mut Brokers, partition: &mut Partition) -> Result<(), Error> {
    import(target, partition, import_records::Request::default()).await
}

/// Copies until the partition has caught up with the survey, or until the deadline. It makes at least one step.
pub(super) async fn copy(
    link: &mut Link,
    partition: &mut Partition,
    deadline: Instant,
    copied: &mut Copied,
) -> Result<(), Error> {
    while step(link, partition, copied).await? && partition.has_work() && Instant::now() < deadline {}
    Ok(())
}

/// Copies one fetch. Returns false if the source had nothing to read. If the copy does not end where it is expected to,
/// Warren only reports its bounds, and the next step continues there.
async fn step(link: &mut Link, partition: &mut Partition, copied: &mut Copied) -> Result<bool, Error> {
    let expected_offset = partition.target.end;
    let log_start_offset = partition.source.start;
    let from = expected_offset.max(log_start_offset);
    let mut batches = Vec::new();
    let mut end_offset = from;
    if from < partition.source.stable {
        let source = (&mut link.source, partition.source_leader.as_deref(), partition.topic.id);
        let fetched = fetch(source, partition, from).await?;
        if fetched.next == from {
            return Ok(false);
        }
        (batches, end_offset) = select(fetched, from).map_err(|error| unreadable(partition, from, &error))?;
    }
    let records = batches.iter().map(|batch| &batch.as_bytes()[..]).collect::<Vec<_>>().concat();
    let bytes = records.len() as u64;
    let records = records.into();
    let part = import_records::Request { expected_offset, log_start_offset, end_offset, records, ..Default::default() };
    import(&mut link.target, partition, part).await?;
    if partition.target.end == end_offset {
        copied.records += batches.iter().map(|batch| u64::from(batch.count().unsigned_abs())).sum::<u64>();
        copied.bytes += bytes;
        if 0 < expected_offset && expected_offset < from {
            let lost = format!("offsets {expected_offset} to {}", from - 1);
            copied.notices.push(format!("{partition}: the source deleted the {lost} before they were copied"));
        }
    }
    Ok(true)
}

/// The batches of one import that begins at `from`, and its end.
fn select(fetched: Committed, from: i64) -> Result<(Vec<Batch>, i64), BatchError> {
    let mut batches = Vec::new();
    let mut end = fetched.next.min(from.saturating_add(MAX_STEP));
    for batch in fetched.batches {
        let base = batch.base_offset();
        if batch.end_offset() > end {
            end = end.min(base);
            break;
        }
        // The log may start within its first batch. The records before that are deleted, and must not be copied.
        let is_live = |offset_delta: u32| base + i64::from(offset_delta) >= from;
        let batch = if base < from { batch.retain(|record| is_live(record.offset_delta))? } else { Some(batch) };
        batches.extend(batch.map(|batch| batch.without_producer()).transpose()?);
    }
    if end > from { Ok((batches, end)) } else { Err(BatchError::Invalid("the batch occupies too many offsets")) }
}

#[cfg(test)]
mod tests {
    use warren_kafka::batch::Builder;
    use warren_kafka::compression::Compression;

    use super::*;

    /// Selects from batches of three records. Returns the base offset and count of each result, and the end.
    fn selected(bases: &[i64], from: i64, next: i64) -> Result<(Vec<(i64, i32)>, i64), BatchError> {
        let batch = |base: &i64| {
            let mut builder = Builder::new(*base).producer(9, 0, 0, true);
            (0..3).for_each(|delta| builder.push(delta, 1, None, None, &[]));
            builder.finish(Compression::None)
        };
        let fetched = Committed { batches: bases.iter().map(batch).collect(), next, is_truncated: false };
        let (batches, end) = select(fetched, from)?;
        batches.iter().try_for_each(|batch| batch.validate_copy().map(drop))?;
        Ok((batches.iter().map(|batch| (batch.base_offset(), batch.count())).collect(), end))
    }

    #[test]
    fn deleted_records_are_left_out_and_a_wide_gap_takes_several_steps() {
        assert_eq!(selected(&[10, 20], 12, 25), Ok((vec![(10, 1), (20, 3)], 25)));
        assert_eq!(selected(&[0, 3 * MAX_STEP], 0, 3 * MAX_STEP + 3), Ok((vec![(0, 3)], MAX_STEP)));
        assert_eq!(selected(&[MAX_STEP - 1], 0, MAX_STEP + 2), Ok((vec![], MAX_STEP - 1)));
    }
}
